//! Reads the metadata of a stopped node from its files, and changes nothing.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::SplitMix64;
use quire_engine::controller::Image;
use quire_engine::controller::proposals::{Input, Proposals, RaftTerm};
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::rpc::raft as wire;
use quire_protocol::{PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::Disk;
use quire_storage::inspect::{InspectError, each_frame};

use super::FileError;
use super::files::{FileReader, JOURNAL_DIR};
use super::journal::ReplayedLog;
use super::types::{Decision, LogId, Membership, Vote, term_of};
use super::{machine, wire as convert};

const METADATA_PARTITION: TopicPartition =
    TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(0) };

#[derive(Debug)]
pub struct OfflineNode {
    pub(super) node: Option<u64>,
    pub(super) vote: Option<Vote>,
    /// The last entry of the node's log.
    pub(super) last: Option<LogId>,
    /// The nodes of the quorum, from the last entry that names them.
    pub(super) membership: Membership,
    /// The image after all entries, including those not known to be committed, because they may be.
    pub image: Arc<Image>,
    /// When the node last wrote its log; `None` if it did not since its last snapshot.
    pub(crate) changed_at: Option<Timestamp>,
    /// Whether every entry that was on disk could be read.
    pub is_whole: bool,
}

/// The files cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Log(#[from] InspectError),
}

pub(crate) fn is_node_directory(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(dir).is_ok_and(|names| names.iter().any(|name| name == JOURNAL_DIR))
}

/// Reads a cluster node's metadata directory. Fails if a file cannot be read, or a small file is damaged.
pub fn read(disk: &dyn Disk, dir: &Path) -> Result<OfflineNode, OfflineError> {
    let stored = FileReader { disk, dir };
    let snapshot = stored.load_snapshot()?;
    let mut state = ReplayState::default();
    let mut is_understood = snapshot.is_none_or(|snapshot| state.install_snapshot(snapshot).is_some());
    let (mut contents, mut changed_at) = (ReplayedLog::default(), None);
    let is_read = each_frame(disk, &dir.join(JOURNAL_DIR), METADATA_PARTITION, |header, batch| {
        is_understood = is_understood && replay_batch(&mut contents, &batch).is_some();
        changed_at = Some(header.append_time);
    })?;
    is_understood &= !machine::has_gap_before_log(state.last.as_ref(), contents.purged.as_ref());
    let covered = state.last.map_or(0, |last| last.index + 1);
    for (_, (entry, _)) in contents.entries.split_off(&covered) {
        is_understood = is_understood && state.apply(entry).is_some();
    }
    Ok(OfflineNode {
        node: stored.load_node_id()?,
        vote: stored.load_vote()?,
        last: state.last,
        membership: state.membership,
        image: state.proposals.image().clone(),
        changed_at,
        is_whole: is_read && is_understood,
    })
}

/// Replays one batch of the journal; `None` if its records are invalid.
fn replay_batch(contents: &mut ReplayedLog, batch: &Bytes) -> Option<()> {
    let header = BatchHeader::parse(batch).ok()?;
    for record in Records::open(&header, batch).ok()? {
        let value = record.ok()?.value.unwrap_or_default();
        contents.apply(convert::decode::<wire::JournalRecord>(&value).ok()?).ok()?;
    }
    Some(())
}

/// The log applied so far, as in a running node.
#[derive(Default)]
struct ReplayState {
    proposals: Proposals,
    last: Option<LogId>,
    membership: Membership,
}

impl ReplayState {
    fn install_snapshot(&mut self, snapshot: Bytes) -> Option<()> {
        let captured = convert::to_snapshot_contents(&snapshot).ok()?;
        let image = Arc::new(Image::decode_snapshot(&captured.image).ok()?);
        self.last = captured.meta.last_log_id;
        self.membership = captured.meta.last_membership.membership().clone();
        self.handle_input(Input::Installed { position: captured.position, image })
    }

    fn apply(&mut self, entry: super::types::Entry) -> Option<()> {
        use openraft::EntryPayload;
        let decision = match entry.payload {
            EntryPayload::Normal(Decision(decision)) => Some(Arc::unwrap_or_clone(decision)),
            EntryPayload::Membership(membership) => {
                self.membership = membership;
                None
            }
            EntryPayload::Blank => None,
        };
        let leadership = RaftTerm(term_of(&entry.log_id));
        self.handle_input(Input::Committed { leadership, entry: decision })?;
        self.last = Some(entry.log_id);
        Some(())
    }

    fn handle_input(&mut self, input: Input) -> Option<()> {
        // Applying entries uses no random numbers.
        self.proposals.handle(input, &mut SplitMix64::new(0), &mut Vec::new()).ok()
    }
}
