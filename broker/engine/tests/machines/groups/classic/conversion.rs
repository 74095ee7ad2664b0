//! A classic group is converted when another kind of member joins, and back when the last one has left.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::SplitMix64;
use quire_engine::group::classic::request::{ClassicRequest, ClassicResponse, JoinGroup, LeavingMember};
use quire_engine::group::classic::subscription::{decode_assignment, decode_subscription, encode_assignment};
use quire_engine::group::records::{MemberKind, Phase, Protocol};
use quire_engine::group::request::{CommitOutcome, MemberRef};
use quire_engine::group::{CoordinatorError, GroupSettings, Heartbeat, Partitions, Request, Topics};
use quire_protocol::{ErrorCode, limits};

use super::rig::{
    ClassicRig, REBALANCE_TIMEOUT, assignment, consumer_join, leaving_member, member_ref, protocols,
    rebalancing_error, rejoin, static_join, subscription, subscription_owning, sync_group,
};
use crate::groups::rig::{
    commit_outcomes, compact_log, error_code, heartbeat_request, join_request, offset, partition, partitions,
    static_join_request, topics,
};

fn known() -> Arc<Topics> {
    topics(&[("a", 4)])
}

/// Returns a stable group in generation 1, whose only member joined with `join` and got `assigned`.
fn group_of(join: JoinGroup, assigned: Bytes) -> (ClassicRig, Arc<str>) {
    let mut classic = ClassicRig::with_topics(known());
    let member = classic.join_now(join).member;
    let sync = sync_group(&member, 1, vec![(member.clone(), assigned)]);
    classic.request(ClassicRequest::Sync(sync)).expect("it is the leader");
    (classic, member)
}

fn group_owning_all(join: JoinGroup) -> (ClassicRig, Arc<str>) {
    group_of(join, assignment(&[("a", &[0, 1, 2, 3])]))
}

fn owning(join: JoinGroup, owned: &[u32]) -> JoinGroup {
    JoinGroup { protocols: protocols(&["range"], &subscription_owning(&["a"], &[("a", owned)])), ..join }
}

impl ClassicRig {
    /// Joins and syncs in a mixed group, and returns the generation and the assignment.
    fn join_mixed(&mut self, join: JoinGroup) -> (i32, Partitions) {
        let joined = self.join_now(join);
        assert!(joined.leader.is_empty() && joined.members.is_empty(), "{joined:?}");
        let sync = sync_group(&joined.member, joined.generation.0, Vec::new());
        let Ok(ClassicResponse::Synced(synced)) = self.request(ClassicRequest::Sync(sync)) else {
            panic!("the member gets its assignment")
        };
        let assigned = decode_assignment(&synced.assignment, &known()).expect("it is a consumer's");
        (joined.generation.0, assigned.partitions)
    }

    /// Sends a native member's heartbeat, and stores the responses to parked requests.
    fn send_native(&mut self, heartbeat: Heartbeat) {
        let (id, mut responses) = self.rig.send(Request::Heartbeat(heartbeat));
        responses.retain(|(other, _)| *other != id);
        self.store_responses(responses);
    }

    fn phase(&mut self) -> Option<Phase> {
        match self.rig.describe().summary.protocol {
            Protocol::Classic(protocol) => Some(protocol.phase),
            Protocol::Native | Protocol::Share => None,
        }
    }
}

#[test]
fn an_eager_member_keeps_its_partitions_until_it_rejoins() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let (epoch, assigned) = classic.rig.join("m1", &["a"]);
    assert_eq!(assigned, Partitions::new());
    assert_eq!(classic.heartbeat(&member, 1), rebalancing_error());
    let at = || vec![offset(partition("a", 3), 5)];
    let committed = classic.commit(Some(member_ref(&member, 1)), at()).map(commit_outcomes);
    assert_eq!(committed, Ok(vec![CommitOutcome::Accepted]), "it commits before it revokes");
    let (generation, kept) = classic.join_mixed(rejoin(&member));
    assert_eq!((generation, kept.len()), (epoch, 2));
    assert_eq!(classic.heartbeat(&member, generation), Ok(ClassicResponse::Alive));
    let moved = classic.rig.expect_heartbeat(heartbeat_request("m1", epoch)).assignment;
    assert_eq!(moved, Some(&partitions("a", 0..4) - &kept));
    assert_eq!(error_code(classic.commit(Some(member_ref(&member, 1)), at())), ErrorCode::StaleMemberEpoch);
    assert_eq!(error_code(classic.heartbeat(&member, 1)), ErrorCode::StaleMemberEpoch);
    let group = classic.rig.describe();
    let kinds: Vec<bool> = group.members.iter().map(|member| member.classic.is_some()).collect();
    assert_eq!((group.summary.members, kinds), (2, vec![true, false]));
}

#[test]
fn a_cooperative_member_revokes_between_two_joins() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let (epoch, _) = classic.rig.join("m1", &["a"]);
    let (generation, kept) = classic.join_mixed(owning(rejoin(&member), &[0, 1, 2, 3]));
    assert_eq!((generation, kept.len()), (1, 2));
    assert_eq!(classic.rig.expect_heartbeat(heartbeat_request("m1", epoch)).assignment, None);
    let indexes: Vec<u32> = kept.iter().map(|id| id.partition.0).collect();
    assert_eq!(classic.join_mixed(owning(rejoin(&member), &indexes)), (epoch, kept));
    let moved = classic.rig.expect_heartbeat(heartbeat_request("m1", epoch)).assignment;
    assert_eq!(moved.map(|moved| moved.len()), Some(2));
}

#[test]
fn a_partition_that_a_cooperative_member_is_still_revoking_is_not_free() {
    let (mut classic, _) =
        group_of(owning(consumer_join("c0"), &[0, 1, 2, 3]), assignment(&[("a", &[0, 1])]));
    assert_eq!(classic.rig.join("m1", &["a"]).1, Partitions::new());
}

#[test]
fn a_member_without_an_assignment_joins_anew() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let parked = classic.join(consumer_join("c1"));
    classic.send_native(join_request("m1", &["a"]));
    assert_eq!(classic.take_response(parked), Some(rebalancing_error()));
    let members: Vec<Arc<str>> = classic.rig.describe().members.into_iter().map(|it| it.member).collect();
    assert_eq!(members, [member, "m1".into()]);
    assert_eq!(classic.join_mixed(consumer_join("c1")).1, Partitions::new());
}

/// franz-go drops its partitions without a commit when a join fails, so their records would be read again.
#[test]
fn the_parked_join_of_a_member_with_partitions_succeeds() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let joins = [classic.join(consumer_join("c1")), classic.join(rejoin(&member))];
    classic.take_join_response(joins[0]);
    classic.sync_now(&member, 2, &[]);
    let parked = classic.join(rejoin(&member));
    classic.send_native(join_request("m1", &["a"]));
    let joined = classic.take_join_response(parked);
    assert_eq!((joined.generation.0, &*joined.leader), (2, ""));
    assert_eq!(classic.request(ClassicRig::sync_request(&member, 2, &[])), rebalancing_error());
}

#[test]
fn the_group_converts_back_once_its_classic_members_have_one_generation() {
    let (mut classic, first) = group_owning_all(consumer_join("c0"));
    classic.rig.join("m1", &["a"]);
    let second = classic.join_now(consumer_join("c1")).member;
    classic.rig.try_heartbeat(heartbeat_request("m1", -1));
    classic.join_now(rejoin(&first));
    assert_eq!(classic.phase(), None, "the second member's commits would be rejected");
    let generation = classic.join_now(rejoin(&second)).generation.0;
    assert_eq!(classic.phase(), Some(Phase::Joining));
    assert_eq!(classic.heartbeat(&first, generation), rebalancing_error());
    classic.commit(Some(member_ref(&first, generation)), vec![offset(partition("a", 0), 5)]).expect("it may");
    let joins = [classic.join(rejoin(&first)), classic.join(rejoin(&second))];
    let leader = classic.take_join_response(joins[0]);
    assert_eq!((leader.generation.0, leader.leader, leader.members.len()), (generation + 1, first, 2));
}

#[test]
fn a_static_member_changes_its_protocol_and_keeps_its_partitions() {
    let (mut classic, old) = group_owning_all(static_join("i1"));
    assert_eq!(classic.rig.join_group(static_join_request("i1", "m1", &["a"])).1, partitions("a", 0..4));
    let sender = MemberRef { instance: Some("i1".into()), ..member_ref(&old, 1) };
    let fenced = classic.commit(Some(sender), vec![offset(partition("a", 0), 5)]);
    assert_eq!(error_code(fenced), ErrorCode::InstanceInUse);
    let stranger = JoinGroup { principal: "other".into(), ..static_join("i1") };
    assert_eq!(error_code(classic.request(ClassicRequest::Join(stranger))), ErrorCode::InstanceInUse);
    assert_eq!(
        error_code(classic.request(ClassicRequest::Join(static_join("i1")))),
        ErrorCode::InstanceInUse
    );
    classic.rig.try_heartbeat(heartbeat_request("m1", -2));
    let new = classic.join_now(static_join("i1")).member;
    assert_eq!(classic.phase(), Some(Phase::Joining));
    let members = classic.rig.describe().members;
    assert_eq!((members.len(), &members[0].member, &members[0].assigned), (1, &new, &partitions("a", 0..4)));
    let by_instance = LeavingMember { member: "".into(), instance: Some("i1".into()) };
    assert_eq!(classic.leave(vec![by_instance]), [Ok(())]);
}

/// The replacement got its predecessor's target, and the partitions of a member that had just left had none.
#[test]
fn a_static_takeover_during_a_rebalance_assigns_every_partition() {
    let (mut classic, _) = group_of(static_join("i1"), assignment(&[("a", &[0])]));
    assert_eq!(classic.rig.join_group(static_join_request("i1", "m1", &["a"])).1, partitions("a", 0..4));
}

#[test]
fn a_static_member_changes_its_principal_with_or_without_its_protocol() {
    let (mut classic, _) = group_owning_all(static_join("i1"));
    let by = |principal: &str, heartbeat| Heartbeat { principal: principal.into(), ..heartbeat };
    let restart_as = |classic: &mut ClassicRig, principal: &str| {
        let new = classic.join_now(JoinGroup { principal: principal.into(), ..static_join("i1") }).member;
        let member =
            classic.rig.describe().members.into_iter().find(|it| it.member == new).expect("it has joined");
        assert_eq!(
            (member.assigned, member.record.principal),
            (partitions("a", 0..4), Some(principal.into()))
        );
    };
    restart_as(&mut classic, "blue");
    assert_eq!(
        classic.rig.join_group(by("green", static_join_request("i1", "m1", &["a"]))).1,
        partitions("a", 0..4)
    );
    // This member keeps the group mixed.
    classic.rig.join("m2", &["other"]);
    classic.rig.try_heartbeat(by("green", heartbeat_request("m1", -2)));
    restart_as(&mut classic, "blue");
    restart_as(&mut classic, "green");
}

#[test]
fn an_invalid_join_converts_nothing() {
    let (mut classic, member) = group_owning_all(static_join("i1"));
    for join in [join_request("m1", &[]), join_request(&member, &["a"])] {
        classic.rig.rejection(join);
        assert_eq!(classic.phase(), Some(Phase::Stable));
    }
}

#[test]
fn a_classic_member_gets_no_partitions_of_a_denied_topic() {
    let mut classic = ClassicRig::with_topics(known());
    classic.rig.join("m1", &["a"]);
    classic.join_now(JoinGroup { denied_topics: ["a".into()].into(), ..consumer_join("c0") });
    let targets: Vec<usize> = classic.rig.describe().members.iter().map(|it| it.target.len()).collect();
    assert_eq!(targets, [0, 4]);
}

#[test]
fn a_member_that_only_sends_heartbeats_is_removed_after_its_rebalance_timeout() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let (epoch, _) = classic.rig.join("m1", &["a"]);
    for _ in 0..REBALANCE_TIMEOUT.as_secs() / 5 {
        assert_eq!(classic.heartbeat(&member, 1), rebalancing_error());
        classic.rig.expect_heartbeat(heartbeat_request("m1", epoch));
        classic.wait(Duration::from_secs(5));
    }
    assert_eq!(classic.rig.removed, [format!("{member} Late")]);
    let assigned = classic.rig.expect_heartbeat(heartbeat_request("m1", epoch)).assignment;
    assert_eq!(assigned, Some(partitions("a", 0..4)));
}

#[test]
fn neither_protocol_speaks_for_a_member_of_the_other() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    let (epoch, _) = classic.rig.join("m1", &["a"]);
    assert_eq!(classic.rig.rejection(heartbeat_request(&member, 1)), ErrorCode::UnknownMember);
    assert_eq!(classic.rig.rejection(join_request(&member, &["a"])), ErrorCode::NotPossible);
    assert_eq!(error_code(classic.heartbeat("m1", epoch)), ErrorCode::UnknownMember);
    assert_eq!(error_code(classic.request(ClassicRequest::Join(rejoin("m1")))), ErrorCode::UnknownMember);
    let left = classic.leave(vec![leaving_member("m1"), leaving_member(&member)]);
    assert_eq!((left[0].is_ok(), left[1].is_ok()), (false, true));
    assert_eq!(classic.rig.describe().summary.members, 1);
}

#[test]
fn an_operator_removes_a_member_of_the_consumer_protocol() {
    let mut classic = ClassicRig::with_topics(known());
    classic
        .rig
        .join_group(Heartbeat { kind: MemberKind::Consumer, ..static_join_request("i1", "m1", &["a"]) });
    assert_eq!(
        classic.leave(vec![LeavingMember { member: "".into(), instance: Some("i1".into()) }]),
        [Ok(())]
    );
    assert_eq!(classic.rig.describe().summary.members, 0);
}

#[test]
fn a_group_that_needs_its_own_assignor_is_not_converted() {
    let plain = assignment(&[("a", &[0])]);
    let with_data: Bytes = [&plain[..plain.len() - 4], &[0, 0, 0, 1, 7]].concat().into();
    let with =
        |name, metadata: &Bytes| JoinGroup { protocols: protocols(&[name], metadata), ..consumer_join("c") };
    let (topics, text) = (subscription(&["a"]), Bytes::from_static(b"text"));
    let cases = [
        (JoinGroup { protocol_type: "connect".into(), ..consumer_join("c") }, &plain, "type is \"connect\""),
        (with("stream", &topics), &plain, "Kafka Streams"),
        (with("range", &text), &plain, "subscription of client \"c\""),
        (with("own", &topics), &with_data, "assignor \"own\""),
        (with("range", &topics), &text, "assignment of"),
    ];
    for (number, (join, assigned, why)) in cases.into_iter().enumerate() {
        let (mut classic, member) = group_of(join.clone(), assigned.clone());
        let records = classic.rig.log.len();
        let refused = classic.rig.heartbeat(join_request("m1", &["a"])).expect_err(why);
        assert_matches!(refused, CoordinatorError::NotConvertible { .. }, "{refused}");
        assert!(refused.to_string().contains(why), "{refused}");
        assert_eq!(
            (classic.heartbeat(&member, 1), classic.rig.log.len()),
            (Ok(ClassicResponse::Alive), records)
        );
        // The first three show in the join itself.
        let mut native = ClassicRig::with_topics(known());
        native.rig.join("m1", &["a"]);
        assert_eq!(native.request(ClassicRequest::Join(join)).is_err(), number < 3, "{why}");
    }
    let (mut sticky, _) = group_of(with("cooperative-sticky", &topics), with_data);
    sticky.rig.join("m1", &["a"]);
}

#[test]
fn a_mixed_group_has_the_limits_of_both_protocols() {
    let limited = |members_max, bytes_max, count| {
        let (first_rebalance_delay, rest) = (Duration::ZERO, GroupSettings::default());
        let settings = GroupSettings { members_max, bytes_max, first_rebalance_delay, ..rest };
        let mut classic = ClassicRig::with_settings(settings, topics(&[("a", count)]));
        let member = classic.join_now(consumer_join("c0")).member;
        classic.sync_now(&member, 1, &[]);
        classic
    };
    let too_many = limits::GROUP_PARTITIONS_MAX as u32 + 1;
    for mut classic in [limited(1, 9999, 4), limited(2, 400, 4), limited(2, 9999, too_many)] {
        assert_eq!(classic.rig.rejection(join_request("m1", &["a"])), ErrorCode::LimitExceeded);
        assert_eq!(classic.phase(), Some(Phase::Stable));
    }
    let mut classic = limited(2, 9999, 4);
    classic.rig.join("m1", &["a"]);
    assert_eq!(
        error_code(classic.request(ClassicRequest::Join(consumer_join("c1")))),
        ErrorCode::LimitExceeded
    );
}

#[test]
fn a_failover_at_any_record_of_a_conversion_keeps_the_member_and_its_partitions() {
    let (mut classic, member) = group_owning_all(static_join("i1"));
    let again = JoinGroup { member: member.clone(), ..static_join("i1") };
    let start = classic.rig.log.len();
    classic.rig.join("m1", &["a"]);
    // The member's three records and the group's.
    let there = start..=start + 4;
    classic.rig.try_heartbeat(heartbeat_request("m1", -1));
    let start = classic.rig.log.len();
    classic.join_now(again);
    assert_eq!(classic.phase(), Some(Phase::Joining));
    let log = classic.rig.log.clone();
    for end in there.chain(start..=log.len()) {
        for records in [log[..end].to_vec(), compact_log(&log[..end])] {
            classic.rig.log = records;
            classic.rig.become_leader();
            let members = classic.rig.describe().members;
            assert_eq!((members.len(), &members[0].assigned), (1, &partitions("a", 0..4)), "{end}");
            let by_instance = LeavingMember { member: "".into(), instance: Some("i1".into()) };
            assert_eq!(classic.leave(vec![by_instance]), [Ok(())], "{end}");
            assert_eq!(classic.rig.describe().summary.members, 0, "{end}");
        }
    }
}

#[test]
fn a_large_group_is_converted_in_several_appends() {
    let mut classic = ClassicRig::with_settings(GroupSettings::default(), known());
    let names: Vec<String> = (0..limits::GROUP_TOPICS_MAX).map(|number| format!("{number:0240}")).collect();
    let metadata = subscription(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let join = JoinGroup { protocols: protocols(&["range"], &metadata), ..consumer_join("c") };
    let joins: Vec<u64> = (0..50).map(|_| classic.join(join.clone())).collect();
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    let leader = classic.take_join_response(joins[0]).leader;
    classic.sync_now(&leader, 1, &[]);
    classic.rig.holds_appends = true;
    classic.rig.send(Request::Heartbeat(join_request("m1", &["a"])));
    let mut sizes = Vec::new();
    while let Some((_, records)) = classic.rig.held.first() {
        sizes.push(records.iter().map(|(_, value)| value.as_ref().map_or(0, Bytes::len)).sum::<usize>());
        classic.rig.commit_next_append();
    }
    assert!(sizes.len() > 2 && sizes.iter().all(|size| *size < 2 * limits::GROUP_APPEND_BYTES), "{sizes:?}");
}

#[test]
fn subscriptions_and_assignments_decode_whole_or_not_at_all() {
    let known = topics(&[("a", 4), ("b", 1)]);
    let both = &partitions("a", 1..3) | &partitions("b", [0]);
    let encoded = encode_assignment(3, &both, &known);
    assert_eq!(
        decode_assignment(&encoded, &known).map(|it| (it.partitions, it.has_user_data)),
        Some((both, false))
    );
    let whole = subscription_owning(&["a"], &[("a", &[1])]);
    assert!((0..whole.len()).all(|end| decode_subscription(&whole[..end], &known).is_none()));
    let newer = [&[0, 9][..], &whole[2..], &[0, 0, 0, 7, 0, 1, b'r', 1, 2]].concat();
    let decoded = decode_subscription(&newer, &known).expect("later versions only append fields");
    assert_eq!((decoded.owned, decoded.rack), (partitions("a", [1]), Some("r".into())));
    let mut random = SplitMix64::new(1);
    let (mut subscriptions, mut assignments) = (0, 0);
    for mut bytes in [newer, encoded.to_vec()].into_iter().cycle().take(4000) {
        for _ in 0..2 {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.below(256) as u8;
        }
        let owned = decode_subscription(&bytes, &known).map_or(0, |it| it.owned.len());
        let assigned = decode_assignment(&bytes, &known).map_or(0, |it| it.partitions.len());
        assert!(owned.max(assigned) * 4 <= bytes.len());
        subscriptions += u32::from(owned > 0);
        assignments += u32::from(assigned > 0);
    }
    assert!(subscriptions > 10 && assignments > 10, "{subscriptions} {assignments}");
}

#[test]
fn a_classic_member_of_a_mixed_group_commits_kept_partitions_in_an_earlier_generation() {
    let (mut classic, member) = group_owning_all(consumer_join("c0"));
    classic.rig.join("m1", &["a"]);
    assert!(classic.join_now(rejoin(&member)).generation.0 > 1);
    let kept = classic
        .rig
        .describe()
        .members
        .into_iter()
        .find(|it| it.member == member)
        .expect("it has joined")
        .assigned;
    assert_eq!(kept.len(), 2);
    for id in partitions("a", 0..4) {
        assert_eq!(
            classic.commit(Some(member_ref(&member, 1)), vec![offset(id, 5)]).is_ok(),
            kept.contains(&id)
        );
    }
}
