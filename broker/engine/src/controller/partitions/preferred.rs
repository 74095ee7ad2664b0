//! Moves leaderships back to preferred leaders some time after they return. Runs on the active controller.
//!
//! A leader change briefly pauses producers, so it is paced: the broker must be in sync and unfenced for a
//! while, and only a few partitions move at a time. Partitions in reassignment are skipped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{BrokerId, CollectBTree, TopicPartition};

use super::leadership;
use crate::Time;
use crate::controller::Request;
use crate::controller::image::{BrokerState, Image};
use crate::machine::EventMachine;

/// Limits on how fast leaderships move back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionRateLimit {
    /// How long a broker must be unfenced before it gets leaderships back.
    pub delay: Duration,
    /// The pause after each batch of elections, and after a change of the image.
    pub interval: Duration,
    /// The most partitions per batch; at least 1.
    pub partitions_max: usize,
}

/// An event for [`PreferredLeaders`] or [`TopicMaintenance`](super::maintenance::TopicMaintenance).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The cluster metadata has changed. Sending the same image again is cheap.
    Image(Arc<Image>),
    /// The last proposal succeeded or failed.
    Completed,
    /// The deadline that this state machine asked for has passed.
    TimePassed,
}

/// An output of [`PreferredLeaders`] or [`TopicMaintenance`](super::maintenance::TopicMaintenance).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Propose this request, and report [`Input::Completed`] whatever the outcome. At most one is in flight.
    Propose(Request),
}

/// Schedules preferred leader elections.
#[derive(Debug)]
pub struct PreferredLeaders {
    pace: ElectionRateLimit,
    image: Arc<Image>,
    /// The epoch of each unfenced broker, and since when this controller has seen it continuously unfenced.
    unfenced_since: BTreeMap<BrokerId, (u64, Time)>,
    /// When to check next; `None` if the last check found nothing and the image has not changed since.
    check_at: Option<Time>,
    is_in_flight: bool,
}

impl PreferredLeaders {
    /// Creates the state for a newly active controller. Every broker's waiting time starts now.
    pub fn new(now: Time, pace: ElectionRateLimit, image: Arc<Image>) -> PreferredLeaders {
        assert!(pace.partitions_max > 0, "it would never end");
        let (unfenced_since, check_at) = (BTreeMap::new(), None);
        let mut preferred =
            PreferredLeaders { pace, image: Arc::default(), unfenced_since, check_at, is_in_flight: false };
        preferred.on_image(now, image);
        preferred
    }

    fn on_image(&mut self, now: Time, image: Arc<Image>) {
        let unfenced = image.brokers().filter(|broker| broker.state == BrokerState::Unfenced);
        self.unfenced_since = unfenced
            .map(|broker| match self.unfenced_since.get(&broker.id) {
                Some((epoch, since)) if *epoch == broker.epoch => (broker.id, (*epoch, *since)),
                _ => (broker.id, (broker.epoch, now)),
            })
            .collect_map();
        self.image = image;
        // Frequent image changes must not postpone the check.
        let next = now + self.pace.interval;
        self.check_at = Some(self.check_at.map_or(next, |at| at.min(next)));
    }

    fn elect_due_leaders(&mut self, now: Time, actions: &mut Vec<Action>) {
        let (mut ready, mut next) = (Vec::new(), None::<Time>);
        for topic in self.image.topics_with_displaced_leaders() {
            for partition in topic.partitions.iter().filter(|partition| !partition.is_reassigning()) {
                let preferred = leadership::preferred_leader(&self.image, partition);
                let Some((_, since)) = preferred.and_then(|broker| self.unfenced_since.get(&broker)) else {
                    continue;
                };
                let due = *since + self.pace.delay;
                if due > now {
                    next = Some(next.map_or(due, |next| next.min(due)));
                } else if ready.len() < self.pace.partitions_max {
                    ready.push(TopicPartition { topic: topic.id, partition: partition.index });
                }
            }
        }
        if ready.is_empty() {
            self.check_at = next;
            return;
        }
        self.check_at = Some(now + self.pace.interval);
        self.is_in_flight = true;
        actions.push(Action::Propose(Request::ElectPreferred { partitions: ready }));
    }
}

impl EventMachine for PreferredLeaders {
    type Input = Input;
    type Action = Action;

    fn handle(&mut self, now: Time, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::Image(image) => self.on_image(now, image),
            Input::Completed => self.is_in_flight = false,
            Input::TimePassed => {}
        }
        if !self.is_in_flight && self.check_at.is_some_and(|at| at <= now) {
            self.elect_due_leaders(now, actions);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.check_at.filter(|_| !self.is_in_flight)
    }
}
