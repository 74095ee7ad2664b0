//! The headers that a dead letter carries beside those of the failed record.

use quire_protocol::batch::{Header, Record};
use quire_protocol::dead_letter::{self, is_reserved_header, parse_header};
use quire_protocol::{Offset, PartitionIndex, Timestamp};

use crate::consumer::ConsumedRecord;

/// The names of a letter's headers.
struct HeaderNames {
    topic: &'static str,
    partition: &'static str,
    offset: &'static str,
    group: &'static str,
    attempts: &'static str,
    error: &'static str,
}

const KAFKA_NAMES: HeaderNames = HeaderNames {
    topic: DeadLetter::TOPIC_HEADER,
    partition: DeadLetter::PARTITION_HEADER,
    offset: DeadLetter::OFFSET_HEADER,
    group: DeadLetter::GROUP_HEADER,
    attempts: DeadLetter::ATTEMPTS_HEADER,
    error: DeadLetter::ERROR_HEADER,
};

/// The stored letters of the pools of 0.2.0 have these.
const OLD_POOL_NAMES: HeaderNames = HeaderNames {
    topic: "quire.dead.topic",
    partition: "quire.dead.partition",
    offset: "quire.dead.offset",
    group: "quire.dead.group",
    attempts: "quire.dead.attempts",
    error: "quire.dead.error",
};

/// The origin of a record in a dead-letter topic, and the reason why it is there. All header values are text.
///
/// The origin is the position at which the group read the record. The letter of a retry has the origin of the first letter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The topic of the original record.
    pub topic: String,
    /// The partition of the original record.
    pub partition: PartitionIndex,
    /// The offset of the original record.
    pub offset: Offset,
    /// The timestamp of the original record, or [`Timestamp::NONE`] if the letter lacks it. The dead letter's own timestamp is the time
    /// of the last failure.
    pub timestamp: Timestamp,
    /// The group whose handler failed.
    pub group: String,
    /// The number of attempts.
    pub attempts: u32,
    /// The error of the last attempt.
    pub error: String,
    /// Whether a share group has failed, and not a worker pool.
    pub is_from_share_group: bool,
}

impl DeadLetter {
    /// The header with [`DeadLetter::topic`].
    pub const TOPIC_HEADER: &str = dead_letter::TOPIC_HEADER;
    /// The header with [`DeadLetter::partition`].
    pub const PARTITION_HEADER: &str = dead_letter::PARTITION_HEADER;
    /// The header with [`DeadLetter::offset`].
    pub const OFFSET_HEADER: &str = dead_letter::OFFSET_HEADER;
    /// The header with [`DeadLetter::timestamp`], in milliseconds since the Unix epoch.
    pub const TIMESTAMP_HEADER: &str = dead_letter::TIMESTAMP_HEADER;
    /// The header with [`DeadLetter::group`].
    pub const GROUP_HEADER: &str = dead_letter::GROUP_HEADER;
    /// The header with [`DeadLetter::attempts`].
    pub const ATTEMPTS_HEADER: &str = dead_letter::DELIVERY_COUNT_HEADER;
    /// The header with [`DeadLetter::error`].
    pub const ERROR_HEADER: &str = dead_letter::MESSAGE_HEADER;
    /// The names of all these headers.
    pub const HEADERS: &[&str] = &[
        DeadLetter::TOPIC_HEADER,
        DeadLetter::PARTITION_HEADER,
        DeadLetter::OFFSET_HEADER,
        DeadLetter::TIMESTAMP_HEADER,
        DeadLetter::GROUP_HEADER,
        DeadLetter::ATTEMPTS_HEADER,
        DeadLetter::ERROR_HEADER,
    ];

    /// Parses the headers of a dead letter, also of one that an earlier release has written. Returns `None` if a header is missing or
    /// malformed.
    pub fn parse(record: &ConsumedRecord) -> Option<DeadLetter> {
        let headers = &record.headers;
        let is_of_old_pool = is_of_old_pool(headers);
        let names = if is_of_old_pool { OLD_POOL_NAMES } else { KAFKA_NAMES };

        // Earlier releases kept the timestamp header of a record that was a letter itself.
        let is_letter_of_letter =
            !is_of_old_pool && Header::last_value(headers, OLD_POOL_NAMES.topic).is_some();
        let timestamp = parse_header(headers, DeadLetter::TIMESTAMP_HEADER).filter(|_| !is_letter_of_letter);
        Some(DeadLetter {
            topic: parse_header(headers, names.topic)?,
            partition: PartitionIndex(parse_header(headers, names.partition)?),
            offset: Offset(parse_header(headers, names.offset)?),
            timestamp: timestamp.map_or(Timestamp::NONE, Timestamp),
            group: parse_header(headers, names.group)?,
            attempts: parse_header(headers, names.attempts).unwrap_or_default(),
            error: parse_header(headers, names.error).unwrap_or_default(),
            is_from_share_group: !is_of_old_pool
                && Header::last_value(headers, dead_letter::UNVERIFIED_HEADER).is_none(),
        })
    }

    /// Returns the key, value and headers of the original record. It has no timestamp, so it gets the time of sending.
    /// The result is empty if the record was too large for a copy, or if its group copies no records: read the original at its offset.
    pub fn original_record(record: &ConsumedRecord) -> Record {
        let headers =
            record.headers.iter().filter(|header| !is_reserved_header(&header.key)).cloned().collect();
        Record { key: record.key.clone(), value: record.value.clone(), timestamp: None, headers }
    }

    /// Returns the text of [`DeadLetter::error`], whichever header has it.
    pub(crate) fn error_of(record: &ConsumedRecord) -> Option<&str> {
        record.header_str(if is_of_old_pool(&record.headers) {
            OLD_POOL_NAMES.error
        } else {
            KAFKA_NAMES.error
        })
    }
}

/// A letter has its record's headers first, so the last header of either form decides.
fn is_of_old_pool(headers: &[Header]) -> bool {
    let names_topic =
        |header: &&Header| [OLD_POOL_NAMES.topic, KAFKA_NAMES.topic].contains(&header.key.as_str());
    headers.iter().rfind(names_topic).is_some_and(|header| header.key == OLD_POOL_NAMES.topic)
}

#[cfg(test)]
mod tests {
    use quire_protocol::dead_letter::text_header;

    use super::*;
    use crate::fixtures::test_record;

    const OLD_POOL: &str = "quire.dead.topic=t quire.dead.partition=3 quire.dead.offset=7 quire.dead.timestamp=1234 \
                            quire.dead.group=billing quire.dead.attempts=8 quire.dead.error=late";
    const KAFKA: &str = "__dlq.errors.topic=t __dlq.errors.partition=3 __dlq.errors.offset=7 __dlq.errors.group=billing \
                         __dlq.errors.delivery.count=8 __dlq.errors.message=late";

    fn letter(headers: &str) -> ConsumedRecord {
        let headers = headers.split(' ').map(|header| header.split_once('=').expect("a name and a value"));
        ConsumedRecord {
            headers: headers.map(|(name, value)| text_header(name, value)).collect(),
            ..test_record(0, 99)
        }
    }

    #[test]
    fn letters_of_every_release_are_read() {
        let of_pool = DeadLetter {
            topic: "t".into(),
            partition: PartitionIndex(3),
            offset: Offset(7),
            timestamp: Timestamp(1234),
            group: "billing".into(),
            attempts: 8,
            error: "late".into(),
            is_from_share_group: false,
        };
        let of_share_group = DeadLetter { is_from_share_group: true, ..of_pool.clone() };
        let without_time = DeadLetter { timestamp: Timestamp::NONE, ..of_share_group.clone() };
        let other = |headers: &str| headers.replace("=t ", "=other ").replace("late", "early");

        for (headers, expected) in [
            (format!("quire.dead.timestamp=1234 quire.dead.unverified=true {KAFKA}"), &of_pool),
            (format!("quire.dead.timestamp=1234 {KAFKA}"), &of_share_group),
            (KAFKA.to_owned(), &without_time),
            (OLD_POOL.to_owned(), &of_pool),
            (format!("{} {OLD_POOL}", other(KAFKA)), &of_pool),
            (format!("{} {KAFKA}", other(OLD_POOL)), &without_time),
        ] {
            let letter = letter(&format!("own=1 {headers}"));
            assert_eq!(DeadLetter::parse(&letter).as_ref(), Some(expected), "{headers}");
            assert_eq!(DeadLetter::error_of(&letter), Some("late"), "{headers}");
            assert_eq!(DeadLetter::original_record(&letter).headers, [text_header("own", 1)]);
        }
    }

    #[test]
    fn a_record_with_a_malformed_origin_is_no_letter() {
        assert_eq!(DeadLetter::parse(&letter(&KAFKA.replace("offset=7", "offset=x"))), None);
    }
}
