//! `quire user`: manages users, their profiles and their passwords.

mod destination;
pub(crate) mod password;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use quire_client::{Acl, Client, Timestamp, User};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::cluster::users;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Align, Palette, Table};
use quire_command::{advice, connect, time};
use serde::Serialize;

use crate::acl::{Permission, PermissionOperation, spelling};
use crate::question;
use destination::Destination;
use password::Password;

/// What to do with users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, and write its profile
    Create(CreateArgs),
    /// List users, when they were last seen and when their certificates expire
    List(JsonArg),
    /// Write another profile of a user, with a new key; profiles in use renew themselves
    Renew(RenewArgs),
    /// Set a user's password, for Kafka's clients and the console
    Password(PasswordArgs),
    /// Make all profiles and the password of a user invalid, and end its connections
    Revoke(LockOutArgs),
    /// Revoke a user, and delete it with its permissions; its denials stay
    Delete(LockOutArgs),
}

/// One user.
#[derive(Debug, Args)]
pub struct NameArg {
    /// The user's name
    name: String,
}

/// A new user.
#[derive(Debug, Args)]
#[command(after_help = "\
The profile holds the user's key: keep it as you keep a password.

Examples:
  quire user create billing --may consume:flights --may join:billing \\
      --out billing.toml
  quire consume flights --group billing --profile ./billing.toml")]
pub struct CreateArgs {
    #[command(flatten)]
    user: NameArg,
    /// A permission: produce, consume or manage with a prefix of topics, join or member with one of groups
    /// ('*' is all), view, or administer
    #[arg(long, value_name = "WHAT:PREFIX")]
    may: Vec<String>,
    /// Also set a password: asked for in a terminal, otherwise generated and shown once
    #[arg(long)]
    password: bool,
    #[command(flatten)]
    source: password::Source,
    /// Write the profile to this new file [default: standard output]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    out: Option<PathBuf>,
}

/// Another profile of a user.
#[derive(Debug, Args)]
pub struct RenewArgs {
    #[command(flatten)]
    user: NameArg,
    /// Write the profile to this file; a profile in it is replaced [default: standard output]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    out: Option<PathBuf>,
}

/// A new password.
#[derive(Debug, Args)]
#[command(
    after_help = "Without --password-file the password is asked for in a terminal, and otherwise generated and shown once."
)]
pub struct PasswordArgs {
    #[command(flatten)]
    user: NameArg,
    #[command(flatten)]
    source: password::Source,
}

/// A user that is locked out.
#[derive(Debug, Args)]
pub struct LockOutArgs {
    #[command(flatten)]
    user: NameArg,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

/// Runs a `user` subcommand.
///
/// # Errors
/// If a request fails, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a UserCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &UserCommand) -> Result<Exit, Failure> {
    let work = async |client: &Client| match command {
        UserCommand::Create(args) => create(client, args).await,
        UserCommand::List(args) => list(client, args.json).await,
        UserCommand::Renew(RenewArgs { user, out }) => {
            let destination = Destination::allowing_overwrite(out.as_deref())?;
            destination.write(&client.admin().renew_user(user.name()?).await?)?;
            output::note(&format!("made another profile of {}", user.name));
            Ok(())
        }
        UserCommand::Password(args) => set_password(client, args.user.name()?, args.source.read()?).await,
        UserCommand::Revoke(args) => {
            let name = args.confirmed_name("Revoke all profiles and the password of")?;
            client.admin().revoke_user(name).await?;
            let again = match name == client.principal() {
                true => format!("on a broker's machine: {}", advice!("cluster profile --data DIR")),
                false => advice!("user renew {}", name),
            };
            output::print(&format!("revoked {name}   for a new profile, {again}\n"))
        }
        UserCommand::Delete(args) => {
            let name = args.confirmed_name("Delete the profiles, the password and the permissions of")?;
            delete(client, name).await
        }
    };
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

impl NameArg {
    fn name(&self) -> Result<&str, Failure> {
        spelling::check_principal(&self.name).map(|_| self.name.as_str())
    }
}

impl LockOutArgs {
    fn confirmed_name(&self, question: &str) -> Result<&str, Failure> {
        let name = self.user.name()?;
        if !self.yes {
            question::require_confirmation(&format!("{question} {name}?"), "nothing was changed")?;
        }
        Ok(name)
    }
}

async fn create(client: &Client, args: &CreateArgs) -> Result<(), Failure> {
    let name = args.user.name()?;
    let permissions =
        args.may.iter().map(|given| parse_permission(name, given)).collect::<Result<Vec<_>, _>>()?;
    let destination = Destination::new(args.out.as_deref())?;
    let password = (args.password || args.source.is_given()).then(|| args.source.read()).transpose()?;
    destination.write(&client.admin().create_user(name).await?).map_err(|failure| {
        failure.hint(format!(
            "the user exists, without permissions; for a profile: {}",
            advice!("user renew {}", name)
        ))
    })?;
    output::note(&format!("created user {name}"));
    for permission in &permissions {
        let added = permission.grant(client).await;
        added.map_err(|error| {
            Failure::from(error)
                .hint(format!("the user exists; grant the rest with '{}'", advice!("acl add")))
        })?;
        permission.sentences().iter().for_each(|sentence| output::note(sentence));
    }
    if permissions.is_empty() {
        output::note(&format!("next: {}", advice!("acl add {} consume --prefix TOPIC", name)));
    }
    match password {
        Some(password) => set_password(client, name, password).await,
        None => Ok(()),
    }
}

async fn delete(client: &Client, name: &str) -> Result<(), Failure> {
    client.admin().delete_user(name).await?;
    output::print(&format!("deleted {name} and its permissions\n"))?;
    // A user that has deleted itself can list nothing.
    if name != client.principal()
        && let Ok(left) = client.admin().list_permissions_of(name).await
        && left.bindings.iter().any(|entry| entry.is_of_user(name) && entry.is_denial())
    {
        output::note(&format!(
            "its denials stay, and apply to every client with this name   see: {}",
            advice!("acl list --principal {}", name)
        ));
    }
    Ok(())
}

async fn set_password(client: &Client, name: &str, password: Password) -> Result<(), Failure> {
    client.admin().set_password(name, &password.text).await?;
    output::note(&match password.is_generated {
        true => format!("password of {name}, shown only now: {}", password.text),
        false => format!("the password of {name} is set"),
    });
    if password.is_weak(name) {
        output::note(&format!(
            "warning: this password is easy to guess; use {} or more varied characters",
            password::STRONG_CHARS_MIN
        ));
    }
    Ok(())
}

/// Parses `consume:flights`. Rejects a missing prefix, or an empty shell variable would grant every topic.
pub(crate) fn parse_permission(user: &str, given: &str) -> Result<Permission, Failure> {
    use PermissionOperation::{Administer, Member, View};
    let refuse = |why: &str| Failure::usage(format!("--may {}: {why}", output::shell_quote(given)));
    let (operation, prefix) = given.split_once(':').unwrap_or((given, ""));
    let is_role = |role: &PermissionOperation| role.prefix_role().is_some() || matches!(role, Member | View);
    let role = PermissionOperation::from_str(operation, true).ok().filter(is_role);
    let role = role.ok_or_else(|| {
        refuse("expected produce, consume, manage, join or member with :PREFIX, view, or administer")
    })?;
    let operation = operation.to_ascii_lowercase();
    let all = format!("--may '{operation}:*'");
    let prefix = match (role, prefix) {
        (Administer | View, "") | (_, "*") => "",
        (Administer | View, _) => {
            return Err(refuse(&format!("{operation} covers everything and has no prefix")));
        }
        (_, "") => return Err(refuse("the prefix is missing").hint(format!("for all: {all}"))),
        (_, prefix) if prefix.contains(',') => {
            return Err(refuse("each permission needs a --may of its own"));
        }
        (_, prefix) => spelling::parse_prefix(prefix, "--may", &all)?,
    };
    Ok(match role.prefix_role() {
        Some(operation) => {
            Permission::Role(Acl { principal: user.to_owned(), operation, prefix: prefix.to_owned() })
        }
        None => Permission::of_role(user, role, prefix),
    })
}

#[derive(Serialize)]
struct UserJson<'a> {
    name: &'a str,
    expires_at: Option<i64>,
    seen_at: Option<i64>,
    has_password: bool,
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let users = client.admin().list_users().await?;
    if json {
        let ms = |at: &Option<Timestamp>| at.map(|at| at.0);
        return users.iter().try_for_each(|User { name, expires_at, seen_at, has_password, .. }| {
            output::print_json(&UserJson {
                name,
                expires_at: ms(expires_at),
                seen_at: ms(seen_at),
                has_password: *has_password,
            })
        });
    }
    if users.is_empty() {
        output::note(&format!("no users beside the administrator   next: {}", advice!("user create NAME")));
        return Ok(());
    }
    let permissions = client.admin().list_permissions().await?;
    let mut summaries = users::summarize_permissions(&permissions);
    let mut table =
        Table::new(&["USER", "LAST SEEN", "EXPIRES", "PASSWORD", "MAY"].map(|name| (name, Align::Left)));
    for user in users {
        let granted = summaries.remove(user.name.as_str()).unwrap_or_default();
        table.row(vec![
            user.name.clone(),
            users::describe_last_seen(&user, time::now()),
            users::describe_expiry(&user),
            if user.has_password { "yes" } else { "no" }.to_owned(),
            granted,
        ]);
    }
    output::print(&table.render(Palette::stdout()))
}

#[cfg(test)]
mod tests {
    use quire_client::AclOperation;

    use super::*;

    #[test]
    fn a_permission_covers_everything_only_where_that_was_typed() {
        let read = |given| match parse_permission("u", given).ok()? {
            Permission::Role(acl) => Some((acl.operation, acl.prefix)),
            entries => panic!("{entries:?}"),
        };
        assert_eq!(read("Consume:orders*"), Some((AclOperation::Consume, "orders".into())));
        assert_eq!(read("join:a:b"), Some((AclOperation::Join, "a:b".into())));
        assert_eq!(read("produce:*"), Some((AclOperation::Produce, String::new())));
        assert_eq!(read("administer"), Some((AclOperation::Administer, String::new())));
        for given in
            ["consume", "consume:", "", "read:a", "view:a", "member", "administer:a", "consume:a,join:b"]
        {
            assert_eq!(read(given), None, "{given}");
        }
    }
}
