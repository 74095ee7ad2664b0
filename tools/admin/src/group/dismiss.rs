//! `quire group dismiss`: removes a group's losses from its explanation, the status and the alerts.

use clap::Args;
use quire_client::{Client, GroupLoss};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::explain::describe_loss;
use quire_command::group::losses;
use quire_command::output::{self, one_line};
use serde::Serialize;

/// The group whose losses to dismiss.
#[derive(Debug, Args)]
#[command(after_help = "\
A loss says that the group has passed records without processing them. 'quire group explain' shows it, and 'quire cluster status' fails,
until it is dismissed. Dismissing delivers no record.

Example:
  quire group dismiss billing")]
pub struct DismissArgs {
    /// Its name
    group: String,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
pub(super) struct LossJson {
    topic: String,
    partition: u32,
    cause: &'static str,
    from: u64,
    to: u64,
    records: u64,
    at_ms: i64,
}

pub(super) async fn run(client: &Client, args: &DismissArgs) -> Result<(), Failure> {
    let dismissed = losses::dismiss(client, &args.group).await?;
    for loss in &dismissed {
        match args.output.json {
            true => output::print_json(&LossJson::from(loss))?,
            false => output::print(&format!("dismissed: {}\n", describe_loss(loss)))?,
        }
    }

    // A repeated command succeeds, so that a script can run twice.
    if dismissed.is_empty() {
        output::note(&format!("group \"{}\" has no losses", one_line(&args.group)));
    }
    Ok(())
}

impl From<&GroupLoss> for LossJson {
    fn from(loss: &GroupLoss) -> LossJson {
        LossJson {
            topic: loss.topic.clone(),
            partition: loss.id.partition.0,
            cause: loss.cause.name(),
            from: loss.offsets.start.0,
            to: loss.offsets.end.0,
            records: loss.records,
            at_ms: loss.at.0,
        }
    }
}
