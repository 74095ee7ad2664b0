//! Holds back commit markers while a restore point is taken, so that every transaction has all of its commit markers or none.
//!
//! Commits are still decided and stored. A restore has no coordinator's log, so only markers count for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::cut::Participants;
use quire_protocol::limits;

use super::ending::Ending;
use crate::Time;
use crate::coordination::RequestId;
use crate::restore_point::{POINT_TIME_MAX, PointId};

#[derive(Debug)]
pub(super) struct Hold {
    pub(super) cut: PointId,
    /// When the hold lapses.
    pub(super) until: Time,
    /// The request that waits for the markers of earlier commits.
    pub(super) waiting: Option<RequestId>,
    /// The transactional ids whose markers are held back.
    pub(super) held: BTreeSet<Arc<str>>,
    /// The participants whose markers the hold did not wait for.
    pub(super) unsettled: Participants,
}

impl Hold {
    pub(super) fn new(now: Time, cut: PointId, request: RequestId) -> Hold {
        let unsettled = Participants::default();
        Hold { cut, until: now + POINT_TIME_MAX, waiting: Some(request), held: BTreeSet::new(), unsettled }
    }

    /// Holds back a commit. The hold lapses before the producer gets its response, because the application may then commit its input.
    pub(super) fn add(&mut self, now: Time, id: Arc<str>, ending: &Ending) {
        let responds_at = ending.response_deadline().unwrap_or(now);
        self.until = self.until.min(responds_at).min(now + limits::CUT_HOLD_TIME_MAX);
        self.held.insert(id);
    }
}
