//! Offset commits, resets, deletion and expiry.

use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, OffsetChange, OffsetToCommit, ResetOffsets,
};
use quire_engine::group::{Generation, GroupSettings, Heartbeat, Request, Response};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, limits};

use crate::groups::desk::{Desk, GROUP, beat, join, offset, partition, topics};

fn alone(offsets: Vec<OffsetToCommit>) -> Request {
    Request::Commit(Commit {
        group: GROUP.into(),
        asker: None,
        offsets,
        may_go_back: false,
        principal: "".into(),
    })
}

fn reset(offsets: Vec<OffsetToCommit>) -> Request {
    Request::ResetOffsets(ResetOffsets {
        group: GROUP.into(),
        offsets,
        forget: Vec::new(),
        principal: "".into(),
    })
}

#[test]
fn offsets_go_forwards_only() {
    let mut desk = Desk::with(topics(&[("a", 2)]));
    desk.joins(join("m1", &["a"]));
    let [zero, one] = [partition("a", 0), partition("a", 1)];
    let taken = desk.commits("m1", 1, vec![offset(zero, 10), offset(one, 4), offset(partition("a", 2), 1)]);
    assert_eq!(taken, Ok(vec![CommitOutcome::Taken, CommitOutcome::Taken, CommitOutcome::UnknownPartition]));
    let back = desk.commits("m1", 1, vec![offset(zero, 9), offset(one, 4), offset(one, 5), offset(one, 4)]);
    let (behind, taken) = (|at| CommitOutcome::Behind { committed: Offset(at) }, CommitOutcome::Taken);
    assert_eq!(back, Ok(vec![behind(10), taken, taken, behind(5)]));
    assert_eq!(behind(5).code(), Some(ErrorCode::OffsetGoesBack));
    assert_eq!(desk.offsets(), [(zero, 10), (one, 5)].into());
    let refused = desk.ask(reset(vec![offset(zero, 3)])).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    desk.leaves("m1", Generation::LEAVES).expect("it leaves");
    assert_eq!(desk.ask(reset(vec![offset(zero, 3)])), Ok(Response::Done));
    assert_eq!(desk.offsets(), [(zero, 3), (one, 5)].into());
}

/// After an unclean election a group continues at lower offsets. If those commits were rejected, the next
/// member would start at the old offset.
#[test]
fn a_record_of_a_later_leadership_counts_at_a_lower_offset() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    desk.joins(join("m1", &["a"]));
    let zero = partition("a", 0);
    let of = |epoch: Option<u32>, at| {
        let leader_epoch = epoch.map(LeaderEpoch);
        vec![OffsetToCommit { leader_epoch, ..offset(zero, at) }]
    };
    let (behind, taken) = (|at| CommitOutcome::Behind { committed: Offset(at) }, CommitOutcome::Taken);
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
        let said = format!("{offsets:?}");
        assert_eq!(desk.commits("m1", 1, offsets), Ok(vec![outcome]), "{said}");
    }
    assert_eq!(desk.offsets(), [(zero, 702)].into());
}

fn by_kafka_client(offset: OffsetToCommit) -> Request {
    let offsets = vec![offset];
    Request::Commit(Commit {
        group: GROUP.into(),
        asker: None,
        offsets,
        may_go_back: true,
        principal: "".into(),
    })
}

/// After a migration a group's offset may be beyond the log end. The member goes back, and its commits must
/// not be ignored.
#[test]
fn the_first_commit_of_a_member_replaces_the_offset_of_a_kafka_client() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    let copied = OffsetToCommit { leader_epoch: Some(LeaderEpoch(7)), ..offset(zero, 100) };
    desk.ask(by_kafka_client(copied)).expect("it has no members");
    let late = desk.ask(alone(vec![offset(zero, 2)]));
    assert_eq!(late, Ok(Response::Commit(vec![(zero, CommitOutcome::Behind { committed: Offset(100) })])));
    desk.joins(join("m1", &["a"]));
    desk.lead();
    let outcomes = desk.commits("m1", 1, vec![offset(zero, 2), offset(zero, 1)]);
    let expected =
        [CommitOutcome::Rewound { from: Offset(100) }, CommitOutcome::Behind { committed: Offset(2) }];
    assert_eq!(outcomes, Ok(expected.into()));
}

#[test]
fn a_commit_that_names_the_committed_offset_goes_back_once() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    desk.ask(reset(vec![offset(zero, 100)])).expect("it has no members");
    let change = OffsetChange::Replace { offset: Offset(100), committed_at: desk.now.wall };
    let back = || vec![OffsetToCommit { change, ..offset(zero, 2) }];
    desk.joins(join("m1", &["a"]));
    assert_eq!(desk.commits("m1", 1, back()), Ok(vec![CommitOutcome::Rewound { from: Offset(100) }]));
    // A duplicate arrives late, also when the member has reached the same offset again.
    for at in [50, 100] {
        desk.wait(Duration::from_secs(1));
        desk.commits("m1", 1, vec![offset(zero, at)]).expect("it is its own");
        assert_eq!(desk.commits("m1", 1, back()), Ok(vec![CommitOutcome::Behind { committed: Offset(at) }]));
    }
}

#[test]
fn commits_are_of_the_current_epoch_or_of_a_group_without_members() {
    let mut desk = Desk::with(topics(&[("a", 2)]));
    let zero = partition("a", 0);
    assert_eq!(
        desk.ask(alone(vec![offset(zero, 1)])),
        Ok(Response::Commit(vec![(zero, CommitOutcome::Taken)]))
    );
    assert_eq!(desk.offsets(), [(zero, 1)].into(), "the group came to be");
    desk.joins(join("m1", &["a"]));
    let refused = desk.ask(alone(vec![offset(zero, 2)])).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    for epoch in [0, 2, -1] {
        let stale = desk.commits("m1", epoch, vec![offset(zero, 2)]).expect_err("not its epoch");
        assert_eq!(stale.code(), ErrorCode::StaleMemberEpoch);
    }
    let nowhere = FetchOffsets { group: "other".into(), partitions: Some(vec![zero]) };
    assert_eq!(desk.ask(Request::FetchOffsets(nowhere)), Ok(Response::Offsets(Vec::new())));
}

/// It would be stored as a negative number, and no coordinator could load the log any more.
#[test]
fn an_offset_that_can_not_be_stored_is_not_taken() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    for beyond in [Offset::MAX.0 + 1, u64::MAX] {
        let outcomes = vec![(zero, CommitOutcome::BeyondAll)];
        assert_eq!(desk.ask(alone(vec![offset(zero, beyond)])), Ok(Response::Commit(outcomes)));
        let refused = desk.ask(reset(vec![offset(zero, beyond)])).expect_err("no record is there");
        assert_eq!(refused.code(), ErrorCode::InvalidRequest);
    }
    let largest = desk.ask(alone(vec![offset(zero, Offset::MAX.0)]));
    assert_eq!(largest, Ok(Response::Commit(vec![(zero, CommitOutcome::Taken)])));
    desk.lead();
    assert_eq!(desk.offsets(), [(zero, Offset::MAX.0)].into());
}

#[test]
fn a_text_beside_an_offset_has_a_limit() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    let with =
        |length| OffsetToCommit { metadata: "x".repeat(length).into(), ..offset(partition("a", 0), 1) };
    let request =
        alone(vec![with(limits::COMMIT_METADATA_BYTES_MAX), with(limits::COMMIT_METADATA_BYTES_MAX + 1)]);
    let Ok(Response::Commit(outcomes)) = desk.ask(request) else { panic!("each is taken or not") };
    let outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    assert_eq!(outcomes, [CommitOutcome::Taken, CommitOutcome::MetadataTooLong]);
}

#[test]
fn groups_and_offsets_are_deleted_while_nobody_needs_them() {
    let mut desk = Desk::with(topics(&[("a", 1), ("b", 1)]));
    desk.joins(join("m1", &["a", "b"]));
    let [a, b] = [partition("a", 0), partition("b", 0)];
    desk.commits("m1", 1, vec![offset(a, 1), offset(b, 1)]).expect("they are its own");
    let forget = |partitions| {
        let reset = ResetOffsets {
            group: GROUP.into(),
            offsets: Vec::new(),
            forget: partitions,
            principal: "".into(),
        };
        Request::ResetOffsets(reset)
    };
    let refused = desk.ask(forget(vec![a])).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    let refused = desk.ask(Request::DeleteGroup { group: GROUP.into() }).expect_err("it has a member");
    assert_eq!(refused.code(), ErrorCode::GroupNotEmpty);
    desk.leaves("m1", Generation::LEAVES).expect("it leaves");
    assert_eq!(desk.ask(forget(vec![a])), Ok(Response::Done));
    assert_eq!(desk.offsets(), [(b, 1)].into());
    assert_eq!(desk.ask(Request::DeleteGroup { group: GROUP.into() }), Ok(Response::Done));
    let refused = desk.ask(Request::DeleteGroup { group: GROUP.into() }).expect_err("it is gone");
    assert_eq!(refused.code(), ErrorCode::UnknownGroup);
    assert_eq!(desk.ask(Request::List), Ok(Response::Groups(Vec::new())));
    assert_eq!(desk.ask(reset(vec![offset(a, 3)])), Ok(Response::Done));
    assert_eq!(desk.offsets(), [(a, 3)].into());
    let all = topics(&[("a", 1), ("b", 1)]);
    assert_eq!(
        desk.rebuilt(all.clone()),
        crate::groups::desk::rebuild(&crate::groups::desk::compacted(&desk.log), all)
    );
}

#[test]
fn offsets_expire_when_a_group_was_empty_for_long() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(3600)), ..GroupSettings::default() };
    let mut desk = Desk::of(settings, topics(&[("a", 2)]));
    desk.joins(join("m1", &["a"]));
    desk.commits("m1", 1, vec![offset(partition("a", 0), 1)]).expect("it is its own");
    for _ in 0..2000 {
        desk.wait(Duration::from_secs(4));
        desk.beats(beat("m1", 1)).expect("it is there");
    }
    assert_eq!(desk.offsets().len(), 1, "not while it has members");
    desk.leaves("m1", Generation::LEAVES).expect("it leaves");
    desk.wait(Duration::from_secs(1800));
    desk.ask(alone(vec![offset(partition("a", 1), 1)])).expect("it has no members");
    desk.wait(Duration::from_secs(1799));
    assert_eq!(desk.offsets().len(), 2);
    desk.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(desk.offsets(), [(partition("a", 1), 1)].into(), "the other is too old");
    desk.wait(Duration::from_secs(1800));
    assert_eq!(desk.ask(Request::List), Ok(Response::Groups(Vec::new())), "and then the group is forgotten");
    desk.give(Input::TimePassed);
}

/// A clock that is days ahead would delete recent offsets.
#[test]
fn offsets_do_not_expire_by_a_clock_that_may_be_wrong() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(3600)), ..GroupSettings::default() };
    let mut desk = Desk::of(settings, topics(&[("a", 1)]));
    desk.ask(alone(vec![offset(partition("a", 0), 1)])).expect("it has no members");
    desk.now.is_trusted = false;
    desk.wait(Duration::from_secs(7200));
    assert_eq!(desk.offsets().len(), 1);
    desk.now.is_trusted = true;
    desk.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(desk.offsets().len(), 0);
}

#[test]
fn a_reset_counts_what_is_there_after_it() {
    let count = limits::GROUP_OFFSETS_MAX as u32;
    let mut desk = Desk::with(topics(&[("a", count), ("b", 1)]));
    let all = || (0..count).map(|index| offset(partition("a", index), 1)).collect::<Vec<_>>();
    assert_eq!(desk.ask(reset(all())), Ok(Response::Done));
    assert_eq!(desk.ask(reset(all())), Ok(Response::Done), "the same again is no more");
    let other = vec![offset(partition("b", 0), 1)];
    let refused = desk.ask(reset(other.clone())).expect_err("one more");
    assert_eq!(refused.code(), ErrorCode::LimitExceeded);
    let forget = vec![partition("a", 7)];
    let swap = ResetOffsets { group: GROUP.into(), offsets: other, forget, principal: "".into() };
    assert_eq!(desk.ask(Request::ResetOffsets(swap)), Ok(Response::Done), "one for another");
}

/// Otherwise a group without a consumer for a week would silently start over.
#[test]
fn offsets_stay_as_long_as_their_topic() {
    let all = topics(&[("a", 1), ("b", 1), ("c", 1)]);
    let mut desk = Desk::with(all.clone());
    let [a, b, c] = ["a", "b", "c"].map(|name| partition(name, 0));
    desk.ask(alone(vec![offset(a, 1), offset(b, 2), offset(c, 3)])).expect("it has no members");
    let week = Duration::from_secs(7 * 24 * 3600);
    (0..200).for_each(|_| desk.wait(week));
    assert_eq!(desk.offsets(), [(a, 1), (b, 2), (c, 3)].into());
    desk.give(Input::Topics(topics(&[("a", 1), ("b", 0), ("c", 1)])));
    assert_eq!(desk.offsets(), [(a, 1), (c, 3)].into(), "b is deleted");
    // The metadata no longer lists c as deleted when this coordinator takes over.
    desk.ask(alone(vec![offset(a, 2), offset(c, 4)])).expect("it has no members");
    desk.give(Input::Topics(topics(&[("a", 1)])));
    desk.wait(week - Duration::from_secs(1));
    assert_eq!(desk.offsets(), [(a, 2), (c, 4)].into(), "it may be one that is not known yet");
    desk.wait(limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(desk.offsets(), [(a, 2)].into());
    desk.give(Input::Topics(topics(&[("a", 0)])));
    assert_eq!(desk.offsets(), [].into());
    desk.wait(week);
    assert_eq!(desk.ask(Request::List), Ok(Response::Groups(Vec::new())), "nothing is left of it");
}

fn commit_in(group: &str, offsets: Vec<OffsetToCommit>) -> Request {
    Request::Commit(Commit {
        group: group.into(),
        asker: None,
        offsets,
        may_go_back: false,
        principal: "".into(),
    })
}

/// A job that creates a group for each run must not fill the partition and block all joins.
#[test]
fn one_group_too_many_takes_the_place_of_the_longest_unused() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    let zero = partition("a", 0);
    let of = |group: &str| Heartbeat { group: group.into(), ..join("m1", &["a"]) };
    desk.beats(of("member")).expect("it joins");
    for number in 1..limits::GROUPS_MAX {
        desk.now.wall.0 += 1000;
        desk.ask(commit_in(&format!("job-{number}"), vec![offset(zero, 1)])).expect("there is room");
    }
    assert!(desk.forgotten.is_empty());
    desk.ask(commit_in("job-1", vec![offset(zero, 2)])).expect("it is there");
    desk.wait(Duration::from_secs(1));
    desk.beats(of("new")).expect("nobody is refused");
    desk.ask(commit_in("newer", vec![offset(zero, 1)])).expect("nobody is refused");
    let reset = ResetOffsets {
        group: "newest".into(),
        offsets: vec![offset(zero, 7)],
        forget: Vec::new(),
        principal: "".into(),
    };
    desk.ask(Request::ResetOffsets(reset)).expect("nobody is refused");
    let forgotten: Vec<_> = desk.forgotten.iter().map(|group| &**group).collect();
    assert_eq!(forgotten, ["job-2", "job-3", "job-4"], "job-1 was used since, and member has a member");
    let all = topics(&[("a", 1)]);
    assert!(desk.rebuilt(all.clone()) == *desk.coordinator().groups());
    desk.lead();
    desk.ask(commit_in("another", vec![offset(zero, 1)])).expect("nobody is refused");
    assert_eq!(
        desk.forgotten.last().map(|group| &**group),
        Some("job-5"),
        "it is in the log who was used when"
    );
    assert_eq!(desk.coordinator().groups().ids().count(), limits::GROUPS_MAX);
}

#[test]
fn groups_without_members_make_room_for_bytes_as_well() {
    let settings = GroupSettings { bytes_max: 4096, ..GroupSettings::default() };
    let mut desk = Desk::of(settings, topics(&[("a", 4)]));
    let with = |index, length| OffsetToCommit {
        metadata: "x".repeat(length).into(),
        ..offset(partition("a", index), 1)
    };
    for number in 0..10 {
        desk.wait(Duration::from_secs(1));
        let Ok(Response::Commit(outcomes)) =
            desk.ask(commit_in(&format!("job-{number}"), vec![with(0, 1000)]))
        else {
            panic!("each is taken or not")
        };
        assert_eq!(outcomes, [(partition("a", 0), CommitOutcome::Taken)]);
    }
    let kept: Vec<_> = desk.coordinator().groups().ids().map(|id| id.to_string()).collect();
    assert_eq!(kept, ["job-7", "job-8", "job-9"]);
    // A commit that cannot fit at all evicts no group.
    let Ok(Response::Commit(outcomes)) = desk.ask(commit_in("large", vec![with(0, 4096)])) else {
        panic!("each is taken or not")
    };
    assert_eq!(outcomes, [(partition("a", 0), CommitOutcome::TooMany)]);
    assert_eq!(desk.coordinator().groups().ids().count(), 3);
}

/// A group that starts at the log end must not skip the first records of a new partition.
#[test]
fn partitions_that_are_added_are_read_from_their_beginning() {
    let mut desk = Desk::with(topics(&[("a", 2)]));
    let (late, a) = (partition("late", 0), |index| partition("a", index));
    desk.joins(join("m1", &["a", "late"]));
    assert_eq!(desk.offsets(), [].into(), "where it begins in these is its own choice");
    desk.give(Input::Topics(topics(&[("a", 3)])));
    assert_eq!(desk.offsets(), [(a(2), 0)].into());
    desk.give(Input::Topics(topics(&[("a", 3), ("late", 1), ("other", 1)])));
    assert_eq!(
        desk.offsets(),
        [(a(2), 0), (late, 0)].into(),
        "it had asked for the topic before there was one"
    );
    let epoch = desk.beats(beat("m1", 1)).expect("it is there").epoch.0;
    desk.commits("m1", epoch, vec![offset(a(2), 8)]).expect("it is its own");
    desk.leaves("m1", Generation::LEAVES).expect("it leaves");
    desk.wait(Duration::from_secs(60));
    // Also while the group is empty, but only for topics that it reads.
    desk.give(Input::Topics(topics(&[("a", 4), ("late", 1), ("other", 2)])));
    assert_eq!(desk.offsets(), [(a(2), 8), (a(3), 0), (late, 0)].into());
}

#[test]
fn a_coordinator_begins_what_was_added_before_it_took_over() {
    let mut desk = Desk::with(topics(&[("a", 1)]));
    desk.ask(alone(vec![offset(partition("a", 0), 5)])).expect("it has no members");
    desk.give(Input::Follows);
    desk.give(Input::Topics(topics(&[("a", 2)])));
    desk.give(Input::Topics(topics(&[("a", 3)])));
    desk.lead();
    assert_eq!(
        desk.offsets(),
        [(partition("a", 0), 5), (partition("a", 1), 0), (partition("a", 2), 0)].into()
    );
    // Not for a group that was created later: it chose its own start.
    desk.wait(Duration::from_secs(1));
    desk.ask(commit_in("later", vec![offset(partition("a", 0), 5)])).expect("it has no members");
    desk.lead();
    let fetch = FetchOffsets { group: "later".into(), partitions: None };
    let Ok(Response::Offsets(offsets)) = desk.ask(Request::FetchOffsets(fetch)) else {
        panic!("it is there")
    };
    assert_eq!(offsets.len(), 1);
}
