//! The frozen `--json` output in `testdata/`, and the reports that several commands include in it.

use std::path::Path;
use std::time::Duration;

use quire_client::archive::{ArchiveStatus, ArchivedPartition, ArchivedTopic};
use quire_client::mirror::{MirroredPartition, MirroredTopic};
use quire_client::{BrokerId, Offset, Timestamp};
use serde::Serialize;

/// Compares the objects with the lines of a file, including the order of their keys. Rewrites the file first if `RECORD` is set.
///
/// A release may add keys, but must not rename or remove any.
#[track_caller]
pub fn assert_json<T: Serialize>(name: &str, objects: impl IntoIterator<Item = T>) {
    let lines = objects.into_iter().map(|object| serde_json::to_string(&object).expect("it is JSON") + "\n");
    let lines = String::from_iter(lines);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name).with_extension("ndjson");
    if std::env::var_os("RECORD").is_some() {
        std::fs::write(&path, &lines).expect("testdata is writable");
    }
    assert_eq!(lines, std::fs::read_to_string(&path).expect("the recording is there"));
}

pub fn brokers(ids: &[u32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

pub fn ms(millis: u64) -> Option<Duration> {
    Some(Duration::from_millis(millis))
}

pub fn mirror() -> MirroredTopic {
    let mut partition = MirroredPartition::default();
    (partition.source_end, partition.copied_to) = (Some(Offset(120)), Some(Offset(19)));
    (partition.lag, partition.time_left) = (ms(102), ms(103));
    let mut topic = MirroredTopic::default();
    (topic.source, topic.partitions) = ("east".into(), vec![partition]);
    (topic.group_offsets_age, topic.failover_loss) = (ms(104), ms(105));
    topic
}

pub fn archive() -> ArchiveStatus {
    let mut partition = ArchivedPartition::default();
    (partition.bytes, partition.lag_records, partition.waiting) = (111, Some(112), ms(113));
    let mut topic = ArchivedTopic::default();
    topic.partitions = vec![partition];
    let mut status = ArchiveStatus::default();
    (status.cut_time, status.topics) = (Some(Timestamp(114)), vec![topic]);
    status
}
