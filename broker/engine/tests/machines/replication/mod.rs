//! Leader and follower: the exact actions for given inputs, and invariants of both together.

mod drops;
mod offers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use quire_engine::machine::EventMachine;
use quire_engine::replication::FollowerAction::{Report, ReportSuspect, Unfollow};
use quire_engine::replication::FollowerInput::{FramesMismatch, LinkUp, ResetDone};
use quire_engine::replication::{
    EpochEnd, FollowRejection, FollowRequest, FollowResponse, Follower, FollowerAction, FollowerInput,
    FollowerStart, Handover, IsrProposal, Leader, LeaderAction, LeaderInput, LeaderStart, Membership,
    Progress, ProposalOutcome, Replica,
};
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{BrokerId, LeaderEpoch, Offset, limits};

use crate::fixtures::{TestDriver, time_ms};

const REPLICA_LAG_MAX: Duration = Duration::from_secs(1);
const LEADER_EPOCH: LeaderEpoch = LeaderEpoch(5);

fn log_progress(log_end: u64, durable_end: u64) -> Progress {
    Progress { log_end: Offset(log_end), durable_end: Offset(durable_end) }
}

fn epoch_end(epoch: u32, end: u64) -> EpochEnd {
    EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) }
}

/// Returns replicas 0 to 2 with broker epochs 10 to 12, and this ISR.
fn membership(partition_epoch: u32, in_sync: &[u32]) -> Membership {
    let replica =
        |id| (BrokerId(id), Replica { broker_epoch: 10 + u64::from(id), is_eligible: true, is_slow: false });
    Membership {
        partition_epoch,
        replicas: (0..3).map(replica).collect(),
        in_sync: in_sync.iter().copied().map(BrokerId).collect(),
    }
}

/// Returns broker 0 as leader in epoch 5, with `end` records on disk.
fn start_leader(in_sync: &[u32], min: u32, end: u64, high_watermark: u64) -> Leader {
    let config = TopicConfig { min_insync_replicas: min, ..TopicConfig::default() };
    let start = LeaderStart {
        broker: BrokerId(0),
        leader_epoch: LEADER_EPOCH,
        membership: membership(1, in_sync),
        config: &config,
        replica_lag: REPLICA_LAG_MAX,
        log_start: Offset::ZERO,
        high_watermark: Offset(high_watermark),
        local: log_progress(end, end),
    };
    Leader::start(time_ms(0), start, &mut Vec::new())
}

fn follow(follower: u32, last_epoch: Option<u32>, end: u64, known: Option<(u32, u64)>) -> LeaderInput {
    LeaderInput::Follow(FollowRequest {
        follower: BrokerId(follower),
        broker_epoch: 10 + u64::from(follower),
        leader_epoch: LEADER_EPOCH,
        last_epoch: last_epoch.map(LeaderEpoch),
        end: Offset(end),
        known: known.map(|(epoch, end)| epoch_end(epoch, end)),
    })
}

/// Connects a follower whose log is a prefix of the leader's, up to `end`.
fn connect_follower(leader: &mut Leader, ms: u64, follower: u32, end: u64) {
    let actions = leader.on(time_ms(ms), follow(follower, Some(4), end, Some((4, end))));
    assert_eq!(actions, [accept_action(end)]);
}

fn progress(follower: u32, end: u64) -> LeaderInput {
    LeaderInput::Progress {
        follower: BrokerId(follower),
        broker_epoch: 10 + u64::from(follower),
        ends: log_progress(end, end),
    }
}

fn accept_action(from: u64) -> LeaderAction {
    LeaderAction::Respond(FollowResponse::Accepted { from: Offset(from) })
}

fn high_watermark_action(to: u64) -> LeaderAction {
    LeaderAction::AdvanceHighWatermark { to: Offset(to) }
}

fn isr_proposal(number: u64, partition_epoch: u32, in_sync: &[u32]) -> LeaderAction {
    let in_sync = in_sync.iter().map(|id| (BrokerId(*id), 10 + u64::from(*id))).collect();
    LeaderAction::Propose(IsrProposal {
        number,
        leader_epoch: LEADER_EPOCH,
        partition_epoch,
        in_sync,
        handover: None,
    })
}

fn proposal_outcome(number: u64, outcome: ProposalOutcome) -> LeaderInput {
    LeaderInput::ProposalAnswered { number, outcome }
}

fn config_input(membership: Membership, min_insync_replicas: u32) -> LeaderInput {
    LeaderInput::Reconfigured { membership, sync: Sync::Always, min_insync_replicas }
}

#[test]
fn high_watermark_is_the_durable_end_that_the_whole_isr_reported_in_this_epoch() {
    let mut leader = start_leader(&[0, 1, 2], 2, 8, 3);
    assert_eq!(leader.high_watermark(), Offset(3));
    assert!(!leader.has_committed_epoch_start(), "the last leader may have shown more");
    connect_follower(&mut leader, 1, 1, 8);
    connect_follower(&mut leader, 1, 2, 8);
    assert_eq!(leader.on(time_ms(2), progress(1, 8)), [], "one clock is still missing");
    let behind = LeaderInput::Progress { follower: BrokerId(2), broker_epoch: 12, ends: log_progress(8, 6) };
    assert_eq!(leader.on(time_ms(3), behind), [high_watermark_action(6)]);
    assert!(!leader.has_committed_epoch_start());
    assert_eq!(leader.on(time_ms(4), progress(2, 8)), [high_watermark_action(8)]);
    assert!(leader.has_committed_epoch_start());
    assert_eq!(leader.replicas_on_disk(Offset(8)), 3);
}

#[test]
fn a_follower_that_was_fenced_during_a_trim_follows_again_before_it_rejoins() {
    let mut leader = start_leader(&[0, 1], 1, 8, 8);
    connect_follower(&mut leader, 1, 1, 8);
    leader.on(time_ms(2), progress(1, 8));
    let mut fenced = membership(2, &[0]);
    fenced.replicas.insert(BrokerId(1), Replica { broker_epoch: 11, is_eligible: false, is_slow: false });
    assert_eq!(leader.on(time_ms(3), config_input(fenced, 1)), []);
    let back = || config_input(membership(2, &[0]), 1);
    assert_eq!(leader.clone().on(time_ms(4), back()), [isr_proposal(1, 2, &[0, 1])], "nothing is deleted");
    leader.on(time_ms(4), LeaderInput::Trimmed { start: Offset(5) });
    assert_eq!(leader.on(time_ms(5), back()), [LeaderAction::DropFollower(BrokerId(1))]);
    connect_follower(&mut leader, 6, 1, 8);
    assert_eq!(leader.on(time_ms(7), progress(1, 8)), [isr_proposal(1, 2, &[0, 1])]);
}

#[test]
fn follower_needs_the_current_leader_epoch_and_broker_epoch() {
    let mut leader = start_leader(&[0, 1, 2], 2, 8, 3);
    let refusal = |leader: &mut Leader, change: &dyn Fn(&mut FollowRequest)| {
        let LeaderInput::Follow(mut request) = follow(1, Some(4), 8, Some((4, 8))) else { unreachable!() };
        change(&mut request);
        match leader.on(time_ms(1), LeaderInput::Follow(request)).as_slice() {
            [LeaderAction::Respond(FollowResponse::Refused(why))] => *why,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refusal(&mut leader, &|f| f.leader_epoch = LeaderEpoch(4)), FollowRejection::OlderEpoch);
    assert_eq!(refusal(&mut leader, &|f| f.leader_epoch = LeaderEpoch(6)), FollowRejection::NewerEpoch);
    assert_eq!(refusal(&mut leader, &|f| f.broker_epoch = 10), FollowRejection::OlderBrokerEpoch);
    assert_eq!(refusal(&mut leader, &|f| f.broker_epoch = 12), FollowRejection::NewerBrokerEpoch);
    assert_eq!(refusal(&mut leader, &|f| f.follower = BrokerId(7)), FollowRejection::NoReplica);
}

#[test]
fn leader_responds_with_the_diverging_epoch_and_offset() {
    let mut leader = start_leader(&[0, 1, 2], 2, 20, 3);
    let answer = |leader: &mut Leader, input| match leader.on(time_ms(1), input).as_slice() {
        [LeaderAction::Respond(answer)] => *answer,
        other => panic!("{other:?}"),
    };
    let diverging = |epoch, end| FollowResponse::Diverging(epoch_end(epoch, end));
    let accepted = |from| FollowResponse::Accepted { from: Offset(from) };
    assert_eq!(answer(&mut leader, follow(1, Some(3), 15, Some((3, 12)))), diverging(3, 12), "too long");
    assert_eq!(answer(&mut leader, follow(1, Some(4), 15, Some((2, 9)))), diverging(2, 9), "unknown epoch");
    assert_eq!(answer(&mut leader, follow(1, Some(3), 12, Some((3, 12)))), accepted(12));
    assert_eq!(answer(&mut leader, follow(1, None, 0, None)), accepted(0), "it has nothing");
    leader.on(time_ms(2), LeaderInput::Trimmed { start: Offset(3) });
    let response = answer(&mut leader, follow(1, Some(1), 2, None));
    assert_eq!(response, accepted(3), "behind the log start: it resets");
    assert_eq!(answer(&mut leader, follow(1, None, 0, None)), accepted(3));
}

/// KAFKA-7128: a new leader whose high watermark lags must not add a follower that has only reached it.
#[test]
fn follower_joins_the_isr_only_after_reaching_the_epoch_start() {
    let mut leader = start_leader(&[0, 1], 2, 8, 3);
    connect_follower(&mut leader, 1, 2, 3);
    assert_eq!(leader.on(time_ms(2), progress(2, 5)), [], "beyond the high watermark, and not enough");
    assert_eq!(leader.on(time_ms(3), progress(2, 8)), [isr_proposal(1, 1, &[0, 1, 2])]);
}

/// The follower may still have to report that the leader, from an older data directory, lacks records.
#[test]
fn follower_joins_the_isr_only_after_reporting_progress() {
    let mut leader = start_leader(&[0], 2, 0, 0);
    let actions = leader.on(time_ms(1), follow(1, Some(3), 7, None));
    assert_eq!(
        actions,
        [accept_action(0)],
        "it has everything that the leader knows of, and may know better"
    );
    assert_eq!(leader.on(time_ms(2), LeaderInput::TimePassed), []);
    assert_eq!(leader.on(time_ms(3), progress(1, 0)), [isr_proposal(1, 1, &[0, 1])]);
}

/// Elected before its reset, the follower would reuse committed offsets.
#[test]
fn follower_that_must_reset_has_no_progress_until_it_does() {
    let mut leader = start_leader(&[0, 1], 2, 8, 8);
    let interval = LeaderInput::Reconfigured {
        membership: membership(1, &[0, 1]),
        sync: Sync::Interval,
        min_insync_replicas: 2,
    };
    leader.on(time_ms(1), interval);
    leader.on(time_ms(1), LeaderInput::Trimmed { start: Offset(8) });
    assert_eq!(leader.on(time_ms(2), follow(2, Some(1), 3, None)), [accept_action(8)], "nothing is proposed");
    assert_eq!(leader.progress_of(BrokerId(2)), Some(Progress::default()));
    assert_eq!(leader.on(time_ms(3), follow(2, Some(1), 8, None)), [accept_action(8)], "it needs no reset");
    assert_eq!(leader.on(time_ms(4), follow(2, None, 8, None)), [accept_action(8)]);
    assert_eq!(leader.on(time_ms(5), progress(2, 8)), [isr_proposal(1, 1, &[0, 1, 2])]);
}

/// Uncommitted records can happen to end at the leader's log start, and must not be served.
#[test]
fn follower_ending_at_the_leaders_log_start_resets_unless_its_records_are_committed() {
    let begins_there = |log_start| FollowerInput::Accepted {
        from: Offset(7),
        high_watermark: Offset(9),
        log_start: Offset(log_start),
    };
    let mut dubious = connected_follower(7, 5, false);
    let restart = FollowerAction::Reset { at: Offset(7), is_committed: false };
    assert_eq!(dubious.on(time_ms(0), begins_there(7)), [restart]);
    assert_eq!(dubious.on(time_ms(0), ResetDone { at: Offset(7) }), [follow_request(None, 7)]);
    assert_eq!(dubious.on(time_ms(0), begins_there(7)), [Report(log_progress(7, 7))]);
    for (high_watermark, log_start) in [(7, 7), (5, 6)] {
        let mut certain = connected_follower(7, high_watermark, false);
        let actions = certain.on(time_ms(0), begins_there(log_start));
        assert_eq!(actions.first(), Some(&Report(log_progress(7, 7))), "{actions:?}");
    }
}

#[test]
fn proposed_replica_holds_back_commits_until_the_isr_change_is_settled() {
    let mut leader = start_leader(&[0], 1, 8, 8);
    connect_follower(&mut leader, 1, 1, 8);
    assert_eq!(leader.on(time_ms(2), progress(1, 8)), [isr_proposal(1, 1, &[0, 1])]);
    assert_eq!(leader.on(time_ms(3), LeaderInput::Appended { end: Offset(10) }), []);
    let actions = leader.on(time_ms(3), LeaderInput::LocalDurable { end: Offset(10) });
    assert_eq!(actions, [], "maybe it is in sync");
    // The outcome is unknown, so the replica still counts and is proposed again.
    assert_eq!(leader.on(time_ms(4), proposal_outcome(1, ProposalOutcome::Unknown)), []);
    let retry = 4 + limits::IN_SYNC_RETRY_INTERVAL.as_millis() as u64;
    assert_eq!(leader.deadline(), Some(time_ms(retry)));
    assert_eq!(leader.on(time_ms(retry), LeaderInput::TimePassed), [isr_proposal(2, 1, &[0, 1])]);
    assert_eq!(leader.on(time_ms(retry + 1), proposal_outcome(2, ProposalOutcome::Refused)), []);
    assert_eq!(leader.high_watermark(), Offset(8), "the first may be taken yet");
    // The partition epoch advanced without the change, so it can no longer be applied.
    let settled = config_input(membership(2, &[0]), 1);
    assert_eq!(leader.on(time_ms(retry + 2), settled), [high_watermark_action(10)]);
    assert_eq!(leader.on(time_ms(retry + 3), proposal_outcome(1, ProposalOutcome::Refused)), [], "late");
}

#[test]
fn lagging_follower_leaves_the_isr_exactly_after_the_lag_time() {
    let mut leader = start_leader(&[0, 1, 2], 2, 8, 8);
    for follower in [1, 2] {
        connect_follower(&mut leader, 1, follower, 8);
        leader.on(time_ms(2), progress(follower, 8));
    }
    assert_eq!(leader.deadline(), None, "a caught-up follower does not lag");
    leader.on(time_ms(100), LeaderInput::Appended { end: Offset(9) });
    leader.on(time_ms(100), LeaderInput::LocalDurable { end: Offset(9) });
    leader.on(time_ms(101), progress(1, 9));
    assert_eq!(leader.deadline(), Some(time_ms(1100)));
    assert_eq!(leader.on(time_ms(1099), LeaderInput::TimePassed), []);
    assert_eq!(leader.on(time_ms(1100), LeaderInput::TimePassed), [isr_proposal(1, 1, &[0, 1])]);
    let taken = ProposalOutcome::Accepted(membership(2, &[0, 1]));
    assert_eq!(leader.on(time_ms(1101), proposal_outcome(1, taken)), [high_watermark_action(9)]);
    assert_eq!(leader.on(time_ms(1200), progress(2, 9)), [isr_proposal(2, 2, &[0, 1, 2])], "it came back");
}

/// Below the minimum ISR the high watermark stands still, so even a dead follower has every committed record.
#[test]
fn lagging_follower_at_the_high_watermark_does_not_rejoin_until_it_keeps_up() {
    let mut leader = start_leader(&[0, 1, 2], 3, 8, 8);
    for follower in [1, 2] {
        connect_follower(&mut leader, 1, follower, 8);
        leader.on(time_ms(2), progress(follower, 8));
    }
    leader.on(time_ms(100), LeaderInput::Appended { end: Offset(9) });
    leader.on(time_ms(100), LeaderInput::LocalDurable { end: Offset(9) });
    leader.on(time_ms(101), progress(1, 9));
    assert_eq!(leader.on(time_ms(1100), LeaderInput::TimePassed), [isr_proposal(1, 1, &[0, 1])]);
    let taken = ProposalOutcome::Accepted(membership(2, &[0, 1]));
    assert_eq!(leader.on(time_ms(1101), proposal_outcome(1, taken)), [], "it is gone, whatever it had");
    assert_eq!(leader.on(time_ms(1102), progress(1, 9)), []);
    assert_eq!(leader.deadline(), None);
    assert_eq!(leader.on(time_ms(1200), progress(2, 9)), [isr_proposal(2, 2, &[0, 1, 2])], "it came back");
    let taken = ProposalOutcome::Accepted(membership(3, &[0, 1, 2]));
    assert_eq!(leader.on(time_ms(1201), proposal_outcome(2, taken)), [high_watermark_action(9)]);
}

#[test]
fn nothing_commits_below_min_isr_and_a_stale_broker_epoch_does_not_count() {
    let mut leader = start_leader(&[0], 2, 8, 3);
    assert!(!leader.has_enough_replicas());
    connect_follower(&mut leader, 1, 1, 8);
    assert_eq!(leader.on(time_ms(2), progress(1, 8)), [isr_proposal(1, 1, &[0, 1])]);
    let taken = ProposalOutcome::Accepted(membership(2, &[0, 1]));
    assert_eq!(leader.on(time_ms(3), proposal_outcome(1, taken)), [high_watermark_action(8)]);
    // The broker has registered again, and has not fetched since.
    let mut restarted = membership(3, &[0, 1]);
    restarted.replicas.insert(BrokerId(1), Replica { broker_epoch: 20, is_eligible: true, is_slow: false });
    leader.on(time_ms(4), config_input(restarted, 2));
    leader.on(time_ms(5), LeaderInput::Appended { end: Offset(9) });
    leader.on(time_ms(5), LeaderInput::LocalDurable { end: Offset(9) });
    assert_eq!(leader.on(time_ms(6), progress(1, 9)), [], "it says so in an earlier life");
}

/// The state of a follower in epoch 5 with `end` records.
fn initial_follower_state(end: u64, high_watermark: u64, is_counted: bool) -> FollowerStart {
    FollowerStart {
        leader_epoch: LEADER_EPOCH,
        last_epoch: Some(LeaderEpoch(4)),
        sync: Sync::Always,
        log_start: Offset::ZERO,
        high_watermark: Offset(high_watermark),
        ends: log_progress(end, end),
        is_counted,
        is_damaged: false,
        discardable_before: LeaderEpoch(0),
        doubtful: Offset::ZERO..Offset::ZERO,
    }
}

fn start_follower(end: u64, high_watermark: u64, is_counted: bool) -> Follower {
    Follower::start(initial_follower_state(end, high_watermark, is_counted), &mut Vec::new())
}

/// Returns a follower whose link to the leader is up.
fn connected_follower(end: u64, high_watermark: u64, is_counted: bool) -> Follower {
    let mut follower = start_follower(end, high_watermark, is_counted);
    follower.on(time_ms(0), LinkUp);
    follower
}

fn follower_reconfigured(is_counted: bool, discardable_before: u32) -> FollowerInput {
    let discardable_before = LeaderEpoch(discardable_before);
    FollowerInput::Reconfigured { sync: Sync::Always, is_counted, discardable_before }
}

fn follow_request(last_epoch: Option<u32>, end: u64) -> FollowerAction {
    let last_epoch = last_epoch.map(LeaderEpoch);
    FollowerAction::Follow { leader_epoch: LEADER_EPOCH, last_epoch, end: Offset(end) }
}

fn accepted_input(from: u64, high_watermark: u64) -> FollowerInput {
    let (from, high_watermark) = (Offset(from), Offset(high_watermark));
    FollowerInput::Accepted { from, high_watermark, log_start: Offset::ZERO }
}

#[test]
fn follower_truncates_before_it_advances_its_high_watermark() {
    let mut follower = start_follower(10, 4, true);
    let watermarks = FollowerInput::Watermarks { high_watermark: Offset(9), log_start: Offset::ZERO };
    assert_eq!(follower.on(time_ms(0), LinkUp), [follow_request(Some(4), 10)]);
    assert_eq!(follower.on(time_ms(0), watermarks), [], "the divergence point is not known yet");
    let diverging = FollowerInput::Diverging { leader: epoch_end(3, 7), own: Some(epoch_end(3, 6)) };
    let cut = FollowerAction::Truncate { to: Offset(6), is_committed: false };
    assert_eq!(follower.on(time_ms(0), diverging), [cut]);
    assert!(follower.is_truncating());
    assert_eq!(follower.on(time_ms(0), watermarks), []);
    let truncated = FollowerInput::Truncated { ends: log_progress(6, 6), last_epoch: Some(LeaderEpoch(3)) };
    assert_eq!(follower.on(time_ms(0), truncated), [follow_request(Some(3), 6)]);
    assert_eq!(
        follower.on(time_ms(0), accepted_input(6, 9)),
        [Report(log_progress(6, 6)), FollowerAction::AdvanceHighWatermark { to: Offset(6) }]
    );
    let appended = FollowerInput::Appended { end: Offset(8), last_epoch: LeaderEpoch(5) };
    assert_eq!(follower.on(time_ms(0), appended), [], "nothing is on disk yet");
    let actions = follower.on(time_ms(0), FollowerInput::LocalDurable { end: Offset(8) });
    assert_eq!(actions, [Report(log_progress(8, 8))]);
}

/// With the epoch of its first request, the follower would truncate committed records.
#[test]
fn reconnecting_follower_sends_the_epoch_of_its_last_record() {
    let mut follower = connected_follower(10, 10, true);
    follower.on(time_ms(0), accepted_input(10, 10));
    follower.on(time_ms(0), FollowerInput::Appended { end: Offset(12), last_epoch: LeaderEpoch(5) });
    assert_eq!(follower.on(time_ms(0), FollowerInput::LinkDown), []);
    assert_eq!(follower.on(time_ms(0), LinkUp), [follow_request(Some(5), 12)]);
}

/// A new replica that copied nothing would start another hash chain when it is elected.
#[test]
fn a_log_that_ends_where_the_leaders_starts_is_reset_without_becoming_suspect() {
    let accepted =
        || FollowerInput::Accepted { from: Offset(10), high_watermark: Offset(10), log_start: Offset(10) };
    let mut follower = connected_follower(10, 10, true);
    follower.on(time_ms(0), accepted());
    let reset = FollowerAction::Reset { at: Offset(10), is_committed: false };
    assert_eq!(follower.on(time_ms(0), FramesMismatch), [reset]);
    assert_eq!(follower.on(time_ms(0), ResetDone { at: Offset(10) }), [follow_request(None, 10)]);
    follower.on(time_ms(0), accepted());
    let again = follower.on(time_ms(0), FramesMismatch);
    assert_eq!(again, [ReportSuspect, follow_request(None, 0)], "a log that was reset takes any chain");
}

#[test]
fn follower_does_not_reset_while_the_metadata_relies_on_it() {
    let mut follower = connected_follower(10, 10, true);
    follower.on(time_ms(0), accepted_input(10, 10));
    // It must report an empty log, or the leader would add it to the ISR again at once.
    assert_eq!(follower.on(time_ms(0), FramesMismatch), [ReportSuspect, follow_request(None, 0)]);
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 10)), [Unfollow], "it is counted on still");
    let counted = |is_counted| follower_reconfigured(is_counted, 0);
    // It may have left and rejoined the ISR since, without seeing it.
    assert_eq!(follower.on(time_ms(0), counted(true)), [ReportSuspect, follow_request(None, 0)]);
    assert_eq!(follower.on(time_ms(0), counted(true)), [], "it has asked already");
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 10)), [Unfollow, ReportSuspect]);
    assert_eq!(follower.on(time_ms(0), LinkUp), [follow_request(None, 0)]);
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 10)), [Unfollow]);
    assert_eq!(follower.on(time_ms(0), counted(false)), [follow_request(None, 0)]);
    let restart = FollowerAction::Reset { at: Offset(2), is_committed: true };
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 10)), [restart]);
    assert_eq!(follower.on(time_ms(0), ResetDone { at: Offset(2) }), [follow_request(None, 2)]);
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 10)), [Report(log_progress(2, 2))]);
}

#[test]
fn follower_that_starts_inside_a_frame_asks_again_from_its_end() {
    let mut follower = connected_follower(7, 7, false);
    follower.on(time_ms(0), accepted_input(7, 20));
    let reset = FollowerAction::Reset { at: Offset(7), is_committed: false };
    assert_eq!(follower.on(time_ms(0), FollowerInput::StartsInsideFrame), [reset]);
    assert!(follower.is_truncating());
    let stored = FollowerInput::Truncated { ends: log_progress(10, 10), last_epoch: Some(LeaderEpoch(4)) };
    assert_eq!(follower.on(time_ms(0), stored), [follow_request(Some(4), 10)]);
}

#[test]
fn follower_that_needs_removed_tombstones_fetches_the_whole_log() {
    let mut new = connected_follower(10, 10, false);
    assert_eq!(new.on(time_ms(0), FollowerInput::NeedsRemovedRecords), [follow_request(None, 0)]);
    let reset = FollowerAction::Reset { at: Offset(2), is_committed: true };
    assert_eq!(new.on(time_ms(0), accepted_input(2, 30)), [reset]);
    assert_eq!(new.on(time_ms(0), FollowerInput::NeedsRemovedRecords), [], "it has not asked again");

    let mut restored = connected_follower(10, 10, true);
    let actions = restored.on(time_ms(0), FollowerInput::NeedsRemovedRecords);
    assert_eq!(actions, [ReportSuspect, follow_request(None, 0)]);
    assert_eq!(restored.on(time_ms(0), accepted_input(2, 30)), [Unfollow], "it is counted on still");
}

#[test]
fn follower_behind_the_leaders_log_start_resets_to_it() {
    let mut follower = connected_follower(3, 3, false);
    let restart = FollowerAction::Reset { at: Offset(7), is_committed: false };
    assert_eq!(follower.on(time_ms(0), accepted_input(7, 9)), [restart]);
    assert_eq!(follower.on(time_ms(0), FollowerInput::LinkDown), [], "that goes on");
    assert_eq!(follower.on(time_ms(0), ResetDone { at: Offset(7) }), []);
    assert_eq!(follower.on(time_ms(0), LinkUp), [follow_request(None, 7)]);
}

#[test]
fn leader_that_lacks_committed_records_is_reported_and_not_followed() {
    let lacks = |from| [Unfollow, FollowerAction::LeaderLacks { from: Offset(from) }];
    let diverging =
        |shared| FollowerInput::Diverging { leader: epoch_end(4, shared), own: Some(epoch_end(4, 10)) };
    let reconfigured = |discardable_before| follower_reconfigured(true, discardable_before);
    let mut follower = connected_follower(10, 8, true);
    assert_eq!(follower.on(time_ms(0), diverging(7)), lacks(7));
    assert!(!follower.is_truncating());
    // It retries: the leader may have the records by now, or an unclean election may have given them up.
    assert_eq!(follower.on(time_ms(499), FollowerInput::TimePassed), []);
    assert_eq!(follower.on(time_ms(500), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
    // Accepting this would reset the log and discard all its records.
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 2)), lacks(2));
    follower.on(time_ms(0), reconfigured(4));
    assert_eq!(follower.on(time_ms(2000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
    let actions = follower.on(time_ms(0), diverging(7));
    assert_eq!(actions, lacks(7), "its commits are from that epoch or a later one");
    follower.on(time_ms(0), reconfigured(5));
    assert_eq!(follower.on(time_ms(4000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
    let cut = FollowerAction::Truncate { to: Offset(7), is_committed: true };
    assert_eq!(follower.on(time_ms(0), diverging(7)), [cut], "an unclean election came after it");
}

#[test]
fn leader_without_any_of_the_followers_epochs_lacks_all_its_records() {
    let mut follower = connected_follower(10, 8, true);
    let leader = epoch_end(2, 20);
    let lacks = FollowerAction::LeaderLacks { from: Offset::ZERO };
    let diverging = FollowerInput::Diverging { leader, own: None };
    assert_eq!(follower.on(time_ms(0), diverging), [Unfollow, lacks]);
}

#[test]
fn leader_that_ends_before_the_followers_log_start_lacks_committed_records() {
    let start = FollowerStart { log_start: Offset(8), ..initial_follower_state(10, 8, true) };
    let mut follower = Follower::start(start, &mut Vec::new());
    follower.on(time_ms(0), LinkUp);

    let diverging = FollowerInput::Diverging { leader: epoch_end(4, 5), own: Some(epoch_end(4, 10)) };
    assert_eq!(
        follower.on(time_ms(0), diverging),
        [Unfollow, FollowerAction::LeaderLacks { from: Offset(5) }]
    );
}

#[test]
fn follower_stops_after_a_disk_failure() {
    let mut follower = connected_follower(3, 3, true);
    assert_eq!(follower.on(time_ms(0), FollowerInput::Failed), [ReportSuspect, Unfollow]);
    assert_eq!(follower.on(time_ms(0), LinkUp), []);
}

#[test]
fn failed_truncation_resets_the_log() {
    let mut follower = connected_follower(9, 3, true);
    let parts = FollowerInput::Diverging { leader: epoch_end(4, 5), own: Some(epoch_end(4, 9)) };
    let truncate = FollowerAction::Truncate { to: Offset(5), is_committed: false };
    assert_eq!(follower.on(time_ms(0), parts), [truncate]);
    assert_eq!(follower.on(time_ms(0), FollowerInput::Damaged), [], "the cut is under way");
    let actions = follower.on(time_ms(0), FollowerInput::TruncationFailed);
    assert_eq!(actions, [Unfollow, ReportSuspect, follow_request(None, 0)]);
    follower.on(time_ms(0), follower_reconfigured(false, 0));
    let restart = FollowerAction::Reset { at: Offset(2), is_committed: true };
    assert_eq!(follower.on(time_ms(0), accepted_input(2, 5)), [restart]);
}

#[test]
fn damaged_follower_resets_only_if_the_leader_has_its_committed_records() {
    let diverging = |epoch, end| FollowerInput::Diverging {
        leader: epoch_end(epoch, end),
        own: Some(epoch_end(epoch, 10)),
    };
    let damaged = || {
        let mut follower = start_follower(10, 8, false);
        follower.on(time_ms(0), FollowerInput::Damaged);
        assert_eq!(follower.on(time_ms(0), LinkUp), [follow_request(Some(4), 10)]);
        follower
    };
    let lacks = FollowerAction::LeaderLacks { from: Offset(7) };
    assert_eq!(damaged().on(time_ms(0), diverging(4, 7)), [Unfollow, lacks]);

    let mut follower = damaged();
    let actions = follower.on(time_ms(0), diverging(3, 9));
    assert_eq!(actions, [follow_request(Some(3), 9)], "it compares, and truncates nothing");
    assert_eq!(follower.on(time_ms(0), accepted_input(9, 8)), [follow_request(None, 0)]);
    let restart = FollowerAction::Reset { at: Offset::ZERO, is_committed: true };
    assert_eq!(follower.on(time_ms(0), accepted_input(0, 8)), [restart]);
}

/// A log, reduced to the leader epoch of each record.
type EpochHistory = Vec<u32>;

fn epoch_starts(history: &[u32]) -> BTreeMap<u32, usize> {
    let mut starts = BTreeMap::new();
    for (offset, epoch) in history.iter().enumerate() {
        starts.entry(*epoch).or_insert(offset);
    }
    starts
}

/// Returns the largest leader epoch up to `epoch`, and its end offset.
fn find_epoch_end(history: &[u32], epoch: u32) -> Option<EpochEnd> {
    let starts = epoch_starts(history);
    let (found, _) = starts.range(..=epoch).next_back()?;
    let end = starts.range(epoch + 1..).next().map_or(history.len(), |(_, start)| *start);
    Some(epoch_end(*found, end as u64))
}

/// Generates two logs that diverge after a common prefix.
fn diverging_logs() -> impl Strategy<Value = (EpochHistory, EpochHistory)> {
    let runs = || prop::collection::vec((any::<bool>(), 1usize..4), 0..6);
    (runs(), runs(), runs()).prop_map(|(common, leader, follower)| {
        let extend = |history: &mut EpochHistory, runs: &[(bool, usize)], parity: Option<u32>| {
            for (skips, count) in runs {
                let mut epoch = history.last().map_or(0, |last| last + 1) + u32::from(*skips);
                // After the divergence, no leader epoch is in both logs.
                if parity.is_some_and(|parity| epoch % 2 != parity) {
                    epoch += 1;
                }
                history.extend(std::iter::repeat_n(epoch, *count));
            }
        };
        let mut shared = EpochHistory::new();
        extend(&mut shared, &common, None);
        let (mut ours, mut theirs) = (shared.clone(), shared);
        extend(&mut ours, &leader, Some(0));
        extend(&mut theirs, &follower, Some(1));
        (ours, theirs)
    })
}

proptest! {
    /// However two logs diverge, a few round trips find exactly their longest common prefix (invariant 4).
    #[test]
    fn follower_truncates_exactly_to_the_divergence_point((ours, theirs) in diverging_logs()) {
        let shared = ours.iter().zip(&theirs).take_while(|(a, b)| a == b).count();
        let mut leader = start_leader(&[0, 1, 2], 2, ours.len() as u64, 0);
        let mut log = theirs.clone();
        let last = |log: &EpochHistory| log.last().copied().map(LeaderEpoch);
        let start = FollowerStart { last_epoch: last(&log), ..initial_follower_state(log.len() as u64, 0, false) };
        let mut follower = Follower::start(start, &mut Vec::new());
        let mut actions = follower.on(time_ms(0), LinkUp);
        for _ in 0..20 {
            let Some(action) = actions.first().copied() else { break };
            actions = match action {
                FollowerAction::Follow { last_epoch, end, .. } => {
                    let known = last_epoch.and_then(|epoch| find_epoch_end(&ours, epoch.0)).map(|k| (k.epoch.0, k.end.0));
                    let request = follow(1, last_epoch.map(|epoch| epoch.0), end.0, known);
                    match leader.on(time_ms(1), request).first() {
                        Some(LeaderAction::Respond(FollowResponse::Accepted { from })) => {
                            follower.on(time_ms(0), accepted_input(from.0, 0))
                        }
                        Some(LeaderAction::Respond(FollowResponse::Diverging(point))) => {
                            let own = find_epoch_end(&log, point.epoch.0);
                            follower.on(time_ms(0), FollowerInput::Diverging { leader: *point, own })
                        }
                        other => panic!("{other:?}"),
                    }
                }
                FollowerAction::Truncate { to, .. } => {
                    log.truncate(to.0 as usize);
                    let end = log.len() as u64;
                    follower.on(time_ms(0), FollowerInput::Truncated { ends: log_progress(end, end), last_epoch: last(&log) })
                }
                FollowerAction::Reset { at: start, .. } => {
                    prop_assert_eq!(start, Offset::ZERO);
                    log.clear();
                    follower.on(time_ms(0), ResetDone { at: start })
                }
                Report(_) => break,
                other => panic!("{other:?}"),
            };
        }
        prop_assert!(follower.is_fetching(), "{theirs:?} follows {ours:?} in a few steps");
        prop_assert_eq!(log.len(), shared, "{:?} beside {:?}", theirs, ours);
    }

    /// For any order of events, committed records are on every replica that the controller may count as in
    /// sync, and on at least min ISR replicas (invariant 7).
    #[test]
    fn committed_records_are_on_the_maximal_isr(
        steps in prop::collection::vec((0u8..9, 0u32..3, 0u64..4, 1u64..400), 0..80),
    ) {
        let mut leader = start_leader(&[0, 1, 2], 2, 0, 0);
        let mut now = 0;
        let (mut end, mut followed) = (0u64, BTreeSet::new());
        let mut durable = BTreeMap::from([(0u32, 0u64), (1, 0), (2, 0)]);
        // The controller's ISR, and the proposals in flight.
        let mut committed = membership(1, &[0, 1, 2]);
        let mut sent: Vec<IsrProposal> = Vec::new();
        for (what, who, amount, ms) in steps {
            now += ms;
            let before = leader.high_watermark();
            let input = match what {
                0 | 1 => {
                    end += amount;
                    LeaderInput::Appended { end: Offset(end) }
                }
                2 => {
                    durable.insert(0, end);
                    LeaderInput::LocalDurable { end: Offset(end) }
                }
                3 | 4 if who > 0 && followed.contains(&who) => {
                    let reached = (durable[&who] + amount).min(end);
                    durable.insert(who, reached);
                    progress(who, reached)
                }
                5 if who > 0 => {
                    followed.insert(who);
                    follow(who, Some(5), durable[&who], Some((5, end)))
                }
                6 | 7 => match sent.pop() {
                    // The proposal reaches the controller, and its response may be lost.
                    Some(proposal) => {
                        let is_taken = proposal.partition_epoch == committed.partition_epoch;
                        if is_taken {
                            committed.partition_epoch += 1;
                            committed.in_sync = proposal.in_sync.iter().map(|(id, _)| *id).collect();
                        }
                        let outcome = match (is_taken, what) {
                            (true, 6) => ProposalOutcome::Accepted(committed.clone()),
                            (false, 6) => ProposalOutcome::Refused,
                            _ => ProposalOutcome::Unknown,
                        };
                        proposal_outcome(proposal.number, outcome)
                    }
                    None => config_input(committed.clone(), 2),
                },
                _ => LeaderInput::TimePassed,
            };
            // Track every proposal, because each may still be applied.
            let actions = leader.on(time_ms(now), input);
            for action in &actions {
                if let LeaderAction::Propose(proposal) = action {
                    sent.push(proposal.clone());
                }
            }
            if leader.high_watermark() > before {
                prop_assert!(leader.in_sync().len() >= 2);
                let maybe = sent.iter().filter(|proposal| proposal.partition_epoch == committed.partition_epoch);
                let maybe = maybe.flat_map(|proposal| proposal.in_sync.iter().map(|(id, _)| *id));
                let maximal: BTreeSet<_> = committed.in_sync.iter().copied().chain(maybe).collect();
                for id in maximal.into_iter().filter(|id| id.0 != 0) {
                    prop_assert!(Offset(durable[&id.0]) >= leader.high_watermark(), "broker {} of {:?}", id, actions);
                }
                prop_assert!(Offset(durable[&0]) >= leader.high_watermark());
            }
        }
        prop_assume!(leader.high_watermark() > Offset::ZERO);
    }
}

/// Returns [`membership`] with broker 2 as a slow one.
fn with_slow_broker(partition_epoch: u32, in_sync: &[u32]) -> Membership {
    let mut membership = membership(partition_epoch, in_sync);
    membership.replicas.insert(BrokerId(2), Replica { broker_epoch: 12, is_eligible: true, is_slow: true });
    membership
}

#[test]
fn a_slow_follower_is_in_sync_only_while_the_minimum_needs_it() {
    let mut leader = start_leader(&[0, 1, 2], 2, 8, 8);
    for follower in [1, 2] {
        connect_follower(&mut leader, 1, follower, 8);
        leader.on(time_ms(1), progress(follower, 8));
    }
    assert_eq!(leader.clone().on(time_ms(2), config_input(with_slow_broker(1, &[0, 1, 2]), 3)), []);
    let actions = leader.on(time_ms(2), config_input(with_slow_broker(1, &[0, 1, 2]), 2));
    assert_eq!(actions, [isr_proposal(1, 1, &[0, 1])]);
    leader.on(time_ms(3), LeaderInput::Appended { end: Offset(9) });
    leader.on(time_ms(3), LeaderInput::LocalDurable { end: Offset(9) });
    assert_eq!(leader.on(time_ms(4), progress(1, 9)), [], "it counts until the controller has removed it");
    assert_eq!(
        leader.on(time_ms(5), config_input(with_slow_broker(2, &[0, 1]), 2)),
        [high_watermark_action(9)]
    );
    assert_eq!(leader.on(time_ms(6), progress(2, 9)), [], "it has caught up, and stays out");
    let quick_again = config_input(membership(2, &[0, 1]), 2);
    assert_eq!(leader.clone().on(time_ms(7), quick_again), [isr_proposal(2, 2, &[0, 1, 2])]);
    let mut fenced = with_slow_broker(3, &[0]);
    fenced.replicas.insert(BrokerId(1), Replica { broker_epoch: 11, is_eligible: false, is_slow: false });
    assert_eq!(leader.on(time_ms(7), config_input(fenced, 2)), [isr_proposal(2, 3, &[0, 2])]);
}

#[test]
fn waits_are_measured_for_followers_that_are_in_sync_or_slow() {
    let mut leader = start_leader(&[0, 1], 2, 8, 8);
    leader.on(time_ms(0), config_input(with_slow_broker(1, &[0, 1]), 2));
    for follower in [1, 2] {
        connect_follower(&mut leader, 1, follower, 8);
        assert_eq!(
            leader.ack_wait(time_ms(2), BrokerId(follower), log_progress(8, 8)),
            None,
            "it has just connected"
        );
        leader.on(time_ms(2), progress(follower, 8));
    }
    leader.on(time_ms(100), LeaderInput::Appended { end: Offset(9) });
    let waits = |leader: &Leader, durable_end| {
        [1, 2].map(|follower| leader.ack_wait(time_ms(400), BrokerId(follower), log_progress(9, durable_end)))
    };
    let waited = Some(Duration::from_millis(300));
    assert_eq!((waits(&leader, 8), waits(&leader, 9)), ([None, None], [waited, waited]));
    leader.on(time_ms(101), config_input(membership(1, &[0, 1]), 2));
    assert_eq!(waits(&leader, 9), [waited, None]);
}
