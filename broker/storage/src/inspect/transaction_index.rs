//! Compares the stored snapshot of a log's transactions with its frames. A broker trusts an intact snapshot, so a wrong one makes it
//! serve aborted records or hide committed ones.

use std::collections::BTreeMap;
use std::path::Path;

use quire_protocol::CollectBTree;
use quire_protocol::batch::{EndedTransaction, TransactionTracker};
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, ProducerId};
use quire_protocol::transaction::{OpenTransaction, TransactionOutcome};

use super::{Finding, FindingKind};
use crate::disk::Disk;
use crate::manifest::Manifest;
use crate::transactions::{SNAPSHOT_FILE_NAME, TransactionSnapshot};

/// A stored snapshot, and the first difference from the frames that were applied.
pub(super) struct IndexComparison {
    log_start: Offset,
    covers: Offset,
    stored_open: Vec<OpenTransaction>,
    /// The first offsets of the stored ranges, by producer and marker offset.
    stored_aborted: BTreeMap<(ProducerId, Offset), Offset>,
    tracker: TransactionTracker,
    difference: Option<Finding>,
}

impl IndexComparison {
    /// Loads the snapshot and its blocks. Returns `None` if there are none, or if a broker would rebuild one of them.
    pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Option<IndexComparison> {
        let manifest = Manifest::load(disk, dir).ok().filter(|it| it.is_transactional)?;
        let (snapshot, aborted) = TransactionSnapshot::load_whole(disk, dir).ok()?;
        let by_marker = aborted.iter().map(|it| ((it.producer, it.marker_offset), it.first_offset));
        snapshot.fits(&manifest).then(|| IndexComparison {
            log_start: manifest.log_start,
            covers: snapshot.covers,
            stored_open: snapshot.open,
            stored_aborted: by_marker.collect_map(),
            tracker: TransactionTracker::default(),
            difference: None,
        })
    }

    pub(super) fn apply(&mut self, frame: &FrameHeader, batch: &[u8]) {
        if self.difference.is_none()
            && (self.log_start..self.covers).contains(&frame.base_offset)
            && let Some(ended) = self.tracker.apply(frame, batch)
        {
            self.difference = self.compare_ended(&ended);
        }
    }

    /// Returns the first difference, once all frames up to the log's `end` are applied.
    pub(super) fn finish(self, end: Offset) -> Option<Finding> {
        // A broker rebuilds a snapshot that is ahead of its log.
        if self.covers > end {
            return None;
        }
        self.difference.clone().or_else(|| self.compare_open())
    }

    /// A stored range may start before the first record that is left, and may have no frames at all.
    fn compare_ended(&self, ended: &EndedTransaction) -> Option<Finding> {
        let (producer, first_offset) = (ended.open.producer.id, ended.open.first_offset);
        let next = self.stored_aborted.range((producer, first_offset)..=(producer, Offset::MAX)).next();
        let overlapping = next.filter(|(_, first)| **first <= ended.marker_offset);
        let is_listed = overlapping
            .is_some_and(|((_, marker), first)| *marker == ended.marker_offset && *first <= first_offset);
        match ended.outcome {
            TransactionOutcome::Abort if !is_listed => {
                Some(build_finding(&ended.open, "is aborted, but not listed so"))
            }
            TransactionOutcome::Commit if overlapping.is_some() => {
                Some(build_finding(&ended.open, "is committed, but listed as aborted"))
            }
            _ => None,
        }
    }

    /// The snapshot may know a transaction's records before the log start.
    fn compare_open(&self) -> Option<Finding> {
        let stored: TransactionTracker = self.stored_open.iter().copied().collect();
        let is_in = |other: &TransactionTracker, open: &OpenTransaction| {
            other.get(open.producer.id).is_some_and(|other| other.first_offset <= open.first_offset)
        };
        if let Some(unlisted) = self.tracker.open().find(|open| !is_in(&stored, open)) {
            return Some(build_finding(&unlisted, "is open, but not listed so"));
        }
        let surplus =
            stored.open().find(|open| open.first_offset >= self.log_start && !is_in(&self.tracker, open));
        surplus.map(|open| build_finding(&open, "is listed as open, but is not"))
    }
}

fn build_finding(transaction: &OpenTransaction, what: &str) -> Finding {
    Finding {
        kind: FindingKind::WrongIndex,
        file_name: SNAPSHOT_FILE_NAME.to_owned(),
        position: 0,
        offset: transaction.first_offset,
        intact_from: None,
        what: format!("the transaction of producer {} {what}", transaction.producer.id),
        is_suspicious: false,
        meaning: "The records are intact, but committed readers may get the wrong ones. Delete this file while the broker is stopped: \
                  the next start rebuilds the index of transactions from the records."
            .to_owned(),
    }
}
