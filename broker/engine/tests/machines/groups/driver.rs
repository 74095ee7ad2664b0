//! When the driver has the log read.

use quire_engine::coordination::{Command, Driver, Event, Leadership, Now};
use quire_engine::group::GroupSettings;
use quire_engine::group::coordinator::Coordinator;
use quire_engine::{SplitMix64, Time};
use quire_protocol::{LeaderEpoch, Offset, Timestamp};

fn driver() -> impl FnMut(Event<Coordinator>) -> Vec<Command<Coordinator>> {
    let now = Now { time: Time::ZERO, wall: Timestamp(0), is_trusted: true, has_older_brokers: false };
    let mut driver = Driver::new(Coordinator::new(GroupSettings::default()));
    move |event| driver.handle(now, event, &mut SplitMix64::new(1))
}

fn leads(epoch: u32, committed: Option<u64>) -> Event<Coordinator> {
    let (leader_epoch, committed) = (LeaderEpoch(epoch), committed.map(Offset));
    Event::Partition(Some(Leadership { leader_epoch, has_enough_replicas: true, committed }))
}

#[test]
fn the_log_is_read_once_after_all_of_it_is_committed() {
    let mut report = driver();
    let [Command::Drain(load)] = report(leads(1, None))[..] else { panic!("it drains") };
    assert!(report(Event::Drained(load, Offset(7))).is_empty());
    assert!(report(leads(1, Some(6))).is_empty());
    assert!(matches!(report(leads(1, Some(7)))[..], [Command::Read(read, Offset(7))] if read == load));
    assert!(report(leads(1, Some(8))).is_empty());
}

#[test]
fn nothing_is_read_for_a_leadership_that_is_over() {
    let mut report = driver();
    let [Command::Drain(first)] = report(leads(1, Some(7)))[..] else { panic!("it only drains") };
    let [Command::Drain(second)] = report(leads(2, Some(7)))[..] else { panic!("it drains again") };
    assert!(report(Event::Drained(first, Offset(7))).is_empty());
    assert!(report(Event::Partition(None)).is_empty());
    assert!(report(Event::Drained(second, Offset(7))).is_empty());
}
