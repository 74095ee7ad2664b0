//! The kind, description and limits of classic groups.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
use quire_engine::group::classic::subscription;
use quire_engine::group::description::GroupState;
use quire_engine::group::records::{Phase, Protocol};
use quire_engine::group::{CoordinatorError, Generation, GroupSettings, Request, Response};
use quire_protocol::{ErrorCode, limits};

use super::rig::{
    ClassicRig, assignment, consumer_join, leaving_member, member_ref, protocols, stable_group, sync_group,
};
use crate::groups::rig::{
    error_code, heartbeat_request, join_request, offset, partition, partitions, topics,
};

#[test]
fn an_empty_group_changes_its_protocol_and_keeps_its_offsets() {
    let (mut classic, members, generation) = stable_group(1);
    let at = vec![offset(partition("a", 0), 5)];
    classic.commit(Some(member_ref(&members[0], generation)), at).expect("it is a member");
    let native = classic.rig.heartbeat(join_request("m1", &["a"])).expect_err("the assignment is opaque");
    assert_eq!(native.code(), ErrorCode::NotPossible);
    classic.leave(vec![leaving_member(&members[0])]);
    let (epoch, has) = classic.rig.join("m1", &["a"]);
    assert_eq!((epoch, has), (generation + 1, partitions("a", 0..2)), "generations go on");
    let refused = classic
        .request(ClassicRequest::Join(JoinGroup { protocol_type: "connect".into(), ..consumer_join("c1") }))
        .expect_err("the group has a native member");
    assert_matches!(refused, CoordinatorError::OtherProtocol { .. });
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 5)].into());
    classic.rig.try_heartbeat(heartbeat_request("m1", -1));
    assert_eq!(classic.join_now(consumer_join("c1")).generation.0, generation + 3);
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 5)].into());
}

#[test]
fn description_shows_subscriptions_and_assignments() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2), ("b", 1)]));
    let member = classic.join_now(consumer_join("c0")).member;
    let group = classic.rig.describe();
    assert_eq!(group.summary.state, GroupState::Rebalancing);
    let own = assignment(&[("a", &[0, 1]), ("gone", &[0])]);
    classic.send(ClassicRequest::Sync(sync_group(&member, 1, vec![(member.clone(), own.clone())])));
    classic.wait(Duration::from_secs(2));
    let group = classic.rig.describe();
    let Protocol::Classic(protocol) = &group.summary.protocol else { panic!("it is a classic group") };
    assert_eq!(
        (&*protocol.protocol_type, &*protocol.protocol, protocol.phase),
        ("consumer", "range", Phase::Stable)
    );
    assert_eq!((group.summary.state, group.summary.members), (GroupState::Stable, 1));
    assert_eq!(group.summary.topics, ["a".into()].into());
    let described = &group.members[0];
    assert_eq!((&described.assigned, described.epoch), (&partitions("a", 0..2), Generation(1)));
    assert_eq!(described.silent_for, Some(Duration::from_secs(2)));
    let sent = described.classic.as_ref().expect("it is a classic member");
    assert_eq!((&sent.assignment, &sent.metadata), (&own, &super::rig::subscription(&["a"])));
    let Ok(Response::Groups(groups)) = classic.rig.request(Request::List) else {
        panic!("groups are listed")
    };
    assert_eq!(groups, [group.summary]);
}

#[test]
fn malformed_subscriptions_decode_to_none() {
    let whole = assignment(&[("a", &[0, 1])]);
    let known = topics(&[("a", 2)]);
    assert_eq!(subscription::decode_partitions(&whole, &known), Some(partitions("a", 0..2)));
    for end in 0..whole.len() - 4 {
        assert_eq!(subscription::decode_partitions(&whole[..end], &known), None);
    }
    let endless = [&[0, 1][..], &[0x7f; 4]].concat();
    assert_eq!(subscription::decode_topics(&endless), None);
    assert_eq!(subscription::decode_partitions(&endless, &known), None);
}

#[test]
fn joins_beyond_limits_are_rejected() {
    let settings =
        GroupSettings { members_max: 2, first_rebalance_delay: Duration::ZERO, ..GroupSettings::default() };
    let mut classic = ClassicRig::with_settings(settings, topics(&[("a", 2)]));
    classic.form_stable_group(2);
    let third = classic.request(ClassicRequest::Join(consumer_join("c2"))).expect_err("there are two");
    assert_eq!(third.code(), ErrorCode::LimitExceeded);
    let mut refused = |request: JoinGroup| {
        let group = "other".into();
        error_code(classic.request(ClassicRequest::Join(JoinGroup { group, ..request })))
    };
    let large = Bytes::from(vec![0; limits::GROUP_METADATA_BYTES_MAX / 2 + 1]);
    let many: Vec<String> = (0..=limits::GROUP_PROTOCOLS_MAX).map(|number| number.to_string()).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let invalid = [
        JoinGroup { protocols: protocols(&["x", "y"], &large), ..consumer_join("c") },
        JoinGroup { protocols: Vec::new(), ..consumer_join("c") },
        JoinGroup { client: "a\nb".into(), ..consumer_join("c") },
        JoinGroup { host: "x".repeat(300).into(), ..consumer_join("c") },
    ];
    assert_eq!(invalid.map(&mut refused), [ErrorCode::InvalidRequest; 4]);
    let too_many = JoinGroup { protocols: protocols(&many, &Bytes::new()), ..consumer_join("c") };
    assert_eq!(refused(too_many), ErrorCode::LimitExceeded);
}

/// A one-byte slice of a 64 MiB request would keep all of it in memory.
#[test]
fn group_does_not_retain_request_buffers() {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
    let request = Bytes::from(vec![7; 1000]);
    let protocols = protocols(&["range"], &request.slice(10..20));
    let member = classic.join_now(JoinGroup { protocols, ..consumer_join("c0") }).member;
    let sync = ClassicRequest::Sync(sync_group(&member, 1, vec![(member.clone(), request.slice(20..30))]));
    drop(classic.request(sync));
    assert!(request.is_unique(), "no slice of the request is retained");
}

/// Kafka stores a group in one record, which limits the number of members and the size of their assignments.
#[test]
fn a_large_assignment_takes_several_appends() {
    let mut classic = ClassicRig::with_settings(GroupSettings::default(), topics(&[("a", 2)]));
    let joins: Vec<u64> = (0..20).map(|number| classic.join(consumer_join(&format!("c{number}")))).collect();
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    let joined: Vec<_> = joins.into_iter().map(|id| classic.take_join_response(id)).collect();
    let leader = joined[0].leader.clone();
    let all = Bytes::from(vec![7; limits::GROUP_METADATA_BYTES_MAX]);
    let assignments = joined.iter().map(|joined| (joined.member.clone(), all.clone())).collect();
    classic.rig.holds_appends = true;
    classic.send(ClassicRequest::Sync(sync_group(&leader, 1, assignments)));
    let mut appends = 0;
    while !classic.rig.held.is_empty() {
        assert!(classic.responses.is_empty(), "the response waits for all appends");
        let bytes: usize =
            classic.rig.held[0].1.iter().map(|(_, value)| value.as_ref().map_or(0, Bytes::len)).sum();
        assert!(bytes < limits::BATCH_BYTES_MAX);
        appends += 1;
        if classic.rig.commit_next_append().len() == 1 {
            break;
        }
    }
    assert!(appends > 5, "{appends}");
}
