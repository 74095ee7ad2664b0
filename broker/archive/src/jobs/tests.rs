//! Runs the jobs on a real log and a bucket in memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::archive_job::{ManifestSummary, UploadRange};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::{PartitionIndex, TopicId};
use quire_storage::disk::SimDisk;
use quire_storage::{
    AppendContext, AppendErrorKind, CompactionSettings, JobOptions, Log, LogOptions, NewBatch,
};

use super::*;
use crate::{BucketErrorKind, MemoryBucket, ObjectEntry, load_blocks, load_footer, load_manifest, load_page};

const PARTITION: TopicPartition = TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(7) };
const ALL: UploadRange =
    UploadRange { below: Offset::MAX, span_max: None, bytes_max: None, is_compacted: false };
const UPLOAD: ArchiveJob = ArchiveJob::Upload(ALL);
const AFTER_TRIM: ArchiveJob = ArchiveJob::Expire { before: None, keep_bytes: None };
/// The length of a frame with a key and a value of one byte each.
const FRAME: u64 = 158;
const HOUR_MS: i64 = 3_600_000;

/// A leader with two frames in an object, and three objects in a page.
struct Leader {
    log: Log,
    bucket: MemoryBucket,
    head: ArchiveHead,
    epoch: LeaderEpoch,
    limits: UploadLimits,
    now: Timestamp,
    random: u64,
    /// The log contradicts heads that end later.
    agrees_to: Offset,
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().unwrap()
}

impl Leader {
    fn with_records(count: u8) -> Leader {
        let options = LogOptions { segment_bytes: 4096, segment_age_ms: u64::MAX, ..LogOptions::default() };
        let mut leader = Leader {
            log: Log::open(Arc::new(SimDisk::new(1)), Path::new("/log"), PARTITION, options).unwrap().0,
            bucket: MemoryBucket::new(),
            head: ArchiveHead::default(),
            epoch: LeaderEpoch(1),
            limits: UploadLimits { object_bytes: 2 * FRAME, page_entries: 3, ..UploadLimits::default() },
            now: Timestamp(0),
            random: 0,
            agrees_to: Offset::MAX,
        };
        leader.append_keys(0..count);
        leader
    }

    fn append_keys(&mut self, keys: impl IntoIterator<Item = u8>) {
        keys.into_iter().for_each(|key| self.append(key, Some("v")));
    }

    /// Commits one record, which takes a millisecond.
    fn append(&mut self, key: u8, value: Option<&'static str>) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder
            .push(
                &Record { key: Some(vec![key].into()), value: value.map(Bytes::from), ..Record::default() },
                self.now,
            )
            .unwrap();
        let bytes = builder.finish().unwrap();
        let batch =
            || vec![NewBatch { header: BatchHeader::check(&bytes).unwrap(), bytes: bytes[..].into() }];
        let context = AppendContext {
            leader_epoch: self.epoch,
            may_set_back: false,
            now: self.now,
            high_watermark: self.log.high_watermark(),
            timestamp_type: TimestampType::CreateTime,
        };
        while let Err(error) = self.log.append(batch(), context) {
            assert_eq!(error.kind, AppendErrorKind::NoSpaceYet);
            self.sync();
        }
        self.sync();
        self.log.set_high_watermark(self.log.end_offset());
        self.now.0 += 1;
    }

    fn sync(&mut self) {
        self.log.run_jobs(JobOptions { sync: true });
    }

    /// Compacts the whole log, and removes its tombstones.
    fn compact(&mut self) {
        self.log.allow_tombstone_removal(Offset::MAX);
        for _ in 0..4 {
            self.now.0 += 10;
            self.log.compact(
                self.now,
                &CompactionSettings { lag_ms_max: Some(1), delete_retention_ms: 1, ..Default::default() },
            );
            self.sync();
        }
    }

    fn run(&mut self, job: ArchiveJob) -> Result<JobReport> {
        self.random += 1 << 32;
        let context = JobContext {
            bucket: &self.bucket,
            cluster: "c",
            partition: PARTITION,
            leader_epoch: self.epoch,
            head: &self.head,
            log: &self.log.reader(),
            contradicts: &|head| head.end > self.agrees_to,
            limits: self.limits,
            now: self.now,
            random: self.random,
        };
        ready(run(job, &context)).map(|output| output.report)
    }

    fn commit(&mut self, job: ArchiveJob) -> ManifestSummary {
        let report = self.run(job).unwrap();
        self.head = report.head.expect("the job makes a head");
        report.summary
    }

    fn upload_all(&mut self) {
        while self.head.end < self.log.end_offset() {
            self.commit(UPLOAD);
        }
    }

    fn sweep(&mut self, generation: Option<u64>) {
        self.run(ArchiveJob::Sweep { generation }).unwrap();
    }

    fn manifest(&self) -> Manifest {
        ready(load_manifest(&self.bucket, self.head.manifest.as_ref().unwrap(), Default::default())).unwrap()
    }

    fn objects(&self) -> Vec<ObjectEntry> {
        let Manifest { pages, objects, .. } = self.manifest();
        pages
            .iter()
            .flat_map(|page| ready(load_page(&self.bucket, page)).unwrap().objects)
            .chain(objects)
            .collect()
    }

    fn ends(&self) -> Vec<u64> {
        self.objects().iter().map(|object| object.offsets.end.0).collect()
    }

    fn stored(&self) -> BTreeSet<String> {
        self.bucket.objects().into_keys().collect()
    }

    fn referenced(&self) -> BTreeSet<String> {
        let lists =
            self.manifest().pages.into_iter().map(|entry| entry.page).chain(self.head.manifest.clone());
        lists
            .map(|it| it.name)
            .chain(self.objects().into_iter().map(|it| it.name))
            .map(|name| name.to_string())
            .collect()
    }

    /// Checks that a sweep leaves only the head's objects, and that they are the log from `from` on.
    #[track_caller]
    fn assert_archived_from(&mut self, from: u64) {
        self.sweep(Some(self.head.generation));
        assert_eq!(self.stored(), self.referenced());
        let (mut archived, mut end) = (Vec::new(), Offset(from));
        for object in self.objects() {
            assert_eq!(std::mem::replace(&mut end, object.offsets.end), object.offsets.start);
            let footer = ready(load_footer(&self.bucket, &object)).unwrap();
            archived.extend(ready(load_blocks(&self.bucket, &object, &footer.blocks)).unwrap().concat());
        }
        let local =
            Vec::from_iter(self.log.reader().frames_since(Offset(from)).flat_map(|frame| frame.unwrap().1));
        assert!(archived == local, "{} bytes are archived, and {} in the log", archived.len(), local.len());
        let ArchiveHead { end, bytes, chain, leader_epoch, .. } = self.head;
        let expected =
            (self.log.end_offset(), local.len() as u64, Some(self.log.chain()), self.log.leader_epoch());
        assert_eq!((end, bytes, chain, leader_epoch), expected);
    }
}

#[test]
fn upload_takes_whole_objects_and_leaves_the_rest_for_later() {
    let mut leader = Leader::with_records(5);
    assert_eq!(leader.commit(UPLOAD).next_append_time, Some(Timestamp(4)));
    assert_eq!((leader.ends(), leader.bucket.counts().puts), (vec![2, 4], 3));
    leader.epoch = LeaderEpoch(4);
    leader.append_keys(0..60);
    leader.upload_all();
    leader.assert_archived_from(0);
    assert_eq!(leader.manifest().epochs, *leader.log.epochs());
}

#[test]
fn upload_takes_as_many_bytes_in_small_objects_as_in_full_ones() {
    let mut leader = Leader::with_records(20);
    leader.commit(ArchiveJob::Upload(UploadRange { bytes_max: Some(FRAME), ..ALL }));
    assert_eq!(leader.ends(), Vec::from_iter(1..=8));
}

#[test]
fn object_ends_before_its_append_times_span_too_long() {
    let mut leader = Leader::with_records(7);
    leader.limits.object_bytes = 100 * FRAME;
    leader.commit(ArchiveJob::Upload(UploadRange { span_max: Some(Duration::from_millis(2)), ..ALL }));
    assert_eq!(leader.ends(), [3, 6, 7]);
}

/// KAFKA-16511: overlapping uploads of two leaders stayed in the bucket.
#[test]
fn upload_that_stops_at_any_request_leaves_no_gap_and_no_orphan() {
    for (requests, is_deposed) in (0..=8).flat_map(|requests| [(requests, false), (requests, true)]) {
        let mut leader = Leader::with_records(2);
        leader.upload_all();
        leader.append_keys(0..8);
        leader.bucket.fail_after(requests, BucketErrorKind::Unavailable);
        assert_eq!(leader.run(UPLOAD).is_ok(), requests == 8);
        leader.bucket.heal();
        leader.epoch.0 += u32::from(is_deposed);
        // The controller may still accept the upload of the current leader.
        let expected = if is_deposed { leader.referenced() } else { leader.stored() };
        leader.sweep(Some(1));
        assert_eq!(leader.stored(), expected);
        leader.append_keys(0..1);
        leader.upload_all();
        leader.assert_archived_from(0);
    }
}

#[test]
fn sweep_removes_temporary_files_once_their_upload_cannot_count() {
    let mut leader = Leader::with_records(2);
    leader.run(UPLOAD).unwrap();
    for name in leader.stored() {
        leader.bucket.set(&name, None);
        leader.bucket.set(&names::temporary(&name, 7), Some(Bytes::new()));
    }
    let unfinished = leader.stored();
    leader.sweep(None);
    assert!(unfinished.len() > 1 && leader.stored() == unfinished);
    leader.upload_all();
    leader.assert_archived_from(0);
}

#[test]
fn sweep_of_a_deposed_leader_keeps_later_and_foreign_objects() {
    let mut leader = Leader::with_records(2);
    leader.upload_all();
    let before = (leader.head.clone(), leader.epoch);
    leader.epoch.0 += 1;
    leader.append_keys(0..4);
    leader.upload_all();
    for name in ["notes.txt", "copy/00000000000000000001-1-0000000000000001.page"] {
        leader.bucket.set(&(names::partition_prefix("c", PARTITION) + name), Some(Bytes::new()));
    }
    let stored = leader.stored();
    (leader.head, leader.epoch) = before;
    leader.sweep(Some(1));
    assert_eq!(leader.stored(), stored);
}

/// KAFKA-20732: a new leader counted the offsets in both tiers twice, and deleted live records.
#[test]
fn size_retention_counts_each_offset_once() {
    let mut leader = Leader::with_records(40);
    leader.upload_all();
    leader.append_keys(0..5);
    leader.epoch.0 += 1;
    let keep = |bytes| ArchiveJob::Expire { before: None, keep_bytes: Some(bytes) };
    for bytes in [50 * FRAME, 43 * FRAME + 1] {
        assert_eq!(leader.run(keep(bytes)).unwrap().head, None);
    }
    for (frames, start) in [(43, 2), (30, 14), (0, 40)] {
        leader.commit(keep(frames * FRAME));
        assert_eq!((leader.head.start, leader.head.bytes), (Offset(start), (40 - start) * FRAME));
    }
    leader.upload_all();
    leader.assert_archived_from(40);
}

#[test]
fn age_and_trims_drop_whole_objects_at_every_position() {
    for (to, is_trim) in (2..16).flat_map(|to| [(to, false), (to, true)]) {
        let (mut leader, first) = (Leader::with_records(16), to / 2 * 2);
        leader.upload_all();
        leader.head = leader.head.trimmed(Offset(if is_trim { to } else { 0 }));
        let summary = leader.commit(ArchiveJob::Expire {
            before: (!is_trim).then_some(Timestamp(to as i64)),
            keep_bytes: None,
        });
        assert_eq!(
            (leader.head.start.0, summary.oldest.unwrap().end.0),
            (if is_trim { to } else { first }, first + 2)
        );
        assert_eq!(leader.head.deleted, deleted_times(first, first as i64 - 1));
        leader.assert_archived_from(first);
    }
}

fn deleted_times(end: u64, highest: i64) -> DeletedTimes {
    DeletedTimes { end: Offset(end), highest: Timestamp(highest) }
}

#[test]
fn deleted_times_cover_only_the_offsets_that_were_archived() {
    let mut leader = Leader::with_records(8);
    leader.upload_all();
    leader.append_keys(0..6);
    leader.head = leader.head.trimmed(Offset(10));
    leader.upload_all();
    assert_eq!(leader.head.deleted, deleted_times(8, 7));
    assert_eq!(leader.manifest().listed_start(), Offset(10));

    // The timestamps of the offsets 8 and 9 are unknown, so the next object's bound is wider.
    leader.head = leader.head.trimmed(Offset(12));
    leader.commit(AFTER_TRIM);
    assert_eq!(leader.head.deleted, deleted_times(12, 11 + HOUR_MS));
}

#[test]
fn deleted_times_return_after_an_earlier_release_has_dropped_them() {
    let mut leader = Leader::with_records(8);
    leader.upload_all();
    leader.head = leader.head.trimmed(Offset(2));
    leader.commit(AFTER_TRIM);
    let mut stored = leader.head.to_stored();
    assert_eq!(ArchiveHead::from_stored(stored.clone()).unwrap().deleted, deleted_times(2, 1));

    (stored.deleted_end, stored.deleted_timestamp) = (0, 0);
    leader.head = ArchiveHead::from_stored(stored).unwrap().trimmed(Offset(4));
    leader.commit(AFTER_TRIM);
    assert_eq!(leader.head.deleted, deleted_times(4, 3 + HOUR_MS));
}

#[test]
fn manifest_stays_small_and_names_one_that_is_a_grace_period_old() {
    let (mut leader, mut history) = (Leader::with_records(0), Vec::new());
    leader.limits.page_entries = 16;
    for hour in 0..100 {
        leader.now = Timestamp(hour * HOUR_MS);
        leader.append_keys(0..1);
        let generations = leader.commit(UPLOAD).generations;
        history.push(leader.referenced());
        let released = generations.iter().rfind(|(_, at)| leader.now.0 - at.0 >= 24 * HOUR_MS);
        assert!(hour < 30 || leader.now.0 - released.unwrap().1.0 < 30 * HOUR_MS);
        if let Some(&(generation, _)) = released.filter(|_| hour % 10 == 0) {
            leader.sweep(Some(generation));
            assert_eq!(
                leader.stored(),
                history[generation as usize - 1..].iter().flatten().cloned().collect()
            );
        }
    }
    let Manifest { pages, objects, retired, .. } = leader.manifest();
    assert_eq!((pages.len(), objects.len(), retired.len()), (6, 4, 8));
}

#[test]
fn lost_page_stops_no_upload_and_loses_no_other_object() {
    let mut leader = Leader::with_records(8);
    leader.upload_all();
    leader.bucket.set(&leader.manifest().pages[0].page.name, None);
    leader.append_keys(0..2);
    leader.upload_all();
    let stored = leader.stored();
    let swept = leader.run(ArchiveJob::Sweep { generation: Some(leader.head.generation) });
    assert_eq!((swept.unwrap_err().to_cause().label(), leader.stored()), ("damaged", stored));
    leader.head = leader.head.trimmed(Offset(6));
    leader.commit(AFTER_TRIM);
    leader.assert_archived_from(6);
}

#[test]
fn uploads_stop_at_a_gap_or_a_lost_manifest_until_a_trim() {
    for (is_gap, message) in
        [(true, "trim the partition to 5"), (false, "(offsets 0 to 3) is damaged: it is missing")]
    {
        let mut leader = Leader::with_records(4);
        leader.upload_all();
        leader.append_keys(0..4);
        match is_gap {
            true => leader.log.delete_before(Offset(5)),
            false => leader.bucket.set(&leader.head.manifest.as_ref().unwrap().name, None),
        }
        leader.sync();
        let error = leader.run(UPLOAD).unwrap_err().to_string();
        assert!(error.ends_with(message), "{error}");
        leader.head = leader.head.trimmed(Offset(5));
        leader.upload_all();
        leader.assert_archived_from(5);
    }
}

#[test]
fn replacement_waits_for_the_cut_and_leaves_the_compacted_log() {
    let mut leader = Leader::with_records(12);
    leader.append_keys((0..12).chain(0..12));
    leader.upload_all();
    leader.compact();
    let replace = |cut| ArchiveJob::Replace { range: ALL, stored_cut: Offset(cut) };
    assert_eq!(leader.run(replace(35)).unwrap().head, None);
    leader.commit(replace(36));
    assert!(leader.head.bytes < 13 * FRAME);
    leader.assert_archived_from(0);
}

#[test]
fn upload_replaces_an_archive_that_missed_a_tombstone() {
    let mut leader = Leader::with_records(4);
    leader.upload_all();
    leader.append(2, None);
    leader.append_keys(8..9);
    leader.compact();
    assert_eq!(
        leader.commit(ArchiveJob::Upload(UploadRange { is_compacted: true, ..ALL })).removed_to,
        Offset(5)
    );
    leader.assert_archived_from(0);
}

#[test]
fn adoption_takes_the_newest_whole_manifest_that_the_log_agrees_with() {
    for (known, agrees_to, is_last_swept, end) in
        [(0, 8, false, 8), (1, 8, true, 6), (1, 5, false, 4), (1, 2, false, 2), (4, 8, false, 8)]
    {
        let (mut leader, mut heads) = (Leader::with_records(0), vec![ArchiveHead::default()]);
        for _ in 0..4 {
            leader.append_keys(0..2);
            leader.upload_all();
            heads.push(leader.head.clone());
        }
        if is_last_swept {
            leader.bucket.set(&leader.objects()[3].name, None);
        }
        (leader.head, leader.agrees_to, leader.epoch) =
            (heads[known].clone(), Offset(agrees_to), LeaderEpoch(99));
        leader.commit(ArchiveJob::Adopt);
        assert_eq!((leader.head.generation, leader.head.end), (5, Offset(end)));
        leader.upload_all();
        leader.assert_archived_from(0);
    }
}

#[test]
fn adoption_keeps_a_head_whose_manifest_is_lost() {
    let mut leader = Leader::with_records(4);
    leader.upload_all();
    let before = leader.head.clone();
    leader.bucket.set(&before.manifest.as_ref().unwrap().name, None);
    leader.commit(ArchiveJob::Adopt);
    assert_eq!(leader.head, ArchiveHead { generation: before.generation + 1, ..before });
    leader.head = leader.head.trimmed(Offset(4));
    leader.append_keys(0..2);
    leader.upload_all();
    leader.assert_archived_from(4);
}
