//! Finds the logs in a data directory.
//!
//! ```text
//! DATA/metadata/                     the metadata log of a standalone broker
//! DATA/metadata/journal/             the metadata log of a cluster's broker
//! DATA/topics/<topic id>/<number>/   one log per partition
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_cluster::catalog::{self, Catalog};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_protocol::{PartitionIndex, TopicId, TopicPartition};
use quire_storage::disk::{Disk, OsDisk};
use quire_storage::{Journal, JournalView, log_dir};

use super::read_failure;

const METADATA_DIR: &str = "metadata";
const JOURNAL_DIR: &str = "journal";
const TOPICS_DIR: &str = "topics";
const LOCK_FILE: &str = "lock";
const ID_CHARS_SHOWN: usize = 4;

#[derive(Debug)]
pub(super) struct Logs {
    pub(super) found: Vec<FoundLog>,
    /// Whether a running broker holds the data directory.
    pub(super) in_use: bool,
    /// The topics and partitions according to the metadata log.
    pub(super) catalog: Catalog,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FoundLog {
    /// The path relative to the data directory, or as given.
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The partition that the log's path implies.
    pub(super) partition: Option<TopicPartition>,
    /// The topic's name, if the metadata has it.
    pub(super) topic: Option<String>,
    /// Whether the metadata requires this log to exist.
    pub(super) is_held: bool,
    /// Whether the log's topic is missing from the metadata.
    pub(super) is_orphan: bool,
}

impl FoundLog {
    fn new(name: String, path: PathBuf, partition: Option<TopicPartition>) -> FoundLog {
        FoundLog { name, path, partition, topic: None, is_held: false, is_orphan: false }
    }

    pub(super) fn title(&self) -> String {
        match (&self.topic, self.partition) {
            (Some(topic), Some(TopicPartition { topic: id, partition })) => {
                let id: String = id.to_string().chars().take(ID_CHARS_SHOWN).collect();
                format!("{topic}/{partition} ({id}…)")
            }
            _ => self.name.clone(),
        }
    }

    fn with_catalog(mut self, catalog: &Catalog) -> FoundLog {
        if let Some(id) = self.partition.filter(|id| *id != catalog::METADATA) {
            self.topic = catalog.topic(id.topic).map(str::to_owned);
            self.is_held = catalog.is_held(id);
            self.is_orphan = catalog.is_orphan(id);
        }
        self
    }
}

/// Finds every log in a data directory, or treats `dir` as one partition's directory.
pub(super) fn find(disk: &dyn Disk, dir: &Path) -> Result<Logs, Failure> {
    let entries = disk.list(dir).map_err(|error| read_failure(dir, &error))?;
    let has = |name: &str| entries.iter().any(|entry| entry == name);
    if !has(METADATA_DIR) && !has(TOPICS_DIR) {
        let partition = parse_partition_dir(dir);
        let found = FoundLog::new(dir.display().to_string(), dir.to_owned(), partition);
        let catalog = read_parent_catalog(disk, dir)?;
        return Ok(Logs { found: vec![found.with_catalog(&catalog)], in_use: false, catalog });
    }
    let mut found = Vec::new();
    let mut catalog = Catalog::default();
    if has(METADATA_DIR) {
        let metadata = dir.join(METADATA_DIR);
        let names = disk.list(&metadata).map_err(|error| read_failure(&metadata, &error))?;
        let (name, path) = match names.iter().any(|name| name == JOURNAL_DIR) {
            true => (format!("{METADATA_DIR}/{JOURNAL_DIR}"), metadata.join(JOURNAL_DIR)),
            false => (METADATA_DIR.to_owned(), metadata.clone()),
        };
        found.push(FoundLog::new(name, path, Some(catalog::METADATA)));
        catalog = Catalog::read(disk, &metadata)?;
    }
    let topics = dir.join(TOPICS_DIR);
    if has(TOPICS_DIR) {
        found.extend(find_topic_logs(disk, &topics)?);
    }
    let is_found = |id: &TopicPartition| found.iter().any(|log| log.partition == Some(*id));
    let absent: Vec<_> = catalog.held().filter(|id| !is_found(id)).collect();
    found.extend(absent.into_iter().map(|id| partition_log(&topics, id)));
    let found = found.into_iter().map(|log| log.with_catalog(&catalog)).collect();
    Ok(Logs { found, in_use: has(LOCK_FILE) && is_locked(disk, &dir.join(LOCK_FILE)), catalog })
}

/// Returns a disk on which the logs in `dir` have the records that an unclean stop has left only in the broker's journal.
pub(super) fn with_journal(dir: &Path) -> Result<JournalView, Failure> {
    let disk = Arc::new(OsDisk);
    // A running broker's page cache has all frames, and its ring could look damaged while it is written.
    let is_in_use = |data: &Path| data.join(LOCK_FILE).exists() && is_locked(&OsDisk, &data.join(LOCK_FILE));
    let viewed = match parse_partition_dir(dir) {
        Some(partition) => {
            let absolute = std::path::absolute(dir).map_err(|error| read_failure(dir, &error))?;
            match absolute
                .ancestors()
                .nth(3)
                .filter(|data| data.join(TOPICS_DIR).is_dir() && !is_in_use(data))
            {
                Some(data) => Journal::view(disk, data, |id| (id == partition).then(|| dir.to_owned())),
                None => Ok(JournalView { disk, is_damaged: false }),
            }
        }
        None => Journal::view(disk, dir, |id| Some(log_dir(&dir.join(TOPICS_DIR), id))),
    };
    viewed.map_err(|error| read_failure(dir, &error))
}

/// Locks a data directory against brokers until the guard is dropped. Returns `None` if there is no lock file
/// or locking is impossible, and fails if a broker is running.
pub(super) fn lock_data_dir(disk: &dyn Disk, dir: &Path) -> Result<Option<Box<dyn Send + Sync>>, Failure> {
    let names = disk.list(dir).map_err(|error| read_failure(dir, &error))?;
    if !names.iter().any(|name| name == LOCK_FILE) {
        return Ok(None);
    }
    match disk.lock(&dir.join(LOCK_FILE)) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(Failure::failed(format!(
            "a broker runs in {}, and may change its files during the read",
            dir.display()
        ))
        .hint(format!("ask the broker for its records: {}", advice!("consume")))
        .hint("or stop it first")),
        Err(_) => Ok(None),
    }
}

/// Reads the catalog of the data directory that contains a partition's directory, if any.
fn read_parent_catalog(disk: &dyn Disk, dir: &Path) -> Result<Catalog, Failure> {
    let absolute = std::path::absolute(dir).map_err(|error| read_failure(dir, &error))?;
    let data = absolute.ancestors().nth(3);
    match data.filter(|data| disk.list(data).is_ok_and(|names| names.iter().any(|name| name == METADATA_DIR)))
    {
        Some(data) => Ok(Catalog::read(disk, &data.join(METADATA_DIR))?),
        None => Ok(Catalog::default()),
    }
}

fn find_topic_logs(disk: &dyn Disk, topics: &Path) -> Result<Vec<FoundLog>, Failure> {
    let mut found = Vec::new();
    for topic in disk.list(topics).map_err(|error| read_failure(topics, &error))? {
        let Ok(id) = topic.parse::<TopicId>() else { continue };
        let dir = topics.join(&topic);
        let names = disk.list(&dir).map_err(|error| read_failure(&dir, &error))?;
        let mut numbers: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        found.extend(numbers.into_iter().map(|number| {
            partition_log(topics, TopicPartition { topic: id, partition: PartitionIndex(number) })
        }));
    }
    Ok(found)
}

fn partition_log(topics: &Path, id: TopicPartition) -> FoundLog {
    let TopicPartition { topic, partition } = id;
    FoundLog::new(format!("{TOPICS_DIR}/{topic}/{partition}"), log_dir(topics, id), Some(id))
}

fn parse_partition_dir(dir: &Path) -> Option<TopicPartition> {
    let dir = std::path::absolute(dir).ok()?;
    let number = dir.file_name()?.to_str()?.parse().ok()?;
    let topic = dir.parent()?.file_name()?.to_str()?.parse().ok()?;
    Some(TopicPartition { topic, partition: PartitionIndex(number) })
}

fn is_locked(disk: &dyn Disk, lock: &Path) -> bool {
    matches!(disk.lock(lock), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_is_its_metadata_and_its_partitions_in_order() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let topic = TopicId([0xab; 16]);
        for partition in ["metadata", "topics/not-a-topic/0"] {
            std::fs::create_dir_all(dir.path().join(partition)).expect("a new folder");
        }
        for number in ["0", "2", "10", "stray"] {
            let path = dir.path().join(TOPICS_DIR).join(topic.to_string()).join(number);
            std::fs::create_dir_all(path).expect("a new folder");
        }
        let logs = find(&OsDisk, dir.path()).expect("it can be listed");
        let names: Vec<_> = logs.found.iter().map(|log| log.name.replace(&topic.to_string(), "T")).collect();
        assert_eq!(names, ["metadata", "topics/T/0", "topics/T/2", "topics/T/10"]);
        let last = logs.found[3].partition.expect("its place says whose it is");
        assert_eq!((last.topic, last.partition), (topic, PartitionIndex(10)));
        assert!(!logs.in_use);

        std::fs::create_dir(dir.path().join("metadata/journal")).expect("a new folder");
        let of_a_cluster = &find(&OsDisk, dir.path()).expect("it can be listed").found[0];
        assert_eq!(of_a_cluster.name, "metadata/journal");
        assert_eq!(of_a_cluster.path, dir.path().join("metadata/journal"));

        let one = find(&OsDisk, &logs.found[2].path).expect("it can be listed").found;
        assert_eq!(one[0].partition, logs.found[2].partition);
        assert!(find(&OsDisk, Path::new("/nowhere/at/all")).is_err());
    }
}
