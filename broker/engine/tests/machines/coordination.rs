//! The driver and the coordinator, with a counter as their state machine.

use std::assert_matches;

use quire_engine::coordination::{
    Command, Driver, Event, Input, KeyValue, Leadership, LoadId, Now, Output, Rejection, RequestId,
    StateMachine,
};
use quire_engine::{Random, SplitMix64, Time};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};

/// Adds each request to its value, and responds with the sum.
#[derive(Debug)]
struct SummingMachine(u8);

#[derive(Debug, Clone, PartialEq)]
enum Error {
    Rejected(Rejection),
    Corrupt,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        Error::Rejected(rejection)
    }
}

impl From<&'static str> for Error {
    fn from(_: &'static str) -> Error {
        Error::Corrupt
    }
}

impl StateMachine for SummingMachine {
    type Request = u8;
    type Response = u8;
    type Error = Error;
    type DecodeError = &'static str;
    type Topics = ();
    type Notice = ();

    const NO_OP_KEY: &'static [u8] = b"mark";

    fn appends_max(&self) -> usize {
        1
    }

    fn replay(&mut self, _: &[u8], value: Option<&[u8]>) -> Result<(), &'static str> {
        self.0 = *value.and_then(<[u8]>::first).ok_or("no value")?;
        Ok(())
    }

    fn unreadable_batch(_: Offset) -> &'static str {
        "no records"
    }

    fn reset(&mut self) {
        self.0 = 0;
    }

    fn resume(&mut self, _: Now, _: &mut Output<Self>) {}

    fn set_topics(&mut self, _: Now, (): (), _: Option<&mut Output<Self>>) {}

    fn decide(&mut self, _: Now, id: RequestId, add: u8, _: &mut dyn Random, output: &mut Output<Self>) {
        self.0 += add;
        output.append([sum_record(self.0)]);
        output.respond(id, Ok(self.0), true);
    }
}

fn sum_record(value: u8) -> KeyValue {
    ("sum".into(), Some(vec![value].into()))
}

fn counter_driver() -> impl FnMut(Event<SummingMachine>) -> Vec<Command<SummingMachine>> {
    let now = Now { time: Time::ZERO, wall: Timestamp(0), is_trusted: true };
    let mut driver = Driver::new(SummingMachine(0));
    move |event| driver.handle(now, event, &mut SplitMix64::new(1))
}

fn replay(
    report: &mut impl FnMut(Event<SummingMachine>) -> Vec<Command<SummingMachine>>,
    load: LoadId,
    records: Vec<KeyValue>,
) {
    for input in [Input::Topics(()), Input::Loaded { load, records }, Input::LoadEnd(load)] {
        assert!(report(Event::Input(input)).is_empty());
    }
}

fn leadership_event(epoch: u32, committed: Option<u64>) -> Event<SummingMachine> {
    let (leader_epoch, committed) = (LeaderEpoch(epoch), committed.map(Offset));
    Event::Partition(Some(Leadership { leader_epoch, has_enough_replicas: true, committed }))
}

#[test]
fn log_is_read_once_after_it_is_fully_committed() {
    let mut report = counter_driver();
    let [Command::Drain(load)] = report(leadership_event(1, None))[..] else { panic!("it drains") };
    assert!(report(Event::Drained(load, Offset(7))).is_empty());
    assert!(report(leadership_event(1, Some(6))).is_empty());
    assert!(
        matches!(report(leadership_event(1, Some(7)))[..], [Command::Read(read, Offset(7))] if read == load)
    );
    assert!(report(leadership_event(1, Some(8))).is_empty());
}

#[test]
fn load_of_an_old_leader_epoch_is_not_read() {
    let mut report = counter_driver();
    let [Command::Drain(first)] = report(leadership_event(1, Some(7)))[..] else { panic!("it only drains") };
    let [Command::Drain(second)] = report(leadership_event(2, Some(7)))[..] else {
        panic!("it drains again")
    };
    assert!(report(Event::Drained(first, Offset(7))).is_empty());
    assert!(report(Event::Partition(None)).is_empty());
    assert!(report(Event::Drained(second, Offset(7))).is_empty());
}

#[test]
fn any_machine_is_loaded_responds_after_commit_and_is_reloaded_after_a_failed_append() {
    let mut report = counter_driver();
    let add = |request| Event::Input(Input::Request { id: RequestId(1), request });
    let [Command::Drain(load)] = report(leadership_event(1, None))[..] else { panic!("no load") };
    assert_matches!(report(add(1))[..], [Command::Respond(_, Err(Error::Rejected(Rejection::Loading)))]);
    replay(&mut report, load, vec![sum_record(5), ("mark".into(), None)]);
    let [Command::Append { serial, ref records, .. }] = report(add(2))[..] else { panic!("no append") };
    assert_eq!(*records, [sum_record(7)]);
    assert_matches!(report(Event::Appended(serial, Ok(())))[..], [Command::Respond(_, Ok(7))]);

    let [Command::Append { serial, .. }] = report(add(1))[..] else { panic!("no append") };
    let failed = report(Event::Appended(serial, Err(ErrorCode::TimedOut)));
    let [Command::Respond(_, Err(ref error)), Command::Drain(load)] = failed[..] else { panic!("no reload") };
    assert_eq!(*error, Error::Rejected(Rejection::Unknown));
    replay(&mut report, load, vec![sum_record(7), ("sum".into(), None)]);
    assert_matches!(report(add(1))[..], [Command::Respond(_, Err(Error::Corrupt))]);
}
