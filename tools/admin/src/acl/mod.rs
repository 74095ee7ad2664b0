//! `quire acl`: grants, denies, lists, checks and revokes permissions.

mod check;
mod operation;
mod permission;
pub mod spelling;

use clap::{Args, Subcommand};
use quire_client::access::{AccessChanges, RemainingGrant};
use quire_client::acl::{AclBinding, PermissionType, ResourceType};
use quire_client::{Acl, AclOperation, Client};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::cluster::users::{operation_name, permission_rows, permissions_for, permissions_naming};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, one_line};
use quire_command::{access_preview, advice};
use serde_json::{Value, json};

use crate::preview::PreviewArgs;
use crate::question;
pub use check::CheckArgs;
pub use operation::PermissionOperation;
pub use permission::{Permission, PermissionArgs};

/// What to do with permissions.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Grant a permission, or deny it
    Add(ChangeArgs),
    /// List all permissions
    List(ListArgs),
    /// Show why a user is allowed or refused an operation
    Check(CheckArgs),
    /// Revoke a permission, or lift a denial; exits with 1 if another permission still gives the access
    Remove(ChangeArgs),
}

/// A permission to add or remove.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    permission: PermissionArgs,
    #[command(flatten)]
    preview: PreviewArgs,
}

/// The permissions to list.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only the permissions that apply to this principal: its own, and those of '*'
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs an `acl` subcommand.
///
/// # Errors
/// If the flags do not fit the operation, a request fails, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a AclCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &AclCommand) -> Result<Exit, Failure> {
    let done = match command {
        AclCommand::Add(args) => {
            let permission = args.permission.permission()?;
            let work = async |client: &Client| add(client, &permission, args).await;
            connect::with_client(choice, work).await
        }
        AclCommand::List(args) => {
            connect::with_client(choice, async |client: &Client| list(client, args).await).await
        }
        AclCommand::Check(args) => {
            let operations = args.operations()?;
            let work = async |client: &Client| check::run(client, args, &operations).await;
            return connect::with_client(choice, work).await;
        }
        AclCommand::Remove(args) => {
            args.permission.check_flags()?;
            connect::with_client(choice, async |client: &Client| remove(client, args).await).await
        }
    };
    done.map(|()| Exit::Done)
}

async fn add(
    client: &Client,
    permission: &Permission,
    ChangeArgs { permission: args, preview }: &ChangeArgs,
) -> Result<(), Failure> {
    let mut changes = AccessChanges::default();
    permission.add_to(&mut changes.added);
    let effects = access_preview::print(client, changes, preview.dry_run).await;
    if !effects.has_mapping_rules {
        spelling::check_plain_name(&args.principal)?;
    }
    if !preview.decide(&effects)? {
        return Ok(());
    }

    permission.grant(client).await?;
    print_permission(permission, "", args.output.json)
}

/// Whether a removal does no more than its arguments say. A script then needs no `--yes`, because a refusal would leave the access open.
async fn takes_only_named_access(client: &Client, principal: &str, changes: &AccessChanges) -> bool {
    let lifts_denial = changes.removed.bindings.iter().any(|entry| entry.is_denial());
    if principal == "*" || lifts_denial {
        return false;
    }
    client.admin().describe_principal(principal).await.is_ok_and(|known| known.dead_letter_groups.is_empty())
}

async fn remove(
    client: &Client,
    ChangeArgs { permission: args, preview }: &ChangeArgs,
) -> Result<(), Failure> {
    let stored = permissions_naming(client, &args.principal).await?;
    let permission = args.find_existing(&stored)?;
    let is_stored = match &permission {
        Permission::Role(role) => stored.acls.contains(role),
        Permission::Entries(entries) => entries.iter().any(|entry| stored.bindings.contains(entry)),
    };
    if preview.dry_run && !is_stored {
        let list = advice!("acl list --principal {}", args.principal);
        return Err(
            Failure::failed("no such permission was granted").hint(format!("to see the permissions: {list}"))
        );
    }

    let mut changes = AccessChanges::default();
    permission.add_to(&mut changes.removed);
    let is_as_named = takes_only_named_access(client, &args.principal, &changes).await;
    let effects = access_preview::print(client, changes, preview.dry_run).await;
    let remaining = effects.remaining.as_deref().unwrap_or_default();
    if preview.dry_run && !remaining.is_empty() {
        output::note("dry run: nothing was changed");
        return check_remaining(remaining, preview.yes);
    }
    let consent = PreviewArgs { yes: preview.yes || is_as_named && !question::is_interactive(), ..*preview };
    if !consent.decide(&effects)? {
        return Ok(());
    }

    let (on_groups, only_denials) = match &permission {
        Permission::Role(acl) => {
            client.admin().remove_acl(acl.clone()).await?;
            (acl.operation == AclOperation::Join, false)
        }
        Permission::Entries(entries) => {
            client.admin().remove_acl_bindings(entries).await?;
            (
                entries.iter().all(|entry| entry.resource_type == ResourceType::Group),
                entries.iter().all(|entry| entry.permission == PermissionType::Deny),
            )
        }
    };
    if only_denials {
        return print_permission(&permission, "lifted: ", args.output.json);
    }

    let is_revoked = effects.remaining.as_ref().is_some_and(Vec::is_empty);
    print_permission(&permission, if is_revoked { "revoked: " } else { "removed: " }, args.output.json)?;
    if effects.remaining.is_none() {
        let check = advice!("acl list --principal {}", args.principal);
        output::note(&format!(
            "warning: the broker has not checked whether another permission still applies; see: {check}"
        ));
    } else if is_revoked && !args.output.json {
        output::note(if on_groups {
            "members are refused at their next heartbeat"
        } else {
            "open streams end now"
        });
    }
    check_remaining(remaining, preview.yes)
}

/// Fails if other grants keep the access open. `--yes` accepts narrower grants, because a user may replace a wide grant with those.
fn check_remaining(remaining: &[RemainingGrant], yes: bool) -> Result<(), Failure> {
    let mut hints = Vec::from_iter(remaining.iter().map(|grant| one_line(&grant.sentence)));
    let is_whole = remaining.iter().any(|grant| grant.is_whole);
    if remaining.is_empty() || yes && !is_whole {
        hints.iter().for_each(|hint| output::note(&format!("note: {hint}")));
        return Ok(());
    }

    let what = match is_whole {
        true => "another permission gives the same access",
        false => {
            hints.push("if the narrower permissions should stay, no further step is needed; in a script, --yes accepts them".to_owned());
            "another permission gives a part of the same access"
        }
    };
    Err(Failure::Error { exit: Exit::Failed, what: what.to_owned(), hints })
}

fn print_permission(permission: &Permission, label: &str, json: bool) -> Result<(), Failure> {
    match permission {
        _ if !json => permission
            .sentences()
            .iter()
            .try_for_each(|sentence| output::print(&format!("{label}{sentence}\n"))),
        Permission::Role(acl) => output::print_json(&role_json(acl)),
        Permission::Entries(entries) => {
            entries.iter().try_for_each(|entry| output::print_json(&entry_json(entry)))
        }
    }
}

async fn list(client: &Client, args: &ListArgs) -> Result<(), Failure> {
    let permissions = permissions_for(client, args.principal.as_deref()).await?;
    if args.output.json {
        permissions.acls.iter().try_for_each(|acl| output::print_json(&role_json(acl)))?;
        return permissions.bindings.iter().try_for_each(|entry| output::print_json(&entry_json(entry)));
    }
    let rows = permission_rows(&permissions);
    if rows.is_empty() {
        output::note(&match args.principal {
            Some(_) => format!("no permission names this principal or '*'   next: {}", advice!("acl add")),
            None => {
                format!(
                    "no permissions granted: only the administrator's profile may do anything   next: {}",
                    advice!("acl add")
                )
            }
        });
        return Ok(());
    }
    let mut table = Table::new(&[("PRINCIPAL", Align::Left), ("MAY", Align::Left), ("WITH", Align::Left)]);
    for row in rows {
        table.row(vec![row.principal, row.may, row.with]);
    }
    output::print(&table.render(Palette::stdout()))
}

/// An entry in Kafka's form. It has no `topic_prefix` or `group_prefix`, so that no script mistakes it for an allowed prefix.
pub(crate) fn entry_json(entry: &AclBinding) -> Value {
    json!({
        "principal": entry.principal,
        "principal_type": entry.principal_type,
        "permission": entry.permission.name(),
        "operation": entry.operation.name(),
        "resource_type": entry.resource_type.name(),
        "pattern_type": entry.pattern_type.name(),
        "name": entry.name,
        "host": entry.host,
    })
}

pub(crate) fn role_json(acl: &Acl) -> Value {
    let is_join = acl.operation == AclOperation::Join;
    json!({
        "principal": acl.principal,
        "operation": operation_name(acl.operation),
        "topic_prefix": (!is_join).then_some(&acl.prefix),
        "group_prefix": is_join.then_some(&acl.prefix),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_json;
    use quire_client::acl::Operation;

    #[test]
    fn json_keeps_its_fields() {
        let role = |operation| Acl { principal: "billing".into(), operation, prefix: "bill.".into() };
        assert_json("acl-roles", [AclOperation::Consume, AclOperation::Join].map(role).iter().map(role_json));

        let entry =
            AclBinding::new("shop", Operation::Read, ResourceType::Group, "orders").with_host("192.0.2.1");
        assert_json("acl-entries", [entry_json(&entry)]);
    }
}
