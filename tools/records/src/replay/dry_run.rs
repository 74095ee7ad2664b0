//! `quire replay --dry-run`: the number of records, and the time that they take.

use quire_client::{Client, Position, Replay, ReplayBuilder, TimeRange};
use quire_command::replay::dry_run::{DryRun, Scope};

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
    let ranges = replay.ranges().to_vec();
    drop(replay);

    // Offsets do not show the effect of a filter, `--max-gap`, `--rate` or `--count`.
    if !args.is_filtered() && args.max_gap.is_none() && args.rate.is_none() && args.count.is_none() {
        let extent = builder.extent().await?;
        // Records outside a range of offsets say nothing about it.
        let is_by_time = range.start_offsets.is_empty() && range.end_offsets.is_empty();
        let from = match range.from {
            Position::Timestamp(from) if is_by_time => Some(from),
            Position::Beginning if is_by_time => None,
            _ => extent.first,
        };
        let until = match range.until {
            Some(Position::Timestamp(until)) => Some(until),
            None | Some(Position::End) if is_by_time => None,
            _ => extent.last,
        };
        let scope = Scope {
            topic: &args.topic,
            ranges: &ranges,
            times: TimeRange { from, until },
            selected_times: range.times(),
            isolation: consume::isolation_level(args.uncommitted),
        };
        if scope.is_described_by(client, &extent).await? {
            return Ok(DryRun::estimated(&args.topic, args.speed(), &extent));
        }
    }
    Ok(DryRun::exact(&args.topic, args.speed(), args.rate, &builder.rehearse().await?))
}
