//! `quire replay --dry-run`: the number of records, the time that they take, and those that a copy would skip.

use quire_client::{Client, Position, Replay, ReplayBuilder, Speed, TimeRange};
use quire_command::failure::Failure;
use quire_command::output::{self, counted};
use quire_command::replay::dry_run::{DryRun, Scope};
use serde::Serialize;

use super::ReplayArgs;
use crate::consume::{self, ReadRange};

/// The output of `--dry-run --json`.
#[derive(Serialize)]
pub(super) struct DryRunJson<'a> {
    #[serde(flatten)]
    pub(super) dry_run: DryRun<'a>,
    #[serde(flatten)]
    pub(super) unsent: Option<UnsentRecords>,
}

/// The records that `--into` reads and does not send.
#[derive(Default, Serialize)]
pub(super) struct UnsentRecords {
    /// The destination has their copies.
    skipped: u64,
    /// The destination has newer values of their keys.
    left_out: u64,
}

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

/// Searches the destination as the run does, and says how many records the run would not send. `builder` has no pace.
///
/// Returns `None` without `--into`.
pub(super) async fn note_skipped(
    destination: &Client,
    args: &ReplayArgs,
    builder: ReplayBuilder,
) -> Result<Option<UnsentRecords>, Failure> {
    let Some(into) = &args.into else { return Ok(None) };
    let mut copied = args.copied_records(destination).await?;
    let mut newer = args.newer_values(destination).await?.filter(|newer| !newer.is_empty());

    let explain = |error| consume::consume_failure("replay", &args.topic, error);
    let mut replay = builder.speed(Speed::FlatOut).build().await.map_err(explain)?;
    if newer.is_none() && !args.keep_newer_keys && !copied.may_cover(replay.ranges()) {
        return Ok(Some(UnsentRecords::default()));
    }
    // The dry run has reported these already.
    while let Some(error) = replay.take_start_error() {
        replay.recover(error).map_err(explain)?;
    }

    let mut copies = 0;
    let mut outdated = 0;
    while let Some(record) = replay.next().await {
        let record = record.map_err(explain)?;
        if args.keep_newer_keys && copied.has_newer_value(&record) {
            outdated += 1;
        } else if copied.should_skip(&record) {
            copies += 1;
        } else if let Some(newer) = &mut newer {
            outdated += u64::from(newer.would_outdate(&record).await?);
        }
    }

    if copies > 0 {
        output::note(&format!(
            "the run skips {}, because \"{into}\" has their copies",
            counted(copies, "record")
        ));
    }
    if outdated > 0 {
        let records = counted(outdated, "record");
        output::note(&format!(
            "the run leaves out {records}, because \"{into}\" has newer values of their keys"
        ));
    }
    Ok(Some(UnsentRecords { skipped: copies, left_out: outdated }))
}
