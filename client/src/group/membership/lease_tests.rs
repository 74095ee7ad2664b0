//! Tests of the lease of a member with the default session.

use proptest::prelude::*;

use super::tests::{TestMember, error_response, heartbeat_response, test_partitions};
use super::*;

/// Returns a member that has sent its join now, and reads partition 0.
fn reading(instance_id: &str) -> TestMember {
    let now = Instant::now();
    let settings =
        Settings { topics: vec!["flights".into()], instance_id: instance_id.into(), ..Settings::default() };
    let mut member = TestMember { membership: Membership::new(now, settings, "m".into()), now };
    member.advance_ms(0);
    member.handle(heartbeat_response(1, Some(&[0])));
    member.handle(Input::Taken(0, test_partitions(&[0])));
    member
}

fn lease_ms(member: &TestMember) -> u128 {
    member.membership.session_deadline().map_or(0, |at| at.saturating_duration_since(member.now).as_millis())
}

fn is_heartbeat(actions: &[Action]) -> bool {
    matches!(actions, [Action::Heartbeat(_)])
}

#[test]
fn only_a_dynamic_member_has_a_short_session_and_a_grace() {
    for (instance_id, session_ms, grace_ms, lease) in [("", 8000, 2000, 2000), ("i", 45_000, 0, 45_000)] {
        let member = reading(instance_id);
        let request = member.membership.heartbeat_request();
        assert_eq!(
            (request.session_timeout_ms, request.grace_ms, lease_ms(&member)),
            (session_ms, grace_ms, lease)
        );
    }
}

/// A broker of the previous release asks for a heartbeat only after a third of the session.
#[test]
fn heartbeats_renew_the_lease_whatever_interval_the_coordinator_names() {
    let mut member = reading("");
    member.advance_ms(1000);
    let response =
        GroupHeartbeatResponse { member_epoch: 1, heartbeat_interval_ms: 2666, ..Default::default() };
    member.handle(Input::Response(Ok(response)));
    assert!(is_heartbeat(&member.advance_ms(1000)));
    assert_eq!(lease_ms(&member), 1000);
}

#[test]
fn pings_extend_the_lease_while_a_heartbeat_is_slow_but_not_beyond_the_session() {
    let mut member = reading("");
    assert!(is_heartbeat(&member.advance_ms(1000)));
    assert_eq!(member.advance_ms(250), [Action::Ping]);
    for lease in [2000, 2000, 2000, 2000, 1750] {
        assert_eq!(member.handle(Input::Pong(member.now)), []);
        assert_eq!(lease_ms(&member), lease);
        assert_eq!(member.advance_ms(1250), [Action::Ping]);
    }
}

#[test]
fn a_silent_connection_is_replaced_when_one_grace_of_the_session_is_left() {
    let mut member = reading("");
    assert!(is_heartbeat(&member.advance_ms(1000)));
    assert_eq!(member.advance_ms(250), [Action::Ping]);
    assert_eq!(member.membership.deadline(), Some(member.now + Duration::from_millis(4750)));
    assert_eq!(member.advance_ms(4749), []);
    assert_eq!(member.advance_ms(1), [Action::Reconnect]);

    member.handle(error_response(ErrorCode::Unavailable));
    assert!(is_heartbeat(&member.handle(Input::Disconnected)));
    assert_eq!(member.handle(heartbeat_response(1, None)), []);
    assert_eq!((lease_ms(&member), member.membership.incarnation()), (2000, 0));
}

#[test]
fn a_connection_whose_ping_is_answered_late_is_kept() {
    let mut member = reading("");
    member.advance_ms(1000);
    assert_eq!(member.advance_ms(250), [Action::Ping]);
    let sent_at = member.now;
    member.advance_ms(4000);
    assert_eq!(member.handle(Input::Pong(sent_at)), [Action::Ping]);
    assert_eq!(member.advance_ms(1999), []);
}

#[test]
fn a_member_reconnects_at_once_and_retries_often() {
    let mut member = reading("");
    assert!(is_heartbeat(&member.handle(Input::Disconnected)));
    for _ in 0..6 {
        assert_eq!(member.handle(error_response(ErrorCode::Unavailable)), []);
        assert!(is_heartbeat(&member.advance_ms(200)));
    }
}

#[test]
fn a_member_waits_through_an_outage_and_continues_with_its_partitions() {
    let mut member = reading("");
    member.advance_ms(2000);
    assert_eq!(member.handle(Input::GiveUp), [], "its session has not ended");
    assert_eq!(lease_ms(&member), 0);
    assert_eq!(member.advance_ms(6000), [Action::Lapse]);

    member.handle(error_response(ErrorCode::NotCoordinator));
    assert!(is_heartbeat(&member.advance_ms(30_000)));
    assert_eq!(member.handle(heartbeat_response(1, None)), []);
    assert_eq!((lease_ms(&member), member.membership.incarnation()), (2000, 0));
    assert!(member.membership.is_settled());
}

#[test]
fn a_waiting_member_loses_its_partitions_when_it_is_unknown_gives_up_or_has_no_patience_left() {
    for (waits_ms, input) in
        [(0, error_response(ErrorCode::UnknownMember)), (0, Input::GiveUp), (37_000, Input::TimePassed)]
    {
        let mut member = reading("");
        member.advance_ms(8000);
        member.now += Duration::from_millis(waits_ms);
        assert_eq!(member.handle(input).first(), Some(&Action::Lose(test_partitions(&[0]))));
    }
}

proptest! {
    /// The model is the earliest removal: the coordinator got each answered request when it was sent, and then the connection closed.
    #[test]
    fn the_lease_never_outlasts_the_earliest_removal(steps in prop::collection::vec((0..4000_u64, 0..5_u8), 1..60)) {
        let mut member = reading("");
        let (mut beaten_at, mut connected_at) = (member.now, member.now);
        let (mut heartbeat, mut ping) = (None, None);
        for (pause_ms, choice) in steps {
            member.now += Duration::from_millis(pause_ms);
            let input = match choice {
                0 if let Some(sent_at) = heartbeat.take() => {
                    (beaten_at, connected_at) = (sent_at, connected_at.max(sent_at));
                    heartbeat_response(1, None)
                }
                1 if heartbeat.take().is_some() => error_response(ErrorCode::NotCoordinator),
                2 if let Some(sent_at) = ping.take() => {
                    connected_at = connected_at.max(sent_at);
                    Input::Pong(sent_at)
                }
                3 => Input::Disconnected,
                _ => Input::TimePassed,
            };
            for action in member.handle(input) {
                match action {
                    Action::Heartbeat(_) => heartbeat = Some(member.now),
                    Action::Ping => ping = Some(member.now),
                    _ => {}
                }
            }

            let removal = (beaten_at + SESSION_DEFAULT).min(connected_at + GRACE_MIN);
            prop_assert!(member.membership.session_deadline().is_none_or(|lease| lease <= removal));
        }
    }
}
