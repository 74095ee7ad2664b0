//! Repair by range: carries the requests for frames, and damages all replicas of the recovered cluster at once.
//!
//! That damage always leaves one intact copy of each frame. Every replica must then become whole again without an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IoSlice;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use quire_protocol::frame::FrameSeed;
use quire_protocol::{BrokerId, CollectBTree, Offset, TopicPartition};
use quire_shard::{Event, RepairFrames, Task};
use quire_storage::disk::{Disk, OpenMode, SimDisk};
use quire_storage::{JobKind, inspect};

use super::super::broker::{Effect, RunningBroker};
use super::super::invariants::Violation;
use super::super::rng::Rng;
use super::damage::{IntactFrame, frames_in, log_dir, read_file};
use super::faults::Crash;
use super::{FIRST_COPIES_SEED, Process, SimEvent, World, broker_node};

/// A request for frames fails after this time.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(500);
/// How long producers write after the damage.
const WRITE_TIME: Duration = Duration::from_millis(1500);
const ZEROED_BLOCK_BYTES: u64 = 512;

#[derive(Debug)]
pub(super) struct Repairs {
    rng: Rng,
    /// Whether the recovered cluster is still to be damaged.
    is_due: bool,
    /// Whether it was.
    pub(super) has_damaged: bool,
    /// The partitions of which a replica was reset since.
    reset: BTreeSet<TopicPartition>,
    /// The replicas that had to truncate at a damaged end since. A log cannot continue from a frame that it lacks, so they may be reset.
    cut_at_damage: BTreeSet<(BrokerId, TopicPartition)>,
    /// For each uncommitted frame that a replica has requested since: the sources that lack it.
    lacking_sources: BTreeMap<(BrokerId, TopicPartition, Offset), BTreeSet<BrokerId>>,
    /// The trims that an operator has repeated.
    repeated_trims: BTreeSet<(TopicPartition, Offset)>,
}

#[derive(Debug, Clone)]
pub(super) struct FrameRequest {
    pub(super) process: Process,
    pub(super) source: BrokerId,
    pub(super) partition: TopicPartition,
    pub(super) offsets: Range<Offset>,
}

/// What happens to all brokers when their files are damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    None,
    Shutdown,
    Crash(Crash),
}

#[derive(Debug, Clone)]
enum Damage {
    FlipBit(u64),
    Zero(Range<u64>),
    Shorten(u64),
    Remove,
}

/// Whether the brokers of this seed repair holes while a rule is disabled.
pub(super) fn draw_repairs(seed: u64) -> bool {
    seed >= FIRST_COPIES_SEED && Rng::new(seed ^ 0x4e9a_14ed).chance(900)
}

impl Repairs {
    pub(super) fn new(seed: u64, repairs_holes: bool) -> Repairs {
        let mut rng = Rng::new(seed ^ 0x401e_5a11);
        Repairs {
            is_due: repairs_holes && seed >= FIRST_COPIES_SEED && rng.chance(500),
            rng,
            has_damaged: false,
            reset: BTreeSet::new(),
            cut_at_damage: BTreeSet::new(),
            lacking_sources: BTreeMap::new(),
            repeated_trims: BTreeSet::new(),
        }
    }
}

impl Damage {
    fn bytes(&self) -> Range<u64> {
        match self {
            Damage::FlipBit(position) => *position..position + 1,
            Damage::Zero(range) => range.clone(),
            Damage::Shorten(len) => *len..u64::MAX,
            Damage::Remove => 0..u64::MAX,
        }
    }

    fn apply(&self, disk: &SimDisk, path: &Path) {
        let write = |mode, position, bytes: &[u8]| {
            let file = disk.open(path, mode).expect("the disk is healthy");
            file.write_at(position, &[IoSlice::new(bytes)])
                .and_then(|()| file.sync_data())
                .expect("it has room");
        };
        match self {
            Damage::FlipBit(position) => disk.flip_bit(path, *position, 0),
            Damage::Zero(range) => {
                write(OpenMode::ReadWrite, range.start, &vec![0; (range.end - range.start) as usize])
            }
            Damage::Shorten(len) => {
                let bytes = read_file(disk, path);
                disk.remove(path).expect("it exists");
                write(OpenMode::CreateNew, 0, &bytes[..*len as usize]);
            }
            Damage::Remove => disk.remove(path).expect("it exists"),
        }
        disk.sync_dir(path.parent().expect("the log's directory")).expect("the disk is healthy");
    }
}

impl World {
    pub(super) fn send_frame_request(&mut self, request: FrameRequest) {
        let now = self.schedule.now();
        match self.network.call_arrival_time(now, broker_node(request.process.0), broker_node(request.source))
        {
            Some(due) if due.since(now) < REQUEST_TIME_MAX => {
                self.schedule.at(due, SimEvent::FrameRequest(request))
            }
            _ => self.schedule.after(REQUEST_TIME_MAX, SimEvent::FrameResponse(request, None)),
        }
    }

    pub(super) fn serve_frame_request(&mut self, request: FrameRequest) -> Result<(), Violation> {
        let mut response = None;
        if self.running_broker(request.source).is_some_and(|running| !running.is_paused) {
            self.with_broker(request.source, |running, effects| {
                response = running.read_for_repair(request.partition, request.offsets.clone(), effects);
            })?;
        }
        let now = self.schedule.now();
        match self.network.call_arrival_time(now, broker_node(request.source), broker_node(request.process.0))
        {
            Some(due) if due.since(now) < REQUEST_TIME_MAX => {
                self.schedule.at(due, SimEvent::FrameResponse(request, response))
            }
            _ => self.schedule.after(REQUEST_TIME_MAX, SimEvent::FrameResponse(request, None)),
        }
        Ok(())
    }

    pub(super) fn deliver_frames(
        &mut self,
        request: FrameRequest,
        response: Option<RepairFrames>,
    ) -> Result<(), Violation> {
        let FrameRequest { process: (id, _), source, partition, offsets } = request;
        let count = response.as_ref().map(|sent| sent.frames.len());
        self.log(format_args!(
            "broker {id}: gets {count:?} frames for {offsets:?} of {partition} from broker {source}"
        ));

        let frame = (id, partition, offsets.start);
        let is_uncommitted = self.invariants.max_high_watermark(partition) <= offsets.start.0;
        if count.is_some_and(|count| count > 0) {
            self.repairs.lacking_sources.remove(&frame);
        } else if count.is_some() && is_uncommitted && self.repairs.has_damaged {
            self.repairs.lacking_sources.entry(frame).or_default().insert(source);
        }

        self.with_broker(id, |running, effects| {
            running.events.push(Event::RepairResponse { partition, source, from: offsets.start, response });
            effects.push(Effect::Round);
        })
    }

    pub(super) fn record_repair_task(&mut self, id: BrokerId, partition: TopicPartition, task: &Task) {
        match task {
            Task::Job(job) if job.kind() == JobKind::InstallRepair => self.coverage.segments_repaired += 1,
            Task::Job(job) | Task::RebuildAndTruncate { job, .. }
                if job.kind() == JobKind::Cut
                    && !job.is_reset()
                    && self.repairs.has_damaged
                    && self.has_damaged_tail(id, partition) =>
            {
                self.repairs.cut_at_damage.insert((id, partition));
            }
            Task::Job(job) if job.is_reset() && self.repairs.cut_at_damage.contains(&(id, partition)) => {}
            Task::Job(job) if job.is_reset() && self.has_lost_uncommitted_frame(id, partition) => {
                self.repairs.lacking_sources.retain(|(broker, of, _), _| (*broker, *of) != (id, partition));
            }
            Task::Job(job) if job.is_reset() && self.refetches_commits(id, partition) => {
                self.repairs.reset.insert(partition);
            }
            Task::Replace { .. } => drop(self.repairs.reset.insert(partition)),
            Task::OpenRepaired { .. } => {
                self.coverage.reopened_after_repair += 1;
                self.invariants.forget_log(id, partition);
            }
            _ => {}
        }
    }

    /// Whether a replica has asked all others in vain for an uncommitted frame. It then refetches its log (broker/engine/README.md).
    ///
    /// The damage spares one copy of each existing frame, but a leader also loses the frames that it appends to a removed file.
    fn has_lost_uncommitted_frame(&self, id: BrokerId, partition: TopicPartition) -> bool {
        let Some(known) = self.image().partition(partition) else { return false };
        let mut requests =
            self.repairs.lacking_sources.range((id, partition, Offset::ZERO)..=(id, partition, Offset::MAX));
        requests
            .any(|(_, sources)| known.replicas.iter().all(|other| *other == id || sources.contains(other)))
    }

    /// Whether a replica has committed records that its leader retains. Without any, even an intact log may be reset: it cannot be
    /// compared with the leader's, or must continue a new chain.
    fn refetches_commits(&self, id: BrokerId, partition: TopicPartition) -> bool {
        let Some(handle) = self.partition_handle(id, partition) else { return true };
        let leader = self.image().partition(partition).and_then(|known| known.leader);
        let leader = leader.and_then(|leader| self.partition_handle(leader, partition));
        let leader_start = leader.map_or(Offset::ZERO, |leader| leader.reader().log_start());
        let reader = handle.reader();
        let committed_end = reader.end_offset().min(Offset(self.invariants.max_high_watermark(partition)));
        committed_end > reader.log_start().max(leader_start)
    }

    /// Whether a replica has uncommitted records, and one of them or the last committed one is damaged.
    fn has_damaged_tail(&self, id: BrokerId, partition: TopicPartition) -> bool {
        let Some(handle) = self.partition_handle(id, partition) else { return false };
        let (reader, frames) = (handle.reader(), self.live_frames(id, partition));
        let tail =
            reader.high_watermark().0.saturating_sub(1).max(reader.log_start().0)..reader.end_offset().0;
        reader.high_watermark() < reader.end_offset()
            && !covers(frames.iter().map(|frame| frame.offsets().start.0..frame.offsets().end.0), &tail)
    }

    /// Whether a partition has a leader, and holes on every in-sync replica that no other replica has filled.
    pub(super) fn has_lost_frames(&self, id: TopicPartition) -> bool {
        let is_stuck =
            |broker: &BrokerId| self.partition_handle(*broker, id).is_some_and(|it| it.holes().is_exhausted);
        self.image()
            .partition(id)
            .is_some_and(|known| known.leader.is_some() && known.in_sync.iter().all(is_stuck))
    }

    /// Checks that every replica with holes that an operator must give up lacks only frames of which no broker has an intact copy.
    pub(super) fn check_holes_are_lost(&self, partition: TopicPartition) -> Result<(), Violation> {
        let replicas = &self.image().partition(partition).expect("it has holes").replicas;
        let copies = replicas.iter().flat_map(|id| self.live_frames(*id, partition));
        let copies = copies.filter(|frame| self.invariants.is_committed(partition, &frame.header));
        let intact = copies.map(|frame| (frame.offsets().start, frame.offsets().end)).collect_map();
        for (broker, handle) in
            replicas.iter().filter_map(|id| Some((*id, self.partition_handle(*id, partition)?)))
        {
            for hole in handle.holes().offsets.iter().filter(|_| handle.holes().is_exhausted) {
                if intact.range(..hole.end).next_back().is_some_and(|(_, end)| *end > hole.start) {
                    return Err(Violation::HoleNotFilled { broker, partition, offsets: hole.clone() });
                }
            }
        }
        Ok(())
    }

    /// Repeats each interrupted trim that has left a hole, as an operator must (docs/recovery.md). Returns whether there was a new one.
    pub(super) fn repeat_interrupted_trims(&mut self) -> Result<bool, Violation> {
        let mut has_trimmed = false;
        for partition in self.partitions() {
            let Some((leader, to)) = self.interrupted_trim(partition) else { continue };
            if !self.repairs.repeated_trims.insert((partition, to)) {
                continue;
            }

            self.check_holes_are_lost(partition)?;
            self.log(format_args!("operator: trims {partition} before {to} again"));
            self.with_broker(leader, |running, effects| {
                running.events.push(Event::Trim { partition, to });
                effects.push(Effect::Round);
            })?;
            has_trimmed = true;
        }
        Ok(has_trimmed)
    }

    /// Returns the leader and the end of its unfillable holes, if an in-sync replica without holes has deleted those offsets.
    fn interrupted_trim(&self, partition: TopicPartition) -> Option<(BrokerId, Offset)> {
        let image = self.image();
        let topic = image.replicated_topic(partition.topic)?;
        let known = image.partition(partition)?;
        // A mirror refuses an operator's trim, and an archive may have the records.
        if topic.active_mirror().is_some() || image.is_archived(topic) {
            return None;
        }

        let leader = known.leader?;
        let holes = self.partition_handle(leader, partition)?.holes();
        let end = holes.offsets.last()?.end;
        let mut in_sync = known.in_sync.iter().filter_map(|id| self.partition_handle(*id, partition));
        let is_deleted = in_sync.any(|it| it.holes().offsets.is_empty() && end <= it.reader().log_start());
        (holes.is_exhausted && is_deleted && end <= self.invariants.trimmed_to(partition))
            .then_some((leader, end))
    }

    /// Damages the recovered cluster, and waits for its repair. Returns `true` if no such test was left.
    pub(super) fn test_repairs(&mut self) -> Result<bool, Violation> {
        if !std::mem::take(&mut self.repairs.is_due) {
            return Ok(true);
        }
        let outages = [
            Outage::None,
            Outage::None,
            Outage::Shutdown,
            Outage::Crash(Crash::Kill),
            Outage::Crash(Crash::PowerLoss),
        ];
        // The broker whose bits flip never crashes.
        let outages = &outages[..if self.options.damaged.is_some() { 3 } else { outages.len() }];
        let outage = *self.repairs.rng.pick(outages).expect("not empty");
        let survives = |id: &TopicPartition| {
            self.invariants.syncs_before_ack(*id) || !matches!(outage, Outage::Crash(_))
        };
        let partitions = Vec::from_iter(
            self.partitions().into_iter().filter(|id| !self.needs_unclean_election(*id)).filter(survives),
        );
        let incompatible =
            Vec::from_iter(partitions.iter().copied().filter(|id| self.has_missed_removals(*id)));
        self.stop_all_brokers(outage)?;
        (self.repairs.has_damaged, self.repairs.reset) = (true, BTreeSet::new());
        for partition in &partitions {
            self.damage_all_replicas(*partition, outage, incompatible.contains(partition));
        }
        self.sends_until = self.schedule.now() + WRITE_TIME;
        for client in 0..self.options.clients {
            self.schedule.after(Duration::from_millis(1), SimEvent::Produce { client });
        }
        self.run_until(self.sends_until)?;
        self.run_until_ready(|world| {
            world
                .why_brokers_are_not_healed()
                .or_else(|| partitions.iter().find_map(|id| world.why_not_repaired(*id)))
        })?;
        let has_moved_on = |id: &TopicPartition| {
            self.image()
                .topic(id.topic)
                .is_some_and(|it| it.config.retention.is_some_and(|time| time < WRITE_TIME * 4))
        };
        let may_refetch = |id: &TopicPartition| {
            incompatible.contains(id)
                || matches!(outage, Outage::Crash(_))
                || (outage == Outage::Shutdown && has_moved_on(id))
        };
        match partitions.into_iter().find(|id| self.repairs.reset.contains(id) && !may_refetch(id)) {
            Some(partition) => Err(Violation::RefetchedForHole { partition }),
            None => Ok(false),
        }
    }

    /// Damages the running replicas of a compacted partition, and compares them after their repair.
    pub(super) fn test_compacted_repair(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        self.run_until_ready(|world| {
            world.why_logs_are_not_healed().or_else(|| world.why_not_repaired(partition))
        })?;
        let is_incompatible = self.has_missed_removals(partition);
        self.log(format_args!("{partition} is about to be damaged; incompatible: {is_incompatible}"));
        (self.repairs.has_damaged, self.repairs.reset) = (true, BTreeSet::new());
        self.damage_all_replicas(partition, Outage::None, is_incompatible);
        self.run_until_ready(|world| {
            world.why_not_repaired(partition).or_else(|| world.why_logs_are_not_healed())
        })?;
        if self.repairs.reset.contains(&partition) && !is_incompatible {
            return Err(Violation::RefetchedForHole { partition });
        }
        self.check_committed_views(partition)
    }

    /// Whether a replica has not compacted as far as another has removed tombstones, which happens while it is out of sync.
    pub(super) fn has_missed_removals(&self, partition: TopicPartition) -> bool {
        let replicas = self.image().partition(partition).into_iter().flat_map(|known| &known.replicas);
        let bounds = Vec::from_iter(
            replicas
                .filter_map(|id| Some(self.partition_handle(*id, partition)?.reader().compaction_bounds())),
        );
        bounds.iter().map(|it| it.removed_to).max() > bounds.iter().map(|it| it.compacted_to).min()
    }

    fn stop_all_brokers(&mut self, outage: Outage) -> Result<(), Violation> {
        self.log(format_args!("all replicas are about to be damaged, outage: {outage:?}"));
        let ids = Vec::from_iter(self.brokers.keys().copied());
        match outage {
            Outage::None => {}
            Outage::Crash(crash) => ids.into_iter().for_each(|id| self.crash(id, crash)),
            Outage::Shutdown => {
                let until = self.schedule.now() + Duration::from_secs(1);
                for id in ids {
                    self.brokers.get_mut(&id).expect("it exists").down_until = until;
                    self.with_broker(id, RunningBroker::start_shutdown)?;
                }
                self.wait_until("all have stopped", |world| {
                    world.brokers.values().all(|it| it.running.is_none())
                })?;
            }
        }
        Ok(())
    }

    /// Returns why a partition is not led, or one of its replicas is not whole.
    fn why_not_repaired(&self, partition: TopicPartition) -> Option<String> {
        let known = self.image().partition(partition)?;
        if known.leader.is_none() || known.is_under_replicated() {
            return Some(format!("after damage that left a copy of each frame, {partition} is {known:?}"));
        }
        known.replicas.iter().find_map(|id| {
            let Some(handle) = self.partition_handle(*id, partition) else {
                return Some(format!("{id} has no {partition}"));
            };
            let (reader, mut scrub) = (handle.reader(), Some(quire_storage::Scrub::new()));
            while let Some(from) = scrub {
                match reader.scrub(from, u64::MAX) {
                    Ok(step) => scrub = step.rest,
                    Err(error) => {
                        return Some(format!(
                            "broker {id} has not repaired {partition}: {error}; {:?}",
                            handle.holes()
                        ));
                    }
                }
            }
            None
        })
    }

    /// Damages the manifest, an index and segments of every replica. If their compacted frames are incompatible, the segments of only
    /// one are damaged.
    fn damage_all_replicas(&mut self, partition: TopicPartition, outage: Outage, is_incompatible: bool) {
        let replicas =
            self.image().partition(partition).map(|known| known.replicas.clone()).unwrap_or_default();
        let chosen = self.repairs.rng.pick(&replicas).copied();
        let mut damaged = BTreeSet::new();
        for id in replicas.iter().copied().filter(|_| replicas.len() > 1) {
            for _ in 0..self.repairs.rng.between(1, if is_incompatible { 12 } else { 3 }) {
                if (!is_incompatible || chosen == Some(id))
                    && self.damage_segment(id, partition, &replicas, outage)
                {
                    damaged.insert(id);
                }
            }
        }
        self.coverage.compacted_damaged +=
            u64::from(self.is_compacted(partition) && damaged.len() == replicas.len());
        for id in replicas.iter().copied().filter(|_| replicas.len() > 1) {
            let (disk, dir) = (self.brokers[&id].disk.clone(), log_dir(partition));
            let names = disk.list(&dir).unwrap_or_default();
            let has_copy =
                read_file(&disk, &dir.join("manifest.copy")) == read_file(&disk, &dir.join("manifest"));
            let is_target = |name: &&String| name.ends_with("index") || (*name == "manifest" && has_copy);
            for path in names.iter().filter(is_target).map(|name| dir.join(name)) {
                let len = read_file(&disk, &path).len() as u64;
                if len > 0 && self.repairs.rng.chance(400) {
                    let damage = self.draw_damage(len);
                    self.apply_damage(id, &path, &damage);
                }
            }
        }
    }

    /// Damages a segment, unless that would destroy the last copy of a frame, or look like an interrupted write. Returns whether it did.
    fn damage_segment(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        replicas: &[BrokerId],
        outage: Outage,
    ) -> bool {
        let own = self.live_frames(id, partition);
        let Some(path) = self.repairs.rng.pick(&own).map(|frame| frame.path.clone()) else { return false };
        let end = own.iter().filter(|frame| frame.path == path).map(|frame| frame.bytes().end).max();
        let damage = self.draw_damage(end.expect("it has a frame"));
        let is_hit = |frame: &&IntactFrame| {
            frame.path == path
                && frame.bytes().start < damage.bytes().end
                && damage.bytes().start < frame.bytes().end
        };
        let (hit, left): (Vec<_>, Vec<_>) = own.iter().partition(is_hit);
        let others = replicas.iter().filter(|other| **other != id);
        let others = Vec::from_iter(others.map(|other| self.live_frames(*other, partition)));
        let has_copy = if self.is_compacted(partition) {
            let elsewhere = others.iter().flat_map(|frames| known_offsets(frames.iter()));
            let known = Vec::from_iter(elsewhere.chain(known_offsets(left.iter().copied())));
            known_offsets(own.iter()).iter().all(|offsets| covers(known.iter().cloned(), offsets))
        } else {
            hit.iter()
                .all(|frame| others.iter().flatten().any(|copy| copy.header.chain == frame.header.chain))
        };
        // After a crash, only a later frame shows that a damaged one was synced.
        let proven_to = left.iter().map(|frame| frame.header.durable_floor).max().unwrap_or_default();
        let is_clear =
            !matches!(outage, Outage::Crash(_)) || hit.iter().all(|frame| frame.offsets().end <= proven_to);
        let is_allowed = is_clear && !hit.is_empty() && has_copy;
        if is_allowed {
            self.coverage.segments_damaged += 1;
            self.apply_damage(id, &path, &damage);
        }
        is_allowed
    }

    /// Draws damage within the first `len` bytes of a file.
    fn draw_damage(&mut self, len: u64) -> Damage {
        let position = self.repairs.rng.below(len);
        match self.repairs.rng.below(6) {
            0..=2 => Damage::FlipBit(position),
            3 => Damage::Zero(position..len.min(position + ZEROED_BLOCK_BYTES)),
            4 => Damage::Shorten(position),
            _ => Damage::Remove,
        }
    }

    fn apply_damage(&mut self, id: BrokerId, path: &Path, damage: &Damage) {
        self.log(format_args!("broker {id}: {damage:?} in {}", path.display()));
        damage.apply(&self.brokers[&id].disk, path);
    }

    /// The intact frames in a replica's segments from its log start on, in order, found without the product's readers.
    fn live_frames(&self, id: BrokerId, partition: TopicPartition) -> Vec<IntactFrame> {
        let (disk, dir) = (&self.brokers[&id].disk, log_dir(partition));
        let report = inspect::inspect(disk, &dir).ok();
        let start = report.as_ref().map_or(Offset::ZERO, |log| log.log_start);
        let mut names = disk.list(&dir).unwrap_or_default();
        // A running compaction has files that are not in the log.
        names.retain(|name| {
            report.as_ref().is_none_or(|log| log.segments.iter().any(|it| it.file_name == *name))
        });
        let files = names.iter().filter(|name| name.ends_with(".log"));
        let frames = files.flat_map(|name| frames_in(disk, &dir.join(name), FrameSeed::new(partition)));
        // A segment whose file was removed still ends the one before it.
        let listed = report.iter().flat_map(|log| &log.segments).map(|it| it.file_name.clone());
        let listed = Vec::from_iter(listed.chain(names.iter().cloned()));
        frames.filter(|frame| frame.offsets().end > start && !frame.is_beyond_its_segment(&listed)).collect()
    }
}

/// Whether each of `offsets` is in some range. A mirror's bridges have too many to try each.
fn covers(ranges: impl Iterator<Item = Range<u64>>, offsets: &Range<u64>) -> bool {
    let mut ranges = Vec::from_iter(ranges.filter(|it| it.start < offsets.end && offsets.start < it.end));
    ranges.sort_by_key(|it| it.start);
    ranges.iter().fold(offsets.start, |end, it| if it.start <= end { end.max(it.end) } else { end })
        >= offsets.end
}

/// The offsets that these frames of one replica hold, or show as removed by compaction. A gap beside damage shows nothing.
fn known_offsets<'a>(frames: impl Iterator<Item = &'a IntactFrame>) -> Vec<Range<u64>> {
    let (mut known, mut previous) = (Vec::new(), None::<&IntactFrame>);
    for frame in frames {
        let adjacent = previous.filter(|it| it.path == frame.path && it.bytes().end == frame.bytes().start);
        let name = frame.path.file_name().and_then(|name| name.to_str()).filter(|_| frame.bytes().start == 0);
        let base_offset = name.and_then(|name| name.split('-').next()?.parse().ok());
        let start = adjacent.map(|it| it.offsets().end.0).or(base_offset).unwrap_or(frame.offsets().start.0);
        known.push(start..frame.offsets().end.0);
        previous = Some(frame);
    }
    known
}
