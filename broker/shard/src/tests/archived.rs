//! A log under the archive's head: the new leader's check, refills, and the limits of deletion and compaction.

use futures_util::FutureExt;
use quire_archive::{Bucket, Manifest, MemoryBucket, ObjectBuilder, store_manifest};
use quire_engine::controller::image::archive::ArchivePolicy;
use quire_engine::controller::image::origin::EPOCHS_SKIPPED;
use quire_engine::replication::ArchiveAssignment;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::{self, Marker, ProducerIdentity};
use quire_protocol::frame::Chain;
use quire_protocol::replicate::LeaderMessage;
use quire_protocol::topic_config::CleanupPolicy;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence};
use quire_storage::disk::{CrashOptions, Fault};

use super::suspects::{OTHER, last_follow, two_replicas};
use super::*;
use crate::fetch_refill;

const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
/// A record of this size fills a segment.
const LARGE: usize = 40_000;

fn config(cleanup: CleanupPolicy) -> TopicConfig {
    TopicConfig {
        cleanup,
        segment_bytes: limits::SEGMENT_BYTES_MIN,
        dirty_millionths_min: 0,
        ..TopicConfig::default()
    }
}

/// An archive whose local copies may be deleted at once.
fn tiered(head: &ArchiveHead) -> ArchiveAssignment {
    let policy = ArchivePolicy {
        is_copying: true,
        is_whole_on_disk: false,
        interval: Duration::ZERO,
        local_retention: None,
        local_retention_bytes: Some(1),
    };
    ArchiveAssignment { policy, head: Some(Arc::new(head.clone())), stored_cut: None, must_adopt: false }
}

fn whole(head: &ArchiveHead) -> ArchiveAssignment {
    let mut archive = tiered(head);
    archive.policy.is_whole_on_disk = true;
    archive
}

impl Rig {
    fn with_records(cleanup: CleanupPolicy, leader_epoch: u32, count: usize, len: usize) -> Rig {
        let mut rig = Rig::with_epoch(SimDisk::new(1), config(cleanup), LeaderEpoch(leader_epoch));
        for _ in 0..count {
            rig.append(1, len, |_| {});
        }
        rig
    }

    /// Appends a batch whose records all have one key, and returns its offset.
    fn append(&mut self, records: usize, len: usize, change: impl FnOnce(&mut ProduceRequest)) -> u64 {
        let mut stream = Stream::new(Acks::All);
        let Event::Produce(_, mut request) = self.produce_event(&stream, "v") else { unreachable!() };
        let mut builder = BatchBuilder::new(Compression::None);
        let record =
            Record { key: Some("k".into()), value: Some(vec![b'x'; len].into()), ..Record::default() };
        for _ in 0..records {
            builder.push(&record, Timestamp(1)).expect("it fits");
        }
        request.batch = builder.finish().expect("nothing to compress")[..].into();
        change(&mut request);
        request.header = BatchHeader::parse(&request.batch).expect("just built");
        self.apply_and_run(Event::Produce(PARTITION, request));
        stream.take_offsets()[0].expect("it is acknowledged")
    }

    fn begin_transaction(&mut self, sequence: u32, number: u32) -> u64 {
        self.append(1, 1, |request| {
            batch::number(&mut request.batch, PRODUCER, Sequence(sequence));
            batch::mark_transactional(&mut request.batch);
            request.enlisted = Some(TransactionNumber(number));
        })
    }

    /// Stores each frame below `end` as an object, and returns the head.
    fn upload(&self, bucket: &MemoryBucket, end: u64) -> ArchiveHead {
        let mut manifest = Manifest::default();
        let mut head = ArchiveHead::default();
        while head.end.0 < end {
            let (slice, aborted) = self
                .handle()
                .reader()
                .read_committed(head.end, 1, Offset(end), Residency::Any)
                .expect("intact");
            let mut builder = ObjectBuilder::new(head.end, 1024);
            builder.push(&slice, &aborted);
            let last = builder.last_frame().expect("it is stable");
            (head.end, head.chain, head.leader_epoch) =
                (last.next_offset(), Some(last.chain), last.leader_epoch);
            let (parts, entry) = builder.finish(head.end.to_string().into());
            bucket.put(&entry.name, parts).now_or_never().expect("ready").expect("stored");
            manifest.objects.push(entry);
        }
        let stored = store_manifest(bucket, "manifest".into(), &manifest).now_or_never().expect("ready");
        ArchiveHead { manifest: Some(stored.expect("stored")), ..head }
    }

    fn head_at(&self, end: u64) -> ArchiveHead {
        self.upload(&MemoryBucket::default(), end)
    }

    fn assign_archive(&mut self, assignment: Assignment, archive: ArchiveAssignment) {
        let assignment = Arc::new(Assignment { archive: Some(Arc::new(archive)), ..assignment });
        self.apply_and_run(Event::Configure {
            partition: PARTITION,
            assignment,
            config: self.shared.config(),
        });
    }

    fn lead_archived(&mut self, leader_epoch: u32, archive: ArchiveAssignment) {
        self.assign_archive(Assignment::alone(BrokerId(0), LeaderEpoch(leader_epoch)), archive);
    }

    /// Answers the shard's requests, and returns their first offsets.
    fn serve_refills(&mut self, bucket: &MemoryBucket) -> Vec<u64> {
        let mut asked = Vec::new();
        while let Some(Outgoing::Refill(request)) = self.shard.take_outgoing().pop() {
            assert!(!self.handle().role().is_leading);
            asked.push(request.from.0);
            let data = fetch_refill(bucket, &request).now_or_never().expect("ready").ok();
            self.apply_and_run(Event::Refilled(request, data));
        }
        asked
    }

    /// Returns the clients' log start, the local one, and the log end.
    fn bounds(&self) -> [u64; 3] {
        let handle = self.handle();
        [handle.log_start().0, handle.reader().log_start().0, handle.reader().end_offset().0]
    }

    fn chains(&self) -> Vec<Chain> {
        self.handle()
            .reader()
            .frames_since(Offset::ZERO)
            .map(|frame| frame.expect("intact").0.chain)
            .collect()
    }

    /// Stands in for the uploader, which finds every object in the bucket.
    fn run_retention(&mut self) {
        for _ in 0..4 {
            self.advance_and_run(RETENTION_INTERVAL);
            let reader = self.handle().reader().clone();
            reader.awaited_permission().into_iter().for_each(|end| reader.permit_deletion(end));
        }
    }
}

#[test]
fn leader_with_a_shorter_or_other_log_continues_at_the_heads_end() {
    let head = Rig::with_records(CleanupPolicy::Delete, 2, 5, 1).head_at(5);
    // The log's epoch, records and their size; the new epoch; and the resulting bounds. The last head arrives during the epoch.
    for (epoch, count, len, next_epoch, bounds) in [
        (2, 7, 1, 3, [0, 0, 7]),
        (2, 5, 1, 3, [0, 0, 5]),
        (2, 0, 1, 3, [0, 5, 5]),
        (2, 4, 1, 3, [0, 5, 5]),
        (1, 7, 1, 3, [0, 5, 5]),
        (2, 5, 2, 3, [0, 5, 5]),
        (3, 2, 1, 3, [0, 5, 5]),
    ] {
        let mut rig = Rig::with_records(CleanupPolicy::Delete, epoch, count, len);
        // Idle logs are not in memory, so only their leader epochs can be compared.
        rig.run_retention();
        rig.disk.drop_caches();
        rig.lead_archived(next_epoch, tiered(&head));
        assert_eq!(rig.bounds(), bounds, "{count} records of epoch {epoch}");
        assert!(rig.handle().is_continuing_archive() && !rig.shared.is_suspect());
        assert!(rig.shard.take_outgoing().is_empty(), "it needs neither the bucket nor the controller");
        assert_eq!(rig.produce_once("next"), [Ok(bounds[2])]);
        let slice = rig.handle().reader().read(head.end, 1, Offset::MAX, Residency::Any).expect("intact");
        let (frame, batch) = slice.batches().next().expect("it was appended");
        assert_eq!(frame.chain, frame.chain_after(&head.chain.expect("known"), batch));
    }
}

#[test]
fn recovered_leader_takes_no_records_until_it_has_adopted_a_head() {
    let source = Rig::with_records(CleanupPolicy::Delete, 1, 5, 1);
    let mut rig = Rig::with_records(CleanupPolicy::Delete, 1, 2, 1);
    rig.lead_archived(2, ArchiveAssignment { must_adopt: true, ..tiered(&source.head_at(1)) });
    assert_eq!(rig.produce_once("early"), [Err(ErrorCode::Unavailable)]);
    rig.lead_archived(2, tiered(&source.head_at(5)));
    assert_eq!(rig.produce_once("next"), [Ok(5)]);
}

/// Seed 0x4205101bd: an older copy of a disk was elected, and refused the complete replica while it waited for the bucket.
#[test]
fn elected_replica_that_lacks_archived_records_without_a_cause_reports_itself() {
    let head = Rig::with_records(CleanupPolicy::Delete, 1, 5, 1).head_at(5);
    for archive in [whole(&head), tiered(&head)] {
        for (epoch, unclean_epoch, is_reported) in
            [(3, None, true), (3, Some(LeaderEpoch(2)), false), (EPOCHS_SKIPPED, None, false)]
        {
            let mut rig = Rig::with_records(CleanupPolicy::Delete, 1, 2, 1);
            let elected = Assignment { unclean_epoch, ..two_replicas(Some(BrokerId(0)), epoch, true) };
            rig.assign_archive(elected, archive.clone());
            let outgoing = rig.shard.take_outgoing();
            assert_eq!(outgoing.iter().any(|it| matches!(it, Outgoing::ReportSuspect { .. })), is_reported);
            if is_reported {
                assert_eq!((rig.handle().role().is_leading, rig.bounds()), (false, [0, 0, 2]));
            }
        }
    }
}

#[test]
fn refill_keeps_only_a_proven_prefix() {
    let source = Rig::with_records(CleanupPolicy::Compact, 1, 20, 1);
    let bucket = MemoryBucket::default();
    let head = source.upload(&bucket, 20);
    for (count, len, asked) in [(0, 1, &[0, 16][..]), (5, 1, &[5]), (5, 2, &[5, 0, 16]), (20, 2, &[0, 16])] {
        let mut rig = Rig::with_records(CleanupPolicy::Compact, 1, count, len);
        rig.lead_archived(2, whole(&head));
        assert_eq!(rig.serve_refills(&MemoryBucket::default()), asked[..1]);
        assert_eq!(rig.chains().len(), count, "nothing is dropped while the bucket fails");
        assert_eq!(rig.produce_once("early"), [Err(ErrorCode::NotLeader)]);
        rig.advance_and_run(Duration::from_secs(1));
        assert_eq!(rig.serve_refills(&bucket), asked);
        assert_eq!(rig.chains(), source.chains());
        assert_eq!(rig.produce_once("next"), [Ok(20)]);
    }
}

#[test]
fn refill_does_not_join_a_log_with_compacted_frames() {
    let mut source = Rig::with_records(CleanupPolicy::Compact, 1, 6, LARGE);
    let bucket = MemoryBucket::default();
    source.run_retention();
    let mut rig = Rig::with_records(CleanupPolicy::Compact, 1, 3, LARGE);
    rig.lead_archived(2, whole(&source.upload(&bucket, 6)));
    assert_eq!(rig.serve_refills(&bucket), [3, 0]);
    assert_eq!(rig.read_offsets(), source.read_offsets());
}

/// The head starts inside a batch, and ends inside a transaction.
#[test]
fn interrupted_refill_is_repeated_and_ends_the_open_transaction() {
    for outcome in [TransactionOutcome::Commit, TransactionOutcome::Abort] {
        let mut source = Rig::new(config(CleanupPolicy::Delete));
        let bucket = MemoryBucket::default();
        source.append(2, 1, |_| {});
        source.begin_transaction(0, 1);
        let marker = Marker { producer: PRODUCER, number: TransactionNumber(1), outcome };
        source.append(1, 1, |request| request.batch = marker.encode(Timestamp(1)));
        let head = source.upload(&bucket, 3).trimmed(Offset(1));
        for operations in (outcome as u64..).step_by(2) {
            let mut rig = Rig::with_records(CleanupPolicy::Delete, 2, 4, 1);
            rig.disk.inject(Fault::StopsAfter { operations });
            rig.lead_archived(3, whole(&head));
            rig.serve_refills(&bucket);
            let is_last = !rig.disk.is_stopped();
            let disk = rig.disk.fork(operations);
            disk.crash(&CrashOptions::default());
            disk.heal();
            let mut rig = Rig::unopened(disk, config(CleanupPolicy::Delete), LeaderEpoch(4));
            rig.shared.configure(Arc::new(two_replicas(None, 3, true)), rig.shared.config());
            rig.open();
            rig.lead_archived(4, whole(&head));
            rig.serve_refills(&bucket);
            assert_eq!(
                (rig.bounds(), &rig.chains()[..2]),
                ([1, 1, 4], &source.chains()[..2]),
                "{operations}"
            );
            let (slice, aborted) = rig
                .handle()
                .reader()
                .read_committed(Offset(2), 1, Offset::MAX, Residency::Any)
                .expect("intact");
            assert_eq!(
                (slice.next_offset.0, aborted.len()),
                (3, usize::from(outcome == TransactionOutcome::Abort))
            );
            assert_eq!(rig.begin_transaction(1, 2), 4);
            if is_last {
                break;
            }
        }
    }
}

#[test]
fn restored_batches_are_not_taken_for_those_of_a_new_producer() {
    let number = |request: &mut ProduceRequest| batch::number(&mut request.batch, PRODUCER, Sequence(0));
    let mut source = Rig::new(TopicConfig::default());
    let bucket = MemoryBucket::default();
    source.append(1, 1, number);
    for (leader_epoch, offset) in [(2, 0), (1 + EPOCHS_SKIPPED, 1)] {
        let mut rig = Rig::new(TopicConfig::default());
        rig.lead_archived(leader_epoch, whole(&source.upload(&bucket, 1)));
        rig.serve_refills(&bucket);
        assert_eq!(rig.append(1, 1, number), offset);
    }
}

#[test]
fn local_deletion_stops_at_the_head_and_at_batches_that_may_be_retried() {
    let mut rig = Rig::with_records(CleanupPolicy::Delete, 1, 4, LARGE);
    rig.append(1, LARGE, |request| batch::number(&mut request.batch, PRODUCER, Sequence(0)));
    (0..3).for_each(|_| _ = rig.append(1, LARGE, |_| {}));
    let first = rig.head_at(2);
    let second = rig.head_at(6);
    let expiring = TopicConfig { retention_bytes: Some(1), ..config(CleanupPolicy::Delete) };
    rig.apply(configure(expiring));
    for (archive, bounds) in [
        (ArchiveAssignment { head: None, ..tiered(&first) }, [0, 0, 8]),
        (whole(&first), [0, 0, 8]),
        (whole(&first.trimmed(Offset(1))), [1, 1, 8]),
        (tiered(&first.trimmed(Offset(1))), [1, 2, 8]),
        (tiered(&second.trimmed(Offset(1))), [1, 4, 8]),
    ] {
        rig.lead_archived(1, archive);
        rig.apply(Event::Trim { partition: PARTITION, to: Offset(8) });
        rig.run_retention();
        assert_eq!(rig.bounds(), bounds);
    }
    rig.advance_and_run(limits::PRODUCER_IDLE_TIME);
    assert_eq!(rig.bounds(), [1, 4, 8], "nothing has confirmed the copy in the bucket");
    rig.run_retention();
    assert_eq!(rig.bounds(), [1, 6, 8]);
    // Once copying has stopped and the archive has expired, the topic's own retention applies.
    let mut stopped = tiered(&second.trimmed(second.end));
    stopped.policy.is_copying = false;
    rig.lead_archived(1, stopped);
    rig.run_retention();
    assert_eq!(rig.bounds(), [7, 7, 8]);
}

#[test]
fn follower_deletes_only_below_the_head_that_it_has_applied() {
    let mut rig = Rig::with_records(CleanupPolicy::Delete, 1, 6, LARGE);
    let first = rig.head_at(2);
    let second = rig.head_at(5);
    rig.assign_archive(two_replicas(Some(OTHER), 2, true), tiered(&first));
    let Some(Outgoing::Connect(uplink)) = rig.shard.take_outgoing().pop() else { panic!("it follows") };
    rig.apply(Event::LinkUp { leader: OTHER });
    let slot = last_follow(&uplink).expect("it asks").slot;
    let message =
        LeaderMessage::Accepted { slot, from: Offset(6), high_watermark: Offset(6), log_start: Offset(4) };
    rig.apply_and_run(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() });
    assert_eq!(rig.bounds(), [0, 2, 6]);
    rig.assign_archive(two_replicas(Some(OTHER), 2, true), tiered(&second));
    assert_eq!(rig.bounds(), [0, 4, 6]);
}

#[test]
fn compaction_stops_at_the_head_and_at_the_stored_cut() {
    for (end, cut, left) in
        [(5, None, &[0, 1, 2, 3, 4, 5][..]), (5, Some(3), &[0, 2, 3, 4, 5]), (4, Some(5), &[0, 3, 4, 5])]
    {
        let mut rig = Rig::with_records(CleanupPolicy::Compact, 1, 6, LARGE);
        rig.lead_archived(1, ArchiveAssignment { stored_cut: cut.map(Offset), ..whole(&rig.head_at(end)) });
        rig.run_retention();
        assert_eq!(rig.read_offsets(), left, "the first frame of the epoch stays without its record");
    }
}

#[test]
fn compaction_stops_at_a_mirrors_restore_point_before_the_first_transaction() {
    let mut rig = Rig::with_records(CleanupPolicy::Compact, 1, 6, LARGE);
    let archive = ArchiveAssignment { stored_cut: Some(Offset(5)), ..whole(&rig.head_at(5)) };
    let mirror =
        Assignment { stable_limit: Some(Offset(3)), ..Assignment::alone(BrokerId(0), LeaderEpoch(1)) };
    rig.assign_archive(mirror, archive);
    rig.run_retention();
    assert_eq!(rig.read_offsets(), [0, 2, 3, 4, 5]);
}

#[test]
fn records_that_a_salvage_has_lost_are_read_from_the_archive() {
    let mut rig = Rig::with_records(CleanupPolicy::Delete, 1, 1, 1);
    (0..4).for_each(|_| _ = rig.append(1, LARGE, |_| {}));
    let mut archive = tiered(&rig.head_at(4));
    archive.policy.local_retention_bytes = None;
    rig.damage_first_segment();
    rig.apply_and_run(Event::Damaged { partition: PARTITION, what: "a flipped bit".into() });
    let elected = Assignment {
        election: crate::assignment::Election::Unclean,
        ..Assignment::alone(BrokerId(0), LeaderEpoch(2))
    };
    rig.assign_archive(elected, archive);
    assert_eq!(rig.bounds(), [0, 3, 5]);
}
