use std::assert_matches;

use quire_protocol::Offset;

use super::*;
use crate::fixtures::test_partition;
use crate::group::membership::Input;
use crate::group::membership::tests::{TestMember, error_response, heartbeat_response, test_partitions};

type CommitReply = oneshot::Receiver<Result<(), Error>>;

fn test_offsets(of: &[(u32, u64)]) -> Offsets {
    of.iter().map(|(partition, offset)| (test_partition(*partition), Offset(*offset).into())).collect()
}

fn broker_error(code: ErrorCode) -> Error {
    Error::broker(code, "no")
}

fn rejected_offsets(of: &[(u32, ErrorCode)]) -> Result<Refused, Error> {
    Ok(of.iter().map(|(partition, code)| (test_partition(*partition), broker_error(*code))).collect())
}

fn reply_error_code(reply: &mut CommitReply) -> Option<ErrorCode> {
    reply.try_recv().expect("the reply was sent").expect_err("not all of it is committed").code()
}

/// The commits of a member that reads partitions 0 and 1.
struct CommitFixture {
    member: TestMember,
    commits: CommitQueue,
}

impl CommitFixture {
    fn new() -> CommitFixture {
        CommitFixture { member: TestMember::reading(&[0, 1]), commits: CommitQueue::new("billing") }
    }

    /// Queues a synchronous commit.
    fn commit(&mut self, of: &[(u32, u64)]) -> CommitReply {
        let (reply, replied) = oneshot::channel();
        self.commits.enqueue(test_offsets(of), Some(CommitWaiter::Reply(reply)));
        replied
    }

    /// Returns the offsets of the next request, if one is due.
    fn start(&mut self) -> Option<Offsets> {
        let started = self.commits.start(self.member.now, &self.member.membership);
        assert!(started.settled.is_empty());
        started.request.map(|(_, offsets)| offsets)
    }

    fn respond(&mut self, answer: Result<Refused, Error>) {
        let sent = self.commits.on_response(self.member.now, answer, &self.member.membership);
        assert!(sent.is_empty());
    }

    fn fence_member(&mut self) {
        self.member.advance_ms(1000);
        self.member.handle(error_response(ErrorCode::FencedMemberEpoch));
        self.commits.fail_lost_partitions(&test_partitions(&[0, 1]));
    }
}

#[test]
fn commits_are_serial_and_retried_with_backoff() {
    let mut rig = CommitFixture::new();
    let mut reply = rig.commit(&[(0, 5)]);
    assert_eq!(rig.start(), Some(test_offsets(&[(0, 5)])));
    rig.commits.enqueue(test_offsets(&[(0, 7), (1, 2)]), None);
    assert_eq!(rig.start(), None, "a commit is in flight");
    rig.respond(Err(broker_error(ErrorCode::CoordinatorLoading)));
    assert_eq!(rig.start(), None, "it has just failed");
    rig.member.now = rig.commits.deadline().expect("it is tried again");
    assert_eq!(rig.start(), Some(test_offsets(&[(0, 7), (1, 2)])), "the later offset counts");
    assert!(reply.try_recv().is_err());
    rig.respond(rejected_offsets(&[]));
    assert_eq!(reply.try_recv().expect("the reply was sent"), Ok(()));
    assert_eq!(rig.commits.deadline(), None);
}

/// A retry deadline without pending offsets would stay in the past, and the task would spin.
#[test]
fn nothing_is_due_once_the_member_was_fenced() {
    let mut rig = CommitFixture::new();
    let mut reply = rig.commit(&[(0, 5)]);
    rig.start();
    rig.respond(Err(broker_error(ErrorCode::CoordinatorLoading)));
    rig.fence_member();
    assert_eq!(rig.start(), None);
    assert_eq!(rig.commits.deadline(), None);
    assert_eq!(reply_error_code(&mut reply), Some(ErrorCode::UnknownMember), "it was not committed");
    let mut reply = rig.commit(&[]);
    rig.start();
    assert_eq!(reply.try_recv().expect("the reply was sent"), Ok(()), "an error is reported once");
}

#[test]
fn fatal_error_clears_retry_deadline() {
    let mut rig = CommitFixture::new();
    rig.commits.enqueue(test_offsets(&[(0, 5)]), None);
    rig.start();
    rig.respond(Err(broker_error(ErrorCode::CoordinatorLoading)));
    rig.member.now = rig.commits.deadline().expect("it is tried again");
    rig.start();
    rig.respond(Err(broker_error(ErrorCode::NotAuthorized)));
    assert_eq!((rig.start(), rig.commits.deadline()), (None, None));
}

#[test]
fn sync_commit_reports_earlier_failure() {
    let mut rig = CommitFixture::new();
    rig.commits.enqueue(test_offsets(&[(0, 5), (1, 5)]), None);
    rig.start();
    rig.respond(rejected_offsets(&[(1, ErrorCode::NotAuthorized)]));
    let mut reply = rig.commit(&[]);
    rig.start();
    assert_eq!(reply_error_code(&mut reply), Some(ErrorCode::NotAuthorized));
    // A later successful commit clears the error.
    rig.commits.enqueue(test_offsets(&[(1, 6)]), None);
    rig.start();
    rig.respond(Err(broker_error(ErrorCode::NotAuthorized)));
    let mut reply = rig.commit(&[(1, 7)]);
    rig.start();
    rig.respond(rejected_offsets(&[]));
    assert_eq!(reply.try_recv().expect("the reply was sent"), Ok(()));
}

#[test]
fn retry_of_one_partition_does_not_hide_error_of_another() {
    let mut rig = CommitFixture::new();
    let mut reply = rig.commit(&[(0, 5), (1, 5)]);
    rig.start();
    rig.respond(rejected_offsets(&[(0, ErrorCode::StaleMemberEpoch), (1, ErrorCode::UnknownPartition)]));
    assert!(reply.try_recv().is_err(), "the other error is retriable");
    rig.member.now = rig.commits.deadline().expect("it is tried again");
    assert_eq!(rig.start(), Some(test_offsets(&[(0, 5)])));
    rig.respond(rejected_offsets(&[]));
    assert_eq!(reply_error_code(&mut reply), Some(ErrorCode::UnknownPartition));
}

/// Offsets from before the member was fenced are not committed after it has rejoined.
#[test]
fn commit_in_flight_is_not_retried_after_fencing() {
    let mut rig = CommitFixture::new();
    let mut reply = rig.commit(&[(0, 5)]);
    rig.start();
    rig.fence_member();
    rig.member.handle(heartbeat_response(3, Some(&[0])));
    rig.member.handle(Input::Taken(1, test_partitions(&[0])));
    rig.respond(Err(broker_error(ErrorCode::CoordinatorLoading)));
    assert_eq!((rig.start(), rig.commits.deadline()), (None, None));
    assert_eq!(reply_error_code(&mut reply), Some(ErrorCode::CoordinatorLoading));
}

#[test]
fn partitions_are_released_once_they_are_committed_or_their_time_is_up() {
    let mut rig = CommitFixture::new();
    let released =
        || CommitWaiter::Release { incarnation: 0, partitions: test_partitions(&[1]), until: Instant::now() };
    rig.commits.enqueue(test_offsets(&[(0, 5), (1, 5)]), Some(released()));
    rig.start();
    rig.member.now += Duration::from_secs(1);
    let loading = Err(broker_error(ErrorCode::CoordinatorLoading));
    let sent = rig.commits.on_response(rig.member.now, loading, &rig.member.membership);
    assert_matches!(&sent[..], [CompletedWaiter::Released(0, partitions)] if *partitions == test_partitions(&[1]));
    rig.commits.enqueue(Offsets::new(), Some(released()));
    rig.member.now += Duration::from_secs(10);
    rig.start();
    let sent = rig.commits.on_response(rig.member.now, rejected_offsets(&[]), &rig.member.membership);
    assert_eq!(sent.len(), 1);
}

#[test]
fn a_rewind_is_sent_again_after_a_failure_and_no_earlier_position_follows_it() {
    let mut rig = CommitFixture::new();
    rig.commits.enqueue(test_offsets(&[(0, 50)]), None);
    rig.start();
    rig.commits.rewind(test_partition(0), Offset(40).into());
    rig.respond(Err(broker_error(ErrorCode::NotCoordinator)));
    rig.member.advance_ms(200);
    assert_eq!(
        (rig.start(), rig.commits.rewinds_in_flight()),
        (Some(test_offsets(&[(0, 40)])), test_offsets(&[(0, 40)]))
    );
    rig.commits.enqueue(test_offsets(&[(0, 45)]), None);
    rig.respond(Err(broker_error(ErrorCode::NotCoordinator)));
    rig.member.advance_ms(400);
    assert_eq!(
        (rig.start(), rig.commits.rewinds_in_flight()),
        (Some(test_offsets(&[(0, 45)])), test_offsets(&[(0, 40)]))
    );
    rig.respond(rejected_offsets(&[]));
    assert!(!rig.commits.has_uncommitted());
}
