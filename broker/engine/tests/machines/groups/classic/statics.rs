//! Static members: a new process replaces the member with the same instance id.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::CoordinatorError;
use quire_engine::group::classic::request::{ClassicRequest, JoinGroup, LeavingMember};
use quire_protocol::ErrorCode;

use super::rig::{
    ClassicRig, REBALANCE_TIMEOUT, SESSION_TIMEOUT, assignment, member_ref, protocols, rebalancing_error,
    static_join, subscription, subscription_owning, sync_group,
};
use crate::groups::rig::{error_code, offset, partition, topics};

/// A stable group of two static members: the leader, and the other one.
fn two_static_members() -> (ClassicRig, [Arc<str>; 2], i32) {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 4), ("b", 2)]));
    let leader = classic.join_now(static_join("i0")).member;
    let second = classic.join(static_join("i1"));
    classic.join_now(JoinGroup { member: leader.clone(), ..static_join("i0") });
    let joined = classic.take_join_response(second);
    let generation = joined.generation.0;
    let own = [(&*leader, "a0"), (&*joined.member, "a1")];
    classic.sync(&leader, generation, &own);
    classic.sync(&joined.member, generation, &[]);
    classic.responses.clear();
    (classic, [leader, joined.member], generation)
}

#[test]
fn static_member_returns_without_rebalance() {
    let (mut classic, [leader, member], generation) = two_static_members();
    classic.wait(SESSION_TIMEOUT / 2);
    let back = classic.join_now(static_join("i1"));
    assert!(back.member.starts_with("i1-") && back.member != member);
    assert_eq!((back.generation.0, &back.leader, back.skip_assignment), (generation, &leader, false));
    assert_eq!(classic.sync_now(&back.member, generation, &[]), "a1", "it goes on with what it had");
    assert!(classic.heartbeat(&leader, generation).is_ok());
    let code = error_code(classic.heartbeat(&member, generation));
    assert_eq!(code, ErrorCode::UnknownMember, "it was replaced");
    let mut with_instance = member_ref(&member, generation);
    with_instance.instance = Some("i1".into());
    let fenced = classic.commit(Some(with_instance), vec![offset(partition("a", 0), 1)]);
    assert_eq!(fenced.expect_err("it was replaced").code(), ErrorCode::InstanceInUse);
    let old = classic.request(ClassicRequest::Join(JoinGroup { member, ..static_join("i1") }));
    assert_eq!(old.expect_err("it was replaced").code(), ErrorCode::InstanceInUse);
}

#[test]
fn a_leader_that_comes_back_does_not_assign_again() {
    let (mut classic, [leader, _], generation) = two_static_members();
    let back = classic.join_now(static_join("i0"));
    assert_eq!((back.generation.0, back.skip_assignment, back.members.len()), (generation, true, 2));
    assert_eq!(back.leader, back.member, "it watches the topics for the group");
    let own = classic.sync_now(&back.member, generation, &[]);
    assert_eq!(own, "a0", "an assignment without content changes nothing");
    let older = classic.join_now(JoinGroup { can_skip_assignment: false, ..static_join("i0") });
    assert!(older.leader != older.member && older.members.is_empty(), "an older client would assign");
    assert!(older.leader != leader);
}

/// The new timeouts must apply without stopping the whole group.
#[test]
fn a_static_member_that_comes_back_has_its_new_timeouts() {
    let (mut classic, [leader, _], generation) = two_static_members();
    let longer = JoinGroup { session: 3 * SESSION_TIMEOUT, ..static_join("i1") };
    let back = classic.join_now(longer).member;
    classic.sync(&back, generation, &[]);
    for _ in 0..5 {
        classic.wait(SESSION_TIMEOUT / 2);
        classic.heartbeat(&leader, generation).expect("no member is removed");
    }
    let group = classic.rig.describe();
    let described = group.members.iter().find(|member| member.member == back).expect("the member exists");
    assert_eq!(described.record.session, 3 * SESSION_TIMEOUT);
    assert_eq!(described.silent_for, Some(5 * (SESSION_TIMEOUT / 2)));
    classic.wait(SESSION_TIMEOUT / 2);
    assert_eq!(classic.rig.removed, [format!("{back} Silent")]);
}

/// Otherwise it would get an empty assignment, and read nothing until the next rebalance.
#[test]
fn static_member_returning_while_syncing_triggers_rebalance() {
    let (mut classic, [leader, member], generation) = two_static_members();
    let rejoins = [("i0", &leader), ("i1", &member)].map(|(instance, member)| {
        let metadata = subscription(&["a", "b"]);
        let protocols = protocols(&["range"], &metadata);
        classic.join(JoinGroup { member: member.clone(), protocols, ..static_join(instance) })
    });
    rejoins.into_iter().for_each(|id| drop(classic.take_join_response(id)));
    let waits = classic.sync(&member, generation + 1, &[]);
    let back = classic.join(static_join("i1"));
    assert_matches!(
        classic.take_response(waits),
        Some(Err(CoordinatorError::InstanceInUse { .. } | CoordinatorError::Rebalancing { .. }))
    );
    assert!(classic.take_response(back).is_none());
    let late = classic.sync(&leader, generation + 1, &[(&leader, "a0"), (&member, "a1")]);
    assert_eq!(classic.take_response(late), Some(rebalancing_error()));
    let rejoins = classic.join(JoinGroup { member: leader.clone(), ..static_join("i0") });
    let (leads, back) = (classic.take_join_response(rejoins), classic.take_join_response(back));
    let seen: Vec<_> = leads.members.iter().map(|member| &member.member).collect();
    assert!(seen.contains(&&back.member) && !seen.contains(&&member), "the leader sees the new process");
}

#[test]
fn a_static_member_that_subscribes_to_other_topics_needs_another_assignment() {
    let (mut classic, [leader, _], generation) = two_static_members();
    let other = protocols(&["range"], &subscription(&["a", "b"]));
    let back = classic.join(JoinGroup { protocols: other, ..static_join("i1") });
    assert!(classic.take_response(back).is_none());
    assert_eq!(classic.heartbeat(&leader, generation), rebalancing_error());
}

/// A cooperative member restarted before it could rejoin, and the partition that it had to release stayed unassigned.
#[test]
fn a_static_member_that_restarts_while_it_releases_a_partition_starts_a_rebalance() {
    for (of_leader, expects_rebalance) in [(&[0, 1][..], true), (&[0, 1, 2], false)] {
        let (mut classic, [leader, member], generation) = two_static_members();
        let owning = protocols(&["range"], &subscription_owning(&["a"], &[("a", &[2, 3])]));
        classic.join(JoinGroup { member: member.clone(), protocols: owning, ..static_join("i1") });
        classic.join_now(JoinGroup { member: leader.clone(), ..static_join("i0") });
        let assignments =
            vec![(leader.clone(), assignment(&[("a", of_leader)])), (member, assignment(&[("a", &[3])]))];
        classic.send(ClassicRequest::Sync(sync_group(&leader, generation + 1, assignments)));
        classic.join(static_join("i1"));
        assert_eq!(classic.heartbeat(&leader, generation + 1) == rebalancing_error(), expects_rebalance);
    }
}

#[test]
fn parked_request_is_fenced_when_instance_is_replaced() {
    let (mut classic, [_, member], _) = two_static_members();
    let metadata = subscription(&["b"]);
    let changed = JoinGroup { protocols: protocols(&["range"], &metadata), ..static_join("i1") };
    let waits = classic.join(JoinGroup { member, ..changed.clone() });
    classic.join(changed);
    assert_matches!(classic.take_response(waits), Some(Err(CoordinatorError::InstanceInUse { .. })));
}

#[test]
fn a_static_member_is_removed_by_its_instance_id() {
    let (mut classic, [leader, member], generation) = two_static_members();
    let by = |id: &str, instance: &str| LeavingMember { member: id.into(), instance: Some(instance.into()) };
    let outcomes = classic.leave(vec![by("", "i9"), by(&leader, "i1"), by("", "i1")]);
    let codes: Vec<_> =
        outcomes.iter().map(|outcome| outcome.as_ref().err().map(CoordinatorError::code)).collect();
    assert_eq!(codes, [Some(ErrorCode::UnknownMember), Some(ErrorCode::InstanceInUse), None]);
    let code = error_code(classic.heartbeat(&member, generation));
    assert_eq!(code, ErrorCode::UnknownMember, "it was removed");
    assert_eq!(classic.heartbeat(&leader, generation), rebalancing_error());
}

#[test]
fn a_static_member_that_is_away_for_a_session_is_removed() {
    let (mut classic, [leader, member], generation) = two_static_members();
    for _ in 0..2 {
        classic.wait(SESSION_TIMEOUT / 2);
        let _ = classic.heartbeat(&leader, generation);
    }
    assert_eq!(classic.rig.removed, [format!("{member} Silent")]);
    let back = classic.join(static_join("i1"));
    assert!(classic.take_response(back).is_none(), "it is a new member");
    let rejoins = classic.join(JoinGroup { member: leader, ..static_join("i0") });
    assert_eq!(
        (classic.take_join_response(back).generation.0, classic.take_join_response(rejoins).members.len()),
        (generation + 1, 2)
    );
}

/// The join of a static member whose session outlasts several rebalances.
fn long_session_join(instance: &str) -> JoinGroup {
    JoinGroup { session: 5 * REBALANCE_TIMEOUT, ..static_join(instance) }
}

/// Returns a group whose leader `i0` has missed the rebalance in which `i1` joined, and both member ids. `i1`
/// has assigned in generation 2.
fn with_absent_member() -> (ClassicRig, [Arc<str>; 2]) {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 4)]));
    let absent = classic.join_now(long_session_join("i0")).member;
    classic.sync(&absent, 1, &[(&absent, "all")]);
    let second = classic.join(long_session_join("i1"));
    classic.wait(REBALANCE_TIMEOUT - Duration::from_millis(1));
    assert!(classic.take_response(second).is_none(), "it has the whole rebalance timeout");
    classic.wait(Duration::from_millis(1));
    let joined = classic.take_join_response(second);
    assert_eq!((joined.generation.0, &joined.leader, joined.members.len()), (2, &joined.member, 2));
    classic.sync(&joined.member, 2, &[(&absent, "a0"), (&joined.member, "a1")]);
    (classic, [absent, joined.member])
}

/// If it were removed at the rebalance timeout, a restart during a rebalance would move its partitions twice.
#[test]
fn a_static_member_that_misses_a_rebalance_finds_its_assignment_when_it_returns() {
    for has_restarted in [false, true] {
        let (mut classic, [absent, leader]) = with_absent_member();
        classic.wait(2 * REBALANCE_TIMEOUT);
        let member = if has_restarted { Arc::default() } else { absent };
        let back = classic.join_now(JoinGroup { member, ..long_session_join("i0") });
        assert_eq!((back.generation.0, &back.leader), (2, &leader));
        assert_eq!(classic.sync_now(&back.member, 2, &[]), "a0");
        assert!(classic.rig.removed.is_empty());
    }
}

#[test]
fn heartbeats_of_an_old_generation_do_not_extend_a_session() {
    let (mut classic, [absent, leader]) = with_absent_member();
    for _ in 0..4 {
        classic.heartbeat(&leader, 2).expect("no member is removed");
        let code = classic.heartbeat(&absent, 1).expect_err("it is over").code();
        assert_eq!(code, ErrorCode::StaleMemberEpoch);
        classic.wait(REBALANCE_TIMEOUT);
    }
    assert_eq!(classic.rig.removed, [format!("{absent} Silent")]);
    assert_eq!(classic.heartbeat(&leader, 2), rebalancing_error());
}

#[test]
fn a_rebalance_that_no_static_member_joins_waits_again() {
    let (mut classic, [absent, leader]) = with_absent_member();
    let third = classic.join(long_session_join("i2"));
    classic.leave(vec![LeavingMember { member: Arc::default(), instance: Some("i2".into()) }]);
    classic.take_response(third);
    classic.wait(REBALANCE_TIMEOUT);
    let first = classic.join(JoinGroup { member: leader, ..long_session_join("i1") });
    assert!(classic.take_response(first).is_none(), "the other member has another rebalance timeout");
    classic.join(JoinGroup { member: absent, ..long_session_join("i0") });
    assert_eq!(classic.take_join_response(first).generation.0, 3);
    assert!(classic.rig.removed.is_empty());
}
