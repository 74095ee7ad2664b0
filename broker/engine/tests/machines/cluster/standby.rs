//! A standby's restore points: which are stored, when offsets are released, and what a promotion and a return do with them.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::archive::HeadProposal;
use quire_engine::controller::image::mirrors::{
    CopyNote, Halt, HaltKind, MirrorEvent, MirrorPoint, MirrorState, Selection, TopicMirror, Truncation,
};
use quire_engine::controller::image::soft_deletion::TopicSize;
use quire_engine::controller::mirrors::{MirrorReport, MirrorRequest, StartMirror};
use quire_engine::mirror::reconcile::{Addition, SourceTopics};
use quire_engine::restore_point::{CopiedEnd, PointTracker, wait_for_new_topics};
use quire_protocol::Offset;
use quire_protocol::archive::{ArchiveHead, ObjectRef};
use quire_protocol::cut::{CutOffset, Participants, PartitionCut, SourcePoint, TransactionLinks};

use super::*;

/// The group `job` turns `in` into `out` with transactions. The group `audit` reads `logs`, which has none.
const TOPICS: [&str; 3] = ["in", "out", "logs"];

struct Standby {
    cluster: Cluster,
    tracker: PointTracker,
}

fn source_id(name: &str) -> TopicId {
    TopicId([name.as_bytes()[0]; 16])
}

fn start(name: &str) -> StartMirror {
    StartMirror {
        topic: small_topic(name),
        source: "primary".into(),
        cluster_id: "p-1".into(),
        topic_id: Some(source_id(name)),
        ..StartMirror::default()
    }
}

fn at(second: u64) -> Time {
    Time::after_origin(Duration::from_secs(second))
}

fn copied_end(end: u64, unbroken_since: Time) -> CopiedEnd {
    CopiedEnd { end: Offset(end), gap_end: Offset::ZERO, unbroken_since }
}

impl Standby {
    fn empty() -> Standby {
        let cluster = Cluster::with_brokers(1, 1);
        Standby { tracker: PointTracker::new("primary".into(), cluster.image()), cluster }
    }

    fn new() -> Standby {
        let mut standby = Standby::empty();
        TOPICS.into_iter().for_each(|name| standby.send(MirrorRequest::Start(start(name))));
        standby.send(standby.tracker.announce(standby.cluster.image()).expect("the mirrors are new"));
        standby
    }

    /// Sends a request through its wire form, and checks the stored forms.
    #[track_caller]
    fn send(&mut self, request: MirrorRequest) {
        self.cluster.request(Request::decode(&Request::Mirror(request).encode()).expect("it decodes"));
        for record in &self.cluster.log {
            assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record));
        }
        let image = self.cluster.image();
        assert_eq!(Image::decode_snapshot(&image.encode_snapshot()).as_ref(), Ok(image));
    }

    fn refusal(&mut self, request: MirrorRequest) -> String {
        self.cluster.try_request(Request::Mirror(request)).expect_err("it is refused").to_string()
    }

    fn id(&self, name: &str) -> TopicPartition {
        let topic = self.cluster.image().topic_named(name).expect("it exists").id;
        TopicPartition { topic, partition: PartitionIndex(0) }
    }

    fn mirror(&self, name: &str) -> &TopicMirror {
        self.cluster.image().topic_named(name).and_then(|topic| topic.mirror.as_deref()).expect("a mirror")
    }

    /// Receives a point in which every partition and every offset is at `end`.
    fn receive(&mut self, second: u64, end: u64) {
        self.receive_changed(second, end, |_| {});
    }

    fn receive_changed(&mut self, second: u64, end: u64, change: impl FnOnce(&mut SourcePoint)) {
        let id = |name| TopicPartition { topic: source_id(name), partition: PartitionIndex(0) };
        let mut point = SourcePoint::default();
        let cut = &mut point.notes.cut;
        cut.partitions =
            TOPICS.map(|it| (id(it), PartitionCut { end: Offset(end), open: Vec::new() })).into();
        for (group, topic) in [("job", "in"), ("audit", "logs")] {
            let offset = CutOffset { offset: Offset(end), ..CutOffset::default() };
            cut.groups.entry(group.into()).or_default().offsets.insert(id(topic), offset);
        }
        let job = Participants { topics: ["in", "out"].map(source_id).into(), groups: ["job".into()].into() };
        let complete_after = Timestamp(0);
        point.notes.links =
            vec![TransactionLinks { committed: vec![job], complete_after, ..Default::default() }];
        change(&mut point);
        let time = Timestamp(NOW.0 + 1000 * second as i64);
        self.tracker.add([self.cluster.image(); 2], (at(second), time), &point);
    }

    /// Stores the points that these copies allow, and returns the stored ends.
    fn copy(&mut self, second: u64, ends: [u64; 3]) -> [u64; 3] {
        self.copy_unbroken_since(Time::ZERO, second, ends)
    }

    fn copy_unbroken_since(&mut self, unbroken_since: Time, second: u64, ends: [u64; 3]) -> [u64; 3] {
        let copies = TOPICS.into_iter().zip(ends);
        let copies = copies.map(|(name, end)| (self.id(name), copied_end(end, unbroken_since)));
        let copies = BTreeMap::from_iter(copies);
        for set in self.tracker.plan(self.cluster.image(), at(second), &copies) {
            self.send(MirrorRequest::StorePoints(set.changed.clone()));
            self.tracker.on_stored(&set);
        }
        self.tracker.release_offsets(at(second));
        TOPICS.map(|name| self.point(name).partition(PartitionIndex(0)).end.0)
    }

    fn point(&self, name: &str) -> &MirrorPoint {
        self.mirror(name).point.as_ref().expect("it was announced")
    }

    fn released(&self, group: &str) -> Option<u64> {
        Some(self.tracker.offsets().0.groups.get(group)?.offsets.values().next()?.offset.0)
    }

    fn delay(&self, name: &str) -> String {
        self.tracker
            .status(self.id(name).topic)
            .and_then(|it| it.delay.clone())
            .unwrap_or_default()
            .to_string()
    }

    fn promote(&mut self, name: &str, keeps_all: bool) {
        let topics = vec![(self.id(name).topic, Vec::new())];
        self.send(MirrorRequest::Promote { topics, is_forced: true, keeps_all });
    }

    fn halt(&mut self, name: &str, kind: HaltKind) {
        self.report(name, MirrorEvent::Halted(Halt { kind, offset: Offset(10), message: String::new() }));
    }

    fn report(&mut self, name: &str, event: MirrorEvent) {
        let partition = self.id(name);
        let leader_epoch = self.cluster.partition(partition).leader_epoch;
        self.cluster.request(Request::ReportMirrors(vec![MirrorReport { partition, leader_epoch, event }]));
    }
}

#[test]
fn topics_that_share_transactions_advance_together_and_hold_back_no_other() {
    let mut standby = Standby::new();
    (1..=3).for_each(|second| standby.receive(second, 10 * second));
    assert_eq!(standby.copy(3, [30, 9, 30]), [0, 0, 30]);
    assert_eq!(standby.delay("in"), "out-0 is copied up to offset 9 of 30");
    assert_eq!(standby.mirror("in").stable_limit(PartitionIndex(0)), Some(Offset::ZERO));
    assert_eq!(standby.copy(3, [30, 25, 30]), [20, 20, 30]);
    assert_eq!(standby.point("in").groups["job"][&PartitionIndex(0)].offset, Offset(20));
    assert!(standby.point("logs").groups.is_empty() && !standby.point("logs").has_transactions);
    assert_eq!(standby.copy(3, [30, 30, 30]), [30, 30, 30]);
    assert_eq!(standby.delay("in"), "");
}

#[test]
fn a_set_waits_for_a_followed_topic_until_that_has_points_too() {
    let mut standby = Standby::new();
    let advance = |standby: &mut Standby, end| {
        let image = standby.cluster.image().clone();
        standby.receive_changed(end, end, |point| {
            let new = TopicPartition { topic: source_id("new"), partition: PartitionIndex(0) };
            point.notes.links[0].committed[0].topics.insert(new.topic);
            point.notes.cut.partitions.insert(new, PartitionCut::default());
            wait_for_new_topics(&image, "primary", &[("new".to_owned(), new.topic)].into(), point);
        });
        standby.copy(end, [end; 3])
    };
    assert_eq!(advance(&mut standby, 1), [1, 1, 1], "the topic is not selected");

    let all = Selection { source: "primary".into(), cluster_id: "p-1".into(), ..Selection::default() };
    standby.send(MirrorRequest::Follow(all));
    assert_eq!(advance(&mut standby, 2), [1, 1, 2]);
    standby.send(MirrorRequest::FollowCreation(start("new")));
    assert_eq!(advance(&mut standby, 3), [1, 1, 3]);
    standby.send(standby.tracker.announce(standby.cluster.image()).expect("the mirror is new"));
    assert_eq!(advance(&mut standby, 4), [4, 4, 4]);
}

#[test]
fn offsets_wait_for_the_records_of_all_topics_but_not_forever() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    standby.copy(2, [10, 5, 10]);
    assert_eq!(standby.released("audit"), None, "the group may write to the lagging topic");
    standby.copy(31, [10, 5, 10]);
    assert_eq!([standby.released("audit"), standby.released("job")], [Some(10), None]);
    assert!(standby.tracker.offsets().1.contains(&standby.id("out").topic));
    standby.copy(32, [10, 10, 10]);
    assert_eq!(standby.released("job"), Some(10));
}

#[test]
fn a_set_that_lags_for_an_hour_still_finds_a_close_point() {
    let mut standby = Standby::new();
    (1..=3600).for_each(|second| standby.receive(second, second));
    let [stored, ..] = standby.copy(3600, [3600, 3000, 3600]);
    assert!((2700..=3000).contains(&stored), "{stored}");
}

#[test]
fn a_point_from_before_a_possible_removal_is_not_stored() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    assert_eq!(standby.copy_unbroken_since(at(2), 3, [10; 3]), [0; 3]);
    assert!(standby.delay("out").contains("may have removed records"));
    standby.receive(3, 10);
    assert_eq!(standby.copy_unbroken_since(at(2), 3, [10; 3]), [10; 3]);
}

#[test]
fn after_its_first_transaction_a_lagging_topic_gets_no_point_with_removed_records() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    standby.copy(1, [10; 3]);
    standby.receive(2, 20);
    standby.receive_changed(3, 30, |point| _ = point.notes.transactional.insert(source_id("logs")));
    assert_eq!(standby.copy_unbroken_since(at(39), 40, [30; 3]), [10; 3]);
}

#[test]
fn a_halted_topic_without_transactions_stops_no_set_after_a_coordinator_has_moved() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    standby.copy(1, [10; 3]);
    standby.halt("logs", HaltKind::Trimmed);
    standby.receive_changed(2, 20, |point| point.notes.links[0].complete_after = Timestamp(NOW.0 + 2000));
    assert_eq!(standby.copy(2, [20, 20, 10]), [20, 20, 10]);
}

#[test]
fn a_topic_that_is_deleted_or_a_mirror_at_the_source_loses_its_point() {
    let mut standby = Standby::new();
    standby.halt("out", HaltKind::TopicDeleted);
    standby.receive_changed(1, 10, |point| _ = point.mirrors.insert(source_id("logs")));
    standby.send(standby.tracker.announce(standby.cluster.image()).expect("two points end"));
    assert_eq!(TOPICS.map(|name| standby.mirror(name).point.is_some()), [true, false, false]);
    assert_eq!(standby.tracker.announce(standby.cluster.image()), None);
    standby.receive(2, 10);
    standby
        .send(standby.tracker.announce(standby.cluster.image()).expect("the source has promoted its mirror"));
    assert_eq!(TOPICS.map(|name| standby.mirror(name).point.is_some()), [true, false, true]);
}

#[test]
fn a_point_ends_with_the_copy_if_the_source_ends_in_a_gap() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    let copies =
        TOPICS.map(|it| (standby.id(it), CopiedEnd { gap_end: Offset(10), ..copied_end(8, Time::ZERO) }));
    for set in standby.tracker.plan(standby.cluster.image(), at(1), &copies.into()) {
        standby.send(MirrorRequest::StorePoints(set.changed));
    }
    assert_eq!(standby.point("in").partition(PartitionIndex(0)).end, Offset(8));
    assert_eq!(standby.point("in").groups["job"][&PartitionIndex(0)].offset, Offset(8));
}

#[test]
fn a_deposed_controller_cannot_store_an_older_point() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    let copies = TOPICS.map(|it| (standby.id(it), copied_end(10, Time::ZERO)));
    let late = standby.tracker.plan(standby.cluster.image(), at(1), &copies.into()).remove(0);
    standby.tracker = PointTracker::new("primary".into(), standby.cluster.image());
    standby.receive(2, 20);
    assert_eq!(standby.copy(2, [20; 3]), [20; 3]);
    assert!(standby.refusal(MirrorRequest::StorePoints(late.changed)).contains("another restore point"));
}

#[test]
fn a_forced_promotion_ends_only_after_the_groups_have_the_offsets_of_the_point() {
    let mut standby = Standby::new();
    standby.receive(1, 10);
    standby.copy(1, [10; 3]);
    standby.promote("in", false);
    let epoch = standby.cluster.partition(standby.id("in")).leader_epoch;
    let leader_epoch = LeaderEpoch(epoch.0 + 1);
    let truncation = Truncation { leader_epoch, offsets: Offset(10)..Offset(14), is_by_promotion: true };
    standby.report("in", MirrorEvent::Truncated(truncation));
    assert_eq!(standby.cluster.partition(standby.id("in")).leader_epoch, leader_epoch);
    standby.report("in", MirrorEvent::Promoted(Offset(10)));
    assert_eq!(standby.mirror("in").state, MirrorState::Promoting);
    standby.send(MirrorRequest::OffsetsSet(vec![standby.id("in").topic]));
    assert_eq!(standby.mirror("in").state, MirrorState::Writable);
    assert_eq!(standby.mirror("in").dropped_by_promotion(PartitionIndex(0)), Some(&(Offset(10)..Offset(14))));
    assert_eq!(standby.mirror("in").stable_limit(PartitionIndex(0)), None);

    standby.promote("out", true);
    assert_eq!(standby.mirror("out").point, None::<Arc<_>>);
}

#[test]
fn a_return_is_read_only_before_it_drops_records_and_can_be_cancelled() {
    let mut standby = Standby::empty();
    for name in ["in", "out"] {
        standby.cluster.create_topic(small_topic(name));
        standby.send(MirrorRequest::BeginReturn(start(name)));
        assert_eq!(standby.mirror(name).state, MirrorState::Returning);
        assert_eq!(standby.mirror(name).partition(PartitionIndex(0)).truncation, None);
    }
    assert!(standby.refusal(MirrorRequest::Start(start("in"))).contains("repeat 'quire mirror return'"));
    let finish = |name| MirrorRequest::FinishReturn {
        start: start(name),
        dropped: vec![Offset(7)..Offset(9)],
        heads: Vec::new(),
    };
    standby.send(finish("in"));
    let (mirror, records) = (standby.mirror("in"), standby.cluster.log.len());
    assert!(mirror.state == MirrorState::Copying && mirror.has_returned);
    let truncation = mirror.partition(PartitionIndex(0)).truncation.clone().expect("it was stored");
    assert_eq!(truncation.offsets, Offset(7)..Offset(9));
    assert_eq!(truncation.leader_epoch, standby.cluster.partition(standby.id("in")).leader_epoch);
    standby.send(finish("in"));
    assert_eq!(standby.cluster.log.len(), records, "a repetition drops nothing");

    standby.promote("out", false);
    assert_eq!((standby.mirror("out").state, standby.mirror("out").topic_id), (MirrorState::Writable, None));
    assert!(standby.refusal(finish("out")).contains("is not returning"));
}

#[test]
fn a_return_keeps_the_earlier_truncations_that_began_before_its_own() {
    let mut standby = Standby::empty();
    standby.cluster.create_topic(small_topic("in"));
    for (from, expected) in [(10, vec![]), (30, vec![10]), (50, vec![10, 30]), (30, vec![10]), (0, vec![])] {
        standby.send(MirrorRequest::BeginReturn(start("in")));
        let dropped = vec![Offset(from)..Offset(60)];
        standby.send(MirrorRequest::FinishReturn { start: start("in"), dropped, heads: Vec::new() });
        let stored = standby.mirror("in").partition(PartitionIndex(0));
        assert_eq!(Vec::from_iter(stored.earlier_truncations.iter().map(|it| it.offsets.start.0)), expected);

        standby.promote("in", true);
        standby.report("in", MirrorEvent::Promoted(Offset(from)));
    }
}

#[test]
fn a_selection_follows_only_reported_deletions_and_ends_with_its_last_mirror() {
    let mut standby = Standby::new();
    let id = standby.id("in").topic;
    let delete = |id, seconds| MirrorRequest::FollowDeletion {
        id,
        keep_for: Duration::from_secs(seconds),
        size: None,
    };
    let empty =
        SourceTopics { source: "primary".into(), cluster_id: "p-1".into(), ..SourceTopics::default() };
    let mut reporting = empty.clone();
    reporting.report.deleted.insert(source_id("in"));
    assert_eq!(reporting.deletions(standby.cluster.image()).len(), 0, "nothing is selected");

    standby.send(MirrorRequest::Follow(Selection {
        source: "primary".into(),
        cluster_id: "p-1".into(),
        ..Selection::default()
    }));
    let other = SourceTopics { cluster_id: "p-2".into(), ..reporting.clone() };
    assert_eq!(
        [&empty, &other, &reporting].map(|source| source.deletions(standby.cluster.image()).len()),
        [0, 0, 1]
    );
    assert!(standby.refusal(delete(id, 0)).contains("undelete_ms"));
    standby.send(delete(id, 60));
    assert!(standby.cluster.image().is_soft_deleted(id));

    let listed = ["in", "new", "out"].map(|name| (name.to_owned(), Some(source_id(name))));
    let additions = SourceTopics { listed: listed.into(), ..empty }.additions(standby.cluster.image());
    assert_eq!(additions, [("in".to_owned(), Addition::Undelete(id)), ("new".to_owned(), Addition::Create)]);
    standby.send(MirrorRequest::FollowUndeletion(id));
    assert_eq!(standby.mirror("in").halts().count(), 0);

    for name in TOPICS {
        assert_eq!(standby.cluster.image().followed_selections().count(), 1);
        standby.promote(name, false);
    }
    let records = standby.cluster.log.len();
    standby.send(MirrorRequest::FollowCreation(start("new")));
    standby.send(delete(id, 60));
    assert_eq!(standby.cluster.log.len(), records, "a late round changes nothing");
}

#[test]
fn a_standby_gives_up_its_empty_deleted_topics_first() {
    let mut standby = Standby::new();
    let all = Selection { source: "primary".into(), cluster_id: "p-1".into(), ..Selection::default() };
    standby.send(MirrorRequest::Follow(all));
    for (name, offsets) in [("in", 5000), ("out", 0), ("logs", 5)] {
        let id = standby.id(name).topic;
        let size = Some(TopicSize { offsets, bytes: 0 });
        standby.send(MirrorRequest::FollowDeletion { id, keep_for: Duration::from_secs(60), size });
    }
    let ranked = standby.cluster.image().soft_deleted_by_worth();
    assert_eq!(Vec::from_iter(ranked.iter().map(|topic| &*topic.name)), ["out", "logs", "in"]);
}

#[test]
fn a_source_reports_only_the_deletions_of_topics_that_it_had() {
    let mut source = Standby::empty();
    source.cluster.create_topic(small_topic("in"));
    let ids = [source.id("in").topic, source_id("unknown")];
    source.send(MirrorRequest::NoteCopies(CopyNote {
        standby_id: "s-1".into(),
        client: "mirror".into(),
        topics: ids.into(),
    }));
    assert_eq!(ids.map(|id| source.cluster.image().name_of_deleted(id).is_some()), [false, false]);
    source.cluster.request(Request::DeleteTopic { name: "in".into() });
    assert_eq!(ids.map(|id| source.cluster.image().name_of_deleted(id).is_some()), [true, false]);
}

#[test]
fn a_return_rewinds_the_archive_only_from_its_current_head() {
    let mut standby = Standby::empty();
    let config = [("remote.storage.enable", "true"), ("cleanup.policy", "compact")];
    let config = config.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    standby.cluster.request(Request::EnableArchive);
    standby.cluster.create_topic(CreateTopic { config, ..small_topic("in") });
    standby.send(MirrorRequest::BeginReturn(start("in")));
    let partition = standby.id("in");
    let leader_epoch = standby.cluster.partition(partition).leader_epoch;
    let proposal = |generation, end| {
        let manifest = Some(ObjectRef { name: "manifest".into(), hash: [0; 32] });
        let head = ArchiveHead { generation, manifest, end: Offset(end), ..ArchiveHead::default() };
        HeadProposal { partition, leader_epoch, head, is_adopted: false }
    };
    let catalog = || Request::CatalogStored { index: 1, cuts: vec![(partition, Offset(9))], cut_time: None };
    standby.cluster.request(Request::CommitArchiveHeads(vec![proposal(1, 9)]));
    standby.cluster.request(catalog());

    for heads in [vec![], vec![proposal(1, 7)], vec![proposal(2, 8)], vec![proposal(2, 7)]] {
        assert_eq!(standby.mirror("in").state, MirrorState::Returning);
        assert_eq!(standby.cluster.image().stored_cut(partition), Some(Offset(9)));
        standby.send(MirrorRequest::FinishReturn {
            start: start("in"),
            dropped: vec![Offset(7)..Offset(9)],
            heads,
        });
    }
    standby.cluster.request(catalog());
    let image = standby.cluster.image();
    assert_eq!(image.archive_head(partition).map(|head| head.end), Some(Offset(7)));
    assert_eq!(image.stored_cut(partition), None, "compaction waits for the next point");
    assert_eq!([9, 7].map(|end| image.was_rewound(partition, &proposal(1, end).head)), [true, false]);
}
