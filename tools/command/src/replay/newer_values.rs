//! Keeps a copy from replacing a key's newer value, in a topic whose readers take a key's last record as its state.
//!
//! The timestamps decide which value is newer. A copy has the time of its first original, which its headers name. Two records of one
//! source partition are compared by their offsets, because they often have the same timestamp. Other records with the same time have no
//! known order, so the destination's value counts as newer if it differs.
//!
//! Once a later record of a key is copied, the key's later records follow it, so that the key ends as it does in the source.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_client::{
    Client, Compression, ConsumeError, ConsumedRecord, Consumer, ErrorCode, Header, IsolationLevel, Offset,
    PartitionIndex, Record, Timestamp,
};
use quire_protocol::condition::ID_HEADER;

use super::copied::{Origin, origin_in};
use super::copy::{Copy, TIMESTAMP_HEADER};
use crate::connect;
use crate::failure::Failure;
use crate::interface::{Interface, REPLACE_NEWER_LABEL};
use crate::output::{counted, one_line};
use crate::topic::settings::{has_key_index, is_compacted};

/// A replay can run for hours, so it reads the destination's new records this often.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_RECORDS_MAX: usize = 1024;

/// The last value of each key in a destination.
pub struct NewerValues {
    client: Client,
    topic: String,
    is_compacted: bool,
    interface: Interface,
    /// `None` before the first read.
    consumer: Option<Consumer>,
    read_at: Option<Instant>,
    /// A key leaves this map when a later record of it is copied.
    values: HashMap<Vec<u8>, LastValue>,
    /// The original partition and the time of each key's last loaded record. A dump lists one partition after the other.
    loaded: HashMap<Vec<u8>, (u32, Timestamp)>,
    /// The digest of each record's key and id. Only a load that sends its records once collects them.
    ids: Option<HashSet<u64>>,
    left_out: u64,
    /// How many of those records a dump lists after a newer value of their key.
    out_of_order: u64,
}

struct LastValue {
    partition: PartitionIndex,
    time: Timestamp,
    /// The original, if this value is a copy from the replayed topic.
    origin: Option<Origin>,
    digest: u64,
    /// The digest of its key and id.
    id: Option<u64>,
    has_left_out: bool,
}

/// A copy's place in relation to its key's last value in the destination.
enum Order {
    /// The copy is older, or it is different and has no known order.
    Outdated,
    /// The copy has the same time and value. That does not show that the source's next records are newer.
    Equal,
    /// The copy is that record, or a later one.
    Current,
}

impl LastValue {
    fn order_by_time(&self, time: Timestamp, value: Option<&[u8]>) -> Order {
        if time > self.time {
            Order::Current
        } else if time == self.time && digest(value) == self.digest {
            Order::Equal
        } else {
            Order::Outdated
        }
    }
}

impl NewerValues {
    /// Returns `None` unless the topic is compacted or has a key index.
    ///
    /// # Errors
    /// If the topic cannot be described.
    pub async fn of(
        client: &Client,
        topic: &str,
        interface: Interface,
    ) -> Result<Option<NewerValues>, Failure> {
        let described = client.admin().describe_topic_metadata(topic).await;
        let described = described.map_err(|error| connect::topic_failure(topic, error))?;
        Ok((is_compacted(&described) || has_key_index(&described)).then(|| NewerValues {
            client: client.clone(),
            is_compacted: is_compacted(&described),
            topic: described.name,
            interface,
            consumer: None,
            read_at: None,
            values: HashMap::new(),
            loaded: HashMap::new(),
            ids: None,
            left_out: 0,
            out_of_order: 0,
        }))
    }

    /// Reads the destination. A replay of `source` calls this before its first copy.
    ///
    /// # Errors
    /// If the destination cannot be read.
    pub async fn read_before_replay(&mut self, source: &str) -> Result<(), Failure> {
        self.read(Some(source), |_| false).await
    }

    /// Returns whether the destination was read.
    pub fn has_read(&self) -> bool {
        self.read_at.is_some()
    }

    /// Returns whether the destination had no key when it was read.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns whether a replay would leave this record out. A dry run calls it in place of [`enqueue_unless_outdated`].
    ///
    /// # Errors
    /// If the destination cannot be read.
    pub async fn would_outdate(&mut self, record: &ConsumedRecord) -> Result<bool, Failure> {
        self.outdates_replayed(record, &BTreeSet::new()).await
    }

    /// Returns whether a replay must leave this record out. `unlabelled` has the replay's copies that no header marks as such.
    async fn outdates_replayed(
        &mut self,
        record: &ConsumedRecord,
        unlabelled: &BTreeSet<(PartitionIndex, Offset)>,
    ) -> Result<bool, Failure> {
        let Some(key) = &record.key else { return Ok(false) };
        if self.read_at.expect("the destination is read before the replay").elapsed() >= READ_INTERVAL {
            let is_own = |new: &ConsumedRecord| {
                origin_in(&record.topic, new).is_some() || unlabelled.contains(&(new.partition, new.offset))
            };
            self.read(Some(&record.topic), is_own).await?;
        }

        Ok(self.outdates(key, |last| match last.origin {
            // The timestamp tells a later record from one of an earlier topic with the same name.
            Some(origin) if origin.partition == record.partition => {
                let is_outdated = origin.offset > record.offset.0 && origin.timestamp >= record.timestamp;
                if is_outdated { Order::Outdated } else { Order::Current }
            }
            _ => {
                last.order_by_time(time_of_value(&record.headers, record.timestamp), record.value.as_deref())
            }
        }))
    }

    /// Returns whether a load must leave this record of a dump out. The destination is read once, because loaded records have no mark.
    /// `id` is given if the record is sent once. `is_own` accepts the records to which an earlier run of this load has given ids.
    ///
    /// # Errors
    /// If the destination cannot be read.
    pub async fn outdates_dumped(
        &mut self,
        record: &Record,
        original_partition: Option<u32>,
        id: Option<&[u8]>,
        is_own: impl Fn(&ConsumedRecord) -> bool,
    ) -> Result<bool, Failure> {
        let Some(key) = &record.key else { return Ok(false) };
        if !self.has_read() {
            self.ids = id.is_some().then(HashSet::new);
            self.read(None, is_own).await?;
        }

        let time = time_of_value(&record.headers, record.timestamp.unwrap_or(Timestamp::NONE));
        let id = id.map(|id| digest((&key[..], id)));
        if self.ids.as_ref().zip(id).is_some_and(|(ids, id)| ids.contains(&id)) {
            // A repeat stores nothing. If it repeats the key's last value, the dump's next records are newer.
            if self.values.get(&key[..]).is_some_and(|last| last.id == id) {
                self.values.remove(&key[..]);
            }
        } else if self.outdates(key, |last| last.order_by_time(time, record.value.as_deref())) {
            return Ok(true);
        }

        // Only times order a key's values in two partitions of the dump's topic.
        let Some(partition) = original_partition else { return Ok(false) };
        if self
            .loaded
            .get(&key[..])
            .is_some_and(|(other, loaded_at)| *other != partition && *loaded_at > time)
        {
            self.left_out += 1;
            self.out_of_order += 1;
            return Ok(true);
        }
        self.loaded.insert(key.to_vec(), (partition, time));
        Ok(false)
    }

    /// Returns whether the destination lacks something: the source's last value of a key, or a part of a history that it keeps.
    pub fn is_incomplete(&self) -> bool {
        self.left_out > 0 && (!self.is_compacted || self.values.values().any(|last| last.has_left_out))
    }

    /// Says how many records were left out, if any were.
    pub fn describe_left_out(&self) -> Option<String> {
        let mut sentences = Vec::new();
        if self.left_out > self.out_of_order {
            sentences.push(format!(
                "left out {}, because \"{}\" has newer values of their keys; {} writes such records too",
                counted(self.left_out - self.out_of_order, "record"),
                one_line(&self.topic),
                self.overwrite_option()
            ));
        }
        if self.out_of_order > 0 {
            sentences.push(format!(
                "left out {} that the dump lists after newer values of their keys in other partitions; \
                 to load all records, sort the dump by timestamp, and load it into a new topic",
                counted(self.out_of_order, "record")
            ));
        }
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }

    fn outdates(&mut self, key: &[u8], order: impl FnOnce(&LastValue) -> Order) -> bool {
        let Some(last) = self.values.get_mut(key) else { return false };
        match order(last) {
            Order::Outdated => {
                last.has_left_out = true;
                self.left_out += 1;
                return true;
            }
            Order::Equal => last.has_left_out = false,
            Order::Current => {
                self.values.remove(key);
            }
        }
        false
    }

    async fn read(
        &mut self,
        source: Option<&str>,
        is_own: impl Fn(&ConsumedRecord) -> bool,
    ) -> Result<(), Failure> {
        // Boxed, so that the check of each record stays small.
        Box::pin(self.catch_up(source, is_own)).await.map_err(|error| {
            let is_refused = error.code() == Some(ErrorCode::NotAuthorized);
            let failure = Failure::from(error).context("the search for newer values");
            match is_refused {
                true => failure.hint(format!(
                    "to copy without it, and perhaps replace newer values: {}",
                    self.overwrite_option()
                )),
                false => failure,
            }
        })?;
        self.read_at = Some(Instant::now());
        Ok(())
    }

    async fn catch_up(
        &mut self,
        source: Option<&str>,
        is_own: impl Fn(&ConsumedRecord) -> bool,
    ) -> Result<(), ConsumeError> {
        let mut consumer = match self.consumer.take() {
            Some(consumer) => consumer,
            // Another producer's open transaction must not hide the values after it.
            None => {
                self.client
                    .consumer()
                    .topic(&self.topic)
                    .isolation_level(IsolationLevel::ReadUncommitted)
                    .follow(source.is_some())
                    .build()
                    .await?
            }
        };
        loop {
            match consumer.catch_up(BATCH_RECORDS_MAX).await {
                Ok(Some(batch)) => {
                    if let Some(ids) = &mut self.ids {
                        ids.extend(batch.iter().filter_map(id_digest));
                    }
                    batch.iter().filter(|record| !is_own(record)).for_each(|record| self.add(record, source))
                }
                Ok(None) => break,
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => consumer.recover(error)?,
                Err(error) => return Err(error),
            }
        }
        self.consumer = Some(consumer);
        Ok(())
    }

    fn add(&mut self, record: &ConsumedRecord, source: Option<&str>) {
        let Some(key) = record.key.as_deref() else { return };
        let new = LastValue {
            partition: record.partition,
            time: time_of_value(&record.headers, record.timestamp),
            origin: source.and_then(|source| origin_in(source, record)),
            digest: digest(record.value.as_deref()),
            id: id_digest(record),
            has_left_out: false,
        };
        match self.values.get_mut(key) {
            // Offsets cannot order a key's values in two partitions.
            Some(last) if last.partition != new.partition && last.time > new.time => {}
            Some(last) => *last = LastValue { has_left_out: last.has_left_out, ..new },
            None => {
                self.values.insert(key.to_vec(), new);
            }
        }
    }

    fn overwrite_option(&self) -> String {
        match self.interface {
            Interface::CommandLine => "--overwrite-keys".to_owned(),
            Interface::Console => format!("“{REPLACE_NEWER_LABEL}”"),
        }
    }
}

/// Enqueues a replayed record, unless its key has a newer value in the destination. If cancelled, the record may or may not be sent.
///
/// # Errors
/// If the destination cannot be read, or a record is not delivered.
pub async fn enqueue_unless_outdated(
    copy: &mut Copy,
    newer: Option<&mut NewerValues>,
    record: ConsumedRecord,
    compression: Compression,
) -> Result<(), Failure> {
    if let Some(newer) = newer
        && newer.outdates_replayed(&record, copy.unlabelled()).await?
    {
        return Ok(copy.skip_outdated(&record).await?);
    }
    Ok(copy.enqueue(record, compression).await?)
}

/// Returns the id of a record that was sent once.
pub fn id_in(headers: &[Header]) -> Option<&Bytes> {
    headers.iter().rfind(|header| header.key == ID_HEADER)?.value.as_ref().filter(|id| !id.is_empty())
}

fn id_digest(record: &ConsumedRecord) -> Option<u64> {
    Some(digest((record.key.as_deref()?, &id_in(&record.headers)?[..])))
}

/// Stands for bytes that would take too much memory.
fn digest(bytes: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

/// Returns the time at which a value was first written. Each replay appends its headers, so the first of them counts.
fn time_of_value(headers: &[Header], timestamp: Timestamp) -> Timestamp {
    let first = headers.iter().find(|header| header.key == TIMESTAMP_HEADER);
    let millis = first.and_then(|header| str::from_utf8(header.value.as_deref()?).ok()?.parse().ok());
    millis.map_or(timestamp, Timestamp)
}
