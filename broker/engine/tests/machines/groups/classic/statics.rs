//! Static members: a new process replaces the member with the same instance id.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::GroupRefusal;
use quire_engine::group::classic::request::{ClassicRequest, JoinGroup, Leaver};
use quire_protocol::ErrorCode;

use super::desk::{Office, REBALANCE, SESSION, asker, protocols, rebalancing, static_consumer, subscription};
use crate::groups::desk::{offset, partition, topics};

/// A stable group of two static members: the leader, and the other one.
fn pair() -> (Office, [Arc<str>; 2], i32) {
    let mut office = Office::with(topics(&[("a", 4), ("b", 2)]));
    let first = office.join(static_consumer("i0"));
    let leader = office.joined(first).member;
    let second = office.join(static_consumer("i1"));
    let rejoins = office.join(JoinGroup { member: leader.clone(), ..static_consumer("i0") });
    office.joined(rejoins);
    let joined = office.joined(second);
    let generation = joined.generation.0;
    let own = [(&*leader, "a0"), (&*joined.member, "a1")];
    office.sync(&leader, generation, &own);
    office.sync(&joined.member, generation, &[]);
    office.answers.clear();
    (office, [leader, joined.member], generation)
}

#[test]
fn a_static_member_comes_back_and_nobody_rebalances() {
    let (mut office, [leader, member], generation) = pair();
    office.wait(SESSION / 2);
    let back = office.join(static_consumer("i1"));
    let back = office.joined(back);
    assert!(back.member.starts_with("i1-") && back.member != member);
    assert_eq!((back.generation.0, &back.leader, back.skip_assignment), (generation, &leader, false));
    let own = office.sync(&back.member, generation, &[]);
    assert_eq!(office.synced(own), "a1", "it goes on with what it had");
    assert!(office.beat(&leader, generation).is_ok());
    let old = office.beat(&member, generation).expect_err("its place is taken");
    assert_eq!(old.code(), ErrorCode::UnknownMember);
    let mut with_instance = asker(&member, generation);
    with_instance.instance = Some("i1".into());
    let fenced = office.commit(Some(with_instance), vec![offset(partition("a", 0), 1)]);
    assert_eq!(fenced.expect_err("its place is taken").code(), ErrorCode::InstanceInUse);
    let old = office.ask(ClassicRequest::Join(JoinGroup { member, ..static_consumer("i1") }));
    assert_eq!(old.expect_err("its place is taken").code(), ErrorCode::InstanceInUse);
}

#[test]
fn a_leader_that_comes_back_does_not_assign_again() {
    let (mut office, [leader, _], generation) = pair();
    let back = office.join(static_consumer("i0"));
    let back = office.joined(back);
    assert_eq!((back.generation.0, back.skip_assignment, back.members.len()), (generation, true, 2));
    assert_eq!(back.leader, back.member, "it watches the topics for the group");
    let own = office.sync(&back.member, generation, &[]);
    assert_eq!(office.synced(own), "a0", "an assignment without content changes nothing");
    let older = office.join(JoinGroup { can_skip_assignment: false, ..static_consumer("i0") });
    let older = office.joined(older);
    assert!(older.leader != older.member && older.members.is_empty(), "an older client would assign");
    assert!(older.leader != leader);
}

/// The new timeouts must apply without stopping the whole group.
#[test]
fn a_static_member_that_comes_back_has_its_new_timeouts() {
    let (mut office, [leader, _], generation) = pair();
    let longer = JoinGroup { session: 3 * SESSION, ..static_consumer("i1") };
    let back = office.join(longer);
    let back = office.joined(back).member;
    office.sync(&back, generation, &[]);
    for _ in 0..5 {
        office.wait(SESSION / 2);
        office.beat(&leader, generation).expect("nobody is removed");
    }
    let group = office.describe();
    let described = group.members.iter().find(|member| member.member == back).expect("it is there");
    assert_eq!((described.about.session, described.silent_for), (3 * SESSION, Some(5 * (SESSION / 2))));
    office.wait(SESSION / 2);
    assert_eq!(office.desk.removed, [format!("{back} Silent")]);
}

/// Otherwise it would get an empty assignment, and read nothing until the next rebalance.
#[test]
fn a_static_member_that_comes_back_while_the_leader_assigns_makes_everybody_rejoin() {
    let (mut office, [leader, member], generation) = pair();
    let rejoins = [("i0", &leader), ("i1", &member)].map(|(instance, member)| {
        let metadata = subscription(&["a", "b"]);
        let protocols = protocols(&["range"], &metadata);
        office.join(JoinGroup { member: member.clone(), protocols, ..static_consumer(instance) })
    });
    rejoins.into_iter().for_each(|id| drop(office.joined(id)));
    let waits = office.sync(&member, generation + 1, &[]);
    let back = office.join(static_consumer("i1"));
    assert!(matches!(
        office.answer(waits),
        Some(Err(GroupRefusal::InstanceInUse { .. } | GroupRefusal::Rebalancing { .. }))
    ));
    assert!(office.answer(back).is_none());
    let late = office.sync(&leader, generation + 1, &[(&leader, "a0"), (&member, "a1")]);
    assert_eq!(office.answer(late), Some(rebalancing()));
    let rejoins = office.join(JoinGroup { member: leader.clone(), ..static_consumer("i0") });
    let (leads, back) = (office.joined(rejoins), office.joined(back));
    let seen: Vec<_> = leads.members.iter().map(|member| &member.member).collect();
    assert!(seen.contains(&&back.member) && !seen.contains(&&member), "the leader sees the new process");
}

#[test]
fn a_static_member_that_subscribes_to_other_topics_needs_another_assignment() {
    let (mut office, [leader, _], generation) = pair();
    let other = protocols(&["range"], &subscription(&["a", "b"]));
    let back = office.join(JoinGroup { protocols: other, ..static_consumer("i1") });
    assert!(office.answer(back).is_none());
    assert_eq!(office.beat(&leader, generation), rebalancing());
}

#[test]
fn a_parked_request_is_refused_when_another_process_takes_the_place() {
    let (mut office, [_, member], _) = pair();
    let metadata = subscription(&["b"]);
    let changed = JoinGroup { protocols: protocols(&["range"], &metadata), ..static_consumer("i1") };
    let waits = office.join(JoinGroup { member, ..changed.clone() });
    office.join(changed);
    assert!(matches!(office.answer(waits), Some(Err(GroupRefusal::InstanceInUse { .. }))));
}

#[test]
fn a_static_member_is_removed_by_its_instance_id() {
    let (mut office, [leader, member], generation) = pair();
    let by = |id: &str, instance: &str| Leaver { member: id.into(), instance: Some(instance.into()) };
    let outcomes = office.leave(vec![by("", "i9"), by(&leader, "i1"), by("", "i1")]);
    let codes: Vec<_> =
        outcomes.iter().map(|outcome| outcome.as_ref().err().map(GroupRefusal::code)).collect();
    assert_eq!(codes, [Some(ErrorCode::UnknownMember), Some(ErrorCode::InstanceInUse), None]);
    assert_eq!(office.beat(&member, generation).expect_err("it is gone").code(), ErrorCode::UnknownMember);
    assert_eq!(office.beat(&leader, generation), rebalancing());
}

#[test]
fn a_static_member_that_is_away_for_a_session_is_removed() {
    let (mut office, [leader, member], generation) = pair();
    for _ in 0..2 {
        office.wait(SESSION / 2);
        let _ = office.beat(&leader, generation);
    }
    assert_eq!(office.desk.removed, [format!("{member} Silent")]);
    let back = office.join(static_consumer("i1"));
    assert!(office.answer(back).is_none(), "it is a new member");
    let rejoins = office.join(JoinGroup { member: leader, ..static_consumer("i0") });
    assert_eq!((office.joined(back).generation.0, office.joined(rejoins).members.len()), (generation + 1, 2));
}

/// The join of a static member whose session outlasts several rebalances.
fn patient(instance: &str) -> JoinGroup {
    JoinGroup { session: 5 * REBALANCE, ..static_consumer(instance) }
}

/// Returns a group whose leader `i0` has missed the rebalance in which `i1` joined, and both member ids. `i1`
/// has assigned in generation 2.
fn with_absent_member() -> (Office, [Arc<str>; 2]) {
    let mut office = Office::with(topics(&[("a", 4)]));
    let first = office.join(patient("i0"));
    let absent = office.joined(first).member;
    office.sync(&absent, 1, &[(&absent, "all")]);
    let second = office.join(patient("i1"));
    office.wait(REBALANCE - Duration::from_millis(1));
    assert!(office.answer(second).is_none(), "it has the whole rebalance timeout");
    office.wait(Duration::from_millis(1));
    let joined = office.joined(second);
    assert_eq!((joined.generation.0, &joined.leader, joined.members.len()), (2, &joined.member, 2));
    office.sync(&joined.member, 2, &[(&absent, "a0"), (&joined.member, "a1")]);
    (office, [absent, joined.member])
}

/// If it were removed at the rebalance timeout, a restart during a rebalance would move its partitions twice.
#[test]
fn a_static_member_that_misses_a_rebalance_finds_its_assignment_when_it_returns() {
    for has_restarted in [false, true] {
        let (mut office, [absent, leader]) = with_absent_member();
        office.wait(2 * REBALANCE);
        let member = if has_restarted { Arc::default() } else { absent };
        let back = office.join(JoinGroup { member, ..patient("i0") });
        let back = office.joined(back);
        assert_eq!((back.generation.0, &back.leader), (2, &leader));
        let own = office.sync(&back.member, 2, &[]);
        assert_eq!(office.synced(own), "a0");
        assert!(office.desk.removed.is_empty());
    }
}

#[test]
fn heartbeats_of_an_old_generation_do_not_extend_a_session() {
    let (mut office, [absent, leader]) = with_absent_member();
    for _ in 0..4 {
        office.beat(&leader, 2).expect("no member is removed");
        assert_eq!(office.beat(&absent, 1).expect_err("it is over").code(), ErrorCode::StaleMemberEpoch);
        office.wait(REBALANCE);
    }
    assert_eq!(office.desk.removed, [format!("{absent} Silent")]);
    assert_eq!(office.beat(&leader, 2), rebalancing());
}

#[test]
fn a_rebalance_that_no_static_member_joins_waits_again() {
    let (mut office, [absent, leader]) = with_absent_member();
    let third = office.join(patient("i2"));
    office.leave(vec![Leaver { member: Arc::default(), instance: Some("i2".into()) }]);
    office.answer(third);
    office.wait(REBALANCE);
    let first = office.join(JoinGroup { member: leader, ..patient("i1") });
    assert!(office.answer(first).is_none(), "the other member has another rebalance timeout");
    office.join(JoinGroup { member: absent, ..patient("i0") });
    assert_eq!(office.joined(first).generation.0, 3);
    assert!(office.desk.removed.is_empty());
}
