//! Forces a new single-node quorum from the files of a node whose quorum is lost.
//!
//! The node gets a new id, so that messages from the old quorum never reach it. The new log starts with a
//! snapshot positioned after every local entry of the old log. Writing that snapshot is the point of no
//! return: before it nothing has changed, and after it only the vote and node id are missing. A node in that
//! state refuses to start until the recovery is finished.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quire_engine::controller::Image;
use quire_engine::controller::proposals::{Position, RaftTerm};
use quire_protocol::{BrokerId, CollectBTree};
use quire_storage::disk::Disk;
use quire_storage::remove_log;

use super::files::Files;
use super::journal::{self, JournalError};
use super::offline::OfflineNode;
use super::types::{Member, Membership, SnapshotMeta, StoredMembership, Vote, log_id, term_of};
use super::wire::{self as convert, SnapshotContents};

/// The new quorum could not be written.
#[derive(Debug, thiserror::Error)]
pub enum ForceQuorumError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// Returns the new node id if a forced quorum was interrupted after its snapshot.
pub(super) fn interrupted_node_id(
    membership: &Membership,
    node: Option<u64>,
    broker: BrokerId,
) -> Option<u64> {
    let mut voters = membership.voter_ids();
    let voter = voters.next().filter(|_| voters.next().is_none())?;
    let is_ours = membership.get_node(&voter).is_some_and(|member| member.broker == broker);
    (is_ours && node != Some(voter)).then_some(voter)
}

impl OfflineNode {
    /// Returns the new node id if forcing a one-node quorum was interrupted after its snapshot.
    pub(crate) fn interrupted_node_id(&self, broker: BrokerId) -> Option<u64> {
        interrupted_node_id(&self.membership, self.node, broker)
    }

    /// Whether this node alone is the quorum.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.node.is_some_and(|node| self.membership.voter_ids().eq([node]))
    }

    /// The latest term in this node's files.
    fn term(&self) -> u64 {
        let voted = self.vote.map_or(0, |vote| vote.leader_id().term);
        voted.max(self.last.as_ref().map_or(0, term_of))
    }

    /// Writes a quorum with `member` as its only node, with the id `node` and the metadata `image`. Blocking.
    pub(crate) fn force_quorum(
        &self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: u64,
        member: Member,
        image: &Image,
    ) -> Result<(), ForceQuorumError> {
        let files = Files::new(disk, dir.to_owned());
        let term = self.term() + 1;
        let last = log_id(term, self.last.as_ref().map_or(0, |last| last.index) + 1);
        let members = [(node, member)].collect_map();
        let membership = Membership::new(vec![[node].collect_set()], members)
            .map_err(|error| io::Error::other(error.to_string()))?;
        let captured = SnapshotContents {
            meta: SnapshotMeta {
                last_log_id: Some(last),
                last_membership: StoredMembership::new(Some(last), membership),
            },
            position: Position { leadership: RaftTerm(term), serial: 0 },
            image: Bytes::from(image.encode_snapshot()),
        };
        files.store_snapshot(&convert::from_snapshot_contents(&captured).encode_to_vec())?;
        finish(&files, self.is_whole, term, node)
    }

    pub fn finish(&self, disk: Arc<dyn Disk>, dir: &Path, node: u64) -> Result<(), ForceQuorumError> {
        finish(&Files::new(disk, dir.to_owned()), self.is_whole, self.term(), node)
    }
}

/// Performs the steps of forcing a one-node quorum that follow the writing of the snapshot.
fn finish(files: &Files, is_whole: bool, term: u64, node: u64) -> Result<(), ForceQuorumError> {
    if !is_whole {
        // The snapshot holds every entry that could be read.
        remove_log(&**files.disk(), &files.journal_dir())?;
        journal::create(files)?;
    }
    files.store_vote(Some(&Vote::new(term, node)))?;
    Ok(files.store_node_id(node)?)
}
