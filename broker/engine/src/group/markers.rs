//! Rejects transactional commits that their transaction's marker has overtaken. No later marker would end their offsets.
//!
//! A broker asks the transaction coordinator whether the transaction is open, and then sends the commit. That coordinator proves
//! its leadership before it responds, so the marker can only leave after the question. Recent markers are kept in memory, for groups that
//! exist or not. If the question is older than that memory, because of a load or an eviction, the broker must ask again.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::batch::Marker;
use quire_protocol::{ProducerId, limits};

use super::CoordinatorError;
use super::error::Result;
use super::pending::check_not_fenced;
use super::request::TransactionalCommit;
use crate::Time;
use crate::mutant::{self, Mutant};

/// The latest marker of each producer.
#[derive(Debug, Default)]
pub(super) struct RecentMarkers {
    /// Every marker that arrived later than this is included. `None` until the log is loaded.
    complete_after: Option<Time>,
    latest: BTreeMap<ProducerId, (Time, Marker)>,
    by_arrival: BTreeSet<(Time, ProducerId)>,
}

impl RecentMarkers {
    /// Notes when the log was loaded. Later calls have no effect.
    pub(super) fn start(&mut self, now: Time) {
        self.complete_after.get_or_insert(now);
    }

    pub(super) fn add(&mut self, now: Time, marker: Marker) {
        let producer = marker.producer.id;
        if let Some((arrival, latest)) = self.latest.get(&producer) {
            if !marker.number.is_after(latest.number) {
                return;
            }
            self.by_arrival.remove(&(*arrival, producer));
        }
        self.latest.insert(producer, (now, marker));
        self.by_arrival.insert((now, producer));
        if self.latest.len() > limits::GROUP_RECENT_MARKERS_MAX
            && let Some((arrival, oldest)) = self.by_arrival.pop_first()
        {
            self.latest.remove(&oldest);
            self.complete_after = self.complete_after.max(Some(arrival));
        }
    }

    /// Checks that the marker of the commit's transaction is still to come.
    pub(super) fn check(&self, request: &TransactionalCommit) -> Result<()> {
        let latest = self.latest.get(&request.producer.id);
        if let Some((_, marker)) = latest.filter(|_| !mutant::is_on(Mutant::OffsetsAfterMarker)) {
            check_not_fenced(request.producer, marker.producer.epoch)?;
            if !request.number.is_after(marker.number) {
                return Err(CoordinatorError::TransactionEnded { producer: request.producer.id });
            }
        }
        let is_complete = self.complete_after.is_some_and(|after| after < request.enlisted_after);
        if !is_complete && !mutant::is_on(Mutant::EnlistedSinceLoad) {
            return Err(CoordinatorError::Loading);
        }
        Ok(())
    }
}
