//! Replicate messages round-trip, and arbitrary bytes decode or fail without a panic.

use std::assert_matches;

use proptest::prelude::*;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::frame::Chain;
use quire_protocol::replicate::{Follow, FollowerMessage, LeaderMessage, Progress};
use quire_protocol::stream::{Frames, StreamError};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, limits};

use crate::streams::{any_message_bytes, any_partition};

fn any_offset() -> impl Strategy<Value = Offset> {
    (0..=Offset::MAX.0).prop_map(Offset)
}

fn any_follow() -> impl Strategy<Value = Follow> {
    let last_epoch = proptest::option::of((0..i32::MAX as u32).prop_map(LeaderEpoch));
    let offer = proptest::option::of(any_offset());
    (any::<[u32; 3]>(), any_partition(), any::<u64>(), last_epoch, any_offset(), offer).prop_map(
        |([slot, leader_epoch, credit], partition, broker_epoch, last_epoch, end, offer)| Follow {
            slot,
            partition,
            leader_epoch: LeaderEpoch(leader_epoch),
            broker_epoch,
            last_epoch,
            end,
            credit,
            offer,
        },
    )
}

fn any_follower_message() -> impl Strategy<Value = FollowerMessage> {
    let progress = (any::<[u32; 2]>(), any_offset(), any_offset())
        .prop_map(|([slot, credit], log_end, durable_end)| Progress { slot, credit, log_end, durable_end });
    prop_oneof![
        any_follow().prop_map(FollowerMessage::Follow),
        any::<u32>().prop_map(|slot| FollowerMessage::Unfollow { slot }),
        proptest::collection::vec(progress, 0..5).prop_map(FollowerMessage::Progress),
        (any::<u32>(), any_offset()).prop_map(|(slot, end)| FollowerMessage::Compacted { slot, end }),
    ]
}

fn any_leader_message() -> impl Strategy<Value = LeaderMessage> {
    let offsets = (any_offset(), any_offset(), any_offset());
    let code = proptest::sample::select(ErrorCode::ALL.to_vec());
    (any::<[u32; 2]>(), offsets, 1..=Frames::LENGTH_MAX as u32, code, 0..10).prop_map(
        |([slot, epoch], (from, high_watermark, log_start), length, code, which)| match which {
            0 => LeaderMessage::Accepted { slot, from, high_watermark, log_start },
            1 => LeaderMessage::Diverging { slot, epoch: LeaderEpoch(epoch), end: from },
            2 => {
                let lowest_timestamp = (epoch % 2 == 0).then_some(Timestamp(from.0 as i64 - 1));
                LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp }
            }
            3 => LeaderMessage::Watermarks { slot, high_watermark, log_start },
            4 => LeaderMessage::Refused { slot, code },
            5 => LeaderMessage::Tombstones { slot, end: from },
            6 => LeaderMessage::Markers { slot, end: from },
            7 => LeaderMessage::Removals { slot, removed_to: from, compacted_to: high_watermark },
            8 => LeaderMessage::Deleted {
                slot,
                times: DeletedTimes { end: from, highest: Timestamp(log_start.0 as i64 - 1) },
            },
            _ => LeaderMessage::Chain { slot, end: from, chain: Chain([epoch as u8; 32]) },
        },
    )
}

/// Reads one follower's message the way a peer does: tag, body, entries.
fn read_follower_message(bytes: &[u8]) -> Result<(FollowerMessage, &[u8]), StreamError> {
    let (&tag, rest) = bytes.split_first().ok_or(StreamError::Short)?;
    let (body, rest) = rest.split_at_checked(FollowerMessage::body_len(tag)?).ok_or(StreamError::Short)?;
    let length = FollowerMessage::entries_len(tag, body)?;
    let (entries, rest) = rest.split_at_checked(length).ok_or(StreamError::Short)?;
    Ok((FollowerMessage::decode(tag, body, entries)?, rest))
}

fn read_leader_message(bytes: &[u8]) -> Result<(LeaderMessage, &[u8]), StreamError> {
    let (&tag, rest) = bytes.split_first().ok_or(StreamError::Short)?;
    let (body, rest) = rest.split_at_checked(LeaderMessage::body_len(tag)?).ok_or(StreamError::Short)?;
    Ok((LeaderMessage::decode(tag, body)?, rest))
}

proptest! {
    #[test]
    fn messages_round_trip(
        follower_messages in proptest::collection::vec(any_follower_message(), 1..6),
        leader_messages in proptest::collection::vec(any_leader_message(), 1..6),
    ) {
        let (mut follower_bytes, mut leader_bytes) = (Vec::new(), Vec::new());
        follower_messages.iter().for_each(|message| message.encode(&mut follower_bytes));
        leader_messages.iter().for_each(|message| message.encode(&mut leader_bytes));
        let (mut follower_rest, mut leader_rest) = (follower_bytes.as_slice(), leader_bytes.as_slice());
        for message in follower_messages {
            let (read, rest) = read_follower_message(follower_rest).expect("just encoded");
            prop_assert_eq!(read, message);
            follower_rest = rest;
        }
        for message in leader_messages {
            let (read, rest) = read_leader_message(leader_rest).expect("just encoded");
            prop_assert_eq!(read, message);
            leader_rest = rest;
        }
        prop_assert!(follower_rest.is_empty() && leader_rest.is_empty());
    }

    #[test]
    fn any_bytes_are_a_follower_message_or_an_error(bytes in any_message_bytes()) {
        let Ok((message, rest)) = read_follower_message(&bytes) else {
            return Err(TestCaseError::reject("not valid"));
        };
        let mut again = Vec::new();
        message.encode(&mut again);
        prop_assert_eq!(again.as_slice(), &bytes[..bytes.len() - rest.len()]);
    }

    #[test]
    fn any_bytes_are_a_leader_message_or_an_error(bytes in any_message_bytes()) {
        let Ok((message, rest)) = read_leader_message(&bytes) else {
            return Err(TestCaseError::reject("not valid"));
        };
        let mut again = Vec::new();
        message.encode(&mut again);
        // An unknown error code decodes as `Internal`; everything else round-trips.
        prop_assume!(!matches!(message, LeaderMessage::Refused { .. }));
        prop_assert_eq!(again.as_slice(), &bytes[..bytes.len() - rest.len()]);
    }
}

#[test]
fn body_len_max_is_the_longest_body() {
    let longest = |body_len: fn(u8) -> Result<usize, StreamError>| {
        (0..=u8::MAX).filter_map(|tag| body_len(tag).ok()).max()
    };
    assert_eq!(longest(FollowerMessage::body_len), Some(FollowerMessage::BODY_LEN_MAX));
    assert_eq!(longest(LeaderMessage::body_len), Some(LeaderMessage::BODY_LEN_MAX));
}

#[test]
fn lengths_beyond_their_limit_are_rejected_before_anything_is_read() {
    let count = (limits::PROGRESS_ENTRIES_MAX as u32 + 1).to_le_bytes();
    assert_matches!(FollowerMessage::entries_len(3, &count), Err(StreamError::TooLong { .. }));
    assert_matches!(FollowerMessage::entries_len(3, &[0xff; 4]), Err(StreamError::TooLong { .. }));
    for (length, is_allowed) in [(0, false), (1, true), (Frames::LENGTH_MAX as u32 + 1, false)] {
        let mut body = [0u8; 24];
        body[4..8].copy_from_slice(&u32::to_le_bytes(length));
        assert_eq!(LeaderMessage::decode(3, &body).is_ok(), is_allowed, "{length}");
    }
}

#[test]
fn an_offset_beyond_kafkas_is_rejected() {
    let mut body = [0u8; 16];
    body[8..].copy_from_slice(&(Offset::MAX.0 + 1).to_le_bytes());
    assert_eq!(LeaderMessage::decode(2, &body), Err(StreamError::Field("offset")));
}

#[test]
fn entries_that_are_not_what_was_announced_are_rejected() {
    assert_eq!(FollowerMessage::decode(3, &2u32.to_le_bytes(), &[0; Progress::LEN]), Err(StreamError::Short));
}
