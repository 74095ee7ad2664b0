//! Offsets as Kafka's clients commit, fetch and delete them.

use std::time::Duration;

use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{
    CommitOutcome, DeleteOffsets, DeleteOutcome, FetchOffsets, OffsetToCommit,
};
use quire_engine::group::topics::Topic;
use quire_engine::group::{GroupRefusal, Request, Response, Topics};
use quire_protocol::{ErrorCode, TopicId, TopicPartition, limits};

use super::desk::{Office, SESSION, asker, consumer, protocols, subscription};
use crate::groups::desk::{GROUP, offset, partition, topics};

fn outcomes(response: Result<Response, GroupRefusal>) -> Vec<CommitOutcome> {
    match response.expect("the member may commit") {
        Response::Commit(outcomes) => outcomes.into_iter().map(|(_, outcome)| outcome).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_commit_may_go_back() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(1);
    let asker = || Some(asker(&members[0], generation));
    assert_eq!(outcomes(office.commit(asker(), vec![offset(partition("a", 0), 9)])), [CommitOutcome::Taken]);
    assert_eq!(outcomes(office.commit(asker(), vec![offset(partition("a", 0), 3)])), [CommitOutcome::Taken]);
    assert_eq!(office.desk.offsets(), [(partition("a", 0), 3)].into());
}

#[test]
fn each_offset_is_taken_or_refused_by_itself() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let long = |length| {
        let metadata = "x".repeat(length).into();
        OffsetToCommit { metadata, ..offset(partition("a", 0), 1) }
    };
    let max = limits::COMMIT_METADATA_BYTES_MAX;
    let all = vec![long(max), long(max + 1), offset(partition("a", 2), 1), offset(partition("nope", 0), 1)];
    let expected = [
        CommitOutcome::Taken,
        CommitOutcome::MetadataTooLong,
        CommitOutcome::UnknownPartition,
        CommitOutcome::UnknownPartition,
    ];
    assert_eq!(outcomes(office.commit(None, all)), expected);
}

#[test]
fn a_consumer_that_is_no_member_commits_while_the_group_is_empty() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let at = |at| vec![offset(partition("a", 0), at)];
    office.commit(None, at(4)).expect("there is no group yet");
    let (members, generation) = office.stable(1);
    assert_eq!(office.desk.offsets(), [(partition("a", 0), 4)].into(), "the offsets stay");
    let refused = office.commit(None, at(5)).expect_err("the group has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    let unknown = office.commit(Some(asker("nobody", generation)), at(5)).expect_err("there is none");
    assert_eq!(unknown.code(), ErrorCode::UnknownMember);
    office.leave(vec![super::desk::leaver(&members[0])]);
    office.commit(None, at(6)).expect("the group is empty again");
}

#[test]
fn a_commit_shows_that_the_member_is_alive() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(1);
    for at in 0..5 {
        office.wait(SESSION - Duration::from_millis(1));
        let committed =
            office.commit(Some(asker(&members[0], generation)), vec![offset(partition("a", 0), at)]);
        committed.expect("it is a member");
    }
    assert_eq!(office.desk.removed.len(), 0);
}

/// Kafka Streams stops if it gets an error for a topic without offsets.
#[test]
fn what_has_no_offset_is_no_error() {
    let mut office = Office::with(topics(&[("a", 2), ("b", 1)]));
    office.commit(None, vec![offset(partition("a", 0), 4)]).expect("there is no group yet");
    let mut fetch = |group: &str, partitions: Option<Vec<TopicPartition>>| match office
        .desk
        .ask(Request::FetchOffsets(FetchOffsets { group: group.into(), partitions }))
    {
        Ok(Response::Offsets(offsets)) => offsets.into_iter().map(|(id, _)| id).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    let some = vec![partition("b", 0), partition("a", 0), partition("a", 9), partition("nope", 0)];
    assert_eq!(fetch(GROUP, Some(some.clone())), [partition("a", 0)]);
    assert_eq!(fetch(GROUP, None), [partition("a", 0)]);
    assert_eq!(fetch("nobody", Some(some)), []);
}

/// The new topic must not be read from the offsets of the deleted one.
#[test]
fn a_topic_that_is_created_again_has_no_offsets() {
    let named = |id: u8| Topic {
        id: TopicId([id; 16]),
        name: "a".into(),
        partitions: 1,
        racks: Vec::new(),
        leaders: Vec::new(),
    };
    let mut office = Office::with(std::sync::Arc::new(Topics::new([named(1)], [])));
    let (members, generation) = office.stable(1);
    let old = TopicPartition { topic: TopicId([1; 16]), ..partition("a", 0) };
    office.commit(Some(asker(&members[0], generation)), vec![offset(old, 7)]).expect("it is a member");
    office.desk.now.wall.0 += 1000;
    office.give(Input::Topics(std::sync::Arc::new(Topics::new([named(2)], [TopicId([1; 16])]))));
    let new = TopicPartition { topic: TopicId([2; 16]), ..old };
    let offsets = office.desk.offsets();
    assert!(!offsets.contains_key(&old));
    assert!(offsets.get(&new).is_none_or(|at| *at == 0), "{offsets:?}");
    assert_eq!(
        outcomes(office.commit(Some(asker(&members[0], generation)), vec![offset(old, 8)])),
        [CommitOutcome::UnknownPartition]
    );
}

#[test]
fn offsets_are_deleted_unless_a_member_reads_the_topic() {
    let mut office = Office::with(topics(&[("a", 2), ("b", 1)]));
    office
        .commit(None, vec![offset(partition("a", 0), 4), offset(partition("b", 0), 4)])
        .expect("it is empty");
    office.stable(1);
    let delete = |office: &mut Office, partitions: Vec<TopicPartition>| match office
        .desk
        .ask(Request::DeleteOffsets(DeleteOffsets { group: GROUP.into(), partitions }))
    {
        Ok(Response::OffsetsDeleted(outcomes)) => {
            Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect::<Vec<_>>())
        }
        Err(refusal) => Err(refusal.code()),
        other => panic!("{other:?}"),
    };
    let both = vec![partition("a", 0), partition("b", 0)];
    assert_eq!(delete(&mut office, both), Ok(vec![DeleteOutcome::Subscribed, DeleteOutcome::Deleted]));
    assert_eq!(office.desk.offsets(), [(partition("a", 0), 4)].into());
    let mut connect = Office::with(topics(&[("a", 2)]));
    assert_eq!(delete(&mut connect, Vec::new()), Err(ErrorCode::UnknownGroup));
    let protocols = protocols(&["sessioned"], &subscription(&[]));
    connect.join(JoinGroup { protocol_type: "connect".into(), protocols, ..consumer("worker") });
    assert_eq!(delete(&mut connect, Vec::new()), Err(ErrorCode::GroupNotEmpty), "it may read anything");
}
