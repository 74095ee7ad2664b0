//! Keeps a planned change of leader from losing records that were acknowledged with `acks = leader`.
//!
//! The controller announces the change before it decides it. From then on, such batches are acknowledged only once every in-sync replica
//! has them, and the controller waits until those replicas have the batches that were acknowledged earlier. Any successor then has all.
//!
//! A leader announces two changes to itself: its broker's stop, and its proposal to elect a follower with a longer log.

use quire_engine::Time;

use crate::event::HandoverGuard;

/// An announced change of one partition's leader.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// If the broker still leads at this time, the change did not concern this partition, or was given up.
    pub(crate) ends_at: Time,
    guards: Vec<HandoverGuard>,
}

impl Handover {
    /// Keeps the controller waiting.
    pub(crate) fn hold(&mut self, guard: HandoverGuard) {
        self.guards.retain(|earlier| !earlier.is_closed());
        self.guards.push(guard);
    }

    /// Lets the controller continue, because every in-sync replica has the acknowledged batches.
    pub(crate) fn on_replicated(&mut self) {
        self.guards.clear();
    }
}
