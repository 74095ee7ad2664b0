//! `quire group reset`: changes a group's committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use quire_client::{
    Client, ErrorCode, GroupDescription, Offset, PartitionIndex, PartitionOffset, Position, TopicPartition,
};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::{away, group_failure, parse_group_name};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use serde::Serialize;

use crate::position::{PositionArg, reject_time_as_offset};
use crate::question;

/// Where a group is to go on.
#[derive(Debug, Args)]
#[group(id = "target", required = true, multiple = false, args = ["to", "shift"])]
#[command(after_help = "\
Positions: beginning, end, an offset (18422), -100 (the last hundred records of each partition),
a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13), an age (2h).

Examples:
  quire group reset billing --to beginning --dry-run
  quire group reset billing --topic flights --to 2013-06-13
  quire group reset billing --shift -1000")]
pub struct ResetArgs {
    /// Its name; a group that does not exist yet is made
    #[arg(value_parser = parse_group_name)]
    group: String,
    /// Only this topic; may be repeated [default: every topic that it has committed]
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Only these partitions; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<u32>,
    /// The position to resume at; partitions that have no such offset go to their beginning or end
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Option<PositionArg>,
    /// Move the committed offsets forward (+100) or back (-100), within the log
    #[arg(long, value_name = "±N", allow_hyphen_values = true, value_parser = parse_shift)]
    shift: Option<i64>,
    /// Only show what it would do
    #[arg(long)]
    dry_run: bool,
    /// Do not ask (there is no question without a terminal)
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

fn parse_shift(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    digits.parse().map_err(|_| "write a number of records, e.g. -1000 or +1".to_owned())
}

struct OffsetChange {
    topic: String,
    id: TopicPartition,
    from: Option<Offset>,
    to: Offset,
    /// The requested offset, if it was out of range.
    asked: Option<Offset>,
}

pub(super) async fn run(client: &Client, args: &ResetArgs) -> Result<(), Failure> {
    let group = match client.admin().describe_group(&args.group).await {
        Ok(group) => Some(group),
        Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => None,
        Err(error) => return Err(error.into()),
    };
    if let Some(group) = group.as_ref().filter(|group| !group.members.is_empty()) {
        return Err(away::not_empty_failure(group, "reset it"));
    }
    let moves = plan_reset(client, args, group.as_ref()).await?;
    print_changes(args, &moves)?;
    if args.dry_run {
        let made = if group.is_none() { ": the group does not exist yet, and would be made" } else { "" };
        output::note(&format!("nothing changed, a dry run{made}"));
        return Ok(());
    }
    let question = confirmation_prompt(args, &moves, group.is_some());
    if !args.yes && !question::is_confirmed(&question) {
        return Err(Failure::failed("nothing changed: not confirmed"));
    }
    let offsets: BTreeMap<_, _> = moves.iter().map(|to| (to.id, to.to)).collect();
    let reset = client.admin().reset_group(&args.group, &offsets, &BTreeSet::new()).await;
    reset.map_err(|error| group_failure(&args.group, error))?;
    let name = output::one_line(&args.group);
    output::note(&match group {
        Some(_) => format!("group {name} goes on there"),
        None => format!("there was no group {name}: it was made, and begins there"),
    });
    Ok(())
}

/// Returns the confirmation prompt, with the number of records that would be reread or skipped.
fn confirmation_prompt(args: &ResetArgs, moves: &[OffsetChange], exists: bool) -> String {
    let sum = |by: fn(Offset, Offset) -> u64| -> u64 {
        moves.iter().filter_map(|to| Some(by(to.from?, to.to))).sum()
    };
    let (again, skipped) = (sum(|from, to| from.since(to)), sum(|from, to| to.since(from)));
    let mut costs = Vec::new();
    if again > 0 {
        costs.push(format!("reads {} again", counted(again, "record")));
    }
    if skipped > 0 {
        costs.push(format!("skips {}", counted(skipped, "record")));
    }
    let costs = if costs.is_empty() { String::new() } else { format!(" It {}.", costs.join(" and ")) };
    let (partitions, group) = (counted(moves.len() as u64, "partition"), output::one_line(&args.group));
    match exists {
        true => format!("move {partitions} of group {group}?{costs}"),
        false => format!("make group {group}, with {partitions}?"),
    }
}

async fn plan_reset(
    client: &Client,
    args: &ResetArgs,
    group: Option<&GroupDescription>,
) -> Result<Vec<OffsetChange>, Failure> {
    let committed: BTreeMap<TopicPartition, Offset> =
        group.iter().flat_map(|group| &group.offsets).map(|offset| (offset.id, offset.offset)).collect();
    let mut topics: BTreeSet<String> = args.topic.iter().cloned().collect();
    if topics.is_empty() {
        topics = group.iter().flat_map(|group| &group.offsets).map(|offset| offset.topic.clone()).collect();
    }
    if topics.is_empty() && group.is_none() {
        return Err(Failure::usage(format!("no group \"{}\" (UNKNOWN_GROUP, not retriable)", args.group))
            .hint("see what there is: quire group list   or create it: --topic TOPIC"));
    }
    if topics.is_empty() {
        let what = format!("group \"{}\" has committed nothing yet", args.group);
        return Err(Failure::usage(what).hint("name its topic: --topic TOPIC"));
    }
    let mut moves = Vec::new();
    for topic in topics {
        moves.extend(plan_topic(client, args, &topic, &committed).await?);
    }
    if let Some(PositionArg(to)) = args.to {
        reject_time_as_offset(to, |asked| moves.iter().any(|planned| planned.to >= asked))?;
    }
    Ok(moves)
}

async fn plan_topic(
    client: &Client,
    args: &ResetArgs,
    topic: &str,
    committed: &BTreeMap<TopicPartition, Offset>,
) -> Result<Vec<OffsetChange>, Failure> {
    let about = |error| connect::existing_topic_failure(topic, error);
    let described = client.admin().describe_topic_metadata(topic).await.map_err(about)?;
    let all = described.partitions.iter().map(|partition| partition.partition);
    let chosen: Vec<PartitionIndex> = match args.partition.is_empty() {
        true => all.collect(),
        false => args.partition.iter().copied().map(PartitionIndex).collect(),
    };
    // An out-of-range offset is clamped, so that it does not fail the whole reset.
    let position = match (&args.to, args.shift) {
        (Some(PositionArg(Position::Offset(_))), _) | (None, _) => Position::End,
        (Some(PositionArg(position)), _) => *position,
    };
    let at = chosen.iter().map(|partition| (*partition, position));
    let found = client.admin().list_offsets(topic, at).await.map_err(about)?;
    let planned = found.iter().filter_map(|found| {
        let id = TopicPartition { topic: described.id, partition: found.partition };
        let from = committed.get(&id).copied();
        let asked = match (&args.to, args.shift) {
            (Some(PositionArg(Position::Offset(offset))), _) => Some(*offset),
            (Some(_), _) | (None, None) => None,
            (None, Some(shift)) => Some(Offset(from?.0.saturating_add_signed(shift))),
        };
        let to = asked.map_or(found.offset, |asked| clamp_offset(asked, found));
        let asked = asked.filter(|asked| *asked != to);
        Some(OffsetChange { topic: topic.to_owned(), id, from, to, asked })
    });
    let planned: Vec<_> = planned.collect();
    if planned.is_empty() {
        let (group, topic_name) = (output::shell_quote(&args.group), output::shell_quote(topic));
        return Err(Failure::failed(format!("group \"{}\" has committed nothing in {topic}", args.group))
            .hint(format!("use --to: quire group reset {group} --topic {topic_name} --to beginning")));
    }
    if planned.len() < found.len() {
        let left = counted((found.len() - planned.len()) as u64, "partition");
        output::note(&format!("nothing is committed in {left} of {topic}: not moved; --to does"));
    }
    Ok(planned)
}

/// Clamps `offset` to the partition's log start and high watermark.
fn clamp_offset(offset: Offset, partition: &PartitionOffset) -> Offset {
    Offset(offset.0.clamp(partition.log_start.0, partition.high_watermark.0.max(partition.log_start.0)))
}

fn print_changes(args: &ResetArgs, moves: &[OffsetChange]) -> Result<(), Failure> {
    if args.output.json {
        return moves.iter().try_for_each(|to| {
            output::print_json(&MoveJson {
                group: &args.group,
                topic: &to.topic,
                partition: to.id.partition.0,
                from: to.from.map(|offset| offset.0),
                to: to.to.0,
                asked: to.asked.map(|offset| offset.0),
                dry_run: args.dry_run,
            })
        });
    }
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PART", Align::Right),
        ("COMMITTED", Align::Right),
        ("TO", Align::Right),
        ("RECORDS", Align::Right),
    ]);
    for to in moves {
        let from = to.from.map_or_else(|| "-".to_owned(), |offset| thousands(offset.0));
        let by = to.from.map_or_else(String::new, |from| {
            let sign = if to.to >= from { "+" } else { "-" };
            format!("{sign}{}", thousands(to.to.0.abs_diff(from.0)))
        });
        let mut cells = vec![to.topic.clone(), to.id.partition.to_string(), from, thousands(to.to.0), by];
        if let Some(asked) = to.asked {
            let side = if asked > to.to { "beyond the end" } else { "before the beginning" };
            cells.push(format!("! {} is {side}", thousands(asked.0)));
        }
        table.row(cells);
    }
    output::print(&table.render(Palette::stdout()))
}

#[derive(Serialize)]
struct MoveJson<'a> {
    group: &'a str,
    topic: &'a str,
    partition: u32,
    from: Option<u64>,
    to: u64,
    asked: Option<u64>,
    dry_run: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_offset_is_clamped() {
        let partition = PartitionOffset {
            partition: PartitionIndex(0),
            offset: Offset(3),
            timestamp: None,
            log_start: Offset(2),
            high_watermark: Offset(9),
        };
        assert_eq!([0, 5, 9, 50].map(|at| clamp_offset(Offset(at), &partition).0), [2, 5, 9, 9]);
    }
}
