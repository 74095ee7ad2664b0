//! `quire topic trim`: deletes the oldest records of a topic.

use std::collections::BTreeMap;

use clap::Args;
use quire_client::{Client, Offset, PartitionIndex, PartitionOffset, Position};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::flags::{JsonArg, PartitionRange};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use serde::Serialize;

use crate::position::{PositionArg, reject_time_as_offset};
use crate::question;

/// What to delete of a topic.
#[derive(Debug, Args)]
#[command(after_help = "\
Positions: beginning, end, an offset (18422), -100 (all but the last hundred records of each partition),
a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13), an age (30d).

Records are deleted in whole batches and cannot be brought back: records before the position that share a batch with later ones
stay.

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
    let wanted = resolve_offsets(client, args).await?;
    let older = wanted.iter().filter(|at| at.offset > at.log_start).map(|at| (at.partition, at.offset));
    let mut starts = client.admin().plan_trim(&args.topic, older.clone()).await.map_err(about)?;
    let plan = TrimPlan { wanted: &wanted, starts: &starts };
    let (records, partitions) = (plan.deleted_records(), plan.partitions());
    if !args.dry_run && records > 0 {
        if !args.yes {
            let (records, topic) = (counted(records, "record"), output::one_line(&args.topic));
            let question = format!("delete {records} of {topic}, from {}?", counted(partitions, "partition"));
            question::require_confirmation(&question, "nothing deleted")?;
        }
        starts = client.admin().trim_topic(&args.topic, older).await.map_err(about)?;
    }
    let done = TrimPlan { wanted: &wanted, starts: &starts };
    print_plan(args, &done)?;
    if done.kept_records() > 0 {
        let kept = counted(done.kept_records(), "record");
        output::note(&format!("{kept} before that position stay: they are in one batch with later ones"));
    }
    if args.dry_run {
        output::note("nothing deleted: a dry run");
    }
    Ok(())
}

struct TrimPlan<'a> {
    /// The requested log start offsets.
    wanted: &'a [PartitionOffset],
    /// The new log start offsets of the partitions that change.
    starts: &'a BTreeMap<PartitionIndex, Offset>,
}

impl TrimPlan<'_> {
    fn new_log_start(&self, at: &PartitionOffset) -> Offset {
        self.starts.get(&at.partition).copied().unwrap_or(at.log_start)
    }

    fn deleted_records(&self) -> u64 {
        self.wanted.iter().map(|at| self.new_log_start(at).since(at.log_start)).sum()
    }

    fn partitions(&self) -> u64 {
        self.wanted.iter().filter(|at| self.new_log_start(at) > at.log_start).count() as u64
    }

    /// Counts the records before the position that stay because they share a batch with later ones.
    fn kept_records(&self) -> u64 {
        self.wanted.iter().map(|at| at.offset.since(self.new_log_start(at))).sum()
    }
}

/// Resolves `--before` in each partition, clamping an out-of-range offset.
async fn resolve_offsets(client: &Client, args: &TrimArgs) -> Result<Vec<PartitionOffset>, Failure> {
    let about = |error| connect::existing_topic_failure(&args.topic, error);
    let described = client.admin().describe_topic_metadata(&args.topic).await.map_err(about)?;
    let partitions: Vec<PartitionIndex> = match args.partition.is_empty() {
        true => described.partitions.iter().map(|partition| partition.partition).collect(),
        false => args.partition.iter().flat_map(PartitionRange::partitions).collect(),
    };
    let (requested, position) = match args.before.0 {
        Position::Offset(offset) => (Some(offset), Position::End),
        position => (None, position),
    };
    let at = partitions.into_iter().map(|partition| (partition, position));
    let mut found = client.admin().list_offsets(&args.topic, at).await.map_err(about)?;
    reject_time_as_offset(args.before.0, |requested| found.iter().any(|at| at.high_watermark >= requested))?;
    if let Some(requested) = requested {
        for partition in &mut found {
            partition.offset =
                requested.clamp(partition.log_start, partition.high_watermark.max(partition.log_start));
        }
    }
    Ok(found)
}

fn print_plan(args: &TrimArgs, plan: &TrimPlan<'_>) -> Result<(), Failure> {
    if args.output.json {
        return plan.wanted.iter().try_for_each(|at| {
            output::print_json(&TrimmedJson {
                topic: &args.topic,
                partition: at.partition.0,
                from: at.log_start.0,
                to: plan.new_log_start(at).0,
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
    for at in plan.wanted {
        let to = plan.new_log_start(at);
        table.row(vec![
            at.partition.to_string(),
            thousands(at.log_start.0),
            thousands(to.0),
            thousands(to.since(at.log_start)),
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
