//! Offsets that are committed in transactions.

pub mod simulation;

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::group::coordinator::Input;
use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{
    Commit, CommitOutcome, DeleteOffsets, FetchOffsets, MemberRef, OffsetChange, OffsetToCommit,
    TransactionalCommit,
};
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Heartbeat, Partitions, Request, Response,
};
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::transaction::TransactionOutcome::{self, Abort, Commit as Committed};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicPartition, limits};

use super::rig::{
    GROUP, Rig, commit_outcomes, commit_request, compact_log, error_code, join_request, offset, partition,
    partitions, replay_groups, reset_request, topics,
};

type Transaction = (ProducerIdentity, TransactionNumber);
type Outcomes = Result<Vec<CommitOutcome>, CoordinatorError>;

pub fn transaction(producer: u64, epoch: u16, number: u32) -> Transaction {
    (ProducerIdentity { id: ProducerId(producer), epoch: ProducerEpoch(epoch) }, TransactionNumber(number))
}

pub fn kafka_commit(sender: Option<MemberRef>, offsets: Vec<OffsetToCommit>) -> Commit {
    Commit { may_rewind: true, ..commit_request(GROUP, sender, offsets) }
}

/// Sends a commit whose transaction has just been confirmed.
pub fn send_commit(rig: &mut Rig, transaction: Transaction, commit: Commit) -> Outcomes {
    rig.wait(Duration::from_millis(1));
    rig.request(in_transaction(transaction, commit, rig.now.time)).map(commit_outcomes)
}

fn in_transaction((producer, number): Transaction, commit: Commit, enlisted_after: Time) -> Request {
    Request::CommitInTransaction(TransactionalCommit {
        commit,
        transactional_id: "t".into(),
        producer,
        number,
        enlisted_after,
    })
}

fn marker((producer, number): Transaction, outcome: TransactionOutcome) -> Request {
    Request::WriteMarker { group: GROUP.into(), marker: Marker { producer, number, outcome } }
}

fn at(index: u32, value: u64) -> Vec<OffsetToCommit> {
    vec![offset(partition("a", index), value)]
}

#[track_caller]
pub fn stage(rig: &mut Rig, transaction: Transaction, value: u64) {
    assert_eq!(
        send_commit(rig, transaction, kafka_commit(None, at(0, value))),
        Ok(vec![CommitOutcome::Accepted])
    );
}

#[track_caller]
pub fn end(rig: &mut Rig, transaction: Transaction, outcome: TransactionOutcome) {
    assert_eq!(rig.request(marker(transaction, outcome)), Ok(Response::Done));
}

fn fetch_stable(rig: &mut Rig) -> (BTreeMap<TopicPartition, u64>, Partitions) {
    match rig.request(Request::FetchStableOffsets(FetchOffsets {
        group: GROUP.into(),
        partitions: None,
        fetcher: None,
    })) {
        Ok(Response::StableOffsets { offsets, unstable }) => {
            (offsets.into_iter().map(|(id, committed)| (id, committed.offset.0)).collect(), unstable)
        }
        other => panic!("{other:?}"),
    }
}

/// Checks that nothing is pending, and that partition 0 has this offset, also after compaction and a load.
#[track_caller]
fn assert_settled(rig: &mut Rig, expected: Option<u64>) {
    let expected =
        (expected.map(|value| (partition("a", 0), value)).into_iter().collect(), Partitions::new());
    assert_eq!(fetch_stable(rig), expected);
    rig.log = compact_log(&rig.log);
    rig.become_leader();
    assert_eq!(fetch_stable(rig), expected);
}

fn empty_rig() -> Rig {
    Rig::with_topics(topics(&[("a", 2)]))
}

#[test]
fn offsets_are_pending_until_the_marker() {
    for (outcome, expected) in [(Committed, 9), (Abort, 3)] {
        let mut rig = empty_rig();
        rig.request(Request::Commit(kafka_commit(None, [at(0, 3), at(1, 4)].concat()))).expect("it commits");
        stage(&mut rig, transaction(7, 0, 1), 9);
        rig.become_leader();
        assert_eq!(rig.offsets()[&partition("a", 0)], 3);
        assert_eq!(fetch_stable(&mut rig), ([(partition("a", 1), 4)].into(), partitions("a", [0])));
        let other =
            FetchOffsets { group: GROUP.into(), partitions: Some(vec![partition("a", 1)]), fetcher: None };
        let response = rig.request(Request::FetchStableOffsets(other));
        assert_matches!(response, Ok(Response::StableOffsets { unstable, .. }) if unstable.is_empty());
        assert_matches!(rig.describe().pending[..], [(_, ProducerId(7), _)]);
        end(&mut rig, transaction(7, 0, 1), outcome);
        let offsets = [(partition("a", 0), expected), (partition("a", 1), 4)];
        assert_eq!(fetch_stable(&mut rig), (offsets.into(), Partitions::new()));
    }
}

/// redpanda#6423: a group answered UNSTABLE_OFFSET_COMMIT forever. The marker of a timeout has a higher epoch than the offsets.
#[test]
fn timeout_clears_pending_offsets_and_fences_the_producer() {
    let mut rig = empty_rig();
    stage(&mut rig, transaction(7, 0, 1), 9);
    end(&mut rig, transaction(7, 1, 1), Abort);
    let late = send_commit(&mut rig, transaction(7, 0, 2), kafka_commit(None, at(0, 10)));
    assert_eq!(error_code(late), ErrorCode::FencedProducerEpoch);
    assert_settled(&mut rig, None);
    stage(&mut rig, transaction(7, 1, 2), 11);
    let older = send_commit(&mut rig, transaction(7, 0, 2), kafka_commit(None, at(0, 10)));
    assert_eq!(error_code(older), ErrorCode::FencedProducerEpoch);
}

#[test]
fn commit_that_its_marker_overtook_is_rejected() {
    let ended = CoordinatorError::TransactionEnded { producer: ProducerId(7) };
    let nothing: fn(&mut Rig) = |_| {};
    let evict: fn(&mut Rig) = |rig| {
        for producer in 0..limits::GROUP_RECENT_MARKERS_MAX as u64 {
            end(rig, transaction(100 + producer, 0, 1), Abort);
        }
    };
    let reload: fn(&mut Rig) = Rig::become_leader;
    for (between, expected) in
        [(nothing, ended), (evict, CoordinatorError::Loading), (reload, CoordinatorError::Loading)]
    {
        let mut rig = empty_rig();
        rig.wait(Duration::from_millis(1));
        let delayed = in_transaction(transaction(7, 0, 1), kafka_commit(None, at(0, 9)), rig.now.time);
        end(&mut rig, transaction(7, 0, 1), Abort);
        between(&mut rig);
        assert_eq!(rig.request(delayed), Err(expected));
        assert!(rig.log.is_empty(), "neither a marker nor a rejected commit creates the group");
        stage(&mut rig, transaction(7, 0, 2), 10);
    }
}

/// KAFKA-19446 and KAFKA-19999: a late marker ended the next transaction, and the fix rejected repeated markers.
#[test]
fn repeated_marker_leaves_the_next_transaction_open() {
    let (first, second) = (transaction(7, 0, i32::MAX as u32), transaction(7, 0, 0));
    let mut rig = empty_rig();
    stage(&mut rig, first, 3);
    end(&mut rig, first, Committed);
    stage(&mut rig, second, 9);
    rig.become_leader();
    end(&mut rig, first, Committed);
    assert_eq!(fetch_stable(&mut rig).1, partitions("a", [0]));
    end(&mut rig, second, Abort);
    assert_settled(&mut rig, Some(3));
}

/// redpanda#5163: a plain commit that raced with a transaction left different offsets in memory and in the log.
#[test]
fn later_commit_wins_also_after_a_load() {
    let (first, second) = (transaction(8, 0, 1), transaction(7, 0, 1));
    let mut rig = empty_rig();
    stage(&mut rig, first, 9);
    rig.request(Request::Commit(kafka_commit(None, at(0, 5)))).expect("it commits");
    end(&mut rig, first, Committed);
    assert_settled(&mut rig, Some(5));
    for order in [[first, second], [second, first]] {
        let mut rig = empty_rig();
        stage(&mut rig, first, 9);
        stage(&mut rig, second, 4);
        rig.become_leader();
        order.into_iter().for_each(|transaction| end(&mut rig, transaction, Committed));
        assert_settled(&mut rig, Some(4));
    }
}

#[test]
fn delayed_native_commit_does_not_replace_a_later_pending_offset() {
    let (mut rig, open) = (Rig::with_one_member(), transaction(7, 0, 1));
    let sender = MemberRef { member: "m1".into(), epoch: Generation(1), ..MemberRef::default() };
    let mut send =
        |value| send_commit(&mut rig, open, commit_request(GROUP, Some(sender.clone()), at(0, value)));
    assert_eq!(send(9), Ok(vec![CommitOutcome::Accepted]));
    assert_eq!(send(8), Ok(vec![CommitOutcome::Behind { committed: Offset(9) }]));
    assert_eq!(rig.commit("m1", 1, at(0, 5)), Ok(vec![CommitOutcome::Accepted]));
    end(&mut rig, open, Committed);
    assert_settled(&mut rig, Some(9));
}

#[test]
fn members_are_checked_and_only_kafka_clients_may_name_none() {
    for kind in [MemberKind::Native, MemberKind::Consumer] {
        let mut rig = empty_rig();
        let rebalance = Some(limits::GROUP_REBALANCE_DEFAULT);
        let (epoch, _) = rig.join_group(Heartbeat { kind, rebalance, ..join_request("m1", &["a"]) });
        let mut send = |sender: Option<(&str, i32)>, may_rewind| {
            let sender = sender.map(|(member, epoch)| MemberRef {
                member: member.into(),
                epoch: Generation(epoch),
                ..MemberRef::default()
            });
            send_commit(
                &mut rig,
                transaction(7, 0, 1),
                Commit { may_rewind, ..commit_request(GROUP, sender, at(0, 1)) },
            )
        };
        let is_kafka = kind == MemberKind::Consumer;
        assert_eq!(error_code(send(Some(("m1", epoch + 1)), is_kafka)), ErrorCode::StaleMemberEpoch);
        assert_eq!(error_code(send(Some(("m2", epoch)), is_kafka)), ErrorCode::UnknownMember);
        assert_eq!(error_code(send(None, false)), ErrorCode::GroupNotEmpty);
        assert_eq!(send(Some(("m1", epoch)), is_kafka), Ok(vec![CommitOutcome::Accepted]));
        assert_eq!(send(None, true), Ok(vec![CommitOutcome::Accepted]));
    }
}

/// redpanda#31483: offsets expired during a transaction, and memory and log differed afterwards.
#[test]
fn pending_offsets_prevent_expiry_and_deletion() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(60)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.request(Request::Commit(kafka_commit(None, at(0, 3)))).expect("it commits");
    stage(&mut rig, transaction(7, 0, 1), 9);
    rig.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(
        error_code(rig.request(Request::DeleteGroup { group: GROUP.into() })),
        ErrorCode::GroupNotEmpty
    );
    end(&mut rig, transaction(7, 0, 1), Abort);
    assert_settled(&mut rig, Some(3));
    rig.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert!(compact_log(&rig.log).is_empty());
}

#[test]
fn resets_and_deletions_remove_pending_offsets() {
    let delete = DeleteOffsets { group: GROUP.into(), partitions: vec![partition("a", 0)] };
    let reset = Request::ResetOffsets(reset_request(GROUP, at(0, 2)));
    for (request, expected) in
        [(Some(reset), Some(2)), (Some(Request::DeleteOffsets(delete)), None), (None, None)]
    {
        let mut rig = empty_rig();
        stage(&mut rig, transaction(7, 0, 1), 9);
        match request {
            Some(request) => _ = rig.request(request).expect("the group is empty"),
            None => _ = rig.handle(Input::Topics(topics(&[("a", 0)]))),
        }
        assert_settled(&mut rig, expected);
        end(&mut rig, transaction(7, 0, 1), Committed);
        assert_settled(&mut rig, expected);
    }
}

#[test]
fn negative_offset_is_committed_at_the_marker_and_is_no_position() {
    let mut rig = empty_rig();
    let in_epoch =
        |epoch| OffsetToCommit { leader_epoch: Some(LeaderEpoch(epoch)), ..offset(partition("a", 0), 0) };
    let negative = OffsetToCommit { change: OffsetChange::SetNegative(-2), ..in_epoch(5) };
    send_commit(&mut rig, transaction(7, 0, 1), kafka_commit(None, vec![negative])).expect("it is pending");
    rig.become_leader();
    end(&mut rig, transaction(7, 0, 1), Committed);
    rig.become_leader();
    assert_eq!(rig.describe().offsets[0].1.signed(), -2);
    assert_eq!(rig.coordinator().groups().committed_offsets(9)[0].offsets, []);
    rig.request(Request::Commit(commit_request(GROUP, None, vec![in_epoch(1)]))).expect("it commits");
    assert_eq!(rig.describe().offsets[0].1.signed(), 0, "no native commit is behind it");
}

#[test]
fn removal_takes_effect_at_the_marker() {
    let mut rig = empty_rig();
    rig.request(Request::Commit(kafka_commit(None, at(0, 3)))).expect("it commits");
    let remove = OffsetToCommit { change: OffsetChange::Remove, ..offset(partition("a", 0), 0) };
    send_commit(&mut rig, transaction(7, 0, 1), kafka_commit(None, vec![remove])).expect("it is pending");
    assert_eq!(rig.offsets().len(), 1);
    end(&mut rig, transaction(7, 0, 1), Committed);
    assert_settled(&mut rig, None);
}

#[test]
fn pending_offsets_count_against_the_quota_and_prevent_eviction() {
    let settings = GroupSettings { bytes_max: 2000, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    let large = |group: &str, index| {
        let offsets =
            vec![OffsetToCommit { metadata: "x".repeat(1000).into(), ..offset(partition("a", index), 1) }];
        Commit { principal: "app".into(), ..commit_request(group, None, offsets) }
    };
    let open = transaction(7, 0, 1);
    assert_eq!(send_commit(&mut rig, open, large(GROUP, 0)), Ok(vec![CommitOutcome::Accepted]));
    assert_eq!(send_commit(&mut rig, open, large(GROUP, 1)), Ok(vec![CommitOutcome::TooMany]));
    assert_eq!(
        rig.request(Request::Commit(large("other", 0))).map(commit_outcomes),
        Ok(vec![CommitOutcome::TooMany])
    );
    end(&mut rig, open, Committed);
    assert_eq!(
        rig.request(Request::Commit(large("other", 0))).map(commit_outcomes),
        Ok(vec![CommitOutcome::Accepted])
    );
    assert_eq!(rig.evicted, [GROUP.into()]);
}

#[test]
fn offsets_that_would_not_fit_the_markers_batch_are_rejected() {
    let known = topics(&[("a", 1100)]);
    let mut rig = Rig::with_topics(known.clone());
    let metadata: std::sync::Arc<str> = "x".repeat(limits::COMMIT_METADATA_BYTES_MAX).into();
    let offsets = (0..1100)
        .map(|index| OffsetToCommit { metadata: metadata.clone(), ..offset(partition("a", index), 1) });
    let outcomes =
        send_commit(&mut rig, transaction(7, 0, 1), kafka_commit(None, offsets.collect())).expect("some fit");
    assert_eq!((outcomes[900], outcomes[1099]), (CommitOutcome::Accepted, CommitOutcome::TooMany));
    let before = rig.log.len();
    end(&mut rig, transaction(7, 0, 1), Committed);
    let bytes = rig.log[before..]
        .iter()
        .map(|(key, value)| key.len() + value.as_ref().map_or(0, |value| value.len()));
    assert!(bytes.sum::<usize>() <= limits::GROUP_PENDING_BYTES_MAX);
    assert_eq!(rig.coordinator().groups(), &replay_groups(&rig.log, known));
}
