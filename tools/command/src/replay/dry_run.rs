//! `--dry-run`: reports a replay's record count, time range and duration.

use std::time::Duration;

use quire_client::{Extent, Rehearsal, Speed, Timestamp};
use serde::Serialize;

use super::speed::{show_speed, speed_factor};
use crate::output::counted;
use crate::time;

/// The result of a dry run. Serializes as the output of `--dry-run --json`.
#[derive(Debug, PartialEq, Serialize)]
pub struct DryRun<'a> {
    topic: &'a str,
    records: u64,
    is_exact: bool,
    first: Option<i64>,
    last: Option<i64>,
    /// Null with `--flat-out`, where the duration depends on throughput.
    takes_ms: Option<u64>,
    #[serde(skip)]
    speed: Speed,
    /// The limit of records in a second.
    #[serde(skip)]
    rate: Option<f64>,
}

impl<'a> DryRun<'a> {
    /// Takes the figures of a rehearsal, which has read every record.
    pub fn exact(topic: &'a str, speed: Speed, rate: Option<f64>, rehearsal: &Rehearsal) -> DryRun<'a> {
        DryRun {
            topic,
            records: rehearsal.records,
            is_exact: true,
            first: rehearsal.first.map(|first| first.0),
            last: rehearsal.last.map(|last| last.0),
            takes_ms: speed_factor(speed).or(rate).map(|_| rehearsal.takes.as_millis() as u64),
            speed,
            rate,
        }
    }

    /// Estimates from offsets and the ends of partitions.
    pub fn estimated(topic: &'a str, speed: Speed, extent: &Extent) -> DryRun<'a> {
        let (first, last) = (extent.first.map(|first| first.0), extent.last.map(|last| last.0));
        let recorded_ms = first.zip(last).map_or(0, |(first, last)| last.abs_diff(first));
        DryRun {
            topic,
            records: extent.records_max,
            is_exact: false,
            first,
            last,
            takes_ms: speed_factor(speed).map(|factor| (recorded_ms as f64 / factor) as u64),
            speed,
            rate: None,
        }
    }

    /// Formats two lines: the range, and the duration.
    pub fn summary(&self) -> String {
        let records = counted(self.records, "record");
        let (Some(first), Some(last)) = (self.first, self.last) else {
            return format!("{}   nothing to replay\n", self.topic);
        };
        let at_most = if self.is_exact { "" } else { "at most " };
        let recorded = time::format_duration(Duration::from_millis(last.abs_diff(first)));
        let (first, last) = (time::show(Timestamp(first)), time::show(Timestamp(last)));
        let takes = match self.takes_ms {
            None => "flat out: as fast as it can be read and written".to_owned(),
            Some(takes_ms) => {
                let about = if self.is_exact { "" } else { "about " };
                let length = time::format_elapsed(Duration::from_millis(takes_ms));
                let speed = speed_factor(self.speed).map(|_| show_speed(self.speed));
                let pace = Vec::from_iter(
                    speed.into_iter().chain(self.rate.map(|rate| format!("up to {rate} records/s"))),
                );
                format!("at {}: {about}{length}", pace.join(" and "))
            }
        };
        let how = match self.is_exact {
            true => "every record was read for this",
            false => "from offsets and the ends of partitions; some offsets may have no record",
        };
        format!("{}   {at_most}{records}   {first} to {last}, {recorded}\n{takes}   ({how})\n", self.topic)
    }
}
