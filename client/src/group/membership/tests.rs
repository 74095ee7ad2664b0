//! Tests of the membership state machine, driven by responses and time.

use super::*;
use crate::fixtures::id;

const SESSION: Duration = Duration::from_secs(10);

pub(in crate::group) struct Member {
    pub membership: Membership,
    pub now: Instant,
}

pub(in crate::group) fn ids(partitions: &[u32]) -> BTreeSet<TopicPartition> {
    partitions.iter().copied().map(id).collect()
}

pub(in crate::group) fn named(partitions: &[u32]) -> Partitions {
    ids(partitions).into_iter().map(|id| (id, "flights".into())).collect()
}

pub(in crate::group) fn refused(code: ErrorCode) -> Input {
    Input::Response(Err(Error::broker(code, "no")))
}

pub(in crate::group) fn answer(member_epoch: i32, assignment: Option<&[u32]>) -> Input {
    let assigned = |partitions: &[u32]| TopicPartitions {
        topic_id: vec![7; 16],
        partitions: partitions.to_vec(),
        topic: "flights".into(),
    };
    Input::Response(Ok(GroupHeartbeatResponse {
        member_epoch,
        heartbeat_interval_ms: 1000,
        has_assignment: assignment.is_some(),
        assignment: assignment.into_iter().map(assigned).collect(),
        revision: 1,
        revoke_within_ms: Some(4000),
        session_timeout_ms: 0,
    }))
}

impl Member {
    fn new(instance_id: &str) -> Member {
        let now = Instant::now();
        let settings = Settings {
            group: "billing".into(),
            topics: vec!["flights".into()],
            assignor: "sticky".into(),
            instance_id: instance_id.into(),
            rack: String::new(),
            client_name: "test".into(),
            session_timeout: SESSION,
            rebalance_timeout: Duration::from_secs(5),
            reads_max: limits::GROUP_MEMBER_READS_DEFAULT,
        };
        Member { membership: Membership::new(now, settings, "m".into()), now }
    }

    /// Returns a member that has joined and reads these partitions.
    pub(in crate::group) fn reading(partitions: &[u32]) -> Member {
        let mut member = Member::new("");
        member.pass(0);
        let actions = member.handle(answer(1, Some(partitions)));
        assert_eq!(actions, [Action::Take(0, named(partitions))]);
        member.handle(Input::Taken(0, ids(partitions)));
        assert!(member.membership.is_settled());
        member
    }

    pub(in crate::group) fn handle(&mut self, input: Input) -> Vec<Action> {
        self.membership.handle(self.now, input)
    }

    pub(in crate::group) fn pass(&mut self, ms: u64) -> Vec<Action> {
        self.now += Duration::from_millis(ms);
        self.handle(Input::TimePassed)
    }
}

fn request(actions: &[Action]) -> &GroupHeartbeatRequest {
    let found = actions.iter().find_map(|action| match action {
        Action::Heartbeat(request) => Some(&**request),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("no heartbeat among {actions:?}"))
}

fn owned(request: &GroupHeartbeatRequest) -> Vec<u32> {
    request.owned.iter().flat_map(|topic| topic.partitions.clone()).collect()
}

#[test]
fn join_sends_full_state_and_later_heartbeats_only_changes() {
    let mut member = Member::new("");
    let actions = member.pass(0);
    let join = request(&actions);
    assert_eq!((join.member_epoch, join.has_subscription, join.has_owned), (0, true, true));
    assert_eq!((join.topics.as_slice(), owned(join)), (["flights".to_owned()].as_slice(), vec![]));
    assert_eq!(member.pass(100), [], "one at a time");
    assert_eq!(member.handle(answer(1, None)), []);
    assert_eq!(member.membership.deadline(), Some(member.now + Duration::from_secs(1)));
    assert_eq!(member.pass(999), []);
    let actions = member.pass(1);
    let next = request(&actions);
    assert_eq!((next.member_epoch, next.has_subscription, next.has_owned), (1, false, false));
}

#[test]
fn revocation_is_acknowledged_after_release() {
    let mut member = Member::reading(&[0, 1, 2, 3]);
    member.pass(1000);
    let actions = member.handle(answer(1, Some(&[0, 1])));
    assert_eq!(actions, [Action::Release(0, ids(&[2, 3]))]);
    assert_eq!(member.pass(10), [], "not released yet");
    // A heartbeat that is due meanwhile still lists them as owned.
    let actions = member.pass(1000);
    assert_eq!(owned(request(&actions)), [0, 1, 2, 3]);
    member.handle(answer(1, None));
    let actions = member.handle(Input::Released(0, ids(&[2, 3])));
    let sent = request(&actions);
    assert!(sent.has_owned, "at once");
    assert_eq!(owned(sent), [0, 1]);
    assert_eq!(member.handle(answer(2, None)), []);
    assert!(member.membership.is_settled());
    assert_eq!(member.membership.epoch(), Some(2));
}

#[test]
fn member_that_does_not_release_in_time_loses_all_partitions() {
    let mut member = Member::reading(&[0, 1]);
    member.pass(1000);
    member.handle(answer(1, Some(&[0])));
    let mut lost = false;
    for _ in 0..45 {
        let actions = member.pass(100);
        if actions.contains(&Action::Lose(ids(&[0, 1]))) {
            lost = true;
            break;
        }
    }
    assert!(lost && member.membership.epoch().is_none());
}

/// The member may start reading an assigned partition at any moment. A coordinator that considered it free
/// would assign it twice.
#[test]
fn partitions_being_prepared_count_as_owned() {
    let mut member = Member::reading(&[0]);
    member.pass(1000);
    member.handle(answer(2, Some(&[0, 1])));
    // After a failed heartbeat the member sends its full state.
    member.pass(1000);
    member.handle(refused(ErrorCode::CoordinatorLoading));
    let actions = member.pass(200);
    assert_eq!(owned(request(&actions)), [0, 1]);
}

#[test]
fn partition_revoked_while_being_prepared_is_released() {
    let mut member = Member::reading(&[0]);
    member.pass(1000);
    assert_eq!(member.handle(answer(2, Some(&[0, 1]))), [Action::Take(0, named(&[1]))]);
    member.pass(1000);
    assert_eq!(member.handle(answer(2, Some(&[0]))), [], "nothing is read yet");
    assert_eq!(member.handle(Input::Taken(0, ids(&[1]))), [Action::Release(0, ids(&[1]))]);
    let actions = member.handle(Input::Released(0, ids(&[1])));
    assert_eq!(owned(request(&actions)), [0]);
}

#[test]
fn a_fenced_member_loses_everything_and_joins_again() {
    let mut member = Member::reading(&[0, 1]);
    member.pass(1000);
    let actions = member.handle(refused(ErrorCode::FencedMemberEpoch));
    assert_eq!(actions[0], Action::Lose(ids(&[0, 1])));
    let join = request(&actions);
    assert_eq!((join.member_epoch, join.has_subscription, owned(join)), (0, true, vec![]));
    assert_eq!(member.membership.epoch(), None, "nothing is committed");
    // Results from the previous incarnation are ignored.
    assert_eq!(member.handle(Input::Released(0, ids(&[0]))), []);
    assert_eq!(member.handle(answer(5, Some(&[1]))), [Action::Take(1, named(&[1]))]);
    member.handle(Input::Taken(0, ids(&[0])));
    assert_eq!(member.handle(Input::Taken(1, ids(&[1]))), []);
    assert!(member.membership.is_settled());
}

/// The coordinator's timer starts no earlier than when the last successful heartbeat was sent.
#[test]
fn member_fences_itself_after_session_timeout() {
    let mut member = Member::reading(&[0]);
    let actions = member.pass(1000);
    assert!(!actions.is_empty());
    let sent = member.now;
    member.now += Duration::from_millis(500);
    member.handle(answer(1, None));
    for _ in 0..30 {
        if !member.pass(300).is_empty() {
            member.handle(refused(ErrorCode::NotCoordinator));
        }
    }
    assert_eq!(member.membership.epoch(), Some(1), "{:?} since", member.now - sent);
    let left = SESSION - (member.now - sent);
    assert!(left > Duration::ZERO && member.membership.deadline() <= Some(member.now + left));
    let mut actions = member.pass(left.as_millis() as u64);
    assert!(actions.iter().any(|action| *action == Action::Lose(ids(&[0]))), "{actions:?}");
    if actions.len() < 2 {
        actions = member.handle(refused(ErrorCode::NotCoordinator));
        if actions.is_empty() {
            actions = member.pass(5000);
        }
    }
    assert_eq!(request(&actions).member_epoch, 0);
}

/// If the member adopted the epoch of a late response, it would own nothing and get no assignment, and its
/// partitions would go unread.
#[test]
fn response_after_self_fencing_is_ignored() {
    for late in [answer(1, None), answer(5, Some(&[0, 1])), refused(ErrorCode::NotAuthorized)] {
        let mut member = Member::reading(&[0, 1]);
        let half = SESSION.as_millis() as u64 / 2;
        assert!(!request(&member.pass(half)).has_owned, "nothing has changed");
        let lost = member.pass(half);
        assert_eq!(lost, [Action::Lose(ids(&[0, 1]))], "one heartbeat at a time");
        let actions = member.handle(late);
        let join = request(&actions);
        assert_eq!((actions.len(), join.member_epoch, join.has_owned), (1, 0, true));
        assert_eq!(member.membership.epoch(), None);
        assert_eq!(member.handle(answer(6, Some(&[0, 1]))), [Action::Take(1, named(&[0, 1]))]);
    }
}

#[test]
fn fatal_error_ends_membership() {
    let mut member = Member::reading(&[0]);
    member.pass(1000);
    let actions = member.handle(refused(ErrorCode::NotAuthorized));
    assert_eq!(actions[0], Action::Lose(ids(&[0])));
    assert!(matches!(&actions[1], Action::Fail(error) if error.code() == Some(ErrorCode::NotAuthorized)));
    assert_eq!(actions.len(), 2);
    assert_eq!((member.membership.deadline(), member.pass(60_000)), (None, vec![]));
}

#[test]
fn heartbeat_retries_back_off() {
    let mut member = Member::new("");
    member.pass(0);
    let mut asked = 0;
    for _ in 0..100 {
        member.handle(refused(ErrorCode::CoordinatorLoading));
        asked += member.pass(10).len();
    }
    assert!((2..=6).contains(&asked), "{asked} in a second");
}

#[test]
fn static_member_leaves_temporarily_and_dynamic_member_permanently() {
    for (instance, epoch) in [("", -1), ("till-1", -2)] {
        let mut member = Member::new(instance);
        assert_eq!(member.membership.leaving(), None, "it never asked to join");
        member.pass(0);
        // The join may have succeeded before its response arrives.
        assert_eq!(member.membership.leaving().map(|leaving| leaving.member_epoch), Some(epoch));
        member.handle(answer(1, Some(&[0])));
        let leaving = member.membership.leaving().expect("it has joined");
        assert_eq!((leaving.member_epoch, leaving.instance_id.as_str()), (epoch, instance));
    }
}

#[test]
fn non_member_sends_no_leave_request() {
    for code in [ErrorCode::NotAuthorized, ErrorCode::CoordinatorLoading, ErrorCode::FencedMemberEpoch] {
        let mut member = Member::new("");
        member.pass(0);
        let actions = member.handle(refused(code));
        let asks_again = actions.iter().any(|action| matches!(action, Action::Heartbeat(_)));
        let is_final = code == ErrorCode::NotAuthorized;
        assert_eq!(member.membership.leaving().is_none(), is_final, "{code:?}: {actions:?}");
        assert_eq!(asks_again, code == ErrorCode::FencedMemberEpoch);
    }
    let mut member = Member::reading(&[0]);
    member.handle(Input::PollTimedOut);
    assert_eq!(member.membership.leaving(), None, "it has left");
}

#[test]
fn member_that_lost_its_permission_still_leaves() {
    let mut member = Member::reading(&[0]);
    member.pass(1000);
    member.handle(refused(ErrorCode::NotAuthorized));
    assert_eq!(member.membership.leaving().map(|leaving| leaving.member_epoch), Some(-1));
}

/// A static member that restarts after a crash is rejected until its previous session ends, and must not fail
/// before then.
#[test]
fn instance_in_use_is_retried_for_one_session() {
    let join = |seconds: u64| {
        let mut member = Member::new("till-1");
        let started = member.now;
        member.pass(0);
        let mut actions = Vec::new();
        while member.now - started < Duration::from_secs(seconds) {
            actions = member.handle(refused(ErrorCode::InstanceInUse));
            if actions.is_empty() {
                actions = member.pass(2000);
            }
        }
        (member, actions)
    };
    let (mut member, actions) = join(SESSION.as_secs());
    assert_eq!(request(&actions).member_epoch, 0, "it asks again");
    assert!(member.membership.is_joining());
    assert_eq!(member.handle(answer(4, Some(&[1]))), [Action::Take(0, named(&[1]))]);
    let (member, actions) = join(2 * SESSION.as_secs());
    assert!(actions.is_empty() && !member.membership.is_joining(), "a live member has the instance id");
}

#[test]
fn idle_consumer_stays_away_until_next_poll() {
    let mut member = Member::reading(&[0]);
    assert_eq!(member.handle(Input::PollTimedOut), [Action::Lose(ids(&[0]))]);
    assert_eq!((member.membership.deadline(), member.pass(3_600_000)), (None, vec![]));
    let actions = member.handle(Input::Polled);
    assert_eq!(request(&actions).member_epoch, 0);
}
