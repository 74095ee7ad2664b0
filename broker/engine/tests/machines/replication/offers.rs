//! A follower with a longer log offers to lead instead of dropping records.

use super::*;

/// Returns a follower's offer to lead with a log that shares epoch 4 up to `end` with the leader, whose epoch 4 ends at 8.
fn offer(follower: u32, end: u64, is_confirmed: bool) -> LeaderInput {
    let LeaderInput::Follow(follow) = follow(follower, Some(4), end, Some((4, 8))) else { unreachable!() };
    LeaderInput::Offer { follow, log_start: Offset::ZERO, is_confirmed }
}

fn diverging_from_lone_leader(leader_end: u64, own_end: u64) -> FollowerInput {
    FollowerInput::DivergingFromLoneLeader { leader: epoch_end(4, leader_end), own: epoch_end(4, own_end) }
}

const KEEP_LONGER_LOG: LeaderAction =
    LeaderAction::Respond(FollowResponse::Refused(FollowRejection::LongerLog));

/// All brokers can be killed before the followers learn of a commit, and the leader can return from an older copy.
#[test]
fn follower_with_a_longer_log_offers_to_lead_and_truncates_only_if_the_leader_declines() {
    let offer = FollowerAction::Offer {
        leader_epoch: LEADER_EPOCH,
        shared: epoch_end(4, 8),
        log_start: Offset::ZERO,
    };
    for is_counted in [true, false] {
        let mut follower = connected_follower(10, 8, is_counted);
        assert_eq!(follower.on(time_ms(0), diverging_from_lone_leader(8, 10)), [offer]);
        assert_eq!(follower.on(time_ms(0), FollowerInput::Refused), []);
        assert_eq!(follower.on(time_ms(1000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
        assert_eq!(follower.on(time_ms(1000), diverging_from_lone_leader(8, 10)), [offer]);
        let cut = FollowerAction::Truncate { to: Offset(8), is_committed: false };
        assert_eq!(follower.on(time_ms(1000), diverging_from_lone_leader(8, 10)), [cut]);
    }
}

#[test]
fn follower_offers_to_lead_only_with_all_of_the_leaders_records_on_disk() {
    let cut = |to| [FollowerAction::Truncate { to: Offset(to), is_committed: false }];
    let actions = connected_follower(10, 4, true).on(time_ms(0), diverging_from_lone_leader(8, 6));
    assert_eq!(actions, cut(6), "it lacks records of the leader");
    let actions = connected_follower(10, 9, true).on(time_ms(0), diverging_from_lone_leader(8, 10));
    assert_eq!(actions, [Unfollow, FollowerAction::LeaderLacks { from: Offset(8) }], "it may be behind too");
    let mut given_up = connected_follower(10, 4, true);
    given_up.on(time_ms(0), follower_reconfigured(true, 5));
    assert_eq!(
        given_up.on(time_ms(0), diverging_from_lone_leader(8, 10)),
        cut(8),
        "the election was unclean"
    );
    let start = FollowerStart { ends: log_progress(10, 7), ..initial_follower_state(10, 4, true) };
    let mut unsynced = Follower::start(start, &mut Vec::new());
    unsynced.on(time_ms(0), LinkUp);
    assert_eq!(unsynced.on(time_ms(0), diverging_from_lone_leader(8, 10)), []);
    assert_eq!(unsynced.on(time_ms(1000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
}

#[test]
fn restarted_leader_hands_over_to_a_longer_log_and_commits_nothing_meanwhile() {
    let LeaderAction::Propose(proposal) = isr_proposal(1, 1, &[0, 1]) else { unreachable!() };
    let handover = Some(Handover { successor: BrokerId(1), log_end: Offset(8) });
    let proposal = LeaderAction::Propose(IsrProposal { handover, ..proposal });
    for min in [1, 2] {
        let mut leader = start_leader(&[0], min, 8, 8);
        assert_eq!(leader.on(time_ms(1), offer(1, 8, false)), [KEEP_LONGER_LOG, proposal.clone()]);
        assert_eq!(leader.on(time_ms(2), offer(2, 8, false)), [KEEP_LONGER_LOG], "one proposal at a time");
        leader.on(time_ms(3), LeaderInput::Appended { end: Offset(9) });
        assert_eq!(leader.on(time_ms(3), LeaderInput::LocalDurable { end: Offset(9) }), []);
    }
}

#[test]
fn follower_that_may_not_join_yet_keeps_its_longer_log() {
    let mut leader = start_leader(&[0], 2, 8, 8);
    let mut fenced = membership(1, &[0]);
    fenced.replicas.insert(BrokerId(1), Replica { broker_epoch: 11, is_eligible: false, is_slow: false });
    leader.on(time_ms(1), config_input(fenced, 2));
    assert_eq!(leader.on(time_ms(2), offer(1, 8, false)), [KEEP_LONGER_LOG]);
    connect_follower(&mut leader, 3, 2, 8);
    assert_eq!(leader.on(time_ms(4), progress(2, 8)), [isr_proposal(1, 1, &[0, 2])], "it delays no other");
}

#[test]
fn leader_declines_an_offer_that_could_lose_or_restore_records() {
    let declined = [LeaderAction::Respond(FollowResponse::Diverging(epoch_end(4, 8)))];
    let lone = || start_leader(&[0], 2, 8, 8);
    assert_eq!(lone().on(time_ms(1), offer(1, 8, true)), declined, "it has not restarted");
    assert_eq!(lone().on(time_ms(1), offer(1, 7, false)), declined, "the follower lacks a record");
    assert_eq!(
        start_leader(&[0, 2], 2, 8, 8).on(time_ms(1), offer(1, 8, false)),
        declined,
        "it is confirmed"
    );
    assert_eq!(
        start_leader(&[0], 2, 9, 8).on(time_ms(1), offer(1, 8, false)),
        declined,
        "it has later records"
    );
    let mut trimmed = lone();
    trimmed.on(time_ms(1), LeaderInput::Trimmed { start: Offset(3) });
    assert_eq!(trimmed.on(time_ms(1), offer(1, 8, false)), declined, "the follower missed a trim");
    let LeaderInput::Follow(follow) = follow(1, Some(4), 8, None) else { unreachable!() };
    let unrelated = LeaderInput::Offer { follow, log_start: Offset::ZERO, is_confirmed: false };
    assert_eq!(lone().on(time_ms(1), unrelated), declined, "the logs share no epoch");
}

fn accepted_by_lone_leader(from: u64, high_watermark: u64) -> FollowerInput {
    FollowerInput::AcceptedByLoneLeader {
        from: Offset(from),
        high_watermark: Offset(high_watermark),
        log_start: Offset::ZERO,
    }
}

const RESET: FollowerAction = FollowerAction::Reset { at: Offset::ZERO, is_committed: false };

#[test]
fn follower_of_an_empty_leader_offers_to_lead_and_resets_only_if_the_leader_declines() {
    let offer = FollowerAction::Offer {
        leader_epoch: LEADER_EPOCH,
        shared: epoch_end(4, 0),
        log_start: Offset::ZERO,
    };
    let mut follower = connected_follower(10, 0, true);
    assert_eq!(follower.on(time_ms(0), accepted_by_lone_leader(0, 0)), [Unfollow, offer]);
    assert_eq!(follower.on(time_ms(0), FollowerInput::Refused), []);

    assert_eq!(follower.on(time_ms(1000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
    assert_eq!(follower.on(time_ms(1000), accepted_by_lone_leader(0, 0)), [Unfollow, offer]);
    assert_eq!(follower.on(time_ms(1000), diverging_from_lone_leader(0, 10)), [RESET]);
}

#[test]
fn accepted_follower_offers_only_records_that_may_be_committed() {
    let actions = connected_follower(10, 0, true).on(time_ms(0), accepted_by_lone_leader(10, 0));
    assert_eq!(actions, [Report(log_progress(10, 10))], "the leader has them");
    let actions = connected_follower(10, 0, true).on(time_ms(0), accepted_by_lone_leader(0, 3));
    assert_eq!(actions, [RESET], "the leader has committed others");
    let actions = connected_follower(10, 4, true).on(time_ms(0), accepted_by_lone_leader(0, 0));
    assert_eq!(actions, [Unfollow, FollowerAction::LeaderLacks { from: Offset::ZERO }], "they are committed");

    let mut given_up = connected_follower(10, 0, true);
    given_up.on(time_ms(0), follower_reconfigured(true, 5));
    assert_eq!(given_up.on(time_ms(0), accepted_by_lone_leader(0, 0)), [RESET], "the election was unclean");
}

#[test]
fn restarted_leader_without_a_common_epoch_hands_over_only_an_empty_log() {
    let offer = |is_confirmed| {
        let LeaderInput::Follow(follow) = follow(1, Some(4), 0, None) else { unreachable!() };
        LeaderInput::Offer { follow, log_start: Offset::ZERO, is_confirmed }
    };
    let LeaderAction::Propose(proposal) = isr_proposal(1, 1, &[0, 1]) else { unreachable!() };
    let handover = Some(Handover { successor: BrokerId(1), log_end: Offset::ZERO });
    let proposal = LeaderAction::Propose(IsrProposal { handover, ..proposal });
    assert_eq!(start_leader(&[0], 2, 0, 0).on(time_ms(1), offer(false)), [KEEP_LONGER_LOG, proposal]);

    let declined = [LeaderAction::Respond(FollowResponse::Diverging(epoch_end(4, 0)))];
    assert_eq!(start_leader(&[0], 2, 0, 0).on(time_ms(1), offer(true)), declined, "it has not restarted");
    assert_eq!(start_leader(&[0], 2, 1, 0).on(time_ms(1), offer(false)), declined, "it has a later record");
}
