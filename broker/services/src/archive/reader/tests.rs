//! The clock is paused, so a sleep only lets the other tasks run until they all wait.

use std::assert_matches;
use std::ops::Range;

use bytes::Bytes;
use quire_archive::names::ObjectName;
use quire_archive::{MemoryBucket, ObjectBuilder, ObjectEntry, store_manifest, store_page};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::frame::{Chain, Digest, FrameHeader, FrameSeed, Placement};
use quire_protocol::transaction::IsolationLevel::ReadCommitted;
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, TimeRange, Timestamp, TopicId, TopicPartition,
};
use quire_storage::Slice;

use super::*;

const MIB: usize = 1024 * 1024;

/// Archives `objects` of `blocks` each, the first half in a page. A block has one record, whose timestamp is its offset.
async fn archive(
    objects: u64,
    blocks: u64,
    value_len: usize,
    cache_bytes: usize,
) -> (Arc<MemoryBucket>, ArchivedLog) {
    let objects = (0..objects).map(|index| index * blocks).map(|first| {
        let mut object = ObjectBuilder::new(Offset(first), 1);
        for offset in first..first + blocks {
            object.push(&frame(Offset(offset), Compression::None, value_len, &[offset as i64]), &[]);
        }
        object.finish(format!("{first}.frames").into())
    });
    upload(objects.collect(), cache_bytes).await
}

/// Archives a block for each pair of timestamps, in objects of ten blocks whose names have time bounds.
async fn archive_with_times(blocks: &[[i64; 2]]) -> (Arc<MemoryBucket>, ArchivedLog) {
    let objects = blocks.chunks(10).zip(0..).map(|(blocks, index)| {
        let mut object = ObjectBuilder::new(Offset(20 * index), 1);
        for times in blocks {
            object.push(&frame(object.end(), Compression::Lz4, 1000, times), &[]);
        }
        let name =
            ObjectName { kind: object.kind(), generation: 1, leader_epoch: LeaderEpoch(0), random: u64::MAX };
        object.finish(name.under("c/"))
    });
    upload(objects.collect(), 256 * MIB).await
}

/// Stores the objects and their manifest, with the first half of them in a page.
async fn upload(
    objects: Vec<(Vec<Bytes>, ObjectEntry)>,
    cache_bytes: usize,
) -> (Arc<MemoryBucket>, ArchivedLog) {
    let bucket = Arc::new(MemoryBucket::new());
    let mut manifest = Manifest::default();
    for (parts, entry) in objects {
        bucket.put(&entry.name, parts).await.expect("no faults");
        manifest.objects.push(entry);
    }
    let paged = manifest.objects.len() / 2;
    if paged > 0 {
        let page = Page { objects: manifest.objects.drain(..paged).collect() };
        manifest.pages.push(store_page(&*bucket, "page".into(), &page).await.expect("no faults"));
    }

    let stored = store_manifest(&*bucket, "manifest".into(), &manifest).await.ok();
    let end = manifest.end();
    let head = Arc::new(ArchiveHead { manifest: stored, end, ..ArchiveHead::default() });
    let reader = ArchiveReader::new(Some(bucket.clone()), cache_bytes, 0);
    (bucket, ArchivedLog { account: reader.open_account("a"), reader, seed: seed(), head, end })
}

fn seed() -> FrameSeed {
    FrameSeed::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) })
}

/// Returns a frame with a record for each timestamp.
fn frame(base_offset: Offset, compression: Compression, value_len: usize, times: &[i64]) -> Slice {
    let mut builder = BatchBuilder::new(compression);
    let record = Record { value: Some(vec![0; value_len].into()), ..Record::default() };
    for time in times {
        builder.push(&record, Timestamp(*time)).expect("it fits");
    }
    let mut batch = builder.finish().expect("it fits").to_vec();
    let placement = Placement {
        base_offset,
        leader_epoch: LeaderEpoch(0),
        append_time: Timestamp(0),
        durable_floor: Offset::ZERO,
        digest: Digest::Crc32c,
    };
    let header = BatchHeader::parse(&batch).expect("it is valid");
    let header = FrameHeader::seal(seed(), &Chain::START, placement, &header, &mut batch);
    Slice {
        frames: vec![[&header.encode()[..], &batch].concat().into()],
        bytes: header.frame_len(),
        next_offset: header.next_offset(),
    }
}

/// Reads the offsets, and checks each frame and the cache's size.
async fn read(
    cursor: &mut ArchiveCursor,
    log: &ArchivedLog,
    offsets: impl IntoIterator<Item = u64>,
) -> Result<()> {
    for offset in offsets.into_iter().map(Offset) {
        let block = loop {
            match cursor.block_at(log, offset)? {
                Some(block) => break block,
                None => cursor.wait_for_block().await,
            }
        };
        let slice = block.read(offset..log.end, MIB, ReadCommitted);
        assert_eq!(Vec::from_iter(slice.batches().map(|(frame, _)| frame.base_offset)), [offset]);
        assert!(log.reader.memory_bytes().is_some_and(|(size, used)| used <= size));
    }
    Ok(())
}

async fn last_candidate(log: &ArchivedLog, times: &Range<i64>, before: Offset) -> Option<Candidate> {
    let times = TimeRange { from: Some(Timestamp(times.start)), until: Some(Timestamp(times.end)) };
    log.last_candidate(times, Offset::ZERO..before).await.expect("intact")
}

/// Downloads every block that may have a record in the range. Returns the blocks' numbers in order, and the count of all downloads.
async fn download_range(blocks: &[[i64; 2]], times: Range<i64>) -> (Vec<u64>, u64) {
    let (bucket, log) = archive_with_times(blocks).await;
    let mut numbers = Vec::new();
    let mut before = log.end;
    while let Some(candidate) = last_candidate(&log, &times, before).await {
        let Candidate::Block { end } = candidate else { panic!("every object has bounds") };
        let (block, _held) =
            log.find_block(Offset(end.0 - 1), None).await.expect("intact").expect("it is listed");
        before = block.offsets().start;
        numbers.insert(0, before.0 / 2);
    }
    (numbers, bucket.counts().gets)
}

/// Returns the timestamps of 100 blocks, which start a second apart.
fn rising_times() -> Vec<[i64; 2]> {
    (0..100).map(|second| [1000 * second, 1000 * second + 500]).collect()
}

async fn settle() {
    tokio::time::sleep(RETRY_DELAY).await;
}

#[tokio::test(start_paused = true)]
async fn readers_share_each_download_and_may_seek() {
    // A footer and two blocks, or one request for a whole object.
    for (blocks, requests) in [(2, 3), (1, 1)] {
        let (bucket, log) = archive(140, blocks, 1, 256 * MIB).await;
        let [mut a, mut b] = <[ArchiveCursor; 2]>::default();
        let both = tokio::join!(
            read(&mut a, &log, 0..log.end.0),
            read(&mut b, &log, (0..log.end.0).chain([7, 3, 100, 99, 102]))
        );
        assert_eq!((both, bucket.counts().gets), ((Ok(()), Ok(())), 2 + 140 * requests));
        drop((a, b));
        settle().await;
        assert_eq!(log.reader.budget.used(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_block_comes_with_its_footer_and_read_ahead_follows_progress() {
    let (bucket, log) = archive(2, 20, 1, 256 * MIB).await;
    let mut cursor = ArchiveCursor::default();
    log.manifest().await.expect("intact");
    for (offset, requests) in [(20, 2), (21, 8)] {
        let before = bucket.counts().gets;
        bucket.stall();
        assert_matches!(cursor.block_at(&log, Offset(offset)), Ok(None));
        settle().await;
        assert_eq!(bucket.counts().gets - before, requests, "in flight at once");
        bucket.heal();
        assert_eq!(read(&mut cursor, &log, [offset]).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_requests_four_blocks_at_once_and_reports_the_first_damaged_one() {
    let (bucket, log) = archive(2, 201, 1, 256 * MIB).await;
    let [mut a, mut b] = <[ArchiveCursor; 2]>::default();
    assert_eq!(read(&mut a, &log, 0..100).await, Ok(()));
    let object = log.manifest().await.expect("intact").objects[0].clone();
    let listed = log.list_objects(Offset(201), None, 1).await.expect("intact");
    let footer = log.footer(&listed[0]).wait().await.expect("intact");
    bucket.set(
        &object.name,
        Some(bucket.objects()[&*object.name].slice(..footer.blocks[199].range.start as usize + 1)),
    );
    assert_eq!(tokio::join!(read(&mut a, &log, 100..400), read(&mut b, &log, 100..400)), (Ok(()), Ok(())));
    assert!((100..125).contains(&bucket.counts().gets), "{}", bucket.counts().gets);
    let error = read(&mut a, &log, [400]).await.expect_err("cut off");
    assert!(error.message.contains("201.frames (offsets 400 to 400)"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn late_timers_slow_a_replay_to_its_least_rate_only_while_clients_produce() {
    let (_bucket, log) = archive(2, 8, MIB / 4, 256 * MIB).await;
    let (reader, pacer) = (log.reader.clone(), &log.reader.pacer);
    tokio::spawn(async move { reader.pacer.run().await });
    // On the paused clock, the blocks take 125 ms at 32 MiB/s, less the last request, the credit and the growth meanwhile.
    for (is_live, step_ms, expected_ms) in [(true, 1, 0..1), (true, 20, 70..118), (false, 20, 0..1)] {
        for _ in 0..500 {
            pacer.pay(0).await;
            if is_live {
                pacer.on_produce();
            }
            tokio::time::advance(Duration::from_millis(step_ms)).await;
        }
        let start = Instant::now();
        assert_eq!(read(&mut ArchiveCursor::default(), &log, 0..16).await, Ok(()));
        assert!(
            expected_ms.contains(&start.elapsed().as_millis()),
            "{is_live}, {step_ms}: {:?}",
            start.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn fifty_readers_finish_within_a_small_cache_beside_stalled_ones() {
    let (_bucket, log) = archive(26, 4, 64 * 1024, 4 * MIB).await;
    let mut stalled = <[ArchiveCursor; 8]>::default();
    stalled.iter_mut().for_each(|cursor| drop(cursor.block_at(&log, Offset::ZERO)));
    settle().await;
    let readers = (0..50).map(|index| {
        let log = ArchivedLog { account: log.reader.open_account("a"), ..log.clone() };
        async move { read(&mut ArchiveCursor::default(), &log, 2 * index..2 * index + 3).await }
    });
    let readers = futures_util::future::try_join_all(readers);
    assert_matches!(timeout(Duration::from_secs(3600), readers).await, Ok(Ok(_)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(stalled.iter().all(ArchiveCursor::is_expired) && log.reader.budget.used() == 0);
    assert_eq!(read(&mut stalled[0], &log, 0..2).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_lookup_by_time_downloads_one_block() {
    let (bucket, log) = archive(10, 10, 1, 256 * MIB).await;
    for (from, time, expected, requests) in
        [(0, 100, None, 1), (0, 75, Some(75), 3), (0, 19, Some(19), 6), (17, 5, Some(17), 7)]
    {
        let found = log.find_block(Offset(from), Some(Timestamp(time))).await.expect("intact");
        assert_eq!(
            (found.map(|(block, _)| block.offsets().start.0), bucket.counts().gets),
            (expected, requests)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_time_range_downloads_at_most_one_block_too_many() {
    let blocks = rising_times();
    // The other downloads are the manifest, a footer and, for the older half, the page.
    assert_eq!(download_range(&blocks, 72_000..74_000).await, (vec![72, 73, 74], 3 + 2));
    assert_eq!(download_range(&blocks, 12_000..14_000).await, (vec![12, 13, 14], 3 + 3));
    assert_eq!(download_range(&blocks, 70_000..70_500).await, (vec![70], 1 + 2));
    assert_eq!(download_range(&blocks, 49_000..51_001).await, (vec![49, 50, 51], 3 + 4));
    assert_eq!(download_range(&blocks, 100_000..200_000).await, (vec![], 1));
    assert_eq!(download_range(&blocks[50..], 0..50_000).await, (vec![], 2));
}

#[tokio::test(start_paused = true)]
async fn a_late_record_costs_downloads_only_in_its_own_object() {
    let mut blocks = rising_times();
    blocks[75][1] = 73_900;
    assert_eq!(download_range(&blocks, 72_000..74_000).await, (Vec::from_iter(72..=76), 5 + 2));

    let mut blocks = rising_times();
    blocks[85][1] = 12_200;
    let expected = Vec::from_iter((12..=14).chain(80..90));
    assert_eq!(download_range(&blocks, 12_000..14_000).await, (expected, 13 + 4));
    assert_eq!(download_range(&blocks, 2000..4000).await, (vec![2, 3, 4], 3 + 3));
}

#[tokio::test(start_paused = true)]
async fn a_time_range_misses_no_late_record() {
    for late in [-1, 0, 999, 5499, 5500, 6499, 6484, 6485, 7499, 1 << 50] {
        for first in [5000, 1 << 40] {
            let blocks = [[first, 5500], [6000, 6500], [7500, late], [8000, 8500]];
            let (_bucket, log) = archive_with_times(&blocks).await;
            for (&time, offset) in blocks.as_flattened().iter().zip(0..) {
                let found = last_candidate(&log, &(time..time + 1), log.end).await;
                let end = found.map(|(Candidate::Block { end } | Candidate::Unbounded { end })| end);
                assert!(end > Some(Offset(offset)), "{blocks:?} {time}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_without_time_bounds_may_have_any_earlier_record() {
    let (bucket, log) = archive(10, 10, 1, 256 * MIB).await;
    assert_eq!(last_candidate(&log, &(5..6), log.end).await, Some(Candidate::Unbounded { end: log.end }));
    assert_eq!(bucket.counts().gets, 1);
}

#[tokio::test(start_paused = true)]
async fn damage_is_reported_after_the_records_before_it() {
    let (bucket, log) = archive(4, 3, 1, 256 * MIB).await;
    let (intact, mut cursor) = (bucket.objects()["6.frames"].clone(), ArchiveCursor::default());
    let mut altered = intact.to_vec();
    altered[100] ^= 1;
    for (bytes, offsets) in
        [(None, "6 to 8"), (Some(intact.slice(..50)), "6 to 8"), (Some(altered.into()), "6 to 6")]
    {
        bucket.set("6.frames", bytes);
        assert_eq!(read(&mut cursor, &log, 0..6).await, Ok(()));
        let error = read(&mut cursor, &log, [6]).await.expect_err("damaged");
        assert!(
            error.code == ErrorCode::CorruptLog
                && error.message.contains(&format!("6.frames (offsets {offsets})")),
            "{error}"
        );
        settle().await;
    }
    bucket.set("6.frames", Some(intact));
    assert_eq!(read(&mut cursor, &log, 6..12).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_silent_bucket_and_a_head_that_is_behind_are_retriable() {
    let (bucket, log) = archive(2, 2, 1, 256 * MIB).await;
    let (log, mut cursor) = (ArchivedLog { end: Offset(9), ..log }, ArchiveCursor::default());
    bucket.stall();
    for _ in 0..3 {
        assert_eq!(
            read(&mut cursor, &log, [0]).await.map_err(|error| error.code),
            Err(ErrorCode::Unavailable)
        );
    }
    assert_eq!(bucket.counts().gets, 1, "immediate retries cost no request");
    bucket.heal();
    settle().await;
    assert_eq!(read(&mut cursor, &log, 0..4).await, Ok(()));
    assert_eq!(read(&mut cursor, &log, [4]).await.map_err(|error| error.code), Err(ErrorCode::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_the_downloads_and_releases_the_bucket() {
    let (bucket, log) = archive(2, 2, 1, 256 * MIB).await;
    bucket.stall();
    assert_matches!(ArchiveCursor::default().block_at(&log, Offset::ZERO), Ok(None));
    settle().await;
    log.reader.stop();
    drop(log);
    settle().await;
    assert_eq!(Arc::strong_count(&bucket), 1);
}
