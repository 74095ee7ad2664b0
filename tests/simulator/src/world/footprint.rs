//! Measures the brokers' disk use, and the sizes of their logs.

use std::collections::BTreeMap;
use std::path::Path;

use quire_engine::coordination::KeyValue;
use quire_shard::PartitionHandle;
use quire_storage::disk::{Disk, OpenMode, SimDisk};

use super::super::broker::TOPICS_DIR;
use super::super::group_log::read_batches;
use super::World;

/// The maximum of each measure over all brokers.
pub type Footprint = BTreeMap<&'static str, u64>;

impl World {
    pub(super) fn measure_footprint(&self) -> Footprint {
        let mut footprint = Footprint::new();
        let mut note = |what, count: u64| {
            let most = footprint.entry(what).or_default();
            *most = count.max(*most);
        };
        let removed = u64::from(self.options.brokers) - self.image().brokers().len() as u64;
        note("ids of removed brokers", removed);
        note("former names of topics", self.image().former_names().len() as u64);
        for broker in self.brokers.values() {
            let running = broker.running.as_ref().expect("the cluster is whole");
            let (names, bytes) = count_files_and_bytes(&broker.disk, Path::new(TOPICS_DIR));
            note("files and directories", names);
            note("bytes in files", bytes);
            note("links to leaders", running.leader_link_count() as u64);
            for (handle, _) in running.partitions() {
                let reader = handle.reader();
                let epochs = reader.epochs().entries().len() as u64;
                note("segments of a log", reader.segment_count() as u64);
                if !self.is_internal(handle.id()) {
                    note("leader epochs of a log with retention", epochs);
                    note("bytes of a log with retention", reader.size_bytes());
                    continue;
                }
                note("leader epochs of a compacted log", epochs);
                let batches = all_batches(handle);
                note(
                    "empty frames of a compacted log",
                    batches.iter().filter(|it| it.is_empty()).count() as u64,
                );
                note("records of a compacted log", batches.iter().flatten().count() as u64);
                let tombstones = batches.iter().flatten().filter(|(_, value)| value.is_none());
                note("tombstones of a compacted log", tombstones.count() as u64);
            }
        }
        footprint
    }
}

pub(super) fn all_batches(handle: &PartitionHandle) -> Vec<Vec<KeyValue>> {
    read_batches(handle, handle.reader().log_start(), handle.reader().end_offset()).expect("it is intact")
}

/// Counts the files and directories under `path`, and their bytes.
fn count_files_and_bytes(disk: &SimDisk, path: &Path) -> (u64, u64) {
    let Ok(names) = disk.list(path) else {
        return (1, disk.open(path, OpenMode::Read).and_then(|file| file.len()).expect("it is a file"));
    };
    names
        .iter()
        .map(|name| count_files_and_bytes(disk, &path.join(name)))
        .fold((1, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
}
