//! The headers that a dead letter carries beside those of the failed record.

use std::str::FromStr;

use bytes::Bytes;
use quire_protocol::batch::{Header, Record};
use quire_protocol::{Offset, PartitionIndex, Timestamp, dead_letter as share};

use crate::consumer::ConsumedRecord;

/// The origin of a record in a dead-letter topic, and the reason why it is there. All header values are text.
///
/// The origin is always the position at which the pool read the record, so that a producer cannot choose it. A record that already
/// has these headers keeps them, and the last of each name counts.
///
/// The letters of a share group have Kafka's headers, `__dlq.errors.*`, in place of these.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The topic of the original record.
    pub topic: String,
    /// The partition of the original record.
    pub partition: PartitionIndex,
    /// The offset of the original record.
    pub offset: Offset,
    /// The timestamp of the original record. The dead letter's own timestamp is the time of the last failure.
    pub timestamp: Timestamp,
    /// The group whose handler failed.
    pub group: String,
    /// The number of attempts.
    pub attempts: u32,
    /// The error of the last attempt.
    pub error: String,
    /// Whether a share group wrote the letter. Then `timestamp` is [`Timestamp::NONE`].
    /// If the group copies no records, the letter lacks the original's key, value and headers: read the original at `offset`.
    pub is_from_share_group: bool,
}

impl DeadLetter {
    /// The header with [`DeadLetter::topic`].
    pub const TOPIC_HEADER: &str = "quire.dead.topic";
    /// The header with [`DeadLetter::partition`].
    pub const PARTITION_HEADER: &str = "quire.dead.partition";
    /// The header with [`DeadLetter::offset`].
    pub const OFFSET_HEADER: &str = "quire.dead.offset";
    /// The header with [`DeadLetter::timestamp`], in milliseconds since the Unix epoch.
    pub const TIMESTAMP_HEADER: &str = "quire.dead.timestamp";
    /// The header with [`DeadLetter::group`].
    pub const GROUP_HEADER: &str = "quire.dead.group";
    /// The header with [`DeadLetter::attempts`].
    pub const ATTEMPTS_HEADER: &str = "quire.dead.attempts";
    /// The header with [`DeadLetter::error`].
    pub const ERROR_HEADER: &str = "quire.dead.error";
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

    /// Parses the headers of a dead letter. Returns `None` if one is missing or malformed.
    pub fn parse(record: &ConsumedRecord) -> Option<DeadLetter> {
        let headers = &record.headers;
        if !is_from_pool(headers) {
            return Some(DeadLetter {
                topic: parse_header(headers, share::TOPIC_HEADER)?,
                partition: PartitionIndex(parse_header(headers, share::PARTITION_HEADER)?),
                offset: Offset(parse_header(headers, share::OFFSET_HEADER)?),
                timestamp: Timestamp::NONE,
                group: parse_header(headers, share::GROUP_HEADER)?,
                attempts: parse_header(headers, share::DELIVERY_COUNT_HEADER).unwrap_or_default(),
                error: parse_header(headers, share::MESSAGE_HEADER).unwrap_or_default(),
                is_from_share_group: true,
            });
        }
        Some(DeadLetter {
            topic: parse_header(headers, DeadLetter::TOPIC_HEADER)?,
            partition: PartitionIndex(parse_header(headers, DeadLetter::PARTITION_HEADER)?),
            offset: Offset(parse_header(headers, DeadLetter::OFFSET_HEADER)?),
            timestamp: Timestamp(parse_header(headers, DeadLetter::TIMESTAMP_HEADER)?),
            group: parse_header(headers, DeadLetter::GROUP_HEADER)?,
            attempts: parse_header(headers, DeadLetter::ATTEMPTS_HEADER)?,
            error: parse_header(headers, DeadLetter::ERROR_HEADER)?,
            is_from_share_group: false,
        })
    }

    /// Returns the key, value and headers of the original record. It has no timestamp, so it gets the time of sending.
    /// The result may be empty if the letter [is from a share group](DeadLetter::is_from_share_group).
    pub fn original_record(record: &ConsumedRecord) -> Record {
        let mut headers = record.headers.clone();
        let names = if is_from_pool(&headers) {
            DeadLetter::HEADERS
        } else {
            headers.retain(|header| header.key != share::TRANSACTIONAL_HEADER);
            &share::HEADERS
        };
        for name in names {
            if let Some(index) = headers.iter().rposition(|header| header.key == *name) {
                headers.remove(index);
            }
        }
        Record { key: record.key.clone(), value: record.value.clone(), timestamp: None, headers }
    }
}

pub(super) fn build_dead_letter(record: &ConsumedRecord, group: &str, attempts: u32, error: &str) -> Record {
    let added = [
        (DeadLetter::TOPIC_HEADER, record.topic.to_string()),
        (DeadLetter::PARTITION_HEADER, record.partition.0.to_string()),
        (DeadLetter::OFFSET_HEADER, record.offset.0.to_string()),
        (DeadLetter::TIMESTAMP_HEADER, record.timestamp.0.to_string()),
        (DeadLetter::GROUP_HEADER, group.to_owned()),
        (DeadLetter::ATTEMPTS_HEADER, attempts.to_string()),
        (DeadLetter::ERROR_HEADER, error[..error.floor_char_boundary(share::ERROR_BYTES_MAX)].to_owned()),
    ];
    let added = added.map(|(key, text)| Header { key: key.into(), value: Some(Bytes::from(text)) });
    let headers = record.headers.iter().cloned().chain(added).collect();
    Record { key: record.key.clone(), value: record.value.clone(), timestamp: None, headers }
}

/// A letter has its record's headers first, so the last header of either kind tells who wrote it.
fn is_from_pool(headers: &[Header]) -> bool {
    let mut names = headers.iter().rev().map(|header| header.key.as_str());
    let last = names.find(|name| DeadLetter::HEADERS.contains(name) || share::HEADERS.contains(name));
    last.is_some_and(|name| DeadLetter::HEADERS.contains(&name))
}

fn parse_header<T: FromStr>(headers: &[Header], name: &str) -> Option<T> {
    let value = headers.iter().rfind(|header| header.key == name)?.value.as_deref()?;
    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::test_record;

    fn consumed(letter: Record) -> ConsumedRecord {
        let Record { key, value, headers, .. } = letter;
        ConsumedRecord { topic: "g.dead".into(), key, value, headers, ..test_record(0, 99) }
    }

    fn failed_record() -> ConsumedRecord {
        let headers = vec![Header { key: "own".into(), value: None }];
        ConsumedRecord { key: Some("k".into()), timestamp: Timestamp(1234), headers, ..test_record(3, 7) }
    }

    #[test]
    fn headers_are_frozen() {
        let letter = build_dead_letter(&failed_record(), "billing", 8, "no such customer");
        let show = |header: &Header| {
            format!("{}={}", header.key, String::from_utf8_lossy(header.value.as_deref().unwrap_or_default()))
        };
        assert_eq!(
            letter.headers.iter().map(show).collect::<Vec<_>>().join(" "),
            "own= quire.dead.topic=t quire.dead.partition=3 quire.dead.offset=7 quire.dead.timestamp=1234 \
             quire.dead.group=billing quire.dead.attempts=8 quire.dead.error=no such customer"
        );
        let original = DeadLetter::original_record(&consumed(letter));
        assert_eq!((original.key, original.value), (Some("k".into()), None));
        assert_eq!(original.headers, failed_record().headers);
    }

    #[test]
    fn origin_is_the_position_read_whatever_headers_the_record_has() {
        let first = consumed(build_dead_letter(&failed_record(), "billing", 8, "first"));
        let second = consumed(build_dead_letter(&first, "repair", 2, &"\u{20ac}".repeat(1000)));
        assert_eq!(DeadLetter::original_record(&second).headers, first.headers);
        let parsed = DeadLetter::parse(&second).expect("a dead letter");
        assert_eq!((parsed.topic.as_str(), parsed.partition.0, parsed.offset.0), ("g.dead", 0, 99));
        assert_eq!((parsed.group.as_str(), parsed.attempts, parsed.error.len()), ("repair", 2, 1023));
    }

    proptest! {
        #[test]
        fn record_with_any_header_value_yields_a_valid_dead_letter(index in 0..8usize, value: Option<Vec<u8>>) {
            let mut record = consumed(build_dead_letter(&failed_record(), "g", 1, "e"));
            record.headers[index].value = value.map(Bytes::from);
            prop_assert!(DeadLetter::parse(&consumed(build_dead_letter(&record, "g", 1, "e"))).is_some());
        }
    }
}
