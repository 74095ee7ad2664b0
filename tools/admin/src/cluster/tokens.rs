//! `quire cluster token`: makes, lists and withdraws join tokens.

use std::time::Duration;

use clap::Args;
use quire_client::Client;
use quire_client::access::JoinToken;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, one_line};
use quire_command::{advice, time};
use quire_protocol::limits;
use serde::Serialize;
use serde_json::{Value, json};

/// A new token, or the existing ones.
#[derive(Debug, Args)]
#[command(
    after_help = "A token ends when the administrator who made it is revoked, deleted, or no longer an administrator."
)]
pub struct TokenArgs {
    /// How many hours it is valid [default: 24]
    #[arg(long, value_name = "HOURS", value_parser = clap::value_parser!(u64).range(1..=720))]
    hours: Option<u64>,
    /// List the tokens that have not expired, without their secrets
    #[arg(long, conflicts_with = "hours")]
    list: bool,
    /// Make the token with this id invalid
    #[arg(long, value_name = "ID", conflicts_with_all = ["hours", "list", "json"])]
    withdraw: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct NewTokenJson {
    token: String,
    expires_in_seconds: u64,
    id: Option<String>,
}

pub(super) async fn run(client: &Client, args: &TokenArgs) -> Result<(), Failure> {
    match &args.withdraw {
        Some(given) => {
            let id = id_of(given).unwrap_or_else(|| given.clone());
            client.admin().withdraw_join_token(&id).await?;
            output::print(&format!("withdrew join token {id}\n"))
        }
        None if args.list => list(client, args.output.json).await,
        None => create(client, args).await,
    }
}

async fn create(client: &Client, args: &TokenArgs) -> Result<(), Failure> {
    let age = args.hours.map_or(limits::TOKEN_AGE_DEFAULT, |hours| Duration::from_secs(hours * 3600));
    let token = client.admin().create_join_token(age).await?;
    crate::secret::make_stdout_private();
    match args.output.json {
        true => {
            output::print_json(&NewTokenJson { id: id_of(&token), token, expires_in_seconds: age.as_secs() })?
        }
        false => output::print(&format!("{token}\n"))?,
    }
    output::note(&format!(
        "once the broker has joined: {}   (the profile then names it too)",
        advice!("cluster profile")
    ));
    Ok(())
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let mut tokens = client.admin().list_join_tokens().await?;
    tokens.sort_by_key(|token| token.expires_at);
    if json {
        return tokens.iter().try_for_each(|token| output::print_json(&to_json(token)));
    }
    if tokens.is_empty() {
        output::note("the cluster has no join token");
        return Ok(());
    }
    output::print(&format_table(&tokens))
}

/// Returns the id of a whole token.
fn id_of(token: &str) -> Option<String> {
    token.parse::<quire_node::tls::token::JoinToken>().ok().map(|token| token.id())
}

pub(crate) fn format_table(tokens: &[JoinToken]) -> String {
    let mut table =
        Table::new(&["JOIN TOKEN", "ISSUER", "EXPIRES", "STATUS"].map(|title| (title, Align::Left)));
    for token in tokens {
        let status = match token.used_by {
            Some(broker) => format!("used by broker {broker}"),
            None if token.is_suspended => "refused: its issuer is no administrator".to_owned(),
            None => "unused".to_owned(),
        };
        let issuer = token.issuer.as_deref().map_or("unknown".to_owned(), one_line);
        table.row(vec![token.id.clone(), issuer, time::format_relative(token.expires_at), status]);
    }
    table.render(Palette::stdout())
}

pub(crate) fn to_json(token: &JoinToken) -> Value {
    json!({
        "id": token.id,
        "issuer": token.issuer,
        "expires_at": token.expires_at.0,
        "used_by": token.used_by.map(|broker| broker.0),
        "is_suspended": token.is_suspended,
    })
}
