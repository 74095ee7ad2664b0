//! `--dry-run`: reports a replay's record count, time range and duration.

use std::ops::Range;
use std::time::Duration;

use quire_client::{
    Client, Error, Extent, IsolationLevel, Offset, PartitionIndex, Rehearsal, Speed, TimeRange, Timestamp,
};
use serde::Serialize;

use super::span;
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

/// The records that a replay reads.
#[derive(Debug)]
pub struct Scope<'a> {
    /// The source.
    pub topic: &'a str,
    /// The offsets of the replay.
    pub ranges: &'a [(PartitionIndex, Range<Offset>)],
    /// The times outside which the replay has no record, or [`Extent`]'s ends if offsets limit the replay.
    pub times: TimeRange,
    /// The times that select among the records in `ranges`.
    pub selected_times: TimeRange,
    /// Which records of transactions the replay reads.
    pub isolation: IsolationLevel,
}

impl Scope<'_> {
    /// Returns whether the offsets and the ends of the partitions describe the replay. Late records make them mislead.
    ///
    /// # Errors
    /// If a lookup fails.
    pub async fn is_described_by(&self, client: &Client, extent: &Extent) -> Result<bool, Error> {
        let Scope { topic, ranges, times, selected_times, isolation } = *self;
        let (Some(first), Some(last)) = (extent.first, extent.last) else { return Ok(true) };
        if first > last || span::has_other_times(client, topic, ranges, selected_times, isolation).await? {
            return Ok(false);
        }

        let ends = [first, last];
        let partitions = Vec::from_iter(ranges.iter().map(|(partition, _)| *partition));
        let widened = span::widen(client, topic, &partitions, times, isolation, ends).await?;
        let is_plausible = ends.iter().all(|end| (Timestamp(0)..=time::now()).contains(end));
        // A rehearsal would download the archive, where a lookup cannot tell whether timestamps rise.
        Ok(widened.is_none_or(|widened| is_plausible && span::is_unchanged(ends, widened)))
    }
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

    /// Returns the number of records, or its upper bound.
    pub fn records(&self) -> u64 {
        if self.first.is_some() { self.records } else { 0 }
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
