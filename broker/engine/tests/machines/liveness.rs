//! Broker sessions: when brokers are fenced and unfenced, and how often that is proposed.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::brokers::liveness::{Action, Heartbeat, Input, Liveness};
use quire_engine::controller::image::BrokerState;
use quire_engine::controller::{Image, RegisterBroker, Request};
use quire_engine::machine::EventMachine;
use quire_protocol::BrokerId;

use crate::fixtures::{self, TestController, TestDriver, seconds};

const SESSION_TIMEOUT: Duration = Duration::from_secs(8);
const BROKER_1: BrokerId = BrokerId(1);
const BROKER_2: BrokerId = BrokerId(2);

/// A controller with two brokers, and their sessions.
struct Harness {
    controller: TestController,
    liveness: Liveness,
}

impl Harness {
    /// Starts the sessions at time zero.
    fn new() -> Harness {
        let mut controller = TestController::new(7);
        for broker in [BROKER_1, BROKER_2] {
            controller.commit(registration(broker, 1));
        }
        let image = Arc::clone(controller.image());
        Harness { controller, liveness: Liveness::new(Time::ZERO, SESSION_TIMEOUT, image, None) }
    }

    fn handle(&mut self, at: Duration, input: Input) -> Vec<Request> {
        let actions = self.liveness.on(Time::after_origin(at), input);
        actions.into_iter().map(|Action::Propose { request, .. }| request).collect()
    }

    fn send_heartbeat(&mut self, at: Duration, broker: BrokerId) -> Vec<Request> {
        let heartbeat = self.heartbeat(broker);
        self.handle(at, Input::Heartbeat(heartbeat))
    }

    fn heartbeat(&self, broker: BrokerId) -> Heartbeat {
        let epoch = self.broker_epoch(broker);
        Heartbeat {
            broker,
            epoch,
            is_caught_up: true,
            wants_drain: false,
            cannot_write: false,
            is_unreachable: false,
            is_slow: false,
            clock: ClockStatus::Right,
        }
    }

    /// Commits a request, and passes the new image to the sessions.
    fn commit(&mut self, at: Duration, request: Request) -> Vec<Request> {
        self.controller.commit(request);
        let image = Arc::clone(self.controller.image());
        self.handle(at, Input::Image(image))
    }

    fn image(&self) -> &Image {
        self.controller.image()
    }

    fn broker_epoch(&self, broker: BrokerId) -> u64 {
        self.image().broker(broker).expect("it is registered").epoch
    }

    fn fence_request(&self, broker: BrokerId) -> Request {
        Request::FenceBroker { broker, epoch: self.broker_epoch(broker) }
    }

    fn unfence_request(&self, broker: BrokerId) -> Request {
        Request::UnfenceBroker { broker, epoch: self.broker_epoch(broker) }
    }

    fn unfence_all(&mut self) {
        for broker in [BROKER_1, BROKER_2] {
            let request = self.unfence_request(broker);
            assert_eq!(self.send_heartbeat(Duration::ZERO, broker), slice::from_ref(&request));
            assert_eq!(self.commit(Duration::ZERO, request), []);
        }
    }

    fn deadline(&self) -> Option<Duration> {
        self.liveness.deadline().map(|deadline| deadline.since(Time::ZERO))
    }
}

fn registration(broker: BrokerId, incarnation: u8) -> Request {
    let first = fixtures::registration(broker);
    Request::RegisterBroker(RegisterBroker { incarnation: [incarnation; 16], ..first })
}

#[test]
fn heartbeat_unfences_once_and_session_expiry_fences_once() {
    let mut harness = Harness::new();
    assert_eq!(harness.deadline(), None, "fenced brokers have no deadline");
    harness.unfence_all();
    assert_eq!(harness.send_heartbeat(seconds(5), BROKER_1), []);
    assert_eq!(harness.deadline(), Some(seconds(8)));
    assert_eq!(harness.handle(seconds(8) - Duration::from_nanos(1), Input::TimePassed), []);
    let fence = harness.fence_request(BROKER_2);
    assert_eq!(harness.handle(seconds(8), Input::TimePassed), slice::from_ref(&fence));
    assert_eq!(harness.handle(seconds(9), Input::TimePassed), [], "it is already proposed");
    assert_eq!(harness.commit(seconds(9), fence), []);
    assert_eq!(harness.deadline(), Some(seconds(13)));
    let actions = harness.send_heartbeat(seconds(10), BROKER_2);
    assert_eq!(actions, [harness.unfence_request(BROKER_2)], "it is back");
}

#[test]
fn new_controller_gives_every_broker_a_full_session() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let image = Arc::clone(harness.controller.image());
    harness.liveness = Liveness::new(Time::after_origin(seconds(100)), SESSION_TIMEOUT, image, None);
    assert_eq!(harness.deadline(), Some(seconds(108)));
    assert_eq!(harness.handle(seconds(107), Input::TimePassed), []);
    let both = [harness.fence_request(BROKER_1), harness.fence_request(BROKER_2)];
    assert_eq!(harness.handle(seconds(108), Input::TimePassed), both);
}

#[test]
fn previous_controllers_session_runs_from_its_last_message() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let image = Arc::clone(harness.controller.image());
    let last_contact = |at| Some((BROKER_2, Time::after_origin(at)));
    let now = Time::after_origin(seconds(100));
    harness.liveness = Liveness::new(now, SESSION_TIMEOUT, Arc::clone(&image), last_contact(seconds(95)));
    assert_eq!(harness.handle(seconds(102), Input::TimePassed), []);
    assert_eq!(harness.handle(seconds(103), Input::TimePassed), [harness.fence_request(BROKER_2)]);
    assert_eq!(harness.deadline(), Some(seconds(108)), "the others have a whole one");

    harness.liveness = Liveness::new(now, SESSION_TIMEOUT, image, last_contact(seconds(95)));
    assert_eq!(harness.send_heartbeat(seconds(101), BROKER_2), []);
    let actions = harness.handle(seconds(108), Input::TimePassed);
    assert_eq!(actions, [harness.fence_request(BROKER_1)], "it only handed over");
}

#[test]
fn failed_fencing_is_retried_with_backoff() {
    let mut harness = Harness::new();
    harness.unfence_all();
    harness.send_heartbeat(seconds(6), BROKER_1);
    let fence = harness.fence_request(BROKER_2);
    let mut now = seconds(8);
    assert_eq!(harness.handle(now, Input::TimePassed), slice::from_ref(&fence));
    for _ in 0..5 {
        assert_eq!(harness.handle(now, Input::Failed { broker: BROKER_2 }), []);
        assert_eq!(harness.handle(now, Input::TimePassed), []);
        assert_eq!(harness.deadline(), Some(now + seconds(1)));
        now += seconds(1);
        assert_eq!(harness.handle(now, Input::TimePassed), slice::from_ref(&fence));
        assert_eq!(harness.send_heartbeat(now, BROKER_1), []);
    }
    harness.handle(now, Input::Failed { broker: BROKER_2 });
    assert_eq!(harness.send_heartbeat(now, BROKER_2), []);
    assert_eq!(harness.deadline(), Some(now + SESSION_TIMEOUT), "it spoke before it was fenced");
}

#[test]
fn failed_unfencing_is_retried_on_a_later_heartbeat() {
    let mut harness = Harness::new();
    assert_eq!(harness.send_heartbeat(seconds(1), BROKER_1), [harness.unfence_request(BROKER_1)]);
    assert_eq!(harness.handle(seconds(1), Input::Failed { broker: BROKER_1 }), []);
    assert_eq!(harness.send_heartbeat(seconds(1), BROKER_1), []);
    assert_eq!(harness.send_heartbeat(seconds(2), BROKER_1), [harness.unfence_request(BROKER_1)]);
}

#[test]
fn stale_or_lagging_heartbeat_does_not_unfence() {
    let mut harness = Harness::new();
    let behind = Heartbeat { is_caught_up: false, ..harness.heartbeat(BROKER_1) };
    assert_eq!(harness.handle(seconds(1), Input::Heartbeat(behind)), []);
    let earlier = harness.heartbeat(BROKER_1);
    harness.commit(seconds(2), registration(BROKER_1, 2));
    assert_eq!(harness.handle(seconds(3), Input::Heartbeat(earlier)), []);
    assert_eq!(harness.send_heartbeat(seconds(3), BROKER_1), [harness.unfence_request(BROKER_1)]);
}

#[test]
fn a_broker_that_wants_to_stop_is_drained_again_with_every_heartbeat() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let stopping = Heartbeat { wants_drain: true, ..harness.heartbeat(BROKER_1) };
    let drain = Request::DrainBroker { broker: BROKER_1, epoch: stopping.epoch };
    assert_eq!(harness.handle(seconds(1), Input::Heartbeat(stopping)), slice::from_ref(&drain));
    assert_eq!(harness.handle(seconds(1), Input::Heartbeat(stopping)), []);
    harness.commit(seconds(1), drain.clone());
    assert_eq!(harness.image().broker(BROKER_1).map(|broker| broker.state), Some(BrokerState::Draining));
    assert_eq!(harness.handle(seconds(2), Input::Heartbeat(stopping)), [drain]);
}

#[test]
fn a_broker_that_cannot_write_is_relieved_until_it_can() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let full = Heartbeat { cannot_write: true, ..harness.heartbeat(BROKER_1) };
    let relieve = Request::RelieveBroker { broker: BROKER_1, epoch: full.epoch };
    assert_eq!(harness.handle(seconds(1), Input::Heartbeat(full)), slice::from_ref(&relieve));
    assert_eq!(harness.handle(seconds(1), Input::Heartbeat(full)), [], "it is already proposed");
    harness.commit(seconds(1), relieve.clone());
    assert_eq!(harness.image().broker(BROKER_1).map(|broker| broker.state), Some(BrokerState::Relieved));
    let again = slice::from_ref(&relieve);
    assert_eq!(harness.handle(seconds(2), Input::Heartbeat(full)), again, "others may take over by now");
    assert_eq!(harness.handle(seconds(2), Input::Heartbeat(full)), [], "nothing has changed since");
    harness.commit(seconds(2), registration(BROKER_2, 2));
    assert_eq!(harness.handle(seconds(2), Input::Heartbeat(full)), again);
    let unfence = harness.unfence_request(BROKER_1);
    let actions = harness.send_heartbeat(seconds(3), BROKER_1);
    assert_eq!(actions, slice::from_ref(&unfence), "there is space again");
    harness.commit(seconds(3), unfence);
    assert_eq!(harness.send_heartbeat(seconds(4), BROKER_1), []);

    // Heartbeats do not undo an operator's drain.
    harness.commit(seconds(4), Request::DrainBroker { broker: BROKER_1, epoch: full.epoch });
    assert_eq!(harness.handle(seconds(5), Input::Heartbeat(full)), []);
    assert_eq!(harness.send_heartbeat(seconds(6), BROKER_1), []);
}

#[test]
fn a_broker_that_stays_drained_is_relieved_once_after_each_change() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let epoch = harness.broker_epoch(BROKER_1);
    harness.commit(seconds(1), Request::KeepDrained { broker: BROKER_1, is_kept: true });
    harness.commit(seconds(1), Request::DrainBroker { broker: BROKER_1, epoch });

    for incarnation in [2, 3] {
        assert_eq!(
            harness.send_heartbeat(seconds(2), BROKER_1),
            [Request::RelieveBroker { broker: BROKER_1, epoch }]
        );
        assert_eq!(harness.send_heartbeat(seconds(2), BROKER_1), []);
        harness.commit(seconds(2), registration(BROKER_2, incarnation));
    }
}

#[test]
fn a_broker_with_a_wrong_clock_is_relieved_until_the_clock_is_right() {
    let mut harness = Harness::new();
    harness.unfence_all();
    let shows =
        |harness: &Harness, clock| Input::Heartbeat(Heartbeat { clock, ..harness.heartbeat(BROKER_1) });
    let wrong = shows(&harness, ClockStatus::Wrong { ahead_ms: 864_000_000 });
    let unjudged = shows(&harness, ClockStatus::Pending);
    assert_eq!(harness.handle(seconds(1), unjudged.clone()), []);
    let relieve = Request::RelieveBroker { broker: BROKER_1, epoch: harness.broker_epoch(BROKER_1) };
    assert_eq!(harness.handle(seconds(1), wrong), slice::from_ref(&relieve));
    harness.commit(seconds(1), relieve.clone());
    let actions = harness.handle(seconds(2), unjudged);
    assert_eq!(actions, [relieve], "a new controller has not compared clocks yet");
    let unfence = harness.unfence_request(BROKER_1);
    assert_eq!(harness.send_heartbeat(seconds(3), BROKER_1), [unfence]);
}

/// Its machine may be suspended, and no other broker could lead.
#[test]
fn sole_broker_is_never_fenced() {
    let mut controller = TestController::new(7);
    controller.commit(registration(BROKER_1, 1));
    controller.commit(Request::UnfenceBroker { broker: BROKER_1, epoch: 1 });
    let mut liveness = Liveness::new(Time::ZERO, SESSION_TIMEOUT, Arc::clone(controller.image()), None);
    let (late, mut actions) = (Time::after_origin(10 * SESSION_TIMEOUT), Vec::new());
    liveness.handle(late, Input::TimePassed, &mut actions);
    assert!(actions.is_empty() && liveness.deadline().is_none(), "{actions:?}");
    controller.commit(registration(BROKER_2, 1));
    liveness.handle(late, Input::Image(Arc::clone(controller.image())), &mut actions);
    let fence = |broker| Request::FenceBroker { broker, epoch: 1 };
    assert_eq!(
        actions,
        [Action::Propose { broker: BROKER_1, request: fence(BROKER_1) }],
        "another one could lead now"
    );
}
