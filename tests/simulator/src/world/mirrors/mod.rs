//! A topic that is mirrored from a modelled Kafka cluster under all faults, with its operator and its local producers.

mod checks;
mod copier;
mod source;
mod standby;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::{HaltKind, MirrorEvent, MirrorState};
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::{CreateTopic, Request};
use quire_engine::mirror::promotion::{Obstacle, SourceLogBounds, TopicSurvey, check_promotion};
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::{BatchHeader, Record};
use quire_protocol::stream::Acks;
use quire_protocol::{BrokerId, CollectBTree, Offset, PartitionIndex, Timestamp, TopicPartition};
use quire_shard::{Event, PartitionHandle, ProduceReply, ProduceRequest, Task};
use tokio::sync::mpsc;

use super::clocks::START_TIMESTAMP;
use super::faults::Crash;
use super::{Process, SimEvent, World};
use crate::broker::{CallPurpose, Effect};
use crate::invariants::{Violation, read_frames};
use crate::rng::Rng;
use checks::CopyHistory;
use copier::Copier;
use source::{SourceLog, encode_batch};
use standby::Standby;

/// The seeds from this one on have a mirror, and few other clients.
pub const FIRST_MIRROR_SEED: u64 = 3 << 32;
/// The source of a mirror's seed with this bit serves restore points.
pub const STANDBY_SEED_BIT: u64 = 1 << 28;

const TOPIC: &str = "mirrored";
const SOURCE: &str = "kafka";
const TICK: Duration = Duration::from_millis(10);
/// The source keeps tombstones this much longer than it must, which covers the skew of correct clocks (ms).
const CLEANER_DELAY_MS: u64 = 300;
const LONG_RETENTION_MS: u64 = 3_600_000;
/// How long the source stands still before a planned promotion.
const QUIET_TIME: Duration = Duration::from_millis(300);
/// Local producers continue after the promotion until each partition has acknowledged this many batches.
const ACKNOWLEDGED_MIN: usize = 8;

#[derive(Debug)]
pub(super) struct Mirror {
    rng: Rng,
    partitions: Vec<MirroredPartition>,
    /// Set if the topic is compacted.
    delete_retention_ms: Option<u64>,
    has_trims: bool,
    has_unclean_election: bool,
    ending: Ending,
    /// When the source's producers stop, or the operator forces the promotion.
    ends_at: Time,
    /// The source's producers stay stopped after this request, because it can succeed before a later forced one arrives.
    has_requested_planned: bool,
    unreachable_until: Time,
    /// The result of the operator's last check for a planned promotion.
    obstacle: Option<Obstacle>,
    /// Set if the source serves restore points.
    standby: Option<Standby>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Standby,
    Planned,
    Forced,
}

#[derive(Debug)]
struct MirroredPartition {
    source: SourceLog,
    history: CopyHistory,
    copiers: BTreeMap<Process, Copier>,
    /// The end of each replica's checked frames.
    checked_to: BTreeMap<Process, Offset>,
    /// The values of local producers that await a reply.
    writes: Vec<(Bytes, mpsc::Receiver<ProduceReply>)>,
    /// The source's producer ids that local producers have used.
    used_ids: BTreeSet<i64>,
}

impl Mirror {
    /// Without `is_present` the mirror has no partitions.
    pub(super) fn new(seed: u64, is_present: bool) -> Mirror {
        let mut rng = Rng::new(seed ^ 0x3122_0e5d);
        let has_points = is_present && seed & STANDBY_SEED_BIT != 0;
        let partitions =
            (0..if is_present { rng.between(1, 2) + u64::from(has_points) } else { 0 }).map(|_| {
                let mut source = SourceLog::new(rng.split());
                (0..rng.below(3) * 30).for_each(|_| source.write());
                let (history, copiers, checked_to, writes, used_ids) = Default::default();
                MirroredPartition { source, history, copiers, checked_to, writes, used_ids }
            });
        let partitions = partitions.collect();
        let delete_retention_ms =
            rng.chance(500).then(|| if rng.chance(700) { rng.between(200, 2000) } else { LONG_RETENTION_MS });
        Mirror {
            partitions,
            delete_retention_ms,
            has_trims: rng.chance(500),
            has_unclean_election: delete_retention_ms.is_none() && rng.chance(400) && !has_points,
            ending: match has_points {
                true if rng.chance(800) => Ending::Forced,
                _ => [Ending::Standby, Ending::Planned, Ending::Planned, Ending::Forced, Ending::Forced]
                    [rng.below(5) as usize],
            },
            standby: has_points.then(Standby::default),
            ends_at: Time::ZERO + Duration::from_millis(rng.between(1500, 7000)),
            has_requested_planned: false,
            unreachable_until: Time::ZERO,
            obstacle: Some(Obstacle::Wait("the source is being written".into())),
            rng,
        }
    }

    fn run_source(&mut self, now: Time, has_faults: bool) {
        let (rng, wall) = (&mut self.rng, START_TIMESTAMP + now.since(Time::ZERO).as_millis() as i64);
        let is_written = now < self.ends_at
            || (has_faults && self.ending == Ending::Forced && !self.has_requested_planned);
        if has_faults && rng.chance(2) {
            self.unreachable_until = now + Duration::from_millis(rng.below(2000));
        }
        for MirroredPartition { source, .. } in &mut self.partitions {
            if rng.chance(300) {
                if is_written {
                    source.write();
                } else {
                    source.end_transaction();
                }
                source.high_watermark = source.end;
            }
            if has_faults && rng.chance(5) {
                source.change_leader(is_written && self.has_unclean_election && rng.chance(500));
            }
            // A deposed leader hides how old the backlog is, so it must not last for a large part of `delete.retention.ms`.
            let may_be_stale =
                has_faults && self.delete_retention_ms.is_none_or(|ms| ms == LONG_RETENTION_MS);
            source.has_stale_metadata =
                may_be_stale && rng.chance(if source.has_stale_metadata { 960 } else { 3 });
            if has_faults && self.has_trims && rng.chance(8) {
                source.trim(Offset(rng.between(source.start.0, source.end.0 + 10)));
            }
            if let Some(retention) =
                self.delete_retention_ms.filter(|_| (has_faults || is_written) && rng.chance(30))
            {
                source.compact(Timestamp(wall), Timestamp(wall + (retention + CLEANER_DELAY_MS) as i64));
            }
        }
        if self.standby.is_some() && self.rng.chance(400) {
            self.run_job(is_written);
        }
    }

    /// Creates the topic, or accepts its gaps.
    fn start_request(&self) -> MirrorRequest {
        let mut settings =
            vec![("min.insync.replicas", "2"), ("segment.bytes", "65536"), ("segment.ms", "1000")];
        let retention = self.delete_retention_ms.map(|ms| ms.to_string());
        if let Some(retention) = &retention {
            let policy = if self.has_trims { "compact,delete" } else { "compact" };
            settings.extend([
                ("cleanup.policy", policy),
                ("max.compaction.lag.ms", "500"),
                ("delete.retention.ms", retention),
            ]);
        }
        let topic = CreateTopic {
            name: TOPIC.to_owned(),
            partitions: self.partitions.len() as u32,
            replicas: Some(3),
            config: settings
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect_map(),
            ..CreateTopic::default()
        };
        MirrorRequest::Start(StartMirror {
            topic,
            source: SOURCE.into(),
            cluster_id: SOURCE.into(),
            topic_id: self.standby.as_ref().map(|_| standby::SOURCE_TOPIC),
            accepts_gaps: true,
            ..StartMirror::default()
        })
    }

    fn partition(&mut self, id: TopicPartition) -> &mut MirroredPartition {
        &mut self.partitions[id.partition.0 as usize]
    }
}

impl World {
    pub(super) fn run_mirror(&mut self) -> Result<(), Violation> {
        self.schedule.after(TICK, SimEvent::Mirror);
        self.mirror.run_source(self.schedule.now(), !self.is_healing);
        if self.mirror.rng.chance(100)
            && let Some(request) = self.operate_mirror()
        {
            self.submit(Request::Mirror(request));
        }
        self.note_truncations();
        self.follow_points();
        for partition in self.mirrored_partitions() {
            for id in Vec::from_iter(self.brokers.keys().copied()) {
                if self.running_broker(id).is_some_and(|running| !running.is_paused) {
                    self.run_copier(id, partition)?;
                    self.produce_to_mirror(id, partition)?;
                }
                if !self.is_healing && self.mirror.rng.chance(10) {
                    self.check_mirrored_read(id, partition)?;
                }
            }
        }
        Ok(())
    }

    /// The partitions that have a source, and had no unclean election here.
    pub(super) fn mirrored_partitions(&self) -> Vec<TopicPartition> {
        let Some(topic) = self.mirrored_topic() else { return Vec::new() };
        let ids = (0..self.mirror.partitions.len() as u32).map(|index| World::partition_id(topic.id, index));
        ids.filter(|id| !self.invariants.is_loss_accepted(*id)).collect()
    }

    /// Checks the frames that a replica has committed since the last call.
    pub(super) fn check_mirrored_frames(
        &mut self,
        broker: BrokerId,
        handle: &PartitionHandle,
    ) -> Result<(), Violation> {
        let (partition, reader) = (handle.id(), handle.reader());
        let topic = self.mirrored_topic().filter(|_| self.mirrored_partitions().contains(&partition));
        let Some(mirror) = topic.and_then(|topic| topic.mirror.clone()) else { return Ok(()) };
        if self.invariants.awaits_truncation(handle) {
            return Ok(());
        }
        let process = self.process_id(broker);
        let MirroredPartition { source, history, checked_to, .. } = self.mirror.partition(partition);
        let from =
            checked_to.insert(process, reader.high_watermark()).unwrap_or_default().max(reader.log_start());
        for (frame, bytes) in read_frames(broker, handle, from, reader.high_watermark())? {
            let checked = history.check_frame(
                source,
                (mirror.state, mirror.partition(partition.partition)),
                &frame,
                &bytes,
            );
            checked.map_err(|what| Violation::Mirror { broker, partition, what })?;
        }
        Ok(())
    }

    /// Checks that no intact replica is reset. Compaction, a log start beyond its committed records, and a truncation of all of them
    /// are reasons to reset one.
    pub(super) fn check_mirrored_reset(
        &mut self,
        broker: BrokerId,
        partition: TopicPartition,
        task: &Task,
    ) -> Result<(), Violation> {
        let is_needed =
            |it: PartitionHandle| it.reader().high_watermark() <= self.invariants.max_log_start(partition);
        if matches!(task, Task::Job(job) if job.is_reset())
            && self.mirrored_partitions().contains(&partition)
            && !self.partition_handle(broker, partition).is_none_or(is_needed)
            && !self.is_compacted(partition)
            && self
                .truncated_offsets(partition)
                .is_none_or(|it| it.start > self.invariants.max_log_start(partition))
            && !self.may_be_damaged(broker)
            && !self.brokers.get_mut(&broker).expect("it has a replica").has_lost_data()
        {
            return Err(Violation::Mirror {
                broker,
                partition,
                what: "an intact replica is reset".to_owned(),
            });
        }
        Ok(())
    }

    /// A standby must be ready for a planned promotion. Any other mirror must be promoted, and accept records.
    pub(super) fn why_mirror_is_not_healed(&self) -> Option<String> {
        if !self.options.has_mirror
            || self.mirrored_partitions().into_iter().any(|id| self.needs_unclean_election(id))
        {
            return None;
        }
        let (Mirror { partitions, ending, obstacle, .. }, mirror) =
            (&self.mirror, self.mirrored_topic().and_then(|it| it.mirror.clone()));
        let is_healed = match mirror.as_ref().map(|mirror| mirror.state) {
            Some(MirrorState::Copying) => {
                let has_point = mirror.as_ref().is_some_and(|it| it.copied_point().is_some());
                *ending == Ending::Standby
                    && obstacle.is_none()
                    && (has_point || self.mirror.standby.is_none())
            }
            _ => partitions.iter().all(|it| it.history.acknowledged.len() >= ACKNOWLEDGED_MIN),
        };
        (!is_healed).then(|| format!("the mirror does not end as {ending:?}: {obstacle:?}, {mirror:?}"))
    }

    pub(super) fn check_mirror_healed(&mut self) -> Result<(), Violation> {
        let Some(mirror) = self.mirrored_topic().and_then(|topic| topic.mirror.clone()) else {
            return Ok(());
        };
        self.follow_points();
        for partition in self.mirrored_partitions() {
            let Some(known) = self
                .image()
                .partition(partition)
                .filter(|_| !self.needs_unclean_election(partition))
                .cloned()
            else {
                continue;
            };
            known.replicas.iter().try_for_each(|id| self.check_mirrored_read(*id, partition))?;
            let (MirroredPartition { source, history, .. }, stored) =
                (self.mirror.partition(partition), mirror.partition(known.index));
            if !mirror.is_forced
                && (history.has_diverged(source)
                    || stored.promotion_offset.is_some_and(|at| at != source.end))
            {
                let what =
                    format!("the copy passes as equal to a source that ends at {}: {stored:?}", source.end);
                return Err(Violation::Mirror { broker: known.replicas[0], partition, what });
            }
            let gaps = |kind| stored.gaps.iter().filter(|gap| gap.kind == kind).count() as u64;
            self.coverage.trimmed_gaps += gaps(HaltKind::Trimmed);
            self.coverage.compacted_gaps += gaps(HaltKind::Compacted);
            self.coverage.diverged_copies +=
                u64::from(stored.halt.as_ref().is_some_and(|it| it.kind == HaltKind::Diverged));
            self.coverage.aborted_by_promotion += stored.aborted.len() as u64;
        }
        self.coverage.planned_promotions =
            u64::from(mirror.state == MirrorState::Writable && !mirror.is_forced);
        self.coverage.forced_promotions =
            u64::from(mirror.state == MirrorState::Writable && mirror.is_forced);
        Ok(())
    }

    fn mirrored_topic(&self) -> Option<Arc<Topic>> {
        self.options.has_mirror.then(|| self.image().topic_named(TOPIC).cloned())?
    }

    fn check_mirrored_read(&mut self, broker: BrokerId, partition: TopicPartition) -> Result<(), Violation> {
        let handle = self
            .partition_handle(broker, partition)
            .filter(|it| it.holes().offsets.is_empty() && it.state().error().is_none());
        let Some((topic, handle)) = self.mirrored_topic().zip(handle) else { return Ok(()) };
        if self.invariants.awaits_truncation(&handle) {
            return Ok(());
        }
        let known = self.running_broker(broker).and_then(|it| it.image().topic(topic.id)?.mirror.clone());
        let knows_point = known.is_some_and(|mirror| mirror.copied_point().is_some());
        let Mirror { partitions, standby, .. } = &mut self.mirror;
        let MirroredPartition { source, history, .. } = &partitions[partition.partition.0 as usize];
        let mut standby = standby.iter_mut();
        let checked = history.check_read(source, &topic, &handle);
        let checked = checked
            .and_then(|()| standby.try_for_each(|it| it.check_read(source, (&topic, knows_point), &handle)));
        checked.map_err(|what| Violation::Mirror { broker, partition, what })
    }

    /// Returns the operator's next request.
    fn operate_mirror(&mut self) -> Option<MirrorRequest> {
        let Some(topic) = self.mirrored_topic() else { return Some(self.mirror.start_request()) };
        let (mirror, now) = (topic.active_mirror()?, self.schedule.now());
        let is_stuck = mirror.halts().any(|(_, halt)| !halt.message.contains("--accept-gap"));
        let is_impatient =
            mirror.state == MirrorState::Promoting && !self.is_healing && self.mirror.rng.chance(100);
        if is_stuck || is_impatient {
            self.mirror.ending = Ending::Forced;
        }
        if self.mirror.ending == Ending::Forced
            && (now >= self.mirror.ends_at || self.has_follower_ahead(&topic))
        {
            return Some(MirrorRequest::Promote {
                topics: vec![(topic.id, Vec::new())],
                is_forced: true,
                keeps_all: false,
            });
        }
        let checked = (now >= self.mirror.ends_at + QUIET_TIME).then(|| self.check_planned_promotion(&topic));
        if let Some(checked) = &checked {
            self.mirror.obstacle = checked.clone().err();
        }
        match checked.and_then(Result::ok).filter(|_| self.mirror.ending == Ending::Planned) {
            Some(ends) => {
                self.mirror.has_requested_planned = true;
                Some(MirrorRequest::Promote {
                    topics: vec![(topic.id, ends)],
                    is_forced: false,
                    keeps_all: false,
                })
            }
            None => mirror.halts().next().map(|_| self.mirror.start_request()),
        }
    }

    /// Whether an in-sync replica has a longer log than its new leader, which is the hardest moment for a promotion.
    fn has_follower_ahead(&self, topic: &Topic) -> bool {
        topic.partitions.iter().any(|known| {
            let end = |id| {
                Some(
                    self.partition_handle(id, World::partition_id(topic.id, known.index.0))?
                        .reader()
                        .end_offset(),
                )
            };
            known.leader.and_then(end).is_some_and(|led| known.in_sync.iter().any(|id| end(*id) > Some(led)))
        })
    }

    fn check_planned_promotion(&mut self, topic: &Topic) -> Result<Vec<(PartitionIndex, Offset)>, Obstacle> {
        let (mut survey, mut copies) =
            (TopicSurvey { cluster_id: SOURCE.to_owned(), ..TopicSurvey::default() }, Vec::new());
        survey.settings =
            topic.mirror.iter().flat_map(|it| &it.tracking).flat_map(|it| it.settings.clone()).collect_map();
        for known in &topic.partitions {
            let leader =
                known.leader.filter(|id| self.running_broker(*id).is_some_and(|running| !running.is_paused));
            let leader = leader.map(|id| (self.process_id(id), self.read_clocks(id)));
            let MirroredPartition { source, copiers, .. } = &self.mirror.partitions[known.index.0 as usize];
            let copy = leader.and_then(|(process, now)| Some(copiers.get(&process)?.describe(now, topic)));
            // A marker that was lost in an accepted gap leaves its transaction open.
            let mut gaps = topic.mirror.iter().flat_map(|mirror| &mirror.partition(known.index).gaps);
            if copy
                .as_ref()
                .is_some_and(|it| it.open_transactions > 0 && it.progress.copied_to == source.last_stable())
                && gaps.any(|gap| gap.kind == HaltKind::Compacted)
            {
                self.mirror.ending = Ending::Forced;
            }
            survey.logs.push(Ok(SourceLogBounds {
                start: source.start,
                last_stable: source.last_stable(),
                end: source.end,
            }));
            copies.push(
                copy.filter(|it| it.progress.leader_epoch == known.leader_epoch)
                    .ok_or_else(|| "no leader".to_owned()),
            );
        }
        check_promotion(topic, &survey, &survey, &copies)
    }

    /// Keeps a copier for the broker's leadership, and lets it take a step.
    fn run_copier(&mut self, broker: BrokerId, partition: TopicPartition) -> Result<(), Violation> {
        if self.mirrored_topic().is_some_and(|topic| topic.mirror_state() != MirrorState::Copying) {
            let epoch = self.image().partition(partition).expect("it is never deleted").leader_epoch;
            self.mirror.partition(partition).history.promoted_in.get_or_insert(epoch);
        }
        let (process, image) =
            (self.process_id(broker), Arc::clone(self.running_broker(broker).expect("it is awake").image()));
        let epoch = image.partition(partition).map(|known| known.leader_epoch);
        let handle = self
            .partition_handle(broker, partition)
            .filter(|it| it.role().is_leading && Some(it.leader_epoch()) == epoch);
        let copier = self
            .mirror
            .partition(partition)
            .copiers
            .remove(&process)
            .filter(|it| Some(it.leader_epoch) == epoch);
        let topic = image.topic(partition.topic).filter(|topic| topic.active_mirror().is_some());
        let Some((topic, handle)) = topic.zip(handle) else { return Ok(()) };
        let now = self.read_clocks(broker);
        let mut copier =
            copier.unwrap_or_else(|| Copier::new(now, topic, handle.clone(), self.mirror.rng.split()));
        let is_reachable = now.time >= self.mirror.unreachable_until;
        let MirroredPartition { source, history, copiers, .. } = self.mirror.partition(partition);
        copier.poll(now, topic, is_reachable.then_some(&mut *source));
        let (events, report) = (std::mem::take(&mut copier.events), copier.report.take());
        if let Some(MirrorEvent::Halted(halt)) = &report {
            let may_be_late =
                now.time.since(Time::ZERO) >= topic.config.delete_retention || self.coverage.clock_jumps > 0;
            history.check_halt(source, halt, &handle, may_be_late).map_err(|what| Violation::Mirror {
                broker,
                partition,
                what,
            })?;
        }
        let is_promoted = matches!(report, Some(MirrorEvent::Promoted(_) | MirrorEvent::Truncated(_)));
        let request = report.map(|event| copier.request_for(event));
        copiers.insert(process, copier);
        self.invariants.on_trim(partition, source.start);
        self.with_broker(broker, |running, effects| {
            effects.extend((!events.is_empty()).then_some(Effect::Round));
            running.events.extend(events);
            request.into_iter().for_each(|request| {
                running.call_controller(CallPurpose::Mirror(partition), request, effects)
            });
        })?;
        // The next leader must agree with the truncation and the promotion offset.
        if is_promoted && !self.is_healing && self.mirror.rng.chance(200) {
            self.crash(broker, Crash::Kill);
        }
        Ok(())
    }

    /// Writes to a leader in any state of the mirror, with the producer id and the sequences of a copied batch.
    fn produce_to_mirror(&mut self, broker: BrokerId, partition: TopicPartition) -> Result<(), Violation> {
        let handle = self
            .partition_handle(broker, partition)
            .filter(|it| it.role().is_leading && self.mirror.rng.chance(80));
        let Some(handle) = handle else { return Ok(()) };
        let is_writable = self.mirrored_topic().is_some_and(|topic| topic.active_mirror().is_none());
        let MirroredPartition { source, history, writes, used_ids, .. } = self.mirror.partition(partition);
        writes.retain_mut(|(value, replies)| {
            let reply = replies.try_recv();
            history.acknowledged.extend(reply.iter().flatten().map(|ack| (ack.base_offset, value.clone())));
            matches!(reply, Err(mpsc::error::TryRecvError::Empty))
        });
        if self.is_healing && history.acknowledged.len() >= ACKNOWLEDGED_MIN {
            return Ok(());
        }
        let copied = source.batches.iter().map(|it| &it.header).rfind(|it| {
            it.base_sequence >= 0
                && !used_ids.contains(&it.producer_id)
                && history.copied.iter().any(|to| to.contains(&it.base_offset))
        });
        used_ids.extend(copied.filter(|_| is_writable).map(|it| it.producer_id));
        let value = Bytes::from(format!("{broker} at step {}", self.coverage.steps));
        let records = Vec::from_iter((0..copied.map_or(1, |it| it.record_count)).map(|at| Record {
            key: Some([&value[..], &[at as u8]].concat().into()),
            value: Some(value.clone()),
            ..Record::default()
        }));
        let batch = encode_batch(
            &records,
            copied.map(|it| (it.producer_id as u64, it.base_sequence as u32)),
            Timestamp(1),
        );
        let (reply, replies) = mpsc::channel(2);
        writes.push((value, replies));
        let request = ProduceRequest {
            header: BatchHeader::check(&batch).expect("it was just built"),
            batch,
            leader_epoch: handle.leader_epoch(),
            acks: Acks::All,
            unknown_producer: UnknownProducerPolicy::Append,
            condition: None,
            enlisted: None,
            permit: Default::default(),
            reply: reply.into(),
        };
        self.with_broker(broker, |running, effects| {
            running.events.push(Event::Produce(partition, request));
            effects.push(Effect::Round);
        })
    }
}
