//! Holding back commit markers for a cut of the archive.

use std::assert_matches;
use std::time::Duration;

use quire_engine::restore_point::{POINT_TIME_MAX, PointId};
use quire_engine::transaction::request::TransactionProtocol::V2;
use quire_engine::transaction::request::{Markers, Request, Response};
use quire_protocol::limits;
use quire_protocol::transaction::TransactionOutcome::{Abort, Commit};

use super::rig::{Rig, add, end, identity, partition, producer};

const HOLD: Request = Request::HoldCommits(PointId(1));
const RELEASE: Request = Request::ReleaseCommits(PointId(1));
const MILLISECOND: Duration = Duration::from_millis(1);

fn open() -> Rig {
    let mut rig = Rig::initialized();
    rig.call(add(identity(1, 0), &[0, 1])).expect("it begins");
    rig
}

#[test]
fn a_hold_begins_once_earlier_commits_have_every_marker() {
    let mut rig = open();
    rig.send(end(identity(1, 0), Commit, V2));
    rig.commit_all();
    let too_early = rig.send(HOLD);
    rig.pass(POINT_TIME_MAX);
    assert!(rig.replies[&too_early].as_ref().is_err_and(|error| error.to_string().contains("lacks markers")));
    let (hold, markers) = (rig.send(HOLD), rig.markers.remove(0));
    for index in 0..2 {
        assert!(!rig.replies.contains_key(&hold));
        rig.report(Markers { participants: vec![partition(index)], ..markers.clone() }, true);
    }
    assert_eq!(rig.replies[&hold], Ok(Response::Done));
}

#[test]
fn a_hold_delays_commits_until_its_release_and_no_abort() {
    let mut rig = open();
    let stored = rig.log.len();
    assert_eq!((rig.call(HOLD), rig.log.len()), (Ok(Response::Done), stored));
    assert_eq!(rig.call(end(identity(1, 0), Abort, V2)), producer(1, 1));
    rig.call(add(identity(1, 1), &[0])).expect("it begins");
    // Only the time for which a commit waits counts.
    rig.pass(4 * limits::CUT_HOLD_TIME_MAX);
    let commit = rig.send(end(identity(1, 1), Commit, V2));
    rig.commit_all();
    rig.pass(limits::CUT_HOLD_TIME_MAX - MILLISECOND);
    assert!(rig.call(Request::ReleaseCommits(PointId(2))).is_err());
    assert!(!rig.replies.contains_key(&commit));
    assert_matches!(rig.call(RELEASE), Ok(Response::Links(_)));
    assert_eq!(rig.replies[&commit], producer(1, 2));
}

#[test]
fn a_release_fails_if_a_held_commit_has_gone_on() {
    type Interrupt = fn(&mut Rig);
    let interruptions: [(Duration, Interrupt); 4] = [
        (Duration::ZERO, |rig| rig.pass(limits::CUT_HOLD_TIME_MAX)),
        (Duration::ZERO, Rig::fail_over),
        (Duration::ZERO, |rig| _ = rig.send(Request::HoldCommits(PointId(2)))),
        // The producer gets its response now, with or without markers.
        (limits::TRANSACTION_WAIT_MAX - MILLISECOND, |rig| rig.pass(MILLISECOND)),
    ];
    for (append_time, interrupt) in interruptions {
        let mut rig = open();
        rig.send(end(identity(1, 0), Commit, V2));
        rig.pass(append_time);
        rig.send(HOLD);
        rig.commit_all();
        assert_eq!(rig.markers.len(), 0);
        interrupt(&mut rig);
        assert_eq!(rig.markers.len(), 1);
        assert!(rig.call(RELEASE).is_err());
    }
}

#[test]
fn a_hold_reports_a_marker_that_has_failed_instead_of_waiting_for_it() {
    let mut rig = open();
    rig.send(end(identity(1, 0), Commit, V2));
    rig.commit_all();
    let (hold, markers) = (rig.send(HOLD), rig.markers.remove(0));
    for (index, is_written) in [(0, true), (1, false)] {
        assert!(!rig.replies.contains_key(&hold));
        rig.report(Markers { participants: vec![partition(index)], ..markers.clone() }, is_written);
    }
    assert_eq!(rig.replies[&hold], Ok(Response::Done));
    let Ok(Response::Links(links)) = rig.call(RELEASE) else { panic!("the release reports the links") };
    assert_eq!(links.unsettled.topics.len(), 1);
}
