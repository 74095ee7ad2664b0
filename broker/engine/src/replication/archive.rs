//! The rules between a replica's log and its partition's archive. None of them needs the bucket.
//!
//! ```text
//!   head     start ├───────────────────────────┤ end
//!   log                          start ├───────┼───────────┤ end
//!                                      deletable
//! ```
//! Archived records are committed, so the log of a cleanly elected leader continues the head. After an unclean election, a power loss
//! under `sync=interval` or a restore, the log may be shorter or have other records. The archive then wins.

use std::sync::Arc;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::frame::Chain;
use quire_protocol::{Offset, TopicPartition};

use crate::controller::Image;
use crate::controller::image::archive::ArchivePolicy;
use crate::mutant::{self, Mutant};

/// The metadata that a replica needs about its partition's archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveAssignment {
    /// The topic's settings.
    pub policy: ArchivePolicy,
    /// The committed head; `None` before the first upload.
    pub head: Option<Arc<ArchiveHead>>,
    /// The last stable offset at the newest cut in the bucket, if the topic is compacted.
    pub stored_cut: Option<Offset>,
    /// Whether the bucket may hold a newer head than the metadata.
    pub must_adopt: bool,
}

/// The facts about a log that [`ArchiveAssignment::check`] compares with the head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogAtHead {
    /// The log end offset.
    pub end: Offset,
    /// Whether the log's record before the head's end is of another leader epoch than the archive's.
    pub has_other_epoch: bool,
    /// The log's chain at the head's end, if it is known without waiting for the disk.
    pub chain: Option<Chain>,
    /// The first offset of the oldest transaction whose marker this leader would have to append.
    pub first_open: Option<Offset>,
}

/// What an elected replica must do before it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveCheck {
    /// Nothing: its log continues the archive.
    Continues,
    /// Drop its log, and continue empty at the head's end.
    Restart,
    /// Download the archived frames, because the topic is whole on disk.
    Refill,
    /// End the transactions that began below the head's end. Only decided ones are archived, so the log has lost their markers.
    EndTransactions,
}

impl ArchiveAssignment {
    /// Returns `None` unless the partition's topic is archived.
    pub fn of(image: &Image, id: TopicPartition) -> Option<Arc<ArchiveAssignment>> {
        image.archive()?;
        Some(Arc::new(ArchiveAssignment {
            policy: image.archive_policy(image.replicated_topic(id.topic)?)?,
            head: image.archive_head(id).cloned(),
            stored_cut: image.stored_cut(id),
            must_adopt: image.must_adopt(id),
        }))
    }

    /// The head's start; 0 without a head.
    pub fn start(&self) -> Offset {
        self.head.as_ref().map_or(Offset::ZERO, |head| head.start)
    }

    /// The head's end; 0 without a head.
    pub fn end(&self) -> Offset {
        self.head.as_ref().map_or(Offset::ZERO, |head| head.end)
    }

    /// Compares an elected replica's log with the head. A leader epoch and an offset identify a record, as between replicas. The chain
    /// also catches an only replica that lost unsynced records without a new election.
    pub fn check(&self, log: &LogAtHead) -> ArchiveCheck {
        let Some(head) = self.head.as_ref().filter(|_| !mutant::is_on(Mutant::LeaderContinuesArchive)) else {
            return ArchiveCheck::Continues;
        };
        let differs =
            head.chain.zip(log.chain).map_or(log.has_other_epoch, |(archived, own)| archived != own);
        let continues = log.end >= head.end && !differs;
        match (continues, self.policy.is_whole_on_disk && self.has_records()) {
            (true, true) if log.first_open.is_some_and(|first| first < head.end) => {
                ArchiveCheck::EndTransactions
            }
            (true, _) => ArchiveCheck::Continues,
            (false, true) => ArchiveCheck::Refill,
            (false, false) => ArchiveCheck::Restart,
        }
    }

    /// Returns the log start that clients see.
    pub fn log_start(&self, local_start: Offset) -> Offset {
        match self.has_records() || self.must_adopt && self.head.is_some() {
            true => self.start(),
            false => self.start().max(local_start),
        }
    }

    /// No replica moves its log start beyond this offset. `None` once copying has stopped and the last archived record has expired:
    /// retention and trims are local again.
    pub fn deletable_end(&self) -> Option<Offset> {
        let end = if self.policy.is_whole_on_disk { self.start() } else { self.end() };
        (self.policy.is_copying || self.has_records()).then_some(end)
    }

    /// Compaction reads no record from this offset on. The archive would miss a removed tombstone, and a restore would drop a record
    /// after the cut that has replaced one before it.
    pub fn compactable_end(&self) -> Option<Offset> {
        (self.policy.is_copying && !mutant::is_on(Mutant::CompactBelowCut))
            .then(|| self.end().min(self.stored_cut.unwrap_or_default()))
    }

    fn has_records(&self) -> bool {
        self.start() < self.end()
    }
}
