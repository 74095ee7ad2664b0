//! Coordinator failover: no request waits forever, and no generation is used twice.

use std::time::Duration;

use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::coordinator::Input;
use quire_engine::group::{CoordinatorError, Generation, GroupSettings, Groups};
use quire_protocol::{ErrorCode, limits};

use super::rig::{
    ClassicRig, REBALANCE_TIMEOUT, SESSION_TIMEOUT, consumer_join, leaving_member, rebalancing_error, rejoin,
    stable_group, static_join,
};
use crate::groups::rig::{apply_records, compact_log, topics};

#[test]
fn stable_group_survives_failover() {
    let (mut classic, members, generation) = stable_group(2);
    classic.wait(SESSION_TIMEOUT - Duration::from_secs(1));
    classic.rig.become_leader();
    classic.wait(SESSION_TIMEOUT - Duration::from_secs(1));
    assert!(classic.heartbeat(&members[0], generation).is_ok(), "every member has a full session");
    assert_eq!(classic.sync_now(&members[1], generation, &[]), *members[1], "and its assignment");
}

#[test]
fn parked_requests_are_rejected_on_failover() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = classic.join(rejoin(&members[0]));
    classic.handle(Input::BecameFollower);
    assert_eq!(classic.take_response(joins), Some(Err(CoordinatorError::NotCoordinator)));
    classic.rig.become_leader();
    assert_eq!(classic.heartbeat(&members[1], generation), rebalancing_error(), "the rebalance goes on");
    let rejoins = [&members[0], &members[1]].map(|member| classic.join(rejoin(member)));
    assert_eq!(rejoins.map(|id| classic.take_join_response(id).generation.0), [generation + 1; 2]);
    let waits = classic.sync(&members[1], generation + 1, &[]);
    classic.handle(Input::Replicas { are_enough: false });
    let Some(Err(refusal)) = classic.take_response(waits) else { panic!("the request is rejected") };
    assert_eq!(refusal.code(), ErrorCode::NotEnoughReplicas);
    classic.handle(Input::Replicas { are_enough: true });
    let waits = classic.sync(&members[1], generation + 1, &[]);
    classic.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(classic.take_assignment(waits), "a1", "no member has to rejoin");
}

/// Otherwise two coordinators could each name another leader for the same generation.
#[test]
fn generation_and_leader_survive_failover() {
    let (mut classic, members, generation) = stable_group(1);
    let joins = classic.join(consumer_join("c1"));
    let rejoins = classic.join(rejoin(&members[0]));
    let (new, leads) = (classic.take_join_response(joins), classic.take_join_response(rejoins));
    assert_eq!((new.generation.0, leads.generation.0), (generation + 1, generation + 1));
    classic.rig.become_leader();
    let waits = classic.sync(&new.member, generation + 1, &[]);
    let lost = classic.join_now(rejoin(&members[0]));
    assert_eq!(
        (lost.generation.0, lost.members.len()),
        (generation + 1, 2),
        "its response may have been lost"
    );
    classic.sync(&members[0], generation + 1, &[(&new.member, "a1")]);
    assert_eq!(classic.take_assignment(waits), "a1");
}

#[test]
fn leader_that_does_not_sync_after_failover_is_removed() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = [&members[0], &members[1]].map(|member| classic.join(rejoin(member)));
    joins.into_iter().for_each(|id| drop(classic.take_join_response(id)));
    classic.rig.become_leader();
    let waits = classic.sync(&members[1], generation + 1, &[]);
    for _ in 0..REBALANCE_TIMEOUT.as_secs() / 5 {
        assert!(classic.take_response(waits).is_none());
        let _ = classic.heartbeat(&members[0], generation + 1);
        classic.wait(Duration::from_secs(5));
    }
    assert_eq!(classic.take_response(waits), Some(rebalancing_error()));
}

#[test]
fn members_without_assignment_are_removed_on_failover() {
    let mut classic = ClassicRig::with_settings(GroupSettings::default(), topics(&[("a", 2)]));
    let joins = classic.join(consumer_join("c0"));
    classic.handle(Input::BecameFollower);
    assert_eq!(classic.take_response(joins), Some(Err(CoordinatorError::NotCoordinator)));
    classic.rig.become_leader();
    let group = classic.rig.describe();
    assert_eq!((group.members.len(), group.empty_since), (0, Some(classic.rig.now.wall)));
    let next = classic.join(consumer_join("c0"));
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    assert_eq!(classic.take_join_response(next).generation.0, 1);
}

#[test]
fn classic_group_replays_from_compacted_and_full_log() {
    let all = topics(&[("a", 2)]);
    let settings = GroupSettings { first_rebalance_delay: Duration::ZERO, ..GroupSettings::default() };
    let mut classic = ClassicRig::with_settings(settings.clone(), all.clone());
    let (members, _) = classic.form_stable_group(2);
    classic.join(static_join("i0"));
    classic.join(rejoin(&members[0]));
    classic.join(rejoin(&members[1]));
    classic.join(JoinGroup { session: 2 * SESSION_TIMEOUT, ..static_join("i0") });
    classic.wait(SESSION_TIMEOUT);
    let rebuilt = |log: &[_]| {
        let mut groups = Groups::new(settings.clone(), all.clone());
        apply_records(&mut groups, log);
        groups
    };
    assert_eq!(rebuilt(&classic.rig.log), *classic.rig.coordinator().groups());
    assert_eq!(rebuilt(&compact_log(&classic.rig.log)), *classic.rig.coordinator().groups());
}

/// A replica that was offline for longer than tombstones are kept has members of both protocols in its log.
#[test]
fn members_of_the_other_protocol_with_missed_tombstones_are_dropped() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
    classic.rig.join("m1", &["a"]);
    classic.rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    let (members, _) = classic.form_stable_group(1);
    let reload = |classic: &mut ClassicRig| {
        classic.rig.log.retain(|(_, value)| value.is_some());
        classic.rig.become_leader();
        classic.rig.describe().members.into_iter().map(|it| it.member).collect::<Vec<_>>()
    };
    assert_eq!(reload(&mut classic), members);
    classic.leave(vec![leaving_member(&members[0])]);
    classic.rig.join("m1", &["a"]);
    assert_eq!(reload(&mut classic), ["m1".into()]);
}
