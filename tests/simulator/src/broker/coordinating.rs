//! The coordinators of a broker process: one per replica of an internal topic.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::coordination::{Rejection, RequestId};
use quire_engine::group::coordinator::{GroupMachine, Notice};
use quire_engine::group::{GroupSettings, Groups, Request};
use quire_host::clock::Now;
use quire_protocol::{BrokerId, LeaderEpoch, OFFSETS_TOPIC, TopicPartition};
use quire_shard::Event;

use super::super::coordinator::{Output, Report, SimCoordinator, SimMachine};
use super::super::group_log::partition_of;
use super::{Effect, Replica, RunningBroker};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The coordinators of one internal topic, by partition.
pub(super) type Coordinators<M> = BTreeMap<TopicPartition, SimCoordinator<M>>;

/// Turns the report of a partition's coordinator into an effect.
type Translate<M> = fn(TopicPartition, Report<M>) -> Option<Effect>;

impl RunningBroker {
    /// Queues a request for the group's coordinator, or rejects it.
    pub fn on_group_request(
        &mut self,
        id: RequestId,
        group: &str,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let led = self.led_partition(OFFSETS_TOPIC, group);
        effects.push(match enqueue(&mut self.coordinators, led, id, request) {
            Ok(()) => Effect::Coordinate,
            Err(rejection) => Effect::GroupResponse(id, Err(rejection.into())),
        });
    }

    /// The partition and the coordinator of a group or transactional id, by this broker's metadata.
    pub fn locate_coordinator(&self, topic: &str, key: &str) -> Option<(TopicPartition, BrokerId)> {
        let topic = self.image().topic_named(topic)?;
        let id = TopicPartition { topic: topic.id, partition: partition_of(key, topic.partitions.len()) };
        Some((id, self.image().partition(id)?.leader?))
    }

    /// The partition of a group or transactional id, if this broker is its coordinator.
    pub fn led_partition(&self, topic: &str, key: &str) -> Option<TopicPartition> {
        self.locate_coordinator(topic, key).filter(|(_, leader)| *leader == self.id).map(|(id, _)| id)
    }

    /// The groups of a partition, if its coordinator is active here in this leader epoch.
    pub fn active_groups(&self, id: TopicPartition, epoch: LeaderEpoch) -> Option<&Groups> {
        Some(self.coordinators.get(&id)?.active_in(epoch)?.groups())
    }

    pub fn coordinates_transactions(&self, id: TopicPartition, epoch: LeaderEpoch) -> bool {
        self.transactions.coordinators.get(&id).is_some_and(|it| it.active_in(epoch).is_some())
    }

    /// Whether a coordinator has pending input.
    pub fn has_coordinator_input(&self) -> bool {
        self.has_input(&self.coordinators) || self.has_input(&self.transactions.coordinators)
    }

    fn has_input<M: SimMachine>(&self, coordinators: &Coordinators<M>) -> bool {
        let Some(topic) = self.image().topic_named(M::TOPIC).map(|topic| topic.id) else { return false };
        let is_over = coordinators.keys().any(|id| !self.held.contains_key(id));
        let mut own = self.held.iter().filter(|(id, held)| id.topic == topic && held.shared.is_open());
        is_over
            || own.any(|(id, Replica { handle, .. })| {
                coordinators.get(id).is_none_or(|coordinator| coordinator.has_input(handle.leadership()))
            })
    }

    /// Runs every group coordinator. Returns their earliest deadline.
    pub fn run_group_coordinators(&mut self, now: Now, effects: &mut Vec<Effect>) -> Option<Time> {
        let settings = GroupSettings {
            heartbeat_interval: HEARTBEAT_INTERVAL,
            offsets_retention: self.offsets_retention,
            ..GroupSettings::default()
        };
        let mut coordinators = std::mem::take(&mut self.coordinators);
        let deadline = self.run_coordinators(now, &mut coordinators, &settings, group_effect, effects);
        self.coordinators = coordinators;
        deadline
    }

    pub(super) fn run_coordinators<M: SimMachine>(
        &mut self,
        now: Now,
        coordinators: &mut Coordinators<M>,
        settings: &M::Settings,
        translate: Translate<M>,
        effects: &mut Vec<Effect>,
    ) -> Option<Time> {
        let topic = self.image().topic_named(M::TOPIC)?.id;
        let mut deadline = None;
        let over: Vec<TopicPartition> =
            coordinators.keys().copied().filter(|id| !self.held.contains_key(id)).collect();
        for id in over {
            let outputs = coordinators.remove(&id).expect("just listed").fail_pending(now);
            self.execute_outputs(id, outputs, translate, effects);
        }
        let own: Vec<TopicPartition> = self.held.keys().copied().filter(|id| id.topic == topic).collect();
        for id in own {
            let Some(handle) = self.partition(id) else { continue };
            let seed = self.directory ^ self.incarnation ^ u64::from(id.partition.0);
            let coordinator =
                coordinators.entry(id).or_insert_with(|| SimCoordinator::new(settings.clone(), seed));
            let outputs = coordinator.run(now, &handle, &self.topics);
            deadline = deadline.into_iter().chain(coordinator.deadline(now.time)).min();
            self.execute_outputs(id, outputs, translate, effects);
        }
        deadline
    }

    fn execute_outputs<M: SimMachine>(
        &mut self,
        partition: TopicPartition,
        outputs: Vec<Output<M>>,
        translate: Translate<M>,
        effects: &mut Vec<Effect>,
    ) {
        for output in outputs {
            match output {
                Output::Append(request) => self.events.push(Event::Produce(partition, request)),
                Output::Damaged(error) => self.events.push(Event::ReadFailed { partition, error }),
                Output::Report(report) => effects.extend(translate(partition, report)),
            }
        }
        if !self.events.is_empty() {
            effects.push(Effect::Round);
        }
    }
}

/// Queues a request for the coordinator of a partition that the broker leads.
pub(super) fn enqueue<M: SimMachine>(
    coordinators: &mut Coordinators<M>,
    led: Option<TopicPartition>,
    id: RequestId,
    request: M::Request,
) -> Result<(), Rejection> {
    let led = led.ok_or(Rejection::NotCoordinator)?;
    coordinators.get_mut(&led).ok_or(Rejection::Loading)?.enqueue(id, request);
    Ok(())
}

fn group_effect(partition: TopicPartition, report: Report<GroupMachine>) -> Option<Effect> {
    match report {
        Report::Respond(id, answer) => Some(Effect::GroupResponse(id, answer)),
        Report::Notice(Notice::Removed { .. }) => Some(Effect::MemberRemoved),
        Report::Notice(_) => None,
        Report::Loaded(epoch) => Some(Effect::Coordinates(partition, epoch)),
        Report::Differs => Some(Effect::GroupsDiffer(partition)),
    }
}
