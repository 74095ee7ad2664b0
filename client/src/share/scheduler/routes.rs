//! Keeps the member's locks through a change of leader.
//!
//! A partition's *route* is the broker that gets its acknowledgements. If that broker fails or no longer leads, the handlers continue,
//! and their results wait until the route has moved to the next leader. That leader accepts them unless it has delivered the records
//! again. The member abandons its locks if no leader confirms anything for as long as a lock lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_protocol::{BrokerId, Offset, TopicPartition};

use super::Scheduler;
use super::session::{Acknowledgement, Decision, Session};
use crate::share::decoder::AcquiredPartition;

/// The pause before a refused acknowledgement is sent again.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub broker: BrokerId,
    /// Since when the partition's acknowledgements have been failing.
    pub failing_since: Option<Instant>,
}

impl Scheduler {
    /// The partitions whose leaders the member must find, although they may no longer be assigned to it.
    pub(in crate::share) fn failing_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.routes.iter().filter(|(_, route)| route.failing_since.is_some()).map(|(partition, _)| *partition)
    }

    /// Moves the failing routes to these leaders.
    pub(in crate::share) fn follow_leaders(
        &mut self,
        now: Instant,
        leaders: &BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    ) {
        for partition in Vec::from_iter(self.failing_partitions()) {
            if let Some((leader, _)) = leaders.iter().find(|(_, led)| led.contains(&partition)) {
                self.move_route(now, partition, *leader);
            }
        }
    }

    /// Handles a broker that no longer leads the partition, or cannot serve it yet.
    pub(in crate::share) fn on_partition_failed(
        &mut self,
        now: Instant,
        broker: BrokerId,
        partition: TopicPartition,
    ) {
        if let Some(route) = self.routes.get_mut(&partition).filter(|route| route.broker == broker) {
            route.failing_since.get_or_insert(now);
        }
    }

    /// Abandons the locks at a broker whose session has failed permanently.
    pub(in crate::share) fn abandon_broker(&mut self, broker: BrokerId) {
        for partition in self.partitions_routed_to(broker) {
            self.abandon_partition(partition);
        }
    }

    pub(super) fn partitions_routed_to(&self, broker: BrokerId) -> Vec<TopicPartition> {
        self.routes
            .iter()
            .filter(|(_, route)| route.broker == broker)
            .map(|(partition, _)| *partition)
            .collect()
    }

    /// Whether an acknowledgement in flight at another broker would come to this one if it failed.
    pub(super) fn may_get_repeats(&self, broker: BrokerId) -> bool {
        let mut pending = self.sessions.values().flat_map(Session::pending);
        pending.any(|pending| self.routes.get(&pending.partition).is_some_and(|route| route.broker == broker))
    }

    /// Routes the partition to the broker that has just delivered its records.
    pub(super) fn confirm_route(&mut self, now: Instant, partition: TopicPartition, broker: BrokerId) {
        self.move_route(now, partition, broker);
        self.routes.insert(partition, Route { broker, failing_since: None });
    }

    /// Sends an acknowledgement again after a pause. Returns `false` if the member has abandoned the partition's locks.
    pub(super) fn repeat_later(&mut self, now: Instant, broker: BrokerId, refused: &Acknowledgement) -> bool {
        self.on_partition_failed(now, broker, refused.partition);
        let Some(route) = self.routes.get(&refused.partition) else { return false };
        let due = now + REPEAT_PAUSE;
        let session = self.session(route.broker);
        if refused.decision == Decision::Renew {
            session.renew_at = Some(session.renew_at.map_or(due, |at| at.min(due)));
        } else {
            session.refused.push(refused.clone());
            session.repeat_at.get_or_insert(due);
        }
        true
    }

    /// Returns the offsets of a fetched partition that the member still has from an earlier leader. They do not start again: their
    /// results apply to the new locks. Those results name the earlier epoch, so the leader refuses them if the log has changed.
    pub(super) fn offsets_from_earlier_leaders(&self, acquired: &AcquiredPartition) -> BTreeSet<Offset> {
        let mut kept = BTreeSet::new();
        let Some(epoch) = acquired.offsets.first().map(|(_, delivery)| delivery.leader_epoch) else {
            return kept;
        };

        let running = self.jobs.values().flat_map(|job| job.locks.iter().flatten());
        let earlier =
            running.filter(|lock| lock.partition == acquired.id && lock.delivery.leader_epoch < epoch);
        kept.extend(earlier.map(|lock| lock.offset));

        let pending = self.sessions.values().flat_map(Session::pending);
        let earlier = pending
            .filter(|pending| pending.partition == acquired.id && pending.delivery.leader_epoch < epoch);
        for decided in earlier.filter(|pending| pending.decision != Decision::Renew) {
            kept.extend((decided.offsets.start.0..decided.offsets.end.0).map(Offset));
        }
        kept
    }

    /// Abandons the locks that have expired while their routes were failing.
    pub(super) fn expire_routes(&mut self, now: Instant) {
        let expired = Vec::from_iter(self.route_deadlines().filter(|(_, deadline)| *deadline <= now));
        for (partition, _) in expired {
            self.abandon_partition(partition);
        }
    }

    pub(super) fn route_deadlines(&self) -> impl Iterator<Item = (TopicPartition, Instant)> {
        let lock_duration = Duration::from_millis(self.settings.lock_duration_ms.into());
        self.routes
            .iter()
            .filter_map(move |(partition, route)| Some((*partition, route.failing_since? + lock_duration)))
    }

    fn move_route(&mut self, now: Instant, partition: TopicPartition, leader: BrokerId) {
        let Some(route) = self.routes.get_mut(&partition).filter(|route| route.broker != leader) else {
            return;
        };
        let former = std::mem::replace(&mut route.broker, leader);
        let waiting = self.session(former).take_waiting(partition);

        let session = self.sessions.entry(leader).or_insert_with(|| Session::new(now));
        session.unsent.extend(waiting);
        // A renewal reclaims the locks.
        session.renew_at = Some(now);
    }

    fn abandon_partition(&mut self, partition: TopicPartition) {
        self.lose_locks(|lock| lock.partition == partition);
        let route = self.routes.remove(&partition).expect("the partition has a route");
        for waiting in self.session(route.broker).take_waiting(partition) {
            self.on_acknowledgement_failed(&waiting);
        }
    }
}
