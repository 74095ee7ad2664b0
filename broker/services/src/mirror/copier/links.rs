//! Schedules the rounds of requests on the connection to each source broker.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use quire_engine::Time;
use quire_engine::mirror::{CopyStep, SourceAnswer};
use quire_host::clock::{Clock, Now};
use quire_node::mirror_source::{Connection, FetchLimits, SourceMetadata};
use quire_protocol::{CollectBTree, Timestamp, TopicPartition};
use quire_shard::Permit;

use super::partition::{LedPartition, RunningStep};
use super::round::{LONG_FETCH_WAIT, Round, RoundResult, SourceBroker};
use super::{Copier, Event, TICK, letter_origins};

/// The records of one fetch, and of the fetches from all brokers of a source together (bytes).
const FETCH_BYTES_MAX: usize = 8 << 20;
const ALL_FETCHES_BYTES_MAX: usize = 24 << 20;
const HALVINGS_MAX: u32 = 8;
/// How long an idle fetch waits at the source.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// The shortest interval between rounds once the copy has caught up. Each round costs a sync on every replica.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Names a connection. Partitions that are behind and receive nothing get a second one, so that the records of others do not end
/// their fetches early.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId {
    broker: SourceBroker,
    is_for_stalled: bool,
}

/// The partitions that one source broker leads, and the connection to it.
#[derive(Default)]
pub(super) struct Link {
    members: Vec<TopicPartition>,
    /// `None` during a round, and after an error.
    connection: Option<Connection>,
    is_asking: bool,
    /// The writes of the last round. The next round waits for them, but a stuck partition delays it only until `writes_due`.
    writes: BTreeSet<TopicPartition>,
    writes_due: Time,
    next_round_at: Time,
    /// How often the fetch size is halved. Kafka discards a response that exceeds a quota, so a large one might never pass.
    halvings: u32,
}

pub(super) struct FinishedRound {
    link_id: LinkId,
    step: RunningStep,
    asked_at: Timestamp,
    /// In the order of the answers.
    partitions: Vec<TopicPartition>,
    result: Result<RoundResult, String>,
    permit: Permit,
}

impl Copier {
    pub(super) fn on_source_metadata(&mut self, now: Now, metadata: &SourceMetadata) {
        self.links.values_mut().for_each(|link| link.members.clear());
        for (id, partition) in self.partitions.iter_mut().filter(|(_, it)| it.local.is_copying()) {
            partition.on_source_metadata(now, metadata);
            partition.check_for_stall(now);
            if let Some(link_id) = link_of(partition) {
                self.links.entry(link_id).or_default().members.push(*id);
            }
        }
        self.start_all_rounds(now);
    }

    pub(super) fn start_all_rounds(&mut self, now: Now) {
        self.links.retain(|_, link| {
            link.is_asking || link.members.iter().any(|id| self.partitions.contains_key(id))
        });
        for link_id in Vec::from_iter(self.links.keys().cloned()) {
            self.start_round(now, link_id);
        }
    }

    pub(super) fn on_round(&mut self, now: Now, round: FinishedRound) {
        let FinishedRound { link_id, step, asked_at, partitions, result, permit } = round;
        let link = self.links.get_mut(&link_id).expect("a link stays during its round");
        (link.is_asking, link.writes_due) = (false, now.time + TICK);
        let answers = match result {
            Ok(RoundResult { connection, answers, is_throttled, bytes, has_more }) => {
                link.connection = Some(connection);
                link.halvings = match is_throttled && bytes == 0 {
                    true => (link.halvings + 1).min(HALVINGS_MAX),
                    false => link.halvings.saturating_sub(1),
                };
                if has_more {
                    link.next_round_at = now.time;
                }
                if let Some(rate) = &mut self.rate {
                    let ticket = rate.charge(now.time, bytes as u64);
                    link.next_round_at = link.next_round_at.max(now.time + rate.delay(now.time, ticket));
                }
                answers
            }
            Err(error) => vec![Some(SourceAnswer::Failed(error)); partitions.len()],
        };
        let writes = Vec::from_iter(partitions.into_iter().zip(answers).filter_map(|(id, answer)| {
            let partition = self.partitions.get_mut(&id)?;
            let context = partition.finish(step).then(|| partition.local.context(now))?;
            Some((id, partition.copy.on_answer(&context, asked_at, answer?)?))
        }));
        link.writes = writes.iter().map(|(id, _)| *id).collect_set();
        writes.into_iter().for_each(|(id, write)| self.start_write(id, write, permit.clone()));
        self.start_round(now, link_id);
    }

    pub(super) fn on_written(&mut self, now: Now, id: TopicPartition) {
        let Some(link_id) = self.partitions.get(&id).and_then(link_of) else { return };
        if self.links.get_mut(&link_id).is_some_and(|link| link.writes.remove(&id) && link.writes.is_empty())
        {
            self.start_round(now, link_id);
        }
    }

    fn start_round(&mut self, now: Now, link_id: LinkId) {
        let step = RunningStep::Query(self.next_number());
        let mut limits = self.fetch_limits();
        let (Some(link), Some(source)) = (self.links.get_mut(&link_id), self.source.clone()) else { return };
        if link.is_asking || (!link.writes.is_empty() && now.time < link.writes_due) {
            return;
        }
        limits.bytes_max = (limits.bytes_max >> link.halvings).max(1);
        if link_id.is_for_stalled {
            limits.wait = LONG_FETCH_WAIT;
        }
        let mut round = Round::default();
        let mut asked = <[Vec<_>; 3]>::default();
        for id in &link.members {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            if let (Some(CopyStep::Ask(query)), Some((_, at_source))) =
                (partition.next_step(now), &partition.leader)
            {
                asked[round.push(at_source.clone(), query)].push(*id);
                partition.running = Some(step);
            } else if partition.running.is_some() {
                // This partition will soon need a round of its own.
                limits.wait = ROUND_INTERVAL_MIN;
            }
        }
        let partitions = asked.concat();
        if partitions.is_empty() {
            return;
        }
        let connection = link.connection.take();
        let delay = link.next_round_at.since(now.time);
        (link.is_asking, link.next_round_at) = (true, now.time + delay + ROUND_INTERVAL_MIN);
        let clock = self.mirrors.clock.clone();
        let memory = self.memory.clone();
        let metadata = self.mirrors.cluster.metadata.clone();
        self.tasks.spawn(
            async move {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let asked_at = clock.now().timestamp;
                let asking = async {
                    let connection = match connection {
                        Some(connection) => connection,
                        None => link_id.broker.connect(&source).await?,
                    };
                    let mut result =
                        round.run(connection, limits).await.map_err(|error| error.to_string())?;
                    let copied = letter_origins::copy(&metadata, &partitions, &mut result).await;
                    copied.map(|()| result).map_err(|error| error.to_string())
                };
                let result = asking.await;
                // Reserved after the fetch, because an idle fetch would hold memory while it waits.
                let permit = memory.reserve(result.as_ref().map_or(0, |result| result.bytes)).await.into();
                Event::Round(Box::new(FinishedRound { link_id, step, asked_at, partitions, result, permit }))
            }
            .boxed(),
        );
    }

    fn fetch_limits(&self) -> FetchLimits {
        // Under a configured rate, a round carries the records of half a second.
        let rate = self.source.as_ref().and_then(|source| source.settings().bytes_per_second);
        let total = (rate.unwrap_or(u64::MAX) / 2).min(ALL_FETCHES_BYTES_MAX as u64) as usize;
        let bytes_max = (total / self.links.len().max(1)).clamp(2, FETCH_BYTES_MAX);
        FetchLimits { wait: FETCH_WAIT, bytes_max, partition_bytes_max: bytes_max / 2 }
    }
}

fn link_of(partition: &LedPartition) -> Option<LinkId> {
    Some(LinkId { broker: partition.leader.as_ref()?.0.clone(), is_for_stalled: partition.is_stalled })
}
