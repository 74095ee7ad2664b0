//! `--dry-run`: reports a replay's record count, time range and duration.

use std::time::Duration;

use quire_client::{ConsumeError, Extent, Rehearsal, ReplayBuilder, Timestamp};
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};
use quire_command::time;
use serde::Serialize;

use super::ReplayArgs;
use super::status;

#[derive(Debug, PartialEq, Eq, Serialize)]
struct DryRunJson<'a> {
    topic: &'a str,
    records: u64,
    is_exact: bool,
    first: Option<i64>,
    last: Option<i64>,
    /// Null with `--flat-out`, where the duration depends on throughput.
    takes_ms: Option<u64>,
}

/// Estimates from offsets, or reads every record if a filter, `--max-gap` or `--count` requires it.
///
/// # Errors
/// The outer error if the topic cannot be read, the inner one if the output cannot be written.
pub async fn run(builder: &ReplayBuilder, args: &ReplayArgs) -> Result<Result<Exit, Failure>, ConsumeError> {
    let must_read = args.is_filtered() || args.max_gap.is_some() || args.count.is_some();
    let json = match must_read {
        true => exact_summary(args, &builder.rehearse().await?),
        false => estimated_summary(args, &builder.extent().await?),
    };
    let printed = match args.json {
        true => output::print_json(&json),
        false => output::print(&format_summary(&json, args)),
    };
    Ok(printed.map(|()| Exit::Done))
}

fn exact_summary<'a>(args: &'a ReplayArgs, rehearsal: &Rehearsal) -> DryRunJson<'a> {
    DryRunJson {
        topic: &args.topic,
        records: rehearsal.records,
        is_exact: true,
        first: rehearsal.first.map(|first| first.0),
        last: rehearsal.last.map(|last| last.0),
        takes_ms: status::speed_factor(args.speed()).map(|_| rehearsal.takes.as_millis() as u64),
    }
}

fn estimated_summary<'a>(args: &'a ReplayArgs, extent: &Extent) -> DryRunJson<'a> {
    let (first, last) = (extent.first.map(|first| first.0), extent.last.map(|last| last.0));
    let recorded_ms = first.zip(last).map_or(0, |(first, last)| last.abs_diff(first));
    DryRunJson {
        topic: &args.topic,
        records: extent.records_max,
        is_exact: false,
        first,
        last,
        takes_ms: status::speed_factor(args.speed()).map(|factor| (recorded_ms as f64 / factor) as u64),
    }
}

/// Formats two lines: the range, and the duration.
fn format_summary(json: &DryRunJson<'_>, args: &ReplayArgs) -> String {
    let records = counted(json.records, "record");
    let (Some(first), Some(last)) = (json.first, json.last) else {
        return format!("{}   nothing to replay\n", json.topic);
    };
    let at_most = if json.is_exact { "" } else { "at most " };
    let recorded = time::format_duration(Duration::from_millis(last.abs_diff(first)));
    let (first, last) = (time::show(Timestamp(first)), time::show(Timestamp(last)));
    let takes = match json.takes_ms {
        None => "flat out: as fast as it can be read and written".to_owned(),
        Some(takes_ms) => {
            let about = if json.is_exact { "" } else { "about " };
            let length = time::format_elapsed(Duration::from_millis(takes_ms));
            format!("at {}: {about}{length}", status::show_speed(args.speed()))
        }
    };
    let how = match json.is_exact {
        true => "every record was read for this",
        false => "from offsets and the ends of partitions; not every offset need hold a record",
    };
    format!("{}   {at_most}{records}   {first} to {last}, {recorded}\n{takes}   ({how})\n", json.topic)
}
