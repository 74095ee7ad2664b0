//! Tests of the membership state machine, driven by responses and time.

use std::assert_matches;

use super::*;
use crate::fixtures::test_partition;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::group) struct TestMember {
    pub membership: Membership,
    pub now: Instant,
}

pub(in crate::group) fn test_partitions(partitions: &[u32]) -> BTreeSet<TopicPartition> {
    partitions.iter().copied().map(test_partition).collect()
}

pub(in crate::group) fn named_partitions(partitions: &[u32]) -> Partitions {
    test_partitions(partitions).into_iter().map(|id| (id, "flights".into())).collect()
}

pub(in crate::group) fn error_response(code: ErrorCode) -> Input {
    Input::Response(Err(Error::broker(code, "no")))
}

pub(in crate::group) fn heartbeat_response(member_epoch: i32, assignment: Option<&[u32]>) -> Input {
    let assigned = |partitions: &[u32]| TopicPartitions {
        topic_id: vec![7; 16],
        partitions: partitions.to_vec(),
        topic: "flights".into(),
    };
    Input::Response(Ok(GroupHeartbeatResponse {
        retry_topic: String::new(),
        member_epoch,
        heartbeat_interval_ms: 1000,
        has_assignment: assignment.is_some(),
        assignment: assignment.into_iter().map(assigned).collect(),
        revision: 1,
        revoke_within_ms: Some(4000),
        session_timeout_ms: 0,
    }))
}

impl TestMember {
    fn new(instance_id: &str) -> TestMember {
        let now = Instant::now();
        let settings = Settings {
            group: "billing".into(),
            topics: vec!["flights".into()],
            assignor: "sticky".into(),
            instance_id: instance_id.into(),
            rack: String::new(),
            client_name: "test".into(),
            session_timeout: Some(SESSION_TIMEOUT),
            rebalance_timeout: Duration::from_secs(5),
            reads_max: limits::GROUP_MEMBER_READS_DEFAULT,
            has_own_offsets: false,
            reads_retries: false,
        };
        TestMember { membership: Membership::new(now, settings, "m".into()), now }
    }

    /// Returns a member that has joined and reads these partitions.
    pub(in crate::group) fn reading(partitions: &[u32]) -> TestMember {
        let mut member = TestMember::new("");
        member.advance_ms(0);
        let actions = member.handle(heartbeat_response(1, Some(partitions)));
        assert_eq!(actions, [Action::Take(0, named_partitions(partitions))]);
        member.handle(Input::Taken(0, test_partitions(partitions)));
        assert!(member.membership.is_settled());
        member
    }

    pub(in crate::group) fn handle(&mut self, input: Input) -> Vec<Action> {
        self.membership.handle(self.now, input)
    }

    pub(in crate::group) fn advance_ms(&mut self, ms: u64) -> Vec<Action> {
        self.now += Duration::from_millis(ms);
        self.handle(Input::TimePassed)
    }
}

fn sent_heartbeat(actions: &[Action]) -> &GroupHeartbeatRequest {
    let found = actions.iter().find_map(|action| match action {
        Action::Heartbeat(request) => Some(&**request),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("no heartbeat among {actions:?}"))
}

fn owned_partitions(request: &GroupHeartbeatRequest) -> Vec<u32> {
    request.owned.iter().flat_map(|topic| topic.partitions.clone()).collect()
}

#[test]
fn join_sends_full_state_and_later_heartbeats_only_changes() {
    let mut member = TestMember::new("");
    let actions = member.advance_ms(0);
    let join = sent_heartbeat(&actions);
    assert_eq!((join.member_epoch, join.has_subscription, join.has_owned), (0, true, true));
    assert_eq!((join.topics.as_slice(), owned_partitions(join)), (["flights".to_owned()].as_slice(), vec![]));
    assert_eq!(member.advance_ms(100), [], "one at a time");
    assert_eq!(member.handle(heartbeat_response(1, None)), []);
    assert_eq!(member.membership.deadline(), Some(member.now + Duration::from_secs(1)));
    assert_eq!(member.advance_ms(999), []);
    let actions = member.advance_ms(1);
    let next = sent_heartbeat(&actions);
    assert_eq!((next.member_epoch, next.has_subscription, next.has_owned), (1, false, false));
}

#[test]
fn revocation_is_acknowledged_after_release() {
    let mut member = TestMember::reading(&[0, 1, 2, 3]);
    member.advance_ms(1000);
    let actions = member.handle(heartbeat_response(1, Some(&[0, 1])));
    assert_eq!(actions, [Action::Release(0, test_partitions(&[2, 3]))]);
    assert_eq!(member.advance_ms(10), [], "not released yet");
    // A heartbeat that is due meanwhile still lists them as owned.
    let actions = member.advance_ms(1000);
    assert_eq!(owned_partitions(sent_heartbeat(&actions)), [0, 1, 2, 3]);
    member.handle(heartbeat_response(1, None));
    let actions = member.handle(Input::Released(0, test_partitions(&[2, 3])));
    let sent = sent_heartbeat(&actions);
    assert!(sent.has_owned, "at once");
    assert_eq!(owned_partitions(sent), [0, 1]);
    assert_eq!(member.handle(heartbeat_response(2, None)), []);
    assert!(member.membership.is_settled());
    assert_eq!(member.membership.epoch(), Some(2));
}

#[test]
fn member_that_does_not_release_in_time_loses_all_partitions() {
    let mut member = TestMember::reading(&[0, 1]);
    member.advance_ms(1000);
    member.handle(heartbeat_response(1, Some(&[0])));
    let mut lost = false;
    for _ in 0..45 {
        let actions = member.advance_ms(100);
        if actions.contains(&Action::Lose(test_partitions(&[0, 1]))) {
            lost = true;
            break;
        }
    }
    assert!(lost && member.membership.epoch().is_none());
}

/// The member may read an assigned partition at any time. If it seemed free, it would get two owners.
#[test]
fn partitions_being_prepared_count_as_owned() {
    let mut member = TestMember::reading(&[0]);
    member.advance_ms(1000);
    member.handle(heartbeat_response(2, Some(&[0, 1])));
    // After a failed heartbeat the member sends its full state.
    member.advance_ms(1000);
    member.handle(error_response(ErrorCode::CoordinatorLoading));
    let actions = member.advance_ms(200);
    assert_eq!(owned_partitions(sent_heartbeat(&actions)), [0, 1]);
}

#[test]
fn partition_revoked_while_being_prepared_is_released() {
    let mut member = TestMember::reading(&[0]);
    member.advance_ms(1000);
    assert_eq!(
        member.handle(heartbeat_response(2, Some(&[0, 1]))),
        [Action::Take(0, named_partitions(&[1]))]
    );
    member.advance_ms(1000);
    assert_eq!(member.handle(heartbeat_response(2, Some(&[0]))), [], "nothing is read yet");
    assert_eq!(
        member.handle(Input::Taken(0, test_partitions(&[1]))),
        [Action::Release(0, test_partitions(&[1]))]
    );
    let actions = member.handle(Input::Released(0, test_partitions(&[1])));
    assert_eq!(owned_partitions(sent_heartbeat(&actions)), [0]);
}

#[test]
fn a_fenced_member_loses_everything_and_joins_again() {
    let mut member = TestMember::reading(&[0, 1]);
    member.advance_ms(1000);
    let actions = member.handle(error_response(ErrorCode::FencedMemberEpoch));
    assert_eq!(actions[0], Action::Lose(test_partitions(&[0, 1])));
    let join = sent_heartbeat(&actions);
    assert_eq!((join.member_epoch, join.has_subscription, owned_partitions(join)), (0, true, vec![]));
    assert_eq!(member.membership.epoch(), None, "nothing is committed");
    // Results from the previous incarnation are ignored.
    assert_eq!(member.handle(Input::Released(0, test_partitions(&[0]))), []);
    assert_eq!(member.handle(heartbeat_response(5, Some(&[1]))), [Action::Take(1, named_partitions(&[1]))]);
    member.handle(Input::Taken(0, test_partitions(&[0])));
    assert_eq!(member.handle(Input::Taken(1, test_partitions(&[1]))), []);
    assert!(member.membership.is_settled());
}

/// The coordinator's timer starts no earlier than when the last successful heartbeat was sent.
#[test]
fn member_fences_itself_after_session_timeout() {
    let mut member = TestMember::reading(&[0]);
    let actions = member.advance_ms(1000);
    assert!(!actions.is_empty());
    let sent = member.now;
    member.now += Duration::from_millis(500);
    member.handle(heartbeat_response(1, None));
    for _ in 0..30 {
        if !member.advance_ms(300).is_empty() {
            member.handle(error_response(ErrorCode::NotCoordinator));
        }
    }
    assert_eq!(member.membership.epoch(), Some(1), "{:?} since", member.now - sent);
    let left = SESSION_TIMEOUT - (member.now - sent);
    assert!(left > Duration::ZERO && member.membership.deadline() <= Some(member.now + left));
    let mut actions = member.advance_ms(left.as_millis() as u64);
    assert!(actions.iter().any(|action| *action == Action::Lose(test_partitions(&[0]))), "{actions:?}");
    if actions.len() < 2 {
        actions = member.handle(error_response(ErrorCode::NotCoordinator));
        if actions.is_empty() {
            actions = member.advance_ms(5000);
        }
    }
    assert_eq!(sent_heartbeat(&actions).member_epoch, 0);
}

/// With a late response's epoch, the member would own nothing, get no assignment, and leave data unread.
#[test]
fn response_after_self_fencing_is_ignored() {
    for late in [
        heartbeat_response(1, None),
        heartbeat_response(5, Some(&[0, 1])),
        error_response(ErrorCode::NotAuthorized),
    ] {
        let mut member = TestMember::reading(&[0, 1]);
        let half = SESSION_TIMEOUT.as_millis() as u64 / 2;
        assert!(!sent_heartbeat(&member.advance_ms(half)).has_owned, "nothing has changed");
        let lost = member.advance_ms(half);
        assert_eq!(lost, [Action::Lose(test_partitions(&[0, 1]))], "one heartbeat at a time");
        let actions = member.handle(late);
        let join = sent_heartbeat(&actions);
        assert_eq!((actions.len(), join.member_epoch, join.has_owned), (1, 0, true));
        assert_eq!(member.membership.epoch(), None);
        assert_eq!(
            member.handle(heartbeat_response(6, Some(&[0, 1]))),
            [Action::Take(1, named_partitions(&[0, 1]))]
        );
    }
}

#[test]
fn fatal_error_ends_membership() {
    let mut member = TestMember::reading(&[0]);
    member.advance_ms(1000);
    let actions = member.handle(error_response(ErrorCode::NotAuthorized));
    assert_eq!(actions[0], Action::Lose(test_partitions(&[0])));
    assert_matches!(&actions[1], Action::Fail(error) if error.code() == Some(ErrorCode::NotAuthorized));
    assert_eq!(actions.len(), 2);
    assert_eq!((member.membership.deadline(), member.advance_ms(60_000)), (None, vec![]));
}

#[test]
fn heartbeat_retries_back_off() {
    let mut member = TestMember::new("");
    member.advance_ms(0);
    let mut asked = 0;
    for _ in 0..100 {
        member.handle(error_response(ErrorCode::CoordinatorLoading));
        asked += member.advance_ms(10).len();
    }
    assert!((2..=6).contains(&asked), "{asked} in a second");
}

#[test]
fn static_member_leaves_temporarily_and_dynamic_member_permanently() {
    for (instance, epoch) in [("", -1), ("till-1", -2)] {
        let mut member = TestMember::new(instance);
        assert_eq!(member.membership.leave_request(), None, "it never asked to join");
        member.advance_ms(0);
        // The join may have succeeded before its response arrives.
        assert_eq!(member.membership.leave_request().map(|leaving| leaving.member_epoch), Some(epoch));
        member.handle(heartbeat_response(1, Some(&[0])));
        let leaving = member.membership.leave_request().expect("it has joined");
        assert_eq!((leaving.member_epoch, leaving.instance_id.as_str()), (epoch, instance));
    }
}

#[test]
fn non_member_sends_no_leave_request() {
    for code in [ErrorCode::NotAuthorized, ErrorCode::CoordinatorLoading, ErrorCode::FencedMemberEpoch] {
        let mut member = TestMember::new("");
        member.advance_ms(0);
        let actions = member.handle(error_response(code));
        let asks_again = actions.iter().any(|action| matches!(action, Action::Heartbeat(_)));
        let is_final = code == ErrorCode::NotAuthorized;
        assert_eq!(member.membership.leave_request().is_none(), is_final, "{code:?}: {actions:?}");
        assert_eq!(asks_again, code == ErrorCode::FencedMemberEpoch);
    }
    let mut member = TestMember::reading(&[0]);
    member.handle(Input::PollTimedOut);
    assert_eq!(member.membership.leave_request(), None, "it has left");
}

#[test]
fn member_that_lost_its_permission_still_leaves() {
    let mut member = TestMember::reading(&[0]);
    member.advance_ms(1000);
    member.handle(error_response(ErrorCode::NotAuthorized));
    assert_eq!(member.membership.leave_request().map(|leaving| leaving.member_epoch), Some(-1));
}

/// After a crash, a static member is rejected until its old session ends, and must not fail before then.
#[test]
fn instance_in_use_is_retried_for_one_session() {
    let join = |seconds: u64| {
        let mut member = TestMember::new("till-1");
        let started = member.now;
        member.advance_ms(0);
        let mut actions = Vec::new();
        while member.now - started < Duration::from_secs(seconds) {
            actions = member.handle(error_response(ErrorCode::InstanceInUse));
            if actions.is_empty() {
                actions = member.advance_ms(2000);
            }
        }
        (member, actions)
    };
    let (mut member, actions) = join(SESSION_TIMEOUT.as_secs());
    assert_eq!(sent_heartbeat(&actions).member_epoch, 0, "it asks again");
    assert!(member.membership.is_joining());
    assert_eq!(member.handle(heartbeat_response(4, Some(&[1]))), [Action::Take(0, named_partitions(&[1]))]);
    let (member, actions) = join(2 * SESSION_TIMEOUT.as_secs());
    assert!(actions.is_empty() && !member.membership.is_joining(), "a live member has the instance id");
}

#[test]
fn idle_consumer_stays_away_until_next_poll() {
    let mut member = TestMember::reading(&[0]);
    assert_eq!(member.handle(Input::PollTimedOut), [Action::Lose(test_partitions(&[0]))]);
    assert_eq!((member.membership.deadline(), member.advance_ms(3_600_000)), (None, vec![]));
    let actions = member.handle(Input::Polled);
    assert_eq!(sent_heartbeat(&actions).member_epoch, 0);
}
