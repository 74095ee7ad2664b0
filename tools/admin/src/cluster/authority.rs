//! `quire cluster authority`: shows or rotates the cluster's certificate authority.

use clap::{Args, Subcommand};
use quire_client::{Authority, Client};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::{advice, output, time};
use serde_json::json;

use crate::question;

/// What to do with the authority.
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Show the authority, and how far a rotation is
    Show(ShowArgs),
    /// Replace the authority while the cluster serves
    Rotate(RotateArgs),
}

/// How to show it.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Print the certificates that clients must trust
    #[arg(long, conflicts_with = "json")]
    pem: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// A step of the rotation.
#[derive(Debug, Args)]
#[command(
    after_help = "A new authority is trusted beside the old one. Each profile changes over when it is next \
        used, and within a minute if it is connected. Kafka's clients need their configuration again before \
        the rotation finishes, which it does with --finish or after two years."
)]
pub struct RotateArgs {
    /// Stop trusting the old authority
    #[arg(long)]
    finish: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(client: &Client, command: &AuthorityCommand) -> Result<(), Failure> {
    let admin = client.admin();
    let authority = admin.describe_authority().await?;
    match command {
        AuthorityCommand::Show(args) if args.pem => output::print(&authority.pem),
        AuthorityCommand::Show(args) if args.output.json => output::print_json(&json!({
            "name": authority.name,
            "expires_at": authority.expires_at.0,
            "next_name": authority.next_name,
            "users_behind": authority.users_behind,
        })),
        AuthorityCommand::Show(_) => output::print(&describe(&authority)),
        AuthorityCommand::Rotate(args) if args.finish => {
            if !args.yes && authority.next_name.is_some() {
                output::note(describe(&authority).trim_end());
                let question = "Lock out every profile that was not used since the rotation began?";
                question::require_confirmation(question, "the rotation was not finished")?;
            }
            output::print(&format!("the rotation is finished: {}", describe(&admin.finish_rotation().await?)))
        }
        AuthorityCommand::Rotate(_) => {
            output::print(&describe(&admin.begin_rotation().await?))?;
            output::note(&format!(
                "once every client has changed over: {}",
                advice!("cluster authority rotate --finish")
            ));
            Ok(())
        }
    }
}

fn describe(authority: &Authority) -> String {
    let current = format!("{} expires {}\n", authority.name, time::format_relative(authority.expires_at));
    let Some(next) = &authority.next_name else { return current };
    let users = match authority.users_behind.as_slice() {
        [] => "every user has a certificate of it".to_owned(),
        behind => format!("users without a certificate of it: {}", behind.join(", ")),
    };
    format!(
        "{current}{next} is replacing it; {users}\nnot tracked: copies of profiles, \
         the administrator's profiles, and clients that do not renew\n"
    )
}
