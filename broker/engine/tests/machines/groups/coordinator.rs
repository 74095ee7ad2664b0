//! The group coordinator on a log that is slow, fails, or has a new leader.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_engine::coordination::{Now, RequestId};
use quire_engine::group::coordinator::{Action, Coordinator, GroupMachine, Input};
use quire_engine::group::records;
use quire_engine::group::request::CommitOutcome;
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Heartbeat, Partitions, Request, Response,
};
use quire_engine::{SplitMix64, Time};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, limits};

use crate::groups::rig::{
    GROUP, Rig, commit, heartbeat_owning, heartbeat_request, offset, partition, partitions, topics,
};

#[test]
fn responses_wait_for_commit() {
    let mut rig = Rig::with_one_member();
    rig.join("m2", &["a"]);
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.holds_appends = true;
    let (given_up, at_once) = rig.send(Request::Heartbeat(heartbeat_owning("m1", 1, partitions("a", 0..1))));
    assert_eq!(at_once, []);
    // The member epoch has advanced, but that is not committed yet.
    let (stale, at_once) = rig.send(commit("m1", 1, vec![offset(partition("a", 0), 5)]));
    assert_eq!(at_once, [], "an error also depends on uncommitted state");
    let (taken, at_once) = rig.send(Request::Heartbeat(heartbeat_request("m2", 2)));
    assert_eq!(at_once, []);
    let (list, at_once) = rig.send(Request::List);
    assert_eq!(at_once, [], "and so does a read");
    let sizes: Vec<usize> = rig.held.iter().map(|(_, records)| records.len()).collect();
    assert_eq!(sizes, [1, 1], "each change is sent at once, up to the limit in flight");
    for expected in [&[(given_up, "Ok(Heartbeat")][..], &[(stale, "Err(Stale"), (taken, "Ok(Heartbeat")]] {
        let responses = rig.commit_next_append();
        assert_eq!(responses.len(), expected.len(), "{responses:?}");
        for ((responded, result), (id, begins)) in responses.into_iter().zip(expected) {
            assert!(responded == *id && format!("{result:?}").starts_with(begins), "{result:?}");
        }
    }
    assert_eq!(rig.held[0].1.len(), 0, "it makes sure that it still leads");
    let responses = rig.commit_next_append();
    assert_matches!(responses[..], [(id, Ok(Response::Groups(_)))] if id == list);
    let all = topics(&[("a", 2)]);
    assert_eq!(rig.replay_log(all), *rig.coordinator().groups());
}

#[test]
fn out_of_order_commit_waits_for_earlier_appends() {
    let mut rig = Rig::with_one_member();
    rig.holds_appends = true;
    let (one, _) = rig.send(commit("m1", 1, vec![offset(partition("a", 0), 9)]));
    let (two, _) = rig.send(commit("m1", 1, vec![offset(partition("a", 0), 10)]));
    let [first, second] = [rig.held[0].0, rig.held[1].0];
    assert_eq!(rig.handle(Input::Committed(second)), []);
    let responses = rig.handle(Input::Committed(first));
    assert_eq!(responses.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), [one, two]);
}

#[test]
fn queued_records_share_one_append() {
    let settings = GroupSettings { appends_max: 1, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.join("m1", &["a"]);
    rig.holds_appends = true;
    for at in 1..=10 {
        assert_eq!(rig.send(commit("m1", 1, vec![offset(partition("a", 0), at)])).1, []);
    }
    assert_eq!(rig.held.len(), 1);
    assert_eq!(rig.commit_next_append().len(), 1);
    assert_eq!(rig.held.len(), 1);
    assert_eq!(rig.commit_next_append().len(), 9, "in one");
    rig.holds_appends = false;
    assert_eq!(rig.offsets(), [(partition("a", 0), 10)].into());
}

#[test]
fn failed_append_discards_uncommitted_state() {
    let mut rig = Rig::with_one_member();
    rig.commit("m1", 1, vec![offset(partition("a", 0), 5)]).expect("it owns the partition");
    rig.holds_appends = true;
    let (write, _) = rig.send(commit("m1", 1, vec![offset(partition("a", 0), 9)]));
    let (read, _) = rig.send(Request::List);
    let serial = rig.held[0].0;
    let responses = rig.handle(Input::Failed(serial));
    assert_eq!(responses, [(write, Err(CoordinatorError::Unknown)), (read, Err(CoordinatorError::Loading))]);
    assert_eq!(rig.handle(Input::Committed(serial)), [], "it is not waited for any more");
    rig.holds_appends = false;
    assert_eq!(rig.offsets(), [(partition("a", 0), 5)].into());
    assert_eq!(rig.heartbeat(heartbeat_request("m1", 1)).expect("the member is there").epoch, Generation(1));
}

#[test]
fn follower_and_loading_coordinator_reject_requests() {
    let now = Now { time: Time::ZERO, wall: Timestamp(0), is_trusted: true };
    let (mut coordinator, mut random) =
        (Coordinator::new(GroupMachine::new(GroupSettings::default())), SplitMix64::new(1));
    let mut give = |input| {
        let mut actions = Vec::new();
        coordinator.handle(now, input, &mut random, &mut actions);
        actions
    };
    let list = || Input::Request { id: RequestId(1), request: Request::List };
    let refused = |why| [Action::Respond { id: RequestId(1), result: Err(why) }];
    assert_eq!(give(list()), refused(CoordinatorError::NotCoordinator));
    let [Action::Load(first)] = give(Input::BecameLeader(LeaderEpoch(3)))[..] else { panic!("it loads") };
    assert_eq!(give(list()), refused(CoordinatorError::Loading));
    assert_eq!(give(Input::BecameLeader(LeaderEpoch(3))), [], "that is known");
    let [Action::Load(second)] = give(Input::BecameLeader(LeaderEpoch(4)))[..] else {
        panic!("it loads again")
    };
    assert_eq!(give(Input::LoadEnd(first)), []);
    assert_eq!(give(list()), refused(CoordinatorError::Loading), "that was another load");
    assert_eq!(give(Input::LoadEnd(second)), []);
    assert_eq!(give(list()), refused(CoordinatorError::Loading), "it does not know the topics");
    assert_eq!(give(Input::Topics(topics(&[]))), []);
    let responded = [Action::Respond { id: RequestId(1), result: Ok(Response::Groups(Vec::new())) }];
    let [Action::Confirm { serial, leader_epoch }] = give(list())[..] else {
        panic!("it makes sure that it leads")
    };
    assert_eq!(leader_epoch, LeaderEpoch(4));
    assert_eq!(give(Input::Committed(serial)), responded);
    assert_eq!(give(Input::BecameLeader(LeaderEpoch(2))), [], "late");
    let [Action::Confirm { .. }] = give(list())[..] else { panic!("it makes sure each time") };
    assert_eq!(give(Input::BecameFollower), refused(CoordinatorError::NotCoordinator));
    assert_eq!(give(list()), refused(CoordinatorError::NotCoordinator));
    let [Action::Load(third)] = give(Input::BecameLeader(LeaderEpoch(5)))[..] else { panic!("it loads") };
    let mark = vec![(bytes::Bytes::from_static(records::NO_OP_KEY), None)];
    assert_eq!(give(Input::Loaded { load: third, records: mark }), [], "that is passed over");
    let records = vec![(bytes::Bytes::from_static(b"\x09"), None)];
    assert_eq!(give(Input::Loaded { load: third, records }), []);
    assert_eq!(give(Input::LoadEnd(third)), []);
    let [Action::Respond { result: Err(why), .. }] = &give(list())[..] else { panic!("there is a response") };
    assert_eq!(why.code(), ErrorCode::CorruptLog, "it does not decide on half a log");
    let [Action::Load(fourth)] = give(Input::BecameLeader(LeaderEpoch(6)))[..] else { panic!("it loads") };
    let error = records::DecodeError::Batch(Offset(7));
    assert_eq!(give(Input::Unreadable { load: third, at: Offset(7) }), [], "of another load");
    assert_eq!(give(Input::Unreadable { load: fourth, at: Offset(7) }), []);
    assert_eq!(give(Input::LoadEnd(fourth)), []);
    assert_eq!(give(list()), refused(CoordinatorError::Unreadable(error)));
}

/// Requests must neither wait forever nor cause a reload of the log.
#[test]
fn requests_are_rejected_while_isr_is_too_small() {
    let mut rig = Rig::with_one_member();
    rig.holds_appends = true;
    let (write, _) = rig.send(commit("m1", 1, vec![offset(partition("a", 0), 9)]));
    let (read, _) = rig.send(Request::List);
    let short = || CoordinatorError::NotAppended { code: ErrorCode::NotEnoughReplicas };
    let responses = rig.handle(Input::Replicas { are_enough: false });
    assert_eq!(responses, [(write, Err(CoordinatorError::Unknown)), (read, Err(short()))]);
    let held = rig.held.len();
    assert_eq!(rig.request(Request::Heartbeat(heartbeat_request("m1", 1))), Err(short()));
    assert_eq!(short().code(), ErrorCode::NotEnoughReplicas);
    assert!(short().code().is_retriable());
    rig.handle(Input::Topics(topics(&[("a", 2), ("b", 1)])));
    assert_eq!(rig.coordinator().deadline(), None, "no session expires meanwhile");
    rig.wait(10 * limits::GROUP_SESSION_DEFAULT);
    assert_eq!((rig.held.len(), rig.removed.len()), (held, 0), "and nothing is handed out");
    assert_eq!(rig.commit_next_append(), [], "the append in flight is still committed");
    rig.holds_appends = false;
    assert_eq!(rig.handle(Input::Replicas { are_enough: true }), []);
    rig.wait(limits::GROUP_SESSION_DEFAULT - Duration::from_millis(1));
    assert_eq!(rig.removed.len(), 0, "every member has a full session");
    assert_eq!(rig.expect_heartbeat(heartbeat_request("m1", 1)).epoch, Generation(1));
    assert_eq!(rig.offsets(), [(partition("a", 0), 9)].into());
    assert_eq!(rig.epoch, 1, "and nothing was read again");
}

#[test]
fn rejected_append_fails_requests_as_not_appended() {
    let settings = GroupSettings { appends_max: 4, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2)]));
    rig.join("m1", &["a"]);
    rig.holds_appends = true;
    let puts = [5, 6, 7].map(|at| rig.send(commit("m1", 1, vec![offset(partition("a", 0), at)])).0);
    let (read, _) = rig.send(Request::List);
    let refused = rig.held[1].0;
    let code = ErrorCode::DiskFull;
    let first = rig.held[0].0;
    assert_eq!(rig.handle(Input::Committed(first)).len(), 1);
    let not_made = || Err(CoordinatorError::NotAppended { code });
    let responses = rig.handle(Input::Rejected { serial: refused, code });
    assert_eq!(responses, [(puts[1], not_made()), (puts[2], not_made()), (read, not_made())]);
    assert_eq!(rig.coordinator().pending_responses(), 0);
}

#[test]
fn waiting_requests_are_limited() {
    let mut rig = Rig::with_topics(topics(&[("a", 2)]));
    rig.holds_appends = true;
    for _ in 0..limits::GROUP_REQUESTS_MAX {
        assert_eq!(rig.send(Request::List).1, []);
    }
    assert_eq!(rig.request(Request::List), Err(CoordinatorError::Busy));
    while !rig.held.is_empty() {
        rig.commit_next_append();
    }
    assert_eq!(rig.send(Request::List).1, [], "the limit is no longer reached");
}

#[test]
fn new_coordinator_gives_every_member_a_full_session() {
    let mut rig = Rig::with_one_member();
    rig.join("m2", &["a"]);
    rig.heartbeat(heartbeat_request("m1", 1)).expect("it must revoke");
    rig.wait(limits::GROUP_SESSION_DEFAULT - Duration::from_secs(1));
    rig.become_leader();
    rig.wait(limits::GROUP_SESSION_DEFAULT - Duration::from_secs(1));
    assert_eq!(rig.removed.len(), 0);
    let response = rig.expect_heartbeat(heartbeat_request("m1", 1));
    let left = limits::GROUP_REBALANCE_DEFAULT + Duration::from_secs(1) - limits::GROUP_SESSION_DEFAULT;
    assert_eq!((response.epoch, response.revoke_within), (Generation(1), Some(left)));
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.removed, ["m2 Silent"]);
}

#[test]
fn full_append_queue_rejects_requests_as_busy() {
    let settings = GroupSettings { appends_max: 1, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, topics(&[("a", 400)]));
    rig.join("m1", &["a"]);
    rig.holds_appends = true;
    let mut busy = 0;
    for round in 0..10 {
        let text = "x".repeat(limits::COMMIT_METADATA_BYTES_MAX);
        let wordy = |index| {
            let mut offset = offset(partition("a", index), round);
            offset.metadata = text.as_str().into();
            offset
        };
        let (_, responses) = rig.send(commit("m1", 1, (0..400).map(wordy).collect()));
        busy += responses.iter().filter(|(_, result)| *result == Err(CoordinatorError::Busy)).count();
    }
    assert_eq!(busy, 10 - 1 - limits::GROUP_QUEUED_APPENDS_MAX);
    let mut taken = 0;
    while !rig.held.is_empty() {
        taken += rig.commit_next_append().len();
    }
    assert_eq!(taken, 10 - busy);
    rig.holds_appends = false;
    let outcomes = rig.commit("m1", 1, vec![offset(partition("a", 0), 99)]);
    assert_eq!(outcomes, Ok(vec![CommitOutcome::Accepted]), "the limit is no longer reached");
    let described = rig.request(Request::Describe { group: GROUP.into() });
    assert_matches!(described, Ok(Response::Description(_)));
    rig.expect_heartbeat(Heartbeat { topics: Some(Vec::new()), ..heartbeat_request("m1", 1) });
}

#[test]
fn a_hundred_members_share_a_thousand_partitions() {
    let all = topics(&[("a", 1000)]);
    let mut rig = Rig::with_topics(all.clone());
    let started = Instant::now();
    let mut has: BTreeMap<String, (Generation, Partitions)> = BTreeMap::new();
    for number in 0..100 {
        let id = format!("m{number:02}");
        let (epoch, assignment) = rig.join(&id, &["a"]);
        has.insert(id, (Generation(epoch), assignment));
    }
    let joined = started.elapsed();
    let mut rounds = 0;
    while !rig.coordinator().groups().is_stable(GROUP) {
        rounds += 1;
        assert!(rounds < 10, "it settles");
        for (id, (epoch, owned)) in &mut has {
            let response = rig.expect_heartbeat(heartbeat_owning(id, epoch.0, owned.clone()));
            *epoch = response.epoch;
            *owned = response.assignment.unwrap_or(std::mem::take(owned));
        }
    }
    println!(
        "100 members joined in {joined:?}, {rounds} rounds of heartbeats in {:?}",
        started.elapsed() - joined
    );
    assert!(has.values().all(|(_, owned)| owned.len() == 10));
    assert_eq!(rig.replay_log(all), *rig.coordinator().groups());
}
