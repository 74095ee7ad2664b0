//! `--skip-copied`: finds the records that an earlier run has copied, by the headers of their copies.
//!
//! Source offsets alone cannot continue a failed replay. One destination partition may fail while the others accept later records,
//! and a record that timed out may have been appended.
//!
//! Compaction removes copies, so in a compacted topic each key's newest copy also stands for the key's earlier records.
//! A key with records in several source partitions can then be sent again, and still ends at its newest value.
//!
//! A copy that fits the destination only without those headers cannot be recognized. A rejected record arrives after the later
//! records that were accepted, unless [`super::newer_values`] leaves it out.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::str::FromStr;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Error, ErrorCode, IsolationLevel, Offset, PartitionIndex,
    PartitionOffset, Position, Timestamp, TopicDescription,
};
use quire_protocol::CollectBTree;

use super::copy::{CopyProgress, OFFSET_HEADER, PARTITION_HEADER, TIMESTAMP_HEADER, TOPIC_HEADER};
use crate::failure::Failure;
use crate::offset_list::OffsetList;
use crate::time;
use crate::topic::settings::{has_append_times, has_key_index, is_compacted};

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
    /// By partition, and by the offset divided by 64.
    blocks: HashMap<(PartitionIndex, u64), CopiedBlock>,
    /// Each key's newest copy in each partition that has one; `None` unless the destination is compacted.
    newest: Option<HashMap<Vec<u8>, Vec<NewestCopy>>>,
    /// The keys that have another record than a copy after the search's start; `None` unless a key's last record counts there.
    rewritten_keys: Option<HashSet<Vec<u8>>>,
    /// The destination's end before the copies; `None` if a later run cannot search there.
    since: Option<SearchStart>,
    /// `None` if the destination was not searched.
    search: Option<Search>,
}

/// A finished search, which a run continues as the destination grows.
#[derive(Debug, Clone)]
pub(super) struct Search {
    pub(super) source: String,
    /// The search has read each partition up to this offset at least.
    pub(super) ends: BTreeMap<PartitionIndex, Offset>,
    pub(super) is_compacted: bool,
}

/// The copies of 64 consecutive offsets.
#[derive(Debug)]
struct CopiedBlock {
    bits: u64,
    /// The span of the originals' timestamps. It tells them from the records of a later topic with the same name.
    timestamps: RangeInclusive<Timestamp>,
}

#[derive(Debug)]
struct NewestCopy {
    destination: PartitionIndex,
    origin: Origin,
}

/// The original of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Origin {
    pub(super) partition: PartitionIndex,
    pub(super) offset: u64,
    pub(super) timestamp: Timestamp,
}

impl Origin {
    pub(super) fn of(original: &ConsumedRecord) -> Origin {
        Origin { partition: original.partition, offset: original.offset.0, timestamp: original.timestamp }
    }
}

impl SearchStart {
    /// Returns the start of a search of the whole destination.
    ///
    /// # Errors
    /// If its offsets cannot be looked up.
    pub async fn beginning(client: &Client, into: &str) -> Result<SearchStart, Failure> {
        let topic = client.admin().describe_topic_metadata(into).await.map_err(search_failure)?;
        let ends = list_ends(client, &topic).await.map_err(search_failure)?;
        Ok(SearchStart::Offsets(OffsetList(
            ends.iter().map(|end| (end.partition, end.log_start)).collect_map(),
        )))
    }
}

impl CopiedRecords {
    pub(super) fn none(is_compacted: bool) -> CopiedRecords {
        CopiedRecords { newest: is_compacted.then(HashMap::new), ..CopiedRecords::default() }
    }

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
        let ends = list_ends(client, &topic).await.map_err(search_failure)?;
        let mut since = since.clone();
        if let SearchStart::Offsets(offsets) = &mut since {
            complete_offsets(offsets, &ends, into)?;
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

        let is_compacted = is_compacted(&topic);
        let ends = ends.iter().map(|end| (end.partition, end.offset)).collect_map();
        let mut copied = CopiedRecords {
            rewritten_keys: (is_compacted || has_key_index(&topic)).then(HashSet::new),
            since: Some(since),
            search: Some(Search { source: source.to_owned(), ends, is_compacted }),
            ..CopiedRecords::none(is_compacted)
        };
        while let Some(copy) = consumer.try_next().await.map_err(search_failure)? {
            // Another producer's later timestamp can make the read start before the copies of an unrelated replay.
            if time_min.is_none_or(|time| copy.timestamp >= time) {
                copied.add(&copy, source);
            }
        }
        Ok(copied)
    }

    /// Returns whether a copy of this record would replace a key's value that was written to the destination after the search's start.
    pub fn has_newer_value(&self, record: &ConsumedRecord) -> bool {
        self.rewritten_keys.as_ref().zip(record.key.as_deref()).is_some_and(|(keys, key)| keys.contains(key))
    }

    /// Returns whether a replay of these ranges may skip a record. Only a read tells how many: a range can have records of other times.
    pub fn may_cover(&self, ranges: &[(PartitionIndex, Range<Offset>)]) -> bool {
        let ranges: HashMap<_, _> = ranges.iter().cloned().collect();
        self.blocks.iter().any(|((partition, word), block)| {
            let Some(range) = ranges.get(partition).filter(|range| !range.is_empty()) else { return false };
            let mut offsets =
                (0..64).filter(|bit| block.bits & (1 << bit) != 0).map(|bit| Offset(word * 64 + bit));
            // In a compacted topic, a copy also stands for earlier records.
            offsets.any(|offset| offset >= range.start && (offset < range.end || self.newest.is_some()))
        })
    }

    /// Returns whether the destination has this record. Call it once for each record, in order, and send the record if it returns `false`.
    pub fn should_skip(&mut self, record: &ConsumedRecord) -> bool {
        self.has(Origin::of(record), record.key.as_deref())
    }

    /// As [`CopiedRecords::should_skip`].
    pub(super) fn has(&mut self, record: Origin, key: Option<&[u8]>) -> bool {
        let offset = record.offset;
        let block = self.blocks.get(&(record.partition, offset / 64));
        let is_copied = block.is_some_and(|block| {
            block.bits & (1 << (offset % 64)) != 0 && block.timestamps.contains(&record.timestamp)
        });
        let (Some(newest), Some(key)) = (&mut self.newest, key) else {
            return is_copied;
        };

        let covers = |NewestCopy { origin, .. }: &NewestCopy| {
            origin.partition == record.partition
                && origin.offset >= offset
                && (is_copied || origin.timestamp >= record.timestamp)
        };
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
        // The copies of an earlier run and the rewritten keys lie before this run's copies, and the next run needs them too.
        if let SearchStart::Offsets(offsets) = &mut since
            && self.blocks.is_empty()
            && self.rewritten_keys.as_ref().is_none_or(HashSet::is_empty)
        {
            offsets.0.extend(&progress.destination_ends);
        }
        Some(since)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn search(&self) -> Option<&Search> {
        self.search.as_ref()
    }

    /// Adds a record of the destination, which may be a copy from `topic`.
    pub(super) fn add(&mut self, copy: &ConsumedRecord, topic: &str) {
        let Some(origin @ Origin { partition, offset, timestamp }) = origin_in(topic, copy) else {
            if let (Some(keys), Some(key)) = (&mut self.rewritten_keys, &copy.key) {
                keys.insert(key.to_vec());
            }
            return;
        };
        let block = self
            .blocks
            .entry((partition, offset / 64))
            .or_insert(CopiedBlock { bits: 0, timestamps: timestamp..=timestamp });
        block.bits |= 1 << (offset % 64);
        block.timestamps = timestamp.min(*block.timestamps.start())..=timestamp.max(*block.timestamps.end());

        if let (Some(newest), Some(key)) = (&mut self.newest, &copy.key) {
            let copies = newest.entry(key.to_vec()).or_default();
            copies.retain(|older| older.destination != copy.partition);
            copies.push(NewestCopy { destination: copy.partition, origin });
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
    let failure = Failure::from(error).context("the search for earlier copies");
    match is_refused {
        true => failure
            .hint("or leave out --skip-copied: records that were sent after a failed one may then repeat"),
        false => failure,
    }
}

async fn list_ends(client: &Client, topic: &TopicDescription) -> Result<Vec<PartitionOffset>, Error> {
    let ends = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
    client.admin().list_offsets_with(&topic.name, ends, IsolationLevel::ReadUncommitted).await
}

/// Returns the original, if the last replay of this record was from `source`.
pub(super) fn origin_in(source: &str, copy: &ConsumedRecord) -> Option<Origin> {
    if copy.header_str(TOPIC_HEADER)? != source {
        return None;
    }
    Some(Origin {
        partition: PartitionIndex(copy.header_str(PARTITION_HEADER)?.parse().ok()?),
        offset: copy.header_str(OFFSET_HEADER)?.parse().ok()?,
        timestamp: Timestamp(copy.header_str(TIMESTAMP_HEADER)?.parse().ok()?),
    })
}
