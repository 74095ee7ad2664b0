//! Stream messages round-trip, and arbitrary bytes decode or fail without a panic.

use std::assert_matches;

use proptest::prelude::*;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::condition::{AppendCondition, ConditionalAttempt, Conflict};
use quire_protocol::frame::Chain;
use quire_protocol::stream::{
    Ack, Acks, Answer, ConditionHeader, ConsumeHeader, Diverging, Failure, Frames, Opened,
    PRODUCE_VERSION_NUMBERED, ProduceHeader, Start, StreamError, StreamKind, Throttled, TransactionHeader,
    VERSION,
};
use quire_protocol::transaction::{AbortedTransaction, IsolationLevel};
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId,
    TopicPartition, limits,
};

/// Generates a small tag and mostly zeros, because uniform bytes hardly ever form a message.
pub(crate) fn any_message_bytes() -> impl Strategy<Value = Vec<u8>> {
    let body = proptest::collection::vec(prop_oneof![6 => Just(0), 1 => 0..4_u8, 1 => any::<u8>()], 0..120);
    (prop_oneof![7 => 0..8_u8, 1 => any::<u8>()], body).prop_map(|(tag, body)| [&[tag], &body[..]].concat())
}

pub(crate) fn any_partition() -> impl Strategy<Value = TopicPartition> {
    (any::<[u8; 16]>(), any::<u32>()).prop_map(|(topic, partition)| TopicPartition {
        topic: TopicId(topic),
        partition: PartitionIndex(partition),
    })
}

fn any_offset() -> impl Strategy<Value = Offset> {
    any::<u64>().prop_map(Offset)
}

fn any_epoch() -> impl Strategy<Value = LeaderEpoch> {
    any::<u32>().prop_map(LeaderEpoch)
}

fn any_start() -> impl Strategy<Value = Start> {
    prop_oneof![
        Just(Start::Beginning),
        Just(Start::End),
        any_offset().prop_map(Start::Offset),
        any::<i64>().prop_map(|time| Start::Timestamp(Timestamp(time))),
    ]
}

fn any_broker_message() -> impl Strategy<Value = Answer> {
    let opened = (any_epoch(), any::<[u32; 2]>(), any_offset(), any_offset(), any_offset()).prop_map(
        |(leader_epoch, [window, batch_bytes_max], next_offset, log_start, high_watermark)| {
            Answer::Opened(Opened {
                leader_epoch,
                window,
                batch_bytes_max,
                next_offset,
                log_start,
                high_watermark,
            })
        },
    );
    let ack = (any_offset(), any::<i64>(), any_epoch(), any_offset(), any::<u32>(), any::<[u8; 32]>())
        .prop_map(|(base_offset, time, leader_epoch, log_start, replicas_on_disk, chain)| {
            let append_time = Timestamp(time);
            let chain = Chain(chain);
            Answer::Ack(Ack { base_offset, append_time, leader_epoch, log_start, replicas_on_disk, chain })
        });
    let frames = (0..=Frames::LENGTH_MAX as u32, any_offset(), any_offset()).prop_map(
        |(length, high_watermark, log_start)| Answer::Frames(Frames { length, high_watermark, log_start }),
    );
    let code = proptest::sample::select(ErrorCode::ALL.to_vec());
    let failure = (code, any_offset(), any_offset(), "\\PC{0,200}").prop_map(
        |(code, log_start, high_watermark, message)| {
            Answer::Failure(Failure { code, log_start, high_watermark, message })
        },
    );
    let epochs = (any_epoch(), proptest::option::of(any_epoch()));
    let diverging = (epochs, any_offset(), any_offset(), any_offset(), any_offset()).prop_map(
        |((leader_epoch, epoch), epoch_start, end, log_start, high_watermark)| {
            Answer::Diverging(Diverging { leader_epoch, epoch, epoch_start, end, log_start, high_watermark })
        },
    );
    let conflict = any_optional_offset().prop_map(|current| Answer::Conflict(Conflict { current }));
    let throttled = any::<(u32, u32)>().prop_map(|(hold_ms, in_flight_bytes_max)| {
        Answer::Throttled(Throttled { hold_ms, in_flight_bytes_max })
    });
    let aborted =
        (any::<u64>(), 0..=Offset::MAX.0, 0..=Offset::MAX.0).prop_map(|(producer, first, marker)| {
            let (first_offset, marker_offset) = (Offset(first), Offset(marker));
            Answer::Aborted(AbortedTransaction {
                producer: ProducerId(producer),
                first_offset,
                marker_offset,
            })
        });
    prop_oneof![opened, ack, frames, failure, diverging, conflict, throttled, aborted]
}

fn any_optional_offset() -> impl Strategy<Value = Option<Offset>> {
    proptest::option::of((0..=Offset::MAX.0).prop_map(Offset))
}

/// Reads one message the way a client does: tag, body, text.
fn read_broker_message(bytes: &[u8]) -> Result<(Answer, &[u8]), StreamError> {
    let (&tag, rest) = bytes.split_first().ok_or(StreamError::Short)?;
    let (body, rest) = rest.split_at_checked(Answer::body_len(tag)?).ok_or(StreamError::Short)?;
    let (text, rest) = rest.split_at_checked(Answer::text_len(tag, body)?).ok_or(StreamError::Short)?;
    Ok((Answer::decode(tag, body, text)?, rest))
}

proptest! {
    #[test]
    fn broker_messages_round_trip(answers in proptest::collection::vec(any_broker_message(), 1..8)) {
        let mut bytes = Vec::new();
        answers.iter().for_each(|answer| answer.encode(&mut bytes));
        let mut rest = bytes.as_slice();
        for answer in answers {
            let (read, after) = read_broker_message(rest).expect("just encoded");
            prop_assert_eq!(read, answer);
            rest = after;
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn headers_round_trip(
        partition in any_partition(),
        epoch in any_epoch(),
        acks in proptest::sample::select(vec![Acks::None, Acks::Leader, Acks::All]),
        start in any_start(),
        credit: u64,
    ) {
        let mut bytes = Vec::new();
        let produce = ProduceHeader { partition, leader_epoch: epoch, acks, producer: None };
        produce.encode(&mut bytes);
        let fixed = bytes.as_slice().try_into().expect("encodes to its LEN");
        prop_assert_eq!(ProduceHeader::decode(fixed), Ok(produce));

        bytes.clear();
        let producer = ProducerIdentity { id: ProducerId(credit >> 1), epoch: ProducerEpoch(acks as u16) };
        let numbered = ProduceHeader { producer: Some(producer), ..produce };
        numbered.encode(&mut bytes);
        let fixed = bytes.as_slice().try_into().expect("encodes to its NUMBERED_LEN");
        prop_assert_eq!(ProduceHeader::decode_numbered(fixed), Ok(numbered));

        let after = Start::After { offset: Offset(credit >> 1), last_epoch: (credit % 3 > 0).then_some(epoch) };
        for isolation in [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted] {
            for start in [start, after] {
                let header = ConsumeHeader { partition, start, credit, isolation };
                bytes.clear();
                header.encode(&mut bytes);
                let fixed = bytes.as_slice().try_into().expect("encodes to its LEN");
                prop_assert_eq!(ConsumeHeader::decode(fixed), Ok(header));
            }
        }
    }

    #[test]
    fn conditions_round_trip(
        partition in any_partition(),
        key in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40)),
        offset in any_optional_offset(),
        first_attempt_at in any_optional_offset(),
        partitions in 0..5u32,
    ) {
        let condition = match key {
            Some(key) => AppendCondition::KeyOffset { key: key.into(), offset },
            None => offset.map_or(AppendCondition::NewIds, AppendCondition::EndOffset),
        };
        let attempt = ConditionalAttempt { condition, first_attempt_at, partition_count: std::num::NonZero::new(partitions) };
        let producer = Some(ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(2) });
        let header = ProduceHeader { partition, leader_epoch: LeaderEpoch(3), acks: Acks::All, producer };
        let bytes = ConditionHeader::encode_opening(&header, &attempt);
        let (fixed, key) = bytes[2 + ProduceHeader::NUMBERED_LEN..].split_first_chunk().expect("its LEN");
        let decoded = ConditionHeader::decode(fixed).expect("just encoded");
        prop_assert_eq!(decoded.key_len(), key.len());
        prop_assert_eq!(decoded.with_key(key.to_vec().into()), attempt);
    }

    #[test]
    fn any_bytes_are_a_message_or_an_error(bytes in any_message_bytes()) {
        let _ = bytes.first_chunk().map(ProduceHeader::decode);
        let _ = bytes.first_chunk().map(ProduceHeader::decode_numbered);
        let _ = bytes.first_chunk().map(ConsumeHeader::decode);
        let _ = bytes.first_chunk().map(|prefix| StreamKind::from_prefix(*prefix));

        let Ok((answer, rest)) = read_broker_message(&bytes) else {
            return Err(TestCaseError::reject("not valid"));
        };
        let mut again = Vec::new();
        answer.encode(&mut again);
        // Unknown error codes and invalid UTF-8 are replaced; everything else round-trips.
        prop_assume!(!matches!(answer, Answer::Failure(_)));
        prop_assert_eq!(again.as_slice(), &bytes[..bytes.len() - rest.len()]);
    }

    #[test]
    fn any_body_under_any_tag_is_decoded_or_rejected(
        tag: u8,
        body in proptest::collection::vec(any::<u8>(), 0..80),
        text in proptest::collection::vec(any::<u8>(), 0..40),
    ) {
        let _ = Answer::text_len(tag, &body);
        let _ = Answer::decode(tag, &body, &text);
    }
}

#[test]
fn a_stream_opens_with_its_kind_and_version() {
    for kind in [StreamKind::Rpc, StreamKind::Produce, StreamKind::Consume, StreamKind::Replicate] {
        assert_eq!(StreamKind::from_prefix(kind.prefix()), Ok(kind));
    }
    assert_eq!(StreamKind::from_prefix([0, VERSION]), Err(StreamError::Kind(0)));
    assert_eq!(StreamKind::from_prefix([1, VERSION + 1]), Err(StreamError::Version(VERSION + 1)));
    assert_eq!(StreamKind::with_version([2, 2]), Ok((StreamKind::Produce, PRODUCE_VERSION_NUMBERED)));
    assert_eq!(StreamKind::from_prefix([2, 5]), Err(StreamError::Version(5)));
    assert_eq!(StreamKind::from_prefix([3, 4]), Err(StreamError::Version(4)));
}

#[test]
fn contradictory_conditions_and_long_keys_are_rejected() {
    let decode = |kind: u8, offset: u64, key_len: usize| {
        let bytes = [&[kind][..], &offset.to_le_bytes(), &[0; 12], &(key_len as u16).to_le_bytes()].concat();
        ConditionHeader::decode(bytes.first_chunk().expect("its LEN"))
    };
    let longest = limits::LOOKUP_KEY_BYTES_MAX;
    assert!(decode(1, u64::MAX, longest).is_ok());
    for (kind, offset, key_len) in [
        (3, u64::MAX, 0),
        (2, 0, 0),
        (2, u64::MAX, 1),
        (0, u64::MAX, 0),
        (0, 0, 1),
        (1, 1 << 63, 1),
        (1, 0, longest + 1),
    ] {
        assert!(decode(kind, offset, key_len).is_err(), "{kind} {offset} {key_len}");
    }
}

#[test]
fn body_len_max_is_the_longest_body() {
    let longest = (0..=u8::MAX).filter_map(|tag| Answer::body_len(tag).ok()).max();
    assert_eq!(longest, Some(Answer::BODY_LEN_MAX));
}

#[test]
fn an_error_text_is_cut_at_its_limit_between_characters() {
    let message = "é".repeat(limits::ERROR_TEXT_BYTES_MAX);
    let failure =
        Failure { code: ErrorCode::Internal, log_start: Offset(1), high_watermark: Offset(2), message };
    let mut bytes = Vec::new();
    Answer::Failure(failure).encode(&mut bytes);
    let (answer, rest) = read_broker_message(&bytes).expect("within the limit");
    assert!(rest.is_empty());
    let Answer::Failure(read) = answer else { panic!("a failure was encoded") };
    assert_eq!(read.message, "é".repeat(limits::ERROR_TEXT_BYTES_MAX / 2));
}

#[test]
fn lengths_beyond_their_limit_are_rejected_before_anything_is_read() {
    let mut body = [0u8; 20];
    body[18..].copy_from_slice(&(limits::ERROR_TEXT_BYTES_MAX as u16 + 1).to_le_bytes());
    assert_matches!(Answer::text_len(4, &body), Err(StreamError::TooLong { .. }));
    let mut body = [0u8; 20];
    body[..4].copy_from_slice(&(Frames::LENGTH_MAX as u32 + 1).to_le_bytes());
    assert_matches!(Answer::decode(3, &body, &[]), Err(StreamError::TooLong { .. }));
}

#[test]
fn a_code_from_a_newer_broker_is_an_internal_error_here() {
    let mut body = [0u8; 20];
    body[..2].copy_from_slice(&u16::MAX.to_le_bytes());
    let Ok(Answer::Failure(failure)) = Answer::decode(4, &body, b"news") else { panic!("a failure") };
    assert_eq!((failure.code, failure.message.as_str()), (ErrorCode::Internal, "news"));
}

#[test]
fn a_transactional_produce_stream_names_its_id_after_the_header() {
    let header = ProduceHeader {
        partition: TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(1) },
        leader_epoch: LeaderEpoch(2),
        acks: Acks::All,
        producer: Some(ProducerIdentity { id: ProducerId(3), epoch: ProducerEpoch(4) }),
    };
    let mut expected = vec![2, 4];
    header.encode(&mut expected);
    expected.extend(b"\x03\0pay");
    assert_eq!(TransactionHeader::encode_opening(&header, "pay"), expected);
    assert_eq!(StreamKind::from_prefix([2, 4]), Ok(StreamKind::Produce));
    for length in 0..=u16::MAX {
        let decoded = TransactionHeader::decode(&length.to_le_bytes()).ok().map(|header| header.id_len());
        assert_eq!(decoded, (1..=32_767).contains(&length).then_some(length.into()));
    }
}
