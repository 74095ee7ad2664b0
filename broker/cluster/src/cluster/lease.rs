//! Decides whether this broker's metadata are current. No I/O.
//!
//! An accepted heartbeat proves that the controller does not fence the broker for one session. It does not prove that the broker has
//! the controller's metadata: after a network partition, heartbeats get through before the metadata log does. So each accepted
//! heartbeat extends the lease only once the broker has applied as many entries as the controller had.

use std::collections::VecDeque;

use tokio::time::Instant;

/// The grants of recent heartbeats, oldest first.
#[derive(Debug, Default)]
pub(super) struct MetadataLease {
    /// More than the newest, because a broker may always be a few entries behind a busy controller.
    grants: VecDeque<Grant>,
}

/// The result of one accepted heartbeat.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grant {
    /// The earliest time at which the controller may fence the broker.
    pub(super) until: Instant,
    /// The entries of the metadata log that the controller had applied.
    pub(super) entries: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseStatus {
    /// The broker has every change that is older than one session, and the controller has not timed it out.
    Current,
    /// The controller responds, and has changes that the broker lacks.
    Behind,
    /// No controller has accepted a heartbeat within the session timeout.
    Expired,
}

impl MetadataLease {
    /// Adds a grant, and drops those that can no longer decide the status. `applied` counts this broker's entries.
    pub(super) fn extend(&mut self, now: Instant, applied: u64, grant: Grant) {
        let is_replaced = |old: &Grant| old.entries.max(applied) >= grant.entries;
        self.grants.retain(|old| now < old.until && !is_replaced(old));
        self.grants.push_back(grant);
    }

    /// Takes the time instead of relying on a timer, because a process that was paused serves requests before its timers fire.
    pub(super) fn status(&self, now: Instant, applied: u64) -> LeaseStatus {
        match self.grants.iter().filter(|grant| now < grant.until).map(|grant| grant.entries).min() {
            Some(entries) if entries <= applied => LeaseStatus::Current,
            Some(_) => LeaseStatus::Behind,
            None => LeaseStatus::Expired,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::LeaseStatus::{Behind, Current, Expired};
    use super::*;

    /// A lease with a session of one second.
    struct Rig {
        origin: Instant,
        lease: MetadataLease,
    }

    impl Rig {
        fn new() -> Rig {
            Rig { origin: Instant::now(), lease: MetadataLease::default() }
        }

        fn accept(&mut self, ms: u64, applied: u64, entries: u64) {
            let now = self.origin + Duration::from_millis(ms);
            self.lease.extend(now, applied, Grant { until: now + Duration::from_secs(1), entries });
        }

        fn status(&self, ms: u64, applied: u64) -> LeaseStatus {
            self.lease.status(self.origin + Duration::from_millis(ms), applied)
        }
    }

    #[test]
    fn a_lease_expires_without_any_event() {
        let mut rig = Rig::new();
        assert_eq!(rig.status(0, 7), Expired);
        rig.accept(0, 7, 7);
        assert_eq!([rig.status(999, 7), rig.status(1000, 7)], [Current, Expired]);
    }

    #[test]
    fn a_heartbeat_counts_once_the_metadata_have_caught_up() {
        let mut rig = Rig::new();
        rig.accept(0, 7, 7);
        rig.accept(6000, 7, 9);
        assert_eq!([7, 8, 9].map(|applied| rig.status(6001, applied)), [Behind, Behind, Current]);
    }

    #[test]
    fn metadata_that_stop_arriving_end_the_lease_although_heartbeats_are_accepted() {
        let mut rig = Rig::new();
        rig.accept(0, 7, 7);
        (1..=4).for_each(|beat| rig.accept(200 * beat, 7, 8));
        assert_eq!([rig.status(999, 7), rig.status(1000, 7)], [Current, Behind]);
        assert_eq!(rig.lease.grants.len(), 2);
    }

    #[test]
    fn a_broker_that_trails_a_busy_controller_stays_current() {
        let mut rig = Rig::new();
        rig.accept(0, 0, 0);
        for beat in 1..100 {
            rig.accept(200 * beat, 10 * (beat - 1), 10 * beat + 5);
            assert_eq!(rig.status(200 * beat + 199, 10 * (beat - 1)), Current);
            assert!(rig.lease.grants.len() <= 5);
        }
    }
}
