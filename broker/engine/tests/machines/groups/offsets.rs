//! Offset commits, resets, deletion and expiry.

use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, OffsetChange, OffsetToCommit, ResetOffsets,
};
use quire_engine::group::{Generation, GroupSettings, Heartbeat, Request, Response};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, limits};

use crate::groups::rig::{
    GROUP, Rig, commit_request, compact_log, error_code, heartbeat_request, join_request, offset, partition,
    replay_groups, reset_request, topics,
};

fn non_member_commit(offsets: Vec<OffsetToCommit>) -> Request {
    Request::Commit(commit_request(GROUP, None, offsets))
}

fn reset_offsets(offsets: Vec<OffsetToCommit>) -> Request {
    Request::ResetOffsets(reset_request(GROUP, offsets))
}

#[test]
fn offsets_go_forwards_only() {
    let mut rig = Rig::with_one_member();
    let [zero, one] = [partition("a", 0), partition("a", 1)];
    let taken = rig.commit("m1", 1, vec![offset(zero, 10), offset(one, 4), offset(partition("a", 2), 1)]);
    assert_eq!(
        taken,
        Ok(vec![CommitOutcome::Accepted, CommitOutcome::Accepted, CommitOutcome::UnknownPartition])
    );
    let back = rig.commit("m1", 1, vec![offset(zero, 9), offset(one, 4), offset(one, 5), offset(one, 4)]);
    let (behind, taken) = (|at| CommitOutcome::Behind { committed: Offset(at) }, CommitOutcome::Accepted);
    assert_eq!(back, Ok(vec![behind(10), taken, taken, behind(5)]));
    assert_eq!(behind(5).code(), Some(ErrorCode::OffsetGoesBack));
    assert_eq!(rig.offsets(), [(zero, 10), (one, 5)].into());
    let code = error_code(rig.request(reset_offsets(vec![offset(zero, 3)])));
    assert_eq!(code, ErrorCode::GroupNotEmpty, "it has a member");
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    assert_eq!(rig.request(reset_offsets(vec![offset(zero, 3)])), Ok(Response::Done));
    assert_eq!(rig.offsets(), [(zero, 3), (one, 5)].into());
}

/// After an unclean election a group continues at lower offsets. If those commits were rejected, the next
/// member would start at the old offset.
#[test]
fn lower_offset_with_later_leader_epoch_is_accepted() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    rig.join("m1", &["a"]);
    let zero = partition("a", 0);
    let of = |epoch: Option<u32>, at| {
        let leader_epoch = epoch.map(LeaderEpoch);
        vec![OffsetToCommit { leader_epoch, ..offset(zero, at) }]
    };
    let (behind, taken) = (|at| CommitOutcome::Behind { committed: Offset(at) }, CommitOutcome::Accepted);
    let steps = [
        (of(Some(3), 1000), taken),
        (of(None, 800), behind(1000)),
        (of(Some(3), 800), behind(1000)),
        (of(Some(4), 701), taken),
        // A delayed commit from the old leader epoch.
        (of(Some(3), 1000), behind(701)),
        (of(Some(4), 700), behind(701)),
        (of(None, 702), taken),
        (of(Some(4), 702), taken),
    ];
    for (offsets, outcome) in steps {
        let sent = format!("{offsets:?}");
        assert_eq!(rig.commit("m1", 1, offsets), Ok(vec![outcome]), "{sent}");
    }
    assert_eq!(rig.offsets(), [(zero, 702)].into());
}

fn kafka_client_commit(offset: OffsetToCommit) -> Request {
    let offsets = vec![offset];
    Request::Commit(Commit { may_rewind: true, ..commit_request(GROUP, None, offsets) })
}

/// A migrated offset may be beyond the log end. The member goes back, and its commits must still count.
#[test]
fn the_first_commit_of_a_member_replaces_the_offset_of_a_kafka_client() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    let copied = OffsetToCommit { leader_epoch: Some(LeaderEpoch(7)), ..offset(zero, 100) };
    rig.request(kafka_client_commit(copied)).expect("it has no members");
    let late = rig.request(non_member_commit(vec![offset(zero, 2)]));
    assert_eq!(late, Ok(Response::Commit(vec![(zero, CommitOutcome::Behind { committed: Offset(100) })])));
    rig.join("m1", &["a"]);
    rig.become_leader();
    let outcomes = rig.commit("m1", 1, vec![offset(zero, 2), offset(zero, 1)]);
    let expected =
        [CommitOutcome::Rewound { from: Offset(100) }, CommitOutcome::Behind { committed: Offset(2) }];
    assert_eq!(outcomes, Ok(expected.into()));
}

#[test]
fn conditional_rewind_applies_once() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    rig.request(reset_offsets(vec![offset(zero, 100)])).expect("it has no members");
    let change = OffsetChange::Replace { offset: Offset(100), committed_at: rig.now.wall };
    let back = || vec![OffsetToCommit { change, ..offset(zero, 2) }];
    rig.join("m1", &["a"]);
    assert_eq!(rig.commit("m1", 1, back()), Ok(vec![CommitOutcome::Rewound { from: Offset(100) }]));
    // A duplicate arrives late, also when the member has reached the same offset again.
    for at in [50, 100] {
        rig.wait(Duration::from_secs(1));
        rig.commit("m1", 1, vec![offset(zero, at)]).expect("it owns the partition");
        assert_eq!(rig.commit("m1", 1, back()), Ok(vec![CommitOutcome::Behind { committed: Offset(at) }]));
    }
}

#[test]
fn commit_needs_current_epoch_or_empty_group() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let zero = partition("a", 0);
    let response = rig.request(non_member_commit(vec![offset(zero, 1)]));
    assert_eq!(response, Ok(Response::Commit(vec![(zero, CommitOutcome::Accepted)])));
    assert_eq!(rig.offsets(), [(zero, 1)].into(), "the group was created");
    rig.join("m1", &["a"]);
    let refused = rig.request(non_member_commit(vec![offset(zero, 2)])).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    for epoch in [0, 2, -1] {
        let stale = rig.commit("m1", epoch, vec![offset(zero, 2)]).expect_err("not its epoch");
        assert_eq!(stale.code(), ErrorCode::StaleMemberEpoch);
    }
    let nowhere = FetchOffsets { group: "other".into(), partitions: Some(vec![zero]), fetcher: None };
    assert_eq!(rig.request(Request::FetchOffsets(nowhere)), Ok(Response::Offsets(Vec::new())));
}

/// It would be stored as a negative number, and no coordinator could load the log any more.
#[test]
fn offset_above_maximum_is_rejected() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    for beyond in [Offset::MAX.0 + 1, u64::MAX] {
        let outcomes = vec![(zero, CommitOutcome::OffsetTooLarge)];
        let response = rig.request(non_member_commit(vec![offset(zero, beyond)]));
        assert_eq!(response, Ok(Response::Commit(outcomes)));
        let refused = rig.request(reset_offsets(vec![offset(zero, beyond)])).expect_err("no record is there");
        assert_eq!(refused.code(), ErrorCode::InvalidRequest);
    }
    let largest = rig.request(non_member_commit(vec![offset(zero, Offset::MAX.0)]));
    assert_eq!(largest, Ok(Response::Commit(vec![(zero, CommitOutcome::Accepted)])));
    rig.become_leader();
    assert_eq!(rig.offsets(), [(zero, Offset::MAX.0)].into());
}

#[test]
fn offset_metadata_length_is_limited() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let with =
        |length| OffsetToCommit { metadata: "x".repeat(length).into(), ..offset(partition("a", 0), 1) };
    let request = non_member_commit(vec![
        with(limits::COMMIT_METADATA_BYTES_MAX),
        with(limits::COMMIT_METADATA_BYTES_MAX + 1),
    ]);
    let Ok(Response::Commit(outcomes)) = rig.request(request) else { panic!("each offset has an outcome") };
    let outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    assert_eq!(outcomes, [CommitOutcome::Accepted, CommitOutcome::MetadataTooLong]);
}

#[test]
fn only_empty_groups_and_their_offsets_can_be_deleted() {
    let mut rig = Rig::with_topics(topics(&[("a", 1), ("b", 1)]));
    rig.join("m1", &["a", "b"]);
    let [a, b] = [partition("a", 0), partition("b", 0)];
    rig.commit("m1", 1, vec![offset(a, 1), offset(b, 1)]).expect("they are its own");
    let forget = |forget| Request::ResetOffsets(ResetOffsets { forget, ..reset_request(GROUP, Vec::new()) });
    assert_eq!(error_code(rig.request(forget(vec![a]))), ErrorCode::GroupNotEmpty, "it has a member");
    let refused = rig.request(Request::DeleteGroup { group: GROUP.into() }).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    assert_eq!(rig.request(forget(vec![a])), Ok(Response::Done));
    assert_eq!(rig.offsets(), [(b, 1)].into());
    assert_eq!(rig.request(Request::DeleteGroup { group: GROUP.into() }), Ok(Response::Done));
    let refused = rig.request(Request::DeleteGroup { group: GROUP.into() }).expect_err("it was removed");
    assert_eq!(refused.code(), ErrorCode::UnknownGroup);
    assert_eq!(rig.request(Request::List), Ok(Response::Groups(Vec::new())));
    assert_eq!(rig.request(reset_offsets(vec![offset(a, 3)])), Ok(Response::Done));
    assert_eq!(rig.offsets(), [(a, 3)].into());
    let all = topics(&[("a", 1), ("b", 1)]);
    assert_eq!(rig.replay_log(all.clone()), replay_groups(&compact_log(&rig.log), all));
}

#[test]
fn offsets_expire_when_a_group_was_empty_for_long() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(3600)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.join("m1", &["a"]);
    rig.commit("m1", 1, vec![offset(partition("a", 0), 1)]).expect("it owns the partition");
    for _ in 0..2000 {
        rig.wait(Duration::from_secs(4));
        rig.expect_heartbeat(heartbeat_request("m1", 1));
    }
    assert_eq!(rig.offsets().len(), 1, "not while it has members");
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    rig.wait(Duration::from_secs(1800));
    rig.request(non_member_commit(vec![offset(partition("a", 1), 1)])).expect("it has no members");
    rig.wait(Duration::from_secs(1799));
    assert_eq!(rig.offsets().len(), 2);
    rig.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(rig.offsets(), [(partition("a", 1), 1)].into(), "the other is too old");
    rig.wait(Duration::from_secs(1800));
    assert_eq!(rig.request(Request::List), Ok(Response::Groups(Vec::new())), "and then the group is removed");
    rig.handle(Input::TimePassed);
}

#[test]
fn many_offsets_expire_in_slices() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(60)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2048)]));
    for group in ["a", "b", "c", "d", "e"] {
        let offsets = (0..2048).map(|index| offset(partition("a", index), 1)).collect();
        rig.request(Request::Commit(commit_request(group, None, offsets))).expect("it has no members");
    }
    let first = rig.now.time + limits::OFFSETS_EXPIRY_INTERVAL;
    for left in [3, 1, 0] {
        rig.wait(rig.coordinator().deadline().expect("a slice is scheduled").since(rig.now.time));
        assert_eq!(rig.coordinator().groups().ids().count(), left);
    }
    assert!(rig.now.time.since(first) < Duration::from_secs(1));
    assert_eq!(rig.coordinator().deadline(), Some(rig.now.time + limits::OFFSETS_EXPIRY_INTERVAL));
}

/// A clock that is days ahead would delete recent offsets.
#[test]
fn offsets_do_not_expire_by_a_clock_that_may_be_wrong() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(3600)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 1)]));
    rig.request(non_member_commit(vec![offset(partition("a", 0), 1)])).expect("it has no members");
    rig.now.is_trusted = false;
    rig.wait(Duration::from_secs(7200));
    assert_eq!(rig.offsets().len(), 1);
    rig.now.is_trusted = true;
    rig.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(rig.offsets().len(), 0);
}

#[test]
fn reset_checks_offset_limit_against_its_result() {
    let count = limits::GROUP_OFFSETS_MAX as u32;
    let mut rig = Rig::with_topics(topics(&[("a", count), ("b", 1)]));
    let all = || (0..count).map(|index| offset(partition("a", index), 1)).collect::<Vec<_>>();
    assert_eq!(rig.request(reset_offsets(all())), Ok(Response::Done));
    assert_eq!(rig.request(reset_offsets(all())), Ok(Response::Done), "the same again is no more");
    let other = vec![offset(partition("b", 0), 1)];
    assert_eq!(error_code(rig.request(reset_offsets(other.clone()))), ErrorCode::LimitExceeded, "one more");
    let forget = vec![partition("a", 7)];
    let swap = ResetOffsets {
        group: GROUP.into(),
        offsets: other,
        forget,
        is_partial_undo: false,
        principal: "".into(),
    };
    assert_eq!(rig.request(Request::ResetOffsets(swap)), Ok(Response::Done), "one for another");
}

/// Otherwise a group without a consumer for a week would silently start over.
#[test]
fn offsets_stay_as_long_as_their_topic() {
    let all = topics(&[("a", 1), ("b", 1), ("c", 1)]);
    let mut rig = Rig::with_topics(all.clone());
    let [a, b, c] = ["a", "b", "c"].map(|name| partition(name, 0));
    rig.request(non_member_commit(vec![offset(a, 1), offset(b, 2), offset(c, 3)]))
        .expect("it has no members");
    let week = Duration::from_secs(7 * 24 * 3600);
    (0..200).for_each(|_| rig.wait(week));
    assert_eq!(rig.offsets(), [(a, 1), (b, 2), (c, 3)].into());
    rig.handle(Input::Topics(topics(&[("a", 1), ("b", 0), ("c", 1)])));
    assert_eq!(rig.offsets(), [(a, 1), (c, 3)].into(), "b is deleted");
    // The metadata no longer lists c as deleted when this coordinator takes over.
    rig.request(non_member_commit(vec![offset(a, 2), offset(c, 4)])).expect("it has no members");
    rig.handle(Input::Topics(topics(&[("a", 1)])));
    rig.wait(week - Duration::from_secs(1));
    assert_eq!(rig.offsets(), [(a, 2), (c, 4)].into(), "it may be one that is not known yet");
    rig.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(rig.offsets(), [(a, 2)].into());
    rig.handle(Input::Topics(topics(&[("a", 0)])));
    assert_eq!(rig.offsets(), [].into());
    rig.wait(week);
    assert_eq!(rig.request(Request::List), Ok(Response::Groups(Vec::new())), "nothing is left of it");
}

fn commit_for_group(group: &str, offsets: Vec<OffsetToCommit>) -> Request {
    Request::Commit(commit_request(group, None, offsets))
}

/// A job that creates a group for each run must not fill the partition and block all joins.
#[test]
fn group_beyond_quota_evicts_least_recently_used() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    let of = |group: &str| Heartbeat { group: group.into(), ..join_request("m1", &["a"]) };
    rig.heartbeat(of("member")).expect("it joins");
    for number in 1..limits::GROUPS_MAX {
        rig.now.wall.0 += 1000;
        rig.request(commit_for_group(&format!("job-{number}"), vec![offset(zero, 1)]))
            .expect("the quota is not reached");
    }
    assert!(rig.evicted.is_empty());
    rig.request(commit_for_group("job-1", vec![offset(zero, 2)])).expect("the member exists");
    rig.wait(Duration::from_secs(1));
    rig.heartbeat(of("new")).expect("an unused group is evicted");
    rig.request(commit_for_group("newer", vec![offset(zero, 1)])).expect("an unused group is evicted");
    let reset = reset_request("newest", vec![offset(zero, 7)]);
    rig.request(Request::ResetOffsets(reset)).expect("an unused group is evicted");
    let evicted: Vec<_> = rig.evicted.iter().map(|group| &**group).collect();
    assert_eq!(evicted, ["job-2", "job-3", "job-4"], "job-1 was used since, and member has a member");
    let all = topics(&[("a", 1)]);
    assert!(rig.replay_log(all.clone()) == *rig.coordinator().groups());
    rig.become_leader();
    rig.request(commit_for_group("another", vec![offset(zero, 1)])).expect("an unused group is evicted");
    assert_eq!(rig.evicted.last().map(|group| &**group), Some("job-5"), "the order of use is in the log");
    assert_eq!(rig.coordinator().groups().ids().count(), limits::GROUPS_MAX);
}

#[test]
fn empty_groups_are_evicted_for_the_byte_quota() {
    let settings = GroupSettings { bytes_max: 4096, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 4)]));
    let with = |index, length| OffsetToCommit {
        metadata: "x".repeat(length).into(),
        ..offset(partition("a", index), 1)
    };
    for number in 0..10 {
        rig.wait(Duration::from_secs(1));
        let response = rig.request(commit_for_group(&format!("job-{number}"), vec![with(0, 1000)]));
        assert_eq!(response, Ok(Response::Commit(vec![(partition("a", 0), CommitOutcome::Accepted)])));
    }
    let kept: Vec<_> = rig.coordinator().groups().ids().map(|id| id.to_string()).collect();
    assert_eq!(kept, ["job-7", "job-8", "job-9"]);
    // A commit that cannot fit at all evicts no group.
    let response = rig.request(commit_for_group("large", vec![with(0, 4096)]));
    assert_eq!(response, Ok(Response::Commit(vec![(partition("a", 0), CommitOutcome::TooMany)])));
    assert_eq!(rig.coordinator().groups().ids().count(), 3);
}

/// A group that starts at the log end must not skip the first records of a new partition.
#[test]
fn partitions_that_are_added_are_read_from_their_beginning() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let (late, a) = (partition("late", 0), |index| partition("a", index));
    rig.join("m1", &["a", "late"]);
    assert_eq!(rig.offsets(), [].into(), "where it begins in these is its own choice");
    rig.handle(Input::Topics(topics(&[("a", 3)])));
    assert_eq!(rig.offsets(), [(a(2), 0)].into());
    rig.handle(Input::Topics(topics(&[("a", 3), ("late", 1), ("other", 1)])));
    let offsets = rig.offsets();
    assert_eq!(offsets, [(a(2), 0), (late, 0)].into(), "it had asked for the topic before there was one");
    let epoch = rig.expect_heartbeat(heartbeat_request("m1", 1)).epoch.0;
    rig.commit("m1", epoch, vec![offset(a(2), 8)]).expect("it owns the partition");
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    rig.wait(Duration::from_secs(60));
    // Also while the group is empty, but only for topics that it reads.
    rig.handle(Input::Topics(topics(&[("a", 4), ("late", 1), ("other", 2)])));
    assert_eq!(rig.offsets(), [(a(2), 8), (a(3), 0), (late, 0)].into());
}

#[test]
fn new_coordinator_commits_zero_for_recently_added_partitions() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    rig.request(non_member_commit(vec![offset(partition("a", 0), 5)])).expect("it has no members");
    rig.handle(Input::BecameFollower);
    rig.handle(Input::Topics(topics(&[("a", 2)])));
    rig.handle(Input::Topics(topics(&[("a", 3)])));
    rig.become_leader();
    assert_eq!(
        rig.offsets(),
        [(partition("a", 0), 5), (partition("a", 1), 0), (partition("a", 2), 0)].into()
    );
    // Not for a group that was created later: it chose its own start.
    rig.wait(Duration::from_secs(1));
    rig.request(commit_for_group("later", vec![offset(partition("a", 0), 5)])).expect("it has no members");
    rig.become_leader();
    let fetch = FetchOffsets { group: "later".into(), partitions: None, fetcher: None };
    let Ok(Response::Offsets(offsets)) = rig.request(Request::FetchOffsets(fetch)) else {
        panic!("the member exists")
    };
    assert_eq!(offsets.len(), 1);
}

#[test]
fn the_offsets_of_sent_dead_letters_never_expire() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(60)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 1)]));
    for group in ["a@sent", GROUP] {
        rig.request(Request::Commit(commit_request(group, None, vec![offset(partition("a", 0), 1)])))
            .expect("it is new");
    }
    rig.wait(Duration::from_secs(60) + limits::OFFSETS_EXPIRY_INTERVAL);
    let groups = rig.coordinator().groups().committed_offsets(9);
    assert_eq!(Vec::from_iter(groups.iter().map(|it| (&*it.group, it.offsets.len()))), [("a@sent", 1)]);
}

#[test]
fn metrics_omit_a_topic_while_the_members_subscribe_only_to_others() {
    let mut rig = Rig::with_settings(GroupSettings::default(), topics(&[("a", 1), ("b", 1)]));
    let offsets = vec![offset(partition("a", 0), 1), offset(partition("b", 0), 2)];
    rig.request(non_member_commit(offsets)).expect("the group is empty");
    let measured = |rig: &mut Rig| rig.coordinator().groups().committed_offsets(9).remove(0).offsets;
    assert_eq!(measured(&mut rig).len(), 2, "the subscription of an empty group is unknown");

    rig.join_group(join_request("m1", &["b"]));
    assert_eq!(measured(&mut rig), [(partition("b", 0), Offset(2))]);
}
