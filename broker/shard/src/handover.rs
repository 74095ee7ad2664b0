//! Keeps a planned change of leader from losing records that were acknowledged with `acks = leader`.
//!
//! The controller announces the change before it decides it. From then on, such batches are acknowledged only once every in-sync replica
//! has them, and the controller waits until those replicas have the batches that were acknowledged earlier. Any successor then has all.

use quire_engine::Time;
use quire_protocol::limits;
use tokio::sync::mpsc;

/// The controller's request waits until all clones of its guard are dropped.
pub type HandoverGuard = mpsc::Sender<()>;

/// An announced change of one partition's leader.
#[derive(Debug)]
pub(super) struct Handover {
    /// If the broker still leads at this time, the change did not concern this partition, or was given up.
    pub(super) ends_at: Time,
    guards: Vec<HandoverGuard>,
}

impl Handover {
    /// Begins a handover, or extends the one that is under way.
    pub(super) fn announce(current: &mut Option<Handover>, now: Time, guard: HandoverGuard) {
        let handover = current.get_or_insert(Handover { ends_at: now, guards: Vec::new() });
        handover.ends_at = now + limits::HANDOVER_TIME_MAX;
        handover.guards.retain(|earlier| !earlier.is_closed());
        handover.guards.push(guard);
    }

    /// Lets the controller continue, because every in-sync replica has the acknowledged batches.
    pub(super) fn on_replicated(&mut self) {
        self.guards.clear();
    }
}
