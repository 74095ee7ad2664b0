//! Pauses, live resets, and the offsets that an undo needs.

mod first_offsets;
mod member;
pub mod simulation;
mod stale_commits;

use std::assert_matches;
use std::ops::Range;
use std::time::Duration;

use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
use quire_engine::group::records::{HoldPhase, MemberKind};
use quire_engine::group::request::{
    HoldAction, HoldRequest, OffsetChange, OffsetToCommit, ResetOffsets, TransactionalCommit,
};
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Heartbeat, Partitions, Request, Response,
};
use quire_protocol::limits;

use super::classic::rig::{ClassicRig, consumer_join, protocols, subscription};
use super::rig::{
    GROUP, Rig, compact_log, heartbeat_owning, heartbeat_request, join_request, offset, partition,
    partitions, replay_groups, reset_request, topics,
};
use super::transactions::{kafka_commit, transaction};

const CHECK: Duration = Duration::from_millis(100);

fn hold(action: HoldAction) -> Request {
    Request::Hold(HoldRequest { group: GROUP.into(), principal: "ada".into(), action, starts: Vec::new() })
}

fn live_reset(id: u64, indexes: Range<u32>, to: u64) -> HoldAction {
    let offsets = indexes.map(|index| offset(partition("a", index), to)).collect();
    HoldAction::Reset { id, is_skip: false, is_partial_undo: false, offsets, forget: Vec::new() }
}

impl Rig {
    #[track_caller]
    fn hold(&mut self, action: HoldAction) {
        assert_eq!(self.request(hold(action)), Ok(Response::Done));
    }

    fn phase(&mut self) -> Option<HoldPhase> {
        self.wait(CHECK);
        self.describe().hold.map(|hold| hold.phase)
    }

    fn previous_offsets(&mut self) -> Option<Vec<Option<u64>>> {
        Some(self.describe().last_reset?.previous.values().map(|offset| offset.map(|it| it.0)).collect())
    }

    /// Lets a native member take its next assignment and acknowledge it. Returns the epoch and the assignment.
    fn follow(&mut self, member: &str, epoch: i32) -> (i32, Partitions) {
        let response =
            self.expect_heartbeat(Heartbeat { seen: Some(u32::MAX), ..heartbeat_request(member, epoch) });
        let assigned = response.assignment.expect("the revision differs");
        (
            self.expect_heartbeat(heartbeat_owning(member, response.epoch.0, assigned.clone())).epoch.0,
            assigned,
        )
    }
}

#[test]
fn a_reset_takes_only_its_partitions_and_remembers_the_commit_on_revocation() {
    let mut rig = Rig::with_one_member();
    rig.hold(live_reset(7, 0..1, 3));
    assert_eq!(rig.phase(), Some(HoldPhase::Revoking));
    assert_eq!(rig.describe().awaited, ["m1".into()]);
    rig.commit("m1", 1, vec![offset(partition("a", 0), 50)]).expect("it still has the partition");
    let (epoch, assigned) = rig.follow("m1", 1);
    assert_eq!(assigned, partitions("a", [1]));
    assert_eq!(rig.phase(), Some(HoldPhase::Assigning));
    assert_eq!(rig.offsets(), [(partition("a", 0), 3)].into());
    assert_eq!(rig.previous_offsets(), Some(vec![Some(50)]));
    assert_eq!(rig.follow("m1", epoch).1, partitions("a", [0, 1]));
    assert_eq!(rig.phase(), None);
    rig.hold(live_reset(7, 0..1, 3));
    assert_eq!(rig.phase(), None, "a repeated request changes nothing");
}

#[test]
fn a_skip_does_not_set_a_group_back_that_has_passed_the_record() {
    let mut rig = Rig::with_one_member();
    let offsets = [0, 1].map(|index| offset(partition("a", index), 11)).into();
    rig.hold(HoldAction::Reset { id: 1, is_skip: true, is_partial_undo: false, offsets, forget: Vec::new() });
    rig.commit("m1", 1, vec![offset(partition("a", 0), 10), offset(partition("a", 1), 30)])
        .expect("it is a member");
    rig.follow("m1", 1);
    rig.wait(CHECK);
    assert_eq!(rig.offsets(), [(partition("a", 0), 11), (partition("a", 1), 30)].into());
}

#[test]
fn a_silent_member_delays_a_reset_until_its_session_ends_and_can_be_cancelled() {
    let mut rig = Rig::with_one_member();
    rig.hold(live_reset(1, 0..2, 3));
    let refusal =
        rig.request(hold(live_reset(9, 0..1, 5))).expect_err("it would drop a partition of the first");
    assert!(refusal.to_string().contains("has not finished"), "{refusal}");
    rig.hold(HoldAction::CancelReset { id: 1 });
    assert_eq!(rig.follow("m1", 1).1, partitions("a", [0, 1]));
    assert_eq!((rig.phase(), rig.offsets().len()), (None, 0));
    rig.hold(live_reset(2, 0..2, 3));
    rig.wait(limits::GROUP_SESSION_DEFAULT);
    assert_eq!((rig.phase(), rig.offsets().len()), (None, 2));
}

#[test]
fn a_repeated_resume_does_not_cancel_a_reset_of_the_paused_group() {
    let mut rig = Rig::with_one_member();
    for action in [
        HoldAction::Pause,
        live_reset(1, 0..2, 3),
        HoldAction::Resume,
        HoldAction::Resume,
        HoldAction::CancelReset { id: 2 },
    ] {
        rig.hold(action);
    }
    rig.follow("m1", 1);
    assert_eq!((rig.phase(), rig.offsets().len()), (Some(HoldPhase::Assigning), 2));
}

#[test]
fn a_reset_that_moves_nothing_keeps_the_undo_and_the_fence_of_the_one_before() {
    let mut rig = Rig::with_one_member();
    rig.commit("m1", 1, vec![offset(partition("a", 0), 50), offset(partition("a", 1), 7)])
        .expect("it is a member");
    rig.hold(HoldAction::Pause);
    rig.follow("m1", 1);
    for (id, indexes, to) in [(1, 0..1, 3), (2, 1..2, 7)] {
        rig.hold(live_reset(id, indexes, to));
        assert_eq!(rig.phase(), Some(HoldPhase::Paused));
        assert_eq!(rig.describe().last_reset.map(|reset| reset.id), Some(id));
        assert_eq!(rig.previous_offsets(), Some(vec![Some(50)]));
    }
    let (producer, number) = transaction(1, 0, 1);
    let commit = kafka_commit(None, vec![offset(partition("a", 0), 51)]);
    let late = TransactionalCommit {
        commit,
        transactional_id: "t".into(),
        producer,
        number,
        enlisted_after: rig.now.time,
    };
    assert_matches!(
        rig.request(Request::CommitInTransaction(late)),
        Err(CoordinatorError::StaleMemberEpoch { .. })
    );
}

#[test]
fn a_pause_outlasts_its_members_a_failover_and_the_retention_of_offsets() {
    let settings =
        GroupSettings { offsets_retention: Some(Duration::from_secs(60)), ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.request(Request::ResetOffsets(reset_request(GROUP, vec![offset(partition("a", 0), 9)])))
        .expect("it is new");
    rig.hold(HoldAction::Pause);
    rig.log = compact_log(&rig.log);
    rig.become_leader();
    rig.wait(2 * limits::OFFSETS_EXPIRY_INTERVAL);
    let (epoch, assigned) = rig.join("m1", &["a"]);
    assert_eq!((assigned.len(), rig.phase(), rig.offsets().len()), (0, Some(HoldPhase::Paused), 1));
    assert_eq!(rig.describe().summary.pause.map(|pause| pause.by), Some("ada".into()));
    assert!(rig.describe().unassigned.is_empty() && rig.unassigned.is_empty());
    rig.hold(HoldAction::Resume);
    assert_eq!(rig.follow("m1", epoch).1.len(), 2);

    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it is a member");
    rig.hold(live_reset(1, 0..1, 3));
    rig.hold(HoldAction::Pause);
    assert_eq!(rig.phase(), Some(HoldPhase::Paused));
    rig.request(Request::DeleteGroup { group: GROUP.into() }).expect("it is empty");
    assert_eq!(replay_groups(&rig.log, topics(&[("a", 2)])).ids().count(), 0);
}

#[test]
fn a_share_group_is_reset_once_its_members_have_not_fetched_for_a_while() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let heartbeat = |epoch| Heartbeat { kind: MemberKind::Share, epoch, ..join_request("w1", &["a"]) };
    let mut epoch = rig.expect_heartbeat(heartbeat(Generation::JOIN_EPOCH)).epoch;
    let mut assigned = |rig: &mut Rig| {
        let response = rig.expect_heartbeat(heartbeat(epoch));
        epoch = response.epoch;
        response.assignment.expect("it has repeated its topics").len()
    };
    rig.hold(live_reset(1, 0..1, 4));
    assert_eq!(assigned(&mut rig), 0);
    rig.wait(3 * limits::SHARE_RECHECK_AFTER);
    assert_eq!(rig.describe().awaited, ["w1".into()], "the response may have been lost");
    assigned(&mut rig);
    assert_eq!(rig.phase(), Some(HoldPhase::Revoking));
    rig.wait(2 * limits::SHARE_RECHECK_AFTER);
    assert_eq!(rig.describe().shares[0].1.state.start.0, 4);
    assert_eq!([assigned(&mut rig), assigned(&mut rig)], [1, 1]);
    assert_eq!(rig.phase(), None);
}

/// A fetch that already waits at the leader still gets new records.
#[test]
fn a_share_group_is_paused_only_when_its_last_fetches_have_ended() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let heartbeat = |epoch| Heartbeat { kind: MemberKind::Share, epoch, ..join_request("w1", &["a"]) };
    let mut epoch = rig.expect_heartbeat(heartbeat(Generation::JOIN_EPOCH)).epoch;
    rig.hold(HoldAction::Pause);
    (0..2).for_each(|_| epoch = rig.expect_heartbeat(heartbeat(epoch)).epoch);
    assert_eq!(rig.phase(), Some(HoldPhase::Revoking));
    assert!(rig.describe().awaited.is_empty());
    rig.wait(2 * limits::SHARE_RECHECK_AFTER);
    assert_eq!(rig.phase(), Some(HoldPhase::Paused));
}

#[test]
fn streams_faust_and_connect_are_refused_with_the_reason() {
    let streams =
        JoinGroup { protocols: protocols(&["stream"], &subscription(&["a"])), ..consumer_join("app") };
    let faust = JoinGroup { protocols: protocols(&["faust"], &subscription(&["a"])), ..consumer_join("app") };
    let worker = JoinGroup { protocol_type: "connect".into(), ..consumer_join("worker") };
    for (join, reason) in [
        (streams.clone(), "Kafka Streams"),
        (faust.clone(), "Faust"),
        (worker, "not consumers"),
        (consumer_join("connector-consumer-s-0"), "Connect"),
    ] {
        let mut classic = ClassicRig::with_topics(topics(&[("a", 1)]));
        classic.join(join);
        for action in [HoldAction::Pause, live_reset(1, 0..1, 0)] {
            let refusal = classic.rig.request(hold(action)).expect_err("it is refused").to_string();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
    let mut rig = Rig::with_one_member();
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it is a member");
    rig.hold(HoldAction::Pause);
    for join in [streams, faust] {
        assert_eq!(rig.request(Request::Classic(ClassicRequest::Join(join))), Err(CoordinatorError::Loading));
    }
}

#[test]
fn the_commits_of_kafkas_tools_can_be_undone_and_those_of_a_consumer_are_no_resets() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let commit = |rig: &mut Rig, to, change| {
        rig.wait(CHECK);
        let offsets = vec![OffsetToCommit { change, ..offset(partition("a", 0), to) }];
        rig.request(Request::Commit(kafka_commit(None, offsets))).expect("the group is empty");
        rig.previous_offsets().and_then(|previous| previous[0])
    };
    commit(&mut rig, 20, OffsetChange::Set);
    assert_eq!(commit(&mut rig, 10, OffsetChange::Reset), Some(20));
    assert_eq!(commit(&mut rig, 30, OffsetChange::Set), Some(20));
    assert_eq!(commit(&mut rig, 90, OffsetChange::Reset), Some(30));
    assert_eq!(commit(&mut rig, 90, OffsetChange::Reset), Some(30), "a repetition moves nothing");
    assert_eq!(commit(&mut rig, 5, OffsetChange::Set), Some(90));
    rig.join("m1", &["a"]);
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it is a member");
    assert_eq!(commit(&mut rig, 40, OffsetChange::Set), Some(5), "it replaces the offset of the members");
    assert_eq!(commit(&mut rig, 41, OffsetChange::Set), Some(5));
}

#[test]
fn an_undo_of_some_partitions_leaves_the_others_to_the_next_undo() {
    for is_live in [false, true] {
        let mut rig = Rig::with_topics(topics(&[("a", 2)]));
        let offsets =
            |indexes: Range<u32>, to| Vec::from_iter(indexes.map(|index| offset(partition("a", index), to)));
        rig.request(Request::Commit(kafka_commit(None, offsets(0..2, 40)))).expect("the group is empty");
        let mut reset = |id, offsets, is_partial_undo| {
            let forget = Vec::new();
            let request = match is_live {
                true => hold(HoldAction::Reset { id, is_skip: false, is_partial_undo, offsets, forget }),
                false => {
                    Request::ResetOffsets(ResetOffsets { is_partial_undo, ..reset_request(GROUP, offsets) })
                }
            };
            assert_eq!(rig.request(request), Ok(Response::Done));
            while rig.phase().is_some() {}
            rig.become_leader();
            let previous = rig.describe().last_reset.expect("the group was reset").previous;
            Vec::from_iter(
                previous.iter().map(|(id, offset)| (id.partition.0, offset.map(|offset| offset.0))),
            )
        };

        assert_eq!(reset(1, offsets(0..2, 100), false), [(0, Some(40)), (1, Some(40))]);
        assert_eq!(reset(2, offsets(0..1, 40), true), [(1, Some(40))]);
        assert_eq!(reset(3, offsets(0..1, 40), true), [(1, Some(40))], "a repetition moves nothing");
        assert_eq!(reset(4, offsets(1..2, 40), true), [], "a repetition must find nothing to apply again");
        assert_eq!(reset(5, offsets(0..2, 70), false), [(0, Some(40)), (1, Some(40))]);
        assert_eq!(
            reset(6, offsets(0..1, 70), true),
            [(1, Some(40))],
            "it is final even if it moves nothing"
        );
    }
}

#[test]
fn the_records_of_a_reset_grow_linearly_with_the_members() {
    let records = |count: u32| {
        let mut rig = Rig::with_topics(topics(&[("a", count)]));
        let names = Vec::from_iter((0..count).map(|number| format!("m{number}")));
        let mut epochs = Vec::from_iter(names.iter().map(|name| rig.join(name, &["a"]).0));
        let mut follow_all = |rig: &mut Rig| {
            names.iter().zip(&mut epochs).for_each(|(name, epoch)| *epoch = rig.follow(name, *epoch).0);
            rig.phase()
        };
        (0..2).for_each(|_| _ = follow_all(&mut rig));
        let before = rig.log.len();
        rig.hold(live_reset(1, 0..count, 3));
        assert_eq!([follow_all(&mut rig), follow_all(&mut rig)], [Some(HoldPhase::Assigning), None]);
        rig.log.len() - before
    };
    let (few, many) = (records(100), records(1000));
    assert!(many <= 10 * few, "{few} records for 100 members, and {many} for 1,000");
}
