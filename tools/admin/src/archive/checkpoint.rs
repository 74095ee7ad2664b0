//! `quire archive checkpoint`: stores the cluster's present moment in the bucket.

use std::time::Duration;

use clap::Args;
use quire_client::{Client, Error, ErrorCode};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette, counted};
use quire_command::time;
use serde_json::json;

use super::enable::find_omitted_topics;
use crate::waiting::Waiting;

/// How long to wait for the checkpoint.
#[derive(Debug, Args)]
#[command(after_help = "\
The cluster also stores a restore point in every archive.interval.ms. 'quire archive points' lists them.
Transactions that are open in archived topics must end first.
Exits with 1 if a topic is not archived, unless its setting or the cluster's default is remote.storage.enable=false.

Examples:
  quire archive checkpoint
  quire archive checkpoint --timeout 1h --json")]
pub struct CheckpointArgs {
    /// Stop waiting after this long, and exit with 1
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &CheckpointArgs) -> Result<Exit, Failure> {
    let mut waiting = Waiting::new(None);
    let stored = client.admin().checkpoint_archive(args.timeout, |reason| waiting.show(reason)).await;
    drop(waiting);
    let stored = stored.map_err(|error| match error {
        Error::Broker { code: ErrorCode::TimedOut, message, .. } => {
            Failure::failed(output::one_line(&message)).hint(format!(
                "the cluster keeps trying; to see its newest checkpoint: {}",
                advice!("archive status")
            ))
        }
        error => error.into(),
    })?;
    if args.output.json {
        output::print_json(&json!({
            "cut_time": stored.time.0,
            "catalog": stored.catalog,
            "topics": stored.topics,
            "partitions": stored.partitions,
            "groups": stored.groups,
            "open_transactions": stored.open_transactions,
            "unarchived_topics": stored.unarchived_topics,
        }))?;
        return check_complete(client, stored.unarchived_topics).await;
    }
    output::print(&format!(
        "stored the checkpoint of {}: {}, {}, {}\n",
        time::show(stored.time),
        counted(stored.topics.into(), "topic"),
        counted(stored.partitions.into(), "partition"),
        counted(stored.groups.into(), "group")
    ))?;
    if stored.open_transactions > 0 {
        output::note(&format!(
            "a restore would abort {}",
            counted(stored.open_transactions.into(), "open transaction")
        ));
    }
    if stored.unarchived_topics > 0 {
        let (warning, topics) =
            (Palette::stderr().warning("warning:"), counted(stored.unarchived_topics.into(), "topic"));
        output::note(&format!("{warning} a restore would lack {topics} without remote.storage.enable"));
    }
    check_complete(client, stored.unarchived_topics).await
}

/// Fails if the checkpoint lacks a topic, unless the topic's setting or the cluster's default excludes the topic.
async fn check_complete(client: &Client, unarchived_topics: u32) -> Result<Exit, Failure> {
    if unarchived_topics == 0 {
        return Ok(Exit::Done);
    }
    let omitted = find_omitted_topics(&client.admin()).await?;
    let Some(first) = omitted.first() else { return Ok(Exit::Done) };
    let what = format!("the checkpoint lacks {}, such as {first}", counted(omitted.len() as u64, "topic"));
    Err(Failure::failed(what).hint(format!("to archive all topics: {}", advice!("archive enable"))).hint(
        format!("to archive only the topics that ask for it: {}", advice!("archive enable --per-topic")),
    ))
}
