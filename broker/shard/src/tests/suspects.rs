//! Suspect replicas: when they are reported, may lead, and are trusted again.

use std::assert_matches;

use quire_engine::replication::Replica;
use quire_protocol::replicate::{Follow, FollowerMessage, LeaderMessage};
use quire_protocol::topic_config::Sync;
use quire_storage::disk::{CrashOptions, Fault, Survival};

use super::*;
use crate::assignment::Election;

pub(super) const OTHER: BrokerId = BrokerId(1);

/// Returns an assignment with two replicas. This broker is in the ISR if `is_counted`.
pub(super) fn two_replicas(leader: Option<BrokerId>, leader_epoch: u32, is_counted: bool) -> Assignment {
    let mut assignment = Assignment::alone(BrokerId(0), LeaderEpoch(leader_epoch));
    let other = Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
    assignment.membership.replicas.insert(OTHER, other);
    assignment.membership.in_sync.insert(OTHER);
    if !is_counted {
        assignment.membership.in_sync.remove(&BrokerId(0));
    }
    assignment.leader = leader;
    assignment.is_counted = is_counted;
    assignment
}

fn interval_sync_config() -> TopicConfig {
    TopicConfig { sync: Sync::Interval, ..TopicConfig::default() }
}

pub(super) fn last_follow(uplink: &Uplink) -> Option<Follow> {
    let follow = |message| match message {
        FollowerMessage::Follow(follow) => Some(follow),
        _ => None,
    };
    uplink.take().into_iter().filter_map(follow).next_back()
}

impl Rig {
    /// Opens an unsynced log after a power loss, in a broker that has not registered yet.
    fn after_power_loss() -> Rig {
        Rig::with_first_record(interval_sync_config()).after_power_loss_of(Survival::Random)
    }

    /// Restarts after a power loss in which `survival` decides what is kept.
    fn after_power_loss_of(self, survival: Survival) -> Rig {
        let rig = self;
        rig.disk.crash(&CrashOptions { data: survival, names: survival });
        let mut unknown = two_replicas(None, 1, true);
        unknown.is_current = false;
        let mut rig = Rig::unopened(rig.disk.fork(2), interval_sync_config(), LeaderEpoch(1));
        rig.shared.configure(Arc::new(unknown), Arc::new(interval_sync_config()));
        rig.open();
        rig
    }

    fn configure(&mut self, assignment: Assignment) {
        let config = Arc::new(interval_sync_config());
        self.apply(Event::Configure { partition: PARTITION, assignment: Arc::new(assignment), config });
        self.run_all();
    }

    /// Accepts follow requests like a leader whose log ends where the follower's does. Returns their number.
    fn follow_to_the_end(&mut self, uplink: &Uplink) -> usize {
        let mut requests = 0;
        loop {
            let Some(Follow { slot, end, .. }) = last_follow(uplink) else { return requests };
            requests += 1;
            let from = end;
            let high_watermark = end;
            let log_start = Offset::ZERO;
            let message = LeaderMessage::Accepted { slot, from, high_watermark, log_start };
            self.apply(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() });
            self.run_all();
        }
    }

    fn reports_suspect(&mut self) -> bool {
        self.shard.take_outgoing().iter().any(|outgoing| matches!(outgoing, Outgoing::ReportSuspect { .. }))
    }
}

/// A broker whose metadata is older than its logs cannot report the partition when it registers.
#[test]
fn unreported_suspect_does_not_lead() {
    let mut rig = Rig::after_power_loss();
    assert!(rig.shared.is_suspect());
    rig.configure(two_replicas(Some(BrokerId(0)), 2, true));
    assert!(!rig.handle().role().is_leading && rig.reports_suspect());
    // The controller has the report now, so its next election counts. There may be no other replica.
    rig.configure(two_replicas(None, 3, false));
    rig.configure(two_replicas(Some(BrokerId(0)), 4, true));
    assert!(rig.handle().role().is_leading && !rig.reports_suspect());
}

#[test]
fn reported_suspect_leads_when_elected() {
    let mut rig = Rig::after_power_loss();
    rig.configure(two_replicas(Some(OTHER), 2, false));
    assert!(!rig.reports_suspect(), "the controller does not count on it");
    rig.configure(two_replicas(Some(BrokerId(0)), 3, true));
    assert!(rig.handle().role().is_leading && !rig.reports_suspect());
}

/// The target is not the replica's own earlier log end, which it may never reach again after a truncation.
#[test]
fn suspect_catches_up_to_the_leaders_high_watermark() {
    let mut rig = Rig::with_first_record(interval_sync_config());
    rig.produce_and_run(&Stream::new(Acks::All), "no follower has this");
    let mut rig = rig.after_power_loss_of(Survival::Everything);
    assert!(rig.shared.is_suspect());
    assert_eq!(rig.handle().reader().end_offset(), Offset(2), "all of it is there");
    rig.configure(two_replicas(Some(OTHER), 2, true));
    let outgoing = rig.shard.take_outgoing();
    assert!(
        outgoing.iter().any(|outgoing| matches!(outgoing, Outgoing::ReportSuspect { .. })),
        "it is counted on"
    );
    let uplink = outgoing.into_iter().find_map(|outgoing| match outgoing {
        Outgoing::Connect(uplink) => Some(uplink),
        _ => None,
    });
    let uplink = uplink.expect("it follows");
    rig.apply(Event::LinkUp { leader: OTHER });
    let slot = last_follow(&uplink).expect("it asks with what it has").slot;
    let message = LeaderMessage::Diverging { slot, epoch: LeaderEpoch(1), end: Offset(1) };
    rig.apply_and_run(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() });
    assert_eq!(rig.handle().reader().end_offset(), Offset(1));
    assert_eq!(rig.follow_to_the_end(&uplink), 1);
    rig.configure(two_replicas(Some(BrokerId(0)), 3, true));
    assert!(rig.handle().role().is_leading && !rig.reports_suspect());
}

/// A log that is reset before it has a file stores no suspicion on disk, but the one in memory must end too.
#[test]
fn reset_empty_log_is_trusted_once_in_sync() {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    rig.shared.configure(Arc::new(two_replicas(Some(OTHER), 1, false)), Arc::default());
    rig.open();
    let Some(Outgoing::Connect(uplink)) = rig.shard.take_outgoing().pop() else { panic!("it follows") };
    rig.apply(Event::LinkUp { leader: OTHER });
    rig.apply(Event::Damaged { partition: PARTITION, what: "a test says so".to_owned() });
    assert_eq!(rig.follow_to_the_end(&uplink), 2, "it is asked for what it has, and again with nothing");
    assert!(rig.shared.is_suspect(), "it is not in the ISR yet");
    let mut in_sync = two_replicas(Some(OTHER), 1, true);
    in_sync.membership.partition_epoch += 1;
    rig.configure(in_sync);
    assert!(!rig.shared.is_suspect());
}

/// Otherwise the partition would show as online, although its replica never follows the next leader.
#[test]
fn log_failure_without_a_leader_is_reported() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.produce(&Stream::new(Acks::All), "its sync fails");
    let assignment = Arc::new(two_replicas(None, 2, true));
    rig.apply(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert!(!rig.reports_suspect());
    rig.disk.inject(Fault::SyncFails { nth: 1 });
    rig.run_all();
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. }, "{:?}", rig.handle().state());
    assert!(rig.shared.is_suspect() && rig.reports_suspect());
}

fn damage_found() -> Event {
    Event::Damaged { partition: PARTITION, what: "a test says so".to_owned() }
}

fn unclean_election(leader_epoch: u32) -> Event {
    let assignment = Arc::new(Assignment {
        election: Election::Unclean,
        unclean_epoch: Some(LeaderEpoch(leader_epoch)),
        ..two_replicas(Some(BrokerId(0)), leader_epoch, true)
    });
    Event::Configure { partition: PARTITION, assignment, config: Arc::default() }
}

impl Rig {
    /// Returns a replica with one record, which has no leader in leader epoch 2.
    fn leaderless() -> Rig {
        let mut rig = Rig::with_first_record(TopicConfig::default());
        let assignment = Arc::new(two_replicas(None, 2, false));
        rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
        rig
    }

    fn survey_finds_damage(&self) -> bool {
        self.shared.survey(&test_store(&self.disk)).expect("it can be read").is_damaged
    }

    /// Applies the events in one round, and returns the leader epochs of the replica's reports.
    fn reported_epochs(&mut self, events: impl IntoIterator<Item = Event>) -> Vec<u32> {
        self.run_round(events);
        self.run_all();
        let epoch = |outgoing| match outgoing {
            Outgoing::ReportSuspect { found_in, .. } => Some(found_in.0),
            _ => None,
        };
        self.shard.take_outgoing().into_iter().filter_map(epoch).collect()
    }
}

/// The controller rejects the first report, and must accept the second.
#[test]
fn a_report_names_the_leader_epoch_in_which_the_fault_was_found() {
    let mut rig = Rig::leaderless();
    assert_eq!(rig.reported_epochs([damage_found(), unclean_election(3)]), [2]);
    assert!(rig.handle().role().is_leading);
    assert_eq!(rig.reported_epochs([damage_found()]), [3]);
}

#[test]
fn damage_that_the_survey_missed_is_reported_again_and_needs_another_election() {
    let mut rig = Rig::leaderless();
    assert!(!rig.survey_finds_damage());
    assert_eq!(rig.reported_epochs([damage_found(), unclean_election(3)]), [2, 3]);
    assert_matches!(*rig.handle().state(), PartitionState::Corrupt { .. }, "the log is not rebuilt");

    rig.configure(two_replicas(None, 4, false));
    assert!(rig.survey_finds_damage());
    assert_eq!(rig.reported_epochs([unclean_election(5)]), [0; 0]);
    assert!(rig.handle().role().is_leading);
}
