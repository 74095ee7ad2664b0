//! Measures the brokers' disk and memory use.
//!
//! Memory is counted in `Debug` output, so that new collections are included automatically.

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
        // The indexes by id and by name share each topic, but both print it.
        let shared: u64 = self.image().topics().map(|topic| count_debug_values(&format!("{topic:?}"))).sum();
        note(
            "other values in the metadata",
            count_debug_values(&format!("{:?}", self.image())) - shared - removed,
        );
        for broker in self.brokers.values() {
            let running = broker.running.as_ref().expect("the cluster is whole");
            let (names, bytes) = count_files_and_bytes(&broker.disk, Path::new(TOPICS_DIR));
            note("files and directories", names);
            note("bytes in files", bytes);
            let (shard, coordinators) = running.debug_dump();
            // Leader epochs and index entries, with their fields, are bounded by the sizes of the logs below.
            let of_logs = [("EpochStart {", 2), ("OffsetEntry {", 2), ("TimeEntry {", 3)];
            let of_logs = of_logs.map(|(name, fields)| fields * shard.matches(name).count() as u64);
            // Every partition has these flags, and its other fields already count it.
            let flags = [
                ", is_deleted: ",
                ", undeletion: None",
                ", has_partial_producers: ",
                ", unseen_epochs: ",
                ", floor: None",
                ", was_below_floor: ",
                ", may_use_floor: ",
                ", handover_announced_at: ",
                ", handover: None",
                ", leader_queued_end: ",
                ", leader_acknowledged_end: ",
            ];
            let flags = flags.map(|flag| shard.matches(flag).count() as u64);
            let counted_elsewhere: u64 = of_logs.iter().chain(&flags).sum();
            note("other values in a shard", count_debug_values(&shard) - counted_elsewhere);
            // Every offset and topic has flags for mirrors and restores, and every group for resets. Their other fields already count them.
            let flags = [
                ", is_copied: ",
                ", is_copying: ",
                ", awaits_offsets: ",
                ", returned_at: ",
                ", is_restored: ",
                ", undeletion: None",
                ", hold: None",
                ", last_reset: None",
            ]
            .map(|it| coordinators.matches(it).count() as u64);
            note("values in coordinators", count_debug_values(&coordinators) - flags.iter().sum::<u64>());
            note("links to leaders", shard.matches("Uplink").count() as u64);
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

/// How many fields and elements a `Debug` output has.
fn count_debug_values(shown: &str) -> u64 {
    shown.matches(',').count() as u64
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
