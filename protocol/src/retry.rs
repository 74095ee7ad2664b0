//! Retries: the records that give dead letters back to their group.
//!
//! A retry is in the group's *retry topic*, or else in the partition of its original. Its headers are its *mark*. FORMAT.md shows one.

use crate::batch::Header;
use crate::dead_letter::{TOPIC_PREFIX, default_topic, parse_header, text_header};
use crate::{Offset, PartitionIndex, Timestamp};

/// The topic setting with the group whose retry topic this is.
pub const GROUP_SETTING: &str = "dead.letter.retry.group";
/// The group setting that sends a share group's retries to its retry topic.
pub const ENABLE_SETTING: &str = "errors.deadletterqueue.retry.topic.enable";
/// The end of a retry topic's name.
pub const TOPIC_SUFFIX: &str = ".retries";
/// The start of the names of a mark's headers.
pub const HEADER_PREFIX: &str = "quire.retry.";

const GROUP_HEADER: &str = "quire.retry.group";
const TOPIC_HEADER: &str = "quire.retry.topic";
const PARTITION_HEADER: &str = "quire.retry.partition";
const OFFSET_HEADER: &str = "quire.retry.offset";
const TIMESTAMP_HEADER: &str = "quire.retry.timestamp";
const EXCLUSIVE_HEADER: &str = "quire.retry.exclusive";

/// The group that a retry is for, and the first record that it repeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryMark {
    /// The group that has failed.
    pub group: String,
    /// The topic of the first record.
    pub topic: String,
    /// Its partition.
    pub partition: PartitionIndex,
    /// Its offset.
    pub offset: Offset,
    /// Its timestamp, if the letter or the original had it.
    pub timestamp: Option<Timestamp>,
    /// Whether the Rust members of other groups skip the retry.
    pub is_exclusive: bool,
}

/// Returns the name of a group's retry topic: `dlq.GROUP.retries`. A checksum keeps groups apart whose names do not fit a topic's.
pub fn topic_of(group: &str) -> String {
    let stem = default_topic(group);
    match stem[TOPIC_PREFIX.len()..] == *group {
        true => format!("{stem}{TOPIC_SUFFIX}"),
        false => format!("{stem}-{:08x}{TOPIC_SUFFIX}", crc32fast::hash(group.as_bytes())),
    }
}

impl RetryMark {
    /// Reads the mark of a record in this partition. A mark counts only in its origin's partition and in its group's retry topic, because
    /// programs pass headers on to other topics, and a producer must not choose a record's origin.
    pub fn read(topic: &str, partition: PartitionIndex, headers: &[Header]) -> Option<RetryMark> {
        let mark = RetryMark {
            group: parse_header(headers, GROUP_HEADER)?,
            topic: parse_header(headers, TOPIC_HEADER)?,
            partition: PartitionIndex(parse_header(headers, PARTITION_HEADER)?),
            offset: Offset(parse_header(headers, OFFSET_HEADER)?),
            timestamp: parse_header(headers, TIMESTAMP_HEADER).map(Timestamp),
            is_exclusive: parse_header(headers, EXCLUSIVE_HEADER).unwrap_or(false),
        };
        let is_at_origin = mark.topic == topic && mark.partition == partition;
        (is_at_origin || topic_of(&mark.group) == topic).then_some(mark)
    }

    /// Returns the headers to append to those of the record.
    pub fn headers(&self) -> Vec<Header> {
        let mut headers = vec![
            text_header(GROUP_HEADER, &self.group),
            text_header(TOPIC_HEADER, &self.topic),
            text_header(PARTITION_HEADER, self.partition.0),
            text_header(OFFSET_HEADER, self.offset.0),
        ];
        headers.extend(self.timestamp.map(|timestamp| text_header(TIMESTAMP_HEADER, timestamp.0)));
        if self.is_exclusive {
            headers.push(text_header(EXCLUSIVE_HEADER, true));
        }
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    fn mark() -> RetryMark {
        RetryMark {
            group: "billing".into(),
            topic: "orders".into(),
            partition: PartitionIndex(3),
            offset: Offset(7),
            timestamp: Some(Timestamp(1234)),
            is_exclusive: true,
        }
    }

    #[test]
    fn headers_are_frozen() {
        let show = |header: &Header| {
            format!("{}={}", header.key, String::from_utf8_lossy(header.value.as_deref().unwrap_or_default()))
        };
        assert_eq!(
            Vec::from_iter(mark().headers().iter().map(show)).join(" "),
            "quire.retry.group=billing quire.retry.topic=orders quire.retry.partition=3 quire.retry.offset=7 \
             quire.retry.timestamp=1234 quire.retry.exclusive=true"
        );
    }

    #[test]
    fn a_mark_counts_only_at_its_origin_and_in_its_groups_retry_topic() {
        let read = |topic, partition| RetryMark::read(topic, PartitionIndex(partition), &mark().headers());
        assert_eq!([read("orders", 3), read("dlq.billing.retries", 0)], [Some(mark()), Some(mark())]);
        assert_eq!(
            [read("orders", 2), read("invoices", 3), read("dlq.ledger.retries", 0)],
            [None, None, None]
        );
    }

    #[test]
    fn each_group_has_a_retry_topic_of_its_own() {
        assert_eq!(topic_of("billing_v2"), "dlq.billing_v2.retries");
        assert_ne!(topic_of("billing v2"), topic_of("billing/v2"));
        let long = ["a", "b"].map(|end| topic_of(&format!("{}{end}", "g".repeat(254))));
        assert!(long[0] != long[1] && long[0].len() <= limits::TOPIC_NAME_BYTES_MAX);
    }
}
