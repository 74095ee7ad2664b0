//! The stored form of a transactional id.

use std::time::Duration;

use quire_engine::SplitMix64;
use quire_engine::transaction::record::{
    DecodeError, EndCause, TransactionEnd, TransactionRecord, decode_key, encode_key,
};
use quire_engine::transaction::request::{Participant, TransactionState};
use quire_protocol::Timestamp;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};

use super::rig::{identity, partition};

fn example() -> TransactionRecord {
    let (outcome, cause) = (TransactionOutcome::Abort, EndCause::Timeout);
    TransactionRecord {
        producer: identity(1, 3),
        number: TransactionNumber(4),
        state: TransactionState::PrepareAbort,
        timeout: Duration::from_millis(5),
        updated_at: Timestamp(7),
        started_at: Some(Timestamp(6)),
        principal: "u".into(),
        previous: Some(identity(8, 9)),
        last_end: Some(TransactionEnd { producer: identity(1, 2), outcome, cause }),
        participants: [partition(10), Participant::Group("g".into())].into(),
    }
}

#[test]
fn the_stored_form_is_stable() {
    let hex: String =
        example().encode().iter().flat_map(|byte| [byte >> 4, byte & 15]).map(hex_digit).collect();
    let expected = "01 0100000000000000 0300 04000000 03 05000000 0700000000000000 01 0600000000000000 01000000 75 \
        01 0800000000000000 0900 01 0100000000000000 0200 00 02 \
        02000000 00 07070707070707070707070707070707 0a000000 01 01000000 67";
    assert_eq!(hex, expected.replace(' ', ""));
    assert_eq!(TransactionRecord::decode(&example().encode()), Ok(example()));
    assert_eq!(encode_key("id")[..], *b"\x01\x01id");
    assert_eq!(decode_key(b"\x01\x01id"), Ok("id".into()));
    assert_eq!(decode_key(b"\x02\x01id"), Err(DecodeError::Version));
}

fn hex_digit(digit: u8) -> char {
    char::from_digit(digit.into(), 16).expect("it is below 16")
}

#[test]
fn mutated_values_are_rejected_or_encode_to_the_same_bytes() {
    let (mut random, original) = (SplitMix64::new(1), example().encode());
    let mut accepted = 0;
    for _ in 0..50_000 {
        let mut bytes = original.to_vec();
        for _ in 0..=random.below(3) {
            let at = random.below(bytes.len() as u64) as usize;
            let end = if random.coin() { 7 } else { 256 };
            let byte = random.below(end) as u8;
            match random.below(8) {
                0 => bytes.truncate(at.max(1)),
                1 => bytes.insert(at, byte),
                _ => bytes[at] = byte,
            }
        }
        if let Ok(record) = TransactionRecord::decode(&bytes) {
            assert_eq!(record.encode(), bytes);
            assert_eq!(record.is_ending(), record.marker().is_some());
            accepted += 1;
        }
    }
    assert!((1000..40_000).contains(&accepted), "{accepted}");
}
