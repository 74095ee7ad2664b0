//! Coordinator failover: no request waits forever, and no generation is used twice.

use std::time::Duration;

use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::coordinator::Input;
use quire_engine::group::{GroupRefusal, GroupSettings, Groups};
use quire_protocol::{ErrorCode, limits};

use super::desk::{Office, REBALANCE, SESSION, again, consumer, rebalancing, static_consumer};
use crate::groups::desk::{apply, compacted, topics};

#[test]
fn a_stable_group_goes_on_at_another_coordinator() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(2);
    office.wait(SESSION - Duration::from_secs(1));
    office.desk.lead();
    office.wait(SESSION - Duration::from_secs(1));
    assert!(office.beat(&members[0], generation).is_ok(), "everybody has a whole session");
    let own = office.sync(&members[1], generation, &[]);
    assert_eq!(office.synced(own), *members[1], "and its assignment");
}

#[test]
fn parked_requests_are_answered_when_the_coordinator_moves() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(2);
    let joins = office.join(again(&members[0]));
    office.give(Input::Follows);
    assert_eq!(office.answer(joins), Some(Err(GroupRefusal::NotCoordinator)));
    office.desk.lead();
    assert_eq!(office.beat(&members[1], generation), rebalancing(), "the rebalance goes on");
    let rejoins = [&members[0], &members[1]].map(|member| office.join(again(member)));
    assert_eq!(rejoins.map(|id| office.joined(id).generation.0), [generation + 1; 2]);
    let waits = office.sync(&members[1], generation + 1, &[]);
    office.give(Input::Replicas { are_enough: false });
    let Some(Err(refusal)) = office.answer(waits) else { panic!("it is told") };
    assert_eq!(refusal.code(), ErrorCode::NotEnoughReplicas);
    office.give(Input::Replicas { are_enough: true });
    let waits = office.sync(&members[1], generation + 1, &[]);
    office.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(office.synced(waits), "a1", "nobody has to rejoin");
}

/// Otherwise two coordinators could each name another leader for the same generation.
#[test]
fn a_generation_and_its_leader_survive_a_move() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(1);
    let joins = office.join(consumer("c1"));
    let rejoins = office.join(again(&members[0]));
    let (new, leads) = (office.joined(joins), office.joined(rejoins));
    assert_eq!((new.generation.0, leads.generation.0), (generation + 1, generation + 1));
    office.desk.lead();
    let waits = office.sync(&new.member, generation + 1, &[]);
    let lost = office.join(again(&members[0]));
    let lost = office.joined(lost);
    assert_eq!((lost.generation.0, lost.members.len()), (generation + 1, 2), "its answer may have been lost");
    office.sync(&members[0], generation + 1, &[(&new.member, "a1")]);
    assert_eq!(office.synced(waits), "a1");
}

#[test]
fn a_leader_that_is_lost_in_a_move_is_removed() {
    let mut office = Office::with(topics(&[("a", 2)]));
    let (members, generation) = office.stable(2);
    let joins = [&members[0], &members[1]].map(|member| office.join(again(member)));
    joins.into_iter().for_each(|id| drop(office.joined(id)));
    office.desk.lead();
    let waits = office.sync(&members[1], generation + 1, &[]);
    for _ in 0..REBALANCE.as_secs() / 5 {
        assert!(office.answer(waits).is_none());
        let _ = office.beat(&members[0], generation + 1);
        office.wait(Duration::from_secs(5));
    }
    assert_eq!(office.answer(waits), Some(rebalancing()));
}

#[test]
fn a_group_whose_members_never_had_an_assignment_is_empty_after_a_move() {
    let mut office = Office::of(GroupSettings::default(), topics(&[("a", 2)]));
    let joins = office.join(consumer("c0"));
    office.give(Input::Follows);
    assert_eq!(office.answer(joins), Some(Err(GroupRefusal::NotCoordinator)));
    office.desk.lead();
    let group = office.describe();
    assert_eq!((group.members.len(), group.empty_since), (0, Some(office.desk.now.wall)));
    let next = office.join(consumer("c0"));
    office.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    assert_eq!(office.joined(next).generation.0, 1);
}

#[test]
fn the_log_contains_the_group_compacted_or_not() {
    let all = topics(&[("a", 2)]);
    let settings = GroupSettings { first_rebalance_delay: Duration::ZERO, ..GroupSettings::default() };
    let mut office = Office::of(settings.clone(), all.clone());
    let (members, _) = office.stable(2);
    office.join(static_consumer("i0"));
    office.join(again(&members[0]));
    office.join(again(&members[1]));
    office.join(JoinGroup { session: 2 * SESSION, ..static_consumer("i0") });
    office.wait(SESSION);
    let rebuilt = |log: &[_]| {
        let mut groups = Groups::new(settings.clone(), all.clone());
        apply(&mut groups, log);
        groups
    };
    assert_eq!(rebuilt(&office.desk.log), *office.desk.coordinator().groups());
    assert_eq!(rebuilt(&compacted(&office.desk.log)), *office.desk.coordinator().groups());
}
