//! Batches as other brokers write them, in a mirror's log.

use quire_protocol::batch::Compactable;
use quire_storage::disk::{Disk, OpenMode};

use super::*;

/// Returns a batch of records as a source has it long after compaction has passed it, and a marker unchanged.
pub(super) fn with_past_horizon(bytes: &[u8]) -> Vec<u8> {
    let header = BatchHeader::parse(bytes).expect("it was built");
    let opened = Compactable::open(&header, bytes).expect("it was built");
    opened.retain((!header.is_control).then_some(Timestamp(1)), |_| true).expect("it is small")
}

pub(super) fn control_batch(producer: u64, key: &'static [u8], value: Option<&'static [u8]>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    let record = Record { key: Some(key.into()), value: value.map(Bytes::from), ..Record::default() };
    builder.push(&record, Timestamp(1)).expect("it is small");
    let mut bytes =
        builder.finish_numbered(Some((identity(producer), Sequence::ZERO))).expect("it is small").to_vec();
    // The attributes: transactional, and control.
    bytes[22] |= 0x30;
    batch::seal(&mut bytes);
    bytes
}

fn mirror() -> Changelog {
    Changelog { is_mirror: true, ..Changelog::new() }
}

fn read_offsets(replica: &Replica) -> Vec<u64> {
    let mut consumer = Consumer::default();
    consumer.read_to_end(replica);
    consumer.seen.iter().map(|offset| offset.0).collect()
}

fn log_version(replica: &Replica) -> u8 {
    let manifest = replica.disk.open(&Path::new(DIR).join("manifest"), OpenMode::Read).expect("it exists");
    let mut version = [0];
    manifest.read_exact_at(12, &mut version).expect("it is longer");
    version[0]
}

#[test]
fn the_key_alone_decides_a_marker() {
    let mut log = mirror();
    for (key, value) in [
        (&[0, 0, 0, 1][..], Some(&[0, 0, 255, 255, 255, 255][..])),
        (&[0, 0, 0, 0], None),
        (&[0, 1, 0, 1, 7], Some(&[0, 1])),
    ] {
        log.write(Some(1), &[(2, true)]);
        log.append(&control_batch(1, &[0, 0, 0, 2], value));
        assert_eq!(log.leader.log.reader().open_transactions().len(), 1);
        log.append(&control_batch(1, key, value));
        assert_eq!(log.leader.log.reader().open_transactions(), []);
    }
    assert_eq!(read_offsets(&log.leader), [0, 6]);
}

/// The control batch outlived the abort marker and kept the transaction listed, so readers dropped the producer's later commits.
#[test]
fn another_control_batch_does_not_list_a_transaction_whose_marker_is_gone() {
    let mut log = mirror();
    log.write(Some(1), &[(2, true)]);
    log.append(&control_batch(1, &[0, 0, 0, 9], None));
    log.end(1, Abort);
    log.transact(1, 3, Commit);
    log.copy(usize::MAX);
    for _ in 0..3 {
        log.compact();
        log.now.0 += DAY_MS;
    }
    let after = log.leader.log.reader().frames_since(Offset(2)).next().expect("a frame").expect("intact");
    assert_eq!(after.0.base_offset, Offset(3), "the marker is gone");
    assert_eq!(read_offsets(&log.leader), [3]);
}

#[test]
fn a_copied_tombstone_gets_a_new_delete_horizon() {
    let mut log = mirror();
    [(2, true), (2, false), (3, true)].iter().for_each(|record| log.write(None, &[*record]));
    log.copy(usize::MAX);
    for (ms, expected) in [(0, &[1, 2][..]), (999, &[1, 2]), (DAY_MS, &[2])] {
        log.now.0 += ms;
        log.compact();
        assert_eq!(read_offsets(&log.leader), expected);
        assert!(
            log.leader
                .log
                .reader()
                .frames_since(Offset::ZERO)
                .all(|frame| frame.expect("intact").0.is_copied)
        );
    }
}

#[test]
fn every_replica_raises_its_log_version_and_can_start_inside_a_bridge() {
    let mut log = mirror();
    log.bridge(1 << 33);
    log.copy(usize::MAX);
    assert_eq!([&log.leader, &log.follower].map(log_version), [5, 5]);

    let (mut late, start) = (Replica::new(), Offset(5_000_000_000));
    late.log.restart_at(start);
    late.log.run_jobs(SYNC);
    late.log.restart_with(
        log.leader.log.reader().frames_since(start).next().expect("a bridge").expect("intact").1,
    );
    late.log.run_jobs(SYNC);
    assert_eq!(log_version(&late), 5);

    log.transact(1, 2, Commit);
    late.copy_from(&log.leader, usize::MAX);
    late.restart();
    assert_eq!(
        (late.log.start_offset(), late.log.chain(), log_version(&late)),
        (start, log.leader.log.chain(), 6)
    );
    let found = late.log.reader().offset_at_time(Timestamp(0), late.log.end_offset()).expect("intact");
    assert_eq!(found, Some((Offset(1 << 33), log.now)));
}
