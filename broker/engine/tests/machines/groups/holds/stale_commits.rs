//! kafka-go exits if its last commit is rejected, and @platformatic/kafka repeats that commit once it has the partition back.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::coordination::note;
use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::records::HoldPhase;
use quire_engine::group::request::{CommitOutcome, FetchOffsets, Fetcher, HoldAction};
use quire_engine::group::{CoordinatorError, Request};

use super::{CHECK, live_reset};
use crate::groups::classic::rig::{ClassicRig, assignment, consumer_join, member_ref, rejoin, sync_group};
use crate::groups::rig::{GROUP, commit_outcomes, offset, partition, partitions, topics};
use crate::groups::transactions::{kafka_commit, send_commit, transaction};

/// The only member of a classic group with two partitions.
struct Service {
    classic: ClassicRig,
    member: Arc<str>,
    generation: i32,
}

impl Service {
    /// Has committed offset 80 in both partitions.
    fn start() -> Service {
        let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
        let joined = classic.join_now(consumer_join("billing"));
        let mut service = Service { classic, member: joined.member, generation: joined.generation.0 };
        service.sync();
        assert_eq!(service.commit(80), [80, 80]);
        service
    }

    /// Has given up partition 0, which a reset has moved to offset 10.
    fn revoked() -> Service {
        let mut service = Service::start();
        service.classic.rig.hold(live_reset(1, 0..1, 10));
        service.rebalance();
        service
    }

    /// Has partition 0 back, whose offset a reset has deleted.
    fn without_offset() -> Service {
        let mut service = Service::start();
        service.classic.rig.hold(HoldAction::Reset {
            id: 1,
            is_skip: false,
            is_partial_undo: false,
            offsets: vec![offset(partition("a", 1), 20)],
            forget: vec![partition("a", 0)],
        });
        service.rebalance();
        service.rebalance();
        service
    }

    fn join(&mut self) {
        self.generation = self.classic.join_now(rejoin(&self.member)).generation.0;
    }

    fn sync(&mut self) {
        self.sync_with(&[0, 1]);
    }

    fn sync_with(&mut self, indexes: &[u32]) {
        let all = vec![(self.member.clone(), assignment(&[("a", indexes)]))];
        self.classic
            .request(ClassicRequest::Sync(sync_group(&self.member, self.generation, all)))
            .expect("it leads");
        self.classic.heartbeat(&self.member, self.generation).expect("the group is stable");
        self.classic.wait(CHECK);
    }

    fn rebalance(&mut self) {
        self.join();
        self.sync();
    }

    fn fetcher(&self) -> Fetcher {
        let client = self.member.split('-').next().unwrap_or_default();
        Fetcher { client: client.into(), ..Fetcher::default() }
    }

    fn fetch(&mut self) {
        self.fetch_as(Some(self.fetcher()));
    }

    fn fetch_partition(&mut self, index: u32) {
        let partitions = Some(vec![partition("a", index)]);
        let fetch = FetchOffsets { group: GROUP.into(), partitions, fetcher: Some(self.fetcher()) };
        self.classic.rig.request(Request::FetchOffsets(fetch)).expect("it succeeds");
    }

    fn fetch_as(&mut self, fetcher: Option<Fetcher>) {
        let partitions = Some(Vec::from_iter(partitions("a", 0..2)));
        let fetch = FetchOffsets { group: GROUP.into(), partitions, fetcher };
        self.classic.rig.request(Request::FetchOffsets(fetch)).expect("it succeeds");
    }

    #[track_caller]
    fn commit(&mut self, to: u64) -> Vec<u64> {
        self.commit_in(self.generation, to)
    }

    /// Expects a commit of both partitions to succeed, and returns the stored offsets.
    #[track_caller]
    fn commit_in(&mut self, generation: i32, to: u64) -> Vec<u64> {
        let offsets = [0, 1].map(|index| offset(partition("a", index), to)).into();
        let response = self.classic.commit(Some(member_ref(&self.member, generation)), offsets);
        assert_eq!(response.map(commit_outcomes), Ok(vec![CommitOutcome::Accepted; 2]));
        self.classic.rig.offsets().into_values().collect()
    }
}

#[test]
fn a_stale_commit_is_discarded_until_the_member_has_fetched_the_new_offset() {
    let mut service = Service::revoked();
    assert_eq!(service.commit(81), [10, 81]);
    service.fetch();
    service.classic.rig.become_leader();

    service.rebalance();
    assert_eq!(service.commit(82), [10, 82], "a fetch without the partition does not count");
    assert_eq!(service.commit(83), [10, 83], "nor does a tool's fetch of all offsets");
    assert_eq!(service.classic.rig.phase(), Some(HoldPhase::Assigning));

    service.fetch();
    assert_eq!(service.commit(11), [11, 11]);
    assert_eq!(service.classic.rig.phase(), None);
}

#[test]
fn only_the_fetch_of_the_member_lets_its_commits_count() {
    let mut service = Service::revoked();
    service.rebalance();
    let own = service.fetcher();
    for other in [
        None,
        Some(Fetcher { client: "lag-monitor".into(), ..own.clone() }),
        Some(Fetcher { host: "10.0.0.7".into(), ..own.clone() }),
        Some(Fetcher { principal: "monitoring".into(), ..own.clone() }),
        Some(Fetcher { member: Some("other".into()), ..own.clone() }),
    ] {
        service.fetch_as(other.clone());
        assert_eq!(service.commit(81), [10, 81], "{other:?}");
    }
    service.fetch();
    assert_eq!(service.commit(11), [11, 11]);
}

#[test]
fn a_later_reset_neither_exposes_nor_hides_a_written_one() {
    let mut service = Service::revoked();
    service.rebalance();
    service.classic.rig.hold(live_reset(2, 1..2, 20));
    assert_eq!(service.commit(81), [10, 81]);
    assert_eq!(service.classic.rig.describe().written_resets, [1]);

    service.rebalance();
    service.rebalance();
    assert_eq!(service.commit(82), [10, 20]);
    assert_eq!(service.classic.rig.describe().written_resets, [1, 2]);
    service.fetch();
    assert_eq!(service.commit(21), [21, 21]);
}

#[test]
fn a_stale_commit_in_a_transaction_fails() {
    let mut service = Service::revoked();
    for _ in 0..2 {
        let commit = kafka_commit(
            Some(member_ref(&service.member, service.generation)),
            vec![offset(partition("a", 0), 81)],
        );
        let outcome = send_commit(&mut service.classic.rig, transaction(1, 0, 1), commit);
        assert_matches!(outcome, Err(CoordinatorError::StaleMemberEpoch { .. }));
        service.rebalance();
    }
}

#[test]
fn a_commit_that_the_rebalance_of_a_pause_overtakes_gets_no_error() {
    let mut service = Service::start();
    let before = service.generation;
    service.classic.rig.hold(HoldAction::Pause);
    service.join();
    assert_eq!(service.commit_in(before, 81), [81, 81], "no partition has changed hands");
    service.sync();
    assert_eq!(service.commit_in(before, 70), [81, 81]);
    assert_eq!(service.commit(82), [82, 82], "a pause moves nothing");
}

#[test]
fn all_resets_of_a_pause_are_protected_when_it_ends() {
    let mut service = Service::start();
    service.classic.rig.hold(HoldAction::Pause);
    for action in [live_reset(1, 0..1, 10), live_reset(2, 1..2, 20), HoldAction::Resume] {
        service.classic.rig.hold(action);
        service.rebalance();
    }
    assert_eq!(service.commit(81), [10, 20]);
}

#[test]
fn a_member_that_never_fetches_commits_again_after_ten_seconds() {
    let mut service = Service::revoked();
    service.rebalance();
    for expected in [10, 81] {
        service.classic.wait(Duration::from_secs(6));
        assert_eq!(service.commit(81)[0], expected);
    }
}

#[test]
fn a_reset_that_ends_without_a_fetch_names_its_partitions_until_the_next_one() {
    let mut service = Service::revoked();
    service.rebalance();
    for _ in 0..2 {
        assert_eq!(service.classic.rig.describe().unfetched.len(), 0);
        service.classic.wait(Duration::from_secs(6));
        service.commit(81);
    }
    assert_eq!(service.classic.rig.phase(), None);
    assert_eq!(service.classic.rig.describe().unfetched, partitions("a", [0]));

    service.classic.rig.hold(live_reset(2, 0..1, 10));
    service.rebalance();
    service.rebalance();
    service.fetch();
    assert_eq!(service.classic.rig.phase(), None);
    assert_eq!(service.classic.rig.describe().unfetched.len(), 0);
}

/// The new coordinator cannot tell a late commit from that of a member which has fetched.
#[test]
fn a_new_coordinator_makes_the_member_fetch_again_before_its_commits_count() {
    for coordinators in 1..=2 {
        let mut service = Service::revoked();
        service.rebalance();
        let undo = service.classic.rig.describe().last_reset;
        for _ in 0..coordinators {
            service.classic.rig.become_leader();
            assert_eq!(service.commit(81)[0], 10);
        }
        assert_eq!(service.classic.rig.phase(), Some(HoldPhase::Revoking));

        service.rebalance();
        service.rebalance();
        assert_eq!(service.commit(82), [10, 82]);
        service.fetch();
        assert_eq!(service.commit(11), [11, 11]);
        let described = service.classic.rig.describe();
        assert_eq!(
            (service.classic.rig.phase(), described.unfetched.len(), described.last_reset),
            (None, 0, undo)
        );
    }
}

#[test]
fn a_new_coordinator_keeps_the_offsets_that_were_committed_after_a_reset() {
    let mut service = Service::start();
    service.classic.rig.hold(live_reset(1, 0..2, 10));
    service.rebalance();
    service.rebalance();
    service.fetch_partition(0);
    assert_eq!(service.commit(15), [15, 10]);

    service.classic.rig.become_leader();
    service.rebalance();
    service.rebalance();
    assert_eq!(service.commit(81), [15, 10]);
}

#[test]
fn a_new_coordinator_protects_a_reset_that_another_one_has_replaced() {
    for rebalances_before_the_change in 0..=2 {
        let mut service = Service::revoked();
        service.rebalance();
        service.classic.rig.hold(live_reset(2, 1..2, 20));
        (0..rebalances_before_the_change).for_each(|_| service.rebalance());

        service.classic.rig.become_leader();
        assert_eq!(service.commit(81)[0], 10);
        while service.classic.rig.phase() == Some(HoldPhase::Revoking) {
            service.rebalance();
        }
        service.rebalance();
        assert_eq!(service.commit(82), [10, 20]);

        service.fetch();
        assert_eq!(service.commit(21), [21, 21]);
        assert_eq!(service.classic.rig.phase(), None);
    }
}

#[test]
fn a_new_coordinator_protects_a_reset_whose_successor_was_cancelled() {
    let mut service = Service::revoked();
    service.rebalance();
    service.classic.rig.hold(live_reset(2, 1..2, 20));
    service.classic.rig.hold(HoldAction::CancelReset { id: 2 });
    service.rebalance();

    service.classic.rig.become_leader();
    assert_eq!(service.commit(81), [10, 81]);
}

#[test]
fn a_new_coordinator_protects_a_deleted_offset_until_the_member_has_fetched() {
    let mut service = Service::without_offset();
    service.classic.rig.become_leader();
    assert_eq!(service.commit(81), [20]);

    service.rebalance();
    service.rebalance();
    assert_eq!(service.commit(82), [20]);
    service.fetch();
    assert_eq!(service.classic.rig.phase(), None);
    assert_eq!(service.classic.rig.offsets(), [(partition("a", 1), 20)].into());
    assert_eq!(service.commit(30), [30, 30]);
}

/// A member that starts at the end would skip records if it lost the partition and its commit.
#[test]
fn a_new_coordinator_leaves_a_partition_without_an_offset_to_the_member_that_has_fetched() {
    let mut service = Service::without_offset();
    service.fetch_partition(0);

    service.classic.rig.become_leader();
    service.rebalance();
    assert_eq!(service.commit(90), [90, 20]);
}

#[test]
fn a_new_coordinator_discards_the_commit_of_a_member_that_has_lost_a_partition_without_an_offset() {
    let mut service = Service::without_offset();
    service.fetch_partition(0);

    service.classic.rig.become_leader();
    service.join();
    service.sync_with(&[1]);
    assert!(!service.commit(81).contains(&81));
}

/// Release 0.1.6 stores neither the note of a hold nor a fetch.
#[test]
fn a_new_coordinator_leaves_a_partition_without_an_offset_to_its_member_if_no_fetch_was_stored() {
    let mut service = Service::without_offset();
    for (_, value) in &mut service.classic.rig.log {
        *value = value.as_ref().map(|value| value.slice_ref(note::split_note(value).0));
    }

    service.classic.rig.become_leader();
    service.rebalance();
    assert_eq!(service.commit(90), [90, 20]);
}
