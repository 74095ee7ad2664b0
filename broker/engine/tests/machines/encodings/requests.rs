//! An example of every kind of request to the controller, and of every response.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::archive::HeadProposal;
use quire_engine::controller::image::Role;
use quire_engine::controller::image::acls::AclChange;
use quire_engine::controller::image::logins::{
    IssuedCertificate, LoginRequest, ScramMechanism, Series, UserChange,
};
use quire_engine::controller::mirrors::{MirrorReport, MirrorRequest, StartMirror};
use quire_engine::controller::partitions::throttles::ChangeThrottles;
use quire_engine::controller::topics::keys::{FoundKeys, KeysReport, KeysRequest};
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::topics::undeletion::{SetAside, Undelete};
use quire_engine::controller::{
    AlterTopic, ChangeGroupConfig, ChangeInSync, CreateTopic, Level, Reassign, Record, RegisterBroker,
    Request, Response,
};
use quire_engine::replication::Handover;
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp};

use super::parts::*;
use crate::fixtures::settings_map;

const BROKER: BrokerId = BrokerId(2);

pub fn examples(flag: bool) -> Vec<Request> {
    [cluster(flag), partitions(flag), topics(flag), mirrors(flag), archive(), access(flag)].concat()
}

pub fn responses(flag: bool) -> Vec<Response> {
    let image = super::records::image(flag);
    vec![
        Response::Done,
        Response::BrokerRegistered { epoch: 11 },
        Response::Draining { leaderships: 12 },
        Response::Partition { id: PARTITION, state: Arc::new(partition(1, 13, flag)) },
        Response::Elected { partitions: 14 },
        Response::ProducerIds { first: 15, count: 16 },
        Response::TokenRedeemed { broker: BROKER },
        Response::Topic(Arc::clone(image.topic_named("successor").expect("a record has created it"))),
        Response::TopicDeleted { id: TOPIC },
        Response::DeletionConfirmed,
        Response::TopicHeld,
    ]
}

fn cluster(flag: bool) -> Vec<Request> {
    let (broker, epoch) = (BROKER, 11);
    vec![
        Request::RegisterBroker(RegisterBroker {
            cluster_id: "cluster".into(),
            broker,
            incarnation: [0xd1; 16],
            directory: if flag { [0xd2; 16] } else { [0; 16] },
            host: "host".into(),
            port: 29440,
            peer_host: "peer-host".into(),
            peer_port: 29441,
            rack: "rack".into(),
            node: 12,
            suspects: vec![PARTITION],
            is_alone: flag,
            remembered_epoch: Some(13),
            replaces: Some(14),
            may_be_copy: !flag,
            kafka: kafka_addresses(),
            level: Level(7),
        }),
        Request::FenceBroker { broker, epoch },
        Request::UnfenceBroker { broker, epoch },
        Request::DrainBroker { broker, epoch },
        Request::RelieveBroker { broker, epoch },
        Request::ReplaceUnreachable { broker, epoch },
        Request::KeepDrained { broker, is_kept: true },
        Request::MarkEmptied(brokers(&[3, 4])),
        Request::StoreEvent(event()),
        Request::DismissEvents([15, 16].collect_set()),
        Request::MarkSlow { broker, epoch, is_slow: flag },
        Request::RemoveBroker { broker },
        Request::AllocateProducerIds { broker, epoch },
        Request::ChangeThrottles(ChangeThrottles {
            broker: Some(broker),
            set: rates(),
            unset: texts(&["unset"]),
        }),
        Request::RaiseLevel { level: Level(7) },
        Request::Restore(vec![Record::ProducerIdsAllocated { broker, next: 17 }]),
    ]
}

fn partitions(flag: bool) -> Vec<Request> {
    let (partition, leader_epoch) = (PARTITION, LeaderEpoch(21));
    vec![
        Request::ChangeInSync(ChangeInSync {
            partition,
            leader: BROKER,
            leader_epoch,
            partition_epoch: 22,
            in_sync: vec![(BrokerId(23), 24)],
            handover: flag.then_some(Handover { successor: BrokerId(25), log_end: Offset(26) }),
        }),
        Request::ReportSuspect {
            broker: BROKER,
            epoch: 27,
            partition,
            leader_epoch: Some(leader_epoch),
            found_in: Some(LeaderEpoch(28)),
        },
        Request::Reassign(Reassign { partition, replicas: flag.then(|| brokers(&[4, 3])) }),
        Request::ElectPreferred { partitions: vec![partition] },
        Request::ElectUnclean { partition },
        Request::ElectReplica { partition, leader: BROKER, leader_epoch },
    ]
}

fn create_topic(flag: bool) -> CreateTopic {
    CreateTopic {
        name: "orders".into(),
        partitions: 31,
        replicas: Some(32),
        // The second setting has no effect, and is sent in a field of its own.
        config: settings_map(&[("retention.ms", "33000"), ("preallocate", "true")]),
        validate_only: flag,
        creator: flag.then(|| "creator".into()),
        is_automatic: !flag,
    }
}

fn topics(flag: bool) -> Vec<Request> {
    let replicas = || vec![brokers(&[4, 3]), brokers(&[5, 6])];
    let mut requests = vec![
        Request::CreateTopic(create_topic(flag)),
        Request::CreateTopicOn { topic: create_topic(true), replicas: replicas() },
        Request::AlterTopic(AlterTopic {
            name: "orders".into(),
            partitions: Some(34),
            set_config: settings_map(&[("set", "value")]),
            unset_config: texts(&["unset"]),
            inherited: texts(&["inherited"]),
            is_archive_on_disk: true,
        }),
        Request::AddPartitionsOn { name: "orders".into(), partitions: 35, replicas: replicas() },
        Request::ChangeTopicDefaults { set: settings_map(&[("set", "value")]), unset: texts(&["unset"]) },
        Request::DeleteTopic { name: "orders".into() },
        Request::ConfirmTopicDeletion { id: TOPIC, broker: BROKER },
        Request::HoldTopic { id: TOPIC, broker: BROKER, partitions: 36, missing: indexes(&[4, 5]) },
        Request::PrepareDeadLetters { group: "group".into(), origin: "origin".into() },
        Request::PrepareRetries {
            group: "group".into(),
            origins: texts(&["origin"]),
            creator: "creator".into(),
        },
    ];

    let deletions = [
        DeletionRequest::SoftDelete {
            name: "orders".into(),
            id: Some(TOPIC),
            keep_for: Duration::from_millis(37),
            size: Some(SIZE),
        },
        DeletionRequest::Undelete(Undelete {
            id: TOPIC,
            name: "orders".into(),
            set_aside: flag.then(|| SetAside { name: "aside".into(), is_forced: true }),
            offsets: [(PartitionIndex(1), offsets(38, 39))].collect_map(),
        }),
        DeletionRequest::Expire(vec![OTHER_TOPIC, TOPIC]),
        DeletionRequest::Purge(vec![OTHER_TOPIC, TOPIC]),
    ];
    requests.extend(deletions.map(Request::Deletion));

    let reports = [
        KeysReport::BeginScan,
        KeysReport::Named(KeyHash::Crc32),
        KeysReport::Found(FoundKeys {
            partitions: 40,
            hashes: KeyHashes::ALL,
            has_keys: flag,
            scanned: indexes(&[4, 5]),
            are_dead_letters: !flag,
        }),
        KeysReport::Retired(KeyHashes::ALL),
        KeysReport::SourceCounts(vec![41, 42]),
    ];
    requests.extend(reports.map(|report| Request::Keys(KeysRequest { id: TOPIC, report })));
    requests
}

fn mirrors(flag: bool) -> Vec<Request> {
    let start = || StartMirror {
        topic: create_topic(true),
        source: "source".into(),
        cluster_id: "source-cluster".into(),
        topic_id: Some(OTHER_TOPIC),
        accepts_gaps: true,
        prefix: Some("prefix".into()),
        inherited: texts(&["inherited"]),
    };
    let settings = || settings_map(&[("set", "value")]);
    let requests = [
        MirrorRequest::Start(start()),
        MirrorRequest::AddPartitions { id: TOPIC, partitions: 51 },
        MirrorRequest::FollowSettings { id: TOPIC, settings: settings(), inherited: texts(&["inherited"]) },
        MirrorRequest::Promote {
            topics: vec![(TOPIC, vec![(PartitionIndex(1), Offset(52))])],
            is_forced: flag,
            keeps_all: !flag,
        },
        MirrorRequest::StorePoints(vec![(TOPIC, Some(point())), (OTHER_TOPIC, None)]),
        MirrorRequest::OffsetsSet(vec![OTHER_TOPIC, TOPIC]),
        MirrorRequest::BeginReturn(start()),
        MirrorRequest::FinishReturn {
            start: start(),
            dropped: vec![offsets(53, 54)],
            heads: vec![proposal()],
        },
        MirrorRequest::Follow(selection()),
        MirrorRequest::Unfollow { source: "source".into(), prefix: "prefix".into() },
        MirrorRequest::FollowCreation(start()),
        MirrorRequest::FollowDeletion { id: TOPIC, keep_for: Duration::from_millis(55), size: Some(SIZE) },
        MirrorRequest::FollowUndeletion(TOPIC),
        MirrorRequest::NoteCopies(copy_note()),
        MirrorRequest::CopyGroupSettings {
            group: "group".into(),
            settings: settings(),
            principal: "principal".into(),
            automatic: texts(&["automatic"]),
        },
    ];
    let reports = mirror_events().map(|event| MirrorReport {
        partition: PARTITION,
        leader_epoch: LeaderEpoch(56),
        event,
    });
    requests.map(Request::Mirror).into_iter().chain([Request::ReportMirrors(reports.into())]).collect()
}

fn proposal() -> HeadProposal {
    HeadProposal { partition: PARTITION, leader_epoch: LeaderEpoch(61), head: head(), is_adopted: true }
}

fn archive() -> Vec<Request> {
    vec![
        Request::EnableArchive,
        Request::CommitArchiveHeads(vec![proposal()]),
        Request::TrimArchive { partition: PARTITION, leader_epoch: LeaderEpoch(62), to: Offset(63) },
        Request::AnnounceLocalStart { partition: PARTITION, start: Offset(64) },
        Request::CatalogStored {
            index: 65,
            cuts: vec![(PARTITION, Offset(66))],
            cut_time: Some(Timestamp(67)),
        },
        Request::ArchiveRemoved { topic: TOPIC },
    ]
}

fn access(flag: bool) -> Vec<Request> {
    let mut requests = vec![
        Request::AddAcl(acl(Role::Join)),
        Request::RemoveAcl(acl(Role::Consume)),
        Request::ChangeAcls(AclChange {
            add: [binding("added")].collect_set(),
            remove: [binding("removed")].collect_set(),
            remove_roles: acls().collect_set(),
        }),
        Request::ChangeQuotas(vec![quota_change()]),
        Request::ChangeGroupConfig(ChangeGroupConfig {
            group: "group".into(),
            set: settings_map(&[("set", "value")]),
            unset: texts(&["unset"]),
            principal: "principal".into(),
            host: flag.then(|| [192, 0, 2, 3].into()),
            is_automatic: true,
        }),
        Request::IssueToken { hash: HASH, expires_at: Timestamp(71), issuer: issuer() },
        Request::WithdrawToken { hash: HASH },
        Request::RedeemToken { hash: HASH, redeemer: REDEEMER },
        Request::SetAuthority { sealed: [72].into() },
        Request::RevokeCertificate { serial: [73].into() },
        Request::Login(LoginRequest::BeginRotation([74].into())),
        Request::Login(LoginRequest::SwitchAuthority),
        Request::Login(LoginRequest::EndRotation),
    ];

    let series = Series(75);
    let issued = IssuedCertificate { series, expires_at: Timestamp(76) };
    let changes = [
        UserChange::Create(issued),
        UserChange::Certify(issued),
        UserChange::SetPassword(password(flag)),
        UserChange::RotatePassword(password(flag), Duration::from_millis(77)),
        UserChange::SetCredential(ScramMechanism::Sha512, credential(78, 79), series),
        UserChange::DeleteCredential(ScramMechanism::Sha256),
        UserChange::Seen,
        UserChange::Revoke(series),
        UserChange::RevokePrincipal(series),
        UserChange::Reserve(series),
        UserChange::Delete,
    ];
    requests.extend(changes.map(|change| Request::Login(LoginRequest::User("shop".into(), change))));
    requests
}
