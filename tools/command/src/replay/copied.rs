//! `--skip-copied`: finds the records that an earlier run has copied, by the headers of their copies.
//!
//! Source offsets alone cannot continue a failed replay. One destination partition may fail while the others accept later records,
//! and a record that timed out may have been appended.
//!
//! Compaction removes copies, so in a compacted topic each key's newest copy also stands for the key's earlier records.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Error, ErrorCode, IsolationLevel, Offset, PartitionIndex,
    PartitionOffset, Position, Timestamp, TopicDescription,
};
use quire_protocol::CollectBTree;

use super::copy::{CopyProgress, OFFSET_HEADER, PARTITION_HEADER, TOPIC_HEADER};
use crate::failure::Failure;
use crate::offset_list::OffsetList;
use crate::time;

/// The place in the destination at which the search for copies starts.
#[derive(Debug, Clone)]
pub enum SearchStart {
    /// Other partitions are read from their beginning.
    Offsets(OffsetList),
    /// Only copies with this timestamp or a later one count.
    Time(Timestamp),
}

/// The source records that the destination has.
#[derive(Debug, Default)]
pub struct CopiedRecords {
    /// One bit for each offset, by partition and by the offset divided by 64.
    bits: HashMap<(PartitionIndex, u64), u64>,
    /// Each key's newest copy in each partition that has one; `None` unless the destination is compacted.
    newest: Option<HashMap<Vec<u8>, Vec<NewestCopy>>>,
    /// The keys of a compacted destination that have another record than a copy after the search's start.
    rewritten_keys: HashSet<Vec<u8>>,
    /// The destination's end before the copies; `None` if a later run cannot search there.
    since: Option<SearchStart>,
}

#[derive(Debug)]
struct NewestCopy {
    destination: PartitionIndex,
    source: PartitionIndex,
    source_offset: u64,
}

impl CopiedRecords {
    /// Returns no records, and keeps the destination's end for a later run.
    pub async fn at_end(client: &Client, into: &str) -> CopiedRecords {
        // The replay itself needs only the permission to produce, so a failed lookup does not stop it.
        let Ok(topic) = client.admin().describe_topic_metadata(into).await else {
            return CopiedRecords::default();
        };
        let since = match list_ends(client, &topic).await {
            Ok(ends) => Some(SearchStart::Offsets(OffsetList(
                ends.iter().map(|end| (end.partition, end.offset)).collect_map(),
            ))),
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => None,
            // A broker's clock may be behind this one, and a later run would then miss copies.
            Err(_) if has_append_times(&topic) => None,
            // A partition without a leader reports no end, but this process's clock gives every copy its timestamp.
            Err(_) => Some(SearchStart::Time(time::now())),
        };
        CopiedRecords { since, ..CopiedRecords::default() }
    }

    /// Reads the destination from `since` to its end.
    ///
    /// # Errors
    /// If the destination cannot be read, or no longer has the offsets of `since`.
    pub async fn find(
        client: &Client,
        into: &str,
        since: &SearchStart,
        source: &str,
    ) -> Result<CopiedRecords, Failure> {
        let topic = client.admin().describe_topic_metadata(into).await.map_err(search_failure)?;
        let mut since = since.clone();
        if let SearchStart::Offsets(offsets) = &mut since {
            complete_offsets(offsets, &list_ends(client, &topic).await.map_err(search_failure)?, into)?;
        }

        // Another producer's open transaction must not hide the copies after it.
        let consumer = client.consumer().topic(into).isolation_level(IsolationLevel::ReadUncommitted);
        let (consumer, time_min) = match &since {
            SearchStart::Offsets(offsets) => (consumer.start_offsets(offsets.0.clone()), None),
            SearchStart::Time(time) => (consumer.from(Position::Timestamp(*time)), Some(*time)),
        };

        let mut consumer = consumer.build().await.map_err(search_failure)?;
        while let Some(error) = consumer.take_start_error() {
            match error {
                ConsumeError::TimeOutOfRange { .. } => consumer.recover(error).map_err(search_failure)?,
                error => return Err(search_failure(error)),
            }
        }

        let newest = is_compacted(&topic).then(HashMap::new);
        let mut copied = CopiedRecords { newest, since: Some(since), ..CopiedRecords::default() };
        while let Some(copy) = consumer.try_next().await.map_err(search_failure)? {
            // Another producer's later timestamp can make the read start before the copies of an unrelated replay.
            if time_min.is_none_or(|time| copy.timestamp >= time) {
                copied.add(&copy, source);
            }
        }
        Ok(copied)
    }

    /// Returns whether a copy of this record would replace a value that was written to a compacted destination after the search's start.
    pub fn has_newer_value(&self, record: &ConsumedRecord) -> bool {
        record.key.as_deref().is_some_and(|key| self.rewritten_keys.contains(key))
    }

    /// Counts the copies of the records in these ranges.
    pub fn count_within(&self, ranges: &[(PartitionIndex, Range<Offset>)]) -> u64 {
        let ranges: HashMap<_, _> = ranges.iter().cloned().collect();
        let count = |((partition, word), bits): (&(PartitionIndex, u64), &u64)| {
            let offsets = (0..64).filter(|bit| bits & (1 << bit) != 0).map(|bit| Offset(word * 64 + bit));
            offsets.filter(|offset| ranges.get(partition).is_some_and(|range| range.contains(offset))).count()
                as u64
        };
        self.bits.iter().map(count).sum()
    }

    /// Returns whether the destination has this record. Call it once for each record, in order, and send the record if it returns `false`.
    pub fn should_skip(&mut self, record: &ConsumedRecord) -> bool {
        let offset = record.offset.0;
        let (Some(newest), Some(key)) = (&mut self.newest, record.key.as_deref()) else {
            let bits = self.bits.get(&(record.partition, offset / 64));
            return bits.is_some_and(|bits| bits & (1 << (offset % 64)) != 0);
        };

        let covers = |copy: &NewestCopy| copy.source == record.partition && copy.source_offset >= offset;
        let is_covered = newest.get(key).is_some_and(|copies| copies.iter().any(covers));
        if !is_covered {
            // This record becomes its key's latest, so the key's later records must follow it, even if they have copies.
            newest.remove(key);
        }
        is_covered
    }

    /// Returns the place from which a run that continues after `progress` must read the destination.
    pub fn search_start(&self, progress: &CopyProgress) -> Option<SearchStart> {
        let mut since = self.since.clone()?;
        // The copies of an earlier run lie before those of this one, and the next run may need them too.
        if let SearchStart::Offsets(offsets) = &mut since
            && self.bits.is_empty()
        {
            offsets.0.extend(&progress.destination_ends);
        }
        Some(since)
    }

    /// Adds a record of the destination, which may be a copy from `topic`.
    fn add(&mut self, copy: &ConsumedRecord, topic: &str) {
        let Some((source, source_offset)) = origin_in(topic, copy) else {
            if let (Some(_), Some(key)) = (&self.newest, &copy.key) {
                self.rewritten_keys.insert(key.to_vec());
            }
            return;
        };
        *self.bits.entry((source, source_offset / 64)).or_default() |= 1u64 << (source_offset % 64);

        if let (Some(newest), Some(key)) = (&mut self.newest, &copy.key) {
            let copies = newest.entry(key.to_vec()).or_default();
            copies.retain(|older| older.destination != copy.partition);
            copies.push(NewestCopy { destination: copy.partition, source, source_offset });
        }
    }
}

impl FromStr for SearchStart {
    type Err = String;

    fn from_str(text: &str) -> Result<SearchStart, String> {
        if text.contains('=') {
            return text.parse().map(SearchStart::Offsets);
        }
        time::parse_time_or_age(text)
            .map(SearchStart::Time)
            .map_err(|advice| format!("{advice}, or offsets (0=711,1=698)"))
    }
}

impl fmt::Display for SearchStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SearchStart::Offsets(offsets) => offsets.fmt(f),
            SearchStart::Time(time) => f.write_str(&time::show(*time)),
        }
    }
}

/// Gives every partition an offset. Fails if a log no longer has that offset, because the replay would send the deleted copies again.
fn complete_offsets(offsets: &mut OffsetList, ends: &[PartitionOffset], into: &str) -> Result<(), Failure> {
    let mut first_trimmed = None;
    for end in ends {
        let start = offsets.0.entry(end.partition).or_default();
        if *start < end.log_start {
            *start = end.log_start;
            first_trimmed.get_or_insert(end);
        }
    }

    let Some(end) = first_trimmed else { return Ok(()) };
    let what = format!(
        "partition {} of \"{into}\" now begins at offset {}, so deleted copies would be sent again",
        end.partition, end.log_start
    );
    Err(Failure::failed(what).hint(format!("to accept that: --skip-copied {offsets}")))
}

fn search_failure(error: impl Into<ConsumeError>) -> Failure {
    let error = error.into();
    let is_refused = error.code() == Some(ErrorCode::NotAuthorized);
    let failure = Failure::from(error).context("--skip-copied");
    match is_refused {
        true => failure
            .hint("or leave out --skip-copied: records that were sent after a failed one may then repeat"),
        false => failure,
    }
}

fn has_append_times(topic: &TopicDescription) -> bool {
    topic.config.get("message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime")
}

fn is_compacted(topic: &TopicDescription) -> bool {
    topic.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
}

async fn list_ends(client: &Client, topic: &TopicDescription) -> Result<Vec<PartitionOffset>, Error> {
    let ends = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
    client.admin().list_offsets_with(&topic.name, ends, IsolationLevel::ReadUncommitted).await
}

/// Returns the partition and offset of the original, if the last replay of this record was from `source`.
fn origin_in(source: &str, copy: &ConsumedRecord) -> Option<(PartitionIndex, u64)> {
    if copy.header_str(TOPIC_HEADER)? != source {
        return None;
    }
    let partition = PartitionIndex(copy.header_str(PARTITION_HEADER)?.parse().ok()?);
    Some((partition, copy.header_str(OFFSET_HEADER)?.parse().ok()?))
}
