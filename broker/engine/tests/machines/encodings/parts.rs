//! Values that occur both in records and in requests.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use quire_engine::controller::image::doubtful_epochs::DoubtfulEpochs;
use quire_engine::controller::image::events::Event;
use quire_engine::controller::image::logins::{Password, ScramCredential, ScramKeys, ScramMechanism};
use quire_engine::controller::image::mirrors::{
    CopyNote, Gap, Halt, HaltKind, MirrorEvent, MirrorPoint, PointEnd, Selection, Truncation,
};
use quire_engine::controller::image::soft_deletion::TopicSize;
use quire_engine::controller::image::tokens::TokenIssuer;
use quire_engine::controller::image::{Acl, KafkaAddress, Partition, Role};
use quire_engine::group::request::SourceOffset;
use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::archive::{ArchiveHead, DeletedTimes, ObjectRef};
use quire_protocol::frame::Chain;
use quire_protocol::quota::{QuotaChange, QuotaEntity, QuotaKind, QuotaName};
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId,
    TopicPartition,
};

pub const TOPIC: TopicId = TopicId([0xa1; 16]);
pub const OTHER_TOPIC: TopicId = TopicId([0xa2; 16]);
pub const PARTITION: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(1) };
pub const SIZE: TopicSize = TopicSize { offsets: 101, bytes: 102 };
pub const HASH: [u8; 32] = [0xb1; 32];
pub const REDEEMER: [u8; 32] = [0xb2; 32];

pub fn brokers<C: FromIterator<BrokerId>>(ids: &[u32]) -> C {
    ids.iter().copied().map(BrokerId).collect()
}

pub fn indexes(indexes: &[u32]) -> BTreeSet<PartitionIndex> {
    indexes.iter().copied().map(PartitionIndex).collect_set()
}

pub fn texts<C: FromIterator<String>>(texts: &[&str]) -> C {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

pub fn offsets(start: u64, end: u64) -> Range<Offset> {
    Offset(start)..Offset(end)
}

pub fn rates() -> BTreeMap<String, u64> {
    [("leader.replication.throttled.rate".to_owned(), 103)].collect_map()
}

pub fn kafka_addresses() -> Vec<KafkaAddress> {
    vec![KafkaAddress { listener: "outside".into(), host: "kafka-host".into(), port: 29092 }]
}

pub fn partition(index: u32, partition_epoch: u32, flag: bool) -> Partition {
    Partition {
        index: PartitionIndex(index),
        replicas: brokers(&[2, 1, 3]),
        leader: flag.then_some(BrokerId(2)),
        leader_epoch: LeaderEpoch(11),
        partition_epoch,
        in_sync: brokers(&[2, 3]),
        eligible: brokers(&[4]),
        adding: brokers(&[5]),
        removing: brokers(&[6]),
        original: brokers(&[7]),
        is_recovering: flag,
        suspects: brokers(&[8]),
        unclean_epoch: Some(LeaderEpoch(10)),
        witnesses: brokers(&[9]),
        doubtful: DoubtfulEpochs {
            in_sync: LeaderEpoch(1)..LeaderEpoch(3),
            eligible: vec![(BrokerId(4), LeaderEpoch(5)..LeaderEpoch(6))],
        },
    }
}

pub fn event() -> Event {
    Event {
        number: 21,
        check: "check".into(),
        broker: BrokerId(22),
        at: Timestamp(23),
        summary: "summary".into(),
        detail: "detail".into(),
        topic: Some("topic".into()),
        group: Some("group".into()),
    }
}

pub fn acls() -> [Acl; 5] {
    [Role::Produce, Role::Consume, Role::Join, Role::Manage, Role::Administer].map(acl)
}

pub fn acl(operation: Role) -> Acl {
    Acl { principal: "billing".into(), operation, prefix: "bill.".into() }
}

pub fn binding(name: &str) -> AclBinding {
    AclBinding::new("shop", Operation::Alter, ResourceType::Group, name)
        .prefixed()
        .denied()
        .with_host("192.0.2.1")
}

pub fn quota_change() -> QuotaChange {
    let entity = QuotaEntity::new(Some("shop".into()), Some(QuotaName::Default));
    QuotaChange::new(entity).set(QuotaKind::ProduceBytes, 31).unset(QuotaKind::Connections)
}

pub fn issuer() -> Option<TokenIssuer> {
    Some(TokenIssuer { principal: "root".into(), host: Some([192, 0, 2, 2].into()) })
}

pub fn credential(salt: u8, key: u8) -> ScramCredential {
    let iterations = NonZeroU32::new(1).expect("it is not zero");
    ScramCredential {
        salt: vec![salt],
        iterations,
        keys: ScramKeys { stored: vec![key], server: vec![key + 1] },
    }
}

/// A password with one salt has a shorter form.
pub fn password(has_one_salt: bool) -> Arc<Password> {
    let second_salt = if has_one_salt { 41 } else { 42 };
    let credentials =
        [(ScramMechanism::Sha256, credential(41, 43)), (ScramMechanism::Sha512, credential(second_salt, 45))];
    Arc::new(Password(credentials.collect_map()))
}

pub fn head() -> ArchiveHead {
    ArchiveHead {
        generation: 51,
        manifest: Some(ObjectRef { name: "manifest".into(), hash: [0xc1; 32] }),
        start: Offset(52),
        end: Offset(53),
        bytes: 54,
        chain: Some(Chain([0xc2; 32])),
        leader_epoch: LeaderEpoch(55),
        deleted: DeletedTimes { end: Offset(50), highest: Timestamp(56) },
    }
}

pub fn selection() -> Selection {
    Selection {
        source: "source".into(),
        cluster_id: "source-cluster".into(),
        prefix: "prefix".into(),
        replicas: Some(61),
        is_promoted: true,
        promoted_topics: [TopicId([0xa3; 16])].collect_set(),
    }
}

pub fn copy_note() -> CopyNote {
    CopyNote { standby_id: "standby".into(), client: "client".into(), topics: [TOPIC].collect_set() }
}

pub fn point() -> Arc<MirrorPoint> {
    let offset = SourceOffset { offset: Offset(76), metadata: "metadata".into() };
    Arc::new(MirrorPoint {
        serial: 71,
        time: Some(Timestamp(72)),
        set: TopicId([0xa4; 16]),
        has_transactions: true,
        ends: vec![PointEnd { end: Offset(74), stable_end: Offset(70) }],
        groups: [("group".into(), [(PartitionIndex(75), offset)].collect_map())].collect_map(),
    })
}

pub fn halt() -> Halt {
    Halt { kind: HaltKind::Diverged, offset: Offset(81), message: "message".into() }
}

pub fn gap() -> Gap {
    Gap { kind: HaltKind::Compacted, offsets: offsets(82, 83) }
}

pub fn truncation(start: u64) -> Truncation {
    Truncation { leader_epoch: LeaderEpoch(84), offsets: offsets(start, 99), is_by_promotion: true }
}

pub fn mirror_events() -> [MirrorEvent; 7] {
    [
        MirrorEvent::Halted(halt()),
        MirrorEvent::Gap(gap()),
        MirrorEvent::CaughtUp(Timestamp(85)),
        MirrorEvent::SourceEnd(Offset(86)),
        MirrorEvent::Aborting(vec![(ProducerId(87), Offset(88))]),
        MirrorEvent::Truncated(truncation(89)),
        MirrorEvent::Promoted(Offset(90)),
    ]
}
