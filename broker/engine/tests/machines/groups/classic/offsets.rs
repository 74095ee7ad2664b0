//! Offsets as Kafka's clients commit, fetch and delete them.

use std::time::Duration;

use bytes::Bytes;
use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{
    CommitOutcome, DeleteOffsets, DeleteOutcome, FetchOffsets, OffsetToCommit,
};
use quire_engine::group::topics::Topic;
use quire_engine::group::{Request, Response, Topics};
use quire_protocol::{ErrorCode, TopicId, TopicPartition, limits};

use super::rig::{
    ClassicRig, SESSION_TIMEOUT, consumer_join, member_ref, protocols, stable_group, subscription,
};
use crate::groups::rig::{GROUP, commit_outcomes, error_code, offset, partition, topic, topics};
use crate::groups::transactions::{kafka_commit, send_commit, transaction};

#[test]
fn classic_commit_may_lower_the_offset() {
    let (mut classic, members, generation) = stable_group(1);
    let sender = || Some(member_ref(&members[0], generation));
    for at in [9, 3] {
        let response = classic.commit(sender(), vec![offset(partition("a", 0), at)]);
        assert_eq!(response.map(commit_outcomes), Ok(vec![CommitOutcome::Accepted]));
    }
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 3)].into());
}

#[test]
fn transaction_may_commit_while_the_group_waits_for_its_assignment() {
    let (mut classic, members, generation) = stable_group(1);
    let joined = classic.join_now(super::rig::rejoin(&members[0]));
    assert_eq!(joined.generation.0, generation + 1);
    let at = || vec![offset(partition("a", 0), 4)];
    let sender = |generation| Some(member_ref(&members[0], generation));
    assert_eq!(error_code(classic.commit(sender(generation + 1), at())), ErrorCode::StaleMemberEpoch);
    let mut send = |sender| send_commit(&mut classic.rig, transaction(7, 0, 1), kafka_commit(sender, at()));
    assert_eq!(error_code(send(sender(generation))), ErrorCode::StaleMemberEpoch);
    assert_eq!(error_code(send(sender(-1))), ErrorCode::StaleMemberEpoch);
    assert_eq!(error_code(send(Some(member_ref("other", generation + 1)))), ErrorCode::UnknownMember);
    assert_eq!(send(sender(generation + 1)), Ok(vec![CommitOutcome::Accepted]));
}

#[test]
fn each_offset_is_accepted_or_rejected_separately() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
    let long = |length| {
        let metadata = "x".repeat(length).into();
        OffsetToCommit { metadata, ..offset(partition("a", 0), 1) }
    };
    let max = limits::COMMIT_METADATA_BYTES_MAX;
    let all = vec![long(max), long(max + 1), offset(partition("a", 2), 1), offset(partition("nope", 0), 1)];
    let expected = [
        CommitOutcome::Accepted,
        CommitOutcome::MetadataTooLong,
        CommitOutcome::UnknownPartition,
        CommitOutcome::UnknownPartition,
    ];
    assert_eq!(commit_outcomes(classic.commit(None, all).expect("it may commit")), expected);
}

#[test]
fn non_member_commits_only_while_group_is_empty() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
    let at = |at| vec![offset(partition("a", 0), at)];
    classic.commit(None, at(4)).expect("there is no group yet");
    let (members, generation) = classic.form_stable_group(1);
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 4)].into(), "the offsets stay");
    assert_eq!(error_code(classic.commit(None, at(5))), ErrorCode::GroupNotEmpty, "the group has a member");
    let unknown = classic.commit(Some(member_ref("nobody", generation)), at(5)).expect_err("there is none");
    assert_eq!(unknown.code(), ErrorCode::UnknownMember);
    classic.leave(vec![super::rig::leaving_member(&members[0])]);
    classic.commit(None, at(6)).expect("the group is empty again");
}

#[test]
fn a_commit_shows_that_the_member_is_alive() {
    let (mut classic, members, generation) = stable_group(1);
    for at in 0..5 {
        classic.wait(SESSION_TIMEOUT - Duration::from_millis(1));
        let committed =
            classic.commit(Some(member_ref(&members[0], generation)), vec![offset(partition("a", 0), at)]);
        committed.expect("it is a member");
    }
    assert_eq!(classic.rig.removed.len(), 0);
}

/// Kafka Streams stops if it gets an error for a topic without offsets.
#[test]
fn fetching_missing_offsets_is_not_an_error() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2), ("b", 1)]));
    classic.commit(None, vec![offset(partition("a", 0), 4)]).expect("there is no group yet");
    let mut fetch = |group: &str, partitions: Option<Vec<TopicPartition>>| match classic
        .rig
        .request(Request::FetchOffsets(FetchOffsets { group: group.into(), partitions, fetcher: None }))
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
    let named = |id: u8| Topic { id: TopicId([id; 16]), ..topic("a", 1) };
    let mut classic = ClassicRig::with_topics(std::sync::Arc::new(Topics::new([named(1)], [])));
    let (members, generation) = classic.form_stable_group(1);
    let old = TopicPartition { topic: TopicId([1; 16]), ..partition("a", 0) };
    classic.commit(Some(member_ref(&members[0], generation)), vec![offset(old, 7)]).expect("it is a member");
    classic.rig.now.wall.0 += 1000;
    classic.handle(Input::Topics(std::sync::Arc::new(Topics::new([named(2)], [TopicId([1; 16])]))));
    let new = TopicPartition { topic: TopicId([2; 16]), ..old };
    let offsets = classic.rig.offsets();
    assert!(!offsets.contains_key(&old));
    assert!(offsets.get(&new).is_none_or(|at| *at == 0), "{offsets:?}");
    let response = classic.commit(Some(member_ref(&members[0], generation)), vec![offset(old, 8)]);
    assert_eq!(response.map(commit_outcomes), Ok(vec![CommitOutcome::UnknownPartition]));
}

#[test]
fn offsets_are_deleted_unless_a_member_reads_the_topic() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2), ("b", 1)]));
    classic
        .commit(None, vec![offset(partition("a", 0), 4), offset(partition("b", 0), 4)])
        .expect("it is empty");
    classic.form_stable_group(1);
    let delete = |classic: &mut ClassicRig, partitions: Vec<TopicPartition>| match classic
        .rig
        .request(Request::DeleteOffsets(DeleteOffsets { group: GROUP.into(), partitions }))
    {
        Ok(Response::OffsetsDeleted(outcomes)) => {
            Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect::<Vec<_>>())
        }
        Err(refusal) => Err(refusal.code()),
        other => panic!("{other:?}"),
    };
    let both = vec![partition("a", 0), partition("b", 0)];
    assert_eq!(delete(&mut classic, both), Ok(vec![DeleteOutcome::Subscribed, DeleteOutcome::Deleted]));
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 4)].into());
    let mut connect = ClassicRig::with_topics(topics(&[("a", 2)]));
    assert_eq!(delete(&mut connect, Vec::new()), Err(ErrorCode::UnknownGroup));
    let protocols = protocols(&["sessioned"], &subscription(&[]));
    connect.join(JoinGroup { protocol_type: "connect".into(), protocols, ..consumer_join("worker") });
    assert_eq!(delete(&mut connect, Vec::new()), Err(ErrorCode::GroupNotEmpty), "it may read anything");
}

#[test]
fn a_consumer_without_a_readable_subscription_protects_all_offsets() {
    let partitions = vec![partition("a", 0)];
    for (metadata, expected) in [
        (Bytes::new(), DeleteOutcome::Subscribed),
        (Bytes::from_static(b"not a subscription"), DeleteOutcome::Subscribed),
        (subscription(&[]), DeleteOutcome::Deleted),
    ] {
        let mut classic = ClassicRig::with_topics(topics(&[("a", 1)]));
        classic.commit(None, vec![offset(partitions[0], 4)]).expect("it is empty");
        classic.join(JoinGroup { protocols: protocols(&["range"], &metadata), ..consumer_join("odd") });

        let request = DeleteOffsets { group: GROUP.into(), partitions: partitions.clone() };
        let Ok(Response::OffsetsDeleted(outcomes)) = classic.rig.request(Request::DeleteOffsets(request))
        else {
            panic!("each partition has an outcome");
        };
        assert_eq!(outcomes, [(partitions[0], expected)], "{metadata:?}");
        assert_eq!(classic.rig.offsets().is_empty(), expected == DeleteOutcome::Deleted);
    }
}
