//! Proposes the changes of topics that no user requests, on the active controller.
//!
//! - A replica count that only the cluster's size has capped grows as brokers join, one partition at a time. Internal topics grow to three
//!   replicas, and others to their [`Topic::pending_replicas`]. The new brokers become the preferred leaders of their share, or the first
//!   broker would coordinate every group.
//! - A `min.insync.replicas` that the replica count has capped rises with that count.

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

/// Proposes one change at a time.
#[derive(Debug)]
pub struct TopicMaintenance {
    interval: Duration,
    image: Arc<Image>,
    /// When to check next; `None` if the last check found nothing and the image has not changed since.
    check_at: Option<Time>,
    is_in_flight: bool,
}

impl TopicMaintenance {
    /// Creates the state for a newly active controller. It checks at most once per `interval`.
    pub fn new(now: Time, interval: Duration, image: Arc<Image>) -> TopicMaintenance {
        TopicMaintenance { interval, image, check_at: Some(now + interval), is_in_flight: false }
    }
}

impl EventMachine for TopicMaintenance {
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

/// Whether a topic is about to get more replicas.
pub(crate) fn lacks_replicas(image: &Image) -> bool {
    image.internal_topics().any(|topic| add_replicas(image, topic, REPLICAS_DEFAULT).is_some())
        || grow_user_topic(image).is_some()
}

fn next_request(image: &Image) -> Option<Request> {
    let mut own = image.internal_topics();
    own.find_map(|topic| add_replicas(image, topic, REPLICAS_DEFAULT).or_else(|| set_default_min_isr(topic)))
        .or_else(|| image.topics_with_pending_min_isr().find_map(|topic| uncap_min_isr(topic)))
        .or_else(|| grow_user_topic(image))
}

fn grow_user_topic(image: &Image) -> Option<Request> {
    // In a small cluster every topic is capped, and its partitions need no visit.
    let brokers = image.remaining_brokers();
    let mut topics = image.topics_with_pending_replicas().filter(|topic| (topic.replicas as usize) < brokers);
    topics.find_map(|topic| add_replicas(image, topic, topic.pending_replicas()? as usize))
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

/// Requests more replicas for the first partition that has fewer than `wanted`.
fn add_replicas(image: &Image, topic: &Topic, wanted: usize) -> Option<Request> {
    let (held, led) = (BrokerCounts::replicas_of(topic), BrokerCounts::preferred_leaders_of(topic));
    let is_settled = |partition: &&Arc<Partition>| partition.leader.is_some() && !partition.is_reassigning();
    topic.partitions.iter().filter(is_settled).find_map(|partition| {
        let mut replicas = partition.replicas.clone();
        while replicas.len() < wanted
            && let Some(broker) = pick_broker(image, &held, &replicas)
            && image.broker_totals(broker).replicas < limits::BROKER_PARTITIONS_MAX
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
