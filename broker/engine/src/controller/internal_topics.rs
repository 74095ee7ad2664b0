//! Proposes reassignments that add replicas to internal topics as brokers join, on the active controller.
//!
//! Topics created in a small cluster have few replicas, and users overlook the internal ones, which hold
//! every group's offsets. So those grow to three replicas on live brokers, one partition at a time.
//!
//! Also raises any topic's `min.insync.replicas` that its replica count capped, once that count grows.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{BrokerId, TopicPartition, is_internal_topic};

use super::image::{BrokerState, Image, Partition, Topic};
use super::settings::requested_value_key;
use super::topics::{MIN_IN_SYNC_DEFAULT, MIN_ISR_KEY, REPLICAS_DEFAULT, REPLICAS_FOR_DEFAULT_MIN_ISR};
use super::{AlterTopic, Reassign, Request};
use crate::Time;
use crate::machine::EventMachine;

/// An event for [`InternalTopics`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The cluster metadata has changed. Sending the same image again is cheap.
    Image(Arc<Image>),
    /// The last proposal succeeded or failed.
    Completed,
    /// The deadline that this state machine asked for has passed.
    TimePassed,
}

/// An output of [`InternalTopics`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Propose this request, and report [`Input::Completed`] whatever the outcome. At most one is in flight.
    Propose(Request),
}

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
pub(super) fn lacks_replicas(image: &Image) -> bool {
    image.topics().any(|topic| is_internal_topic(&topic.name) && add_replicas(image, topic).is_some())
}

/// The next change that a topic needs.
fn next_request(image: &Image) -> Option<Request> {
    let mut own = image.topics().filter(|topic| is_internal_topic(&topic.name));
    own.find_map(|topic| add_replicas(image, topic).or_else(|| set_default_min_isr(topic)))
        .or_else(|| image.topics().find_map(|topic| uncap_min_isr(topic)))
}

/// Requests a capped `min.insync.replicas` again, once the topic has more replicas.
fn uncap_min_isr(topic: &Topic) -> Option<Request> {
    if topic.notes.inert.is_empty() || topic.config.min_insync_replicas >= topic.replicas {
        return None;
    }
    let requested = topic.requested_value(MIN_ISR_KEY)?;
    topic.partitions.iter().all(|partition| !partition.is_reassigning()).then(|| {
        Request::AlterTopic(AlterTopic {
            name: topic.name.to_string(),
            set_config: [(requested_value_key(MIN_ISR_KEY), requested.to_owned())].into(),
            ..AlterTopic::default()
        })
    })
}

/// Requests more replicas for the first partition that needs them.
fn add_replicas(image: &Image, topic: &Topic) -> Option<Request> {
    let is_settled = |partition: &&Arc<Partition>| partition.leader.is_some() && !partition.is_reassigning();
    topic.partitions.iter().filter(is_settled).find_map(|partition| {
        let mut replicas = partition.replicas.clone();
        while replicas.len() < REPLICAS_DEFAULT
            && let Some(broker) = pick_broker(image, &replicas)
        {
            replicas.push(broker);
        }
        let has_grown = replicas.len() > partition.replicas.len();
        let partition = TopicPartition { topic: topic.id, partition: partition.index };
        has_grown.then_some(Request::Reassign(Reassign { partition, replicas: Some(replicas) }))
    })
}

/// Picks a broker for one more replica: on the least used rack, then with the fewest replicas.
fn pick_broker(image: &Image, replicas: &[BrokerId]) -> Option<BrokerId> {
    let counts = image.replica_counts();
    let rack_of = |id: &BrokerId| image.broker(*id).map(|broker| &*broker.rack);
    let is_free = |id: BrokerId, state| state == BrokerState::Unfenced && !replicas.contains(&id);
    let free = image.brokers().filter(|broker| is_free(broker.id, broker.state));
    let best = free.min_by_key(|broker| {
        let on_rack = replicas.iter().filter(|id| rack_of(id) == Some(&*broker.rack)).count();
        (on_rack, counts.get(&broker.id).copied().unwrap_or_default(), broker.id)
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
            set_config: [(MIN_ISR_KEY.to_owned(), MIN_IN_SYNC_DEFAULT.to_owned())].into(),
            ..AlterTopic::default()
        })
    })
}
