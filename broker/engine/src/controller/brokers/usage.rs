//! Disk usage as brokers report it. It changes with every write, so it is collected when needed and is not part of the metadata.

use std::collections::BTreeMap;

use quire_protocol::{BrokerId, TopicPartition};

/// The reports of the brokers that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// The disk of each broker's data directory.
    pub disks: BTreeMap<BrokerId, DiskSpace>,
    /// The largest replica of each partition (bytes).
    pub partitions: BTreeMap<TopicPartition, u64>,
}

/// A file system's space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The file system's size.
    pub size_bytes: u64,
    /// How much the broker can still write.
    pub free_bytes: u64,
}

impl Usage {
    /// The size of one replica; 0 if no broker reported it.
    pub fn replica_bytes(&self, partition: TopicPartition) -> u64 {
        self.partitions.get(&partition).copied().unwrap_or(0)
    }
}

impl DiskSpace {
    /// Free space beyond the last tenth of the disk, which is left to producers.
    pub fn spare_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.size_bytes / 10)
    }
}
