//! Members with a grace: their removal after a closed connection or a silence, and what must not remove them.

use std::time::Duration;

use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{ConnectionId, Grace, MemberRef};
use quire_engine::group::{Generation, Heartbeat, Request, Response};
use quire_engine::transaction::request::TransactionalProducer;

use crate::groups::rig::{
    GROUP, Rig, commit_request, heartbeat_request, join_request, offset, partition, partitions, topics,
};
use crate::groups::transactions::{send_commit, transaction};

const SESSION: Duration = Duration::from_secs(8);
const GRACE: Duration = Duration::from_secs(2);
const MILLISECOND: Duration = Duration::from_millis(1);

fn over(connection: u64, heartbeat: Heartbeat) -> Heartbeat {
    let grace = Grace { connection: ConnectionId(connection), duration: GRACE };
    Heartbeat { grace: Some(grace), ..heartbeat }
}

fn join() -> Heartbeat {
    Heartbeat { session: Some(SESSION), ..join_request("m1", &["a"]) }
}

/// Returns a coordinator whose member "m1" has joined with this request, and owns the only partition.
fn joined_with(request: Heartbeat) -> Rig {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    assert_eq!(rig.join_group(request), (1, partitions("a", [0])));
    rig
}

fn close(rig: &mut Rig, connection: u64) {
    assert_eq!(rig.request(Request::Disconnected(ConnectionId(connection))), Ok(Response::Done));
}

/// Fires each timer when it is due, and returns how long the first removal took.
fn time_until_removal(rig: &mut Rig) -> Duration {
    let started = rig.now.time;
    while rig.removed.is_empty() {
        rig.wait(rig.coordinator().deadline().expect("a member has a timer").since(rig.now.time));
    }
    rig.now.time.since(started)
}

#[test]
fn a_member_is_removed_one_grace_after_its_connection_has_closed() {
    for kind in [MemberKind::Native, MemberKind::Share] {
        let mut rig = joined_with(over(1, Heartbeat { kind, ..join() }));
        rig.wait(GRACE / 4);
        close(&mut rig, 1);
        rig.wait(GRACE / 4);
        close(&mut rig, 1);
        assert_eq!(time_until_removal(&mut rig), GRACE * 3 / 4, "a repeated report changes nothing");
        assert_eq!(rig.removed, ["m1 Disconnected"]);
    }
}

#[test]
fn the_next_heartbeat_of_another_member_gets_the_partitions_at_the_removal() {
    let mut rig = joined_with(over(1, join()));
    rig.join("m2", &["a"]);
    rig.expect_heartbeat(over(1, heartbeat_request("m1", 1)));
    close(&mut rig, 1);
    rig.wait(GRACE / 4);

    let waiting = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((waiting.interval, waiting.assignment), (GRACE * 3 / 4, None));
    rig.wait(waiting.interval);
    let taken = rig.expect_heartbeat(heartbeat_request("m2", 2));
    assert_eq!((taken.interval, taken.assignment), (Duration::from_secs(3), Some(partitions("a", [0]))));
}

#[test]
fn a_member_that_reconnects_in_time_stays() {
    let mut rig = joined_with(over(1, join()));
    close(&mut rig, 1);
    rig.wait(GRACE - MILLISECOND);
    let response = rig.expect_heartbeat(over(2, heartbeat_request("m1", 1)));
    assert_eq!((response.epoch, response.assignment), (Generation(1), None));

    // A late report names a connection that the member no longer uses.
    close(&mut rig, 1);
    assert_eq!(time_until_removal(&mut rig), SESSION);
    assert_eq!(rig.removed, ["m1 Silent"]);
}

#[test]
fn static_members_and_members_without_a_grace_have_their_whole_session() {
    for request in [join(), over(1, Heartbeat { instance: Some("i".into()), ..join() })] {
        let mut rig = joined_with(request);
        close(&mut rig, 1);
        assert_eq!(time_until_removal(&mut rig), SESSION);
    }
}

#[test]
fn a_long_session_has_a_long_grace() {
    let mut rig = joined_with(over(1, Heartbeat { session: Some(10 * SESSION), ..join() }));
    close(&mut rig, 1);
    assert_eq!(time_until_removal(&mut rig), 10 * SESSION / 4);
}

#[test]
fn a_new_coordinator_gives_a_whole_session() {
    let mut rig = joined_with(over(1, join()));
    close(&mut rig, 1);
    rig.wait(GRACE / 2);
    rig.become_leader();
    close(&mut rig, 1);
    assert_eq!(time_until_removal(&mut rig), SESSION);
}

/// After a stall, the timers fire before the broker has read the heartbeats that have arrived.
#[test]
fn a_stall_of_the_broker_does_not_count_against_a_member() {
    let mut rig = joined_with(over(1, join()));
    rig.wait(SESSION - MILLISECOND);
    assert_eq!(time_until_removal(&mut rig), SESSION / 4);

    // The member has closed the silent connection. The report and the timer come in either order.
    for is_timer_first in [true, false] {
        let mut rig = joined_with(over(1, join()));
        rig.now.time = rig.now.time + 3 * SESSION;
        if is_timer_first {
            rig.wait(Duration::ZERO);
        }
        close(&mut rig, 1);
        assert_eq!(time_until_removal(&mut rig), SESSION);
    }
}

#[test]
fn a_member_that_waits_for_a_slow_log_is_not_silent() {
    let mut rig = joined_with(over(1, join()));
    rig.holds_appends = true;
    assert_eq!(rig.send(Request::Heartbeat(over(1, heartbeat_request("m1", 1)))).1, []);
    (0..8).for_each(|_| rig.wait(SESSION / 4));
    assert_eq!(rig.removed.len(), 0);

    rig.holds_appends = false;
    assert_eq!(rig.commit_next_append().len(), 1);
    assert!((SESSION / 4..=SESSION).contains(&time_until_removal(&mut rig)));
}

#[test]
fn the_removal_of_a_watched_member_names_its_last_transaction() {
    for (request, is_named) in [(over(1, join()), true), (join(), false)] {
        let mut rig = joined_with(request);
        let sender = MemberRef { member: "m1".into(), epoch: Generation(1), ..MemberRef::default() };
        let commit = commit_request(GROUP, Some(sender), vec![offset(partition("a", 0), 1)]);
        send_commit(&mut rig, transaction(7, 3, 1), commit).expect("it is pending");
        close(&mut rig, 1);
        time_until_removal(&mut rig);

        let last = TransactionalProducer { transactional_id: "t".into(), producer: transaction(7, 3, 1).0 };
        assert_eq!(rig.abandoned, Vec::from_iter(is_named.then_some(last)));
    }
}
