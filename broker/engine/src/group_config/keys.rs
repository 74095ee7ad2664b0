//! The group settings of Kafka 4.4 and two of Quire's own, with their defaults and ranges.
//!
//! Kafka's brokers narrow the ranges with settings of their own. These ranges are fixed, and include Kafka's default ones.

use std::collections::BTreeSet;

use quire_protocol::advice::Sentence;
use quire_protocol::limits;
use quire_protocol::nearest::nearest;
use quire_protocol::topic_config::values::{self, Values};
use quire_protocol::{command, sentence};

use super::OffsetReset;
use crate::controller::check_topic_name;

/// The setting that names a group's topic for dead letters.
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// Quire's own setting that says whether a share group's retries go to its retry topic.
pub const RETRY_TOPIC: &str = quire_protocol::retry::ENABLE_SETTING;
/// The only setting whose value is a list.
pub const RACK_TAGS: &str = "streams.rack.aware.assignment.tags";
pub(super) const CONSUMER_HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
/// Quire's own setting that says whether consumers continue at the log start after their position was deleted.
pub const DELETED_OFFSET_RESET: &str = "consumer.deleted.offset.reset";
pub(super) const CONSUMER_SESSION: &str = "consumer.session.timeout.ms";
/// The setting by which dead letters have their records' keys and values.
pub const COPY_RECORD: &str = "errors.deadletterqueue.copy.record.enable";
/// The setting that limits the deliveries of a record.
pub const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
/// The setting by which a share group skips aborted records.
pub const ISOLATION: &str = "share.isolation.level";
pub(super) const LOCK_DURATION: &str = "share.record.lock.duration.ms";
pub(super) const LOCKS_MAX: &str = "share.partition.max.record.locks";
/// The setting that says where a share group starts.
pub const OFFSET_RESET: &str = "share.auto.offset.reset";
pub(super) const RENEW: &str = "share.renew.acknowledge.enable";
pub(super) const SHARE_HEARTBEAT: &str = "share.heartbeat.interval.ms";
/// The setting for the session timeout of a share group's members.
pub const SHARE_SESSION: &str = "share.session.timeout.ms";
pub(super) const STREAMS_HEARTBEAT: &str = "streams.heartbeat.interval.ms";
pub(super) const STREAMS_SESSION: &str = "streams.session.timeout.ms";

const SESSION_MS_MAX: i32 = limits::GROUP_SESSION_MAX.as_millis() as i32;
const SESSIONS: Values = Values::Int(limits::GROUP_SESSION_MIN.as_millis() as i32, SESSION_MS_MAX);
const HEARTBEATS: Values = Values::Int(100, SESSION_MS_MAX);
const LOCK_DURATIONS: Values = Values::Int(1000, limits::SHARE_LOCK_DURATION_MAX.as_millis() as i32);
const LOCK_COUNTS: Values = Values::Int(100, limits::SHARE_LOCKS_MAX as i32);
const DELIVERY_LIMITS: Values = Values::Int(2, limits::SHARE_DELIVERY_LIMIT_MAX as i32);
const ISOLATION_LEVELS: Values = Values::OneOf(&["read_committed", "read_uncommitted"]);
const DELETED_OFFSET_RESETS: Values = Values::OneOf(&["earliest", "none"]);
const NOT_NEGATIVE: Values = Values::Int(0, i32::MAX);
/// An error message repeats at most this many characters of a name or a value.
const SHOWN_CHARS_MAX: usize = 64;

/// A setting of groups.
#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    /// Kafka's name.
    pub name: &'static str,
    /// The value for a group without overrides.
    pub default: &'static str,
    /// Its type and range.
    pub values: Values,
    /// The setting's effect; `None` if it is only stored and shown.
    pub effect: Option<&'static str>,
}

/// Every setting, sorted by name.
pub const KEYS: &[Key] = &[
    inert("consumer.assignment.interval.ms", "1000", NOT_NEGATIVE),
    inert("consumer.assignor.offload.enable", "true", Values::Flag),
    key(
        DELETED_OFFSET_RESET,
        "earliest",
        DELETED_OFFSET_RESETS,
        "Where Kafka's consumers continue after a deleted offset.",
    ),
    key(CONSUMER_HEARTBEAT, "3000", HEARTBEATS, "The heartbeat interval with group.protocol=consumer."),
    key(CONSUMER_SESSION, "45000", SESSIONS, "The session timeout with group.protocol=consumer."),
    key(COPY_RECORD, "false", Values::Flag, "Whether a dead letter has the record's key, value and headers."),
    key(RETRY_TOPIC, "false", Values::Flag, "Whether a share group's workers read its retry topic."),
    key(
        DEAD_LETTER_TOPIC,
        "",
        Values::Text,
        "The topic for the dead letters of a share group or a worker pool.",
    ),
    inert("share.assignment.interval.ms", "1000", NOT_NEGATIVE),
    inert("share.assignor.offload.enable", "true", Values::Flag),
    key(OFFSET_RESET, "latest", Values::Text, "Where a share group starts to read a topic."),
    key(DELIVERY_LIMIT, "5", DELIVERY_LIMITS, "Most attempts at one record."),
    key(SHARE_HEARTBEAT, "3000", HEARTBEATS, "The heartbeat interval of a share group's members."),
    key(ISOLATION, "read_uncommitted", ISOLATION_LEVELS, "Which records of transactions are delivered."),
    key(LOCKS_MAX, "2000", LOCK_COUNTS, "Most delivered records of one partition that are not finished."),
    key(LOCK_DURATION, "30000", LOCK_DURATIONS, "How long a member holds an acquired record."),
    key(RENEW, "true", Values::Flag, "Whether members may renew their locks."),
    key(
        SHARE_SESSION,
        "45000",
        SESSIONS,
        "The session timeout of a share group's members. Rust members have 8 s unless it is set.",
    ),
    inert("streams.acceptable.recovery.lag", "10000", Values::Long(0)),
    inert("streams.assignment.interval.ms", "1000", NOT_NEGATIVE),
    inert("streams.assignor.name", "sticky", Values::OneOf(&["sticky"])),
    inert("streams.assignor.offload.enable", "true", Values::Flag),
    inert(STREAMS_HEARTBEAT, "5000", HEARTBEATS),
    inert("streams.initial.rebalance.delay.ms", "3000", NOT_NEGATIVE),
    inert("streams.num.standby.replicas", "0", NOT_NEGATIVE),
    inert("streams.num.warmup.replicas", "2", NOT_NEGATIVE),
    inert(RACK_TAGS, "", Values::Text),
    inert(STREAMS_SESSION, "45000", SESSIONS),
    inert("streams.task.offset.interval.ms", "60000", Values::Int(1, i32::MAX)),
];

/// Returns the setting with this name.
///
/// # Errors
/// If there is none. The message suggests a similar name.
pub fn find(name: &str) -> Result<&'static Key, Sentence> {
    KEYS.iter().find(|key| key.name == name).ok_or_else(|| {
        let names = || KEYS.iter().map(|key| key.name);
        let prefixed = names().find(|known| {
            known.strip_prefix("share.") == Some(name) || name.strip_prefix("group.") == Some(*known)
        });
        let advice = match prefixed.or_else(|| nearest(name, names())) {
            Some(similar) => sentence!("did you mean {similar}?"),
            None => sentence!("'{}' lists them", command!("group config GROUP")),
        };
        sentence!("{:?} is not a setting of groups: {advice}", shorten(name))
    })
}

impl Key {
    /// Returns the value as it is stored and described.
    ///
    /// # Errors
    /// If the value is invalid. The message says which values are valid.
    pub fn normalize(&self, value: &str) -> Result<String, String> {
        let expected = |what: &str| format!("{} = {:?}: expected {what}", self.name, shorten(value));
        if value.len() > limits::GROUP_TEXT_BYTES_MAX {
            return Err(expected(&format!("at most {} bytes", limits::GROUP_TEXT_BYTES_MAX)));
        }
        let value = self.values.read(value).ok_or_else(|| expected(&self.values.describe_valid()))?;
        match self.name {
            OFFSET_RESET if OffsetReset::parse(&value).is_none() => {
                Err(expected("earliest, latest, or an ISO 8601 duration such as by_duration:P1DT12H"))
            }
            DEAD_LETTER_TOPIC if value.starts_with("__") => {
                Err(expected("a topic that does not start with __"))
            }
            DEAD_LETTER_TOPIC if !value.is_empty() => {
                check_topic_name(&value).map(|()| value).map_err(|why| format!("{}: {why}", self.name))
            }
            RACK_TAGS => {
                let (tags, mut seen) = (Vec::from_iter(values::items(&value)), BTreeSet::new());
                let are_valid = tags.iter().all(|tag| !tag.is_empty() && seen.insert(*tag));
                are_valid.then(|| tags.join(",")).ok_or_else(|| expected("a list of different tags"))
            }
            _ => Ok(value),
        }
    }
}

const fn key(name: &'static str, default: &'static str, values: Values, effect: &'static str) -> Key {
    Key { name, default, values, effect: Some(effect) }
}

const fn inert(name: &'static str, default: &'static str, values: Values) -> Key {
    Key { name, default, values, effect: None }
}

fn shorten(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}
