//! An example of every kind of metadata record, in an order in which they apply.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::archive::ArchiveChange;
use quire_engine::controller::image::keys::TopicKeys;
use quire_engine::controller::image::logins::{LoginRecord, OldPassword, Rotation, Series, User};
use quire_engine::controller::image::marks::BrokerMarks;
use quire_engine::controller::image::mirrors::{
    MirrorChange, MirrorState, PartitionMirror, SourceTracking, TopicMirror,
};
use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::image::soft_deletion::SoftDeletion;
use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::controller::image::{Broker, BrokerState, Role};
use quire_engine::controller::{ConfigNotes, Image, Level, Record, TopicDefaults};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId,
};

use super::parts::*;
use crate::fixtures::settings_map;

const CLUSTER: &str = "cluster";

pub fn examples(flag: bool) -> Vec<Record> {
    [cluster(flag), topics(flag), mirrors(flag), archive(), deletions(), access(flag)].concat()
}

/// Returns the image after all examples.
pub fn image(flag: bool) -> Image {
    let mut image = Image::default();
    for record in examples(flag) {
        image.apply(&record).unwrap_or_else(|conflict| panic!("{record:?}: {conflict}"));
    }
    image
}

fn cluster(flag: bool) -> Vec<Record> {
    let (broker, epoch, level) = (BrokerId(2), 12, Level(7));
    let registered = Broker {
        id: broker,
        epoch,
        incarnation: [0xd1; 16],
        directory: [0xd2; 16],
        host: "host".into(),
        port: 29440,
        peer_host: "peer-host".into(),
        peer_port: 29441,
        rack: "rack".into(),
        state: if flag { BrokerState::Fenced } else { BrokerState::Relieved },
        is_slow: flag,
        node: 13,
        is_remembered: true,
        served_epoch: 11,
        kafka: kafka_addresses(),
        level,
    };
    let without_ids =
        Broker { id: BrokerId(3), incarnation: [0; 16], directory: [0; 16], ..registered.clone() };
    let marks = BrokerMarks { drained: brokers(&[2]), emptied: brokers(&[3]) };
    let defaults = TopicDefaults(settings_map(&[("retention.ms", "14000")]));
    let mut records = vec![
        Record::ClusterCreated { cluster_id: CLUSTER.into() },
        Record::LevelRaised { level },
        Record::BrokerRegistered(registered),
        Record::BrokerRegistered(without_ids),
        Record::BrokerRemoved { broker: BrokerId(15) },
        Record::KafkaAdvertised { cluster_id: CLUSTER.into(), broker, epoch, addresses: kafka_addresses() },
        Record::LevelAnnounced { cluster_id: CLUSTER.into(), broker, epoch, level },
        Record::EventStored { cluster_id: CLUSTER.into(), event: event() },
        Record::EventsDismissed { cluster_id: CLUSTER.into(), numbers: [16, 17].collect_set() },
        Record::BrokersMarked { cluster_id: CLUSTER.into(), marks },
        Record::TopicDefaultsChanged { cluster_id: CLUSTER.into(), defaults },
        Record::ThrottlesChanged { broker: flag.then_some(broker), rates: rates() },
        Record::ProducerIdsAllocated { broker, next: 18 },
    ];
    for state in [BrokerState::Unfenced, BrokerState::Fenced, BrokerState::Draining, BrokerState::Relieved] {
        records.push(Record::BrokerStateChanged { broker, epoch, state, is_slow: flag });
    }
    records
}

fn topics(flag: bool) -> Vec<Record> {
    let config = settings_map(&[("retention.ms", "15000")]);
    let notes = ConfigNotes {
        inert: settings_map(&[("inert", "value")]),
        inherited: texts(&["retention.ms"]),
        is_auto_created: true,
    };
    let created = |id, name: &str, origin: Option<Origin>| Record::TopicCreated {
        id,
        name: name.into(),
        replicas: 3,
        partitions: vec![partition(0, 12, flag)],
        config: config.clone(),
        notes: if origin.is_some() { notes.clone() } else { ConfigNotes::default() },
        created_at: Timestamp(16),
        creator: origin.map(|_| "creator".into()),
        origin,
    };
    let keys = Arc::new(TopicKeys {
        layout: KeyLayout { hashes: KeyHashes::ALL, has_keys: true, earlier_counts: [17, 18].into() },
        unscanned: indexes(&[19]),
        named: Some(KeyHash::Crc32),
        decided_at: Some(Timestamp(20)),
        broken: Some(KeyHash::Fnv1a),
        retiring: KeyHash::Murmur2.into(),
    });
    vec![
        created(TOPIC, "orders", Some(Origin::New)),
        created(OTHER_TOPIC, "unknown", None),
        created(TopicId([0xe1; 16]), "successor", Some(Origin::Successor)),
        created(TopicId([0xe2; 16]), "undeleted", Some(Origin::Undeleted)),
        created(TopicId([0xe3; 16]), "restored", Some(Origin::Restored)),
        created(TopicId([0xe4; 16]), "returned", Some(Origin::Returned)),
        Record::TopicPartitionsAdded { id: TOPIC, partitions: vec![partition(1, 12, flag)] },
        Record::PartitionsChanged { id: TOPIC, partitions: vec![partition(1, 13, flag)] },
        Record::TopicConfigChanged { id: TOPIC, config, notes },
        Record::TopicKeysChanged { cluster_id: CLUSTER.into(), id: TopicId([0xe1; 16]), keys },
        Record::TopicHeld { id: TOPIC, broker: BrokerId(3), partitions: 2, missing: indexes(&[1]) },
    ]
}

fn mirrors(flag: bool) -> Vec<Record> {
    let tracking = Arc::new(SourceTracking {
        prefix: Some("prefix".into()),
        settings: settings_map(&[("retention.ms", "16000")]),
        inherited: texts(&["sync"]),
    });
    let partition = Arc::new(PartitionMirror {
        halt: Some(halt()),
        accepted_at: Some(Offset(21)),
        gaps: vec![gap()],
        caught_up_at: Some(Timestamp(22)),
        source_end: Some(Offset(23)),
        promotion_offset: Some(Offset(24)),
        aborted: vec![(ProducerId(25), Offset(26))],
        truncation: Some(truncation(28)),
        earlier_truncations: vec![truncation(27)],
    });
    let mirror = TopicMirror {
        source: "source".into(),
        cluster_id: "source-cluster".into(),
        topic_id: Some(TopicId([0xe5; 16])),
        state: MirrorState::Writable,
        is_forced: flag,
        started_at: Timestamp(29),
        partitions: [(PartitionIndex(1), partition)].into_iter().collect(),
        tracking: Some(Arc::clone(&tracking)),
        point: Some(point()),
        has_returned: !flag,
    };
    let in_state = |state| MirrorChange::Started(TopicMirror { state, ..TopicMirror::default() });
    let changes = [
        in_state(MirrorState::Returning),
        in_state(MirrorState::Copying),
        in_state(MirrorState::Promoting),
        MirrorChange::Resumed(vec![PartitionIndex(1)]),
        MirrorChange::Reported(mirror_events().map(|event| (PartitionIndex(1), event)).into()),
        MirrorChange::Promoting { is_forced: flag },
        MirrorChange::Writable,
        MirrorChange::Tracked(tracking),
        MirrorChange::Point(flag.then(point)),
        MirrorChange::Returned(Timestamp(30)),
        MirrorChange::Started(mirror),
    ];
    let changes = changes.map(|change| Record::MirrorChanged { id: TOPIC, change });
    [&changes[..], &[Record::SelectionsChanged(vec![selection()]), Record::CopiesNoted(copy_note())]].concat()
}

fn archive() -> Vec<Record> {
    let changes = [
        ArchiveChange::Enabled,
        ArchiveChange::Rewound(vec![(PARTITION, head())]),
        ArchiveChange::Heads(vec![(PARTITION, head())]),
        ArchiveChange::CatalogStored {
            index: 31,
            cuts: vec![(PARTITION, Offset(32))],
            cut_time: Some(Timestamp(33)),
        },
        ArchiveChange::LocalStartAnnounced(PARTITION, Offset(34)),
        ArchiveChange::Dropped(OTHER_TOPIC),
        ArchiveChange::Purged(OTHER_TOPIC),
        ArchiveChange::Removed(TopicId([0xe6; 16])),
    ];
    changes.map(Record::Archive).into()
}

fn deletions() -> Vec<Record> {
    let deletion = SoftDeletion {
        deleted_at: Timestamp(41),
        expires_at: Timestamp(42),
        size: Some(SIZE),
        replicas: Some(43),
    };
    let undeletion = Undeletion {
        at: Timestamp(44),
        retention_delay: Duration::from_millis(45),
        first_epochs: vec![LeaderEpoch(46)],
        set_aside: Some(TopicId([0xe2; 16])),
        offsets: [(PartitionIndex(1), offsets(47, 48))].collect_map(),
        replicas: 49,
    };
    vec![
        Record::TopicUndeleted {
            id: TOPIC,
            name: "orders-again".into(),
            undeletion: Some(Arc::new(undeletion)),
        },
        Record::TopicRenamed { id: TOPIC, name: "renamed".into(), public_id: TopicId([0xe7; 16]) },
        Record::TopicSoftDeleted { id: TOPIC, deletion },
        Record::TopicDeleted { id: OTHER_TOPIC, deleted_at: Timestamp(50) },
        Record::TopicDeletionConfirmed { id: OTHER_TOPIC, broker: BrokerId(3) },
    ]
}

fn access(flag: bool) -> Vec<Record> {
    let user = User {
        name: "shop".into(),
        series: Series(61),
        expires_at: Some(Timestamp(62)),
        certified_at: Timestamp(63),
        seen_at: Some(Timestamp(64)),
        password: Some(password(flag)),
        old_password: Some(OldPassword { password: password(!flag), valid_until: Timestamp(65) }),
        is_reserved: true,
    };
    let rotation = Rotation { other: [66].into(), is_switched: true, since: Timestamp(67) };
    let quota = quota_change();
    let mut records = Vec::from(acls().map(Record::AclAdded));
    records.extend([
        Record::AclRemoved(acl(Role::Manage)),
        Record::AclBindingAdded(binding("added")),
        Record::AclBindingRemoved(binding("removed")),
        Record::QuotasChanged { entity: quota.entity, values: quota.set },
        Record::GroupConfigChanged {
            group: "group".into(),
            overrides: settings_map(&[("share.auto.offset.reset", "earliest")]),
        },
        Record::TokenIssued { hash: HASH, expires_at: Timestamp(68), issuer: issuer() },
        Record::TokenRedeemed { hash: HASH, redeemer: REDEEMER, broker: BrokerId(69) },
        Record::TokenRemoved { hash: [0xb3; 32] },
        Record::AuthoritySet { sealed: [70].into() },
        Record::Login(LoginRecord::UserSet(Arc::new(user))),
        Record::Login(LoginRecord::UserRemoved("removed".into())),
        Record::Login(LoginRecord::RotationSet(flag.then_some(rotation))),
        Record::CertificateRevoked { serial: [71].into() },
    ]);
    records
}
