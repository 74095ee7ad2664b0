//! Members of Kafka's consumer protocol: patterns, lost responses, static members and commits.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{CommitOutcome, MemberRef, PatternMatches, Rematch};
use quire_engine::group::{Assignor, CoordinatorError, Generation, Heartbeat, Partitions, Request};
use quire_protocol::{ErrorCode, limits};

use crate::groups::rig::{
    GROUP, Rig, commit, commit_outcomes, compact_log, error_code, heartbeat_owning, heartbeat_request,
    join_request, offset, partition, partitions, static_join_request, topics,
};
use crate::groups::transactions::{kafka_commit, send_commit, transaction};

fn consumer(heartbeat: Heartbeat) -> Heartbeat {
    Heartbeat { kind: MemberKind::Consumer, ..heartbeat }
}

/// Sends a heartbeat without optional fields, and returns the assignment of its response.
fn plain_assignment(rig: &mut Rig, member: &str, epoch: i32) -> Option<Partitions> {
    rig.expect_heartbeat(consumer(heartbeat_request(member, epoch))).assignment
}

fn matches(source: &str, names: &[&str]) -> PatternMatches {
    PatternMatches {
        source: source.into(),
        topics: Arc::new(names.iter().map(|name| (*name).into()).collect()),
    }
}

fn rematch(source: &str, names: &[&str]) -> Request {
    let principal = heartbeat_request("k", 0).principal;
    Request::Rematch(Rematch {
        group: GROUP.into(),
        member: "k".into(),
        principal,
        pattern: matches(source, names),
        depends_on_host: false,
    })
}

fn subscribed(rig: &mut Rig) -> String {
    Vec::from_iter(rig.describe().summary.topics).join(" ")
}

#[test]
fn a_pattern_adds_its_matches_to_the_named_topics() {
    let mut rig = Rig::with_topics(topics(&[("a", 1), ("b", 1), ("c", 1)]));
    let join = Heartbeat { pattern: Some(matches("[bc]", &["b"])), ..join_request("k", &["a"]) };
    assert_eq!(rig.join_group(consumer(join)), (1, &partitions("a", [0]) | &partitions("b", [0])));
    for (source, names, generation, expected) in [
        ("[bc]", &["b"][..], 1, "a b"),
        ("an earlier pattern", &["c"], 1, "a b"),
        ("[bc]", &["b", "c"], 2, "a b c"),
        ("[bc]", &["c"], 3, "a c"),
    ] {
        rig.request(rematch(source, names)).expect("the member exists");
        assert_eq!((rig.describe().summary.generation.0, &*subscribed(&mut rig)), (generation, expected));
    }
    let without_names = Heartbeat { topics: Some(Vec::new()), ..heartbeat_request("k", 1) };
    let record = rig.expect_heartbeat(consumer(without_names)).with_pattern.expect("it has a pattern");
    assert!(record.has_matches(&matches("[bc]", &["c"])) && record.named_topics().is_empty());
    let without_pattern = Heartbeat { pattern: Some(matches("", &[])), ..heartbeat_request("k", 1) };
    assert_eq!(rig.expect_heartbeat(consumer(without_pattern)).with_pattern, None);
    assert_eq!(subscribed(&mut rig), "");
}

#[test]
fn new_matches_reach_the_members_with_the_same_pattern_and_principal_in_one_generation() {
    let mut rig = Rig::with_topics(topics(&[("a", 4)]));
    let own = heartbeat_request("k", 0).principal;
    let members =
        [("k", ".*", own.clone()), ("l", ".*", own.clone()), ("m", "b", own), ("n", ".*", "other".into())];
    for (member, source, principal) in members.clone() {
        let pattern = Some(matches(source, &[]));
        rig.join_group(consumer(Heartbeat { pattern, principal, ..join_request(member, &[]) }));
    }
    rig.request(rematch(".*", &["a"])).expect("the member exists");
    assert_eq!(rig.describe().summary.generation, Generation(5));
    let counts = members.into_iter().zip(1..).map(|((member, _, principal), epoch)| {
        let heartbeat = consumer(Heartbeat { principal, ..heartbeat_request(member, epoch) });
        rig.expect_heartbeat(heartbeat).assignment.map_or(0, |assigned| assigned.len())
    });
    assert_eq!(Vec::from_iter(counts), [2, 2, 0, 0]);
}

/// Members on two hosts overwrote each other's matches, and the group never stopped rebalancing.
#[test]
fn matches_that_depend_on_the_host_reach_only_their_member() {
    let mut rig = Rig::with_topics(topics(&[("a", 4)]));
    for member in ["k", "l"] {
        rig.join_group(consumer(Heartbeat {
            pattern: Some(matches(".*", &[])),
            ..join_request(member, &[])
        }));
    }
    let Request::Rematch(request) = rematch(".*", &["a"]) else { unreachable!() };
    rig.request(Request::Rematch(Rematch { depends_on_host: true, ..request })).expect("the member exists");
    assert_eq!(
        rig.expect_heartbeat(consumer(heartbeat_request("k", 1))).assignment,
        Some(partitions("a", 0..4))
    );
}

#[test]
fn a_confirmed_assignment_is_not_repeated_with_the_next_epoch() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    for member in ["k", "l"] {
        rig.join_group(consumer(join_request(member, &["a"])));
    }
    let owned = rig.expect_heartbeat(consumer(heartbeat_request("k", 1))).assignment;
    let confirmation = consumer(Heartbeat { owned: owned.clone(), ..heartbeat_request("k", 1) });
    let response = rig.expect_heartbeat(confirmation.clone());
    assert_eq!((response.epoch, response.assignment), (Generation(2), None));
    assert_eq!(rig.expect_heartbeat(confirmation).assignment, owned, "the response was lost");
}

/// librdkafka repeats a heartbeat unchanged after a timeout, so the request does not show that its response was lost.
#[test]
fn a_revocation_or_an_added_partition_is_repeated_until_the_member_confirms_it() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    for member in ["k", "l"] {
        rig.join_group(consumer(join_request(member, &["a"])));
    }
    assert_eq!(
        plain_assignment(&mut rig, "l", 2),
        None,
        "the member's epoch confirms the response to its join"
    );

    let kept = plain_assignment(&mut rig, "k", 1).expect("it must revoke");
    assert_eq!(plain_assignment(&mut rig, "k", 1), Some(kept.clone()));
    rig.expect_heartbeat(consumer(heartbeat_owning("k", 1, kept.clone())));
    assert_eq!(plain_assignment(&mut rig, "k", 2), None);

    let released = &partitions("a", 0..2) - &kept;
    for _ in 0..2 {
        assert_eq!(plain_assignment(&mut rig, "l", 2), Some(released.clone()));
    }
    rig.expect_heartbeat(consumer(heartbeat_owning("l", 2, released)));
    assert_eq!(plain_assignment(&mut rig, "l", 2), None);
}

#[test]
fn a_partition_that_the_member_never_took_needs_no_revocation() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let (_, all) = rig.join_group(consumer(join_request("k", &["a"])));
    rig.join_group(consumer(join_request("l", &["a"])));

    let response = rig.expect_heartbeat(consumer(heartbeat_owning("k", 1, Partitions::new())));
    assert_eq!(response.epoch, Generation(2));
    let kept = response.assignment.expect("the member must drop an assignment that it has queued");
    assert_eq!(plain_assignment(&mut rig, "l", 2), Some(&all - &kept));
}

#[test]
fn a_new_coordinator_repeats_an_assignment_until_the_member_confirms_it() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let (epoch, all) = rig.join_group(consumer(join_request("k", &["a"])));
    rig.become_leader();
    assert_eq!(plain_assignment(&mut rig, "k", epoch), Some(all.clone()));
    rig.expect_heartbeat(consumer(heartbeat_owning("k", epoch, all)));
    assert_eq!(plain_assignment(&mut rig, "k", epoch), None);
}

#[test]
fn matches_are_limited() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    rig.join_group(consumer(Heartbeat { pattern: Some(matches(".*", &[])), ..join_request("k", &[]) }));
    let names: Vec<_> = (0..=limits::GROUP_CONSUMER_TOPICS_MAX).map(|number| number.to_string()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    assert_eq!(error_code(rig.request(rematch(".*", &names))), ErrorCode::LimitExceeded);
    rig.request(rematch(".*", &names[1..])).expect("they are within the limit");
}

#[test]
fn replaced_subscription_counts_against_the_partition_limit_while_another_member_has_it() {
    let mut rig = Rig::with_topics(topics(&[("a", 1), ("b", limits::GROUP_PARTITIONS_MAX as u32)]));
    rig.join("m1", &["a"]);
    let change = Heartbeat { topics: Some(vec!["b".into()]), ..heartbeat_request("m1", 1) };
    for others in [&["a"][..], &["a", "missing"]] {
        rig.join("m2", others);
        assert_eq!(rig.rejection(change.clone()), ErrorCode::LimitExceeded);
    }
    rig.join("m2", &["missing"]);
    rig.expect_heartbeat(change);
}

#[test]
fn omitted_fields_keep_their_values() {
    let mut rig = Rig::with_topics(topics(&[("a", 2), ("b", 1)]));
    rig.join_group(consumer(join_request("k", &["a"])));
    rig.expect_heartbeat(consumer(Heartbeat {
        assignor: Some(Assignor::Range),
        ..heartbeat_request("k", 1)
    }));
    assert_eq!((rig.describe().assignor, &*subscribed(&mut rig)), (Assignor::Range, "a"));
    let both = Some(vec!["a".into(), "b".into()]);
    rig.expect_heartbeat(consumer(Heartbeat { topics: both, ..heartbeat_request("k", 2) }));
    assert_eq!((rig.describe().assignor, &*subscribed(&mut rig)), (Assignor::Range, "a b"));
}

#[test]
fn a_heartbeat_with_all_fields_gets_the_assignment_again() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let join = consumer(Heartbeat { rebalance: Some(Duration::from_secs(60)), ..join_request("k", &["a"]) });
    let (_, all) = rig.join_group(join.clone());
    assert_eq!(rig.expect_heartbeat(consumer(heartbeat_owning("k", 1, all.clone()))).assignment, None);
    let full = Heartbeat { epoch: Generation(1), owned: Some(all.clone()), ..join };
    assert_eq!(rig.expect_heartbeat(full).assignment, Some(all));
}

#[test]
fn a_rejoin_releases_revoked_partitions_to_a_native_member() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(consumer(join_request("k", &["a"])));
    assert_eq!(rig.join("n", &["a"]), (2, partitions("a", [])));
    let kept = rig.expect_heartbeat(consumer(heartbeat_request("k", 1))).assignment.expect("it must revoke");
    assert_eq!(rig.expect_heartbeat(heartbeat_request("n", 2)).assignment, None);
    assert_eq!(rig.join_group(consumer(join_request("k", &["a"]))), (2, kept.clone()));
    assert_eq!(
        rig.expect_heartbeat(heartbeat_request("n", 2)).assignment,
        Some(&partitions("a", 0..2) - &kept)
    );
    assert_eq!(rig.describe().protocol_name(), "mixed");
}

#[test]
fn a_rejoin_starts_no_revocation() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(consumer(join_request("k", &["a"])));
    rig.join("n", &["a"]);
    let (epoch, kept) = rig.join_group(consumer(join_request("k", &["a"])));
    let released = rig.expect_heartbeat(heartbeat_request("n", 2)).assignment;
    assert_eq!((epoch, released), (2, Some(&partitions("a", 0..2) - &kept)));
}

#[test]
fn a_static_member_that_has_left_cannot_commit() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    rig.join_group(consumer(static_join_request("i", "k", &["a"])));
    rig.request(Request::Heartbeat(consumer(heartbeat_request("k", -2)))).expect("it leaves");
    let late = commit("k", -2, vec![offset(partition("a", 0), 5)]);
    assert_eq!(error_code(rig.request(late)), ErrorCode::UnknownMember);
}

#[test]
fn a_replaced_static_member_is_fenced() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let of = |member, epoch| {
        consumer(Heartbeat { instance: Some("i".into()), ..heartbeat_request(member, epoch) })
    };
    let first = rig.join_group(consumer(static_join_request("i", "old", &["a"])));
    assert_eq!(rig.rejection(consumer(static_join_request("i", "new", &["a"]))), ErrorCode::InstanceInUse);
    rig.request(Request::Heartbeat(of("old", -2))).expect("it leaves");
    assert_eq!(rig.join_group(consumer(static_join_request("i", "new", &["a"]))), first);
    assert_eq!(rig.rejection(of("old", 1)), ErrorCode::InstanceInUse);
    assert_eq!(error_code(rig.request(Request::Heartbeat(of("old", -2)))), ErrorCode::InstanceInUse);
    rig.expect_heartbeat(of("new", 1));
}

#[test]
fn the_previous_epoch_commits_only_partitions_that_the_member_still_owns() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(consumer(join_request("k", &["a"])));
    rig.join("n", &["a"]);
    let kept = rig.expect_heartbeat(consumer(heartbeat_request("k", 1))).assignment.expect("it must revoke");
    assert_eq!(rig.expect_heartbeat(consumer(heartbeat_owning("k", 1, kept.clone()))).epoch, Generation(2));
    let own = *kept.first().expect("it keeps one");
    let other = partition("a", 1 - own.partition.0);
    for (epoch, id, is_accepted) in
        [(1, own, true), (1, other, false), (2, other, true), (3, own, false), (0, own, false)]
    {
        match rig.request(commit("k", epoch, vec![offset(id, 5)])) {
            Ok(response) => {
                assert_eq!((commit_outcomes(response), is_accepted), (vec![CommitOutcome::Accepted], true))
            }
            Err(error) => assert!(
                !is_accepted && matches!(error, CoordinatorError::StaleConsumerEpoch { .. }),
                "{error}"
            ),
        }
    }
    let mut check = |member: &str, epoch| {
        let sender = MemberRef { member: member.into(), epoch: Generation(epoch), ..MemberRef::default() };
        rig.request(Request::CheckMember { group: GROUP.into(), sender }).err().map(|error| error.code())
    };
    assert_eq!(
        [check("k", 2), check("k", 1), check("other", 2)],
        [None, Some(ErrorCode::StaleMemberEpoch), Some(ErrorCode::UnknownMember)]
    );
}

/// A rotation of credentials ended the restarted consumer with a fatal error.
#[test]
fn a_static_member_that_has_left_returns_as_another_principal() {
    let by = |principal: &str, heartbeat| consumer(Heartbeat { principal: principal.into(), ..heartbeat });
    for (id, while_present) in [("new", ErrorCode::InstanceInUse), ("old", ErrorCode::NotAuthorized)] {
        let mut rig = Rig::with_topics(topics(&[("a", 2)]));
        let first = rig.join_group(by("blue", static_join_request("i", "old", &["a"])));
        let join = by("green", static_join_request("i", id, &["a"]));
        assert_eq!(rig.rejection(join.clone()), while_present);
        rig.request(Request::Heartbeat(by("blue", heartbeat_request("old", -2)))).expect("it leaves");
        assert_eq!(rig.join_group(join), first);
        rig.become_leader();
        assert_eq!(rig.rejection(by("blue", heartbeat_request(id, 1))), ErrorCode::NotAuthorized);
        rig.expect_heartbeat(by("green", heartbeat_request(id, 1)));
    }
}

/// The restart of another member raised the epoch twice, and failed the transaction of a member that had kept its partition.
#[test]
fn every_epoch_since_a_partition_was_assigned_commits_it() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(consumer(join_request("k", &["a"])));
    rig.join("n", &["a"]);
    let kept = rig.expect_heartbeat(consumer(heartbeat_request("k", 1))).assignment.expect("it must revoke");
    let own = *kept.first().expect("it keeps one");
    let returned = partition("a", 1 - own.partition.0);
    rig.expect_heartbeat(consumer(heartbeat_owning("k", 1, kept)));
    rig.leave_group("n", Generation::LEAVE_EPOCH).expect("it leaves");
    rig.expect_heartbeat(consumer(heartbeat_request("k", 2)));
    rig.join("o", &["other"]);
    assert_eq!(rig.expect_heartbeat(consumer(heartbeat_request("k", 3))).epoch, Generation(4));
    let check = |rig: &mut Rig| {
        for (ids, first) in [(&[own][..], 1), (&[returned], 3), (&[own, returned], 3)] {
            for epoch in 0..=5 {
                let sender =
                    MemberRef { member: "k".into(), epoch: Generation(epoch), ..MemberRef::default() };
                let commit = kafka_commit(Some(sender), ids.iter().map(|id| offset(*id, 5)).collect());
                let plain = rig.request(Request::Commit(commit.clone())).map(commit_outcomes);
                assert_eq!(plain.is_ok(), (first..=4).contains(&epoch), "{ids:?} in epoch {epoch}");
                assert_eq!(send_commit(rig, transaction(7, 0, 1), commit), plain);
            }
        }
    };
    check(&mut rig);
    // A partition that is being revoked keeps its epoch.
    rig.join("p", &["a"]);
    assert_eq!(
        rig.expect_heartbeat(consumer(heartbeat_request("k", 4))).assignment.map(|it| it.len()),
        Some(1)
    );
    check(&mut rig);
    rig.log = compact_log(&rig.log);
    rig.become_leader();
    check(&mut rig);
}
