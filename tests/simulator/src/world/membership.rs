//! Brokers join and leave while a producer writes, a consumer reads, and a group commits.

use std::time::Duration;

use quire_engine::controller::partitions::rebalance;
use quire_engine::controller::{Reassign, Request};
use quire_protocol::{BrokerId, CollectBTree, limits};

use super::super::invariants::Violation;
use super::{Coverage, SimEvent, World, members};

/// A scripted membership change.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// Three brokers become four. Then the active controller is drained, emptied and removed.
    ControllerIsReplaced,
    /// The active controller is removed from three brokers, and then from two.
    ShrinksToOne,
    /// Of five brokers the active controller dies, twice. Each time its vote and its replicas go to the others.
    VotersDieInTurn,
    /// Of five brokers two voters die at once, which no cluster survives.
    VotersDieTogether,
}

/// Runs a change. Returns the longest time that a record waited for its acknowledgement, too.
///
/// # Errors
/// The invariant that did not hold, or the step that did not end.
pub fn run(change: Change, seed: u64) -> Result<(Coverage, Duration), String> {
    World::run_script(seed, |world| {
        match change {
            Change::ControllerIsReplaced => world.replace_controller()?,
            Change::ShrinksToOne => world.shrink_to_one()?,
            Change::VotersDieInTurn => world.lose_voters_in_turn()?,
            Change::VotersDieTogether => world.lose_voters_together()?,
        }
        world.run_for(Duration::from_millis(300))?;
        world.run_final_checks()?;
        Ok((world.coverage.clone(), world.invariants.longest_wait))
    })
}

impl World {
    fn replace_controller(&mut self) -> Result<(), Violation> {
        self.start_under_load(3, 3)?;
        let added = self.add_broker()?;
        self.rebalance(None)?;
        assert!(self.image().replica_counts()[&added] > 0, "the new broker holds replicas");
        let broker = self.active_controller_broker().expect("the cluster is whole");
        let epoch = self.image().broker(broker).expect("it is registered").epoch;
        self.submit_until(&Request::DrainBroker { broker, epoch }, |image| {
            let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
            !image.is_fully_active(broker) && partitions.all(|it| it.leader != Some(broker))
        })?;
        self.rebalance(Some(broker))?;
        self.remove_broker(broker)?;
        self.wait_for_voters(3)
    }

    fn shrink_to_one(&mut self) -> Result<(), Violation> {
        self.start_under_load(3, 1)?;
        for left in [2, 1] {
            let broker = self.active_controller_broker().expect("the cluster is whole");
            self.rebalance(Some(broker))?;
            self.remove_broker(broker)?;
            self.wait_for_voters(left)?;
        }
        // The metadata quorum has one voter, which decides alone.
        self.create_topic(1, 1, 1)?;
        self.submit_until(&Request::DeleteTopic { name: "topic-1".into() }, |image| {
            image.topic_named("topic-1").is_none()
        })
    }

    fn lose_voters_in_turn(&mut self) -> Result<(), Violation> {
        self.start_under_load(5, 3)?;
        let mut lost = Vec::new();
        for _ in 0..2 {
            let broker = self.active_controller_broker().expect("the cluster is whole");
            self.lose_broker(broker);
            lost.push(broker);
            self.run_for(Duration::from_secs(2))?;
            self.sends_until = self.schedule.now();
            self.wait_until("all writes are answered", |world| !world.invariants.has_open_writes())?;
            self.skip_time(limits::REBUILD_AFTER_DEFAULT);
            self.start_load();
            self.wait_for_voters(3)?;
            self.wait_in_sync()?;
        }
        lost.into_iter().try_for_each(|broker| self.remove_broker(broker))
    }

    fn lose_voters_together(&mut self) -> Result<(), Violation> {
        (0..5).try_for_each(|_| self.add_broker().map(drop))?;
        self.wait_for_voters(3)?;
        [2, 3].map(BrokerId).into_iter().for_each(|broker| self.lose_broker(broker));
        self.wait_for_voters(3)
    }

    fn start_under_load(&mut self, brokers: u32, replicas: u32) -> Result<(), Violation> {
        (0..brokers).try_for_each(|_| self.add_broker().map(drop))?;
        self.wait_for_voters(3)?;
        self.create_offsets_topic();
        // Every broker leads a partition.
        self.create_topic(0, brokers, replicas)?;
        self.members = members::members_of(&[1], 1);
        self.schedule.after(Duration::ZERO, SimEvent::MemberWakes(0));
        self.start_load();
        self.wait_until("the group commits", |world| {
            world.coverage.commits > 0 && world.coverage.acknowledged > 20
        })
    }

    fn start_load(&mut self) {
        self.sends_until = self.schedule.now() + Duration::MAX;
        self.schedule.after(Duration::ZERO, SimEvent::Produce { client: 0 });
    }

    /// Moves replicas between brokers as `quire cluster rebalance` does.
    fn rebalance(&mut self, without: Option<BrokerId>) -> Result<(), Violation> {
        let plan = rebalance::plan(self.image(), &without.collect_set(), &self.disk_usage());
        for rebalance::Move { partition, to, .. } in plan.moves {
            self.coverage.reassignments += 1;
            let request = Request::Reassign(Reassign { partition, replicas: Some(to.clone()) });
            self.submit_until(&request, |image| {
                image.partition(partition).is_some_and(|it| it.replicas == to)
            })?;
        }
        self.wait_in_sync()
    }
}
