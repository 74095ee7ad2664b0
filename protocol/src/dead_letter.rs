//! Dead letters, with Kafka's headers and three of Quire's own. All header values are text. FORMAT.md shows a letter.

use std::str::FromStr;

use crate::batch::Header;
use crate::{limits, retry};

/// The topic setting that lets groups write dead letters to a topic.
pub const TOPIC_SETTING: &str = "errors.deadletterqueue.group.enable";
/// The topic setting with the topics whose records the letters can have. A reader of the letters must be allowed to read them all.
pub const ORIGINS_SETTING: &str = "dead.letter.origins";
/// The longest error text in a header (bytes).
pub const ERROR_BYTES_MAX: usize = 1024;
/// The start of a dead-letter topic's name.
pub const TOPIC_PREFIX: &str = "dlq.";
/// A name that is derived from a group leaves this much room for its suffixes (bytes).
const SUFFIX_BYTES_MAX: usize = 20;

/// The header with the topic of the original record.
pub const TOPIC_HEADER: &str = "__dlq.errors.topic";
/// The header with its partition.
pub const PARTITION_HEADER: &str = "__dlq.errors.partition";
/// The header with its offset.
pub const OFFSET_HEADER: &str = "__dlq.errors.offset";
/// The header with the group.
pub const GROUP_HEADER: &str = "__dlq.errors.group";
/// The header with the delivery count. Kafka may omit it.
pub const DELIVERY_COUNT_HEADER: &str = "__dlq.errors.delivery.count";
/// The header with the cause. Kafka may omit it.
pub const MESSAGE_HEADER: &str = "__dlq.errors.message";
/// Kafka's headers, in their order.
pub const HEADERS: [&str; 6] =
    [TOPIC_HEADER, PARTITION_HEADER, OFFSET_HEADER, GROUP_HEADER, DELIVERY_COUNT_HEADER, MESSAGE_HEADER];

/// The header with the original's timestamp, in milliseconds since the Unix epoch. Only a letter with a copy has it.
pub const TIMESTAMP_HEADER: &str = "quire.dead.timestamp";
/// Marks a letter whose record a worker pool has sent, so that no broker has compared it with the original.
pub const UNVERIFIED_HEADER: &str = "quire.dead.unverified";
/// Marks the copy of a transaction's record that may have been aborted.
pub const TRANSACTIONAL_HEADER: &str = "quire.dead.transactional";

/// Returns a group's default dead-letter topic: `dlq.GROUP`, with `_` for each character that a topic's name cannot have.
pub fn default_topic(group: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
    let name = TOPIC_PREFIX.chars().chain(group.chars().map(allowed));
    name.take(limits::TOPIC_NAME_BYTES_MAX - SUFFIX_BYTES_MAX).collect()
}

/// Returns whether this is the group's [default topic](default_topic), or has that name with a number because the name was taken.
pub fn is_default_topic(group: &str, topic: &str) -> bool {
    let is_number =
        |suffix: &str| suffix.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok());
    topic.strip_prefix(&default_topic(group)).is_some_and(|suffix| suffix.is_empty() || is_number(suffix))
}

/// Returns whether a letter or a retry has a header of this name for its own purposes. Both drop such headers of their record.
pub fn is_reserved_header(name: &str) -> bool {
    ["__dlq.errors.", "quire.dead.", retry::HEADER_PREFIX].iter().any(|prefix| name.starts_with(prefix))
}

/// Parses the last header of this name.
pub fn parse_header<T: FromStr>(headers: &[Header], name: &str) -> Option<T> {
    str::from_utf8(Header::last_value(headers, name)?).ok()?.parse().ok()
}

/// Creates a header whose value is text.
pub fn text_header(name: &str, value: impl ToString) -> Header {
    Header { key: name.into(), value: Some(value.to_string().into()) }
}
