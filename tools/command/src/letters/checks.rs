//! Turns a dead letter into its retry, or says why it cannot be sent.

use std::collections::HashMap;
use std::sync::Arc;

use quire_client::{
    Client, ConsumedRecord, DeadLetter, ErrorCode, PartitionIndex, Record, Timestamp, TopicDescription,
};
use quire_protocol::dead_letter::{TRANSACTIONAL_HEADER, UNVERIFIED_HEADER, is_reserved_header};
use quire_protocol::limits;
use quire_protocol::retry::{self, RetryMark};

use super::chunk::{Write, size_limit};
use super::originals::{Original, Originals, has_copy};
use super::tally::Evidence;
use super::trust::LetterTrust;
use super::{Action, RunOptions, is_topic_name};
use crate::failure::Failure;
use crate::interface::{Interface, OVERWRITE_KEYS_LABEL};
use crate::output::counted;

/// A value, or the reason why one letter cannot be sent.
pub(super) type Checked<T> = Result<T, String>;

/// Checks the letters of one topic. Its methods fail only if a retry could help, because every later letter would wait as long.
pub(super) struct Checks {
    client: Client,
    action: Action,
    options: RunOptions,
    /// The topics that get retries.
    destinations: HashMap<String, Checked<Destination>>,
    originals: Originals,
    trust: LetterTrust,
}

#[derive(Debug, Clone)]
struct Destination {
    name: Arc<str>,
    partitions: u32,
    record_bytes_max: usize,
    /// Why its readers take a key's last record as its current state, if they do.
    key_state: Option<&'static str>,
}

impl Checks {
    pub(super) fn new(client: &Client, action: &Action, options: &RunOptions) -> Checks {
        Checks {
            client: client.clone(),
            action: action.clone(),
            options: options.clone(),
            destinations: HashMap::new(),
            originals: Originals::default(),
            trust: LetterTrust::default(),
        }
    }

    /// Returns the letter's retry, and how its content was confirmed.
    pub(super) async fn check(
        &mut self,
        record: &ConsumedRecord,
        letter: &DeadLetter,
    ) -> Result<Checked<(Write, Evidence)>, Failure> {
        let (name, partition) = match &self.action {
            Action::RetryInOwnTopic(_) if !is_topic_name(&letter.topic) => {
                return Ok(Err("no topic can have this name".to_owned()));
            }
            Action::RetryInOwnTopic(group) => (retry::topic_of(group), PartitionIndex(0)),
            _ => (letter.topic.clone(), letter.partition),
        };
        let destination = match self.find_destination(name).await? {
            Ok(found) if partition.0 < found.partitions => found,
            Ok(found) => {
                return Ok(Err(format!(
                    "the topic has only {}",
                    counted(found.partitions.into(), "partition")
                )));
            }
            Err(why) => return Ok(Err(why)),
        };
        let (mut retry, evidence) = match Box::pin(self.find_content(record, letter)).await? {
            Ok(found) => found,
            Err(why) => return Ok(Err(why)),
        };

        let mark = RetryMark {
            group: letter.group.clone(),
            topic: letter.topic.clone(),
            partition: letter.partition,
            offset: letter.offset,
            timestamp: retry.timestamp,
            // Every reader of a topic with a state for each key must see a key's last record.
            is_exclusive: self.action != Action::SendToOrigin && destination.key_state.is_none(),
        };
        retry.headers.extend(mark.headers());
        if self.is_for_own_topic() {
            retry.timestamp = None;
        }
        Ok(Ok((Write::new(destination.name, partition, retry, destination.record_bytes_max), evidence)))
    }

    /// Refuses all further letters for a topic that has rejected a retry.
    pub(super) fn bar(&mut self, topic: &str, why: &str) {
        self.destinations.insert(topic.to_owned(), Err(why.to_owned()));
    }

    fn is_for_own_topic(&self) -> bool {
        matches!(self.action, Action::RetryInOwnTopic(_))
    }

    async fn find_destination(&mut self, name: String) -> Result<Checked<Destination>, Failure> {
        if let Some(known) = self.destinations.get(&name) {
            return Ok(known.clone());
        }
        let found = match self.client.admin().describe_topic_metadata(&name).await {
            Ok(topic) => self.check_destination(&topic),
            Err(error) if error.is_retriable() => return Err(error.into()),
            // A dry run has not created the retry topic.
            Err(_) if self.is_for_own_topic() && self.options.is_dry_run => Ok(Destination {
                name: name.as_str().into(),
                partitions: 1,
                record_bytes_max: limits::BATCH_BYTES_MAX,
                key_state: None,
            }),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
                Err("the topic does not exist".to_owned())
            }
            Err(error) => Err(error.to_string()),
        };
        self.destinations.insert(name, found.clone());
        Ok(found)
    }

    fn check_destination(&self, topic: &TopicDescription) -> Checked<Destination> {
        let key_state = describe_key_state(topic);
        if let Some(state) = key_state
            && !self.options.may_overwrite_keys
            && !self.is_for_own_topic()
        {
            let option = match self.options.interface {
                Interface::CommandLine => "--overwrite-keys".to_owned(),
                Interface::Console => format!("“{OVERWRITE_KEYS_LABEL}”"),
            };
            return Err(format!(
                "the topic {state}, so an old record would become its key's latest; {option} allows that"
            ));
        }
        Ok(Destination {
            name: topic.name.as_str().into(),
            partitions: topic.partitions.len() as u32,
            record_bytes_max: size_limit(topic),
            key_state,
        })
    }

    /// Returns whether the permissions show that the letter's writer could have written its retry too.
    async fn is_trusted(&mut self, record: &ConsumedRecord, letter: &DeadLetter) -> Result<bool, Failure> {
        if self.options.trusts_letters {
            return Ok(true);
        }
        let (client, trust) = (&self.client, &mut self.trust);
        Ok(match &self.action {
            Action::RetryInOwnTopic(group) => {
                trust.writers_may_write(client, &record.topic, &retry::topic_of(group)).await?
                    || trust.writers_may_write(client, &record.topic, &letter.topic).await?
            }
            _ if record.header(UNVERIFIED_HEADER).is_some() => false,
            _ => trust.writers_may_write(client, &record.topic, &letter.topic).await?,
        })
    }

    /// Returns the record as it was at its origin, without the reserved headers.
    async fn find_content(
        &mut self,
        record: &ConsumedRecord,
        letter: &DeadLetter,
    ) -> Result<Checked<(Record, Evidence)>, Failure> {
        let is_trusted = self.is_trusted(record, letter).await?;
        let has_copy = has_copy(record);
        let is_pool_copy = has_copy && !letter.is_from_share_group;
        let may_be_aborted = !self.options.trusts_letters
            && letter.is_from_share_group
            && record.header(TRANSACTIONAL_HEADER).is_some();
        let copy = without_reserved(Record::from(record), letter.timestamp);
        // A group that gets back its own copy needs no original.
        let is_own_copy = self.is_for_own_topic() && is_trusted && has_copy && !may_be_aborted;
        if is_own_copy || (self.options.trusts_letters && is_pool_copy) {
            return Ok(Ok((copy, Evidence::Sufficient)));
        }

        let advice = match self.options.interface {
            Interface::CommandLine => "--trust-letters sends it anyway",
            Interface::Console => "only the command line can send it, with --trust-letters",
        };
        let original = match self.read_original(record, letter).await {
            Err(error) if error.is_retriable() => return Err(error.into()),
            Ok(original @ Original::Committed(_)) => original,
            // The permissions allow a pool's letter. It still counts as unconfirmed, because its writer may not be among today's.
            _ if is_trusted && is_pool_copy => Original::Missing,
            Ok(original) => original,
            Err(error) if is_pool_copy => {
                return Ok(Err(format!("the original record cannot be read: {error}; {advice}")));
            }
            Err(error) => return Ok(Err(format!("the original record cannot be read: {error}"))),
        };

        let refuse = |why: &str| Ok(Err(format!("the record at offset {} {why}", letter.offset)));
        let unconfirmed = Evidence::Unconfirmed { is_share_copy: letter.is_from_share_group };
        let (found, needs_group) = match original {
            Original::Committed(original) => {
                let timestamp = original.timestamp;
                let original = without_reserved(Record::from(*original), timestamp);
                match is_trusted {
                    // A trusted writer may have corrected a pool's letter.
                    true if is_pool_copy && original.headers != copy.headers => ((copy, unconfirmed), false),
                    true => ((original, Evidence::Sufficient), false),
                    false => ((original, Evidence::Repeat), !has_copy),
                }
            }
            Original::Uncommitted => {
                return refuse("is in an aborted transaction, or in or after an open one");
            }
            _ if !has_copy => return refuse("was deleted, and its dead letter has no copy"),
            _ if may_be_aborted => {
                return refuse(&format!("was deleted, and its transaction may have been aborted; {advice}"));
            }
            Original::Different if !is_trusted => {
                return refuse(&format!("differs from its dead letter; {advice}"));
            }
            Original::Different | Original::Missing => ((copy, unconfirmed), !is_trusted),
        };

        // A retry in the group's own topic comes from one of the group's dead-letter topics, and reaches no other group.
        if needs_group
            && !self.is_for_own_topic()
            && !self.trust.group_confirms(&self.client, &record.topic, letter).await?
        {
            return refuse(&format!(
                "cannot be compared with its dead letter, which a user without access to the origin may have written; {advice}"
            ));
        }
        Ok(Ok(found))
    }

    /// A retry in the group's own topic does not need its origin, so a deleted origin only lacks the record.
    async fn read_original(
        &mut self,
        record: &ConsumedRecord,
        letter: &DeadLetter,
    ) -> Result<Original, quire_client::ConsumeError> {
        if self.is_for_own_topic() {
            let partitions = self.originals.count_partitions(&self.client, &letter.topic).await?;
            if letter.partition.0 >= partitions
                || self.originals.is_replaced(&self.client, record, letter).await?
            {
                return Ok(Original::Missing);
            }
        }
        self.originals.read(&self.client, record, letter).await
    }
}

fn describe_key_state(topic: &TopicDescription) -> Option<&'static str> {
    if topic.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
        return Some("is compacted");
    }
    topic.config.get("key.index.enable").is_some_and(|value| value == "true").then_some("has a key index")
}

fn without_reserved(mut record: Record, timestamp: Timestamp) -> Record {
    record.headers.retain(|header| !is_reserved_header(&header.key));
    Record { timestamp: Some(timestamp).filter(|time| *time != Timestamp::NONE), ..record }
}
