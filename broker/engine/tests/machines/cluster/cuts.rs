//! When a cut of the archive counts, and when it is given up.

use quire_engine::archive::cut::{CutError, CutPlan, PendingCut, carry_forward, is_overtaken};
use quire_engine::controller::Level;
use quire_protocol::Offset;
use quire_protocol::cut::{Cut, CutOffset, GroupCut, PartitionCut};

use super::*;

fn archiving() -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::empty(1);
    let registration = RegisterBroker { level: Level::CURRENT, ..cluster.registration(0) };
    cluster.request(Request::RegisterBroker(registration));
    cluster.unfence(0);
    cluster.request(Request::EnableArchive);
    let id = cluster.create_topic(small_topic("flights"));
    cluster.set_topic_config("remote.storage.enable", "true");
    (cluster, id)
}

fn cut_at(id: TopicPartition, end: u64, committed: u64) -> Cut {
    let offsets = [(id, CutOffset { offset: Offset(committed), ..CutOffset::default() })].into();
    Cut {
        time: NOW,
        partitions: [(id, PartitionCut { end: Offset(end), open: Vec::new() })].into(),
        groups: [("billing".into(), GroupCut { offsets, ..GroupCut::default() })].into(),
    }
}

fn take(cluster: &Cluster, notes: Cut) -> Result<PendingCut, CutError> {
    CutPlan::new(cluster.image())?.finish(cluster.image(), NOW, vec![notes])
}

fn move_head(cluster: &mut Cluster, partition: TopicPartition, to: u64) {
    let leader_epoch = cluster.partition(partition).leader_epoch;
    cluster.request(Request::TrimArchive { partition, leader_epoch, to: Offset(to) });
}

#[test]
fn a_cut_counts_once_the_heads_reach_it_and_until_its_topic_is_deleted() {
    let (mut cluster, id) = archiving();
    let mut pending = take(&cluster, cut_at(id, 10, 7)).expect("nothing has changed");
    for (end, awaited) in [(9, Some(id)), (10, None)] {
        move_head(&mut cluster, id, end);
        assert_eq!(pending.check(cluster.image()).map(|it| it.map(|(id, _)| id)), Ok(awaited));
    }
    let mut cut = pending.into_cut();
    carry_forward(&mut cut, cluster.image());
    assert_eq!(cut, cut_at(id, 10, 7));
    cluster.request(Request::DeleteTopic { name: "flights".into() });
    carry_forward(&mut cut, cluster.image());
    assert_eq!(cut, Cut { time: NOW, ..Cut::default() });
}

#[test]
fn a_cut_is_given_up_if_a_leader_changes_before_its_upload() {
    let (mut cluster, id) = archiving();
    assert_eq!(take(&cluster, Cut::default()), Err(CutError::Changed), "the partition was not noted");
    let plan = CutPlan::new(cluster.image()).expect("it has a leader");
    let mut pending = take(&cluster, cut_at(id, 10, 7)).expect("nothing has changed");
    cluster.fence(0);
    assert_eq!(CutPlan::new(cluster.image()), Err(CutError::NoLeader("flights-0".to_owned())));
    cluster.unfence(0);
    move_head(&mut cluster, id, 10);
    assert_eq!(plan.finish(cluster.image(), NOW, vec![cut_at(id, 10, 7)]), Err(CutError::Changed));
    assert_eq!(pending.check(cluster.image()), Err(CutError::Changed));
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
        let (mut cluster, id) = archiving();
        move_head(&mut cluster, id, from);
        let before = cluster.image().clone();
        move_head(&mut cluster, id, to);
        assert_eq!(
            is_overtaken(&cut_at(id, 10, committed), &before, cluster.image()),
            expected,
            "{from} to {to}"
        );
    }
}

#[test]
fn a_topic_without_uploads_and_its_groups_are_cut_at_the_head() {
    let (mut cluster, id) = archiving();
    move_head(&mut cluster, id, 4);
    cluster.set_topic_config("remote.log.copy.disable", "true");
    let mut pending =
        take(&cluster, Cut { partitions: BTreeMap::new(), ..cut_at(id, 10, 7) }).expect("no end is noted");
    assert_eq!(pending.check(cluster.image()), Ok(None));
    assert_eq!(pending.into_cut(), cut_at(id, 4, 4));
}
