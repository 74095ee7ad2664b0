//! Detection of wrong wall clocks, and when a broker may trust its own for retention.

use std::ops::RangeInclusive;
use std::time::Duration;

use quire_engine::controller::brokers::clocks::{ClockStatus, Clocks};
use quire_engine::controller::{Image, Request};
use quire_engine::wall_clock::WallClock;
use quire_protocol::topic_config::{TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX, timestamp_limits};
use quire_protocol::{BrokerId, Timestamp, limits};

use crate::fixtures::{TestController, registration, settings_map, time_ms};

const SESSION_TIMEOUT: Duration = Duration::from_secs(1);
const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(30);
const DAY_MS: i64 = 24 * 3600 * 1000;
const NOON: i64 = 1_700_000_000_000;

/// Brokers 1 to `count`, all of them unfenced.
fn image_with_brokers(count: u32) -> Image {
    image_with_fenced(count, 0)
}

fn image_with_fenced(unfenced: u32, fenced: u32) -> Image {
    let mut controller = TestController::new(7);
    for broker in (1..=unfenced).map(BrokerId) {
        controller.add_broker(broker, "");
    }
    for broker in (unfenced + 1..=unfenced + fenced).map(BrokerId) {
        controller.commit(Request::RegisterBroker(registration(broker)));
    }
    Image::clone(controller.image())
}

/// Returns a function from the time (ms), a broker and its clock's offset (ms) to the verdict on that clock.
fn skew_checker(image: Image) -> impl FnMut(u64, u32, i64) -> ClockStatus {
    let mut clocks = Clocks::new(time_ms(0), SESSION_TIMEOUT, CLOCK_OFFSET_MAX);
    move |ms, id, ahead| {
        clocks.check_skew(time_ms(ms), &image, BrokerId(id), Timestamp(NOON + ms as i64 + ahead))
    }
}

/// Returns a function that stamps a record, applies a verdict, and returns the timestamp's offset (ms).
fn timestamp_generator() -> impl FnMut(u64, i64, Option<ClockStatus>) -> i64 {
    let mut clock = WallClock::new(ClockStatus::Pending);
    move |ms, ahead, verdict| {
        let wall = Timestamp(NOON + ms as i64 + ahead);
        clock.detect_jump(time_ms(ms), wall);
        let stamped = clock.timestamp_floor(time_ms(ms)).next_timestamp(time_ms(ms), wall);
        verdict.into_iter().for_each(|verdict| clock.on_clock_status(time_ms(ms), verdict));
        stamped.0 - NOON - ms as i64
    }
}

/// Returns the verdicts on clocks with these offsets (ms), after two session timeouts.
fn statuses(ahead_ms: &[i64]) -> Vec<ClockStatus> {
    let mut shows = skew_checker(image_with_brokers(ahead_ms.len() as u32));
    let mut round = |ms| (1..).zip(ahead_ms).map(|(id, ahead)| shows(ms, id, *ahead)).collect::<Vec<_>>();
    round(100);
    round(1100);
    round(2100)
}

#[test]
fn only_the_clock_that_differs_from_the_majority_is_wrong() {
    use ClockStatus::{Right, Wrong};
    assert_eq!(statuses(&[0, 29_000, 10 * DAY_MS]), [Right, Right, Wrong { ahead_ms: 10 * DAY_MS - 29_000 }]);
    let found = statuses(&[-DAY_MS, 0, 0]);
    assert_eq!(found, [Wrong { ahead_ms: -DAY_MS }, Right, Right], "the controller's own");
    assert_eq!(statuses(&[0, 0, 0, 0, 31_000]), [Right, Right, Right, Right, Wrong { ahead_ms: 31_000 }]);
}

#[test]
fn where_no_time_has_a_majority_every_clock_is_wrong() {
    use ClockStatus::{Alone, Wrong};
    assert_eq!(statuses(&[5]), [Alone]);
    assert_eq!(statuses(&[0, DAY_MS]), [Wrong { ahead_ms: -DAY_MS }, Wrong { ahead_ms: DAY_MS }]);
    assert!(statuses(&[0, DAY_MS, 5 * DAY_MS]).iter().all(|verdict| matches!(verdict, Wrong { .. })));
}

#[test]
fn verdicts_wait_one_session_for_missing_clocks() {
    let mut shows = skew_checker(image_with_brokers(3));
    assert_eq!(shows(10, 1, 0), ClockStatus::Pending);
    assert_eq!(shows(20, 2, DAY_MS), ClockStatus::Pending, "two that differ would make each other wrong");
    assert_eq!(shows(1001, 2, DAY_MS), ClockStatus::Pending, "broker 3 may show the same");
    assert_eq!(shows(2001, 2, DAY_MS), ClockStatus::Wrong { ahead_ms: DAY_MS });
    assert_eq!(shows(2002, 3, 0), ClockStatus::Right);
    // The last clock of an unreachable broker still counts.
    assert_eq!(shows(9000, 1, 0), ClockStatus::Right);
    assert_eq!(shows(9001, 2, DAY_MS), ClockStatus::Wrong { ahead_ms: DAY_MS });
    assert_eq!(shows(9002, 2, 0), ClockStatus::Right, "it was set right");
}

#[test]
fn a_clock_is_not_trusted_while_all_other_brokers_are_away() {
    let mut shows = skew_checker(image_with_fenced(1, 2));
    for ms in [1500, 3499] {
        assert_eq!(shows(ms, 1, DAY_MS), ClockStatus::Pending, "the others may be starting too");
    }
    for ms in [3500, 3_600_000] {
        assert_eq!(shows(ms, 1, DAY_MS), ClockStatus::Uncompared);
    }
    assert_eq!(shows(3_600_010, 2, DAY_MS), ClockStatus::Right);
}

/// After a suspend, the broker with the first heartbeat seems to be the only one whose clock has jumped.
#[test]
fn a_jump_of_all_clocks_makes_none_wrong() {
    let mut shows = skew_checker(image_with_brokers(3));
    for id in 1..=3 {
        shows(5000, id, 0);
    }
    assert_eq!(shows(5200, 1, DAY_MS), ClockStatus::Pending);
    assert_eq!(shows(5210, 2, DAY_MS), ClockStatus::Right);
    assert_eq!(shows(5400, 1, DAY_MS), ClockStatus::Right);
    assert_eq!(shows(5410, 3, DAY_MS), ClockStatus::Right);
}

#[test]
fn a_clock_is_trusted_once_others_confirm_it_and_not_after_it_jumped() {
    let mut clock = WallClock::new(ClockStatus::Pending);
    assert_eq!(clock.detect_jump(time_ms(0), Timestamp(NOON)), None);
    assert!(!clock.is_trusted(time_ms(0)));
    clock.on_clock_status(time_ms(0), ClockStatus::Right);
    assert!(clock.is_trusted(time_ms(1)));
    // The clock jumps forward and back.
    assert_eq!(clock.detect_jump(time_ms(1000), Timestamp(NOON + 1000 + DAY_MS)), Some(DAY_MS));
    assert!(!clock.is_trusted(time_ms(1000)));
    assert_eq!(clock.detect_jump(time_ms(2000), Timestamp(NOON + 2000)), Some(-DAY_MS));
    clock.on_clock_status(time_ms(1500), ClockStatus::Right);
    assert!(!clock.is_trusted(time_ms(2000)), "the verdict is about an earlier sample");
    clock.on_clock_status(time_ms(2000), ClockStatus::Right);
    assert!(clock.is_trusted(time_ms(2001)));
    clock.on_clock_status(time_ms(3000), ClockStatus::Wrong { ahead_ms: DAY_MS });
    assert!(!clock.is_trusted(time_ms(3001)));
}

/// The next leader would delete records with append times of days ago as expired.
#[test]
fn timestamps_do_not_follow_a_backward_jump() {
    let mut stamp = timestamp_generator();
    assert_eq!(stamp(0, 0, Some(ClockStatus::Right)), 0);
    assert_eq!(stamp(1000, -DAY_MS, None), 0);
    assert_eq!(stamp(2000, -2 * DAY_MS, Some(ClockStatus::Wrong { ahead_ms: -2 * DAY_MS })), 0);
    assert_eq!(stamp(3000, DAY_MS, None), DAY_MS, "a machine that slept wakes with the right time");
    assert_eq!(stamp(4000, -DAY_MS, Some(ClockStatus::Right)), 0);
    assert_eq!(stamp(5000, -DAY_MS, None), -DAY_MS, "the others confirm it: it was ahead before");
}

#[test]
fn timestamps_do_not_follow_a_backward_jump_before_the_first_verdict() {
    let mut stamp = timestamp_generator();
    assert_eq!(stamp(0, -3 * DAY_MS, None), -3 * DAY_MS);
    assert_eq!(stamp(1000, 0, None), 0, "it was set");
    assert_eq!(stamp(2000, -DAY_MS, Some(ClockStatus::Pending)), 0);
    assert_eq!(stamp(3000, -2 * DAY_MS, Some(ClockStatus::Wrong { ahead_ms: -2 * DAY_MS })), 0);
    assert_eq!(stamp(4000, -DAY_MS, Some(ClockStatus::Right)), 0);
    assert_eq!(stamp(5000, -DAY_MS, None), -DAY_MS, "the others confirm it");
    assert_eq!(stamp(6000, -2 * DAY_MS, None), -DAY_MS, "earlier samples no longer count");
}

#[test]
fn a_standalone_broker_waits_after_its_clock_jumped() {
    let mut clock = WallClock::new(ClockStatus::Alone);
    clock.detect_jump(time_ms(0), Timestamp(NOON));
    assert!(clock.is_trusted(time_ms(0)));
    assert_eq!(clock.detect_jump(time_ms(5000), Timestamp(NOON + 14_000)), None, "a small step is none");
    assert!(clock.detect_jump(time_ms(6000), Timestamp(NOON + DAY_MS)).is_some());
    let rest = limits::CLOCK_JUMP_SETTLE_TIME;
    assert!(!clock.is_trusted(time_ms(6000)) && !clock.is_trusted(time_ms(5999) + rest));
    assert!(clock.is_trusted(time_ms(6000) + rest));
}

#[test]
fn a_standalone_broker_that_starts_long_after_its_last_start_waits_too() {
    let is_trusted = |since_ms: i64| {
        let mut clock = WallClock::new(ClockStatus::Alone);
        clock.detect_jump(time_ms(0), Timestamp(NOON));
        let is_doubted =
            clock.check_against_last_run(time_ms(0), Timestamp(NOON), Timestamp(NOON - since_ms));
        assert_eq!(clock.is_trusted(time_ms(1)), !is_doubted);
        assert!(clock.is_trusted(time_ms(0) + limits::CLOCK_JUMP_SETTLE_TIME));
        !is_doubted
    };
    assert!(is_trusted(0) && is_trusted(DAY_MS / 2));
    assert!(!is_trusted(10 * DAY_MS), "it was away, or the clock is ahead");
    assert!(!is_trusted(-DAY_MS), "the clock is behind, or was ahead");
}

/// After a restart, only the append times give the age of the records.
#[test]
fn clock_that_starts_behind_uses_the_time_of_the_other_brokers() {
    let (right, behind) = (Timestamp(1_700_000_000_000), Timestamp(1_699_300_000_000));
    let image = image_with_fenced(2, 1);
    let mut clocks = Clocks::new(time_ms(0), Duration::from_secs(1), Duration::from_secs(3));
    clocks.check_skew(time_ms(0), &image, BrokerId(1), right);
    clocks.check_skew(time_ms(0), &image, BrokerId(2), right);

    let mut wall = WallClock::new(ClockStatus::Pending);
    wall.detect_jump(time_ms(0), behind);
    wall.on_clock_status(time_ms(0), clocks.check_skew(time_ms(0), &image, BrokerId(3), behind));
    let later = Timestamp(behind.0 + 50);
    wall.detect_jump(time_ms(50), later);
    assert_eq!(wall.timestamp_floor(time_ms(50)).next_timestamp(time_ms(50), later), Timestamp(right.0 + 50));
    assert!(!wall.is_trusted(time_ms(50)));
}

#[test]
fn appends_wait_for_the_first_conclusive_clock_verdict() {
    let behind = ClockStatus::Wrong { ahead_ms: -DAY_MS };
    let started = || {
        let mut clock = WallClock::new(ClockStatus::Pending);
        clock.detect_jump(time_ms(0), Timestamp(NOON - DAY_MS));
        assert!(clock.awaits_first_check());
        clock
    };
    assert!(!WallClock::new(ClockStatus::Alone).awaits_first_check());
    for verdict in [ClockStatus::Alone, ClockStatus::Uncompared, ClockStatus::Right, behind] {
        let mut clock = started();
        clock.on_clock_status(time_ms(0), verdict);
        clock.on_clock_status(time_ms(100), ClockStatus::Pending);
        assert!(!clock.awaits_first_check(), "{verdict:?}");
    }

    let mut jumped = started();
    jumped.detect_jump(time_ms(50), Timestamp(NOON - 2 * DAY_MS));
    jumped.on_clock_status(time_ms(0), behind);
    assert!(jumped.awaits_first_check(), "the verdict is about a time that the clock no longer shows");

    let mut pending = started();
    for ms in [0, 5_000, 3_600_000] {
        pending.on_clock_status(time_ms(ms), ClockStatus::Pending);
        assert!(
            pending.awaits_first_check(),
            "controllers may change many times, and sessions may be long: {ms}"
        );
    }
}

#[test]
fn a_new_controller_reports_a_clock_that_is_behind_as_soon_as_it_has_the_others() {
    let image = image_with_brokers(3);
    let mut clocks = Clocks::new(time_ms(0), SESSION_TIMEOUT, CLOCK_OFFSET_MAX);
    let mut shows =
        |id: u32, ahead: i64| clocks.check_skew(time_ms(10), &image, BrokerId(id), Timestamp(NOON + ahead));
    assert_eq!([shows(1, 0), shows(2, 0)], [ClockStatus::Pending; 2]);
    assert_eq!(shows(3, -DAY_MS), ClockStatus::Wrong { ahead_ms: -DAY_MS });
}

/// Samples a clock that is `ahead_ms` ahead of the right time, and returns the timestamps that limits of a minute accept, as offsets (ms).
fn accepted_offsets(clock: &mut WallClock, ms: u64, ahead_ms: i64) -> RangeInclusive<i64> {
    let right = NOON + ms as i64;
    let wall = Timestamp(right + ahead_ms);
    clock.detect_jump(time_ms(ms), wall);

    let settings = settings_map(&[(TIMESTAMP_BEFORE_MAX, "60000"), (TIMESTAMP_AFTER_MAX, "60000")]);
    let limits = timestamp_limits(&settings, clock.possible_offsets(time_ms(ms)).times(time_ms(ms), wall));
    limits.earliest.0.saturating_sub(right)..=limits.latest.0.saturating_sub(right)
}

#[test]
fn a_step_of_a_members_clock_refuses_no_correct_timestamp() {
    for step_ms in [-DAY_MS, DAY_MS] {
        let mut clock = WallClock::new(ClockStatus::Pending);
        accepted_offsets(&mut clock, 0, 0);
        clock.on_clock_status(time_ms(0), ClockStatus::Right);
        assert_eq!(accepted_offsets(&mut clock, 100, 0), -60_000..=60_000);

        assert!(accepted_offsets(&mut clock, 200, step_ms).contains(&0));
        clock.on_clock_status(time_ms(100), ClockStatus::Right);
        assert!(
            accepted_offsets(&mut clock, 300, step_ms).contains(&0),
            "the verdict is about an earlier sample"
        );
        for verdict in [ClockStatus::Pending, ClockStatus::Wrong { ahead_ms: step_ms }] {
            clock.on_clock_status(time_ms(300), verdict);
            assert!(accepted_offsets(&mut clock, 300, step_ms).contains(&0), "{verdict:?}");
        }

        accepted_offsets(&mut clock, 400, 0);
        clock.on_clock_status(time_ms(400), ClockStatus::Right);
        assert_eq!(accepted_offsets(&mut clock, 500, 0), -60_000..=60_000, "the limits are exact again");
    }
}

#[test]
fn a_member_that_starts_with_a_wrong_clock_refuses_no_correct_timestamp() {
    for ahead_ms in [-DAY_MS, DAY_MS] {
        let mut clock = WallClock::new(ClockStatus::Pending);
        for verdict in [ClockStatus::Pending, ClockStatus::Uncompared, ClockStatus::Wrong { ahead_ms }] {
            clock.on_clock_status(time_ms(0), verdict);
            assert!(accepted_offsets(&mut clock, 0, ahead_ms).contains(&0), "{verdict:?}");
        }
    }
}

#[test]
fn a_standalone_broker_keeps_accepting_both_sides_of_a_step() {
    for (step_ms, accepted) in [(-DAY_MS, -DAY_MS - 60_000..=60_000), (DAY_MS, -60_000..=DAY_MS + 60_000)] {
        let mut clock = WallClock::new(ClockStatus::Alone);
        assert_eq!(accepted_offsets(&mut clock, 0, 0), -60_000..=60_000);
        for ms in [100, 10 * DAY_MS as u64] {
            clock.on_clock_status(time_ms(ms), ClockStatus::Alone);
            assert_eq!(accepted_offsets(&mut clock, ms, step_ms), accepted);
        }
    }
}

#[test]
fn a_standalone_broker_doubts_a_clock_that_is_far_from_its_last_run() {
    let started = |ahead_ms: i64| {
        let mut clock = WallClock::new(ClockStatus::Alone);
        clock.detect_jump(time_ms(0), Timestamp(NOON + ahead_ms));
        clock.check_against_last_run(time_ms(0), Timestamp(NOON + ahead_ms), Timestamp(NOON - DAY_MS / 2));
        clock
    };

    let mut behind = started(-DAY_MS);
    assert!(accepted_offsets(&mut behind, DAY_MS as u64, -DAY_MS).contains(&0));
    assert_eq!(*accepted_offsets(&mut behind, DAY_MS as u64, 0).end(), 60_000, "the clock was corrected");

    let mut ahead = started(DAY_MS);
    assert_eq!(accepted_offsets(&mut ahead, 0, DAY_MS), -DAY_MS / 2 - 60_000..=DAY_MS + 60_000);
}

#[test]
fn a_refused_timestamp_is_reported_for_a_while_or_until_the_clock_is_set() {
    let mut clock = WallClock::new(ClockStatus::Alone);
    clock.detect_jump(time_ms(0), Timestamp(NOON));
    clock.on_refused_timestamp(time_ms(0), DAY_MS);
    assert_eq!(clock.refused_ahead_ms(time_ms(1000)), Some(DAY_MS));
    assert_eq!(clock.refused_ahead_ms(time_ms(0) + limits::TIMESTAMP_REFUSAL_REPORT_TIME), None);

    clock.detect_jump(time_ms(2000), Timestamp(NOON + DAY_MS));
    assert_eq!(clock.refused_ahead_ms(time_ms(2000)), None);
}
