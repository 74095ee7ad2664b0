//! The members and the stored states of share groups.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
use quire_engine::group::coordinator::Input;
use quire_engine::group::description::GroupState;
use quire_engine::group::records::MemberKind;
use quire_engine::group::{
    CoordinatorError, GroupSettings, Heartbeat, Partitions, Request, Response, ShareRequest, ShareResponse,
    ShareToken,
};
use quire_engine::share::{RecordState, RunDetails, ShareState, StateRun};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};

use crate::groups::rig::{
    GROUP, Rig, commit_request, compact_log, error_code, heartbeat_request, join_request, offset, partition,
    partitions, reset_request, test_topic_id, topics,
};

type Outcome = Result<ShareResponse, CoordinatorError>;

fn share(heartbeat: Heartbeat) -> Heartbeat {
    Heartbeat { kind: MemberKind::Share, ..heartbeat }
}

fn with_worker(settings: GroupSettings) -> Rig {
    let mut rig = Rig::with_settings(settings, topics(&[("a", 2), ("b", 1)]));
    assert_eq!(rig.join_group(share(join_request("m", &["a"]))), (1, partitions("a", 0..2)));
    rig
}

fn leave(rig: &mut Rig) {
    assert_eq!(rig.request(Request::Heartbeat(share(heartbeat_request("m", -1)))), Ok(Response::Left));
}

fn send(rig: &mut Rig, request: ShareRequest) -> Outcome {
    let Response::Share(response) = rig.request(Request::Share(request))? else { panic!("another response") };
    Ok(response)
}

fn try_load(rig: &mut Rig, epoch: u32, initial: Option<Offset>) -> Outcome {
    send(
        rig,
        ShareRequest::Load {
            group: GROUP.into(),
            partition: partition("a", 0),
            leader_epoch: LeaderEpoch(epoch),
            initial,
            tombstones_to: Offset::ZERO,
        },
    )
}

/// Loads a partition that starts at offset 5.
fn load(rig: &mut Rig, epoch: u32) -> (ShareState, ShareToken) {
    match try_load(rig, epoch, Some(Offset(5))) {
        Ok(ShareResponse::Loaded { state, token, .. }) => (state, token),
        other => panic!("{other:?}"),
    }
}

fn write(rig: &mut Rig, token: ShareToken, sequence: u64, state: ShareState) -> Outcome {
    write_giving_up(rig, token, sequence, state, 0)
}

fn write_giving_up(
    rig: &mut Rig,
    token: ShareToken,
    sequence: u64,
    state: ShareState,
    given_up: u64,
) -> Outcome {
    let partition = partition("a", 0);
    send(
        rig,
        ShareRequest::Write {
            group: GROUP.into(),
            partition,
            token,
            sequence,
            state,
            given_up,
            deleted: None,
            tombstones_to: Offset::ZERO,
        },
    )
}

fn is_valid(rig: &mut Rig, token: ShareToken) -> bool {
    send(rig, ShareRequest::Check { group: GROUP.into(), partition: partition("a", 0), token })
        == Ok(ShareResponse::Done)
}

fn reset(rig: &mut Rig, group: &str, start: u64) -> Outcome {
    reset_in_epoch(rig, group, start, None)
}

fn reset_in_epoch(rig: &mut Rig, group: &str, start: u64, epoch: Option<u32>) -> Outcome {
    let starts = vec![(partition("a", 0), Offset(start))];
    let epochs = epoch.iter().map(|epoch| (partition("a", 0), LeaderEpoch(*epoch))).collect();
    send(
        rig,
        ShareRequest::Reset {
            group: group.into(),
            starts,
            epochs,
            forget: Vec::new(),
            is_partial_undo: false,
            principal: "".into(),
        },
    )
}

fn starts(rig: &mut Rig) -> Vec<(TopicPartition, u64)> {
    rig.describe().shares.iter().map(|(id, share)| (*id, share.state.start.0)).collect()
}

/// Returns a state in which every second record is finished.
fn state(start: u64, runs: u64) -> ShareState {
    let run =
        |at| StateRun { first: Offset(at), end: Offset(at + 1), state: RecordState::Finished, deliveries: 0 };
    ShareState {
        runs: (0..runs).map(|index| run(start + 1 + 2 * index)).collect(),
        ..ShareState::at(Offset(start))
    }
}

fn assignments(rig: &mut Rig) -> BTreeMap<String, Partitions> {
    rig.describe().members.into_iter().map(|it| (it.member.to_string(), it.assigned)).collect()
}

fn member_counts(assignments: &BTreeMap<String, Partitions>) -> BTreeMap<TopicPartition, usize> {
    let mut counts = BTreeMap::new();
    assignments.values().flatten().for_each(|partition| *counts.entry(*partition).or_default() += 1);
    counts
}

/// A Java worker that had all partitions fetched from every broker at once, and held jobs until their locks expired.
#[test]
fn partitions_are_spread_as_members_join_and_leave() {
    for count in [1, 2, 3, 5, 12] {
        let mut rig = Rig::with_topics(topics(&[("a", count), ("b", 1)]));
        let count = count as usize + 1;
        let joins = (0..15).map(|number| join_request(&format!("m{number}"), &["a", "b"]));
        let leaves = (1..15).map(|number| heartbeat_request(&format!("m{}", number * 7 % 15), -1));
        for request in joins.chain(leaves) {
            rig.request(Request::Heartbeat(share(request))).expect("a valid heartbeat");
            let assigned = assignments(&mut rig);
            let sharing = assigned.len().div_ceil(count);
            assert_eq!(Vec::from_iter(member_counts(&assigned).into_values()), vec![sharing; count]);
            let loads = 1..=(sharing * count).div_ceil(assigned.len()) + usize::from(sharing > 1);
            assert!(assigned.values().all(|it| loads.contains(&it.len())), "{assigned:?}");
        }
    }
}

#[test]
fn each_topic_is_spread_as_members_join_and_leave() {
    for counts in [[6, 6, 6], [7, 2, 5], [1, 12, 3]] {
        let counts = Vec::from_iter(["a", "b", "c"].into_iter().zip(counts));
        let mut rig = Rig::with_topics(topics(&counts));
        let joins = (0..9).map(|number| join_request(&format!("m{number}"), &["a", "b", "c"]));
        let leaves = (1..9).map(|number| heartbeat_request(&format!("m{}", number * 4 % 9), -1));
        for request in joins.chain(leaves) {
            rig.request(Request::Heartbeat(share(request))).expect("a valid heartbeat");
            let assigned = assignments(&mut rig);
            for (name, count) in &counts {
                let even = *count as usize / assigned.len()..=(*count as usize).div_ceil(assigned.len());
                let of_topic =
                    |has: &Partitions| has.iter().filter(|it| it.topic == test_topic_id(name)).count();
                assert!(assigned.values().all(|has| even.contains(&of_topic(has))), "{name}: {assigned:?}");
            }
            let loads = || assigned.values().map(Partitions::len);
            assert!(loads().max() <= loads().min().map(|fewest| fewest + 1), "{assigned:?}");
        }
    }
}

#[test]
fn a_join_moves_only_the_new_members_partitions_and_a_failover_moves_none() {
    let mut rig = Rig::with_topics(topics(&[("a", 12)]));
    rig.join_group(share(join_request("m9", &["a"])));
    for number in 0..9 {
        let before = assignments(&mut rig);
        let (_, taken) = rig.join_group(share(join_request(&format!("m{number}"), &["a"])));
        let after = assignments(&mut rig);
        assert_eq!(taken.len(), 12 / after.len());
        assert!(before.iter().all(|(member, had)| after[member] == had - &taken));
        rig.become_leader();
        assert_eq!(assignments(&mut rig), after);
    }
}

#[test]
fn with_different_subscriptions_no_member_is_idle_and_no_partition_is_left() {
    let mut rig = Rig::with_topics(topics(&[("a", 1), ("b", 20), ("c", 2)]));
    let subscriptions: [&[&str]; 4] = [&["a"], &["a", "b", "c"], &["b"], &["a", "c"]];
    for (number, names) in subscriptions.repeat(5).into_iter().enumerate() {
        rig.join_group(share(join_request(&format!("m{number}"), names)));
        for member in rig.describe().members {
            let ids = Vec::from_iter(member.record.topics.iter().map(|name| test_topic_id(name)));
            assert!(!member.assigned.is_empty() && member.assigned.iter().all(|it| ids.contains(&it.topic)));
        }
        assert_eq!(member_counts(&assignments(&mut rig)).len(), if number == 0 { 1 } else { 23 });
    }
}

#[test]
fn skipped_and_given_up_records_are_remembered_until_a_reset() {
    let remembered = |rig: &mut Rig| {
        let stored = rig.describe().shares.remove(0).1;
        (stored.initial, stored.given_up.map(|it| it.records))
    };
    let mut rig = with_worker(GroupSettings::default());
    for epoch in [1, 2] {
        let (_, token) = load(&mut rig, epoch);
        // The leader repeats its write.
        for _ in 0..2 {
            assert_eq!(write_giving_up(&mut rig, token, 1, state(9, 0), 3), Ok(ShareResponse::Done));
        }
        rig.log = compact_log(&rig.log);
        rig.become_leader();
    }
    assert_eq!(remembered(&mut rig), (Some(Offset(5)), Some(6)));
    let metrics = rig.coordinator().groups().committed_offsets(9).remove(0);
    assert_eq!(metrics.given_up[&test_topic_id("a")].map(|it| it.records), Some(6));
    leave(&mut rig);
    assert_eq!(reset(&mut rig, GROUP, 0), Ok(ShareResponse::Done));
    assert_eq!(remembered(&mut rig), (None, None));
}

#[test]
fn a_member_gets_its_assignment_in_each_generation() {
    let mut rig = with_worker(GroupSettings::default());
    let beat = |rig: &mut Rig, epoch| {
        let response = rig.expect_heartbeat(share(heartbeat_request("m", epoch)));
        (response.epoch.0, response.assignment)
    };
    assert_eq!(beat(&mut rig, 1), (1, None));
    let (epoch, both) = rig.join_group(share(join_request("n", &["a", "b", "missing"])));
    assert_eq!(epoch, 2);
    assert!(both.contains(&partition("b", 0)));
    let group = rig.describe();
    assert_eq!(
        (group.protocol_name(), group.summary.state, &group.members[1].assigned),
        ("share", GroupState::Stable, &both)
    );
    assert!(group.unassigned.is_empty());
    rig.handle(Input::Topics(topics(&[("a", 3), ("b", 1)])));
    let grown = assignments(&mut rig).remove("m");
    assert_eq!(member_counts(&assignments(&mut rig)).len(), 4);
    assert_eq!(beat(&mut rig, 2), (3, grown.clone()));
    // The response was lost, and the coordinator changes.
    rig.become_leader();
    assert_eq!(beat(&mut rig, 2), (4, grown));
    assert_eq!(rig.rejection(share(heartbeat_request("m", 5))), ErrorCode::FencedMemberEpoch);
    assert_eq!(rig.rejection(share(heartbeat_request("x", 4))), ErrorCode::UnknownMember);
    for epoch in [-1, 0, 4] {
        let foreign = Heartbeat {
            principal: "other".into(),
            topics: Some(vec!["a".into()]),
            ..heartbeat_request("m", epoch)
        };
        assert_eq!(rig.rejection(share(foreign)), ErrorCode::NotAuthorized);
    }
}

#[test]
fn changed_timing_applies_at_the_next_heartbeat() {
    for kind in [MemberKind::Share, MemberKind::Consumer] {
        let mut rig = Rig::with_topics(topics(&[("a", 1)]));
        rig.join_group(Heartbeat { kind, ..join_request("m", &["a"]) });
        let [session, interval] = [90, 40].map(|seconds| Some(Duration::from_secs(seconds)));
        let response =
            rig.expect_heartbeat(Heartbeat { kind, session, interval, ..heartbeat_request("m", 1) });
        assert_eq!(Some(response.interval), interval);
        rig.wait(Duration::from_secs(89));
        assert!(rig.removed.is_empty());
        rig.wait(Duration::from_secs(1));
        assert_eq!(rig.removed, ["m Silent"]);
    }
}

#[test]
fn only_the_latest_load_can_write() {
    let mut rig = with_worker(GroupSettings::default());
    assert_eq!(try_load(&mut rig, 2, None), Ok(ShareResponse::NoState));
    let (initial, first) = load(&mut rig, 2);
    assert_eq!(initial, state(5, 0));
    assert_eq!(write(&mut rig, first, 1, state(6, 0)), Ok(ShareResponse::Done));
    for _ in 0..2 {
        assert_eq!(write(&mut rig, first, 2, state(7, 3)), Ok(ShareResponse::Done));
        rig.log = compact_log(&rig.log);
        rig.become_leader();
    }
    assert_eq!(write(&mut rig, first, 1, state(6, 0)), Ok(ShareResponse::Fenced));
    assert_eq!(try_load(&mut rig, 1, None), Ok(ShareResponse::Fenced));
    assert!(is_valid(&mut rig, first));
    let (stored, second) = load(&mut rig, 2);
    assert_eq!(stored, state(7, 3));
    assert_eq!(write(&mut rig, first, 3, state(9, 0)), Ok(ShareResponse::Fenced));
    assert_eq!(write(&mut rig, second, 1, state(9, 2)), Ok(ShareResponse::Done));
    let metrics = rig.coordinator().groups().committed_offsets(9).remove(0);
    assert_eq!(
        (metrics.offsets, metrics.shares),
        (vec![(partition("a", 0), Offset(9))], [(partition("a", 0), state(9, 2))].into())
    );
}

/// A leader may stop after its load, before it has stored that the log lost records. The next one must still find that out.
#[test]
fn a_state_keeps_the_leader_epoch_of_its_last_write() {
    let written_in = |rig: &mut Rig, epoch| match try_load(rig, epoch, None) {
        Ok(ShareResponse::Loaded { written_in, .. }) => written_in.map(|epoch| epoch.0),
        other => panic!("{other:?}"),
    };
    let mut rig = with_worker(GroupSettings::default());
    load(&mut rig, 1);
    assert_eq!([2, 3].map(|epoch| written_in(&mut rig, epoch)), [Some(1); 2]);
    let (_, token) = load(&mut rig, 4);
    assert_eq!(write(&mut rig, token, 1, state(6, 0)), Ok(ShareResponse::Done));
    rig.become_leader();
    assert_eq!(written_in(&mut rig, 5), Some(4));
    leave(&mut rig);
    assert_eq!(reset(&mut rig, GROUP, 9), Ok(ShareResponse::Done));
    assert_eq!([6, 7].map(|epoch| written_in(&mut rig, epoch)), [None, Some(6)]);
    assert_eq!(reset_in_epoch(&mut rig, GROUP, 9, Some(7)), Ok(ShareResponse::Done));
    assert_eq!(written_in(&mut rig, 8), Some(7));
}

#[test]
fn resets_and_deletions_need_an_empty_group_and_fence_the_leader() {
    let mut rig = with_worker(GroupSettings::default());
    let deletion = |topics: &[&str], allows_members| {
        let topics = topics.iter().map(|name| test_topic_id(name)).collect();
        ShareRequest::DeleteOffsets { group: GROUP.into(), topics, allows_members }
    };
    let delete = deletion(&["a", "b"], false);
    assert_eq!(error_code(send(&mut rig, deletion(&["a"], true))), ErrorCode::GroupNotEmpty);
    assert_eq!(error_code(send(&mut rig, deletion(&["b"], false))), ErrorCode::GroupNotEmpty);
    assert!(send(&mut rig, deletion(&["b"], true)).is_ok(), "no member subscribes to the topic");
    let (_, first) = load(&mut rig, 1);
    assert_eq!(error_code(reset(&mut rig, GROUP, 2)), ErrorCode::GroupNotEmpty);
    assert_eq!(error_code(send(&mut rig, delete.clone())), ErrorCode::GroupNotEmpty);
    leave(&mut rig);
    assert_eq!(error_code(reset(&mut rig, GROUP, u64::MAX)), ErrorCode::InvalidRequest);
    assert_eq!(reset(&mut rig, GROUP, 2), Ok(ShareResponse::Done));
    assert!(!is_valid(&mut rig, first));
    assert_eq!(load(&mut rig, 1).0, state(2, 0));
    assert_eq!(rig.request(Request::DeleteGroup { group: GROUP.into() }), Ok(Response::Done));
    assert!(compact_log(&rig.log).is_empty());
    assert_eq!(error_code(try_load(&mut rig, 1, None)), ErrorCode::UnknownGroup);
    assert_eq!(reset(&mut rig, GROUP, 3), Ok(ShareResponse::Done));
    let (_, last) = load(&mut rig, 1);
    assert!(!is_valid(&mut rig, first));
    assert_eq!(send(&mut rig, delete), Ok(ShareResponse::Deleted([test_topic_id("a")].into())));
    assert!(!is_valid(&mut rig, last));
    assert_eq!(error_code(try_load(&mut rig, 1, Some(Offset(9)))), ErrorCode::UnknownPartition);
}

#[test]
fn a_group_keeps_its_type() {
    let wrong = |is_share| Some(CoordinatorError::WrongType { group: GROUP.into(), is_share });
    let mut rig = with_worker(GroupSettings::default());
    leave(&mut rig);
    let offsets = vec![offset(partition("a", 0), 1)];
    for request in [
        Request::Heartbeat(join_request("n", &["a"])),
        Request::Commit(commit_request(GROUP, None, offsets.clone())),
        Request::ResetOffsets(reset_request(GROUP, offsets)),
    ] {
        assert_eq!(rig.request(request).err(), wrong(true));
    }
    let join = ClassicRequest::Join(JoinGroup { group: GROUP.into(), ..JoinGroup::default() });
    assert_eq!(
        rig.request(Request::Classic(join)),
        Err(CoordinatorError::OtherProtocol { group: GROUP.into(), have: "share".into() })
    );
    let mut rig = Rig::with_one_member();
    assert_eq!(rig.heartbeat(share(join_request("m", &["a"]))).err(), wrong(false));
    assert_eq!(try_load(&mut rig, 1, Some(Offset(0))).err(), wrong(false));
    assert_eq!(reset(&mut rig, GROUP, 0).err(), wrong(false));
}

#[test]
fn an_idle_queue_keeps_its_place_as_long_as_its_topic() {
    let year = Duration::from_secs(365 * 24 * 3600);
    let mut rig = with_worker(GroupSettings {
        offsets_retention: Some(Duration::from_secs(60)),
        ..GroupSettings::default()
    });
    load(&mut rig, 1);
    leave(&mut rig);
    rig.wait(year);
    rig.handle(Input::Topics(topics(&[("a", 3), ("b", 2)])));
    assert_eq!(starts(&mut rig), [(partition("a", 0), 5), (partition("a", 2), 0)]);
    rig.handle(Input::Topics(topics(&[("a", 0)])));
    assert_eq!(starts(&mut rig), []);
    rig.wait(year);
    assert!(compact_log(&rig.log).is_empty());
}

#[test]
fn the_quota_refuses_growth_but_evicts_no_state_and_admits_ordinary_writes() {
    let mut rig = with_worker(GroupSettings { bytes_max: 4096, ..GroupSettings::default() });
    let (_, token) = load(&mut rig, 1);
    assert_eq!(error_code(write(&mut rig, token, 1, state(5, 100))), ErrorCode::LimitExceeded);
    let refusal = (0..20).find_map(|index| reset(&mut rig, &format!("other-{index}"), 0).err());
    assert_eq!((refusal.map(|it| it.code()), rig.evicted.len()), (Some(ErrorCode::LimitExceeded), 0));
    assert_eq!(write(&mut rig, token, 1, state(6, 16)), Ok(ShareResponse::Done));
}

#[test]
fn start_offsets_are_fixed_once_and_only_for_subscribed_partitions() {
    let mut rig = with_worker(GroupSettings::default());
    load(&mut rig, 1);
    let asked =
        [("a", 0), ("a", 1), ("b", 0)].map(|(topic, index)| (partition(topic, index), Offset(9))).into();
    let start = ShareRequest::Start { group: GROUP.into(), starts: asked, epochs: BTreeMap::new() };
    assert_eq!(send(&mut rig, start), Ok(ShareResponse::Done));
    assert_eq!(starts(&mut rig), [(partition("a", 0), 5), (partition("a", 1), 9)]);
}

#[test]
fn stored_wait_counts_from_its_write_also_at_the_next_coordinator() {
    let mut rig = with_worker(GroupSettings::default());
    let (_, token) = load(&mut rig, 1);
    let run = StateRun { first: Offset(5), end: Offset(6), state: RecordState::Available, deliveries: 2 };
    let waiting = |seconds| {
        let details = RunDetails { run: 0, lost: 1, wait: Duration::from_secs(seconds), error: None };
        ShareState { start: Offset(5), runs: vec![run], details: vec![details] }
    };

    // The second write only renews the wait, which is no progress.
    let first_written_at = rig.now.wall;
    for sequence in [1, 2] {
        assert_eq!(write(&mut rig, token, sequence, waiting(30)), Ok(ShareResponse::Done));
        rig.now.wall.0 += 10_000;
    }
    assert_eq!(rig.describe().shares[0].1.written_at, first_written_at);

    rig.become_leader();
    assert_eq!(load(&mut rig, 2).0, waiting(20));
}
