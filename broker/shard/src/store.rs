//! The directories of a broker's logs.

use std::path::PathBuf;
use std::sync::Arc;

use quire_protocol::{TopicId, TopicPartition};
use quire_storage::disk::Disk;

/// The location of a broker's logs.
#[derive(Debug, Clone)]
pub struct Store {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The directory that holds the logs: `<data>/topics`.
    pub dir: PathBuf,
}

impl Store {
    pub(crate) fn topic_dir(&self, topic: TopicId) -> PathBuf {
        self.dir.join(topic.to_string())
    }

    pub(crate) fn partition_dir(&self, id: TopicPartition) -> PathBuf {
        quire_storage::log_dir(&self.dir, id)
    }
}
