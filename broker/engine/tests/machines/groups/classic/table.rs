//! The state table: the effect of each request and timeout in each phase.

use std::time::Duration;

use quire_engine::group::classic::request::{ClassicRequest, ClassicResponse, JoinGroup, SyncGroup};
use quire_engine::group::{GroupRefusal, GroupSettings};
use quire_protocol::{ErrorCode, limits};

use super::desk::{
    Office, REBALANCE, SESSION, again, asker, consumer, leaver, protocols, rebalancing, subscription,
};
use crate::groups::desk::{GROUP, offset, partition, topics};

const A_MOMENT: Duration = Duration::from_millis(1);

fn office() -> Office {
    Office::with(topics(&[("a", 4)]))
}

fn code(answer: Option<super::desk::Answer>) -> ErrorCode {
    answer.expect("it is answered").expect_err("it is refused").code()
}

#[test]
fn a_member_without_an_id_joins_with_its_second_request() {
    let mut office = office();
    let long = "x".repeat(limits::GROUP_TEXT_BYTES_MAX);
    let first = JoinGroup { needs_id: true, ..consumer(&long) };
    let Err(GroupRefusal::MemberIdRequired { member }) = office.ask(ClassicRequest::Join(first.clone()))
    else {
        panic!("it gets an id first");
    };
    assert_eq!(member.len(), limits::GROUP_MEMBER_ID_BYTES_MAX, "{member}");
    let none = office.desk.ask(quire_engine::group::Request::Describe { group: GROUP.into() });
    assert!(none.is_err(), "nobody is a member yet");
    let id = office.join(JoinGroup { member: member.clone(), ..first.clone() });
    assert_eq!(office.joined(id).member, member);
    let unknown = office.join(JoinGroup { member: "x-1".into(), ..first.clone() });
    assert_eq!(code(office.answer(unknown)), ErrorCode::UnknownMember, "that id was given to nobody");
    let Err(GroupRefusal::MemberIdRequired { member }) = office.ask(ClassicRequest::Join(first.clone()))
    else {
        panic!("it gets an id first");
    };
    office.desk.now.time = office.desk.now.time + SESSION;
    let late = office.join(JoinGroup { member, ..first });
    assert_eq!(code(office.answer(late)), ErrorCode::UnknownMember, "an id is valid for a session");
}

#[test]
fn a_group_that_was_empty_waits_for_more_members() {
    let mut office = Office::of(GroupSettings::default(), topics(&[("a", 4)]));
    let first = office.join(consumer("c0"));
    office.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT - A_MOMENT);
    let second = office.join(consumer("c1"));
    assert!(office.answers.is_empty(), "it waits for more");
    office.wait(A_MOMENT);
    let (first, second) = (office.joined(first), office.joined(second));
    assert_eq!((first.generation.0, second.generation.0), (1, 1), "both are in the first generation");
    assert_eq!(first.leader, second.leader);
    assert_eq!(
        (first.members.len(), second.members.len()),
        (2, 0),
        "only the leader gets everybody's metadata"
    );
    assert_eq!(first.members[0].metadata, subscription(&["a"]));
}

#[test]
fn members_join_a_generation_together_and_get_the_leaders_assignment() {
    let mut office = office();
    let (members, generation) = office.stable(1);
    let leader = &members[0];
    let joins = office.join(consumer("c1"));
    assert!(office.answer(joins).is_none(), "it waits for the other member");
    assert_eq!(office.beat(leader, generation), rebalancing(), "which learns of it by its heartbeat");
    let rejoins = office.join(again(leader));
    let (first, second) = (office.joined(rejoins), office.joined(joins));
    assert_eq!((first.generation.0, &first.leader), (generation + 1, leader), "the leader stays the same");
    let waits = office.sync(&second.member, generation + 1, &[("nobody", "x")]);
    assert!(office.answer(waits).is_none(), "it waits for the leader's assignment");
    let own = office.sync(leader, generation + 1, &[(leader, "a0"), (&second.member, "a1")]);
    assert_eq!((office.synced(own), office.synced(waits)), ("a0".into(), "a1".into()));
    assert_eq!(office.beat(leader, generation + 1), Ok(ClassicResponse::Alive));
    let again = office.sync(&second.member, generation + 1, &[]);
    assert_eq!(office.synced(again), "a1", "in a stable group everybody gets its assignment at once");
}

#[test]
fn nothing_is_answered_before_it_is_stored() {
    let mut office = office();
    office.desk.holds = true;
    let joins = office.join(consumer("c0"));
    assert!(office.answers.is_empty());
    while !office.desk.held.is_empty() {
        let answers = office.desk.commit_one();
        office.answers.extend(answers.into_iter().map(|(id, answer)| match answer {
            Ok(quire_engine::group::Response::Classic(answer)) => (id, Ok(answer)),
            other => panic!("{other:?}"),
        }));
    }
    let member = office.joined(joins).member;
    office.sync(&member, 1, &[(&member, "a0")]);
    assert!(office.answers.is_empty());
}

#[test]
fn a_member_that_joins_again_with_the_same_protocols_disturbs_nobody() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let same = office.join(again(&members[1]));
    let same = office.joined(same);
    assert_eq!((same.generation.0, same.members.len()), (generation, 0), "its answer was lost");
    assert_eq!(office.beat(&members[0], generation), Ok(ClassicResponse::Alive));
    let other = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..again(&members[1]) };
    let other = office.join(other);
    assert!(office.answer(other).is_none(), "with another subscription everybody rejoins");
    assert_eq!(office.beat(&members[0], generation), rebalancing());
}

#[test]
fn the_leader_joins_again_to_assign_again() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let rejoins = office.join(again(&members[0]));
    assert!(office.answer(rejoins).is_none());
    assert_eq!(office.beat(&members[1], generation), rebalancing());
    let other = office.join(again(&members[1]));
    assert_eq!(office.joined(rejoins).generation.0, generation + 1);
    assert_eq!(office.joined(other).members.len(), 0);
}

#[test]
fn a_member_that_does_not_rejoin_in_time_is_removed() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = office.join(again(&members[0]));
    for _ in 0..REBALANCE.as_secs() / 5 - 1 {
        office.wait(Duration::from_secs(5));
        assert_eq!(office.beat(&members[1], generation), rebalancing(), "it is alive, and does not rejoin");
    }
    office.wait(Duration::from_secs(5) - A_MOMENT);
    assert!(office.answer(joins).is_none());
    office.wait(A_MOMENT);
    let joined = office.joined(joins);
    assert_eq!(joined.members.len(), 1);
    assert_eq!(office.desk.removed, [format!("{} Late", members[1])]);
    assert_eq!(code(Some(office.beat(&members[1], generation))), ErrorCode::UnknownMember);
}

#[test]
fn the_protocol_is_one_that_all_have_and_most_prefer() {
    let mut office = Office::of(GroupSettings::default(), topics(&[("a", 4)]));
    let with =
        |names: &[&str]| JoinGroup { protocols: protocols(names, &subscription(&["a"])), ..consumer("c") };
    let joins = [&["range", "sticky", "other"][..], &["sticky", "range"], &["mine", "sticky", "range"]];
    let joins = joins.map(|names| office.join(with(names)));
    let refused = office.join(with(&["mine"]));
    let Some(Err(GroupRefusal::OtherProtocol { have, .. })) = office.answer(refused) else {
        panic!("not all have that protocol");
    };
    assert_eq!(&*have, "mine, other, range, sticky");
    let connect = JoinGroup { protocol_type: "connect".into(), ..with(&["range"]) };
    let refused = office.join(connect);
    assert_eq!(code(office.answer(refused)), ErrorCode::NotPossible);
    office.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    let chosen = joins.map(|id| office.joined(id).protocol.to_string());
    assert_eq!(chosen, ["sticky", "sticky", "sticky"]);
}

#[test]
fn while_the_leader_assigns_a_lost_answer_is_given_again() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = [&members[0], &members[1]].map(|member| {
        let changed = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..again(member) };
        office.join(changed)
    });
    joins.into_iter().for_each(|id| drop(office.joined(id)));
    let waits = office.sync(&members[1], generation + 1, &[]);
    let same = JoinGroup { protocols: protocols(&["range"], &subscription(&["b"])), ..again(&members[0]) };
    let same = office.join(same);
    assert_eq!(office.joined(same).members.len(), 2, "the leader's answer was lost");
    assert!(office.answer(waits).is_none(), "nobody is disturbed");
    let third = office.join(consumer("c2"));
    assert_eq!(office.answer(waits), Some(rebalancing()), "but a new member makes everybody rejoin");
    assert!(office.answer(third).is_none());
    let late = office.sync(&members[0], generation + 1, &[(&members[0], "all")]);
    assert_eq!(office.answer(late), Some(rebalancing()), "an assignment without the new member is not taken");
}

#[test]
fn a_leader_that_does_not_assign_in_time_is_removed() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = [&members[0], &members[1]].map(|member| office.join(again(member)));
    joins.into_iter().for_each(|id| drop(office.joined(id)));
    let waits = office.sync(&members[1], generation + 1, &[]);
    for _ in 0..REBALANCE.as_secs() / 5 - 1 {
        office.wait(Duration::from_secs(5));
        assert_eq!(office.beat(&members[0], generation + 1), Ok(ClassicResponse::Alive));
    }
    assert!(office.answer(waits).is_none());
    office.wait(Duration::from_secs(5));
    assert_eq!(office.answer(waits), Some(rebalancing()));
    assert_eq!(office.desk.removed, [format!("{} Late", members[0])]);
    let next = office.join(again(&members[1]));
    assert_eq!(office.joined(next).leader, members[1]);
}

/// Otherwise its partitions would stay unread.
#[test]
fn a_member_that_never_fetches_its_assignment_is_removed() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = [&members[0], &members[1]].map(|member| office.join(again(member)));
    joins.into_iter().for_each(|id| drop(office.joined(id)));
    office.sync(&members[0], generation + 1, &[(&members[0], "a0"), (&members[1], "a1")]);
    for _ in 0..REBALANCE.as_secs() / 5 {
        office.wait(Duration::from_secs(5));
        for member in &members {
            let _ = office.beat(member, generation + 1);
        }
    }
    assert_eq!(office.desk.removed, [format!("{} Late", members[1])]);
    assert_eq!(office.beat(&members[0], generation + 1), rebalancing());
}

/// Consumers commit before they revoke partitions, which they do when they learn of a rebalance.
#[test]
fn members_commit_while_others_rejoin_and_not_while_the_leader_assigns() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let at = |at| vec![offset(partition("a", 0), at)];
    let joins = office.join(again(&members[0]));
    office.commit(Some(asker(&members[1], generation)), at(5)).expect("it commits before it rejoins");
    let rejoins = office.join(again(&members[1]));
    assert_eq!(
        (office.joined(joins).generation, office.joined(rejoins).generation.0),
        (quire_engine::group::Generation(generation + 1), generation + 1)
    );
    let early = office.commit(Some(asker(&members[1], generation + 1)), at(6));
    assert_eq!(early, Err(GroupRefusal::Rebalancing { group: GROUP.into() }));
    let old =
        office.commit(Some(asker(&members[1], generation)), at(6)).expect_err("that generation is over");
    assert_eq!(old.code(), ErrorCode::StaleMemberEpoch);
    office.sync(&members[0], generation + 1, &[]);
    office.commit(Some(asker(&members[1], generation + 1)), at(7)).expect("the group is stable");
    assert_eq!(office.desk.offsets(), [(partition("a", 0), 7)].into());
}

#[test]
fn a_silent_member_is_removed_and_the_others_rejoin() {
    let mut office = office();
    let (members, generation) = office.stable(3);
    office.wait(SESSION - A_MOMENT);
    for member in &members[..2] {
        office.beat(member, generation).expect("it is alive");
    }
    office.wait(A_MOMENT);
    assert_eq!(office.desk.removed, [format!("{} Silent", members[2])]);
    assert_eq!(office.beat(&members[0], generation), rebalancing());
    let joins = [&members[0], &members[1]].map(|member| office.join(again(member)));
    assert_eq!(office.joined(joins[0]).members.len(), 2);
    assert_eq!(office.leave(vec![leaver(&members[1]), leaver("nobody"), leaver(&members[0])]).len(), 3);
    let group = office.describe();
    assert_eq!((group.members.len(), group.empty_since), (0, Some(office.desk.now.wall)));
    let first = office.join(consumer("c9"));
    assert_eq!(office.joined(first).generation.0, generation + 2, "generations go on");
}

#[test]
fn who_leaves_is_named_one_by_one() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = office.join(again(&members[0]));
    let outcomes = office.leave(vec![leaver("nobody"), leaver(&members[1])]);
    assert_eq!(outcomes[0].as_ref().expect_err("there is none").code(), ErrorCode::UnknownMember);
    assert_eq!(outcomes[1], Ok(()));
    assert_eq!(office.joined(joins).generation.0, generation + 1, "nobody else is waited for");
}

/// A member sends no heartbeats while its request is parked.
#[test]
fn members_that_wait_for_others_do_not_time_out() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let joins = office.join(again(&members[0]));
    for _ in 0..5 {
        office.wait(SESSION - A_MOMENT);
        assert_eq!(office.beat(&members[1], generation), rebalancing());
    }
    assert_eq!(office.desk.removed.len(), 0);
    let waiting = office.describe().members.into_iter().find(|member| member.member == members[0]);
    assert_eq!(
        waiting.and_then(|member| member.silent_for),
        Some(Duration::ZERO),
        "nor is it shown as silent"
    );
    let rejoins = office.join(again(&members[1]));
    office.joined(joins);
    office.joined(rejoins);
    let waits = office.sync(&members[1], generation + 1, &[]);
    for _ in 0..5 {
        office.wait(SESSION - A_MOMENT);
        office.beat(&members[0], generation + 1).expect("it is alive");
    }
    office.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(office.synced(waits), "a1");
}

#[test]
fn a_new_member_that_waits_for_too_long_is_removed() {
    let mut office = office();
    let patient = JoinGroup { rebalance: limits::GROUP_REBALANCE_MAX, ..consumer("c0") };
    let first = office.join(patient.clone());
    let member = office.joined(first).member;
    office.sync(&member, 1, &[]);
    let new = office.join(consumer("c1"));
    for _ in 0..limits::GROUP_NEW_MEMBER_TIME_MAX.as_secs() / 5 {
        assert!(office.answer(new).is_none());
        office.wait(Duration::from_secs(5));
        let _ = office.beat(&member, 1);
    }
    assert_eq!(code(office.answer(new)), ErrorCode::UnknownMember);
    let rejoins = office.join(JoinGroup { member, ..patient });
    assert_eq!(office.joined(rejoins).members.len(), 1);
}

#[test]
fn a_request_that_is_repeated_answers_the_one_before() {
    let mut office = office();
    let (members, generation) = office.stable(2);
    let lost = office.join(again(&members[0]));
    let joins = office.join(again(&members[0]));
    assert_eq!(office.answer(lost), Some(rebalancing()), "no request waits forever");
    let rejoins = office.join(again(&members[1]));
    assert_eq!(
        (office.joined(joins).generation, office.joined(rejoins).members.len()),
        (quire_engine::group::Generation(generation + 1), 0)
    );
    let lost = office.sync(&members[1], generation + 1, &[]);
    let waits = office.sync(&members[1], generation + 1, &[]);
    assert_eq!(office.answer(lost), Some(rebalancing()));
    office.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(office.synced(waits), "a1");
}

#[test]
fn other_generations_protocols_members_and_principals_are_refused() {
    let mut office = office();
    let (members, generation) = office.stable(1);
    let member = &members[0];
    for other in [generation - 1, generation + 1] {
        assert_eq!(code(Some(office.beat(member, other))), ErrorCode::StaleMemberEpoch);
        assert_eq!(
            code(Some(office.ask(Office::sync_request(member, other, &[])))),
            ErrorCode::StaleMemberEpoch
        );
    }
    assert_eq!(code(Some(office.beat("nobody", generation))), ErrorCode::UnknownMember);
    let sync = |protocol_type: &str, protocol: &str| {
        ClassicRequest::Sync(SyncGroup {
            group: GROUP.into(),
            asker: asker(member, generation),
            protocol_type: Some(protocol_type.into()),
            protocol: Some(protocol.into()),
            assignments: Vec::new(),
        })
    };
    assert!(office.ask(sync("consumer", "range")).is_ok());
    for other in [sync("connect", "range"), sync("consumer", "sticky")] {
        assert!(matches!(office.ask(other), Err(GroupRefusal::OtherProtocol { .. })));
    }
    let join = office.join(JoinGroup { principal: "mallory".into(), ..again(member) });
    assert_eq!(code(office.answer(join)), ErrorCode::NotAuthorized);
}
