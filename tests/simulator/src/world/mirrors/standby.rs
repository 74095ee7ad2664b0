//! A source that serves restore points, its exactly-once job, and the standby's controller that runs the product's tracker.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::{Image, Request};
use quire_engine::restore_point::{CopiedEnd, PlannedPoints, PointTracker};
use quire_protocol::cut::{CutOffset, GroupCut, Participants, SourcePoint, TransactionLinks};
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{BrokerId, CollectBTree, Offset, Timestamp, TopicId, TopicPartition};
use quire_shard::PartitionHandle;

use super::source::{JOB_PRODUCER, SourceBatch, SourceLog, last_offsets};
use super::{Mirror, SOURCE, World};
use crate::committed_view::CommittedView;
use crate::network::Node;

/// The topic's id at the source.
pub(super) const SOURCE_TOPIC: TopicId = TopicId([7; 16]);
const GROUP: &str = "job";
/// A proposal without an effect is given up after this time, and may still take effect.
const PROPOSAL_TIME_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Standby {
    /// The inputs that the job has committed, and the steps that it has taken of the next: a batch and then a marker for each partition.
    committed: u64,
    steps: usize,
    term: Option<(Option<Node>, PointTracker)>,
    /// A point on its way, with its arrival, and the metadata and the time of its request.
    requested: Option<(Time, Arc<Image>, Time, SourcePoint)>,
    proposed: Option<(Time, PlannedPoints)>,
    /// The job's position in this cluster's group coordinator, and when the topic became writable.
    position: u64,
    promoted_position: Option<u64>,
    /// The most inputs whose output a committed reader has seen here.
    seen: u64,
}

impl Mirror {
    /// Lets the job take a step. It ends its transaction even if the source is no longer written.
    pub(super) fn run_job(&mut self, is_written: bool) {
        let Some(job) = self.standby.as_mut().filter(|job| is_written || job.steps > 0) else { return };
        let count = self.partitions.len();
        let source = &mut self.partitions[job.steps % count].source;
        match job.steps < count {
            true => source.write_for_job(job.committed),
            false => source.write_marker(JOB_PRODUCER as i64, TransactionOutcome::Commit),
        }
        source.high_watermark = source.end;
        job.steps = (job.steps + 1) % (2 * count);
        job.committed += u64::from(job.steps == 0);
    }

    /// Returns a point, unless the job has only some of its markers. The job's position is the metadata of its offset.
    fn take_point(&self, job: &Standby) -> Option<SourcePoint> {
        let mut point = SourcePoint::default();
        for (index, partition) in (0..).zip(&self.partitions) {
            point
                .notes
                .cut
                .partitions
                .insert(World::partition_id(SOURCE_TOPIC, index), partition.source.cut());
        }
        // Like Kafka Streams, the job has processed the records that the source has deleted.
        let offset = self.partitions[0].source.start;
        let position =
            CutOffset { offset, metadata: job.committed.to_string().into(), ..CutOffset::default() };
        let offsets = [(World::partition_id(SOURCE_TOPIC, 0), position)].collect_map();
        point.notes.cut.groups.insert(GROUP.into(), GroupCut { offsets, ..GroupCut::default() });
        let link =
            Participants { topics: [SOURCE_TOPIC].collect_set(), groups: [GROUP.into()].collect_set() };
        point.notes.links.push(TransactionLinks { committed: vec![link], ..TransactionLinks::default() });
        (job.steps <= self.partitions.len()).then_some(point)
    }
}

impl Standby {
    /// Checks a replica's committed read. After a promotion that went back, it must have the output of exactly the inputs before the job's
    /// position, and no key may be older than at the restore point.
    pub(super) fn check_read(
        &mut self,
        source: &SourceLog,
        (topic, knows_point): (&Topic, bool),
        handle: &PartitionHandle,
    ) -> Result<(), String> {
        let (reader, index) = (handle.reader(), handle.id().partition);
        let mirror = topic.mirror.as_ref().expect("a topic keeps its mirror");
        let Ok(view) = CommittedView::read(reader, reader.log_start()) else { return Ok(()) };
        let input_of = |key: &[u8]| str::from_utf8(key.strip_prefix(b"job ")?).ok()?.parse::<u64>().ok();
        let inputs = Vec::from_iter(view.records.iter().filter_map(|it| input_of(it.key.as_ref()?)));
        if knows_point {
            self.seen = inputs.iter().map(|input| input + 1).fold(self.seen, u64::max);
        }
        let stored = mirror.partition(index);
        let is_complete = stored.promotion_offset.is_some_and(|at| at <= reader.last_stable_offset());
        let promoted = mirror.copied_point().zip(self.promoted_position);
        let Some((point, position)) =
            promoted.filter(|_| is_complete && handle.mirror_state() == MirrorState::Writable)
        else {
            return Ok(());
        };
        if let Some(input) =
            inputs.iter().copied().chain(self.seen.checked_sub(1)).find(|input| *input >= position)
        {
            return Err(format!(
                "the job continues at input {position}, and a committed read has had the output of {input}"
            ));
        }
        let end = point.partition(index).end;
        let is_decided =
            |it: &&SourceBatch| it.offsets().end <= end && it.ended.is_none_or(|(marker, _)| marker < end);
        let at_point = Vec::from_iter(source.batches.iter().filter(is_decided).cloned());
        let last = last_offsets(&at_point);
        let from = stored
            .gaps
            .iter()
            .map(|gap| gap.offsets.end)
            .fold(reader.log_start().max(source.start), Offset::max);
        let newest = view.records.iter().map(|it| (&it.key, it.offset)).collect_map();
        let kept = source.batches.iter().filter(|it| Some(it.offsets().end) <= stored.copied_end());
        let deleted = kept
            .flat_map(|it| &it.records)
            .filter(|it| it.value.is_none())
            .map(|it| (&it.key, it.offset))
            .collect_map();
        let mut needed = at_point
            .iter()
            .flat_map(|it| &it.records)
            .filter(|it| it.offset >= from && last.contains(&it.offset));
        match needed.find(|it| newest.get(&it.key).max(deleted.get(&it.key)) < Some(&it.offset)) {
            Some(record) => Err(format!("the restore point at offset {end} lacks {record:?}")),
            None if at_point
                .iter()
                .filter(|it| it.header.producer_id == JOB_PRODUCER as i64 && !it.header.is_control)
                .count() as u64
                != position =>
            {
                Err(format!(
                    "the job continues at input {position}, which is not its position at offset {end}"
                ))
            }
            None => Ok(()),
        }
    }
}

impl World {
    /// Lets the controller request, store and release points, and set the job's offset at a promotion.
    pub(super) fn follow_points(&mut self) {
        let Some((topic, mut standby)) =
            self.mirrored_topic().and_then(|it| Some((it, self.mirror.standby.take()?)))
        else {
            return;
        };
        let mirror = topic.mirror.as_ref().expect("a topic keeps its mirror");
        if mirror.state == MirrorState::Copying {
            self.track_points(&mut standby, &topic);
        } else if mirror.state == MirrorState::Writable {
            standby.promoted_position.get_or_insert(standby.position);
        } else if mirror.awaits_offsets() && self.mirror.rng.chance(20) {
            let offsets =
                mirror.point.iter().flat_map(|point| point.groups.values()).flat_map(BTreeMap::values);
            standby.position = offsets.map(|it| it.metadata.parse::<u64>().expect("it is a number")).sum();
            self.submit(Request::Mirror(MirrorRequest::OffsetsSet(vec![topic.id])));
        }
        self.mirror.standby = Some(standby);
    }

    /// Tells the general checks about the truncations that the metadata have.
    pub(in super::super) fn note_truncations(&mut self) {
        let Some(mirror) = self.mirrored_topic().and_then(|topic| topic.mirror.clone()) else { return };
        for id in self.mirrored_partitions() {
            let Some(truncation) = &mirror.partition(id.partition).truncation else { continue };
            if self.invariants.on_truncation(id, truncation) {
                let (partition, to) = (self.mirror.partition(id), truncation.offsets.start);
                partition.checked_to.values_mut().for_each(|checked| *checked = to.min(*checked));
                partition.history.copied.iter_mut().for_each(|copied| copied.end = to.min(copied.end));
                self.coverage.truncated_by_promotion += 1;
            }
        }
    }

    /// Returns the offsets that a promotion has dropped.
    pub(in super::super) fn truncated_offsets(&self, id: TopicPartition) -> Option<Range<Offset>> {
        let mirror = self.image().topic(id.topic)?.mirror.as_ref()?;
        Some(mirror.partition(id.partition).truncation.as_ref()?.offsets.clone())
    }

    /// A replica whose metadata lagged may have compacted beyond the mirror's first point, and must fetch its log again.
    pub(in super::super) fn is_compacted_beyond_truncation(
        &self,
        broker: BrokerId,
        id: TopicPartition,
    ) -> bool {
        let Some((truncated, handle)) = self.truncated_offsets(id).zip(self.partition_handle(broker, id))
        else {
            return false;
        };
        let image = self.image();
        let point = image.topic(id.topic).and_then(|topic| topic.mirror.as_ref()?.point.as_ref());
        let stable_end = point.map_or(Offset::MAX, |point| point.partition(id.partition).stable_end);
        handle.reader().compaction_bounds().compacted_to > truncated.start.min(stable_end)
    }

    fn track_points(&mut self, standby: &mut Standby, topic: &Topic) {
        let (now, image, leader) =
            (self.schedule.now(), Arc::new(self.image().clone()), self.quorum.leader());
        let mut tracker = match standby.term.take().filter(|(node, _)| *node == leader) {
            Some((_, tracker)) => tracker,
            None => {
                (standby.requested, standby.proposed) = (None, None);
                PointTracker::new(SOURCE.into(), &image)
            }
        };
        if let Some((_, before, asked_at, point)) = standby.requested.take_if(|(due, ..)| *due <= now) {
            let time = Timestamp(asked_at.since(Time::ZERO).as_millis() as i64);
            tracker.add([&before, &image], (asked_at, time), &point);
            tracker.announce(&image).into_iter().for_each(|request| self.submit(Request::Mirror(request)));
        }
        if standby.requested.is_none() && now >= self.mirror.unreachable_until && self.mirror.rng.chance(200)
        {
            let due = now + Duration::from_millis(self.mirror.rng.below(50));
            standby.requested =
                self.mirror.take_point(standby).map(|point| (due, Arc::clone(&image), now, point));
        }
        let stored = topic.mirror.as_ref().and_then(|mirror| mirror.point.as_ref());
        let is_stored = |it: &PlannedPoints| it.changed.iter().all(|(_, point)| point.as_ref() == stored);
        if let Some((_, planned)) = standby.proposed.take_if(|(until, it)| *until <= now || is_stored(it)) {
            if is_stored(&planned) {
                tracker.on_stored(&planned);
            }
        } else if standby.proposed.is_none() {
            let copies = tracker
                .awaited(&image)
                .into_iter()
                .filter_map(|id| Some((id, self.copied_end(topic, id)?)))
                .collect_map();
            standby.proposed =
                tracker.plan(&image, now, &copies).pop().map(|planned| (now + PROPOSAL_TIME_MAX, planned));
            let changed = standby.proposed.as_ref().map(|(_, planned)| planned.changed.clone());
            changed
                .filter(|it| !it.is_empty())
                .into_iter()
                .for_each(|it| self.submit(Request::Mirror(MirrorRequest::StorePoints(it))));
        }
        tracker.release_offsets(now);
        let released = tracker.offsets().0.groups.values().flat_map(|group| group.offsets.values()).next();
        if let Some(offset) = released.filter(|_| self.mirror.rng.chance(30)) {
            standby.position = offset.metadata.parse().expect("it is a number");
        }
        standby.term = Some((leader, tracker));
    }

    fn copied_end(&mut self, topic: &Topic, id: TopicPartition) -> Option<CopiedEnd> {
        let leader = topic.partition(id.partition)?.leader?;
        self.running_broker(leader).filter(|running| !running.is_paused)?;
        let (process, now) = (self.process_id(leader), self.read_clocks(leader));
        self.mirror.partition(id).copiers.get(&process)?.copied_end(now, topic)
    }
}
