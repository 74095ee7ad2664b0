//! Proposes reassignments that add replicas to internal topics as brokers join, on the active controller.
//!
//! Topics created in a small cluster have few replicas, and users overlook the internal ones, which hold
//! every group's offsets. So those grow to three replicas on live brokers, one partition at a time. The new brokers
//! become the preferred leaders of their share, or the first broker would coordinate every group.
//!
//! Also raises any topic's `min.insync.replicas` that its replica count capped, once that count grows.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{BrokerId, CollectBTree, TopicPartition, limits};

use super::balance::BrokerCounts;
pub use super::preferred::{Action, Input};
use crate::Time;
use crate::controller::image::settings::{
    MIN_IN_SYNC_DEFAULT, MIN_ISR_KEY, REPLICAS_DEFAULT, REPLICAS_FOR_DEFAULT_MIN_ISR, requested_value_key,
};
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::{AlterTopic, Reassign, Request};
use crate::machine::EventMachine;

/// Grows the replica count of internal topics.
#[derive(Debug)]
pub struct InternalTopics {
    interval: Duration,
    image: Arc<Image>,
    /// When to check next; `None` if the last check found nothing and the image has not changed since.
    check_at: Option<Time>,
    is_in_flight: bool,
}

impl InternalTopics {
    /// Creates the state for a newly active controller. It checks at most once per `interval`.
    pub fn new(now: Time, interval: Duration, image: Arc<Image>) -> InternalTopics {
        InternalTopics { interval, image, check_at: Some(now + interval), is_in_flight: false }
    }
}

impl EventMachine for InternalTopics {
    type Input = Input;
    type Action = Action;

    fn handle(&mut self, now: Time, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::Image(image) => {
                self.image = image;
                self.check_at.get_or_insert(now + self.interval);
            }
            Input::Completed => self.is_in_flight = false,
            Input::TimePassed => {}
        }
        if self.is_in_flight || self.check_at.is_none_or(|at| at > now) {
            return;
        }
        let request = next_request(&self.image);
        self.check_at = request.is_some().then(|| now + self.interval);
        self.is_in_flight = request.is_some();
        actions.extend(request.map(Action::Propose));
    }

    fn deadline(&self) -> Option<Time> {
        self.check_at.filter(|_| !self.is_in_flight)
    }
}

/// Whether an internal topic is about to get more replicas.
pub(crate) fn lacks_replicas(image: &Image) -> bool {
    image.internal_topics().any(|topic| add_replicas(image, topic).is_some())
}

fn next_request(image: &Image) -> Option<Request> {
    let mut own = image.internal_topics();
    own.find_map(|topic| add_replicas(image, topic).or_else(|| set_default_min_isr(topic)))
        .or_else(|| image.topics_with_pending_min_isr().find_map(|topic| uncap_min_isr(topic)))
}

/// Requests a capped `min.insync.replicas` again, once the topic has more replicas.
fn uncap_min_isr(topic: &Topic) -> Option<Request> {
    let requested = topic.pending_min_isr()?;
    topic.partitions.iter().all(|partition| !partition.is_reassigning()).then(|| {
        Request::AlterTopic(AlterTopic {
            inherited: topic.notes.inherited.get(MIN_ISR_KEY).cloned().into_iter().collect_set(),
            name: topic.name.to_string(),
            set_config: [(requested_value_key(MIN_ISR_KEY), requested.to_owned())].collect_map(),
            ..AlterTopic::default()
        })
    })
}

/// Requests more replicas for the first partition that needs them.
fn add_replicas(image: &Image, topic: &Topic) -> Option<Request> {
    let (held, led) = (BrokerCounts::replicas_of(topic), BrokerCounts::preferred_leaders_of(topic));
    let is_settled = |partition: &&Arc<Partition>| partition.leader.is_some() && !partition.is_reassigning();
    topic.partitions.iter().filter(is_settled).find_map(|partition| {
        let mut replicas = partition.replicas.clone();
        while replicas.len() < REPLICAS_DEFAULT
            && let Some(broker) = pick_broker(image, &held, &replicas)
        {
            replicas.push(broker);
        }
        let added =
            (partition.replicas.len()..replicas.len()).min_by_key(|at| led.for_broker(replicas[*at]))?;
        let share = topic.partitions.len() / image.brokers().len();
        let (from, to) = (led.for_broker(replicas[0]), led.for_broker(replicas[added]));
        if from >= to + 2 && from as usize > share {
            replicas[..=added].rotate_right(1);
        }
        let partition = TopicPartition { topic: topic.id, partition: partition.index };
        Some(Request::Reassign(Reassign { partition, replicas: Some(replicas) }))
    })
}

/// Picks a broker for one more replica: on the least used rack, then with the fewest replicas of the topic, then of all.
pub(crate) fn pick_broker(image: &Image, of_topic: &BrokerCounts, replicas: &[BrokerId]) -> Option<BrokerId> {
    let rack_of = |id: &BrokerId| image.broker(*id).map(|broker| &*broker.rack);
    let free =
        image.brokers().filter(|broker| image.takes_replicas(broker.id) && !replicas.contains(&broker.id));
    let best = free.min_by_key(|broker| {
        let on_rack = replicas.iter().filter(|id| rack_of(id) == Some(&*broker.rack)).count();
        let total = image.broker_totals(broker.id).replicas;
        (on_rack, total >= limits::BROKER_PARTITIONS_MAX, of_topic.for_broker(broker.id), total, broker.id)
    });
    best.map(|broker| broker.id)
}

/// Sets the default `min.insync.replicas` at three replicas, so that commits survive the loss of a broker.
fn set_default_min_isr(topic: &Topic) -> Option<Request> {
    let is_due = topic.replicas >= REPLICAS_FOR_DEFAULT_MIN_ISR
        && !topic.overrides.contains_key(MIN_ISR_KEY)
        && topic.partitions.iter().all(|partition| !partition.is_reassigning());
    is_due.then(|| {
        Request::AlterTopic(AlterTopic {
            name: topic.name.to_string(),
            set_config: [(MIN_ISR_KEY.to_owned(), MIN_IN_SYNC_DEFAULT.to_owned())].collect_map(),
            inherited: [MIN_ISR_KEY.to_owned()].collect_set(),
            ..AlterTopic::default()
        })
    })
}
