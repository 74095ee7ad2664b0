//! A mirror's requests, and the writes that a mirror refuses.

use std::assert_matches;

use bytes::{Bytes, BytesMut};
use quire_engine::controller::image::mirrors::MirrorState::{self, Copying, Promoting, Writable};
use quire_engine::controller::image::mirrors::Truncation;
use quire_protocol::batch::{self, Marker, ProducerIdentity};
use quire_protocol::topic_config::CleanupPolicy;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, frame};
use quire_storage::NewBatch;

use super::CopyContent::{AbortOpenTransactions, Batches, Bridge, SkipTo};
use super::compacting::cleanup_config;
use super::suspects::two_replicas;
use super::*;

fn producer(id: u64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) }
}

fn placed(offset: u64, bytes: &[u8]) -> NewBatch {
    let mut bytes = BytesMut::from(bytes);
    batch::stamp(&mut bytes, Offset(offset), LeaderEpoch(1));
    NewBatch { header: BatchHeader::check_stored(&bytes).expect("it is intact"), bytes }
}

fn plain(offset: u64) -> NewBatch {
    placed(offset, &test_batch(&"v".repeat(30_000)))
}

fn numbered(offset: u64, id: u64) -> NewBatch {
    let mut bytes = test_batch("v").to_vec();
    batch::number(&mut bytes, producer(id), Sequence::ZERO);
    placed(offset, &bytes)
}

fn transactional(offset: u64, id: u64) -> NewBatch {
    let mut bytes = numbered(offset, id).bytes;
    batch::mark_transactional(&mut bytes);
    placed(offset, &bytes)
}

fn commit(offset: u64, id: u64) -> NewBatch {
    let marker =
        Marker { producer: producer(id), number: TransactionNumber(1), outcome: TransactionOutcome::Commit };
    placed(offset, &marker.encode(Timestamp(1)))
}

impl Rig {
    fn mirror(config: TopicConfig) -> Rig {
        let mut rig = Rig::new(config);
        rig.set_mirror(Copying);
        rig
    }

    fn set_mirror(&mut self, mirror: MirrorState) {
        let assignment = Arc::new(Assignment { mirror, ..Assignment::alone(BrokerId(0), LeaderEpoch(1)) });
        self.apply_and_run(Event::Configure {
            partition: PARTITION,
            assignment,
            config: self.handle().config(),
        });
    }

    fn submit_copy(
        &mut self,
        epoch: u32,
        end: u64,
        content: CopyContent,
    ) -> impl FnOnce() -> Result<u64, ErrorCode> + use<> {
        let permit = self.budget.clone().try_acquire_owned().expect("a large budget").into();
        let request =
            CopyRequest { leader_epoch: LeaderEpoch(epoch), expected_end: Offset(end), content, permit };
        let (reply, mut result) = oneshot::channel();
        self.apply(Event::Copy(PARTITION, request, reply));
        move || result.try_recv().expect("the shard has replied").map(|end| end.0).map_err(|error| error.code)
    }

    fn copy(&mut self, end: u64, content: CopyContent) -> Result<u64, ErrorCode> {
        let result = self.submit_copy(1, end, content);
        self.run_all();
        result()
    }

    fn produce_built(&mut self, built: NewBatch) -> Vec<Result<u64, ErrorCode>> {
        let mut stream = Stream::new(Acks::All);
        let Event::Produce(id, request) = self.produce_event(&stream, "v") else { unreachable!() };
        self.apply_and_run(Event::Produce(
            id,
            ProduceRequest { header: built.header, batch: built.bytes, ..request },
        ));
        stream.take_offsets()
    }

    /// The first offset and the marker's offset of each aborted transaction.
    fn aborted_ranges(&self) -> Vec<(u64, u64)> {
        let read = self.handle().reader().read_committed(Offset::ZERO, 1 << 20, Offset::MAX, Residency::Any);
        read.expect("it is intact").1.iter().map(|it| (it.first_offset.0, it.marker_offset.0)).collect()
    }
}

#[test]
fn batches_keep_their_offsets_and_bytes_across_gaps_and_segments() {
    let timestamp_type = quire_protocol::topic_config::MessageTimestampType::LogAppendTime;
    let mut rig =
        Rig::mirror(TopicConfig { segment_bytes: 65_536, timestamp_type, ..TopicConfig::default() });
    let last = limits::MIRROR_GAP_OFFSETS_MAX;
    let batches = [3, 4, 6, 1 << 31, 1 << 33, last].map(plain);
    assert_eq!(rig.copy(0, Batches(batches.to_vec())), Ok(last + 1));
    let frames = rig.handle().reader().frames_since(Offset::ZERO);
    let mut stored: Vec<Bytes> =
        frames.map(|it| it.expect("it is intact").1.slice(frame::HEADER_LEN..)).collect();
    stored.retain(|batch| !BatchHeader::parse(batch).expect("it was checked").is_bridge());
    assert!(stored == batches.map(|batch| batch.bytes));
    assert_eq!(rig.handle().reader().high_watermark(), Offset(last + 1));
}

#[test]
fn stale_and_impossible_requests_append_nothing() {
    let mut rig = Rig::mirror(TopicConfig::default());
    let first = rig.submit_copy(1, 0, Batches(vec![plain(0)]));
    assert_eq!(
        rig.copy(0, Batches(vec![plain(0)])),
        Err(ErrorCode::PartitionChanged),
        "the first waits for space"
    );
    assert_eq!(first(), Ok(1));
    assert_eq!(rig.submit_copy(0, 1, Batches(vec![plain(1)]))(), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(rig.copy(2, Batches(vec![plain(2)])), Err(ErrorCode::PartitionChanged));
    assert_eq!(rig.copy(1, Bridge { to: Offset(5) }), Err(ErrorCode::PartitionChanged));
    assert_eq!(rig.copy(1, Batches(vec![plain(2), plain(2)])), Err(ErrorCode::InvalidBatch));
    assert_eq!(rig.copy(1, Batches(vec![plain(Offset::MAX.0)])), Err(ErrorCode::InvalidBatch));
    for state in [Promoting, Writable] {
        rig.set_mirror(state);
        assert_eq!(rig.copy(1, Batches(vec![plain(1)])), Err(ErrorCode::PartitionChanged));
    }
    assert_eq!((rig.read_offsets(), rig.memory_in_use()), (vec![0], 0));
}

#[test]
fn a_copy_holds_its_memory_until_it_is_synced() {
    let mut rig = Rig::mirror(TopicConfig::default());
    assert_eq!(rig.copy(0, Batches(vec![numbered(0, 1)])), Ok(1));
    assert_eq!(rig.submit_copy(1, 1, Batches(vec![numbered(1, 2)]))(), Ok(2));
    assert_eq!(rig.memory_in_use(), 1);
    rig.run_all();
    assert_eq!(rig.memory_in_use(), 0);
}

#[test]
fn producers_write_only_after_promotion_and_are_no_duplicates_of_copied_batches() {
    let mut rig = Rig::mirror(TopicConfig::default());
    assert_eq!(rig.copy(0, Batches(vec![numbered(0, 1), numbered(1, 2)])), Ok(2));
    assert_eq!(rig.produce_built(numbered(0, 1)), [Err(ErrorCode::NotPossible)]);
    assert_eq!(rig.produce_built(commit(0, 3)), [Ok(2)], "a marker succeeds, and takes no offset");
    rig.set_mirror(Promoting);
    assert_eq!(rig.produce_built(numbered(0, 1)), [Err(ErrorCode::Unavailable)]);
    assert_eq!([2, 9].map(|end| rig.copy(end, Bridge { to: Offset(9) })), [Ok(9), Ok(9)]);
    rig.set_mirror(Writable);
    assert_eq!(rig.produce_built(numbered(0, 1)), [Ok(9)]);

    rig.disk.kill();
    let mut rig = Rig::with_epoch(rig.disk.clone(), TopicConfig::default(), LeaderEpoch(2));
    assert_eq!(rig.produce_built(numbered(0, 2)), [Ok(10)]);
}

#[test]
fn transactions_without_a_marker_are_aborted() {
    let emptied = |marker: NewBatch| {
        placed(marker.header.base_offset.0, &batch::without_records(&marker.header, &marker.bytes))
    };
    let mut rig = Rig::mirror(TopicConfig::default());
    let batches = vec![transactional(0, 1), transactional(1, 2), transactional(2, 3), emptied(commit(3, 3))];
    assert_eq!(rig.copy(0, Batches(batches)), Ok(4));
    assert_eq!(rig.copy(4, SkipTo { to: Offset(5) }), Err(ErrorCode::InvalidBatch));
    assert_eq!(rig.copy(4, SkipTo { to: Offset(10) }), Ok(10));
    let batches = vec![transactional(10, 1), commit(11, 1), emptied(commit(12, 1)), transactional(13, 2)];
    assert_eq!(rig.copy(10, Batches(batches)), Ok(14));
    rig.set_mirror(Promoting);
    assert_eq!([14, 15].map(|end| rig.copy(end, AbortOpenTransactions)), [Ok(15), Ok(15)]);
    assert_eq!(rig.aborted_ranges(), [(0, 4), (1, 5), (2, 3), (13, 14)]);
}

/// The replica once led without its open transactions, so the promotion did not abort them (seed 0x39c9a4a49).
#[test]
fn replica_does_not_lead_if_its_truncation_finds_damage() {
    let config = || TopicConfig { segment_bytes: 65_536, ..TopicConfig::default() };
    let mut rig = Rig::mirror(config());
    assert_eq!(rig.copy(0, Batches(vec![transactional(0, 1)])), Ok(1));
    for offset in 1..7 {
        assert_eq!(rig.copy(offset, Batches(vec![plain(offset)])), Ok(offset + 1));
    }

    // Closing stores a snapshot at the log end, so the truncation must replay the whole log.
    rig.close();
    let mut rig = Rig::on_disk(rig.disk.clone(), config());
    rig.damage_first_segment();
    let truncation =
        Truncation { leader_epoch: LeaderEpoch(2), offsets: Offset(6)..Offset(7), is_by_promotion: true };
    let assignment = Arc::new(Assignment {
        mirror: Promoting,
        truncation: Some(truncation),
        ..two_replicas(Some(BrokerId(0)), 2, true)
    });
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::new(config()) });

    assert_eq!(rig.handle().reader().end_offset(), Offset(6));
    assert_matches!(*rig.handle().state(), PartitionState::Corrupt { .. });
    assert!(!rig.handle().role().is_leading);
    assert!(rig.shard.take_outgoing().iter().any(|it| matches!(it, Outgoing::ReportSuspect { .. })));
}

/// The replica has compacted before its metadata had the mirror's first point.
#[test]
fn replica_does_not_lead_if_it_has_compacted_a_transaction_that_the_promotion_aborts() {
    let mut rig = Rig::mirror(cleanup_config(CleanupPolicy::Compact));
    assert_eq!(rig.copy(0, Batches(vec![transactional(0, 1)])), Ok(1));
    for offset in 1..7 {
        assert_eq!(rig.copy(offset, Batches(vec![plain(offset)])), Ok(offset + 1));
    }
    assert_eq!(rig.copy(7, Batches(vec![commit(7, 1)])), Ok(8));
    rig.next_round();
    rig.run_all();
    let compacted_to = rig.handle().reader().compaction_bounds().compacted_to;
    assert!((1..=7).contains(&compacted_to.0), "{compacted_to}");

    let truncation =
        Truncation { leader_epoch: LeaderEpoch(2), offsets: Offset(7)..Offset(8), is_by_promotion: true };
    let assignment = Arc::new(Assignment {
        mirror: Promoting,
        truncation: Some(truncation),
        aborted_from: Some(Offset::ZERO),
        ..two_replicas(Some(BrokerId(0)), 2, true)
    });
    let config = rig.handle().config();
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config });

    assert_eq!(rig.handle().reader().end_offset(), Offset(8));
    assert!(!rig.handle().role().is_leading);
    assert!(rig.shard.take_outgoing().iter().any(|it| matches!(it, Outgoing::ReportSuspect { .. })));
}

/// The replica was down during a promotion in leader epoch 2, and during a return in epoch 4.
#[test]
fn replica_makes_the_oldest_truncation_that_it_has_missed() {
    let truncation = |epoch, from, to| Truncation {
        leader_epoch: LeaderEpoch(epoch),
        offsets: Offset(from)..Offset(to),
        is_by_promotion: false,
    };
    // A log with frames of epoch 3 has made the first truncation.
    for (written_in, expected) in [(1, 2), (3, 4)] {
        let mut rig = Rig::with_epoch(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(written_in));
        for offset in 0..5 {
            assert_eq!(rig.produce_built(plain(0)), [Ok(offset)]);
        }
        let assignment = Arc::new(Assignment {
            mirror: Copying,
            truncation: Some(truncation(4, 4, 9)),
            earlier_truncations: vec![truncation(2, 2, 5)],
            ..two_replicas(Some(BrokerId(1)), 4, false)
        });
        let config = rig.handle().config();
        rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config });
        assert_eq!(rig.handle().reader().end_offset(), Offset(expected));
    }
}

#[test]
fn only_trims_delete_records_until_promotion() {
    let mut rig = Rig::mirror(TopicConfig {
        segment_bytes: 65_536,
        retention_bytes: Some(1),
        ..TopicConfig::default()
    });
    assert_eq!(rig.copy(0, Batches((100..110).map(plain).collect())), Ok(110));
    rig.apply_and_run(Event::Trim { partition: PARTITION, to: Offset(50) });
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.handle().reader().log_start(), Offset(50));
    rig.set_mirror(Writable);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.handle().reader().log_start(), Offset(108));
}
