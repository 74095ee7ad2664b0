//! `quire user describe`: shows everything that a principal holds.

use clap::Args;
use quire_client::Client;
use quire_client::access::Principal;
use quire_command::cluster::users::{describe_expiry, describe_last_seen, permission_rows};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, counted, one_line};
use quire_command::{advice, time};
use serde_json::{Value, json};

use crate::acl::{entry_json, role_json, spelling};
use crate::cluster::tokens;
use crate::quota::notes::BUILT_IN_USERS;

/// A principal to describe.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// A user, or the name in tokens or outside certificates [default: your own]
    name: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &DescribeArgs) -> Result<(), Failure> {
    let name = args.name.as_deref().unwrap_or(client.principal());
    spelling::check_principal(name)?;
    let principal = client.admin().describe_principal(name).await?;
    match args.output.json {
        true => output::print_json(&to_json(name, &principal))?,
        false => output::print(&format_principal(name, &principal))?,
    }

    if principal.omitted_permissions > 0 {
        let omitted = counted(principal.omitted_permissions, "more permission");
        let list = advice!("acl list --principal {}", name);
        output::note(&format!(
            "not shown: {omitted}, such as denials of names that you may not see; an administrator lists all: {list}"
        ));
    }
    for broker in &principal.unreported_brokers {
        output::note(&format!("warning: broker {broker} did not report all its connections"));
    }
    Ok(())
}

/// Returns the word for JSON, and its explanation.
fn status_of(name: &str, principal: &Principal) -> (&'static str, &'static str) {
    match &principal.user {
        _ if BUILT_IN_USERS.contains(&name) => ("built-in", "it always exists"),
        Some(user) if user.is_revoked() => ("revoked", "every login with this name is refused"),
        Some(_) => ("active", "a user of this cluster"),
        None if principal.is_reserved => {
            ("reserved", "a user of another cluster; here only a token can log in, until the user is created")
        }
        None => ("outside", "not a user; only a token or an outside certificate can have this name"),
    }
}

fn format_principal(name: &str, principal: &Principal) -> String {
    let (status, explanation) = status_of(name, principal);
    let mut text = format!("principal     {}\nstatus        {status}: {explanation}\n", one_line(name));
    if let Some(user) = principal.user.as_ref().filter(|user| !user.is_revoked()) {
        let expiry = describe_expiry(user);
        text += &format!(
            "profiles      {}\n",
            if user.expires_at.is_some() { format!("the newest expires {expiry}") } else { expiry }
        );
        let old = principal
            .old_password_until
            .map(|until| format!("; the old one is valid until {}", time::show_seconds(until)));
        text += &format!(
            "password      {}{}\n",
            if user.has_password { "yes" } else { "no" },
            old.unwrap_or_default()
        );
    }
    if let Some(user) = &principal.user {
        text += &format!("last seen     {}\n", describe_last_seen(user, time::now()));
    }
    if !principal.dead_letter_groups.is_empty() {
        let groups = one_line(&principal.dead_letter_groups.join(", "));
        text += &format!(
            "dead letters  get copies only of the records that it may read, in the groups {groups}\n"
        );
    }

    let permissions =
        permission_rows(&principal.permissions).into_iter().map(|row| vec![row.principal, row.may, row.with]);
    let none = if name == "admin" { "admin may do everything" } else { "no permissions" };
    text += &format_table(&["PRINCIPAL", "MAY", "WITH"], permissions.collect(), none);
    let connections = principal.connections.iter().map(|row| {
        let issuer =
            row.issuer.as_ref().map(|issuer| format!(" of {}", one_line(issuer))).unwrap_or_default();
        vec![
            row.count.to_string(),
            row.broker.to_string(),
            row.address.clone(),
            row.protocol.clone(),
            row.credential.clone() + &issuer,
        ]
    });
    text += &format_table(
        &["CONNECTIONS", "BROKER", "FROM", "PROTOCOL", "LOGGED IN BY"],
        connections.collect(),
        "no open connections",
    );
    if !principal.join_tokens.is_empty() {
        text += &format!("\n{}", tokens::format_table(&principal.join_tokens));
    }
    text
}

fn format_table(titles: &[&'static str], rows: Vec<Vec<String>>, without_rows: &str) -> String {
    if rows.is_empty() {
        return format!("\n{without_rows}\n");
    }
    let mut table = Table::new(&Vec::from_iter(titles.iter().map(|title| (*title, Align::Left))));
    rows.into_iter().for_each(|row| table.row(row));
    format!("\n{}", table.render(Palette::stdout()))
}

fn to_json(name: &str, principal: &Principal) -> Value {
    let user = principal.user.as_ref();
    let roles = principal.permissions.acls.iter().map(role_json);
    let entries = principal.permissions.bindings.iter().map(entry_json);
    let connections = principal.connections.iter().map(|row| {
        json!({
            "broker": row.broker.0,
            "address": row.address,
            "protocol": row.protocol,
            "credential": row.credential,
            "issuer": row.issuer,
            "count": row.count,
        })
    });
    json!({
        "name": name,
        "status": status_of(name, principal).0,
        "expires_at": user.and_then(|user| user.expires_at).map(|at| at.0),
        "seen_at": user.and_then(|user| user.seen_at).map(|at| at.0),
        "has_password": user.is_some_and(|user| user.has_password),
        "old_password_until": principal.old_password_until.map(|at| at.0),
        "permissions": Vec::from_iter(roles.chain(entries)),
        "omitted_permissions": principal.omitted_permissions,
        "join_tokens": Vec::from_iter(principal.join_tokens.iter().map(tokens::to_json)),
        "dead_letter_groups": principal.dead_letter_groups,
        "connections": Vec::from_iter(connections),
        "unreported_brokers": Vec::from_iter(principal.unreported_brokers.iter().map(|broker| broker.0)),
    })
}
