//! Detection of wrong wall clocks, and when a broker may trust its own for retention.

use std::time::Duration;

use quire_engine::controller::clocks::{ClockVerdict, Clocks};
use quire_engine::controller::{Image, Request};
use quire_engine::wall_clock::WallClock;
use quire_protocol::{BrokerId, Timestamp, limits};

use crate::fixtures::{TestController, at, registration};

const SESSION: Duration = Duration::from_secs(1);
const OFFSET_MAX: Duration = Duration::from_secs(30);
const DAY_MS: i64 = 24 * 3600 * 1000;
const NOON: i64 = 1_700_000_000_000;

/// Brokers 1 to `count`, all of them unfenced.
fn image(count: u32) -> Image {
    image_with_fenced(count, 0)
}

/// Brokers 1 to `unfenced`, and `fenced` more that are fenced.
fn image_with_fenced(unfenced: u32, fenced: u32) -> Image {
    let mut controller = TestController::new(7);
    for broker in (1..=unfenced).map(BrokerId) {
        controller.join(broker, "");
    }
    for broker in (unfenced + 1..=unfenced + fenced).map(BrokerId) {
        controller.commit(Request::RegisterBroker(registration(broker)));
    }
    Image::clone(controller.image())
}

/// Returns a function from the time (ms), a broker and its clock's offset (ms) to the verdict on that clock.
fn comparer(image: Image) -> impl FnMut(u64, u32, i64) -> ClockVerdict {
    let mut clocks = Clocks::new(at(0), SESSION, OFFSET_MAX);
    move |ms, id, ahead| clocks.compare(at(ms), &image, BrokerId(id), Timestamp(NOON + ms as i64 + ahead))
}

/// Returns a function that stamps a record, applies a verdict, and returns the timestamp's offset (ms).
fn stamper() -> impl FnMut(u64, i64, Option<ClockVerdict>) -> i64 {
    let mut clock = WallClock::new(ClockVerdict::Pending);
    move |ms, ahead, verdict| {
        let wall = Timestamp(NOON + ms as i64 + ahead);
        clock.sample(at(ms), wall);
        let stamped = clock.timestamp_floor(at(ms)).stamp(at(ms), wall);
        verdict.into_iter().for_each(|verdict| clock.on_verdict(at(ms), verdict));
        stamped.0 - NOON - ms as i64
    }
}

/// Returns the verdicts on clocks with these offsets (ms), after two session timeouts.
fn verdicts(ahead_ms: &[i64]) -> Vec<ClockVerdict> {
    let mut shows = comparer(image(ahead_ms.len() as u32));
    let mut round = |ms| (1..).zip(ahead_ms).map(|(id, ahead)| shows(ms, id, *ahead)).collect::<Vec<_>>();
    round(100);
    round(1100);
    round(2100)
}

#[test]
fn only_the_clock_that_differs_from_the_majority_is_wrong() {
    use ClockVerdict::{Right, Wrong};
    assert_eq!(verdicts(&[0, 29_000, 10 * DAY_MS]), [Right, Right, Wrong { ahead_ms: 10 * DAY_MS - 29_000 }]);
    assert_eq!(
        verdicts(&[-DAY_MS, 0, 0]),
        [Wrong { ahead_ms: -DAY_MS }, Right, Right],
        "the controller's own"
    );
    assert_eq!(verdicts(&[0, 0, 0, 0, 31_000]), [Right, Right, Right, Right, Wrong { ahead_ms: 31_000 }]);
}

#[test]
fn where_no_time_has_a_majority_every_clock_is_wrong() {
    use ClockVerdict::{Alone, Wrong};
    assert_eq!(verdicts(&[5]), [Alone]);
    assert_eq!(verdicts(&[0, DAY_MS]), [Wrong { ahead_ms: -DAY_MS }, Wrong { ahead_ms: DAY_MS }]);
    assert!(verdicts(&[0, DAY_MS, 5 * DAY_MS]).iter().all(|verdict| matches!(verdict, Wrong { .. })));
}

#[test]
fn verdicts_wait_one_session_for_missing_clocks() {
    let mut shows = comparer(image(3));
    assert_eq!(shows(10, 1, 0), ClockVerdict::Pending);
    assert_eq!(shows(20, 2, DAY_MS), ClockVerdict::Pending, "two that differ would make each other wrong");
    assert_eq!(shows(1001, 2, DAY_MS), ClockVerdict::Pending, "broker 3 may show the same");
    assert_eq!(shows(2001, 2, DAY_MS), ClockVerdict::Wrong { ahead_ms: DAY_MS });
    assert_eq!(shows(2002, 3, 0), ClockVerdict::Right);
    // The last clock of an unreachable broker still counts.
    assert_eq!(shows(9000, 1, 0), ClockVerdict::Right);
    assert_eq!(shows(9001, 2, DAY_MS), ClockVerdict::Wrong { ahead_ms: DAY_MS });
    assert_eq!(shows(9002, 2, 0), ClockVerdict::Right, "it was set right");
}

/// Regression: after a power loss, the first broker to return had a clock a day ahead, and deleted records
/// that had not expired.
#[test]
fn a_clock_is_not_trusted_while_all_other_brokers_are_away() {
    let mut shows = comparer(image_with_fenced(1, 2));
    for ms in [1500, 3499] {
        assert_eq!(shows(ms, 1, DAY_MS), ClockVerdict::Pending, "the others may be starting too");
    }
    for ms in [3500, 3_600_000] {
        assert_eq!(shows(ms, 1, DAY_MS), ClockVerdict::Uncompared);
    }
    assert_eq!(shows(3_600_010, 2, DAY_MS), ClockVerdict::Right);
}

/// Regression: after a suspend, the broker with the first heartbeat lost its leaderships, because only its
/// clock appeared to have jumped.
#[test]
fn a_jump_of_all_clocks_makes_none_wrong() {
    let mut shows = comparer(image(3));
    for id in 1..=3 {
        shows(5000, id, 0);
    }
    assert_eq!(shows(5200, 1, DAY_MS), ClockVerdict::Pending);
    assert_eq!(shows(5210, 2, DAY_MS), ClockVerdict::Right);
    assert_eq!(shows(5400, 1, DAY_MS), ClockVerdict::Right);
    assert_eq!(shows(5410, 3, DAY_MS), ClockVerdict::Right);
}

#[test]
fn a_clock_is_trusted_once_others_confirm_it_and_not_after_it_jumped() {
    let mut clock = WallClock::new(ClockVerdict::Pending);
    assert_eq!(clock.sample(at(0), Timestamp(NOON)), None);
    assert!(!clock.is_trusted(at(0)));
    clock.on_verdict(at(0), ClockVerdict::Right);
    assert!(clock.is_trusted(at(1)));
    // The clock jumps forward and back.
    assert_eq!(clock.sample(at(1000), Timestamp(NOON + 1000 + DAY_MS)), Some(DAY_MS));
    assert!(!clock.is_trusted(at(1000)));
    assert_eq!(clock.sample(at(2000), Timestamp(NOON + 2000)), Some(-DAY_MS));
    clock.on_verdict(at(1500), ClockVerdict::Right);
    assert!(!clock.is_trusted(at(2000)), "the verdict is about an earlier sample");
    clock.on_verdict(at(2000), ClockVerdict::Right);
    assert!(clock.is_trusted(at(2001)));
    clock.on_verdict(at(3000), ClockVerdict::Wrong { ahead_ms: DAY_MS });
    assert!(!clock.is_trusted(at(3001)));
}

/// Regression: a leader whose clock had just jumped back gave the first records of an empty log append times
/// of days ago, and the next leader deleted them as expired.
#[test]
fn timestamps_do_not_follow_a_backward_jump() {
    let mut stamp = stamper();
    assert_eq!(stamp(0, 0, Some(ClockVerdict::Right)), 0);
    assert_eq!(stamp(1000, -DAY_MS, None), 0);
    assert_eq!(stamp(2000, -2 * DAY_MS, Some(ClockVerdict::Wrong { ahead_ms: -2 * DAY_MS })), 0);
    assert_eq!(stamp(3000, DAY_MS, None), DAY_MS, "a machine that slept wakes with the right time");
    assert_eq!(stamp(4000, -DAY_MS, Some(ClockVerdict::Right)), 0);
    assert_eq!(stamp(5000, -DAY_MS, None), -DAY_MS, "the others confirm it: it was ahead before");
}

/// Regression: a broker's clock jumped back right after startup. It led before its clock was compared, and
/// the next leader deleted its records as expired.
#[test]
fn timestamps_do_not_follow_a_backward_jump_before_the_first_verdict() {
    let mut stamp = stamper();
    assert_eq!(stamp(0, -3 * DAY_MS, None), -3 * DAY_MS);
    assert_eq!(stamp(1000, 0, None), 0, "it was set");
    assert_eq!(stamp(2000, -DAY_MS, Some(ClockVerdict::Pending)), 0);
    assert_eq!(stamp(3000, -2 * DAY_MS, Some(ClockVerdict::Wrong { ahead_ms: -2 * DAY_MS })), 0);
    assert_eq!(stamp(4000, -DAY_MS, Some(ClockVerdict::Right)), 0);
    assert_eq!(stamp(5000, -DAY_MS, None), -DAY_MS, "the others confirm it");
    assert_eq!(stamp(6000, -2 * DAY_MS, None), -DAY_MS, "earlier samples no longer count");
}

#[test]
fn a_standalone_broker_waits_after_its_clock_jumped() {
    let mut clock = WallClock::new(ClockVerdict::Alone);
    clock.sample(at(0), Timestamp(NOON));
    assert!(clock.is_trusted(at(0)));
    assert_eq!(clock.sample(at(5000), Timestamp(NOON + 14_000)), None, "a small step is none");
    assert!(clock.sample(at(6000), Timestamp(NOON + DAY_MS)).is_some());
    let rest = limits::CLOCK_JUMP_SETTLE_TIME;
    assert!(!clock.is_trusted(at(6000)) && !clock.is_trusted(at(5999) + rest));
    assert!(clock.is_trusted(at(6000) + rest));
}

#[test]
fn a_standalone_broker_that_starts_long_after_its_last_start_waits_too() {
    let is_trusted = |since_ms: i64| {
        let mut clock = WallClock::new(ClockVerdict::Alone);
        clock.sample(at(0), Timestamp(NOON));
        let is_doubted = clock.remember(at(0), Timestamp(NOON), Timestamp(NOON - since_ms));
        assert_eq!(clock.is_trusted(at(1)), !is_doubted);
        assert!(clock.is_trusted(at(0) + limits::CLOCK_JUMP_SETTLE_TIME));
        !is_doubted
    };
    assert!(is_trusted(0) && is_trusted(DAY_MS / 2));
    assert!(!is_trusted(10 * DAY_MS), "it was away, or the clock is ahead");
    assert!(!is_trusted(-DAY_MS), "the clock is behind, or was ahead");
}

/// Regression: a broker started with a clock eight days behind, and led until it was relieved a session
/// later. After a restart only the append times gave the age of its records, and retention deleted them.
#[test]
fn clock_that_starts_behind_uses_the_time_of_the_other_brokers() {
    let (right, behind) = (Timestamp(1_700_000_000_000), Timestamp(1_699_300_000_000));
    let image = image_with_fenced(2, 1);
    let mut clocks = Clocks::new(at(0), Duration::from_secs(1), Duration::from_secs(3));
    clocks.compare(at(0), &image, BrokerId(1), right);
    clocks.compare(at(0), &image, BrokerId(2), right);

    let mut wall = WallClock::new(ClockVerdict::Pending);
    wall.sample(at(0), behind);
    wall.on_verdict(at(0), clocks.compare(at(0), &image, BrokerId(3), behind));
    let later = Timestamp(behind.0 + 50);
    wall.sample(at(50), later);
    assert_eq!(wall.timestamp_floor(at(50)).stamp(at(50), later), Timestamp(right.0 + 50));
    assert!(!wall.is_trusted(at(50)));
}

#[test]
fn appends_wait_for_the_first_conclusive_clock_verdict() {
    let behind = ClockVerdict::Wrong { ahead_ms: -DAY_MS };
    let started = || {
        let mut clock = WallClock::new(ClockVerdict::Pending);
        clock.sample(at(0), Timestamp(NOON - DAY_MS));
        assert!(clock.awaits_verdict());
        clock
    };
    assert!(!WallClock::new(ClockVerdict::Alone).awaits_verdict());
    for verdict in [ClockVerdict::Alone, ClockVerdict::Uncompared, ClockVerdict::Right, behind] {
        let mut clock = started();
        clock.on_verdict(at(0), verdict);
        clock.on_verdict(at(100), ClockVerdict::Pending);
        assert!(!clock.awaits_verdict(), "{verdict:?}");
    }

    let mut jumped = started();
    jumped.sample(at(50), Timestamp(NOON - 2 * DAY_MS));
    jumped.on_verdict(at(0), behind);
    assert!(jumped.awaits_verdict(), "the verdict is about a time that the clock no longer shows");

    let mut pending = started();
    for ms in [0, 5_000, 3_600_000] {
        pending.on_verdict(at(ms), ClockVerdict::Pending);
        assert!(
            pending.awaits_verdict(),
            "controllers may change many times, and sessions may be long: {ms}"
        );
    }
}

/// Regression: a broker with a clock behind was elected, and the controller changed before the verdict. The
/// new controller assumed a recent jump, and waited another session.
#[test]
fn a_new_controller_reports_a_clock_that_is_behind_as_soon_as_it_has_the_others() {
    let image = image(3);
    let mut clocks = Clocks::new(at(0), SESSION, OFFSET_MAX);
    let mut shows =
        |id: u32, ahead: i64| clocks.compare(at(10), &image, BrokerId(id), Timestamp(NOON + ahead));
    assert_eq!([shows(1, 0), shows(2, 0)], [ClockVerdict::Pending; 2]);
    assert_eq!(shows(3, -DAY_MS), ClockVerdict::Wrong { ahead_ms: -DAY_MS });
}
