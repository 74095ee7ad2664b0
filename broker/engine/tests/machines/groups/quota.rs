//! Per-user quotas for groups.

use std::time::Duration;

use quire_engine::coordination::note;
use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
use quire_engine::group::records::MemberProtocol;
use quire_engine::group::request::{Commit, CommitOutcome, OffsetToCommit};
use quire_engine::group::{CoordinatorError, GroupSettings, Heartbeat, Request, Response};
use quire_protocol::{ErrorCode, limits};

use super::rig::{Rig, compact_log, join_request, offset, partition, topics};

const USER_QUOTA_BYTES: usize = 64 * 1024;

fn rig_with_quota() -> Rig {
    let settings = GroupSettings { bytes_max: USER_QUOTA_BYTES, ..GroupSettings::default() };
    Rig::with_settings(settings, topics(&[("a", 64)]))
}

/// Commits an offset with `text_len` bytes of metadata, a second after the last request.
fn commit(rig: &mut Rig, user: &str, group: &str, index: u32, text_len: usize) -> CommitOutcome {
    rig.wait(Duration::from_secs(1));
    let offsets =
        vec![OffsetToCommit { metadata: "x".repeat(text_len).into(), ..offset(partition("a", index), 1) }];
    let commit =
        Commit { group: group.into(), sender: None, offsets, may_rewind: true, principal: user.into() };
    match rig.request(Request::Commit(commit)) {
        Ok(Response::Commit(outcomes)) => outcomes[0].1,
        other => panic!("{other:?}"),
    }
}

fn exceed_user_quota(rig: &mut Rig, user: &str) -> Vec<CommitOutcome> {
    let first = rig.log.len();
    (first..first + 2 * USER_QUOTA_BYTES / 2000)
        .map(|number| commit(rig, user, &format!("{user}-{number}"), 0, 2000))
        .collect()
}

fn has_group(rig: &Rig, group: &str) -> bool {
    rig.coordinator().groups().ids().any(|id| **id == *group)
}

/// A user that may only join groups `tmp-*` must not be able to evict another user's offsets.
#[test]
fn a_user_evicts_only_its_own_groups_also_under_another_coordinator() {
    let mut rig = rig_with_quota();
    commit(&mut rig, "billing", "invoices", 0, 0);
    for _ in 0..3 {
        assert!(exceed_user_quota(&mut rig, "tmp").iter().all(|outcome| *outcome == CommitOutcome::Accepted));
        rig.log = compact_log(&rig.log);
        rig.become_leader();
    }
    assert!(has_group(&rig, "invoices") && rig.evicted.iter().all(|group| group.starts_with("tmp-")));
    let kept = rig.coordinator().groups().ids().count();
    assert!(kept <= 1 + USER_QUOTA_BYTES / 2000, "a failover does not reset the quota: {kept} groups");
}

#[test]
fn groups_of_older_releases_are_evicted_by_no_user_and_get_an_owner_when_they_are_used() {
    let mut rig = rig_with_quota();
    commit(&mut rig, "billing", "invoices", 0, 0);
    commit(&mut rig, "tmp", "tmp-old", 0, 0);
    for value in rig.log.iter_mut().filter_map(|(_, value)| value.as_mut()) {
        *value = note::split_note(value).0.to_vec().into();
    }
    rig.become_leader();
    exceed_user_quota(&mut rig, "tmp");
    assert!(has_group(&rig, "invoices") && has_group(&rig, "tmp-old"));
    commit(&mut rig, "tmp", "tmp-old", 0, 0);
    exceed_user_quota(&mut rig, "tmp");
    assert!(has_group(&rig, "invoices") && !has_group(&rig, "tmp-old"));
}

#[test]
fn a_user_that_fills_a_group_of_another_user_evicts_nothing() {
    let mut rig = rig_with_quota();
    (0..10).for_each(|index| _ = commit(&mut rig, "billing", "invoices", index, 2000));
    commit(&mut rig, "billing", "shared", 0, 0);
    let outcomes: Vec<_> = (0..64).map(|index| commit(&mut rig, "tmp", "shared", index, 2000)).collect();
    assert_eq!((outcomes[20], outcomes[21]), (CommitOutcome::Accepted, CommitOutcome::TooMany));
    assert!(rig.evicted.is_empty());
}

#[test]
fn members_of_one_user_do_not_stop_another_user_from_starting_a_group() {
    let mut rig = rig_with_quota();
    let of = |user: &str, number: usize| Heartbeat {
        group: format!("{user}-{number}").into(),
        principal: user.into(),
        ..join_request("m1", &["none"])
    };
    let refusal =
        (0..1000).find_map(|number| rig.heartbeat(of("tmp", number)).err()).expect("its quota is limited");
    assert_eq!(refusal.code(), ErrorCode::LimitExceeded);
    rig.become_leader();
    assert!(rig.heartbeat(of("tmp", 1000)).is_err());
    rig.heartbeat(of("billing", 0)).expect("it has its own quota");
}

#[test]
fn total_quota_keeps_a_reserve_for_small_users() {
    let mut rig = rig_with_quota();
    exceed_user_quota(&mut rig, "first");
    exceed_user_quota(&mut rig, "second");
    rig.evicted.clear();
    assert_eq!(exceed_user_quota(&mut rig, "third").last(), Some(&CommitOutcome::TooMany));
    assert!(rig.evicted.is_empty());
    let small: Vec<_> = (0..1000)
        .map(|user| commit(&mut rig, &format!("user-{user}"), &format!("g{user}"), 0, 500))
        .collect();
    assert_eq!((small[50], small[999]), (CommitOutcome::Accepted, CommitOutcome::TooMany));
}

#[test]
fn member_ids_with_long_sessions_do_not_displace_those_of_other_clients() {
    let mut rig = rig_with_quota();
    let request = |member: &str, session| {
        Request::Classic(ClassicRequest::Join(JoinGroup {
            group: "g".into(),
            member: member.into(),
            session,
            rebalance: session,
            protocol_type: "consumer".into(),
            protocols: vec![MemberProtocol { name: "range".into(), metadata: Default::default() }],
            needs_id: true,
            ..JoinGroup::default()
        }))
    };
    let mut id = |session| match rig.request(request("", session)) {
        Err(CoordinatorError::MemberIdRequired { member }) => member,
        other => panic!("{other:?}"),
    };
    (0..limits::GROUP_PENDING_MEMBER_IDS_MAX).for_each(|_| drop(id(limits::GROUP_SESSION_MAX)));
    let first = id(limits::GROUP_SESSION_DEFAULT);
    id(limits::GROUP_SESSION_DEFAULT);
    let (_, responses) = rig.send(request(&first, limits::GROUP_SESSION_DEFAULT));
    assert_eq!(responses, [], "it waits for the first generation");
}
