//! Converts the metadata of a standalone 0.1.0 broker into a single-node Raft log.
//!
//! That version kept the controller's records in a plain log in the metadata directory. The steps:
//!
//! 1. [`convert`] reads the old log without changing it, and writes a node's files beside it. Their snapshot
//!    holds the whole image.
//! 2. The identity file marks the broker as a cluster member.
//! 3. [`remove_log`] deletes the old log.
//!
//! A start interrupted before step 2 converts again from the old log. Afterwards only step 3 is left.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::controller::{Image, Record};
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::{PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::Disk;
use quire_storage::inspect::{InspectError, each_frame, inspect};

use super::force_quorum::ForceQuorumError;
use super::offline::OfflineNode;
use super::types::{Member, Membership};
use super::{FormatError, files};

const METADATA_PARTITION: TopicPartition =
    TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(0) };

/// A standalone broker's metadata cannot be converted. The old log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// The standalone broker's metadata log is damaged.
    #[error("the metadata log in {} is damaged: {what}; restore the directory from a backup", dir.display())]
    Damaged {
        /// The metadata directory.
        dir: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The standalone broker's metadata log is gone, but there are topics.
    #[error(
        "the metadata log in {} is empty or gone, but {} holds topics, which would be forgotten; restore the directory from a \
         backup", dir.display(), topics_dir.display()
    )]
    Missing {
        /// Where the log should be.
        dir: PathBuf,
        /// Where the topics are.
        topics_dir: PathBuf,
    },
    /// A file cannot be read or written.
    #[error(
        "cannot convert the metadata in {} for this version: {source}; nothing is lost, start the broker again once that is \
         repaired", dir.display()
    )]
    Io {
        /// The metadata directory.
        dir: PathBuf,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
}

#[derive(Debug)]
pub(crate) struct OldLog {
    /// The metadata after all records of the old log are applied.
    pub(crate) image: Image,
    /// When the metadata last changed.
    pub(crate) changed_at: Option<Timestamp>,
}

/// Writes the files of the node `member` from the standalone broker's log in `dir`. Blocking. Fails if the
/// log is damaged or missing, or a disk operation fails.
pub(crate) fn convert(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    topics_dir: &Path,
    node: u64,
    member: Member,
) -> Result<OldLog, ConversionError> {
    let failed = |source| ConversionError::Io { dir: dir.to_owned(), source };
    let old = read_old_log(&**disk, dir)?;
    disk.create_dir_all(dir).map_err(failed)?;
    // An interrupted conversion may have left node files behind.
    files::remove_node_id(&**disk, dir)
        .and_then(|()| files::remove_raft_state(&**disk, dir))
        .map_err(failed)?;
    let Some(old) = old else {
        if has_topics(&**disk, topics_dir).map_err(failed)? {
            return Err(ConversionError::Missing { dir: dir.to_owned(), topics_dir: topics_dir.to_owned() });
        }
        // The broker was killed in its first start.
        super::format_directory(Arc::clone(disk), dir, node).map_err(|error| match error {
            FormatError::Io(source) => failed(source),
            other => failed(io::Error::other(other.to_string())),
        })?;
        return Ok(OldLog { image: Image::default(), changed_at: None });
    };
    let nothing = OfflineNode {
        node: None,
        vote: None,
        last: None,
        membership: Membership::default(),
        image: Arc::default(),
        changed_at: None,
        is_whole: false,
    };
    nothing.force_quorum(Arc::clone(disk), dir, node, member, &old.image).map_err(|error| match error {
        ForceQuorumError::Io(source) => failed(source),
        other => failed(io::Error::other(other.to_string())),
    })?;
    Ok(old)
}

/// Deletes the old log, if its files still exist. Blocking. Fails if a disk operation fails.
pub(crate) fn remove_log(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = disk.list(dir)?;
    let old: Vec<_> = names.iter().filter(|name| is_old_log_file(name)).collect();
    if old.is_empty() {
        return Ok(());
    }
    old.into_iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
    disk.sync_dir(dir)
}

/// Whether a file belongs to the old log. No node file matches, because the journal is in a subdirectory.
fn is_old_log_file(name: &str) -> bool {
    const FILE_NAMES: [&str; 7] =
        ["manifest", "checkpoint", "clean", "epochs", "producers", "suspect", "room"];
    const SEGMENT_SUFFIXES: [&str; 3] = [".log", ".index", ".timeindex"];
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    FILE_NAMES.contains(&name)
        || name.starts_with("unwritten-")
        || SEGMENT_SUFFIXES.iter().any(|end| name.ends_with(end))
}

/// Replays the old log; `None` if there is none.
fn read_old_log(disk: &dyn Disk, dir: &Path) -> Result<Option<OldLog>, ConversionError> {
    let failed = |source| ConversionError::Io { dir: dir.to_owned(), source };
    match inspect(disk, dir) {
        Ok(_) => {}
        Err(InspectError::NoLog(_)) => return Ok(None),
        Err(InspectError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(InspectError::Io { source, .. }) => return Err(failed(source)),
    }
    let mut old = OldLog { image: Image::default(), changed_at: None };
    let mut misunderstood = None;
    let is_whole = each_frame(disk, dir, METADATA_PARTITION, |header, batch| {
        if misunderstood.is_none() {
            misunderstood = apply_batch(&mut old.image, &batch).err();
        }
        old.changed_at = Some(header.append_time);
    });
    let is_whole = is_whole.map_err(|error| failed(io::Error::other(error.to_string())))?;
    let what = misunderstood.or_else(|| (!is_whole).then(|| "records that were synced are gone".to_owned()));
    match what {
        Some(what) => Err(ConversionError::Damaged { dir: dir.to_owned(), what }),
        None => Ok(Some(old).filter(|old| old.changed_at.is_some())),
    }
}

fn apply_batch(image: &mut Image, batch: &Bytes) -> Result<(), String> {
    let header = BatchHeader::parse(batch).map_err(|error| error.to_string())?;
    for record in Records::open(&header, batch).map_err(|error| error.to_string())? {
        let record = record.map_err(|error| error.to_string())?;
        let at =
            |error: &dyn ToString| format!("the record at offset {}: {}", record.offset, error.to_string());
        let change = Record::decode(&record.value.clone().unwrap_or_default()).map_err(|error| at(&error))?;
        image.apply(&change).map_err(|error| at(&error))?;
    }
    Ok(())
}

fn has_topics(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    match disk.list(dir) {
        Ok(topics) => Ok(!topics.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
