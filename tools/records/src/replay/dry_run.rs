//! `quire replay --dry-run`: the number of records, and the time that they take.

use quire_client::{Client, Position, Replay, ReplayBuilder, TimeRange, Timestamp};
use quire_command::replay::dry_run::DryRun;
use quire_command::replay::span;
use quire_command::time;

use super::ReplayArgs;
use crate::consume::{self, ReadRange};

/// Estimates from the ends of the partitions, or reads every record if those do not show the result.
pub(super) async fn run<'a>(
    client: &Client,
    args: &'a ReplayArgs,
    range: &ReadRange,
    builder: &ReplayBuilder,
    replay: Replay,
) -> Result<DryRun<'a>, quire_client::ConsumeError> {
    let partitions = Vec::from_iter(replay.ranges().iter().map(|(partition, _)| *partition));
    drop(replay);

    // Offsets do not show the effect of a filter, `--max-gap`, `--rate` or `--count`.
    if !args.is_filtered() && args.max_gap.is_none() && args.rate.is_none() && args.count.is_none() {
        let extent = builder.extent().await?;
        let Some(ends) = extent.first.zip(extent.last).map(|(first, last)| [first, last]) else {
            return Ok(DryRun::estimated(&args.topic, args.speed(), &extent));
        };
        // Records outside a range of offsets say nothing about it.
        let is_by_time = range.start_offsets.is_empty() && range.end_offsets.is_empty();
        let from = match range.from {
            Position::Timestamp(from) if is_by_time => Some(from),
            Position::Beginning if is_by_time => None,
            _ => Some(ends[0]),
        };
        let until = match range.until {
            Some(Position::Timestamp(until)) => Some(until),
            None | Some(Position::End) if is_by_time => None,
            _ => Some(ends[1]),
        };
        let isolation = consume::isolation_level(args.uncommitted);
        let widened =
            span::widen(client, &args.topic, &partitions, TimeRange { from, until }, isolation, ends).await?;
        let is_plausible = ends.iter().all(|end| (Timestamp(0)..=time::now()).contains(end));
        // A rehearsal would download the archive, where a lookup cannot tell whether timestamps rise.
        if widened.is_none_or(|widened| is_plausible && span::is_unchanged(ends, widened)) {
            return Ok(DryRun::estimated(&args.topic, args.speed(), &extent));
        }
    }
    Ok(DryRun::exact(&args.topic, args.speed(), args.rate, &builder.rehearse().await?))
}
