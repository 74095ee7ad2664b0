//! When a cut of the archive counts, when it is given up, and which topics it holds back.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::restore_point::{PointPlan, PointSchedule, PointStep, carry_forward, is_overtaken};
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::cut::{Cut, CutNotes, CutOffset, GroupCut, Participants, PartitionCut, TransactionLinks};
use quire_protocol::{Offset, TRANSACTIONS_TOPIC};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const CHANGED: &str = "a leader or a topic changed during the cut";

/// A cluster with one broker, and its controller's schedule.
struct Archiving {
    cluster: Cluster,
    schedule: PointSchedule,
    now: Time,
}

impl Archiving {
    fn new() -> (Archiving, TopicPartition) {
        let mut cluster = Cluster::with_brokers(1, 1);
        cluster.request(Request::EnableArchive);
        let schedule =
            PointSchedule::new(None, SECOND, ExponentialBackoff { first: SECOND, longest: SECOND });
        let mut archiving = Archiving { cluster, schedule, now: Time::ZERO };
        let id = archiving.create("flights", "60000");
        (archiving, id)
    }

    fn create(&mut self, name: &str, interval_ms: &str) -> TopicPartition {
        let config = [("remote.storage.enable", "true"), ("archive.interval.ms", interval_ms)];
        let config = config.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        self.cluster.create_topic(CreateTopic { config, ..small_topic(name) })
    }

    fn plan_after(&mut self, wait: Duration) -> Option<PointPlan> {
        self.now = self.now + wait;
        self.schedule.plan(self.cluster.image(), self.now)
    }

    fn finish(&mut self, plan: &PointPlan, cut: Cut, links: Vec<TransactionLinks>) {
        let image = Arc::new(self.cluster.image().clone());
        self.schedule.finish(
            plan,
            [&image, &image],
            (self.now, NOW),
            vec![CutNotes { cut, links, ..CutNotes::default() }],
        );
    }

    fn take(&mut self, notes: Cut) {
        let plan = self.plan_after(60 * SECOND).expect("a topic is due");
        self.finish(&plan, notes, Vec::new());
    }

    fn uploaded_after(&mut self, wait: Duration) -> Option<Cut> {
        self.now = self.now + wait;
        self.schedule.take_uploaded(self.cluster.image(), self.now)
    }

    fn delay(&self) -> Option<&str> {
        self.schedule.longest_delay().map(|(_, why)| why)
    }

    fn move_head(&mut self, partition: TopicPartition, to: u64) {
        let leader_epoch = self.cluster.partition(partition).leader_epoch;
        self.cluster.request(Request::TrimArchive { partition, leader_epoch, to: Offset(to) });
    }
}

fn ends_at(ids: &[TopicPartition], end: u64) -> Cut {
    let partitions =
        ids.iter().map(|id| (*id, PartitionCut { end: Offset(end), open: Vec::new() })).collect();
    Cut { time: NOW, partitions, ..Cut::default() }
}

fn cut_at(id: TopicPartition, end: u64, committed: u64) -> Cut {
    let offsets = [(id, CutOffset { offset: Offset(committed), ..CutOffset::default() })].into();
    Cut {
        groups: [("billing".into(), GroupCut { offsets, ..GroupCut::default() })].into(),
        ..ends_at(&[id], end)
    }
}

#[test]
fn a_cut_counts_once_the_heads_reach_it_and_until_its_topic_is_deleted() {
    let (mut it, id) = Archiving::new();
    it.move_head(id, 9);
    it.take(cut_at(id, 10, 10));
    assert_eq!(it.uploaded_after(SECOND), None);
    assert!(it.delay().is_some_and(|why| why.starts_with("flights-0 is archived up to offset 9 of 10")));
    it.move_head(id, 10);
    let mut cut = it.uploaded_after(SECOND).expect("the head has reached it");
    carry_forward(&mut cut, it.cluster.image());
    assert_eq!((&cut, it.delay()), (&cut_at(id, 10, 10), None));
    it.cluster.request(Request::DeleteTopic { name: "flights".into() });
    carry_forward(&mut cut, it.cluster.image());
    assert_eq!(cut, Cut { time: NOW, ..Cut::default() });
}

#[test]
fn a_cut_is_given_up_if_a_leader_changes_before_its_upload() {
    let (mut it, id) = Archiving::new();
    it.take(Cut::default());
    assert_eq!(it.delay(), Some("the leader of flights-0 is not ready"));
    for is_noted_first in [false, true] {
        let plan = it.plan_after(SECOND).expect("it is repeated");
        if is_noted_first {
            it.finish(&plan, cut_at(id, 10, 7), Vec::new());
        }
        it.cluster.fence(0);
        it.cluster.unfence(0);
        it.move_head(id, 10);
        if !is_noted_first {
            it.finish(&plan, cut_at(id, 10, 7), Vec::new());
        }
        assert_eq!((it.uploaded_after(Duration::ZERO), it.delay()), (None, Some(CHANGED)));
    }
    it.cluster.fence(0);
    assert_eq!((it.plan_after(SECOND), it.delay()), (None, Some("partition flights-0 has no leader")));
}

#[test]
fn a_stalled_topic_holds_back_only_the_topics_that_share_transactions_with_it() {
    let (mut it, stalled) = Archiving::new();
    it.cluster.create_topic(small_topic(TRANSACTIONS_TOPIC));
    let [linked, unrelated] = ["linked", "unrelated"].map(|name| it.create(name, "60000"));
    [linked, unrelated].into_iter().for_each(|id| it.move_head(id, 10));
    let plan = it.plan_after(SECOND).expect("all are due");
    let committed =
        vec![Participants { topics: [stalled.topic, linked.topic].into(), ..Participants::default() }];
    it.finish(
        &plan,
        ends_at(&[stalled, linked, unrelated], 10),
        vec![TransactionLinks { committed, ..TransactionLinks::default() }],
    );
    assert_eq!(it.uploaded_after(SECOND), None, "one time for all is worth a short wait");
    let links = vec![[stalled.topic, linked.topic].into()];
    assert_eq!(it.uploaded_after(10 * SECOND), Some(Cut { links, ..ends_at(&[unrelated], 10) }));
    let next = it.plan_after(60 * SECOND).expect("the unrelated topic is due again");
    let asked = next.requests(PointStep::NoteEnds).into_values().flatten();
    assert_eq!(Vec::from_iter(asked.map(|(id, _)| id)), [unrelated]);
}

#[test]
fn a_short_interval_makes_only_its_own_topic_due_and_has_a_floor() {
    let (mut it, slow) = Archiving::new();
    let quick = it.create("quick", "100");
    it.take(ends_at(&[slow, quick], 0));
    assert!(it.uploaded_after(Duration::ZERO).is_some());
    assert_eq!(it.plan_after(SECOND / 2), None);
    let plan = it.plan_after(SECOND / 2).expect("the floor has passed");
    it.finish(&plan, ends_at(&[quick], 0), Vec::new());
    assert_eq!(it.uploaded_after(Duration::ZERO), Some(ends_at(&[quick], 0)));
}

#[test]
fn a_trim_overtakes_a_cut_if_it_deletes_unread_records() {
    // The start before and after the upload, and the group's offset.
    for (from, to, committed, expected) in [
        (2, 7, 7, false),
        (2, 8, 7, true),
        (7, 12, 7, true),
        (8, 9, 7, false),
        (2, 12, 10, false),
        (0, 1, 7, true),
    ] {
        let (mut it, id) = Archiving::new();
        it.move_head(id, from);
        let before = it.cluster.image().clone();
        it.move_head(id, to);
        assert_eq!(
            is_overtaken(&cut_at(id, 10, committed), &before, it.cluster.image()),
            expected,
            "{from} to {to}"
        );
    }
}

#[test]
fn a_topic_without_uploads_and_its_groups_are_cut_at_the_head() {
    let (mut it, id) = Archiving::new();
    it.move_head(id, 4);
    it.cluster.set_topic_config("remote.log.copy.disable", "true");
    it.take(Cut { partitions: BTreeMap::new(), ..cut_at(id, 10, 7) });
    assert_eq!(it.uploaded_after(SECOND), Some(cut_at(id, 4, 4)));
}
