//! `quire acl`: grants, lists and revokes permissions.

pub mod spelling;

use clap::{Args, Subcommand, ValueEnum};
use quire_client::{Acl, AclOperation, Client};
use quire_command::choice::ClusterChoice;
use quire_command::cluster::users::{describe_acl, describe_resources, operation_name, resource_kind};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, shell_quote};
use serde::Serialize;

/// What to do with permissions.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Grant a permission
    Add(PermissionArgs),
    /// List all permissions
    List(JsonArg),
    /// Revoke a permission
    Remove(PermissionArgs),
}

/// A permission.
#[derive(Debug, Args)]
pub struct PermissionArgs {
    /// A user's name, or '*' for all clients, anonymous ones included
    principal: String,
    /// What it may do
    operation: PermissionOperation,
    /// With topics whose names begin with this [default: all topics]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// With groups whose names begin with this, where the operation is 'join' [default: all groups]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    group: Option<String>,
    /// With all topics
    #[arg(long, conflicts_with_all = ["prefix", "group", "all_groups"])]
    all_topics: bool,
    /// With all groups, where the operation is 'join'
    #[arg(long, conflicts_with_all = ["prefix", "group"])]
    all_groups: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// What a permission allows.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum PermissionOperation {
    /// Append records
    Produce,
    /// Read records
    Consume,
    /// Join groups, commit their offsets, describe, reset and delete them; members also need 'consume' on the topics
    Join,
    /// Create, alter and delete topics
    Manage,
    /// Everything, including cluster operations
    Administer,
}

impl From<PermissionOperation> for AclOperation {
    fn from(operation: PermissionOperation) -> AclOperation {
        match operation {
            PermissionOperation::Produce => AclOperation::Produce,
            PermissionOperation::Consume => AclOperation::Consume,
            PermissionOperation::Join => AclOperation::Join,
            PermissionOperation::Manage => AclOperation::Manage,
            PermissionOperation::Administer => AclOperation::Administer,
        }
    }
}

impl PermissionArgs {
    /// Returns the permission with its principal validated and its prefix normalized.
    fn acl(&self) -> Result<Acl, Failure> {
        let typed = self.verbatim_acl()?;
        spelling::check_principal(&typed.principal)?;
        let prefix = match (&self.prefix, &self.group) {
            (Some(given), _) => spelling::parse_prefix(given, "--prefix", "--all-topics")?,
            (_, Some(given)) => spelling::parse_prefix(given, "--group", "--all-groups")?,
            (None, None) => "",
        };
        Ok(Acl { prefix: prefix.to_owned(), ..typed })
    }

    /// Returns the permission to remove. A misspelled one, added through the API or an older version, matches
    /// verbatim.
    async fn find_existing_acl(&self, client: &Client, typed: Acl) -> Result<Acl, Failure> {
        let is_empty = self.prefix.as_ref().or(self.group.as_ref()).is_some_and(String::is_empty);
        let meant = self.acl();
        if !is_empty && meant.as_ref() != Ok(&typed) && client.admin().list_acls().await?.contains(&typed) {
            return Ok(typed);
        }
        meant
    }

    fn verbatim_acl(&self) -> Result<Acl, Failure> {
        let operation = AclOperation::from(self.operation);
        let is_all_of_other = if operation == AclOperation::Join { self.all_topics } else { self.all_groups };
        if is_all_of_other {
            let (operation, names) = (operation_name(operation), resource_kind(operation));
            return Err(Failure::usage(format!("'{operation}' is a permission on {names}"))
                .hint(format!("use --all-{names}")));
        }
        let (prefix, other) = match operation {
            AclOperation::Join => (&self.group, &self.prefix),
            _ => (&self.prefix, &self.group),
        };
        match other {
            Some(other) => Err(self.wrong_prefix_flag(operation, other)),
            None => Ok(Acl {
                principal: self.principal.clone(),
                operation,
                prefix: prefix.clone().unwrap_or_default(),
            }),
        }
    }

    /// Returns the error for `--group` on a topic permission, or `--prefix` on a group permission.
    fn wrong_prefix_flag(&self, operation: AclOperation, prefix: &str) -> Failure {
        let (given, permission) = (shell_quote(prefix), operation_name(operation));
        match operation {
            AclOperation::Join => {
                Failure::usage("'join' is a permission on groups, and --prefix selects topics")
                    .hint(format!("name the groups: --group {given}"))
            }
            AclOperation::Administer => {
                Failure::usage("'administer' is a permission on everything, and --group selects groups")
                    .hint("leave out --group, or grant 'join'")
            }
            _ => Failure::usage(format!(
                "'{permission}' is a permission on topics, and --group selects groups"
            ))
            .hint(format!("name the topics: --prefix {given}   or grant 'join'")),
        }
    }
}

/// Runs an `acl` subcommand.
///
/// # Errors
/// If the prefix flag does not fit the operation, a request fails, or the output cannot be written.
pub async fn run(choice: &ClusterChoice, command: &AclCommand) -> Result<Exit, Failure> {
    let done = match command {
        AclCommand::Add(args) => {
            let acl = args.acl()?;
            let work = async |client: &Client| add(client, &acl, args.output.json).await;
            connect::with_client(choice, work).await
        }
        AclCommand::List(args) => {
            connect::with_client(choice, async |client: &Client| list(client, args.json).await).await
        }
        AclCommand::Remove(args) => {
            let typed = args.verbatim_acl()?;
            let work = async |client: &Client| {
                remove(client, &args.find_existing_acl(client, typed).await?, args.output.json).await
            };
            connect::with_client(choice, work).await
        }
    };
    done.map(|()| Exit::Done)
}

async fn add(client: &Client, acl: &Acl, json: bool) -> Result<(), Failure> {
    client.admin().add_acl(acl.clone()).await?;
    if json {
        return output::print_json(&AclJson::from(acl));
    }
    output::print(&format!("{} may {}\n", acl.principal, describe_acl(acl)))
}

async fn remove(client: &Client, acl: &Acl, json: bool) -> Result<(), Failure> {
    client.admin().remove_acl(acl.clone()).await?;
    if json {
        return output::print_json(&AclJson::from(acl));
    }
    output::print(&format!("revoked: {} may {}\n", acl.principal, describe_acl(acl)))?;
    output::note(match acl.operation {
        AclOperation::Join => {
            "members are refused at their next heartbeat, unless another permission allows it"
        }
        _ => "open streams end now, unless another permission allows them",
    });
    Ok(())
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let acls = client.admin().list_acls().await?;
    if json {
        return acls.iter().try_for_each(|acl| output::print_json(&AclJson::from(acl)));
    }
    if acls.is_empty() {
        output::note(
            "no permissions granted: only the administrator's profile may do anything   next: quire acl add",
        );
        return Ok(());
    }
    let mut table = Table::new(&[("PRINCIPAL", Align::Left), ("MAY", Align::Left), ("WITH", Align::Left)]);
    for acl in &acls {
        let operation = operation_name(acl.operation).to_owned();
        table.row(vec![acl.principal.clone(), operation, describe_resources(acl)]);
    }
    output::print(&table.render(Palette::stdout()))
}

#[derive(Serialize)]
struct AclJson<'a> {
    principal: &'a str,
    operation: &'static str,
    /// The topic name prefix that the permission covers; null for `join`.
    topic_prefix: Option<&'a str>,
    /// The group name prefix that the permission covers; null except for `join`.
    group_prefix: Option<&'a str>,
}

impl<'a> From<&'a Acl> for AclJson<'a> {
    fn from(acl: &'a Acl) -> AclJson<'a> {
        let of = |is_of: bool| is_of.then_some(acl.prefix.as_str());
        let is_join = acl.operation == AclOperation::Join;
        AclJson {
            principal: &acl.principal,
            operation: operation_name(acl.operation),
            topic_prefix: of(!is_join),
            group_prefix: of(is_join),
        }
    }
}
