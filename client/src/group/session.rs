//! The background task's latest view of the member's session.

use std::sync::Mutex;
use std::time::Instant;

use quire_protocol::sync::lock;

use super::membership::Incarnation;

/// A busy program handles the task's events late. This tells it whether the session of an event has ended since.
#[derive(Debug, Default)]
pub(super) struct LatestSession(Mutex<(Incarnation, Option<Instant>)>);

impl LatestSession {
    /// `deadline` is the end of the member's lease.
    pub(super) fn publish(&self, incarnation: Incarnation, deadline: Option<Instant>) {
        *lock(&self.0) = (incarnation, deadline);
    }

    /// Returns whether the member has lost the partitions of this incarnation for certain.
    pub(super) fn is_replaced(&self, incarnation: Incarnation) -> bool {
        lock(&self.0).0 > incarnation
    }

    /// Returns whether other members may have the partitions of this incarnation.
    pub(super) fn has_ended(&self, incarnation: Incarnation, now: Instant) -> bool {
        let (latest, deadline) = *lock(&self.0);
        latest > incarnation || deadline.is_some_and(|deadline| deadline <= now)
    }
}
