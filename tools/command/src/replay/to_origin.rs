//! `--to-origin`: sends dead letters back to the topic and partition that they came from.
//!
//! A record that cannot go back is counted and reported, and the replay continues. Only an error that a retry could fix, such as
//! an outage, ends it, because every later record would wait for the same timeout. Either way, the letter stays outstanding.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use quire_client::{
    Client, Compression, ConsumedRecord, DeadLetter, Delivery, ErrorCode, PartitionIndex, Producer, Record,
    SendError, Timestamp, TopicDescription,
};
use quire_protocol::dead_letter::TRANSACTIONAL_HEADER;
use quire_protocol::limits;
use serde::Serialize;

use super::originals::{Original, Originals, has_copy};
use super::progress::{LetterSpan, SendProgress};
use super::trust::LetterTrust;
use crate::advice;
use crate::failure::Failure;
use crate::interface::{Interface, OVERWRITE_KEYS_LABEL};
use crate::output::{self, counted, thousands};

/// The most origins of one run. Headers name them, so their number has no other bound.
const ORIGINS_MAX: usize = 100_000;
const UNCONFIRMED_LISTED_MAX: usize = 20;

/// The action that a run applies to the letters that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Sends them to their origins.
    Send,
    /// Marks them as sent, and sends nothing.
    MarkSent,
}

/// Where a record is in the replayed topic.
#[derive(Debug, Clone, Copy, Serialize)]
struct SourcePosition {
    partition: u32,
    offset: u64,
}

/// A letter that is being sent.
#[derive(Debug, Clone)]
struct Letter {
    origin: Origin,
    source: SourcePosition,
    span: LetterSpan,
    /// Whether it counts in [`OriginSender::copies`].
    is_copy: bool,
}

/// Sends dead letters to their origins, and counts the outcomes for each origin.
pub struct OriginSender {
    client: Client,
    action: Action,
    /// `None` in a dry run.
    producers: Option<Producers>,
    /// Whether compacted and key-indexed origins are allowed.
    may_overwrite_keys: bool,
    interface: Interface,
    /// Each origin topic's partition count, or why it cannot be used.
    topics: HashMap<Arc<str>, Result<u32, String>>,
    origins: BTreeMap<Origin, OriginSummary>,
    in_flight: VecDeque<(Letter, Delivery)>,
    /// The number of letters in flight from each partition of the dead-letter topic.
    in_flight_counts: HashMap<PartitionIndex, usize>,
    progress: SendProgress,
    /// The letters of [`Action::MarkSent`].
    marked: u64,
    originals: Originals,
    /// `None` if the operator trusts all letters.
    trust: Option<LetterTrust>,
    /// The letters of share groups whose copy was acknowledged in place of a deleted original, or would be sent in a dry run.
    copies: u64,
    /// The letters that were accepted with their copy, although their origin no longer has that record.
    unconfirmed: u64,
    /// The first [`UNCONFIRMED_LISTED_MAX`] of them.
    first_unconfirmed: Vec<SourcePosition>,
    /// The letters that repeat an original, and whose writer may have no permission to write to the origin.
    untrusted_repeats: u64,
    not_dead_letters: u64,
    first_not_dead_letter: Option<SourcePosition>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    topic: Arc<str>,
    partition: u32,
}

#[derive(Clone)]
struct Producers {
    plain: Producer,
    /// For records that exceed the origin's size limit otherwise.
    compressing: Producer,
}

/// The outcomes of the dead letters of one origin.
#[derive(Debug, Default, Serialize)]
pub struct OriginSummary {
    records: u64,
    acknowledged: u64,
    /// The number of records that were rejected, or that the origin cannot take.
    pub failed: u64,
    /// The error of the first record that failed.
    error: Option<String>,
    first_failed: Option<SourcePosition>,
}

impl OriginSender {
    /// Creates a sender. In a dry run it only checks the origins.
    pub fn new(
        client: &Client,
        progress: SendProgress,
        action: Action,
        is_dry_run: bool,
        may_overwrite_keys: bool,
    ) -> OriginSender {
        let build_producers = || Producers {
            plain: client.producer().build(),
            compressing: client.producer().compression(Compression::Zstd).build(),
        };
        OriginSender {
            client: client.clone(),
            producers: (!is_dry_run).then(build_producers),
            may_overwrite_keys,
            interface: Interface::CommandLine,
            action,
            progress,
            marked: 0,
            originals: Originals::default(),
            trust: Some(LetterTrust::default()),
            copies: 0,
            unconfirmed: 0,
            first_unconfirmed: Vec::new(),
            untrusted_repeats: 0,
            topics: HashMap::new(),
            origins: BTreeMap::new(),
            in_flight: VecDeque::new(),
            in_flight_counts: HashMap::new(),
            not_dead_letters: 0,
            first_not_dead_letter: None,
        }
    }

    /// Sets the interface whose flags or fields the advice names.
    #[must_use]
    pub fn made_in(self, interface: Interface) -> OriginSender {
        OriginSender { interface, ..self }
    }

    fn trust_advice(&self) -> &'static str {
        match self.interface {
            Interface::CommandLine => "--trust-letters sends it anyway",
            Interface::Console => "only the command line can send it, with --trust-letters",
        }
    }

    fn overwrite_option(&self) -> String {
        match self.interface {
            Interface::CommandLine => "--overwrite-keys".to_owned(),
            Interface::Console => format!("“{OVERWRITE_KEYS_LABEL}”"),
        }
    }

    /// Also sends the letters that no permission, original or group confirms.
    #[must_use]
    pub fn trusting_letters(self, trusts_all: bool) -> OriginSender {
        OriginSender { trust: (!trusts_all).then(LetterTrust::default), ..self }
    }

    /// Returns which letters are outstanding.
    pub fn progress(&self) -> &SendProgress {
        &self.progress
    }

    /// Returns the progress, to begin and to store it.
    pub fn progress_mut(&mut self) -> &mut SendProgress {
        &mut self.progress
    }

    /// Enqueues a dead letter once there is room. If cancelled, the record may or may not be sent.
    ///
    /// # Errors
    /// If the cluster is unavailable, the records name too many origins, or the progress cannot be stored.
    pub async fn enqueue(&mut self, record: &ConsumedRecord) -> Result<(), Failure> {
        let source = SourcePosition { partition: record.partition.0, offset: record.offset.0 };
        self.progress.check_membership().await?;
        let span = self.progress.reach(record);
        if self.action == Action::MarkSent {
            self.wait_for_room(&span).await?;
            self.progress.mark_sent(&span);
            self.marked += 1;
            return Ok(());
        }

        let Some(letter) = DeadLetter::parse(record) else {
            self.not_dead_letters += 1;
            self.first_not_dead_letter.get_or_insert(source);
            return Ok(());
        };
        let origin = Origin { topic: letter.topic.as_str().into(), partition: letter.partition.0 };
        if self.origins.len() >= ORIGINS_MAX && !self.origins.contains_key(&origin) {
            let what = format!("the dead letters have more than {} origins", thousands(ORIGINS_MAX as u64));
            return Err(Failure::failed(what)
                .hint("replay a part of them on the command line: --partition, --from, --until"));
        }
        self.wait_for_room(&span).await?;
        let original = match self.check_origin(&origin).await? {
            Ok(()) => Box::pin(self.find_original(record, &letter)).await?,
            Err(why) => Err(why),
        };
        let summary = self.origins.entry(origin.clone()).or_default();
        summary.records += 1;
        match (original, self.producers.clone()) {
            (Err(why), _) => summary.count_failure(source, why),
            (Ok((_, is_copy)), None) => self.copies += u64::from(is_copy),
            (Ok((original, is_copy)), Some(producers)) => {
                self.enqueue_original(&producers, Letter { origin, source, span, is_copy }, original).await?
            }
        }
        Ok(())
    }

    /// Waits until the producer and the next commit both have room for the letter. A sent letter must always fit into the commit.
    async fn wait_for_room(&mut self, span: &LetterSpan) -> Result<(), Failure> {
        loop {
            let in_flight = self.in_flight_counts.get(&span.partition).copied().unwrap_or(0);
            let fits_commit = self.is_dry_run() || self.progress.has_room_for(span, in_flight);
            if fits_commit && self.in_flight.len() < limits::PRODUCE_OUTSTANDING_RECORDS {
                return Ok(());
            }
            if !fits_commit && in_flight == 0 {
                return Err(self.progress.no_room_failure(span));
            }
            self.next_ack().await?;
        }
    }

    /// Returns the record as it was at its origin, and whether it is a share group's copy. The inner error says why it cannot be sent.
    async fn find_original(
        &mut self,
        record: &ConsumedRecord,
        letter: &DeadLetter,
    ) -> Result<Result<(Record, bool), String>, Failure> {
        let trust_advice = self.trust_advice();
        let is_trusted = match &mut self.trust {
            Some(trust) => trust.writers_may_write(&self.client, &record.topic, &letter.topic).await?,
            None => true,
        };
        if self.trust.is_none() && !letter.is_from_share_group {
            return Ok(Ok((copy_in(record, letter), false)));
        }
        let original = match self.originals.read(&self.client, record, letter).await {
            // A trusted writer may have corrected a pool's letter.
            Ok(Original::Committed(original))
                if is_trusted
                    && !letter.is_from_share_group
                    && original.headers != copy_in(record, letter).headers =>
            {
                Original::Different
            }
            Ok(original @ Original::Committed(_)) => original,
            Err(error) if error.is_retriable() => return Err(error.into()),
            // The permissions allow a pool's letter. It still counts as unconfirmed, because its writer may not be among today's.
            _ if is_trusted && !letter.is_from_share_group => Original::Missing,
            Ok(original) => original,
            Err(error) if letter.is_from_share_group => {
                return Ok(Err(format!("the original record cannot be read: {error}")));
            }
            Err(error) => {
                return Ok(Err(format!("the original record cannot be read: {error}; {trust_advice}")));
            }
        };
        let has_copy = has_copy(record, letter);
        let may_be_aborted = self.trust.is_some()
            && letter.is_from_share_group
            && record.headers.iter().any(|header| header.key == TRANSACTIONAL_HEADER);
        let refuse = |why: &str| Ok(Err(format!("the record at offset {} {why}", letter.offset)));
        let has_original = matches!(original, Original::Committed(_));
        let (found, needs_group) = match original {
            Original::Committed(original) => {
                let ConsumedRecord { key, value, headers, timestamp, .. } = *original;
                let original = Record { key, value, headers, timestamp: None };
                ((with_timestamp(original, timestamp), false), !has_copy)
            }
            Original::Uncommitted => {
                return refuse("is in an aborted transaction, or in or after an open one");
            }
            _ if !has_copy => return refuse("was deleted, and its dead letter has no copy"),
            _ if may_be_aborted => {
                return refuse(&format!(
                    "was deleted, and its transaction may have been aborted; {trust_advice}"
                ));
            }
            Original::Different if !is_trusted => {
                return refuse(&format!("differs from its dead letter; {trust_advice}"));
            }
            Original::Different | Original::Missing => {
                ((copy_in(record, letter), letter.is_from_share_group), true)
            }
        };
        if needs_group
            && !is_trusted
            && let Some(trust) = &mut self.trust
            && !trust.group_confirms(&self.client, &record.topic, letter).await?
        {
            return refuse(&format!(
                "cannot be compared with its dead letter, which a user without access to the origin may have written; {trust_advice}"
            ));
        }
        self.untrusted_repeats += u64::from(has_original && !is_trusted);
        if !has_original {
            self.unconfirmed += 1;
            if self.first_unconfirmed.len() < UNCONFIRMED_LISTED_MAX {
                self.first_unconfirmed
                    .push(SourcePosition { partition: record.partition.0, offset: record.offset.0 });
            }
        }
        Ok(Ok(found))
    }

    /// Enqueues the record, compressed if it is too large otherwise.
    async fn enqueue_original(
        &mut self,
        producers: &Producers,
        letter: Letter,
        original: Record,
    ) -> Result<(), SendError> {
        let origin = &letter.origin;
        let partition = PartitionIndex(origin.partition);
        let mut enqueued = producers.plain.enqueue_to(&origin.topic, partition, original.clone()).await;
        let must_compress = matches!(enqueued, Err(SendError::RecordTooLarge { .. }));
        // Two producers keep no order between them, so a compressed record is the only one in flight.
        if must_compress {
            self.finish().await?;
            enqueued = producers.compressing.enqueue_to(&origin.topic, partition, original).await;
        }
        match enqueued {
            Ok(delivery) => {
                *self.in_flight_counts.entry(letter.span.partition).or_default() += 1;
                self.in_flight.push_back((letter, delivery));
            }
            Err(error) => self.count_send_error(letter, error)?,
        }
        if must_compress {
            self.finish().await?;
        }
        Ok(())
    }

    /// Counts the failure, and returns the error if it must end the replay.
    fn count_send_error(&mut self, letter: Letter, error: SendError) -> Result<(), SendError> {
        self.origins.entry(letter.origin).or_default().count_failure(letter.source, error.to_string());
        if error.is_retriable() { Err(error) } else { Ok(()) }
    }

    /// Waits for the next acknowledgement, or forever if no record is in flight. Cancel safe.
    ///
    /// # Errors
    /// If the record timed out.
    pub async fn next_ack(&mut self) -> Result<(), SendError> {
        let Some((_, delivery)) = self.in_flight.front_mut() else {
            return std::future::pending().await;
        };
        let outcome = delivery.await;
        let (letter, _) = self.in_flight.pop_front().expect("it was awaited above");
        *self.in_flight_counts.entry(letter.span.partition).or_default() -= 1;
        match outcome {
            Ok(_) => {
                self.progress.mark_sent(&letter.span);
                self.origins.entry(letter.origin).or_default().acknowledged += 1;
                self.copies += u64::from(letter.is_copy);
            }
            Err(error) => self.count_send_error(letter, error)?,
        }
        Ok(())
    }

    /// Waits for all in-flight records, even after a failure. Cancel safe.
    ///
    /// # Errors
    /// The first timeout.
    pub async fn finish(&mut self) -> Result<(), SendError> {
        let mut first_failure = Ok(());
        while !self.in_flight.is_empty() {
            first_failure = first_failure.and(self.next_ack().await);
        }
        first_failure
    }

    /// Returns the number of records that were passed to [`OriginSender::enqueue`].
    pub fn records(&self) -> u64 {
        self.total(|origin| origin.records) + self.not_dead_letters + self.marked
    }

    /// Returns whether the sender only checks the origins.
    pub fn is_dry_run(&self) -> bool {
        self.producers.is_none()
    }

    /// Returns each origin's topic, partition and outcomes, in this order.
    pub fn origins(&self) -> impl Iterator<Item = (&str, u32, &OriginSummary)> {
        self.origins.iter().map(|(origin, summary)| (&*origin.topic, origin.partition, summary))
    }

    /// Returns the number of letters that [`Action::MarkSent`] has marked, or would mark in a dry run.
    pub fn marked(&self) -> u64 {
        self.marked
    }

    /// Returns the number of records that were sent back, or that would be in a dry run.
    pub fn sent(&self) -> u64 {
        self.total(|origin| origin.sent(self.is_dry_run()))
    }

    /// Returns the number of records that were skipped, because they are not dead letters.
    pub fn not_dead_letters(&self) -> u64 {
        self.not_dead_letters
    }

    /// Returns whether a record failed or was skipped.
    pub fn has_unsent(&self) -> bool {
        self.total(|origin| origin.failed) + self.not_dead_letters > 0
    }

    /// Says what to do about the records that failed or were skipped, if there were any.
    pub fn describe_unsent(&self) -> Option<String> {
        if self.is_dry_run() {
            return None;
        }
        // The command names one record, because a wider selection could give up letters that this run has not tried.
        let failed = self.origins.values().filter_map(|origin| origin.first_failed);
        let SourcePosition { partition, offset } =
            failed.chain(self.first_not_dead_letter).min_by_key(|at| (at.partition, at.offset))?;
        Some(format!(
            "records that were not sent stay outstanding; to give the first of them up: {}",
            advice!(
                "replay {} --to-origin --mark-sent --partition {} --from {} --until {}",
                self.progress.topic_name(),
                partition,
                offset,
                offset + 1
            )
        ))
    }

    /// Returns the warning about records that are not dead letters, if there were any.
    pub fn describe_skipped(&self) -> Option<String> {
        let SourcePosition { partition, offset } = self.first_not_dead_letter?;
        Some(format!(
            "skipped {} without valid dead-letter headers, the first in partition {partition} at offset {offset}",
            counted(self.not_dead_letters, "record")
        ))
    }

    /// Returns the number of letters that were accepted with a copy that no original confirms.
    pub fn unconfirmed(&self) -> u64 {
        self.unconfirmed
    }

    /// Returns the warning about copies that no original confirms, if there were any.
    pub fn describe_unconfirmed(&self) -> Option<String> {
        let mut positions =
            Vec::from_iter(self.first_unconfirmed.iter().map(|it| format!("{}:{}", it.partition, it.offset)));
        if let more @ 1.. = self.unconfirmed - positions.len() as u64 {
            positions.push(format!("and {} more", thousands(more)));
        }
        (self.unconfirmed > 0).then(|| {
            format!(
                "{} matched no original (partition:offset {}); such a copy may come from another writer of the \
                 dead-letter topic, or from an aborted transaction",
                counted(self.unconfirmed, "dead letter"),
                positions.join(", ")
            )
        })
    }

    /// Returns the note about letters with which another user could have an original repeated, if there were any.
    pub fn describe_untrusted_repeats(&self) -> Option<String> {
        (self.untrusted_repeats > 0).then(|| {
            format!(
                "{} matched an original, which does not prove that it failed: a user who may not write to the origin \
                 may have written such a letter",
                counted(self.untrusted_repeats, "dead letter")
            )
        })
    }

    /// Says how many dead letters were sent back, failed, or are still in flight.
    pub fn summary(&self) -> String {
        if self.action == Action::MarkSent {
            let verb = if self.is_dry_run() { "would be marked" } else { "marked" };
            return format!("{} {verb} as sent", counted(self.marked, "dead letter"));
        }
        let (sent, failed) = (self.sent(), self.total(|origin| origin.failed));
        let verb = if self.is_dry_run() { "would be sent" } else { "sent" };
        let mut totals = format!("{} {verb} back", counted(sent, "dead letter"));
        if self.copies > 0 {
            totals += &format!(" ({} as a copy, because the original was deleted)", thousands(self.copies));
        }
        if failed > 0 {
            totals += &format!(", {} failed", thousands(failed));
        }
        if let unknown @ 1.. = self.total(|origin| origin.records) - sent - failed {
            totals += &format!(", {} in flight, with unknown outcome", thousands(unknown));
        }
        totals
    }

    fn total(&self, count: impl Fn(&OriginSummary) -> u64) -> u64 {
        self.origins.values().map(count).sum()
    }

    /// Checks that the origin exists and is allowed; each topic is looked up once. The inner error says why the origin cannot be used.
    async fn check_origin(&mut self, origin: &Origin) -> Result<Result<(), String>, Failure> {
        if !self.topics.contains_key(&origin.topic) {
            let partitions = match self.client.admin().describe_topic_metadata(&origin.topic).await {
                Ok(topic) => match describe_key_state(&topic).filter(|_| !self.may_overwrite_keys) {
                    Some(state) => Err(format!(
                        "the topic {state}, so an old record would become its key's latest; {} allows that",
                        self.overwrite_option()
                    )),
                    None => Ok(topic.partitions.len() as u32),
                },
                Err(error) if error.is_retriable() => return Err(error.into()),
                Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
                    Err("the topic does not exist".to_owned())
                }
                Err(error) => Err(error.to_string()),
            };
            self.topics.insert(Arc::clone(&origin.topic), partitions);
        }
        Ok(match &self.topics[&origin.topic] {
            Ok(partitions) if origin.partition < *partitions => Ok(()),
            Ok(partitions) => {
                Err(format!("the topic has only {}", counted((*partitions).into(), "partition")))
            }
            Err(why) => Err(why.clone()),
        })
    }
}

impl OriginSummary {
    /// Returns the records that were sent, or that would be in a dry run.
    pub fn sent(&self, is_dry_run: bool) -> u64 {
        if is_dry_run { self.records - self.failed } else { self.acknowledged }
    }

    /// Says why the first record failed, and where it is.
    pub fn describe_failure(&self) -> Option<String> {
        let (error, SourcePosition { partition, offset }) = self.error.as_ref().zip(self.first_failed)?;
        Some(format!("{} (first: partition {partition}, offset {offset})", output::one_line(error)))
    }

    fn count_failure(&mut self, source: SourcePosition, why: String) {
        self.failed += 1;
        self.error.get_or_insert(why);
        self.first_failed.get_or_insert(source);
    }
}

/// Says why the topic's readers take a key's last record as its current state, if they do.
fn describe_key_state(topic: &TopicDescription) -> Option<&'static str> {
    if topic.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
        return Some("is compacted");
    }
    topic.config.get("key.index.enable").is_some_and(|value| value == "true").then_some("has a key index")
}

/// Returns the record that a letter has in place of its original.
fn copy_in(record: &ConsumedRecord, letter: &DeadLetter) -> Record {
    with_timestamp(DeadLetter::original_record(record), letter.timestamp)
}

fn with_timestamp(record: Record, timestamp: Timestamp) -> Record {
    Record { timestamp: Some(timestamp).filter(|time| *time != Timestamp::NONE), ..record }
}
