//! Compares the records of one partition on both sides, without I/O.
//!
//! Records at the same offset must be equal. Without compaction, both sides must also have the same offsets. With it, each side
//! removes records at its own pace, so only each key's last value must be on both.

use std::cmp::Ordering;

use bytes::Bytes;
use quire_protocol::batch::RecordView;
use serde::Serialize;

/// The first offset at which the sides differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Difference {
    pub offset: u64,
    pub message: String,
}

/// The result for one offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Both sides have the same record.
    Equal,
    /// The result depends on the key's other records.
    Keyed(Bytes, KeyState),
    /// Only the mirror has this record without a key. Kafka's compaction removes such records, and Quire's keeps them.
    Keyless,
    Different(Difference),
}

/// Compares and takes the records with the lowest offset. Each argument is its side's next record, or `None` at its end.
pub(super) fn compare_next(
    source: &mut Option<RecordView>,
    mirror: &mut Option<RecordView>,
    is_compacted: bool,
) -> Option<Step> {
    let offset = source.iter().chain(mirror.iter()).map(|record| record.offset).min()?;
    let [source, mirror] = [source, mirror].map(|side| side.take_if(|record| record.offset == offset));
    let state = KeyState { source: rank(source.as_ref()), mirror: rank(mirror.as_ref()) };
    let different =
        |message: &str| Step::Different(Difference { offset: offset.0, message: message.to_owned() });
    Some(match (source, mirror) {
        (Some(source), Some(mirror)) if source != mirror => different(describe_mismatch(&source, &mirror)),
        (Some(RecordView { key: Some(key), .. }), _) | (_, Some(RecordView { key: Some(key), .. }))
            if is_compacted =>
        {
            Step::Keyed(key, state)
        }
        (Some(_), Some(_)) => Step::Equal,
        (Some(_), None) => different("only the source has a record"),
        (None, _) if is_compacted => Step::Keyless,
        (None, _) => different("only the mirror has a record"),
    })
}

/// A key's last record on each side, as its [`rank`]. States merge in any order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyState {
    pub source: u64,
    pub mirror: u64,
}

impl KeyState {
    pub(super) fn merge(&mut self, other: KeyState) {
        *self = KeyState { source: self.source.max(other.source), mirror: self.mirror.max(other.mirror) };
    }

    /// Compares the key's last values. A tombstone equals no record.
    pub(super) fn difference(self) -> Option<Difference> {
        let has_value = |rank: u64| rank & 1 == 1;
        let last = self.source.max(self.mirror);
        let side = match self.source.cmp(&self.mirror) {
            _ if !has_value(self.source) && !has_value(self.mirror) => return None,
            Ordering::Equal => return None,
            Ordering::Greater => "source",
            Ordering::Less => "mirror",
        };
        let record = if has_value(last) { "last value" } else { "tombstone" };
        Some(Difference { offset: last >> 1, message: format!("only the {side} has this {record} of a key") })
    }
}

/// Orders a key's records by offset. The lowest bit is set if the record has a value.
fn rank(record: Option<&RecordView>) -> u64 {
    record.map_or(0, |record| record.offset.0 << 1 | u64::from(record.value.is_some()))
}

fn describe_mismatch(source: &RecordView, mirror: &RecordView) -> &'static str {
    if source.key != mirror.key {
        "the keys differ"
    } else if source.value != mirror.value {
        "the values differ"
    } else if source.headers != mirror.headers {
        "the headers differ"
    } else {
        "the timestamps differ"
    }
}
