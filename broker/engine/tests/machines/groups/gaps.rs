//! A group's starts in partitions without a commit, and its losses.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::Level;
use quire_engine::controller::image::origin::Origin;
use quire_engine::group::classic::request::{ClassicRequest, JoinGroup};
use quire_engine::group::coordinator::Input;
use quire_engine::group::records::LossCause;
use quire_engine::group::request::{FetchOffsets, Fetcher};
use quire_engine::group::topics::Topic;
use quire_engine::group::{LogBounds, LogReport, Reader, Request, Response, Topics};
use quire_engine::group_config::ShareConfig;
use quire_engine::share::{DeletedRecords, RecordState, SharePartition, ShareState, StateRun};
use quire_protocol::{Offset, Timestamp};

use crate::groups::classic::rig::{
    ClassicRig, SESSION_TIMEOUT, assignment, consumer_join, leaving_member, member_ref, protocols,
    subscription, sync_group,
};
use crate::groups::rig::{GROUP, compact_log, offset, partition, topic};

const SECOND: Duration = Duration::from_secs(1);

/// A group of one classic member at a time, which reads both partitions of topic `a`.
struct Service {
    rig: ClassicRig,
    member: (Arc<str>, i32),
}

fn at_level(level: Level, topics: impl IntoIterator<Item = Topic>) -> Arc<Topics> {
    Arc::new(Topics::new(topics, []).with_level(level))
}

fn log(offsets: Range<u64>) -> LogBounds {
    LogBounds { start: Offset(offsets.start), end: Offset(offsets.end), ..LogBounds::default() }
}

fn log_since(offsets: Range<u64>, age: Duration) -> LogBounds {
    LogBounds { first_record_age: Some(age), ..log(offsets) }
}

fn compacted(tombstones_to: u64) -> LogBounds {
    LogBounds { tombstones_to: Offset(tombstones_to), ..log(0..100) }
}

impl Service {
    fn new() -> Service {
        Service::at_level(Level::CURRENT)
    }

    fn at_level(level: Level) -> Service {
        Service { rig: ClassicRig::with_topics(at_level(level, [topic("a", 2)])), member: ("".into(), 0) }
    }

    /// Returns a service that has committed offset 10 in partition 0, and is running.
    fn at_offset_10() -> Service {
        let mut service = Service::new();
        service.start([log(0..10), log(0..0)]);
        service.commit(0, 10);
        service
    }

    /// Joins, and returns the offsets that the member fetches.
    fn start(&mut self, logs: [LogBounds; 2]) -> [Option<u64>; 2] {
        let joined = self.rig.join_now(consumer_join("c"));
        self.member = (joined.member.clone(), joined.generation.0);
        let sync = sync_group(
            &joined.member,
            joined.generation.0,
            vec![(joined.member.clone(), assignment(&[("a", &[0, 1])]))],
        );
        self.rig.request(ClassicRequest::Sync(sync)).expect("it leads");

        let logs = (0..).map(|index| partition("a", index)).zip(logs).collect();
        self.report(LogReport::Assigned { logs, session: SESSION_TIMEOUT, resumes_at_log_start: true });
        self.fetch_as("c")
    }

    fn fetch_as(&mut self, client: &str) -> [Option<u64>; 2] {
        let wanted = [partition("a", 0), partition("a", 1)];
        let fetcher = Some(Fetcher { client: client.into(), ..Fetcher::default() });
        let fetch = FetchOffsets { group: GROUP.into(), partitions: Some(wanted.into()), fetcher };
        let Ok(Response::Offsets(offsets)) = self.rig.rig.request(Request::FetchOffsets(fetch)) else {
            panic!("no offsets")
        };
        wanted
            .map(|id| offsets.iter().find(|(known, _)| *known == id).map(|(_, committed)| committed.offset.0))
    }

    fn commit(&mut self, index: u32, at: u64) {
        let sender = member_ref(&self.member.0, self.member.1);
        self.rig.commit(Some(sender), vec![offset(partition("a", index), at)]).expect("it is a member");
    }

    fn stop(&mut self) {
        assert_eq!(self.rig.leave(vec![leaving_member(&self.member.0)]), [Ok(())]);
    }

    fn run_for(&mut self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.rig.wait(SECOND);
            self.rig.heartbeat(&self.member.0, self.member.1).expect("it is a member");
        }
    }

    fn report(&mut self, report: LogReport) {
        self.rig.rig.request(Request::Report { group: GROUP.into(), report }).expect("the group exists");
    }

    fn read(&mut self, from: u64, log: LogBounds) {
        self.report(LogReport::Read { partition: partition("a", 0), from: Offset(from), log });
    }

    /// Returns the losses, as a new coordinator finds them in the compacted log.
    fn losses(&mut self) -> Vec<(LossCause, Range<u64>, u64)> {
        self.rig.rig.log = compact_log(&self.rig.rig.log);
        self.rig.rig.become_leader();
        let losses = self.rig.rig.describe().losses.into_iter();
        losses.map(|(_, loss)| (loss.cause, loss.offsets.start.0..loss.offsets.end.0, loss.records)).collect()
    }

    fn dismiss(&mut self, until: Timestamp) {
        let request =
            Request::DismissLosses { group: GROUP.into(), partitions: vec![partition("a", 0)], until };
        self.rig.rig.request(request).expect("the group exists");
    }
}

#[test]
fn the_first_commit_keeps_the_start_of_a_quiet_partition() {
    let mut service = Service::new();
    assert_eq!(service.start([log(0..0), log(7..7)]), [Some(0), Some(7)]);
    assert_eq!(service.fetch_as("a tool"), [None, None], "a start is no commit");

    service.commit(0, 1);
    service.stop();
    assert_eq!(service.fetch_as("a tool"), [Some(1), Some(7)]);
    assert_eq!(service.start([log(0..6), log_since(7..12, SECOND)]), [Some(1), Some(7)]);
}

#[test]
fn a_partition_with_records_gets_no_start() {
    let mut service = Service::new();
    assert_eq!(service.start([log(0..5), log(0..5)]), [None, None]);
    service.commit(0, 5);
    service.stop();
    assert_eq!(
        service.start([log(0..9), log(0..9)]),
        [Some(5), None],
        "a consumer with `earliest` has not read partition 1"
    );
}

#[test]
fn a_group_without_commits_gets_the_records_that_arrive_while_it_is_down() {
    for has_crashed in [false, true] {
        let mut service = Service::new();
        service.start([log(0..0), log(0..0)]);
        service.run_for(100 * SECOND);
        if !has_crashed {
            service.stop();
        }

        // The first record arrives a second later, while a crashed member still has its session.
        service.rig.wait(SESSION_TIMEOUT + SECOND);
        assert_eq!(
            service.start([log_since(0..5, SESSION_TIMEOUT), log(0..0)]),
            [Some(0), Some(0)],
            "{has_crashed}"
        );
    }
}

#[test]
fn a_group_that_never_commits_gets_no_backlog_at_a_restart() {
    for has_crashed in [false, true] {
        let mut service = Service::new();
        service.start([log(0..0), log(0..0)]);
        service.run_for(100 * SECOND);
        if !has_crashed {
            service.stop();
        }

        service.rig.wait(SESSION_TIMEOUT + SECOND);
        for _ in 0..2 {
            assert_eq!(
                service.start([log_since(0..5, 100 * SECOND), log(0..0)]),
                [None, Some(0)],
                "{has_crashed}"
            );
            service.stop();
        }
        assert_eq!(service.losses(), []);
    }
}

#[test]
fn a_member_that_crashes_on_its_backlog_gets_that_backlog_again() {
    let mut service = Service::new();
    service.start([log(0..0), log(0..0)]);
    service.stop();
    service.rig.wait(200 * SECOND);
    for _ in 0..2 {
        assert_eq!(service.start([log_since(0..5, 100 * SECOND), log(0..0)]), [Some(0), Some(0)]);
        service.rig.wait(SESSION_TIMEOUT + SECOND);
    }
}

#[test]
fn records_that_are_deleted_after_a_start_are_a_loss_once_the_group_commits() {
    let mut service = Service::new();
    service.start([log(0..0), log(0..0)]);
    service.stop();
    service.rig.wait(10 * SECOND);
    assert_eq!(service.start([log_since(5..20, SECOND), log(0..0)]), [Some(5), Some(0)]);
    assert_eq!(service.rig.rig.describe().losses, []);

    service.commit(0, 20);
    service.commit(1, 0);
    assert_eq!(service.losses(), [(LossCause::Deleted, 0..5, 5)]);
}

#[test]
fn a_restarted_pattern_gets_the_topics_that_its_predecessor_had_no_time_to_find() {
    // The member stops after 1,000 s.
    for (created_after, expected) in [(100, None), (990, Some(0)), (1010, None)] {
        let mut service = Service::new();
        let old = || topic("old", 1);
        let join = |names| JoinGroup {
            protocols: protocols(&["range"], &subscription(names)),
            ..consumer_join("c")
        };
        service.rig.handle(Input::Topics(at_level(Level::CURRENT, [old()])));
        let member = service.rig.join_now(join(&["old"])).member;
        service.rig.request(ClassicRequest::Sync(sync_group(&member, 1, Vec::new()))).expect("it leads");
        service
            .rig
            .commit(Some(member_ref(&member, 1)), vec![offset(partition("old", 0), 1)])
            .expect("it is a member");
        service.member = (member, 1);

        let created_at = Timestamp(service.rig.rig.now.wall.0 + created_after * 1000);
        service.run_for(1000 * SECOND);
        service.stop();
        service.rig.wait(20 * SECOND);
        service
            .rig
            .handle(Input::Topics(at_level(Level::CURRENT, [old(), Topic { created_at, ..topic("a", 2) }])));
        service.rig.join_now(join(&["a", "old"]));
        assert_eq!(service.fetch_as("c"), [expected; 2], "{created_after}");
    }
}

#[test]
fn a_topic_that_is_created_while_its_subscriber_runs_starts_at_its_first_offset() {
    for (running_for, origin, expected) in [
        (6 * SECOND, Origin::New, Some(0)),
        (4 * SECOND, Origin::New, None),
        (6 * SECOND, Origin::Restored, None),
    ] {
        let mut service = Service::new();
        let created_at = Timestamp(service.rig.rig.now.wall.0 - 5000);
        service
            .rig
            .handle(Input::Topics(at_level(Level::CURRENT, [Topic { created_at, origin, ..topic("a", 2) }])));
        service.rig.join_now(JoinGroup { connected_for: running_for, ..consumer_join("c") });
        assert_eq!(service.fetch_as("c"), [expected; 2], "{running_for:?}, {origin:?}");
    }
}

#[test]
fn a_pattern_finds_a_new_topic_after_its_coordinator_has_changed() {
    let mut service = Service::new();
    let old = || topic("old", 1);
    let join = |member: &str, names| JoinGroup {
        member: member.into(),
        protocols: protocols(&["range"], &subscription(names)),
        ..consumer_join("c")
    };
    service.rig.handle(Input::Topics(at_level(Level::CURRENT, [old()])));
    let member = service.rig.join_now(join("", &["old"])).member;
    service.rig.request(ClassicRequest::Sync(sync_group(&member, 1, Vec::new()))).expect("it leads");

    service.rig.wait(SECOND);
    let created_at = service.rig.rig.now.wall;
    service
        .rig
        .handle(Input::Topics(at_level(Level::CURRENT, [old(), Topic { created_at, ..topic("a", 2) }])));
    service.rig.wait(SECOND);
    service.rig.rig.become_leader();
    service.rig.join_now(join(&member, &["a", "old"]));
    assert_eq!(service.fetch_as("c"), [Some(0), Some(0)]);
}

#[test]
fn a_deleted_offset_moves_to_the_log_start_and_is_a_loss() {
    let mut service = Service::at_offset_10();
    service.stop();
    assert_eq!(service.start([log(11..100), log(0..0)]), [Some(11), Some(0)]);
    assert_eq!(service.losses(), [(LossCause::Deleted, 10..11, 1)]);
}

#[test]
fn each_deleted_offset_counts_once() {
    let mut service = Service::at_offset_10();
    service.read(20, log(30..100));
    service.read(20, log(30..100));
    assert_eq!(service.losses(), [(LossCause::Deleted, 20..30, 10)]);

    // The member has crashed before it had processed the records that it had fetched.
    service.read(10, log(35..100));
    assert_eq!(service.losses(), [(LossCause::Deleted, 10..35, 25)]);

    service.dismiss(Timestamp(i64::MAX));
    service.read(10, log(35..100));
    assert_eq!(service.losses(), []);
    service.read(10, log(40..100));
    assert_eq!(service.losses(), [(LossCause::Deleted, 35..40, 5)]);
}

#[test]
fn a_dismissal_keeps_a_loss_that_has_grown_since_it_was_seen() {
    let mut service = Service::at_offset_10();
    service.read(10, log(20..100));
    let seen = service.rig.rig.describe().losses[0].1.at;
    service.read(20, log(30..100));
    service.dismiss(seen);
    assert_eq!(service.losses(), [(LossCause::Deleted, 10..30, 20)]);
}

#[test]
fn a_read_before_the_committed_offset_and_a_deleted_marker_are_no_loss() {
    let mut service = Service::at_offset_10();
    service.read(0, log(8..100));
    service.read(10, LogBounds { has_transactions: true, ..log(11..100) });
    assert_eq!(service.losses(), []);
}

#[test]
fn only_tombstones_that_are_removed_after_the_group_began_are_a_loss() {
    let mut service = Service::new();
    service.start([compacted(50), log(0..0)]);
    service.commit(0, 10);
    service.read(10, compacted(50));
    assert_eq!(service.losses(), []);

    service.read(10, compacted(60));
    assert_eq!(service.losses(), [(LossCause::Tombstones, 50..60, 10)]);

    service.dismiss(Timestamp(i64::MAX));
    service.report(LogReport::Chosen(vec![(partition("a", 0), Offset(0), compacted(70))]));
    service.read(10, compacted(70));
    assert_eq!(service.losses(), [], "the group reads the whole log again");

    service.report(LogReport::Chosen(vec![(partition("a", 0), Offset(11), compacted(80))]));
    service.read(0, compacted(80));
    service.read(11, compacted(80));
    assert_eq!(
        service.losses(),
        [(LossCause::Tombstones, 70..80, 10)],
        "neither a skip nor another reader hides it"
    );
}

#[test]
fn a_start_that_was_committed_does_not_make_a_group_one_that_commits() {
    // Below level 8, the start of a new topic is a commit.
    let mut service = Service::at_level(Level(7));
    service.rig.handle(Input::Topics(at_level(Level(7), [])));
    let member = service.rig.join_now(consumer_join("c")).member;
    service.rig.handle(Input::Topics(at_level(Level(7), [Topic { origin: Origin::New, ..topic("a", 2) }])));
    assert_eq!(service.fetch_as("a tool"), [Some(0), Some(0)]);
    service.rig.leave(vec![leaving_member(&member)]);

    service
        .rig
        .handle(Input::Topics(at_level(Level::CURRENT, [Topic { origin: Origin::New, ..topic("a", 2) }])));
    assert_eq!(service.start([log_since(3..5, SECOND), log(0..0)]), [Some(3), Some(0)]);
    service.stop();
    assert_eq!(service.start([log_since(4..5, SECOND), log(0..0)]), [None, Some(0)]);
    assert_eq!(service.losses(), []);
}

#[test]
fn a_start_at_the_end_is_a_loss_once_the_group_commits() {
    let mut service = Service::new();
    service.start([log(0..5), log(0..5)]);
    service.stop();
    service.start([log(0..9), log(0..5)]);
    service.report(LogReport::Skipped(vec![(partition("a", 0), Offset(5)..Offset(9))]));
    assert_eq!(service.losses(), []);

    service.commit(1, 6);
    assert_eq!(service.losses(), [(LossCause::Start, 5..9, 4)]);
    service.commit(0, 10);
    assert_eq!(service.losses(), [(LossCause::Start, 5..9, 4)]);
}

#[test]
fn a_reader_belongs_to_the_groups_whose_member_has_its_partition() {
    let service = Service::at_offset_10();
    let groups_of = |client: Option<&str>| {
        let reader = Reader { principal: "".into(), host: "".into(), client: client.map(Arc::from) };
        service.rig.rig.coordinator().groups().groups_reading(partition("a", 0), &reader, |_| true).len()
    };
    assert_eq!([Some("c"), Some("another"), None].map(groups_of), [1, 0, 0]);
}

#[test]
fn nothing_is_stored_that_the_previous_release_cannot_read() {
    let mut service = Service::at_level(Level(7));
    service.start([log(0..5), log(0..0)]);
    service.commit(0, 5);
    service.stop();
    assert_eq!(service.start([log(6..9), log(0..0)]), [Some(6), Some(0)]);
    assert!(service.rig.rig.log.iter().all(|(key, _)| key[1] <= 10), "kinds 11 and 12 need level 8");
}

#[test]
fn a_deleted_group_leaves_no_record() {
    let mut service = Service::at_offset_10();
    service.read(10, log(20..100));
    service.stop();
    service.rig.rig.request(Request::DeleteGroup { group: GROUP.into() }).expect("it is empty");
    assert_eq!(compact_log(&service.rig.rig.log), []);
}

#[test]
fn a_share_partition_counts_only_the_deleted_records_that_were_waiting() {
    let finished =
        StateRun { first: Offset(12), end: Offset(15), state: RecordState::Finished, deliveries: 0 };
    let state = ShareState { runs: vec![finished], ..ShareState::at(Offset(10)) };
    let mut partition =
        SharePartition::<u8>::new(Service::new().rig.rig.now.time, &state, ShareConfig::default());
    partition.on_log_start(Offset(10));
    assert_eq!(partition.take_deleted(), None);

    partition.on_log_start(Offset(20));
    partition.on_log_start(Offset(20));
    assert_eq!(partition.take_deleted(), Some(DeletedRecords { offsets: Offset(10)..Offset(20), count: 7 }));
    assert_eq!(partition.take_deleted(), None);
}
