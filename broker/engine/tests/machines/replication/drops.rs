//! A follower drops records that may have been acknowledged only after their report is stored.

use std::assert_matches;
use std::ops::Range;

use super::*;

/// Returns a connected follower whose log ends at 10, and is known to be committed up to `high_watermark`.
fn follower_with(doubtful: Range<u64>, high_watermark: u64) -> Follower {
    let doubtful = Offset(doubtful.start)..Offset(doubtful.end);
    let start = FollowerStart { doubtful, ..initial_follower_state(10, high_watermark, false) };
    let mut follower = Follower::start(start, &mut Vec::new());
    follower.on(time_ms(0), LinkUp);
    follower
}

fn diverging_at(end: u64) -> FollowerInput {
    FollowerInput::Diverging { leader: epoch_end(4, end), own: Some(epoch_end(4, 10)) }
}

fn accepted_at(from: u64) -> FollowerInput {
    FollowerInput::Accepted { from: Offset(from), high_watermark: Offset(from), log_start: Offset::ZERO }
}

fn report(from: u64, end: u64) -> [FollowerAction; 2] {
    [Unfollow, FollowerAction::ReportDrop { from: Offset(from), end: Offset(end) }]
}

fn truncation(to: u64) -> [FollowerAction; 1] {
    [FollowerAction::Truncate { to: Offset(to), is_committed: false }]
}

#[test]
fn a_truncation_waits_for_its_report_which_is_repeated() {
    let mut follower = follower_with(0..9, 4);
    assert_eq!(follower.on(time_ms(0), diverging_at(8)), report(8, 9));
    assert_eq!(follower.on(time_ms(1000), FollowerInput::TimePassed), [follow_request(Some(4), 10)]);
    assert_eq!(follower.on(time_ms(1000), diverging_at(8)), report(8, 9));

    assert_eq!(follower.on(time_ms(1000), FollowerInput::DropReported), [follow_request(Some(4), 10)]);
    assert_eq!(follower.on(time_ms(1000), diverging_at(8)), truncation(8));
}

#[test]
fn every_other_way_to_drop_doubtful_records_waits_too() {
    let without_common_epoch = FollowerInput::Diverging { leader: epoch_end(2, 3), own: None };
    for input in [without_common_epoch, accepted_at(0)] {
        assert_eq!(follower_with(0..10, 0).on(time_ms(0), input), report(0, 10));
    }

    let mut damaged = follower_with(0..10, 4);
    damaged.on(time_ms(0), FollowerInput::Damaged);
    assert_eq!(damaged.on(time_ms(0), diverging_at(8)), report(8, 10));

    let lone = || FollowerInput::DivergingFromLoneLeader { leader: epoch_end(4, 8), own: epoch_end(4, 10) };
    let mut declined = follower_with(0..10, 4);
    assert_matches!(declined.on(time_ms(0), lone())[..], [FollowerAction::Offer { .. }]);
    assert_eq!(declined.on(time_ms(0), lone()), report(8, 10));
}

#[test]
fn records_that_stay_and_those_of_other_epochs_need_no_report() {
    assert_eq!(follower_with(0..8, 4).on(time_ms(0), diverging_at(8)), truncation(8));

    let lacks = [Unfollow, FollowerAction::LeaderLacks { from: Offset(8) }];
    assert_eq!(follower_with(0..10, 9).on(time_ms(0), diverging_at(8)), lacks);

    let mut complete = follower_with(0..10, 4);
    complete.on(time_ms(0), accepted_at(10));
    assert!(complete.is_fetching());
}
