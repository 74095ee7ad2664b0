//! The parameters that select records.

use maud::{Html, html};
use quire_client::{Offset, PartitionDescription, Position, TimeRange, Timestamp, TopicDescription};
use quire_command::failure::Failure;
use quire_command::output::{counted, list, thousands};
use quire_command::position::{PositionArg, reject_reversed, time_range};
use quire_command::record::filter::FilterArgs;
use quire_command::time;
use quire_command::topic::partitions::has_known_offsets;
use serde::{Deserialize, Serialize};

use super::held_back::HeldBack;
use super::matches::{Order, SortKey};
use super::reading::{ReadAs, Reading};
use super::source::{OffsetRange, TopicSource};
use crate::{address, view};

/// The parameters as the user wrote them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Query {
    pub partition: Option<u32>,
    pub from: Option<String>,
    pub until: Option<String>,
    pub key: Option<String>,
    pub header: Option<String>,
    pub text: Option<String>,
    pub field: Option<String>,
    pub uncommitted: Option<bool>,
    pub key_as: Option<ReadAs>,
    pub value_as: Option<ReadAs>,
    /// The [`SortKey`] of the last row on the previous page.
    pub after: Option<String>,
    pub tail: Option<bool>,
    /// The state of a stream that the browser opens again.
    #[serde(skip_serializing)]
    pub cursor: Option<String>,
}

/// The checked parameters.
#[derive(Debug)]
pub struct Selection {
    pub partition: Option<u32>,
    pub from: Position,
    pub until: Position,
    pub filter: FilterArgs,
    pub after: Option<SortKey>,
}

/// The offsets that a selection covers.
pub struct ResolvedRanges {
    pub ranges: Vec<OffsetRange>,
    pub held: HeldBack,
    /// Whether the range starts at a time, and retention or a trim has deleted records of that time or later.
    pub has_deleted: bool,
}

impl Query {
    pub fn is_tail(&self) -> bool {
        self.tail == Some(true)
    }

    pub fn is_search(&self) -> bool {
        [&self.from, &self.until, &self.key, &self.header, &self.text, &self.field]
            .iter()
            .any(|it| it.is_some())
    }

    pub fn reading(&self) -> Reading {
        Reading { uncommitted: self.uncommitted, key_as: self.key_as, value_as: self.value_as }
    }

    /// Returns the address of the first page with uncommitted records. A tail would start behind those that are held back.
    pub fn uncommitted_address(&self, topic: &str) -> String {
        let query = Query { uncommitted: Some(true), after: None, tail: None, ..self.clone() };
        address::with_query(&address::topic(topic), &query)
    }

    /// A range with only a start is shown from that start.
    pub fn order(&self) -> Order {
        if self.from.is_some() && self.until.is_none() { Order::OldestFirst } else { Order::NewestFirst }
    }

    /// Checks the parameters for a topic with this number of partitions.
    pub fn check(&self, partitions: usize) -> Result<Selection, Failure> {
        if let Some(partition) = self.partition.filter(|partition| *partition as usize >= partitions) {
            return Err(Failure::usage(format!(
                "the topic has partitions 0 to {}, not {partition}",
                partitions.saturating_sub(1)
            )));
        }
        let from = parse("From", &self.from)?.unwrap_or(PositionArg(Position::Beginning));
        let until = parse("Until", &self.until)?.unwrap_or(PositionArg(Position::End));
        reject_reversed(from, Some(until))
            .map_err(|_| Failure::usage("the range ends before it begins: Until lies before From"))?;
        // As on the command line, offset 0 means the log start.
        let from = if from.0 == Position::Offset(Offset::ZERO) { Position::Beginning } else { from.0 };
        let is_offset = |position| matches!(position, Position::Offset(_) | Position::BeforeEnd(_));
        if (is_offset(from) || is_offset(until.0)) && self.partition.is_none() && partitions > 1 {
            return Err(Failure::usage("an offset belongs to one partition")
                .hint("choose a partition, or write a time (2013-06-13T08:00Z) or an age (2h)"));
        }
        let mut filter = FilterArgs::default();
        filter.key.extend(self.key.clone());
        filter.header.extend(parse("Header", &self.header)?);
        filter.field.extend(parse("JSON field", &self.field)?);
        filter.contains.clone_from(&self.text);
        filter.times = time_range(from, until.0);
        Ok(Selection {
            partition: self.partition,
            from,
            until: until.0,
            filter,
            after: parse("after", &self.after)?,
        })
    }

    /// Describes the filter as ` with the key “a” and the text “b”`. Renders nothing without a filter.
    pub fn describe_filter(&self) -> Html {
        let conditions =
            [("key", &self.key), ("header", &self.header), ("text", &self.text), ("field", &self.field)];
        let conditions = conditions.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        html! {
            @for (index, (name, value)) in conditions.enumerate() {
                (if index == 0 { " with the " } else { " and the " }) (name) " “" (view::line(value.as_bytes(), 80)) "”"
            }
        }
    }
}

impl Selection {
    pub fn partitions<'a>(&self, topic: &'a TopicDescription) -> Vec<&'a PartitionDescription> {
        topic
            .partitions
            .iter()
            .filter(|it| self.partition.is_none_or(|chosen| chosen == it.partition.0))
            .collect()
    }

    /// Returns the selected offsets of each available partition, as `quire consume` resolves them.
    pub async fn resolve(
        &self,
        source: &TopicSource<'_>,
        topic: &TopicDescription,
    ) -> Result<ResolvedRanges, Failure> {
        let partitions: Vec<_> = self
            .partitions(topic)
            .into_iter()
            .filter(|it| has_known_offsets(it))
            .map(|it| it.partition)
            .collect();
        let (until, end_max) = match self.until {
            // An end beyond the log is no error.
            Position::Offset(offset) => (Position::End, offset.0),
            Position::Timestamp(_) => (Position::End, u64::MAX),
            until => (until, u64::MAX),
        };
        // This lookup comes first, because a transaction that ends between the two would otherwise shorten the ranges unreported.
        let held = match self.until {
            Position::End => None,
            until => Some(HeldBack::find(source, partitions.clone(), self.from, until).await?),
        };
        let ends = source.look_up(partitions.clone(), until, source.reading.isolation()).await?;
        let mut ranges: Vec<_> = ends
            .iter()
            .map(|it| OffsetRange {
                partition: it.partition.0,
                start: it.log_start.0,
                end: it.offset.0.min(end_max),
            })
            .collect();
        let times = TimeRange { from: self.start_time(), until: self.filter.times.until };
        let mut has_deleted = false;
        if times != TimeRange::default() {
            let found = source.look_up_times(partitions, times, source.reading.isolation()).await?;
            for (range, found) in ranges.iter_mut().zip(found) {
                range.start = found.offsets.start.0;
                range.end = range.end.min(found.offsets.end.0);
                has_deleted |= found.has_deleted_records;
            }
        }
        if self.from != Position::Beginning && times.from.is_none() {
            let found = source.find(&ranges, self.from).await?;
            ranges.iter_mut().zip(found).for_each(|(range, found)| range.start = found.offset.0);
        }
        Ok(ResolvedRanges { ranges, held: held.unwrap_or_else(|| HeldBack::at_ends(&ends)), has_deleted })
    }

    /// Returns the start of the range, if it is a time.
    pub fn start_time(&self) -> Option<Timestamp> {
        if let Position::Timestamp(time) = self.from { Some(time) } else { None }
    }

    /// Describes the range as `from the beginning until offset 5`.
    pub fn describe_range(&self) -> String {
        let describe = |position| match position {
            Position::Beginning => "the beginning".to_owned(),
            Position::End => "the end".to_owned(),
            Position::Offset(offset) => format!("offset {}", thousands(offset.0)),
            Position::BeforeEnd(count) => format!("{} before the end", counted(count, "record")),
            Position::Timestamp(at) => time::show(at),
        };
        format!("from {} until {}", describe(self.from), describe(self.until))
    }
}

/// Names the partitions whose records are missing from the page. Renders nothing if all are readable.
pub fn unreadable_notice(partitions: &[&PartitionDescription]) -> Html {
    let missing: Vec<_> = partitions.iter().filter(|it| !has_known_offsets(it)).collect();
    let first: Vec<_> = missing.iter().take(8).map(|it| it.partition.0).collect();
    html! {
        @if let Some(partition) = missing.first() {
            p.notice.warning {
                "The records of " (counted(missing.len() as u64, "partition")) " (" (list(&first))
                @if missing.len() > first.len() { ", …" } ") are missing: "
                @if let Some(error) = &partition.error { (view::text(&error.to_string())) "." } @else { "there is no leader." }
            }
        }
    }
}

/// Says that retention or a trim has deleted a part of a range of time.
pub const DELETED_RECORDS: &str = "Retention or a trim has deleted records of this range of time.";

/// Counts the batches that a read skipped. Renders nothing if there were none.
pub fn skipped_batches_notice(batches: u64) -> Html {
    html! { @if batches > 0 { p.notice.warning { "Batches with malformed records were skipped: " (thousands(batches)) "." } } }
}

fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(
    field: &str,
    text: &Option<String>,
) -> Result<Option<T>, Failure> {
    let parsed = text.as_deref().map(str::parse::<T>).transpose();
    parsed
        .map_err(|error| Failure::usage(format!("the field \"{field}\" is invalid")).hint(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_parameters_are_rejected_with_their_cause() {
        let check = |encoded: &str| crate::params::parse::<Query>(encoded).expect("a query").check(3);
        for (encoded, cause) in [
            ("partition=3", "partitions 0 to 2, not 3"),
            ("from=begining", "did you mean"),
            ("from=1h&until=2h", "Until lies before From"),
            ("until=5", "belongs to one partition"),
            ("header=carrier", "\"Header\" is invalid"),
            ("field=a%3D", "a value is missing"),
            ("after=1", "\"after\" is invalid"),
        ] {
            let message = check(encoded).expect_err(encoded).to_string();
            assert!(message.contains(cause), "{message}");
        }
        assert!(check("partition=2&from=5&until=-1&after=2.7").is_ok() && check("from=0").is_ok());
    }
}
