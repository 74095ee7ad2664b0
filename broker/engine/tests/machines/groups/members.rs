//! Native members: joins, reassignment, leaves, static membership and timeouts.

use std::assert_matches;
use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::description::{GroupState, MemberState};
use quire_engine::group::records::MemberRecord;
use quire_engine::group::request::{CommitOutcome, MemberRef, OffsetToCommit, ResetOffsets};
use quire_engine::group::{
    Assignor, CoordinatorError, Generation, GroupSettings, Heartbeat, Record, Request, Response,
};
use quire_protocol::{ErrorCode, limits};

use crate::groups::rig::{
    GROUP, Rig, commit, commit_request, error_code, heartbeat_owning, heartbeat_request, join_request,
    offset, partition, partitions, static_join_request, topics,
};

#[test]
fn first_member_gets_all_partitions_at_once() {
    let mut rig = Rig::with_topics(topics(&[("a", 3), ("b", 1), ("c", 2)]));
    let response = rig.heartbeat(join_request("m1", &["a", "b", "missing"])).expect("it joins");
    let everything = &partitions("a", 0..3) | &partitions("b", 0..1);
    assert_eq!((response.epoch, response.assignment), (Generation(1), Some(everything.clone())));
    assert_eq!((response.session, response.revoke_within), (limits::GROUP_SESSION_DEFAULT, None));
    assert_eq!(response.interval, limits::GROUP_HEARTBEAT_INTERVAL);
    let again = rig.expect_heartbeat(heartbeat_request("m1", 1));
    assert_eq!(
        (again.epoch, again.assignment),
        (Generation(1), None),
        "an unchanged assignment is not sent again"
    );
    let reported = rig.expect_heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..1)));
    assert_eq!(reported.assignment, Some(everything), "unless it has something else");
}

#[test]
fn second_member_gets_partitions_after_the_first_revokes_them() {
    let mut rig = Rig::with_topics(topics(&[("a", 4)]));
    assert_eq!(rig.join("m1", &["a"]), (1, partitions("a", 0..4)));
    assert_eq!(rig.join("m2", &["a"]), (2, partitions("a", [])), "it waits for the revocation");
    assert_eq!(rig.commit("m1", 1, vec![offset(partition("a", 3), 7)]), Ok(vec![CommitOutcome::Accepted]));

    let revoking = rig.expect_heartbeat(heartbeat_request("m1", 1));
    assert_eq!((revoking.epoch, revoking.assignment), (Generation(1), Some(partitions("a", 0..2))));
    assert_eq!(revoking.revoke_within, Some(limits::GROUP_REBALANCE_DEFAULT));
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.expect_heartbeat(heartbeat_request("m2", 2)).assignment, None, "still with the first");
    let kept = rig.expect_heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..4)));
    assert_eq!(kept.assignment, Some(partitions("a", 0..2)), "it has not given them up");
    assert_eq!(kept.revoke_within, Some(limits::GROUP_REBALANCE_DEFAULT - Duration::from_secs(1)));
    let last = vec![offset(partition("a", 3), 8)];
    assert_eq!(rig.commit("m1", 1, last), Ok(vec![CommitOutcome::Accepted]), "it commits what it gives up");

    let given_up = rig.expect_heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..2)));
    assert_eq!((given_up.epoch, given_up.revoke_within), (Generation(2), None));
    let taken = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((taken.epoch, taken.assignment), (Generation(2), Some(partitions("a", 2..4))));
    let late = vec![offset(partition("a", 3), 9), offset(partition("a", 1), 9)];
    let outcomes = rig.commit("m1", 2, late).expect("its epoch is current");
    assert_eq!(outcomes, [CommitOutcome::NotOwned, CommitOutcome::Accepted]);
    assert!(rig.coordinator().groups().is_stable(GROUP));
}

/// A heartbeat that the member has timed out may still arrive, after later ones.
#[test]
fn stale_heartbeat_does_not_acknowledge_a_revocation() {
    let mut rig = Rig::with_one_member();
    let joined = rig.heartbeat(join_request("m2", &["a"])).expect("it joins");
    let late = Heartbeat { seen: Some(joined.revision), ..heartbeat_owning("m2", 2, partitions("a", [])) };
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..1))).expect("it has given one up");
    let taken = rig.expect_heartbeat(late.clone());
    assert_eq!(taken.assignment, Some(partitions("a", 1..2)));
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    rig.join("m0", &["a"]);
    rig.join("m3", &["a"]);
    // Two of the three members get one partition each. Make m2 revoke its own.
    let mut revoking = rig.expect_heartbeat(heartbeat_request("m2", 2));
    if revoking.revoke_within.is_none() {
        rig.expect_heartbeat(Heartbeat {
            topics: Some(Vec::new()),
            ..heartbeat_request("m2", revoking.epoch.0)
        });
        revoking = rig.expect_heartbeat(heartbeat_request("m2", revoking.epoch.0));
    }
    assert!(revoking.revoke_within.is_some(), "{revoking:?}");
    let late = Heartbeat { epoch: revoking.epoch, ..late };
    let response = rig.heartbeat(late).expect("its epoch is current");
    assert!(response.revoke_within.is_some(), "the heartbeat predates the assignment");
    let current = Heartbeat {
        seen: Some(revoking.revision),
        ..heartbeat_owning("m2", revoking.epoch.0, partitions("a", []))
    };
    assert_eq!(rig.expect_heartbeat(current).revoke_within, None);
}

#[test]
fn leaving_member_frees_its_partitions_at_once() {
    let mut rig = Rig::with_one_member();
    rig.join("m2", &["a"]);
    assert_eq!(rig.leave_group("m1", Generation::LEAVE_EPOCH), Ok(Response::Left));
    let response = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((response.epoch, response.assignment), (Generation(3), Some(partitions("a", 0..2))));
    assert_eq!(rig.rejection(heartbeat_request("m1", 1)), ErrorCode::UnknownMember, "it left");
    assert_eq!(rig.leave_group("m2", Generation::LEAVE_EPOCH), Ok(Response::Left));
    let group = rig.describe();
    assert_eq!((group.summary.state, group.empty_since), (GroupState::Empty, Some(rig.now.wall)));
    assert_eq!(rig.join("m3", &["a"]), (5, partitions("a", 0..2)), "generations go on");
}

#[test]
fn member_with_wrong_epoch_is_fenced_and_rejoins() {
    let mut rig = Rig::with_one_member();
    for epoch in [2, 7] {
        let fenced = rig.heartbeat(heartbeat_request("m1", epoch)).expect_err("that is not its epoch");
        assert_eq!(fenced.code(), ErrorCode::FencedMemberEpoch);
    }
    rig.join("m2", &["a"]);
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..1))).expect("it gives one up");
    assert_eq!(rig.rejection(heartbeat_request("m1", 1)), ErrorCode::FencedMemberEpoch, "that was its epoch");
    let unanswered =
        rig.heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..1))).expect("its response was lost");
    assert_eq!((unanswered.epoch, unanswered.assignment), (Generation(2), Some(partitions("a", 0..1))));
    let fenced = rig
        .heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..2)))
        .expect_err("it owns a revoked partition");
    assert_eq!(fenced.code(), ErrorCode::FencedMemberEpoch);
    assert_eq!(rig.join("m1", &["a"]), (2, partitions("a", 0..1)), "it has its place still");
}

#[test]
fn static_member_gets_its_partitions_back() {
    let mut rig = Rig::with_topics(topics(&[("a", 4)]));
    rig.join_group(static_join_request("i1", "m1", &["a"]));
    rig.join_group(static_join_request("i2", "m2", &["a"]));
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..2))).expect("it gives two up");
    assert_eq!(rig.expect_heartbeat(heartbeat_request("m2", 2)).assignment, Some(partitions("a", 2..4)));

    let in_use = rig.heartbeat(static_join_request("i1", "m3", &["a"])).expect_err("the member exists");
    assert_eq!(in_use.code(), ErrorCode::InstanceInUse);
    assert_eq!(rig.leave_group("m1", Generation::STATIC_LEAVE_EPOCH), Ok(Response::Left));
    let response = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((response.epoch, response.assignment), (Generation(2), None), "no rebalance starts");
    let stale = rig.commit("m1", 2, vec![offset(partition("a", 0), 1)]).expect_err("it is away");
    assert_eq!(stale.code(), ErrorCode::StaleMemberEpoch);
    let joined = rig.join_group(static_join_request("i1", "m3", &["a"]));
    assert_eq!(joined, (2, partitions("a", 0..2)), "no new generation");
    assert_eq!(rig.rejection(heartbeat_request("m1", 2)), ErrorCode::UnknownMember, "it was replaced");

    assert_eq!(rig.leave_group("m3", Generation::STATIC_LEAVE_EPOCH), Ok(Response::Left));
    rig.wait(limits::GROUP_SESSION_DEFAULT / 2);
    rig.expect_heartbeat(heartbeat_request("m2", 2));
    rig.wait(limits::GROUP_SESSION_DEFAULT / 2);
    assert_eq!(rig.removed, ["m3 Silent"], "its session still ends");
    let response = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((response.epoch, response.assignment), (Generation(3), Some(partitions("a", 0..4))));
    rig.join("m4", &["a"]);
    let dynamic = rig.leave_group("m4", Generation::STATIC_LEAVE_EPOCH).expect_err("it has no instance id");
    assert_eq!(dynamic.code(), ErrorCode::InvalidRequest);
}

#[test]
fn a_silent_member_is_removed_after_its_session() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(Heartbeat { session: Some(Duration::from_secs(4)), ..join_request("m1", &["a"]) });
    rig.join("m2", &["a"]);
    assert_eq!(rig.coordinator().deadline(), Some(rig.now.time + Duration::from_secs(4)));
    rig.wait(Duration::from_millis(3999));
    assert_eq!(rig.removed.len(), 0);
    rig.wait(Duration::from_millis(1));
    assert_eq!(rig.removed, ["m1 Silent"]);
    let response = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((response.epoch, response.assignment), (Generation(3), Some(partitions("a", 0..2))));
    let gone = rig.commit("m1", 1, vec![offset(partition("a", 0), 1)]).expect_err("it is removed");
    assert_eq!(gone.code(), ErrorCode::UnknownMember);
}

/// When a rack fails, one generation per member would delay all other requests.
#[test]
fn members_that_time_out_together_are_removed_in_one_generation() {
    let mut rig = Rig::with_topics(topics(&[("a", 4)]));
    rig.join_group(Heartbeat { session: Some(Duration::from_secs(60)), ..join_request("m1", &["a"]) });
    for member in ["m2", "m3", "m4"] {
        rig.join(member, &["a"]);
    }
    let before = rig.log.len();
    rig.wait(limits::GROUP_SESSION_DEFAULT);
    assert_eq!(rig.removed, ["m2 Silent", "m3 Silent", "m4 Silent"]);
    assert_eq!(rig.log.len() - before, 3 * 3 + 2, "each goes, the group and one target change");
    assert_eq!(rig.expect_heartbeat(heartbeat_request("m1", 1)).epoch, Generation(5));
}

#[test]
fn member_that_does_not_revoke_is_removed_after_rebalance_timeout() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.join_group(Heartbeat { rebalance: Some(Duration::from_secs(15)), ..join_request("m1", &["a"]) });
    rig.join("m2", &["a"]);
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    for second in 1..15u64 {
        rig.wait(Duration::from_secs(1));
        rig.expect_heartbeat(heartbeat_request("m2", 2));
        let response = rig.expect_heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..2)));
        assert_eq!(response.revoke_within, Some(Duration::from_secs(15 - second)));
    }
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.removed, ["m1 Revoking"]);
    assert_eq!(rig.expect_heartbeat(heartbeat_request("m2", 2)).assignment, Some(partitions("a", 0..2)));
}

#[test]
fn created_grown_and_deleted_topics_start_generations() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    rig.join("m1", &["a", "b"]);
    rig.commit("m1", 1, vec![offset(partition("a", 0), 5)]).expect("it owns the partition");
    rig.handle(Input::Topics(topics(&[("a", 2), ("c", 1)])));
    let response = rig.expect_heartbeat(heartbeat_request("m1", 1));
    assert_eq!((response.epoch, response.assignment), (Generation(2), Some(partitions("a", 0..2))));
    rig.handle(Input::Topics(topics(&[("a", 2), ("b", 1), ("c", 7)])));
    let response = rig.expect_heartbeat(heartbeat_request("m1", 2));
    let both = &partitions("a", 0..2) | &partitions("b", 0..1);
    assert_eq!((response.epoch, response.assignment), (Generation(3), Some(both)));
    // A topic that the metadata lacks may still exist.
    rig.handle(Input::Topics(topics(&[("b", 1)])));
    let offsets = rig.offsets();
    assert_eq!(offsets, [(partition("a", 0), 5), (partition("a", 1), 0), (partition("b", 0), 0)].into());
    rig.handle(Input::Topics(topics(&[("a", 0), ("b", 1)])));
    assert_eq!(rig.offsets(), [(partition("b", 0), 0)].into(), "topic a is deleted");
    let response = rig.expect_heartbeat(heartbeat_request("m1", 3));
    assert_eq!((response.epoch, response.assignment), (Generation(3), Some(partitions("b", 0..1))));
    let epoch = rig.expect_heartbeat(heartbeat_owning("m1", 3, partitions("b", 0..1))).epoch;
    assert_eq!(epoch, Generation(4), "one generation for the topic that went");
}

#[test]
fn subscription_change_triggers_reassignment() {
    let mut rig = Rig::with_topics(topics(&[("a", 2), ("b", 2)]));
    rig.join("m1", &["a"]);
    let other = Heartbeat { topics: Some(vec!["b".into()]), ..heartbeat_request("m1", 1) };
    let revoking = rig.expect_heartbeat(other.clone());
    assert_eq!((revoking.epoch, revoking.assignment), (Generation(1), Some(partitions("a", []))));
    let again = rig.expect_heartbeat(Heartbeat { owned: Some(partitions("a", [])), ..other });
    assert_eq!((again.epoch, again.assignment), (Generation(2), Some(partitions("b", 0..2))));
    let ranged = Heartbeat { assignor: Some(Assignor::Range), ..join_request("m2", &["b"]) };
    rig.join_group(ranged);
    let group = rig.describe();
    assert_eq!(group.assignor, Assignor::Range, "the only preference");
}

#[test]
fn description_shows_waiting_and_revoking_members() {
    let mut rig = Rig::with_one_member();
    rig.join("m2", &["a"]);
    rig.wait(Duration::from_secs(2));
    let group = rig.describe();
    assert_eq!(group.members[0].state, MemberState::Behind);
    let waits = MemberState::Waiting { partitions: vec![(partition("a", 1), "m1".into())] };
    assert_eq!(group.members[1].state, waits);
    assert_eq!(group.rebalancing_for, Some(Duration::from_secs(2)));
    assert_eq!(group.members[1].silent_for, Some(Duration::from_secs(2)));
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.wait(Duration::from_secs(1));
    let group = rig.describe();
    let (partitions, revoking_for) = (partitions("a", 1..2), Some(Duration::from_secs(1)));
    assert_eq!(group.members[0].state, MemberState::Revoking { partitions, revoking_for });
    assert_eq!((group.summary.state, group.summary.members), (GroupState::Rebalancing, 2));
}

/// Member ids are not secret: descriptions of the group show them.
#[test]
fn requests_from_another_principal_are_rejected() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let by = |principal: &str, heartbeat| Heartbeat { principal: principal.into(), ..heartbeat };
    rig.join_group(by("ann", static_join_request("i1", "m1", &["a"])));
    for sent in [
        join_request("m1", &["a"]),
        heartbeat_request("m1", 1),
        heartbeat_owning("m1", 1, partitions("a", [])),
        heartbeat_request("m1", Generation::LEAVE_EPOCH.0),
        heartbeat_request("m1", Generation::STATIC_LEAVE_EPOCH.0),
    ] {
        let refused = rig.heartbeat(by("bob", sent)).expect_err("the member belongs to another principal");
        assert_eq!(refused.code(), ErrorCode::NotAuthorized);
    }
    let commit = |principal: &str| {
        let (member, principal) = ("m1".into(), principal.into());
        let sender = MemberRef { member, epoch: Generation(1), principal, instance: None };
        let offsets = vec![offset(partition("a", 0), 7)];
        Request::Commit(commit_request(GROUP, Some(sender), offsets))
    };
    let refused = rig.request(commit("bob")).expect_err("the member belongs to another principal");
    assert_eq!(refused.code(), ErrorCode::NotAuthorized);
    let taken = Response::Commit(vec![(partition("a", 0), CommitOutcome::Accepted)]);
    assert_eq!(rig.request(commit("ann")), Ok(taken), "nothing was committed before");
    assert_eq!(rig.expect_heartbeat(by("ann", heartbeat_request("m1", 1))).assignment, None);
    let paused =
        rig.request(Request::Heartbeat(by("ann", heartbeat_request("m1", Generation::STATIC_LEAVE_EPOCH.0))));
    assert_eq!(paused, Ok(Response::Left));
    assert_eq!(
        rig.rejection(by("bob", join_request("m1", &["a"]))),
        ErrorCode::NotAuthorized,
        "without the instance id"
    );
    let joined = rig.join_group(by("bob", static_join_request("i1", "m2", &["a"])));
    assert_eq!(joined, (1, partitions("a", 0..2)), "a static member may return as another principal");
}

/// Older releases stored members without a principal.
#[test]
fn member_without_stored_principal_adopts_the_next_one() {
    let mut rig = Rig::with_one_member();
    for (key, value) in &mut rig.log {
        let record = Record::decode(key, value.as_deref()).expect("written records decode");
        if let Record::Member { group, member, value: Some(about) } = record {
            let about = MemberRecord { principal: None, ..about };
            (*key, *value) = Record::Member { group, member, value: Some(about) }.encode();
        }
    }
    rig.become_leader();
    let by = |principal: &str| Heartbeat {
        principal: principal.into(),
        topics: Some(vec!["a".into()]),
        ..heartbeat_request("m1", 1)
    };
    rig.expect_heartbeat(by("ann"));
    assert_eq!(rig.heartbeat(by("bob")).expect_err("it is ann's").code(), ErrorCode::NotAuthorized);
}

#[test]
fn memory_of_all_groups_is_limited() {
    let settings = GroupSettings { bytes_max: 4096, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    let of = |group: &str, heartbeat| Heartbeat { group: group.into(), ..heartbeat };
    let count = (0..100)
        .take_while(|n| rig.heartbeat(of(&format!("g{n}"), join_request("m1", &["a"]))).is_ok())
        .count();
    assert!((4..20).contains(&count), "{count} groups fit");
    let full = rig.heartbeat(of("more", join_request("m1", &["a"]))).expect_err("the quota is exhausted");
    assert_eq!(full.code(), ErrorCode::LimitExceeded);
    rig.heartbeat(of("g0", join_request("m1", &["a"]))).expect("the member already exists");
    let wordy = "t".repeat(200);
    let more = Heartbeat { topics: Some(vec![wordy.as_str().into()]), ..heartbeat_request("m1", 1) };
    assert_eq!(rig.heartbeat(of("g0", more)).expect_err("its record grows").code(), ErrorCode::LimitExceeded);
    let commit = |metadata: &str| {
        let sender = Some(MemberRef { member: "m1".into(), epoch: Generation(1), ..MemberRef::default() });
        let offset = OffsetToCommit { metadata: metadata.into(), ..offset(partition("a", 0), 1) };
        Request::Commit(commit_request("g0", sender, vec![offset]))
    };
    let outcome = |outcome| Ok(Response::Commit(vec![(partition("a", 0), outcome)]));
    assert_eq!(rig.request(commit(&"x".repeat(400))), outcome(CommitOutcome::TooMany));
    rig.request(Request::Heartbeat(of("g1", heartbeat_request("m1", Generation::LEAVE_EPOCH.0))))
        .expect("it leaves");
    assert_eq!(rig.request(commit("")), outcome(CommitOutcome::Accepted), "the limit is no longer reached");
    assert_eq!(rig.request(commit("")), outcome(CommitOutcome::Accepted), "and it takes no more");
    rig.become_leader();
    let response = rig.request(commit(&"x".repeat(500)));
    assert_eq!(response, outcome(CommitOutcome::TooMany), "usage is recounted on load");
    assert_eq!(rig.request(commit(&"x".repeat(400))), outcome(CommitOutcome::Accepted));
    let evicted = rig.evicted.iter().map(|group| &**group).collect::<Vec<_>>();
    assert_eq!(evicted, ["g1"], "the empty group is evicted");
}

#[test]
fn heartbeats_beyond_limits_are_rejected() {
    let settings = GroupSettings { members_max: 2, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.join("m1", &["a"]);
    rig.join("m2", &["a"]);
    let full = rig.heartbeat(join_request("m3", &["a"])).expect_err("there are two");
    assert_eq!(full, CoordinatorError::TooMany { what: "members", given: 3, max: 2 });
    rig.join("m2", &["a"]);
    let names: Vec<String> = (0..=limits::GROUP_TOPICS_MAX).map(|number| format!("t{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(rig.rejection(join_request("m1", &names)), ErrorCode::LimitExceeded, "too many topics");
    let long =
        Heartbeat { group: "g".repeat(limits::GROUP_ID_BYTES_MAX + 1).into(), ..join_request("m1", &["a"]) };
    assert_eq!(rig.heartbeat(long).expect_err("too long").code(), ErrorCode::InvalidRequest);
    let long = "m".repeat(limits::GROUP_MEMBER_ID_BYTES_MAX + 1);
    let code = rig.heartbeat(join_request(&long, &["a"])).expect_err("too long").code();
    assert_eq!(code, ErrorCode::InvalidRequest);
    let code = rig.heartbeat(heartbeat_request("m1", -3)).expect_err("no epoch").code();
    assert_eq!(code, ErrorCode::InvalidRequest);
    let nothing = Heartbeat { topics: None, ..join_request("m1", &[]) };
    assert_eq!(rig.heartbeat(nothing).expect_err("no topics").code(), ErrorCode::InvalidRequest);
    assert_eq!(rig.rejection(join_request("m1", &[])), ErrorCode::InvalidRequest, "no topics");
    let (_, responses) = rig.send(commit("m9", 1, Vec::new()));
    assert_matches!(responses[..], [(_, Err(CoordinatorError::UnknownMember { .. }))]);
    let drawn =
        rig.heartbeat(Heartbeat { group: "other".into(), ..join_request("", &["a"]) }).expect("it joins");
    assert_eq!(drawn.member.len(), 32, "an id is drawn for who has none");
}

/// Names are printed on terminals.
#[test]
fn control_characters_in_names_are_rejected() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    let odd = || Some("two\nlines".into());
    let refusals = [
        ("a group's name", Heartbeat { group: "bell\u{7}".into(), ..join_request("m1", &["a"]) }),
        ("the member id", join_request("m\u{1b}[2J", &["a"])),
        ("the instance id", Heartbeat { instance: odd(), ..join_request("m1", &["a"]) }),
        ("the rack", Heartbeat { rack: odd(), ..join_request("m1", &["a"]) }),
        ("the client name", Heartbeat { client: "\0".into(), ..join_request("m1", &["a"]) }),
        ("the host", Heartbeat { host: "\r".into(), ..join_request("m1", &["a"]) }),
        ("the principal", Heartbeat { principal: "\t".into(), ..join_request("m1", &["a"]) }),
        ("the topic's name", join_request("m1", &["a\n"])),
    ];
    for (what, heartbeat) in refusals {
        let refused = rig.heartbeat(heartbeat).expect_err(what);
        assert_eq!(refused.code(), ErrorCode::InvalidRequest);
        let sentence = refused.to_string();
        assert!(sentence.starts_with(&format!("{what} has '\\")), "{sentence}");
        assert!(sentence.ends_with("; all characters are allowed but control characters"), "{sentence}");
    }
    let group = || std::sync::Arc::from("two\nlines");
    let offsets = vec![offset(partition("a", 0), 7)];
    let commit = commit_request(&group(), None, offsets.clone());
    let reset = ResetOffsets {
        group: group(),
        offsets,
        forget: Vec::new(),
        is_partial_undo: false,
        principal: "".into(),
    };
    for request in [Request::Commit(commit), Request::ResetOffsets(reset)] {
        assert_eq!(error_code(rig.request(request)), ErrorCode::InvalidRequest, "no group has the name");
    }
    assert_eq!(rig.coordinator().groups().ids().count(), 0, "no group was created");
    rig.join_group(Heartbeat { group: "caf\u{e9}: it's".into(), ..join_request("m1", &["a"]) });
}

#[test]
fn partitions_beyond_read_limits_stay_unassigned_until_a_member_joins() {
    let mut rig = Rig::with_topics(topics(&[("a", 10)]));
    let reads = |heartbeat, reads_max| Heartbeat { reads_max: Some(reads_max), ..heartbeat };
    let (epoch, assigned) = rig.join_group(reads(join_request("m1", &["a"]), 4));
    assert_eq!((assigned.len(), &rig.unassigned[..]), (4, &[6][..]));
    // The next coordinator learns the limit from a heartbeat, and keeps the assignment meanwhile.
    rig.become_leader();
    let response = rig.expect_heartbeat(reads(heartbeat_request("m1", epoch), 4));
    assert!(response.assignment.is_none_or(|now| now == assigned));
    assert_eq!(rig.unassigned.last(), Some(&6));
    let reported = rig.unassigned.len();
    rig.expect_heartbeat(reads(heartbeat_request("m1", response.epoch.0), 4));
    assert_eq!(rig.unassigned.len(), reported, "the notice is not repeated");
    let group = rig.describe();
    assert_eq!(group.unassigned.len(), 6);
    // A member that sends no limit has the default one.
    let (_, rest) = rig.join("m2", &["a"]);
    assert_eq!(rest.len(), 6);
}

/// A new coordinator that assumed the default limit would revoke partitions only to assign them again.
#[test]
fn members_with_high_read_limit_keep_partitions_after_failover() {
    let count = limits::GROUP_MEMBER_READS_DEFAULT + 100;
    let mut rig = Rig::with_topics(topics(&[("a", count as u32)]));
    let reads = |heartbeat| Heartbeat { reads_max: Some(2 * count as u32), ..heartbeat };
    let (epoch, assigned) = rig.join_group(reads(join_request("m1", &["a"])));
    assert_eq!(assigned.len(), count);
    rig.become_leader();
    rig.handle(Input::Topics(topics(&[("a", count as u32), ("b", 1)])));
    rig.wait(Duration::from_secs(1));
    let response = rig.expect_heartbeat(reads(heartbeat_request("m1", epoch)));
    assert_eq!(response.epoch.0, epoch, "no reassignment");
    assert!(response.assignment.is_none_or(|now| now == assigned));
}
