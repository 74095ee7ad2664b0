//! `quire user`: manages users, their profiles and their passwords.

mod describe;
mod destination;
pub(crate) mod password;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use quire_client::access::{AccessChanges, Principal, UserAction};
use quire_client::{Acl, Client, Timestamp, User};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::cluster::users;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Align, Palette, Table};
use quire_command::{access_preview, advice, connect, time};
use serde::Serialize;

use crate::acl::{Permission, PermissionOperation, spelling};
use crate::preview::PreviewArgs;
use crate::question;
use crate::quota::notes::BUILT_IN_USERS;
use destination::Destination;
use password::Password;

/// What to do with users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, and write its profile
    Create(CreateArgs),
    /// List users, when they were last seen, and when their certificates expire or that they are revoked
    List(JsonArg),
    /// Show the permissions, credentials, join tokens and open connections of a user or another principal
    Describe(describe::DescribeArgs),
    /// Write another profile of a user, with a new key; profiles in use renew themselves
    Renew(RenewArgs),
    /// Set a user's password, for Kafka's clients and the console
    Password(PasswordArgs),
    /// Refuse all profiles, passwords, tokens and certificates with this name, and end their connections
    Revoke(RevokeArgs),
    /// Delete a user with its credentials and grants; this lifts a revocation of its name, and keeps its denials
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
    #[command(flatten)]
    preview: PreviewArgs,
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
#[command(after_help = "\
Without --password-file the password is asked for in a terminal, and otherwise generated and shown once.

Examples:
  quire user password billing
  quire user password billing --password-file new --keep-old-password 24h")]
pub struct PasswordArgs {
    #[command(flatten)]
    user: NameArg,
    #[command(flatten)]
    source: password::Source,
    /// Keep the current password valid for this long, up to 90 days [default: it ends at once]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    keep_old_password: Option<Duration>,
    #[command(flatten)]
    preview: PreviewArgs,
}

/// A principal that is revoked.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    lock_out: LockOutArgs,
    /// Revoke the name even if no user, permission or open connection has it
    #[arg(long)]
    unknown: bool,
}

/// A user that is locked out.
#[derive(Debug, Args)]
pub struct LockOutArgs {
    #[command(flatten)]
    user: NameArg,
    #[command(flatten)]
    preview: PreviewArgs,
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
        UserCommand::Describe(args) => describe::run(client, args).await,
        UserCommand::Renew(RenewArgs { user, out }) => {
            let destination = Destination::allowing_overwrite(out.as_deref())?;
            access_preview::print(client, change_of(user.name()?, UserAction::AddCredential), false).await;
            destination.write(&client.admin().renew_user(user.name()?).await?)?;
            output::note(&format!("made another profile of {}", user.name));
            Ok(())
        }
        UserCommand::Password(args) => change_password(client, args).await,
        UserCommand::Revoke(args) => revoke(client, args).await,
        UserCommand::Delete(args) => delete(client, args).await,
    };
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

impl NameArg {
    fn name(&self) -> Result<&str, Failure> {
        spelling::check_principal(&self.name).map(|_| self.name.as_str())
    }
}

impl LockOutArgs {
    /// Prints the effects, and returns whether to go on. Unlike other changes, these need a confirmation in any case.
    async fn confirm(&self, client: &Client, action: UserAction, question: &str) -> Result<bool, Failure> {
        let name = self.user.name()?;
        let effects = access_preview::print(client, change_of(name, action), self.preview.dry_run).await;
        if self.preview.dry_run {
            return self.preview.decide(&effects);
        }
        if !self.preview.yes {
            question::require_confirmation(&format!("{question} {name}?"), "nothing was changed")?;
        }
        Ok(true)
    }
}

fn change_of(name: &str, action: UserAction) -> AccessChanges {
    let mut changes = AccessChanges::default();
    changes.users.push((name.to_owned(), action));
    changes
}

/// Lets a dry run fail as the change would, if the user is missing or exists already.
async fn check_existence(client: &Client, name: &str, must_exist: bool) -> Result<(), Failure> {
    let exists = BUILT_IN_USERS.contains(&name) || client.admin().find_user(name).await?.is_some();
    match (exists, must_exist) {
        (true, false) => Err(Failure::failed(format!("user {name:?} exists already"))),
        (false, true) => Err(no_user_failure(name)),
        _ => Ok(()),
    }
}

fn no_user_failure(name: &str) -> Failure {
    Failure::failed(format!("no user {name:?}; '{}' shows them", advice!("user list")))
}

async fn create(client: &Client, args: &CreateArgs) -> Result<(), Failure> {
    let name = &args.user.name;
    spelling::check_plain_name(name)?;
    let permissions =
        args.may.iter().map(|given| parse_permission(name, given)).collect::<Result<Vec<_>, _>>()?;
    let destination = Destination::new(args.out.as_deref())?;
    if args.preview.dry_run {
        check_existence(client, name, false).await?;
    }
    let mut changes = change_of(name, UserAction::Create);
    permissions.iter().for_each(|permission| permission.add_to(&mut changes.added));
    if !args.preview.review(client, changes).await? {
        return Ok(());
    }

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
        Some(password) => set_password(client, name, password, None).await,
        None => Ok(()),
    }
}

async fn revoke(client: &Client, RevokeArgs { lock_out, unknown }: &RevokeArgs) -> Result<(), Failure> {
    let name = lock_out.user.name()?;
    // If the description fails, the revocation of a user reports the cause or succeeds.
    let described = client.admin().describe_principal(name).await.ok();
    let was_revoked = described.iter().flat_map(|principal| &principal.user).any(User::is_revoked);
    let outsider = described.filter(|principal| principal.user.is_none() && !BUILT_IN_USERS.contains(&name));
    if let Some(Principal { is_reserved, permissions, connections, .. }) = &outsider {
        let has_permission = permissions.acls.iter().any(|acl| acl.principal == name)
            || permissions.bindings.iter().any(|entry| entry.principal == name);
        // A mistyped name must not be reported as revoked.
        if !(*unknown || *is_reserved || has_permission || !connections.is_empty()) {
            let command = advice!("user revoke {} --unknown", name);
            return Err(no_user_failure(name)
                .hint(format!("to refuse tokens and outside certificates with this name: {command}")));
        }
    }
    if !lock_out.confirm(client, UserAction::Revoke, "Revoke all credentials of").await? {
        return Ok(());
    }

    if outsider.is_some() {
        client.admin().revoke_principal(name).await?;
        let lift = advice!("user delete {}", name);
        return output::print(&format!("revoked {name}   to lift that and drop its permissions, {lift}\n"));
    }
    client.admin().revoke_user(name).await?;
    // The name may be that of outside certificates, which a profile would lock out for good.
    if was_revoked && !BUILT_IN_USERS.contains(&name) {
        return output::print(&format!("revoked {name}   it was revoked already\n"));
    }
    let again = match name == client.principal() {
        true => format!("on a broker's machine: {}", advice!("cluster profile --data DIR")),
        false => advice!("user renew {}", name),
    };
    output::print(&format!("revoked {name}   for a new profile, {again}\n"))
}

async fn delete(client: &Client, args: &LockOutArgs) -> Result<(), Failure> {
    let name = args.user.name()?;
    if args.preview.dry_run {
        check_existence(client, name, true).await?;
    }
    if !args
        .confirm(client, UserAction::Delete, "Delete the profiles, the password and the permissions of")
        .await?
    {
        return Ok(());
    }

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

async fn change_password(client: &Client, args: &PasswordArgs) -> Result<(), Failure> {
    let name = args.user.name()?;
    if args.preview.dry_run {
        check_existence(client, name, true).await?;
    }
    let password =
        (!args.preview.dry_run || args.source.is_given()).then(|| args.source.read()).transpose()?;
    let is_unchanged = match &password {
        Some(password) if !password.is_generated => {
            client.admin().is_password(name, &password.text).await.unwrap_or(false)
        }
        _ => false,
    };
    let action = password::action_of(is_unchanged, args.keep_old_password);
    match (args.preview.review(client, change_of(name, action)).await?, password) {
        (true, Some(password)) => set_password(client, name, password, args.keep_old_password).await,
        _ => Ok(()),
    }
}

async fn set_password(
    client: &Client,
    name: &str,
    password: Password,
    keep_old: Option<Duration>,
) -> Result<(), Failure> {
    password.store(client, name, keep_old).await?;
    output::note(&match password.is_generated {
        true => format!("password of {name}, shown only now: {}", password.text),
        false => format!("the password of {name} is set"),
    });
    if keep_old.is_some()
        && let Ok(Principal { old_password_until: Some(until), .. }) =
            client.admin().describe_principal(name).await
    {
        let watch = advice!("user describe {}", name);
        output::note(&format!(
            "the old password is valid until {}; to see who still uses it: {watch}",
            time::show_seconds(until)
        ));
    }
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
    is_revoked: bool,
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let users = client.admin().list_users().await?;
    if json {
        let ms = |at: &Option<Timestamp>| at.map(|at| at.0);
        return users.iter().try_for_each(
            |user @ User { name, expires_at, seen_at, has_password, .. }| {
                output::print_json(&UserJson {
                    name,
                    expires_at: ms(expires_at),
                    seen_at: ms(seen_at),
                    has_password: *has_password,
                    is_revoked: user.is_revoked(),
                })
            },
        );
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
