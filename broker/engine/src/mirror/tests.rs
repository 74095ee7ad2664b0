use std::ops::Range;
use std::time::Duration;

use bytes::BytesMut;
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::topic_config::{CleanupPolicy, TopicConfig};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::*;
use crate::controller::image::mirrors::{
    Gap, HaltKind, MirrorEvent, MirrorPoint, PartitionMirror, SourceTracking, TopicMirror,
};
use crate::group::request::SourceOffset;
use crate::{SplitMix64, Time};

const EPOCH: LeaderEpoch = LeaderEpoch(7);
const DAY: u64 = 24 * 3600;

/// A log that commits every write at once.
#[derive(Default)]
struct Local {
    seconds: u64,
    name: &'static str,
    config: TopicConfig,
    mirror: TopicMirror,
    stored: PartitionMirror,
    end: Offset,
    last: Option<BatchHeader>,
    open_since: Option<Offset>,
}

struct Leader {
    local: Local,
    copy: PartitionCopy,
}

impl Local {
    fn context(&self) -> CopyContext<'_> {
        CopyContext {
            now: Time::after_origin(Duration::from_secs(self.seconds)),
            wall: Timestamp(self.seconds as i64 * 1000),
            is_wall_trusted: true,
            topic: self.name,
            partition: PartitionIndex(0),
            config: &self.config,
            mirror: &self.mirror,
            stored: &self.stored,
            log_start: Offset::ZERO,
            high_watermark: self.end,
            last_stable: self.open_since.unwrap_or(self.end),
            stable_limit: self.open_since.unwrap_or(self.end),
        }
    }
}

impl Leader {
    fn elect(local: Local) -> Leader {
        let mut copy = PartitionCopy::new(&local.context(), LeaderEpoch(1));
        copy.on_log_end(local.end, local.last);
        Leader { local, copy }
    }

    /// Has copied the offsets 0 to 2 of a source that ends at `end`.
    fn after_first_batch(cleanup: CleanupPolicy, end: u64) -> Leader {
        let config = TopicConfig { cleanup, ..TopicConfig::default() };
        let mut leader = Leader::elect(Local { config, ..Local::default() });
        leader.bounds(0..end);
        assert_eq!(leader.fetch(0, 0..end, &[batch_of(0..3, "a")]), 3);
        leader
    }

    fn step(&self) -> Option<CopyStep> {
        self.copy.next_step(&self.local.context())
    }

    fn progress(&self) -> CopyProgress {
        self.copy.progress(&self.local.context())
    }

    /// Returns the log end afterwards.
    #[track_caller]
    fn answer(&mut self, query: SourceQuery, answer: SourceAnswer) -> u64 {
        assert_eq!(self.step(), Some(CopyStep::Ask(query)));
        let context = self.local.context();
        if let Some(write) = self.copy.on_answer(&context, context.wall, answer) {
            assert_eq!(write.expected_end, self.local.end);
            (self.local.end, self.local.last) = match write.content {
                WriteContent::Batches(all) => {
                    assert!(all[0].0.base_offset >= self.local.end);
                    (batches::end_of(&all[all.len() - 1].0), Some(all[all.len() - 1].0))
                }
                WriteContent::SkipTo(to) => (to, None),
                other => panic!("{other:?} while copying"),
            };
        }
        self.local.end.0
    }

    #[track_caller]
    fn bounds(&mut self, source: Range<u64>) {
        self.answer(SourceQuery::Bounds, SourceAnswer::Bounds(bounds(source)));
    }

    #[track_caller]
    fn fetch(&mut self, from: u64, source: Range<u64>, batches: &[Vec<u8>]) -> u64 {
        let answer = SourceAnswer::Fetched {
            bounds: Some(bounds(source)),
            batches: parse(&batches.concat()),
            is_limited: false,
        };
        self.answer(SourceQuery::Fetch(Offset(from)), answer)
    }

    fn halt(&self) -> Option<(HaltKind, u64)> {
        let CopyStep::Report(MirrorEvent::Halted(halt)) = self.step()? else { return None };
        Some((halt.kind, halt.offset.0))
    }
}

fn bounds(range: Range<u64>) -> SourceBounds {
    SourceBounds { start: Offset(range.start), end: Offset(range.end) }
}

fn parse(records: &[u8]) -> SourceBatches {
    SourceBatches::parse(BytesMut::from(records))
}

fn batch_of(offsets: Range<u64>, value: &'static str) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in offsets.clone() {
        builder.push(&Record::new("key", value), Timestamp(0)).expect("a small record");
    }
    let mut bytes = builder.finish().expect("a small batch").to_vec();
    batch::stamp(&mut bytes, Offset(offsets.start), EPOCH);
    bytes
}

fn emptied(bytes: &[u8]) -> Vec<u8> {
    batch::without_records(&BatchHeader::parse(bytes).expect("a batch"), bytes)
}

#[test]
fn first_copy_starts_where_the_source_does() {
    let mut leader = Leader::elect(Local::default());
    leader.bounds(12..15);
    assert_eq!(leader.fetch(12, 12..15, &[batch_of(10..15, "a")]), 10, "the log starts inside this batch");
    assert_eq!(leader.fetch(12, 12..15, &[batch_of(10..15, "a")]), 15);
    assert_eq!(leader.copy.due_trim(&leader.local.context()), Some(Offset(12)));

    let mut emptied = Leader::elect(Local::default());
    emptied.bounds(40..40);
    assert_eq!(emptied.fetch(40, 40..40, &[]), 40);
}

#[test]
fn deleted_records_are_skipped_only_after_their_gap_is_stored() {
    let gap = Gap { kind: HaltKind::Trimmed, offsets: Offset(3)..Offset(8) };
    let overtake = |change: &dyn Fn(&mut Local)| {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
        change(&mut leader.local);
        leader.answer(SourceQuery::Fetch(Offset(3)), SourceAnswer::OutOfRange);
        leader.bounds(8..9);
        (leader.fetch(8, 8..9, &[batch_of(8..9, "b")]), leader)
    };
    let (end, halted) = overtake(&|_| {});
    assert_eq!((end, halted.halt()), (3, Some((HaltKind::Trimmed, 3))));
    assert_eq!(halted.copy.due_trim(&halted.local.context()), None, "a halted copy keeps its records");
    for (end, leader) in [
        overtake(&|local| local.stored.accepted_at = Some(Offset(3))),
        overtake(&|local| (local.name, local.config.retention) = ("counts-repartition", None)),
    ] {
        assert_eq!((end, leader.step()), (3, Some(CopyStep::Report(MirrorEvent::Gap(gap.clone())))));
    }
    assert_eq!(overtake(&|local| local.stored.gaps.push(gap.clone())).0, 8);
    let (_, grown) = overtake(&|local| local.stored.gaps.push(Gap { offsets: Offset(3)..Offset(6), ..gap }));
    assert_eq!(grown.step(), Some(CopyStep::Report(MirrorEvent::Gap(gap))));
}

#[test]
fn deletion_inside_the_next_batch_halts_unless_it_is_the_first() {
    let mut leader = Leader::elect(Local::default());
    for _ in 0..2 {
        // The first append fails.
        leader.local.end = Offset::ZERO;
        leader.copy.on_log_end(Offset::ZERO, None);
        leader.bounds(1..6);
        assert_eq!(leader.fetch(1, 1..6, &[batch_of(0..3, "a")]), 3);
    }
    leader.answer(SourceQuery::Fetch(Offset(3)), SourceAnswer::OutOfRange);
    leader.bounds(5..6);
    assert_eq!(
        (leader.fetch(5, 5..6, &[batch_of(3..6, "b")]), leader.halt()),
        (3, Some((HaltKind::Trimmed, 3)))
    );
}

#[test]
fn new_leader_compares_its_last_batch() {
    let next = batch_of(5..6, "b");
    for (theirs, is_same) in [
        (batch_of(0..3, "a"), true),
        (emptied(&batch_of(0..3, "a")), true),
        (Vec::new(), true),
        (batch_of(0..3, "other"), false),
        (batch_of(2..5, "a"), false),
    ] {
        let mut leader = Leader::elect(Leader::after_first_batch(CleanupPolicy::Compact, 3).local);
        leader.bounds(0..6);
        assert!(!leader.progress().is_verified);
        let found = (leader.fetch(2, 0..6, &[theirs, next.clone()]), leader.halt());
        assert_eq!(found, if is_same { (6, None) } else { (3, Some((HaltKind::Diverged, 3))) });
    }
}

#[test]
fn truncated_source_halts_and_a_late_high_watermark_does_not() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
    leader.copy.on_source_leader(None);
    leader.bounds(0..9);
    leader.answer(SourceQuery::EpochEnd(EPOCH), SourceAnswer::EpochEnd(Some(Offset(2))));
    assert_eq!(leader.halt(), Some((HaltKind::Diverged, 3)));

    let mut leader = Leader::elect(leader.local);
    leader.bounds(0..2);
    assert_eq!(leader.fetch(3, 0..2, &[]), 3);
    leader.answer(SourceQuery::Fetch(Offset(3)), SourceAnswer::OutOfRange);
    leader.bounds(0..2);
    assert_eq!(leader.step(), None);
    assert!(leader.progress().error.is_some_and(|it| it.contains("may have been deposed")));
    leader.local.seconds = 5;
    leader.bounds(0..2);
    assert_eq!(leader.halt(), Some((HaltKind::Diverged, 3)));
}

#[test]
fn shorter_log_is_excused_only_by_another_leader() {
    for was_deposed in [true, false] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
        leader.answer(SourceQuery::Fetch(Offset(3)), SourceAnswer::OutOfRange);
        leader.bounds(0..2);
        leader.local.seconds = 1;
        if was_deposed {
            leader.copy.on_source_leader(None);
        }
        leader.bounds(0..9);
        assert_eq!(leader.halt(), (!was_deposed).then_some((HaltKind::Diverged, 3)));
    }
}

#[test]
fn promotion_offset_waits_for_the_followers() {
    let local = Local { end: Offset(3), ..Local::default() };
    let steps = [false, true].map(|is_followed| {
        let (index, leader_epoch) = (Default::default(), LeaderEpoch(1));
        let log = PromotedLog {
            index,
            leader_epoch,
            is_followed,
            end: local.end,
            open: &[],
            first_transaction: None,
        };
        next_promotion_step(&local.context(), log)
    });
    assert_eq!(steps, [None, Some(CopyStep::Report(MirrorEvent::Promoted(Offset(3))))]);
}

#[test]
fn wall_clock_that_is_set_back_does_not_hide_an_old_backlog() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 6);
    leader.local.seconds = DAY;
    let context = CopyContext { wall: Timestamp(0), ..leader.local.context() };
    let answer =
        SourceAnswer::Fetched { bounds: None, batches: parse(&batch_of(5..6, "b")), is_limited: false };
    assert_eq!(leader.copy.on_answer(&context, context.wall, answer), None);
    assert_eq!(leader.halt(), Some((HaltKind::Compacted, 3)));
}

#[test]
fn new_leader_with_an_unconfirmed_clock_waits_at_a_gap() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 6);
    leader.local.seconds = DAY;
    let behind = CopyContext { wall: Timestamp(0), is_wall_trusted: false, ..leader.local.context() };
    leader.copy = PartitionCopy::new(&behind, LeaderEpoch(2));
    leader.copy.on_log_end(leader.local.end, leader.local.last);
    leader.copy.on_answer(&behind, behind.wall, SourceAnswer::Bounds(bounds(0..6)));
    let answer =
        SourceAnswer::Fetched { bounds: None, batches: parse(&batch_of(5..6, "b")), is_limited: false };
    assert_eq!(leader.copy.on_answer(&behind, behind.wall, answer), None);
    assert!(leader.progress().error.is_some_and(|it| it.contains("clock")));
    leader.local.seconds += 1;
    let checkpoint = leader.copy.due_checkpoint(&leader.local.context());
    assert_eq!(checkpoint, None, "a checkpoint would store the age that the wrong clock gave");
    assert_eq!(leader.fetch(3, 0..6, &[batch_of(5..6, "b")]), 3);
    assert_eq!(leader.halt(), Some((HaltKind::Compacted, 3)));
}

#[test]
fn new_leader_halts_at_a_deletion_after_a_stored_gap() {
    let mut local = Local { end: Offset(8), ..Local::default() };
    local.stored.gaps.push(Gap { kind: HaltKind::Trimmed, offsets: Offset(3)..Offset(8) });
    let mut leader = Leader::elect(local);
    leader.bounds(12..13);
    assert_eq!(leader.fetch(12, 12..13, &[batch_of(12..13, "b")]), 8);
    assert_eq!(leader.halt(), Some((HaltKind::Trimmed, 8)));
}

#[test]
fn removed_offsets_halt_only_a_copy_that_outlasted_the_tombstones() {
    for (seconds, next, halts) in [
        (DAY - 1, batch_of(5..6, "b"), false),
        (DAY, batch_of(5..6, "b"), true),
        (DAY, emptied(&batch_of(3..6, "b")), true),
        (DAY, batch_of(3..6, "b"), false),
    ] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 6);
        leader.local.seconds = seconds;
        assert!(leader.progress().warning.is_some_and(|it| it.contains("delete.retention.ms")));
        let found = (leader.fetch(3, 0..6, &[next]), leader.halt());
        assert_eq!(found, if halts { (3, Some((HaltKind::Compacted, 3))) } else { (6, None) }, "{seconds}");
    }
}

#[test]
fn checkpoint_spares_the_next_leader_a_halt() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 3);
    (leader.local.seconds, leader.local.stored.caught_up_at) = (9 * DAY, Some(Timestamp(0)));
    leader.fetch(3, 0..3, &[]);
    let now = leader.local.context().wall;
    assert_eq!(leader.copy.due_checkpoint(&leader.local.context()), Some(MirrorEvent::CaughtUp(now)));
    leader.local.stored.caught_up_at = Some(now);
    let mut leader = Leader::elect(leader.local);
    leader.bounds(0..6);
    assert_eq!(leader.fetch(2, 0..6, &[batch_of(5..6, "b")]), 6);
}

#[test]
fn only_a_compacted_source_can_end_in_a_gap() {
    for (cleanup, copied_to) in [(CleanupPolicy::Compact, 9), (CleanupPolicy::Delete, 3)] {
        let mut leader = Leader::after_first_batch(cleanup, 9);
        leader.copy.on_source_log(SourceLog { is_compacted: cleanup.compacts(), is_local: true });
        for _ in 0..3 {
            assert_eq!(leader.progress().copied_to, Offset(3));
            leader.fetch(3, 0..9, &[]);
        }
        assert_eq!(leader.progress().copied_to, Offset(copied_to));
    }
}

/// Three empty responses of slow tiered storage once counted as a gap, and a promotion bridged the records behind them.
#[test]
fn empty_responses_prove_nothing_unless_the_log_is_known_to_be_local() {
    for log in [None, Some(SourceLog { is_compacted: true, is_local: false })] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 9);
        assert!(!leader.copy.needs_source_log());
        log.into_iter().for_each(|log| leader.copy.on_source_log(log));
        for _ in 0..20 {
            leader.local.seconds += 5;
            leader.fetch(3, 0..9, &[]);
        }
        assert!(leader.copy.needs_source_log());
        assert_eq!(leader.progress().copied_to, Offset(3));
        assert!(leader.progress().warning.is_some_and(|it| it.contains("no records from offset 3")));
        assert_eq!(leader.fetch(3, 0..9, &[batch_of(3..9, "b")]), 9);
    }
}

#[test]
fn old_gap_halts_a_copy_if_the_source_began_to_compact_meanwhile() {
    for is_compacted in [true, false] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 6);
        leader.local.seconds = DAY;
        assert_eq!(leader.fetch(3, 0..6, &[batch_of(5..6, "b")]), 3);
        assert!(leader.copy.needs_source_log());
        leader.local.seconds += 1;
        leader.copy.on_source_log(SourceLog { is_compacted, is_local: true });
        let found = (leader.fetch(3, 0..6, &[batch_of(5..6, "b")]), leader.halt());
        assert_eq!(found, if is_compacted { (3, Some((HaltKind::Compacted, 3))) } else { (6, None) });
    }
}

#[test]
fn compacted_copy_halts_when_its_source_stops_compacting() {
    for (policy, halt) in [("compact,delete", None), ("delete", Some((HaltKind::CompactionEnded, 3)))] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 3);
        let settings = [("cleanup.policy".to_owned(), policy.to_owned())].into();
        leader.local.mirror.tracking =
            Some(SourceTracking { prefix: None, settings, ..SourceTracking::default() }.into());
        leader.fetch(3, 0..3, &[]);
        assert_eq!(leader.halt(), halt);
    }
}

#[test]
fn batch_after_empty_responses_shows_that_there_was_no_gap() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 9);
    leader.copy.on_source_log(SourceLog { is_compacted: true, is_local: true });
    for _ in 0..3 {
        leader.fetch(3, 0..9, &[]);
    }
    leader.fetch(3, 0..9, &[batch_of(3..5, "b")]);
    assert_eq!(leader.progress().copied_to, Offset(5));
}

#[test]
fn compacted_gap_is_not_accepted_inside_a_transaction() {
    let accept = |open_since| {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Compact, 6);
        (leader.local.seconds, leader.local.open_since) = (DAY, open_since);
        leader.local.stored.accepted_at = Some(Offset(3));
        leader.fetch(3, 0..6, &[batch_of(5..6, "b")]);
        leader
    };
    let gap = Gap { kind: HaltKind::Compacted, offsets: Offset(3)..Offset(6) };
    assert_eq!(accept(None).step(), Some(CopyStep::Report(MirrorEvent::Gap(gap))));
    let halted = accept(Some(Offset(0)));
    assert_eq!(halted.halt(), Some((HaltKind::Compacted, 3)));
    assert!(halted.progress().error.is_some_and(|it| !it.contains("--accept-gap")));
}

#[test]
fn trim_of_a_jobs_input_waits_for_a_later_restore_point() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
    assert_eq!(leader.progress().unbroken_since, None, "no point may count on a leader that trims freely");
    let position = SourceOffset { offset: Offset(1), metadata: Default::default() };
    let mut trim_with_point_at = |seconds: u64| {
        let groups = [("job".into(), [(PartitionIndex(0), position.clone())].into())].into();
        let point =
            MirrorPoint { time: Some(Timestamp(seconds as i64 * 1000)), groups, ..MirrorPoint::default() };
        (leader.local.seconds, leader.local.mirror.point) = (seconds + 1, Some(point.into()));
        leader.fetch(3, 2..3, &[]);
        leader.copy.due_trim(&leader.local.context())
    };
    assert_eq!([10, 12, 17].map(&mut trim_with_point_at), [1, 1, 2].map(|to| Some(Offset(to))));
}

#[test]
fn transaction_that_stops_trims_is_a_warning() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
    leader.local.open_since = Some(Offset(1));
    assert_eq!(leader.progress().warning, None);
    leader.fetch(3, 2..3, &[]);
    assert_eq!(leader.copy.due_trim(&leader.local.context()), Some(Offset(1)));
    assert!(
        leader.progress().warning.is_some_and(|it| it.contains("offset 1") && it.contains("find-hanging"))
    );
}

#[test]
fn lag_and_time_left_follow_the_backlog() {
    let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 30);
    leader.local.seconds = 10;
    leader.fetch(3, 0..30, &[batch_of(3..10, "b")]);
    let times = |leader: &Leader| {
        (leader.progress().lag.as_secs(), leader.progress().time_left.map(|it| it.as_secs()))
    };
    assert_eq!(times(&leader), (10, Some(20)));
    leader.fetch(10, 0..30, &[batch_of(10..30, "c")]);
    assert_eq!(times(&leader), (0, None));
    leader.local.seconds = 70;
    assert_eq!(times(&leader), (60, None), "a silent source may have more");
    assert_eq!(leader.progress().warning, None);
    leader.local.seconds = 4 * DAY;
    assert!(leader.progress().warning.is_some_and(|it| it.contains("retention may delete")));
}

#[test]
fn another_topic_or_cluster_halts_once_the_metadata_insist() {
    let same = SourceIdentity { cluster_id: "", topic_id: Some(TopicId([1; 16])), is_missing: false };
    for (found, kind) in [
        (same, None),
        (SourceIdentity { topic_id: None, ..same }, None),
        (SourceIdentity { cluster_id: "other", ..same }, Some(HaltKind::OtherCluster)),
        (SourceIdentity { topic_id: Some(TopicId([2; 16])), ..same }, Some(HaltKind::TopicReplaced)),
        (SourceIdentity { topic_id: None, is_missing: true, ..same }, Some(HaltKind::TopicDeleted)),
    ] {
        let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 3);
        leader.local.mirror.topic_id = same.topic_id;
        let mismatch = find_mismatch(&leader.local.mirror, found);
        leader.copy.on_identity(&leader.local.context(), mismatch.clone());
        assert_eq!(leader.step().is_none(), kind.is_some());
        leader.local.seconds = 5;
        leader.copy.on_identity(&leader.local.context(), mismatch);
        assert_eq!(leader.halt(), kind.map(|kind| (kind, 3)));
    }
}

#[test]
fn batches_before_an_unusable_one_are_copied() {
    for (at, byte, words) in
        [(16, 1, "before Kafka 0.11"), (8, 2, "the limit is 16 MiB"), (65, 0xff, "damaged")]
    {
        let mut bad = batch_of(4..5, "c");
        bad[at] = byte;
        let mut leader = Leader::after_first_batch(CleanupPolicy::Delete, 5);
        assert_eq!(leader.fetch(3, 0..5, &[batch_of(3..4, "b"), bad.clone()]), 4);
        assert_eq!((leader.fetch(4, 0..5, &[bad]), leader.halt()), (4, Some((HaltKind::InvalidBatch, 4))));
        let message = leader.progress().error.expect("the halt is not stored yet");
        assert!(message.contains("offset 4") && message.contains(words), "{message}");
    }
}

#[test]
fn random_answers_never_append_damage_or_go_backwards() {
    let mut appended = 0;
    for seed in 0..300 {
        let random = &mut SplitMix64::new(seed);
        let mut leader =
            Leader::after_first_batch([CleanupPolicy::Delete, CleanupPolicy::Compact][seed as usize % 2], 3);
        for _ in 0..30 {
            let Some(CopyStep::Ask(query)) = leader.step() else {
                leader = Leader::elect(leader.local);
                continue;
            };
            let end = leader.local.end.0;
            let mut offset = || {
                [0, end - 1, end, end, end + 2, Offset::MAX.0][random.below(6) as usize].min(Offset::MAX.0)
            };
            let (source, bases) = (bounds(offset()..offset()), [offset(), offset()]);
            let mut records = bases.map(|base| batch_of(base..base + 2, "a")).concat();
            let at = random.below(records.len() as u64) as usize;
            match random.below(3) {
                0 => records[at] ^= 1 << random.below(8),
                1 => records.truncate(at),
                _ => {}
            }
            let batches = parse(&records);
            assert!(
                batches.batches.iter().all(|(_, bytes)| bytes[16..] == batch_of(0..2, "a")[16..]),
                "seed {seed}"
            );
            let answer = match query {
                SourceQuery::Bounds => SourceAnswer::Bounds(source),
                SourceQuery::EpochEnd(_) => SourceAnswer::EpochEnd(Some(source.end)),
                SourceQuery::Fetch(_) if random.below(8) == 0 => SourceAnswer::OutOfRange,
                SourceQuery::Fetch(_) => {
                    SourceAnswer::Fetched { bounds: Some(source), batches, is_limited: random.coin() }
                }
            };
            let after = leader.answer(query, answer);
            assert!(
                (end..=Offset::MAX.0).contains(&after) && leader.progress().copied_to.0 >= after,
                "seed {seed}"
            );
            appended += u32::from(after > end);
        }
    }
    assert!(appended > 100, "{appended}");
}
