//! The small files beside the journal: the node id, the vote and the latest snapshot.
//!
//! ```text
//! <data>/metadata/  node       the random node id; written last, so that it marks the directory as complete
//!                   vote       this node's last vote; stored before it is sent
//!                   snapshot   the state that the log continues from
//!                   journal/   the log
//!                   reserve    space for all of them on a full disk
//! ```
//! A node that lost its vote could vote twice in a term, and one that lost its log could deny entries that it had acknowledged. So a
//! directory that lacks either is rejected, and never reused under the same node id.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quire_protocol::limits;
use quire_protocol::rpc::raft as wire;
use quire_storage::disk::Disk;
use quire_storage::remove_log;
use quire_storage::small_file::{self, Format, LoadError};

use super::types::Vote;
use super::wire as convert;

pub(super) const JOURNAL_DIR: &str = "journal";
const NODE_FILE: &str = "node";
const NODE_FORMAT: Format = Format { magic: *b"QRND", version: 1, body_len_max: 1024 };
const VOTE_FILE: &str = "vote";
const VOTE_FORMAT: Format = Format { magic: *b"QRVT", version: 1, body_len_max: 1024 };
const SNAPSHOT_FILE: &str = "snapshot";
const SNAPSHOT_FORMAT: Format =
    Format { magic: *b"QRSN", version: 1, body_len_max: limits::METADATA_SNAPSHOT_BYTES_MAX };

pub(super) fn remove_node_id(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    small_file::remove(disk, dir, NODE_FILE).map(drop)
}

/// Removes the vote, the snapshot and the journal.
pub(super) fn remove_raft_state(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for name in [VOTE_FILE, SNAPSHOT_FILE] {
        small_file::remove(disk, dir, name)?;
    }
    remove_log(disk, &dir.join(JOURNAL_DIR))
}

/// Read-only access to the node, vote and snapshot files.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileReader<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: &'a Path,
}

/// The directory of a node's metadata.
#[derive(Debug, Clone)]
pub(super) struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// A required file is missing or cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The underlying error that caused the failure.
    pub source: LoadError,
}

impl FileError {
    /// Whether the file's contents are lost. A file of a newer version is intact.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self.source, LoadError::Missing | LoadError::Damaged(_))
    }
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Files {
        Files { disk, dir }
    }

    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn journal_dir(&self) -> PathBuf {
        self.dir.join(JOURNAL_DIR)
    }

    fn reader(&self) -> FileReader<'_> {
        FileReader { disk: &*self.disk, dir: &self.dir }
    }

    /// Loads this node's Raft node id from its file, if there is one.
    pub(super) fn load_node_id(&self) -> Result<Option<u64>, FileError> {
        self.reader().load_node_id()
    }

    pub(super) fn store_node_id(&self, id: u64) -> io::Result<()> {
        let body = wire::Node { id }.encode_to_vec();
        small_file::replace(&*self.disk, &self.dir, NODE_FILE, NODE_FORMAT, &body)
    }

    /// Loads this node's Raft vote from its file, if there is one.
    pub(super) fn load_vote(&self) -> Result<Option<Vote>, FileError> {
        self.reader().load_vote()
    }

    /// Stores the vote durably.
    pub(super) fn store_vote(&self, vote: Option<&Vote>) -> io::Result<()> {
        let body = vote.map(|vote| convert::from_vote(vote).encode_to_vec()).unwrap_or_default();
        small_file::replace(&*self.disk, &self.dir, VOTE_FILE, VOTE_FORMAT, &body)
    }

    /// Loads the latest metadata snapshot, if there is one.
    pub(super) fn load_snapshot(&self) -> Result<Option<Bytes>, FileError> {
        self.reader().load_snapshot()
    }

    /// Stores the snapshot durably.
    pub(super) fn store_snapshot(&self, body: &[u8]) -> io::Result<()> {
        if body.len() > limits::METADATA_SNAPSHOT_BYTES_MAX {
            let what = format!("a snapshot of {} bytes exceeds the limit", body.len());
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
        }
        small_file::replace(&*self.disk, &self.dir, SNAPSHOT_FILE, SNAPSHOT_FORMAT, body)
    }
}

impl FileReader<'_> {
    /// Loads the node id; `None` if the directory was never completely formatted.
    pub(super) fn load_node_id(self) -> Result<Option<u64>, FileError> {
        match small_file::load(self.disk, self.dir, NODE_FILE, NODE_FORMAT) {
            Ok(body) => self.decode::<wire::Node>(NODE_FILE, &Bytes::from(body)).map(|node| Some(node.id)),
            Err(LoadError::Missing) => Ok(None),
            Err(source) => Err(self.error(NODE_FILE, source)),
        }
    }

    /// Loads the vote; `None` if the node has not voted yet.
    pub(super) fn load_vote(self) -> Result<Option<Vote>, FileError> {
        let body = small_file::load(self.disk, self.dir, VOTE_FILE, VOTE_FORMAT)
            .map_err(|source| self.error(VOTE_FILE, source))?;
        if body.is_empty() {
            return Ok(None);
        }
        self.decode(VOTE_FILE, &Bytes::from(body)).map(|vote| Some(convert::to_vote(vote)))
    }

    /// Loads the latest snapshot, if there is one.
    pub(super) fn load_snapshot(self) -> Result<Option<Bytes>, FileError> {
        match small_file::load(self.disk, self.dir, SNAPSHOT_FILE, SNAPSHOT_FORMAT) {
            Ok(body) => Ok(Some(Bytes::from(body))),
            Err(LoadError::Missing) => Ok(None),
            Err(source) => Err(self.error(SNAPSHOT_FILE, source)),
        }
    }

    fn decode<M: Message + Default>(self, name: &str, body: &Bytes) -> Result<M, FileError> {
        convert::decode(body).map_err(|_| self.error(name, LoadError::Damaged("not what it should be")))
    }

    fn error(self, name: &str, source: LoadError) -> FileError {
        FileError { path: self.dir.join(name), source }
    }
}
