//! Builds small archives, checks their stored form, and damages them.

use std::assert_matches;

use bytes::Bytes;
use futures_util::FutureExt;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::frame::{Digest, Placement};
use quire_protocol::rng::SplitMix64;
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{LeaderEpoch, PartitionIndex, ProducerId, Timestamp, TopicId};
use quire_storage::Slice;

use super::*;
use crate::codec::Stored;
use crate::{
    BucketErrorKind, Footer, Manifest, MemoryBucket, ObjectBuilder, Page, Retired, load_blocks, load_footer,
    store_manifest, store_page,
};

const PARTITION: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(1) };
const ABORTED: AbortedTransaction =
    AbortedTransaction { producer: ProducerId(9), first_offset: Offset(2), marker_offset: Offset(5) };

fn ready<T, E: std::fmt::Debug>(future: impl Future<Output = Result<T, E>>) -> T {
    future.now_or_never().unwrap().unwrap()
}

/// Nine frames of two records each. Timestamps fall from 100.
fn history(value: &'static str) -> Vec<Bytes> {
    let mut chain = Chain::START;
    let frames = (0..9).map(|number: u64| {
        let (mut builder, record) =
            (BatchBuilder::new(Compression::None), Record { value: Some(value.into()), ..Record::default() });
        (0..2).for_each(|_| builder.push(&record, Timestamp(100 - number as i64)).unwrap());
        let mut batch = builder.finish().unwrap().to_vec();
        let placement = Placement {
            base_offset: Offset(2 * number),
            leader_epoch: LeaderEpoch(3),
            append_time: Timestamp(number as i64),
            durable_floor: Offset::ZERO,
            digest: Digest::Crc32c,
        };
        let header = FrameHeader::seal(
            FrameSeed::new(PARTITION),
            &chain,
            placement,
            &BatchHeader::check(&batch).unwrap(),
            &mut batch,
        );
        chain = header.chain;
        Bytes::from([&header.encode()[..], &batch].concat())
    });
    frames.collect()
}

/// Stores an object with two frames in each block, from two reads.
fn upload(bucket: &MemoryBucket, name: &str, from: u64, frames: &[Bytes]) -> ObjectEntry {
    let mut builder = ObjectBuilder::new(Offset(from), 2 * frames[0].len());
    for read in [&frames[..1], &frames[1..]] {
        let (bytes, last) = (read.concat(), FrameHeader::parse(read.last().unwrap()).unwrap());
        builder.push(
            &Slice { bytes: bytes.len(), frames: vec![bytes.into()], next_offset: last.next_offset() },
            &[ABORTED],
        );
    }
    let (parts, entry) = builder.finish(name.into());
    ready(bucket.put(name, parts));
    entry
}

/// Stores the objects a, b and c, with six offsets each. A page lists the first one.
fn archive(change: impl FnOnce(&MemoryBucket, &mut Vec<ObjectEntry>)) -> (MemoryBucket, ArchiveHead) {
    let (bucket, frames) = (MemoryBucket::new(), history("x"));
    let mut objects = Vec::from(
        [("a", 0), ("b", 3), ("c", 6)]
            .map(|(name, at)| upload(&bucket, name, 2 * at as u64, &frames[at..at + 3])),
    );
    let chain = Some(objects[2].end_chain);
    change(&bucket, &mut objects);
    let page = ready(store_page(&bucket, "page".into(), &Page { objects: vec![objects.remove(0)] }));
    let retired = vec![Retired { manifest: page.page.clone(), generation: 3, written_at: Timestamp(5) }];
    let mut manifest = Manifest {
        generation: 4,
        pages: vec![page],
        objects,
        retired,
        aborted: vec![ABORTED],
        ..Manifest::default()
    };
    (manifest.written_at, manifest.removed_to, manifest.replaced_at) =
        (Timestamp(6), Offset(7), Timestamp(8));
    manifest.epochs.assign(LeaderEpoch(3), Offset::ZERO).unwrap();
    let root = ready(store_manifest(&bucket, "manifest".into(), &manifest));
    assert_eq!(ready(load_manifest(&bucket, &root, Range::default())), manifest);
    (bucket, ArchiveHead { manifest: Some(root), end: Offset(18), chain, ..ArchiveHead::default() })
}

fn damage((bucket, head): &(MemoryBucket, ArchiveHead)) -> Vec<String> {
    let places =
        ready(verify_partition(bucket, PARTITION, head)).damage.into_iter().map(|error| match error {
            ArchiveError::Damaged { name, offsets, .. } => {
                format!("{name} {}..{}", offsets.start, offsets.end)
            }
            other => panic!("{other}"),
        });
    places.collect()
}

#[test]
fn an_object_keeps_its_frames_in_blocks() {
    let (bucket, frames) = (MemoryBucket::new(), history("x"));
    let entry = upload(&bucket, "a", 1, &frames[..3]);
    assert_eq!(
        (entry.max_timestamp.0, entry.max_append_time.0, entry.first_block_len as usize),
        (100, 2, 2 * frames[0].len())
    );
    let footer = ready(load_footer(&bucket, &entry));
    let blocks =
        footer.blocks.iter().map(|block| (block.offsets.start.0..block.offsets.end.0, block.max_timestamp.0));
    assert_eq!(Vec::from_iter(blocks), [(1..4, 100), (4..6, 98)]);
    assert_eq!([3, 4, 6].map(|offset| footer.block_at(Offset(offset))), [Some(0), Some(1), None]);
    assert_eq!(footer.aborted, [ABORTED]);
    assert_eq!(
        ready(load_blocks(&bucket, &entry, &footer.blocks)),
        [frames[..2].concat(), frames[2].to_vec()]
    );
}

/// The manifest's hash covers every byte of every object. Buckets outlive releases, so another form needs another version.
#[test]
fn the_stored_form_is_frozen() {
    let (_, head) = archive(|_, _| {});
    assert_eq!(
        blake3::Hash::from(head.manifest.unwrap().hash).to_string(),
        "2b4b5b36e033c457754ade6c14b6c84378663a9f1e49223d8caae2e17f925571"
    );
}

#[test]
fn every_altered_byte_and_missing_object_is_named_with_its_offsets() {
    let stored = archive(|_, _| {});
    let (bucket, frame_len) = (&stored.0, history("x")[0].len());
    assert_eq!(
        ready(verify_partition(bucket, PARTITION, &stored.1)),
        Verified { objects: 3, bytes: 9 * frame_len as u64, damage: Vec::new() }
    );
    let entry = upload(bucket, "b", 6, &history("x")[3..6]);
    let blocks = ready(load_footer(bucket, &entry)).blocks;
    for (name, whole) in [("b", "b 6..12"), ("page", "page 0..6"), ("manifest", "manifest 0..18")] {
        let original = bucket.objects()[name].clone();
        for position in 0..original.len() {
            let mut altered = original.to_vec();
            altered[position] ^= 1;
            bucket.set(name, Some(altered.into()));
            let expected = match (name, position / frame_len) {
                ("b", 0 | 1) => "b 6..10",
                ("b", 2) => "b 10..12",
                _ => whole,
            };
            assert_eq!(damage(&stored), [expected], "byte {position}");
            // `verify` also checks the frames, but a read relies on the blocks' hashes.
            if name == "b" && position < 3 * frame_len {
                let read = load_blocks(bucket, &entry, &blocks).now_or_never();
                assert_matches!(read, Some(Err(_)), "byte {position}");
            }
        }
        for replacement in [
            None,
            Some(Bytes::new()),
            Some(original.slice(..20)),
            Some([&original[..], b"\n"].concat().into()),
        ] {
            bucket.set(name, replacement);
            assert_eq!(damage(&stored), [whole]);
        }
        bucket.set(name, Some(original));
    }
}

#[test]
fn right_hashes_do_not_hide_a_gap_or_another_history() {
    let frames = history("x");
    assert_eq!(damage(&archive(|_, objects| drop(objects.remove(1)))), ["manifest 6..12"]);
    assert_eq!(damage(&archive(|_, objects| objects.truncate(2))), ["manifest 12..18"]);
    assert_eq!(
        damage(&archive(|bucket, objects| objects[0] = upload(bucket, "a", 0, &frames[1..3]))),
        ["a 0..6"]
    );
    assert_eq!(
        damage(&archive(|bucket, objects| objects[0] = upload(bucket, "a", 0, &history("y")[..3]))),
        ["b 6..10"]
    );
}

#[test]
fn trimmed_objects_and_outages_are_not_damage() {
    let (bucket, head) = archive(|bucket, objects| objects[1] = upload(bucket, "b", 7, &history("x")[3..6]));
    bucket.set("page", None);
    let stored = (bucket, head.trimmed(Offset(7)));
    assert_eq!(damage(&stored), [""; 0]);
    for requests in 0..5 {
        stored.0.fail_after(requests, BucketErrorKind::Unavailable);
        assert!(verify_partition(&stored.0, PARTITION, &stored.1).now_or_never().unwrap().is_err());
    }
}

#[test]
fn a_mutated_body_is_refused_or_encodes_to_itself() {
    fn fuzz<T: Stored>(value: &T) {
        let mut accepted = 0;
        for seed in 0..1000 {
            let (mut random, mut body, mut again) = (SplitMix64::new(seed), Vec::new(), Vec::new());
            value.put(&mut body);
            let len = body.len() as u64;
            body[random.below(len) as usize] = random.below(256) as u8;
            body.truncate(random.below(4 * len) as usize);
            let mut rest = &body[..];
            if let Some(decoded) = T::take(&mut rest) {
                decoded.put(&mut again);
                assert_eq!([&again, rest].concat(), body, "seed {seed}");
                accepted += 1;
            }
        }
        assert!(accepted > 10, "{accepted}");
    }
    let (bucket, head) = archive(|_, _| {});
    let manifest = ready(load_manifest(&bucket, &head.manifest.unwrap(), Range::default()));
    fuzz(&manifest);
    fuzz::<Footer>(&ready(load_footer(&bucket, &manifest.objects[0])));
}
