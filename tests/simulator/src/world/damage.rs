//! Damage on several replicas at once, and batches that only look like damage.
//!
//! The checks here find frames by searching the bytes of a log's files, without the product's readers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quire_protocol::batch::{self, BatchBuilder, Compression, Record};
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::{BrokerId, CollectBTree, Offset, Timestamp, TopicPartition};
use quire_shard::{Event, Task};
use quire_storage::disk::{Disk, OpenMode};
use quire_storage::{JobKind, ReadError, inspect};

use super::super::broker::{Effect, TOPICS_DIR};
use super::super::invariants::Violation;
use super::extra_faults::ExtraFault;
use super::{SimEvent, World};

/// The byte position of the codec in a batch.
const CODEC_POSITION: usize = 22;
/// Later than the timestamp of every client's record.
const MALFORMED_TIME: Timestamp = Timestamp(4_000_000_000_000);

#[derive(Debug)]
pub(super) struct IntactFrame {
    pub(super) header: FrameHeader,
    pub(super) path: PathBuf,
    position: u64,
}

impl IntactFrame {
    pub(super) fn offsets(&self) -> Range<Offset> {
        self.header.base_offset..self.header.next_offset()
    }

    pub(super) fn bytes(&self) -> Range<u64> {
        self.position..self.position + self.header.frame_len() as u64
    }

    pub(super) fn is_set_aside(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "aside")
    }

    /// Whether a later segment among `names` replaces this frame. A truncation seals a file without shortening it.
    pub(super) fn is_beyond_its_segment(&self, names: &[String]) -> bool {
        let Some((log, own)) = self.path.file_name().and_then(|name| parse_segment_name(name.to_str()?))
        else {
            return false;
        };
        names
            .iter()
            .filter_map(|name| parse_segment_name(name))
            .any(|(other, base)| other == log && own < base && base <= self.header.base_offset.0)
    }
}

/// Returns the reset that set a segment aside, which is empty for the current log, and the segment's base offset.
fn parse_segment_name(name: &str) -> Option<(&str, u64)> {
    let (segment, suffix) = name.split_once(".log")?;
    Some((suffix.split('-').next()?, segment.split('-').next()?.parse().ok()?))
}

pub(super) fn log_dir(id: TopicPartition) -> PathBuf {
    Path::new(TOPICS_DIR).join(id.topic.to_string()).join(id.partition.to_string())
}

impl World {
    /// Whether bits of this broker's logs may have flipped.
    pub(super) fn may_be_damaged(&self, id: BrokerId) -> bool {
        self.options.damaged == Some(id)
            || self.repairs.has_damaged
            || self.options.extra_faults.contains(&ExtraFault::DamagedReplicas)
    }

    fn damageable_partitions(&self) -> Vec<TopicPartition> {
        [self.consumable_partitions(), self.transactions.partitions.clone(), self.mirrored_partitions()]
            .concat()
    }

    /// Makes a leader append a batch with invalid gzip data, and looks up its timestamp on all replicas.
    pub(super) fn send_malformed(&mut self) -> Result<(), Violation> {
        if self.is_healing {
            return Ok(());
        }
        let delay = self.damage_rng.latency(Duration::from_millis(200), Duration::from_millis(900));
        self.schedule.after(delay, SimEvent::SendMalformed);
        let Some(partition) = self.damage_rng.pick(&self.damageable_partitions()).copied() else {
            return Ok(());
        };
        for id in Vec::from_iter(self.brokers.keys().copied()) {
            let is_awake = self.running_broker(id).is_some_and(|running| !running.is_paused);
            let Some(handle) = self.partition_handle(id, partition).filter(|_| is_awake) else { continue };
            let found = handle.reader().offset_at_time(MALFORMED_TIME, handle.reader().high_watermark());
            self.coverage.malformed_found += u64::from(matches!(found, Ok(Some(_))));
            self.with_broker(id, |running, effects| {
                if let Err(error @ ReadError::Corrupt { .. }) = found {
                    running.events.push(Event::ReadFailed { partition, error });
                }
                if handle.role().is_leading {
                    running.produce_without_acks(&handle, malformed_batch());
                }
                effects.push(Effect::Round);
            })?;
        }
        Ok(())
    }

    /// Damages a committed frame on each replica of one partition, often the same frame on several of them. The frames lie below the
    /// recovery points, where damage cannot be mistaken for an interrupted write.
    pub(super) fn damage_replicas(&mut self) {
        if self.is_healing {
            return;
        }
        let delay = self.damage_rng.latency(Duration::from_millis(1000), Duration::from_millis(4000));
        self.schedule.after(delay, SimEvent::DamageReplicas);
        let Some(partition) = self.damage_rng.pick(&self.damageable_partitions()).copied() else { return };
        let replicas = self.image().partition(partition).expect("just listed").replicas.clone();
        let mut last = None;
        for id in replicas {
            let disk = self.brokers[&id].disk.clone();
            let point = inspect::inspect(&disk, &log_dir(partition)).ok().and_then(|log| log.recovery_point);
            let safe_end = point.map_or(Offset::ZERO, |point| point.next_offset.min(point.high_watermark));
            let mut frames = self.committed_frames(id, partition);
            // A replica cannot notice that its fresh copy of a frame is damaged before it deletes the old one.
            if frames.values().any(IntactFrame::is_set_aside) {
                continue;
            }
            frames.retain(|end, _| *end <= safe_end);
            let same = last.filter(|end| frames.contains_key(end) && self.damage_rng.chance(600));
            let ends = Vec::from_iter(frames.keys().copied());
            let Some(end) = same.or_else(|| self.damage_rng.pick(&ends).copied()) else { continue };
            let IntactFrame { header, path, position } = &frames[&end];
            let position = position + self.damage_rng.below(header.frame_len() as u64);
            self.log(format_args!("broker {id}: the frame before {end} of {partition} is damaged"));
            disk.flip_bit(path, position, 0);
            self.coverage.replicas_damaged += 1;
            last = Some(end);
        }
    }

    /// The committed frames of a broker, if this task may delete some that retention does not.
    pub(super) fn frames_at_risk(
        &self,
        id: BrokerId,
        partition: TopicPartition,
        task: &Task,
    ) -> BTreeMap<Offset, IntactFrame> {
        if !self.options.extra_faults.contains(&ExtraFault::DamagedReplicas)
            || !self.must_keep_commits(partition)
        {
            return BTreeMap::new();
        }
        let names = || self.brokers[&id].disk.list(&log_dir(partition)).unwrap_or_default();
        let has_aside = || names().iter().any(|name| name.ends_with(".aside"));
        let is_risky = match task {
            Task::Job(job) => job.is_reset() || job.kind() == JobKind::Retain && has_aside(),
            Task::Replace { .. } => true,
            _ => false,
        };
        if !is_risky {
            return BTreeMap::new();
        }
        // The rewrite after a failed sync leaves the old bytes behind the end of their segment. No log has them, so they are no copy.
        let (mut frames, names) = (self.committed_frames(id, partition), names());
        frames.retain(|_, frame| !frame.is_beyond_its_segment(&names));
        frames
    }

    /// No broker deletes the last intact copy of a committed frame.
    pub(super) fn check_intact_copy_remains(
        &self,
        broker: BrokerId,
        partition: TopicPartition,
        mut had: BTreeMap<Offset, IntactFrame>,
    ) -> Result<(), Violation> {
        for id in self.brokers.keys() {
            if had.is_empty() {
                break;
            }
            let start = inspect::inspect(&self.brokers[id].disk, &log_dir(partition))
                .map_or(Offset::ZERO, |log| log.log_start);
            let left = self.committed_frames(*id, partition);
            had.retain(|end, _| *end > start && !left.contains_key(end));
        }
        had.into_keys()
            .next()
            .map_or(Ok(()), |end| Err(Violation::LastCopyDeleted { broker, partition, end }))
    }

    /// Whether the partition's committed frames must last: it is synced, and not compacted.
    pub(super) fn must_keep_commits(&self, partition: TopicPartition) -> bool {
        self.invariants.syncs_before_ack(partition) && !self.is_compacted(partition)
    }

    pub(super) fn is_compacted(&self, partition: TopicPartition) -> bool {
        self.image().replicated_topic(partition.topic).is_some_and(|topic| topic.config.cleanup.compacts())
    }

    /// The intact, committed frames anywhere in a broker's files of a partition, by their ends.
    pub(super) fn committed_frames(
        &self,
        id: BrokerId,
        partition: TopicPartition,
    ) -> BTreeMap<Offset, IntactFrame> {
        let (disk, dir) = (&self.brokers[&id].disk, log_dir(partition));
        let names = disk.list(&dir).unwrap_or_default();
        let files = names.iter().filter(|name| name.ends_with(".log") || name.ends_with(".aside"));
        let frames = files.flat_map(|name| frames_in(disk, &dir.join(name), FrameSeed::new(partition)));
        let committed = frames.filter(|found| self.invariants.is_committed(partition, &found.header));
        committed.map(|found| (found.header.next_offset(), found)).collect_map()
    }
}

/// The bytes of a file; none if it cannot be read.
pub(super) fn read_file(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let read = disk.open(path, OpenMode::Read).and_then(|file| {
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(0, &mut bytes).map(|()| bytes)
    });
    read.unwrap_or_default()
}

pub(super) fn frames_in(disk: &dyn Disk, path: &Path, seed: FrameSeed) -> Vec<IntactFrame> {
    let bytes = read_file(disk, path);
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(skipped) = bytes[at..].iter().position(|byte| *byte == frame::MAGIC[0]) {
        at += skipped;
        let Ok(header) = FrameHeader::check(seed, &bytes[at..]) else {
            at += 1;
            continue;
        };
        found.push(IntactFrame { header, path: path.to_owned(), position: at as u64 });
        at += header.frame_len();
    }
    found
}

fn malformed_batch() -> BytesMut {
    let mut builder = BatchBuilder::new(Compression::None);
    let record = Record { value: Some(Bytes::from_static(b"no gzip")), ..Record::default() };
    builder.push(&record, MALFORMED_TIME).expect("a small record fits");
    let mut bytes = BytesMut::from(&builder.finish().expect("nothing to compress").to_vec()[..]);
    bytes[CODEC_POSITION] = Compression::Gzip.number();
    batch::seal(&mut bytes);
    bytes
}
