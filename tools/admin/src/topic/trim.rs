//! `quire topic trim`: deletes the oldest records of a topic.

use clap::Args;
use quire_client::Client;
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::flags::{JsonArg, PartitionRange};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::position::PositionArg;
use quire_command::topic::trim::TrimPlan;
use serde::Serialize;

use crate::question;

/// What to delete of a topic.
#[derive(Debug, Args)]
#[command(after_help = "\
Positions: beginning, end, an offset (18422), -100 (all but the last hundred records of each partition),
a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13), an age (30d).

A trim cannot be undone, except by restoring an earlier moment from the archive.
It stops at an open transaction.

Examples:
  quire topic trim flights --before 2013-06-13 --dry-run
  quire topic trim flights --before end --partition 3 --yes")]
pub struct TrimArgs {
    /// Its name
    topic: String,
    /// Delete records before this position in each partition
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    before: PositionArg,
    /// Only these partitions: 3, or 0-99; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<PartitionRange>,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; required without a terminal
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &TrimArgs) -> Result<(), Failure> {
    let about = |error| connect::existing_topic_failure(&args.topic, error);
    let topic = client.admin().describe_topic_metadata(&args.topic).await.map_err(about)?;
    let mut plan = TrimPlan::new(client, &topic, args.before.0, &args.partition).await?;
    let (records, partitions) = (plan.deleted_records(), plan.changed().count() as u64);
    plan.find_needs(client).await.lines().iter().for_each(|line| output::note(line));
    if !args.dry_run && records > 0 {
        if !args.yes {
            let (records, topic) = (counted(records, "record"), output::one_line(&args.topic));
            let question = format!("delete {records} of {topic}, from {}?", counted(partitions, "partition"));
            question::require_confirmation(&question, "nothing deleted")?;
        }
        plan.apply(client).await?;
    }
    print_plan(args, &plan)?;
    if let Some(note) = plan.kept_note() {
        output::note(&note);
    }
    if args.dry_run {
        output::note("nothing deleted: a dry run");
    }
    Ok(())
}

fn print_plan(args: &TrimArgs, plan: &TrimPlan) -> Result<(), Failure> {
    if args.output.json {
        return plan.partitions().iter().try_for_each(|at| {
            output::print_json(&TrimmedJson {
                topic: &args.topic,
                partition: at.partition.0,
                from: at.log_start.0,
                to: at.new_log_start.0,
                dry_run: args.dry_run,
            })
        });
    }
    let mut table = Table::new(&[
        ("PART", Align::Right),
        ("LOG START", Align::Right),
        ("TO", Align::Right),
        ("DELETED", Align::Right),
    ]);
    for at in plan.partitions() {
        table.row(vec![
            at.partition.to_string(),
            thousands(at.log_start.0),
            thousands(at.new_log_start.0),
            thousands(at.deleted_records()),
        ]);
    }
    output::print(&table.render(Palette::stdout()))
}

#[derive(Serialize)]
struct TrimmedJson<'a> {
    topic: &'a str,
    partition: u32,
    from: u64,
    to: u64,
    dry_run: bool,
}
