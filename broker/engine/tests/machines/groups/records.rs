//! The encoding of group records, and replaying a log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use quire_engine::coordination::note::split_note;
use quire_engine::group::records::{
    ClassicMember, ClassicProtocol, CommittedOffset, CurrentAssignment, GroupRecord, KeyValue, Loss,
    LossCause, Losses, MemberKind, MemberProtocol, MemberRecord, Pattern, PendingOffset, Phase, Protocol,
    ShareRecord, ShareToken, Start, StartReader,
};
use quire_engine::group::request::PatternMatches;
use quire_engine::group::request::{Commit, MemberRef, OffsetChange, OffsetToCommit, ResetOffsets};
use quire_engine::group::{Assignor, Generation, Heartbeat, Partitions, Record, Request};
use quire_engine::share::ShareState;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::groups::rig::{
    GROUP, Rig, apply_records, compact_log, heartbeat_owning, heartbeat_request, join_request, offset,
    partition, replay_groups, topics,
};

const TOPIC_NAMES: [&str; 3] = ["a", "b", "c"];

fn any_text() -> impl Strategy<Value = Arc<str>> {
    "[a-zé]{1,8}".prop_map(Arc::from)
}

fn any_partitions() -> impl Strategy<Value = Partitions> {
    let one = (proptest::sample::select(&TOPIC_NAMES[..]), 0..6u32)
        .prop_map(|(name, index)| partition(name, index));
    proptest::collection::btree_set(one, 0..8)
}

fn any_assignor() -> impl Strategy<Value = Assignor> {
    proptest::sample::select(&Assignor::ALL[..])
}

fn any_protocol() -> impl Strategy<Value = Protocol> {
    let phase = proptest::sample::select(&[Phase::Joining, Phase::Syncing, Phase::Stable][..]);
    let classic =
        (any_text(), phase, any_text(), any_text()).prop_map(|(protocol_type, phase, protocol, leader)| {
            ClassicProtocol { protocol_type, phase, protocol, leader }
        });
    prop_oneof![Just(Protocol::Native), Just(Protocol::Share), classic.prop_map(Protocol::Classic)]
}

fn any_bytes() -> impl Strategy<Value = bytes::Bytes> {
    proptest::collection::vec(any::<u8>(), 0..9).prop_map(bytes::Bytes::from)
}

fn any_classic_member() -> impl Strategy<Value = ClassicMember> {
    let texts = (proptest::option::of(any_text()), any_text(), any_text(), any_text());
    let one = (any_text(), any_bytes()).prop_map(|(name, metadata)| MemberProtocol { name, metadata });
    let protocols = proptest::collection::vec(one, 0..4);
    let rest = (any::<u32>(), any::<u32>(), protocols, proptest::option::of(any_bytes()));
    (texts, rest).prop_map(|((instance, client, host, principal), rest)| ClassicMember {
        instance,
        client,
        host,
        principal,
        session: Duration::from_millis(rest.0.into()),
        rebalance: Duration::from_millis(rest.1.into()),
        protocols: rest.2,
        assignment: rest.3,
        running_since: (rest.0 % 2 == 0).then_some(Timestamp(rest.1.into())),
    })
}

fn any_group() -> impl Strategy<Value = GroupRecord> {
    (0..i32::MAX, any_assignor(), any::<i64>(), any::<Option<i64>>(), any_protocol()).prop_map(
        |(generation, assignor, created_at, empty_since, protocol)| GroupRecord {
            generation: Generation(generation),
            protocol,
            assignor,
            created_at: Timestamp(created_at),
            empty_since: empty_since.map(Timestamp),
            owner: None,
        },
    )
}

fn any_member() -> impl Strategy<Value = MemberRecord> {
    let ids = (proptest::option::of(any_text()), proptest::option::of(any_text()), any_text(), any_text());
    let topics = proptest::collection::btree_set(any_text(), 0..4).prop_map(Arc::new);
    let rest =
        (proptest::option::of(any_assignor()), any::<u32>(), any::<u32>(), proptest::option::of(any_text()));
    let pattern = (any_text(), proptest::collection::btree_set(any_text(), 0..2))
        .prop_map(|(source, named)| Pattern { source, named: named.into() });
    let consumer = proptest::option::of(proptest::option::of(pattern));
    (ids, topics, rest, consumer).prop_map(|((instance, rack, client, host), topics, rest, consumer)| {
        MemberRecord {
            instance,
            rack,
            client,
            host,
            topics,
            assignor: rest.0,
            session: Duration::from_millis(rest.1.into()),
            rebalance: Duration::from_millis(rest.2.into()),
            principal: rest.3,
            kind: if consumer.is_some() { MemberKind::Consumer } else { MemberKind::Native },
            pattern: consumer.flatten(),
            running_since: (rest.1 % 2 == 0).then_some(Timestamp(rest.2.into())),
        }
    })
}

fn any_current_assignment() -> impl Strategy<Value = CurrentAssignment> {
    (-2..i32::MAX, -2..i32::MAX, any::<u32>(), any_partitions(), any_partitions()).prop_map(
        |(epoch, previous, revision, assigned, revoking)| CurrentAssignment {
            epoch: Generation(epoch),
            previous: Generation(previous),
            revision,
            revoking: &revoking - &assigned,
            assigned,
            held_since: BTreeMap::new(),
        },
    )
}

fn any_committed_offset() -> impl Strategy<Value = CommittedOffset> {
    (any::<i64>(), any::<Option<u32>>(), any_text(), any::<i64>()).prop_map(
        |(offset, leader_epoch, metadata, committed_at)| CommittedOffset {
            offset: Offset(offset.max(0) as u64),
            negative: (offset < 0).then_some(offset),
            leader_epoch: leader_epoch.map(LeaderEpoch),
            metadata,
            committed_at: Timestamp(committed_at),
            is_by_kafka_client: false,
            is_start: false,
            is_copied: false,
        },
    )
}

fn any_offset() -> impl Strategy<Value = Offset> {
    (0..=Offset::MAX.0).prop_map(Offset)
}

fn any_start() -> impl Strategy<Value = Start> {
    prop_oneof![
        (any_offset(), any::<i64>(), any::<Option<(u32, i64)>>()).prop_map(|(offset, until, reader)| {
            Start::First {
                offset,
                read_until: Timestamp(until),
                reader: reader.map(|(ms, since)| StartReader {
                    session: Duration::from_millis(ms.into()),
                    since: Timestamp(since),
                }),
            }
        }),
        (any_offset(), any_offset(), any::<bool>())
            .prop_map(|(end, skipped_to, has_reader)| Start::Unknown { end, skipped_to, has_reader }),
    ]
}

fn any_losses() -> impl Strategy<Value = Losses> {
    let causes = proptest::sample::subsequence(
        &[LossCause::Deleted, LossCause::Tombstones, LossCause::Start][..],
        0..=3,
    );
    (causes, [any_offset(), any_offset(), any_offset()], any::<u64>(), any::<i64>()).prop_map(
        |(causes, [a, b, c], records, at)| {
            let open =
                causes.into_iter().map(|cause| Loss { cause, offsets: b..c, records, at: Timestamp(at) });
            Losses { open: open.collect(), deleted: a..b, tombstones_to: c }
        },
    )
}

/// Few keys, so that records replace each other.
fn any_record() -> impl Strategy<Value = Record> {
    let group = || proptest::sample::select(&["g", "h"][..]).prop_map(Arc::<str>::from);
    let member = || proptest::sample::select(&["m", "n", "o"][..]).prop_map(Arc::<str>::from);
    prop_oneof![
        (group(), proptest::option::of(any_group()))
            .prop_map(|(group, value)| Record::Group { group, value }),
        (group(), member(), proptest::option::of(any_member()))
            .prop_map(|(group, member, value)| Record::Member { group, member, value }),
        (group(), member(), proptest::option::of(any_partitions()))
            .prop_map(|(group, member, value)| Record::Target { group, member, value }),
        (group(), member(), proptest::option::of(any_current_assignment()))
            .prop_map(|(group, member, value)| Record::Current { group, member, value }),
        (group(), member(), proptest::option::of(any_classic_member()))
            .prop_map(|(group, member, value)| Record::Classic { group, member, value }),
        (group(), 0..3u32, proptest::option::of(any_committed_offset())).prop_map(|(group, index, value)| {
            Record::Offset { group, partition: partition("a", index), value }
        }),
        (group(), 0..3u32, proptest::option::of(any_share())).prop_map(|(group, index, value)| {
            Record::Share { group, partition: partition("a", index), value }
        }),
        (group(), 0..3u32, proptest::option::of(any_start())).prop_map(|(group, index, value)| {
            Record::Start { group, partition: partition("a", index), value }
        }),
        (group(), 0..3u32, proptest::option::of(any_losses())).prop_map(|(group, index, value)| {
            Record::Losses { group, partition: partition("a", index), value }
        }),
        (group(), 0..3u32, 0..3u64, proptest::option::of(any_pending_offset())).prop_map(
            |(group, index, producer, value)| {
                Record::Pending {
                    group,
                    partition: partition("a", index),
                    producer: ProducerId(producer),
                    value,
                }
            }
        ),
    ]
}

/// The state is one byte, because a corrupted longer varint can decode and yet encode differently.
fn any_share() -> impl Strategy<Value = ShareRecord> {
    (any::<u32>(), any::<Option<u64>>(), any::<u64>(), any::<i64>(), any::<Option<u32>>(), 0..128u64)
        .prop_map(|(epoch, token, sequence, at, written_in, start)| ShareRecord {
            leader_epoch: LeaderEpoch(epoch),
            token: token.map(ShareToken),
            sequence,
            written_at: Timestamp(at),
            written_in: written_in.map(LeaderEpoch),
            state: ShareState::at(Offset(start)),
            initial: None,
            given_up: None,
        })
}

fn any_pending_offset() -> impl Strategy<Value = PendingOffset> {
    (any::<u16>(), 0..=i32::MAX as u32, any::<u64>(), proptest::option::of(any_committed_offset())).prop_map(
        |(epoch, number, order, offset)| PendingOffset {
            epoch: ProducerEpoch(epoch),
            number: TransactionNumber(number),
            order,
            offset,
        },
    )
}

/// Arbitrary requests, within the limits and beyond them.
fn any_request() -> impl Strategy<Value = Request> {
    let id = || proptest::sample::select(&["", "m", "n"][..]).prop_map(Arc::<str>::from);
    let text = || prop_oneof![any_text(), Just(Arc::from("x".repeat(70_000)))];
    let offsets = || {
        let offset = prop_oneof![0..9u64, any::<u64>()];
        let one = (0..4u32, offset, any::<Option<u32>>(), text()).prop_map(
            |(index, offset, leader_epoch, metadata)| OffsetToCommit {
                partition: partition("a", index),
                offset: Offset(offset),
                leader_epoch: leader_epoch.map(LeaderEpoch),
                metadata,
                change: match offset {
                    0 => OffsetChange::Remove,
                    1 => OffsetChange::SetNegative(-2),
                    _ => OffsetChange::Set,
                },
            },
        );
        proptest::collection::vec(one, 0..4)
    };
    let principal = || prop_oneof![3 => Just(Arc::from("p")), 1 => text()];
    let words = (id(), proptest::option::of(text()), proptest::option::of(text()), text(), principal());
    let times = (proptest::option::of(any::<u32>()), proptest::option::of(any::<u32>()));
    let topic = prop_oneof![Just(Arc::from("a")), Just(Arc::from("b")), text()];
    let topics = proptest::option::of(proptest::collection::vec(topic, 0..3));
    let rest =
        (-3..4i32, topics, proptest::option::of(any_assignor()), proptest::option::of(any_partitions()));
    let kind = prop_oneof![Just(MemberKind::Native), Just(MemberKind::Consumer), Just(MemberKind::Share)];
    let pattern = text().prop_map(|source| PatternMatches { source, topics: Arc::new(["b".into()].into()) });
    let consumer = (kind, proptest::option::of(pattern));
    let heartbeat = (words, times, rest, consumer).prop_map(|(words, times, rest, consumer)| Heartbeat {
        grace: None,
        group: GROUP.into(),
        member: words.0,
        principal: words.4,
        instance: words.1,
        rack: words.2,
        client: words.3.clone(),
        host: words.3,
        session: times.0.map(|ms| Duration::from_millis(ms.into())),
        rebalance: times.1.map(|ms| Duration::from_millis(ms.into())),
        epoch: Generation(rest.0),
        topics: rest.1,
        assignor: rest.2,
        owned: rest.3,
        seen: None,
        interval: None,
        reads_max: None,
        has_own_offsets: false,
        kind: consumer.0,
        pattern: consumer.1,
    });
    let sender = proptest::option::of((id(), -1..4i32, principal()));
    prop_oneof![
        heartbeat.prop_map(Request::Heartbeat),
        (sender, offsets(), any::<bool>()).prop_map(|(sender, offsets, may_rewind)| {
            let sender = sender.map(|(member, epoch, principal)| {
                let epoch = Generation(epoch);
                MemberRef { member, epoch, principal, instance: None }
            });
            Request::Commit(Commit { group: GROUP.into(), sender, offsets, may_rewind, principal: "".into() })
        }),
        offsets().prop_map(|offsets| {
            let forget = vec![partition("a", 1)];
            Request::ResetOffsets(ResetOffsets {
                group: GROUP.into(),
                offsets,
                forget,
                is_partial_undo: false,
                principal: "".into(),
            })
        }),
    ]
}

#[test]
fn record_encoding_is_stable() {
    let hex = |(key, value): KeyValue| {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        (hex(&key), hex(&value.expect("a value")))
    };
    let committed = CommittedOffset {
        offset: Offset(258),
        negative: None,
        leader_epoch: Some(LeaderEpoch(3)),
        metadata: "x".into(),
        committed_at: Timestamp(5),
        is_by_kafka_client: false,
        is_start: false,
        is_copied: false,
    };
    let value = Some(CommittedOffset { offset: Offset::ZERO, negative: Some(-2), ..committed.clone() });
    let (_, value) = hex(Record::Offset { group: "g".into(), partition: partition("a", 7), value }.encode());
    assert_eq!(value, "02feffffffffffffff0103000000010078".to_owned() + "0500000000000000");
    let (key, value) =
        hex(Record::Offset { group: "g".into(), partition: partition("a", 7), value: Some(committed) }
            .encode());
    assert_eq!(key, format!("0105010067{}07000000", "61".to_owned() + &"09".repeat(15)));
    assert_eq!(value, "0102010000000000000103000000010078".to_owned() + "0500000000000000");
    let mut member = MemberRecord {
        instance: None,
        rack: Some("r".into()),
        client: "c".into(),
        host: "h".into(),
        topics: Arc::new(["t".into()].into()),
        assignor: None,
        session: Duration::from_millis(2),
        rebalance: Duration::from_millis(3),
        principal: None,
        kind: MemberKind::Native,
        pattern: None,
        running_since: None,
    };
    let before = "000101007201006301006801000000010074000200000003000000";
    let named = |member: &MemberRecord| {
        hex(Record::Member { group: "g".into(), member: "m".into(), value: Some(member.clone()) }.encode())
    };
    assert_eq!(named(&member), ("010201006701006d".to_owned(), format!("01{before}")));
    member.principal = Some("p".into());
    assert_eq!(named(&member), ("010201006701006d".to_owned(), format!("02{before}010070")));
    member.kind = MemberKind::Consumer;
    member.pattern = Some(Pattern { source: ".".into(), named: Arc::new(["t".into()].into()) });
    assert_eq!(named(&member).1, format!("03{before}010100700101002e01000000010074"));
    member.kind = MemberKind::Share;
    member.pattern = None;
    assert_eq!(named(&member).1, format!("04{before}0101007000"));
    let share = ShareRecord {
        leader_epoch: LeaderEpoch(2),
        token: Some(ShareToken(3)),
        sequence: 4,
        written_at: Timestamp(5),
        written_in: Some(LeaderEpoch(1)),
        state: ShareState::at(Offset(6)),
        initial: None,
        given_up: None,
    };
    let (key, value) =
        hex(Record::Share { group: "g".into(), partition: partition("a", 7), value: Some(share) }.encode());
    assert_eq!(key, format!("010801006761{}07000000", "09".repeat(15)));
    assert_eq!(value, format!("01020000000103{0}04{0}05{0}01010000000100000006", "00".repeat(7)));
    let current = CurrentAssignment {
        epoch: Generation(-2),
        previous: Generation(1),
        revision: 4,
        assigned: [partition("a", 0), partition("a", 2)].into(),
        revoking: Partitions::new(),
        held_since: BTreeMap::new(),
    };
    let (key, value) =
        hex(Record::Current { group: "g".into(), member: "m".into(), value: Some(current) }.encode());
    assert_eq!(key, "010401006701006d");
    let set = "01000000".to_owned() + "61" + &"09".repeat(15) + "020000000000000002000000";
    assert_eq!(value, format!("01feffffff0100000004000000{set}00000000"));
}

#[test]
fn assignment_epochs_are_a_note_of_runs() {
    let record = |count: u32, epoch_of: &dyn Fn(u32) -> u32| {
        let held_since = (0..count).map(|index| (partition("a", index), Generation(epoch_of(index) as i32)));
        let current = CurrentAssignment {
            epoch: Generation(9),
            assigned: (1..count).map(|index| partition("a", index)).collect(),
            revoking: [partition("a", 0)].into(),
            held_since: held_since.filter(|(_, epoch)| epoch.0 < 9).collect(),
            ..CurrentAssignment::default()
        };
        Record::Current { group: "g".into(), member: "m".into(), value: Some(current) }
    };
    let small = record(4, &|index| [3, 5, 5, 9][index as usize]);
    let (key, value) = small.encode();
    let (without_note, note) = split_note(value.as_deref().expect("a value"));
    assert_eq!(note, [2u32, 5, 1, 9, 1, 3].map(u32::to_le_bytes).concat());
    assert_eq!(Record::decode(&key, value.as_deref()), Ok(small));
    assert_eq!(Record::decode(&key, Some(without_note)), Ok(record(4, &|_| 9)));
    let (key, value) = record(9000, &|index| 1 + index % 2).encode();
    let fitting = record(9000, &|index| if (1..=8191).contains(&index) { 1 + index % 2 } else { 9 });
    assert_eq!(Record::decode(&key, value.as_deref()), Ok(fitting));
}

proptest! {
    #[test]
    fn records_round_trip(record in any_record()) {
        let (key, value) = record.encode();
        prop_assert_eq!(Record::decode(&key, value.as_deref()), Ok(record));
    }

    #[test]
    fn corrupted_record_is_rejected_or_round_trips(
        record in any_record(), in_key in any::<bool>(), at in any::<usize>(), byte in any::<u8>()
    ) {
        let (key, value) = record.encode();
        let (mut key, mut value) = (key.to_vec(), value.map(|value| value.to_vec()));
        let damaged = match &mut value {
            Some(value) if !in_key => value,
            _ => &mut key,
        };
        let at = at % damaged.len();
        damaged[at] = byte;
        // Bytes that still decode must encode to the same bytes.
        let Ok(read) = Record::decode(&key, value.as_deref()) else {
            return Err(TestCaseError::reject("not valid"));
        };
        let (again, written) = read.encode();
        prop_assert_eq!((&again[..], written.as_deref()), (&key[..], value.as_deref()));
    }

    #[test]
    fn record_of_another_length_is_rejected(record in any_record(), cut in any::<usize>()) {
        let (key, value) = record.encode();
        let cut = cut % key.len();
        prop_assert!(Record::decode(&key[..cut], value.as_deref()).is_err());

        let Some(value) = &value else { return Err(TestCaseError::reject("a tombstone")) };
        let long = [&value[..], b"x"].concat();
        prop_assert!(Record::decode(&key, Some(&long)).is_err());
        prop_assert!(Record::decode(&key, Some(&value[..value.len() - 1])).is_err());
    }

    #[test]
    fn records_of_arbitrary_requests_can_be_replayed(requests in proptest::collection::vec(any_request(), 1..12)) {
        let all = topics(&[("a", 3), ("b", 2)]);
        let mut rig = Rig::with_topics(all.clone());
        for request in requests {
            let _ = rig.request(request);
        }
        for (key, value) in &rig.log {
            let read = Record::decode(key, value.as_deref());
            let (again, written) = read.expect("written records decode").encode();
            prop_assert_eq!((&again, &written), (key, value));
        }
        prop_assert_eq!(&replay_groups(&rig.log, all), rig.coordinator().groups());
    }

    #[test]
    fn random_bytes_are_rejected_or_round_trip(
        record in any_record(),
        noise in proptest::collection::vec(any::<u8>(), 0..64),
        value in proptest::collection::vec(any::<u8>(), 0..256),
        version in 1..=2u8,
    ) {
        let (key, _) = record.encode();
        let begun = [&[version][..], &value].concat();
        for (key, value) in [(&noise[..], &value), (&key[..], &value), (&key[..], &begun)] {
            // Noise hardly ever decodes, so this mainly looks for panics. Damaged records have a test of their own.
            if let Ok(read) = Record::decode(key, Some(value)) {
                let (again, written) = read.encode();
                prop_assert_eq!((&again[..], written.as_deref()), (key, Some(&value[..])));
            }
        }
        prop_assert!(Record::decode(&[&[9][..], &noise].concat(), Some(&value)).is_err(), "another version");
        prop_assert!(Record::decode(&key, Some(&[&[9][..], &value].concat())).is_err(), "another version");
    }

    #[test]
    fn replay_is_idempotent_and_unaffected_by_compaction(
        steps in proptest::collection::vec((0..4u32, 0..8u8), 0..60),
        upto in any::<usize>(),
        compacted_to in any::<usize>(),
    ) {
        let all = topics(&[("a", 3), ("b", 2)]);
        let rig = run_steps(&steps);
        let log = &rig.log;
        let once = replay_groups(log, all.clone());
        prop_assert_eq!(&once, rig.coordinator().groups(), "the log matches the state");
        let mut twice = once.clone();
        apply_records(&mut twice, log);
        prop_assert_eq!(&twice, &once, "the whole log again");
        let mut from_a_prefix = replay_groups(&log[..upto % (log.len() + 1)], all.clone());
        apply_records(&mut from_a_prefix, log);
        prop_assert_eq!(&from_a_prefix, &once, "the whole log after a prefix of it");
        let cut = compacted_to % (log.len() + 1);
        let partly = [compact_log(&log[..cut]), log[cut..].to_vec()].concat();
        prop_assert_eq!(&replay_groups(&partly, all.clone()), &once, "compacted up to anywhere");
        prop_assert_eq!(&replay_groups(&compact_log(log), all), &once, "compacted");
    }
}

/// A replica that was offline for longer than tombstones are kept lacks them. A member that seems to hold
/// another's partition must not crash the broker at every start.
#[test]
fn members_with_missed_tombstones_are_dropped() {
    let all = topics(&[("a", 2)]);
    let mut rig = Rig::with_topics(all.clone());
    rig.join("m1", &["a"]);
    let missed_from = rig.log.len();
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    let (epoch, _) = rig.join("m2", &["a"]);
    let is_tombstone = |record: &KeyValue| record.1.is_none();
    let later = rig.log.split_off(missed_from);
    rig.log.extend(later.into_iter().filter(|record| !is_tombstone(record)));
    rig.become_leader();
    let response = rig.heartbeat(heartbeat_request("m2", epoch)).expect("the member survives the repair");
    let all_of_it = [partition("a", 0), partition("a", 1)].into();
    assert_eq!(response.assignment, Some(all_of_it), "it has what it had, in a generation of its own");
    let code = rig.heartbeat(heartbeat_request("m1", 1)).expect_err("it was removed").code();
    assert_eq!(code, ErrorCode::UnknownMember);
    assert_eq!(rig.replay_log(all.clone()), *rig.coordinator().groups(), "its tombstones are in the log now");
    assert_eq!(replay_groups(&compact_log(&rig.log), all), *rig.coordinator().groups());
}

#[test]
fn member_of_a_deleted_group_with_same_id_is_dropped() {
    let all = topics(&[("a", 2)]);
    let mut rig = Rig::with_topics(all.clone());
    for _ in 0..5 {
        rig.join("m1", &["a"]);
        rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    }
    let (epoch, _) = rig.join("m1", &["a"]);
    let old: Vec<KeyValue> = rig.log.clone();
    rig.leave_group("m1", Generation::LEAVE_EPOCH).expect("it leaves");
    rig.request(Request::DeleteGroup { group: GROUP.into() }).expect("it has no members");
    let begins = rig.log.len();
    rig.join("m2", &["b"]);
    assert!(epoch > 1, "the member is ahead of the group that follows");
    rig.log = [old, rig.log[begins..].to_vec()].concat();
    rig.become_leader();
    assert_eq!(rig.rejection(heartbeat_request("m1", epoch)), ErrorCode::UnknownMember, "it was removed");
    assert_eq!(rig.replay_log(all), *rig.coordinator().groups());
}

#[test]
fn a_group_whose_last_member_is_dropped_is_empty() {
    let mut rig = Rig::with_one_member();
    let ahead = CurrentAssignment { epoch: Generation(7), ..CurrentAssignment::default() };
    let member = Record::Current { group: GROUP.into(), member: "m1".into(), value: Some(ahead) };
    rig.log.push(member.encode());
    rig.become_leader();
    let group = rig.describe();
    assert_eq!((group.members, group.empty_since), (Vec::new(), Some(rig.now.wall)));
}

/// Returns a coordinator after four members, two of them static, have taken these steps.
fn run_steps(steps: &[(u32, u8)]) -> Rig {
    let mut rig = Rig::with_topics(topics(&[("a", 3), ("b", 2)]));
    let mut lives = [0; 4];
    let mut assigned: BTreeMap<u32, (i32, Partitions)> = BTreeMap::new();
    for (member, step) in steps {
        let id = format!("m{member}-{}", lives[*member as usize]);
        let (epoch, has) = assigned.get(member).cloned().unwrap_or_default();
        let heartbeat_sent = match step {
            0..=2 if epoch == 0 => {
                let join = join_request(&id, if member % 2 == 0 { &["a", "b"] } else { &["a"] });
                Heartbeat { instance: (*member < 2).then(|| format!("i{member}").into()), ..join }
            }
            0..=2 => heartbeat_owning(&id, epoch, has),
            3 => Heartbeat { topics: Some(vec!["b".into()]), ..heartbeat_owning(&id, epoch.max(1), has) },
            4 => {
                lives[*member as usize] += 1;
                heartbeat_request(&id, if *member < 2 { -2 } else { -1 })
            }
            5 => {
                let own = has.iter().map(|partition| offset(*partition, rig.log.len() as u64)).collect();
                let _ = rig.commit(&id, epoch, own);
                continue;
            }
            6 => {
                rig.wait(Duration::from_secs(4));
                continue;
            }
            _ => {
                rig.become_leader();
                continue;
            }
        };
        match rig.try_heartbeat(heartbeat_sent) {
            Some(response) => {
                let entry = assigned.entry(*member).or_default();
                entry.0 = response.epoch.0;
                entry.1 = response.assignment.unwrap_or(std::mem::take(&mut entry.1));
            }
            None => {
                assigned.remove(member);
            }
        }
    }
    rig
}
