//! The state table: the effect of each request and timeout in each phase.

use std::assert_matches;
use std::time::Duration;

use quire_engine::group::classic::request::{ClassicRequest, ClassicResponse, JoinGroup, SyncGroup};
use quire_engine::group::{CoordinatorError, Generation, GroupSettings};
use quire_protocol::{ErrorCode, limits};

use super::rig::{
    ClassicRig, REBALANCE_TIMEOUT, SESSION_TIMEOUT, consumer_join, leaving_member, member_ref, protocols,
    rebalancing_error, rejoin, stable_group, subscription, sync_group,
};
use crate::groups::rig::{GROUP, offset, partition, topics};

const A_MOMENT: Duration = Duration::from_millis(1);

fn classic_rig() -> ClassicRig {
    ClassicRig::with_topics(topics(&[("a", 4)]))
}

fn code(result: Option<super::rig::ClassicResult>) -> ErrorCode {
    result.expect("there is a response").expect_err("it is rejected").code()
}

#[test]
fn new_member_must_rejoin_with_issued_id() {
    let mut classic = classic_rig();
    let long = "x".repeat(limits::GROUP_TEXT_BYTES_MAX);
    let first = JoinGroup { needs_id: true, ..consumer_join(&long) };
    let issued_id = |classic: &mut ClassicRig| match classic.request(ClassicRequest::Join(first.clone())) {
        Err(CoordinatorError::MemberIdRequired { member }) => member,
        other => panic!("it gets an id first: {other:?}"),
    };
    let member = issued_id(&mut classic);
    assert_eq!(member.len(), limits::GROUP_MEMBER_ID_BYTES_MAX, "{member}");
    let none = classic.rig.request(quire_engine::group::Request::Describe { group: GROUP.into() });
    assert!(none.is_err(), "the group does not exist yet");
    assert_eq!(classic.join_now(JoinGroup { member: member.clone(), ..first.clone() }).member, member);
    let unknown = classic.join(JoinGroup { member: "x-1".into(), ..first.clone() });
    assert_eq!(code(classic.take_response(unknown)), ErrorCode::UnknownMember, "that id was never issued");
    let member = issued_id(&mut classic);
    classic.rig.now.time = classic.rig.now.time + SESSION_TIMEOUT;
    let late = classic.join(JoinGroup { member, ..first });
    assert_eq!(code(classic.take_response(late)), ErrorCode::UnknownMember, "an id is valid for a session");
}

#[test]
fn a_group_that_was_empty_waits_for_more_members() {
    let mut classic = ClassicRig::with_settings(GroupSettings::default(), topics(&[("a", 4)]));
    let first = classic.join(consumer_join("c0"));
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT - A_MOMENT);
    let second = classic.join(consumer_join("c1"));
    assert!(classic.responses.is_empty(), "it waits for more");
    classic.wait(A_MOMENT);
    let (first, second) = (classic.take_join_response(first), classic.take_join_response(second));
    assert_eq!((first.generation.0, second.generation.0), (1, 1), "both are in the first generation");
    assert_eq!(first.leader, second.leader);
    assert_eq!(
        (first.members.len(), second.members.len()),
        (2, 0),
        "only the leader gets the members' metadata"
    );
    assert_eq!(first.members[0].metadata, subscription(&["a"]));
}

#[test]
fn members_join_a_generation_together_and_get_the_leaders_assignment() {
    let (mut classic, members, generation) = stable_group(1);
    let leader = &members[0];
    let joins = classic.join(consumer_join("c1"));
    assert!(classic.take_response(joins).is_none(), "it waits for the other member");
    let response = classic.heartbeat(leader, generation);
    assert_eq!(response, rebalancing_error(), "which learns of it by its heartbeat");
    let rejoins = classic.join(rejoin(leader));
    let (first, second) = (classic.take_join_response(rejoins), classic.take_join_response(joins));
    assert_eq!((first.generation.0, &first.leader), (generation + 1, leader), "the leader stays the same");
    let waits = classic.sync(&second.member, generation + 1, &[("nobody", "x")]);
    assert!(classic.take_response(waits).is_none(), "it waits for the leader's assignment");
    let own = classic.sync(leader, generation + 1, &[(leader, "a0"), (&second.member, "a1")]);
    assert_eq!((classic.take_assignment(own), classic.take_assignment(waits)), ("a0".into(), "a1".into()));
    assert_eq!(classic.heartbeat(leader, generation + 1), Ok(ClassicResponse::Alive));
    let again = classic.sync_now(&second.member, generation + 1, &[]);
    assert_eq!(again, "a1", "a stable group returns the assignment at once");
}

#[test]
fn join_and_sync_responses_wait_for_commit() {
    let mut classic = classic_rig();
    classic.rig.holds_appends = true;
    let joins = classic.join(consumer_join("c0"));
    assert!(classic.responses.is_empty());
    while !classic.rig.held.is_empty() {
        let responses = classic.rig.commit_next_append();
        classic.store_responses(responses);
    }
    let member = classic.take_join_response(joins).member;
    classic.sync(&member, 1, &[(&member, "a0")]);
    assert!(classic.responses.is_empty());
}

#[test]
fn rejoin_with_same_protocols_causes_no_rebalance() {
    let (mut classic, members, generation) = stable_group(2);
    let same = classic.join_now(rejoin(&members[1]));
    assert_eq!((same.generation.0, same.members.len()), (generation, 0), "its response was lost");
    assert_eq!(classic.heartbeat(&members[0], generation), Ok(ClassicResponse::Alive));
    let other = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..rejoin(&members[1]) };
    let other = classic.join(other);
    assert!(classic.take_response(other).is_none(), "a new subscription starts a rebalance");
    assert_eq!(classic.heartbeat(&members[0], generation), rebalancing_error());
}

#[test]
fn leader_rejoin_triggers_rebalance() {
    let (mut classic, members, generation) = stable_group(2);
    let rejoins = classic.join(rejoin(&members[0]));
    assert!(classic.take_response(rejoins).is_none());
    assert_eq!(classic.heartbeat(&members[1], generation), rebalancing_error());
    let other = classic.join(rejoin(&members[1]));
    assert_eq!(classic.take_join_response(rejoins).generation.0, generation + 1);
    assert_eq!(classic.take_join_response(other).members.len(), 0);
}

#[test]
fn a_member_that_does_not_rejoin_in_time_is_removed() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = classic.join(rejoin(&members[0]));
    for _ in 0..REBALANCE_TIMEOUT.as_secs() / 5 - 1 {
        classic.wait(Duration::from_secs(5));
        let response = classic.heartbeat(&members[1], generation);
        assert_eq!(response, rebalancing_error(), "it is alive, and does not rejoin");
    }
    classic.wait(Duration::from_secs(5) - A_MOMENT);
    assert!(classic.take_response(joins).is_none());
    classic.wait(A_MOMENT);
    let joined = classic.take_join_response(joins);
    assert_eq!(joined.members.len(), 1);
    assert_eq!(classic.rig.removed, [format!("{} Late", members[1])]);
    assert_eq!(code(Some(classic.heartbeat(&members[1], generation))), ErrorCode::UnknownMember);
}

#[test]
fn selected_protocol_is_common_and_most_preferred() {
    let mut classic = ClassicRig::with_settings(GroupSettings::default(), topics(&[("a", 4)]));
    let with = |names: &[&str]| JoinGroup {
        protocols: protocols(names, &subscription(&["a"])),
        ..consumer_join("c")
    };
    let joins = [&["range", "sticky", "other"][..], &["sticky", "range"], &["mine", "sticky", "range"]];
    let joins = joins.map(|names| classic.join(with(names)));
    let refused = classic.join(with(&["mine"]));
    let Some(Err(CoordinatorError::OtherProtocol { have, .. })) = classic.take_response(refused) else {
        panic!("not all have that protocol");
    };
    assert_eq!(&*have, "mine, other, range, sticky");
    let connect = JoinGroup { protocol_type: "connect".into(), ..with(&["range"]) };
    let refused = classic.join(connect);
    assert_eq!(code(classic.take_response(refused)), ErrorCode::NotPossible);
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    let chosen = joins.map(|id| classic.take_join_response(id).protocol.to_string());
    assert_eq!(chosen, ["sticky", "sticky", "sticky"]);
}

#[test]
fn repeated_join_while_syncing_gets_same_generation() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = [&members[0], &members[1]].map(|member| {
        let changed = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..rejoin(member) };
        classic.join(changed)
    });
    joins.into_iter().for_each(|id| drop(classic.take_join_response(id)));
    let waits = classic.sync(&members[1], generation + 1, &[]);
    let same = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..rejoin(&members[0]) };
    assert_eq!(classic.join_now(same).members.len(), 2, "the leader's response was lost");
    assert!(classic.take_response(waits).is_none(), "no rebalance starts");
    let third = classic.join(consumer_join("c2"));
    let response = classic.take_response(waits);
    assert_eq!(response, Some(rebalancing_error()), "but a new member starts a rebalance");
    assert!(classic.take_response(third).is_none());
    let late = classic.sync(&members[0], generation + 1, &[(&members[0], "all")]);
    let response = classic.take_response(late);
    assert_eq!(response, Some(rebalancing_error()), "an assignment without the new member is not taken");
}

#[test]
fn a_leader_that_does_not_assign_in_time_is_removed() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = [&members[0], &members[1]].map(|member| classic.join(rejoin(member)));
    joins.into_iter().for_each(|id| drop(classic.take_join_response(id)));
    let waits = classic.sync(&members[1], generation + 1, &[]);
    for _ in 0..REBALANCE_TIMEOUT.as_secs() / 5 - 1 {
        classic.wait(Duration::from_secs(5));
        assert_eq!(classic.heartbeat(&members[0], generation + 1), Ok(ClassicResponse::Alive));
    }
    assert!(classic.take_response(waits).is_none());
    classic.wait(Duration::from_secs(5));
    assert_eq!(classic.take_response(waits), Some(rebalancing_error()));
    assert_eq!(classic.rig.removed, [format!("{} Late", members[0])]);
    assert_eq!(classic.join_now(rejoin(&members[1])).leader, members[1]);
}

/// If such a member stayed in the group, its partitions would stay unread.
#[test]
fn a_member_that_never_fetches_its_assignment_is_removed() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = [&members[0], &members[1]].map(|member| classic.join(rejoin(member)));
    joins.into_iter().for_each(|id| drop(classic.take_join_response(id)));
    classic.sync(&members[0], generation + 1, &[(&members[0], "a0"), (&members[1], "a1")]);
    for _ in 0..REBALANCE_TIMEOUT.as_secs() / 5 {
        classic.wait(Duration::from_secs(5));
        for member in &members {
            let _ = classic.heartbeat(member, generation + 1);
        }
    }
    assert_eq!(classic.rig.removed, [format!("{} Late", members[1])]);
    assert_eq!(classic.heartbeat(&members[0], generation + 1), rebalancing_error());
}

/// Consumers commit before they revoke partitions, which they do when they learn of a rebalance.
#[test]
fn members_commit_while_others_rejoin_and_not_while_the_leader_assigns() {
    let (mut classic, members, generation) = stable_group(2);
    let at = |at| vec![offset(partition("a", 0), at)];
    let joins = classic.join(rejoin(&members[0]));
    classic.commit(Some(member_ref(&members[1], generation)), at(5)).expect("it commits before it rejoins");
    let rejoins = classic.join(rejoin(&members[1]));
    assert_eq!(
        (classic.take_join_response(joins).generation, classic.take_join_response(rejoins).generation.0),
        (Generation(generation + 1), generation + 1)
    );
    let early = classic.commit(Some(member_ref(&members[1], generation + 1)), at(6));
    assert_eq!(early, Err(CoordinatorError::Rebalancing { group: GROUP.into() }));
    let old = classic
        .commit(Some(member_ref(&members[1], generation)), at(6))
        .expect_err("that generation is over");
    assert_eq!(old.code(), ErrorCode::StaleMemberEpoch);
    classic.sync(&members[0], generation + 1, &[]);
    classic.commit(Some(member_ref(&members[1], generation + 1)), at(7)).expect("the group is stable");
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 7)].into());
}

#[test]
fn a_silent_member_is_removed_and_the_others_rejoin() {
    let (mut classic, members, generation) = stable_group(3);
    classic.wait(SESSION_TIMEOUT - A_MOMENT);
    for member in &members[..2] {
        classic.heartbeat(member, generation).expect("it is alive");
    }
    classic.wait(A_MOMENT);
    assert_eq!(classic.rig.removed, [format!("{} Silent", members[2])]);
    assert_eq!(classic.heartbeat(&members[0], generation), rebalancing_error());
    let joins = [&members[0], &members[1]].map(|member| classic.join(rejoin(member)));
    assert_eq!(classic.take_join_response(joins[0]).members.len(), 2);
    let leaving = vec![leaving_member(&members[1]), leaving_member("nobody"), leaving_member(&members[0])];
    assert_eq!(classic.leave(leaving).len(), 3);
    let group = classic.rig.describe();
    assert_eq!((group.members.len(), group.empty_since), (0, Some(classic.rig.now.wall)));
    assert_eq!(classic.join_now(consumer_join("c9")).generation.0, generation + 2, "generations go on");
}

#[test]
fn a_rebalance_does_not_extend_the_session_of_a_silent_member() {
    let (mut classic, members, _) = stable_group(1);
    classic.wait(SESSION_TIMEOUT - A_MOMENT);
    let restarted = classic.join(consumer_join("restarted"));
    classic.wait(A_MOMENT);
    assert_eq!(classic.rig.removed, [format!("{} Silent", members[0])]);
    assert_eq!(classic.take_join_response(restarted).members.len(), 1);
}

#[test]
fn leave_reports_a_result_per_member() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = classic.join(rejoin(&members[0]));
    let outcomes = classic.leave(vec![leaving_member("nobody"), leaving_member(&members[1])]);
    assert_eq!(outcomes[0].as_ref().expect_err("there is none").code(), ErrorCode::UnknownMember);
    assert_eq!(outcomes[1], Ok(()));
    assert_eq!(
        classic.take_join_response(joins).generation.0,
        generation + 1,
        "the rebalance completes without the others"
    );
}

/// A member sends no heartbeats while its request is parked.
#[test]
fn members_that_wait_for_others_do_not_time_out() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = classic.join(rejoin(&members[0]));
    for _ in 0..5 {
        classic.wait(SESSION_TIMEOUT - A_MOMENT);
        assert_eq!(classic.heartbeat(&members[1], generation), rebalancing_error());
    }
    assert_eq!(classic.rig.removed.len(), 0);
    let waiting = classic.rig.describe().members.into_iter().find(|member| member.member == members[0]);
    let silent_for = waiting.and_then(|member| member.silent_for);
    assert_eq!(silent_for, Some(Duration::ZERO), "nor is it shown as silent");
    let rejoins = classic.join(rejoin(&members[1]));
    classic.take_join_response(joins);
    classic.take_join_response(rejoins);
    let waits = classic.sync(&members[1], generation + 1, &[]);
    for _ in 0..5 {
        classic.wait(SESSION_TIMEOUT - A_MOMENT);
        classic.heartbeat(&members[0], generation + 1).expect("it is alive");
    }
    classic.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(classic.take_assignment(waits), "a1");
}

#[test]
fn a_new_member_that_waits_for_too_long_is_removed() {
    let mut classic = classic_rig();
    let patient = JoinGroup { rebalance: limits::GROUP_REBALANCE_MAX, ..consumer_join("c0") };
    let member = classic.join_now(patient.clone()).member;
    classic.sync(&member, 1, &[]);
    let new = classic.join(consumer_join("c1"));
    for _ in 0..limits::GROUP_NEW_MEMBER_TIME_MAX.as_secs() / 5 {
        assert!(classic.take_response(new).is_none());
        classic.wait(Duration::from_secs(5));
        let _ = classic.heartbeat(&member, 1);
    }
    assert_eq!(code(classic.take_response(new)), ErrorCode::UnknownMember);
    assert_eq!(classic.join_now(JoinGroup { member, ..patient }).members.len(), 1);
}

#[test]
fn repeated_request_fails_the_parked_one() {
    let (mut classic, members, generation) = stable_group(2);
    let lost = classic.join(rejoin(&members[0]));
    let joins = classic.join(rejoin(&members[0]));
    assert_eq!(classic.take_response(lost), Some(rebalancing_error()), "no request waits forever");
    let rejoins = classic.join(rejoin(&members[1]));
    assert_eq!(
        (classic.take_join_response(joins).generation, classic.take_join_response(rejoins).members.len()),
        (Generation(generation + 1), 0)
    );
    let lost = classic.sync(&members[1], generation + 1, &[]);
    let waits = classic.sync(&members[1], generation + 1, &[]);
    assert_eq!(classic.take_response(lost), Some(rebalancing_error()));
    classic.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(classic.take_assignment(waits), "a1");
}

#[test]
fn wrong_generation_protocol_member_or_principal_is_rejected() {
    let (mut classic, members, generation) = stable_group(1);
    let member = &members[0];
    for other in [generation - 1, generation + 1] {
        assert_eq!(code(Some(classic.heartbeat(member, other))), ErrorCode::StaleMemberEpoch);
        assert_eq!(
            code(Some(classic.request(ClassicRig::sync_request(member, other, &[])))),
            ErrorCode::StaleMemberEpoch
        );
    }
    assert_eq!(code(Some(classic.heartbeat("nobody", generation))), ErrorCode::UnknownMember);
    let sync = |protocol_type: &str, protocol: &str| {
        let (protocol_type, protocol) = (Some(protocol_type.into()), Some(protocol.into()));
        ClassicRequest::Sync(SyncGroup { protocol_type, protocol, ..sync_group(member, generation, vec![]) })
    };
    assert!(classic.request(sync("consumer", "range")).is_ok());
    for other in [sync("connect", "range"), sync("consumer", "sticky")] {
        assert_matches!(classic.request(other), Err(CoordinatorError::OtherProtocol { .. }));
    }
    let join = classic.join(JoinGroup { principal: "mallory".into(), ..rejoin(member) });
    assert_eq!(code(classic.take_response(join)), ErrorCode::NotAuthorized);
}
