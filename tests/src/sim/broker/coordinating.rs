//! The group coordinators of a broker process: one per replica of the offsets topic.

use std::sync::Arc;
use std::time::Duration;

use quire_broker::simulation::{Event, Now};
use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::group::{CoordinatorError, GroupSettings, Request};
use quire_protocol::{OFFSETS_TOPIC, TopicPartition};

use super::super::coordinator::{Output, SimCoordinator};
use super::super::group_log::partition_of;
use super::{Effect, Replica, RunningBroker};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

impl RunningBroker {
    /// Queues a request for the group's coordinator, or rejects it.
    pub fn on_group_request(
        &mut self,
        id: RequestId,
        group: &str,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let mut refuse = |refusal| effects.push(Effect::GroupResponse(id, Err(refusal)));
        let image = self.metadata.image();
        let Some(topic) = image.topic_named(OFFSETS_TOPIC) else {
            return refuse(CoordinatorError::NotCoordinator);
        };
        let partition = partition_of(group, topic.partitions.len());
        let place = TopicPartition { topic: topic.id, partition };
        if image.partition(place).is_none_or(|known| known.leader != Some(self.id)) {
            return refuse(CoordinatorError::NotCoordinator);
        }
        let Some(coordinator) = self.coordinators.get_mut(&place) else {
            return refuse(CoordinatorError::Loading);
        };
        coordinator.enqueue(id, request);
        effects.push(Effect::Coordinate);
    }

    /// Whether a coordinator has pending input.
    pub fn has_coordinator_input(&self) -> bool {
        let Some(topic) = self.metadata.image().topic_named(OFFSETS_TOPIC).map(|topic| topic.id) else {
            return false;
        };
        let is_over = self.coordinators.keys().any(|id| !self.held.contains_key(id));
        let mut own = self.held.iter().filter(|(id, held)| id.topic == topic && held.shared.is_open());
        is_over
            || own.any(|(id, Replica { handle, .. })| {
                self.coordinators.get(id).is_none_or(|coordinator| coordinator.has_input(handle.leadership()))
            })
    }

    /// Runs every coordinator. Returns their earliest deadline.
    pub fn run_coordinators(&mut self, now: Now, effects: &mut Vec<Effect>) -> Option<Time> {
        let image = Arc::clone(self.metadata.image());
        let topic = image.topic_named(OFFSETS_TOPIC)?.id;
        let mut deadline = None;
        let over: Vec<TopicPartition> =
            self.coordinators.keys().copied().filter(|id| !self.held.contains_key(id)).collect();
        for id in over {
            let outputs = self.coordinators.remove(&id).expect("just listed").fail_pending(now);
            self.execute_outputs(id, outputs, effects);
        }
        let own: Vec<TopicPartition> = self.held.keys().copied().filter(|id| id.topic == topic).collect();
        for id in own {
            let Some(handle) = self.partition(id) else { continue };
            let seed = self.directory ^ self.incarnation ^ u64::from(id.partition.0);
            let settings = || GroupSettings {
                heartbeat_interval: HEARTBEAT_INTERVAL,
                offsets_retention: self.offsets_retention,
                ..GroupSettings::default()
            };
            let coordinator =
                self.coordinators.entry(id).or_insert_with(|| SimCoordinator::new(settings(), seed));
            let outputs = coordinator.run(now, &handle, &self.topics);
            deadline = deadline.into_iter().chain(coordinator.deadline(now.time)).min();
            self.execute_outputs(id, outputs, effects);
        }
        deadline
    }

    fn execute_outputs(
        &mut self,
        partition: TopicPartition,
        outputs: Vec<Output>,
        effects: &mut Vec<Effect>,
    ) {
        for output in outputs {
            match output {
                Output::Append(request) => self.events.push(Event::Produce(partition, request)),
                Output::Damaged(what) => self.events.push(Event::Damaged { partition, what }),
                Output::Respond(id, answer) => effects.push(Effect::GroupResponse(id, answer)),
                Output::Removed => effects.push(Effect::MemberRemoved),
                Output::Differs => effects.push(Effect::GroupsDiffer(partition)),
                Output::Loaded(epoch) => effects.push(Effect::Coordinates(partition, epoch)),
            }
        }
        if !self.events.is_empty() {
            effects.push(Effect::Round);
        }
    }
}
