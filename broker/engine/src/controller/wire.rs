//! The encoding of the requests that brokers forward to the active controller, and of its responses.
//!
//! A rejection is reduced to its error code and message.

use std::sync::Arc;

use prost::Message;
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::controller::request::Body;
use quire_protocol::rpc::controller::response::Body as SentResponse;
use quire_protocol::rpc::metadata::EventNumbers;
use quire_protocol::topic_config::find_noted;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicPartition, limits,
};

use super::archive::HeadProposal;
use super::group_configs::ChangeGroupConfig;
use super::image::acls::AclChange;
use super::image::archive::wire::{decode_cuts, decode_local_start, encode_catalog, encode_local_start};
use super::image::events::Event;
use super::image::logins::LoginRequest;
use super::image::records::{
    DecodeError, decode_acl_binding, decode_array, decode_creator, decode_id_or_zeros, decode_topic_id,
};
use super::image::snapshot::SnapshotError;
use super::image::tokens::TokenIssuer;
use super::image::{Acl, KafkaAddress, Partition, Topic};
use super::mirrors::{MirrorReport, MirrorRequest};
use super::partitions::throttles::ChangeThrottles;
use super::topics::keys::KeysRequest;
use super::topics::soft_deletion::DeletionRequest;
use super::{
    AlterTopic, ChangeInSync, CreateTopic, Level, Reassign, Record, Refusal, RegisterBroker, Request,
    Response,
};
use crate::replication::Handover;

/// Bytes that are not a request, response or rejection that this version understands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// Longer than any control message.
    #[error("it has {0} bytes, at most {max} are read", max = limits::RPC_BYTES_MAX)]
    TooLong(usize),
    /// Malformed, of a kind that this version does not know, or with a field out of range.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// A topic in the message is inconsistent.
    #[error(transparent)]
    Topic(#[from] SnapshotError),
}

impl From<prost::DecodeError> for WireError {
    fn from(error: prost::DecodeError) -> WireError {
        WireError::Malformed(error.into())
    }
}

impl Request {
    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        sent::Request { body: Some(self.to_wire()) }.encode_to_vec()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Request, WireError> {
        check_length(bytes)?;
        let body = sent::Request::decode(bytes)?.body.ok_or(DecodeError::Unknown)?;
        Ok(Request::from_wire(body)?)
    }

    fn to_wire(&self) -> Body {
        match self.clone() {
            Request::RegisterBroker(request) => Body::RegisterBroker(request.to_wire()),
            Request::FenceBroker { broker, epoch } => Body::FenceBroker(wire_epoch(broker, epoch)),
            Request::UnfenceBroker { broker, epoch } => Body::UnfenceBroker(wire_epoch(broker, epoch)),
            Request::DrainBroker { broker, epoch } => Body::DrainBroker(wire_epoch(broker, epoch)),
            Request::RelieveBroker { broker, epoch } => Body::RelieveBroker(wire_epoch(broker, epoch)),
            Request::ReplaceUnreachable { broker, epoch } => {
                Body::ReplaceUnreachable(wire_epoch(broker, epoch))
            }
            Request::KeepDrained { broker, is_kept } => {
                Body::KeepDrained(sent::KeepDrained { broker_id: broker.0, is_kept })
            }
            Request::MarkEmptied(brokers) => {
                Body::MarkEmptied(sent::BrokerIds { ids: brokers.iter().map(|id| id.0).collect() })
            }
            Request::StoreEvent(event) => Body::StoreEvent(event.into_stored()),
            Request::DismissEvents(numbers) => {
                Body::DismissEvents(EventNumbers { numbers: Vec::from_iter(numbers) })
            }
            Request::MarkSlow { broker, epoch, is_slow: true } => Body::MarkSlow(wire_epoch(broker, epoch)),
            Request::MarkSlow { broker, epoch, is_slow: false } => Body::MarkQuick(wire_epoch(broker, epoch)),
            Request::RemoveBroker { broker } => Body::RemoveBroker(broker.0),
            Request::ChangeInSync(request) => Body::ChangeInSync(request.to_wire()),
            Request::ReportSuspect { broker, epoch, partition, leader_epoch, found_in } => {
                Body::ReportSuspect(sent::ReportSuspect {
                    broker: Some(wire_epoch(broker, epoch)),
                    partition: Some(partition_to_wire(partition)),
                    leader_epoch: leader_epoch.map(|epoch| epoch.0),
                    found_in_epoch: found_in.map(|epoch| epoch.0),
                })
            }
            Request::AllocateProducerIds { broker, epoch } => {
                Body::AllocateProducerIds(wire_epoch(broker, epoch))
            }
            Request::Reassign(request) => Body::Reassign(sent::Reassign {
                partition: Some(partition_to_wire(request.partition)),
                is_given_up: request.replicas.is_none(),
                replicas: request.replicas.into_iter().flatten().map(|id| id.0).collect(),
            }),
            Request::ElectPreferred { partitions } => Body::ElectPreferred(sent::ElectPreferred {
                partitions: partitions.into_iter().map(partition_to_wire).collect(),
            }),
            Request::ElectUnclean { partition } => Body::ElectUnclean(partition_to_wire(partition)),
            Request::ElectReplica { partition, leader, leader_epoch } => {
                Body::ElectReplica(sent::ElectReplica {
                    partition: Some(partition_to_wire(partition)),
                    leader: leader.0,
                    leader_epoch: leader_epoch.0,
                })
            }
            Request::CreateTopic(request) => Body::CreateTopic(request.into_wire()),
            Request::CreateTopicOn { topic, replicas } => Body::CreateTopicOn(sent::CreateTopicOn {
                topic: Some(topic.into_wire()),
                replicas: replicas_to_wire(&replicas),
            }),
            Request::AddPartitionsOn { name, partitions, replicas } => {
                Body::AddPartitionsOn(sent::AddPartitionsOn {
                    name,
                    partitions,
                    replicas: replicas_to_wire(&replicas),
                })
            }
            Request::ChangeThrottles(ChangeThrottles { broker, set, unset }) => {
                Body::ChangeThrottles(sent::ChangeThrottles { broker_id: broker.map(|id| id.0), set, unset })
            }
            Request::ChangeTopicDefaults { set, unset } => {
                Body::ChangeTopicDefaults(sent::ChangeTopicDefaults { set, unset })
            }
            Request::RaiseLevel { level } => Body::RaiseLevel(level.0),
            Request::AlterTopic(request) => Body::AlterTopic(sent::AlterTopic {
                name: request.name,
                partitions: request.partitions,
                set_config: request.set_config,
                unset_config: request.unset_config,
                inherited: request.inherited.into_iter().collect(),
                is_archive_on_disk: request.is_archive_on_disk,
            }),
            Request::DeleteTopic { name } => Body::DeleteTopic(name),
            Request::Deletion(request) => Body::Deletion(request.into_wire()),
            Request::ConfirmTopicDeletion { id, broker } => {
                Body::ConfirmTopicDeletion(sent::ConfirmTopicDeletion {
                    topic_id: id.0.to_vec(),
                    broker_id: broker.0,
                })
            }
            Request::HoldTopic { id, broker, partitions, missing } => Body::HoldTopic(sent::HoldTopic {
                topic_id: id.0.to_vec(),
                broker_id: broker.0,
                partitions,
                missing: missing.into_iter().map(|index| index.0).collect(),
            }),
            Request::Keys(request) => Body::Keys(request.into_wire()),
            Request::ChangeAcls(change) => Body::ChangeAcls(sent::ChangeAcls {
                add: change.add.iter().map(Into::into).collect(),
                remove: change.remove.iter().map(Into::into).collect(),
                remove_roles: change.remove_roles.iter().map(Acl::to_stored).collect(),
            }),
            Request::PrepareRetries { group, origins, creator } => {
                Body::PrepareRetries(sent::PrepareRetries { group, origins, creator })
            }
            Request::PrepareDeadLetters { group, origin } => {
                Body::PrepareDeadLetters(sent::PrepareDeadLetters { group, origin })
            }
            Request::ChangeGroupConfig(ChangeGroupConfig {
                group,
                set,
                unset,
                principal,
                host,
                is_automatic,
            }) => {
                let host = host.map(|host| host.to_string()).unwrap_or_default();
                Body::ChangeGroupConfig(sent::ChangeGroupConfig {
                    group,
                    set,
                    unset,
                    principal,
                    host,
                    is_automatic,
                })
            }
            Request::ChangeQuotas(changes) => {
                Body::ChangeQuotas(sent::ChangeQuotas { changes: changes.iter().map(Into::into).collect() })
            }
            Request::Mirror(request) => Body::Mirror(request.into_wire()),
            Request::ReportMirrors(reports) => Body::ReportMirrors(sent::MirrorReports {
                reports: reports.into_iter().map(MirrorReport::into_wire).collect(),
            }),
            Request::EnableArchive => Body::EnableArchive(true),
            Request::CommitArchiveHeads(proposals) => Body::CommitArchiveHeads(sent::HeadProposals {
                proposals: proposals.iter().map(HeadProposal::to_wire).collect(),
            }),
            Request::TrimArchive { partition, leader_epoch, to } => Body::TrimArchive(sent::TrimArchive {
                partition: Some(partition_to_wire(partition)),
                leader_epoch: leader_epoch.0,
                to: to.0,
            }),
            Request::CatalogStored { index, cuts, cut_time } => {
                Body::CatalogStored(encode_catalog(index, &cuts, cut_time))
            }
            Request::AnnounceLocalStart { partition, start } => {
                Body::AnnounceLocalStart(encode_local_start(partition, start))
            }
            Request::ArchiveRemoved { topic } => Body::ArchiveRemoved(topic.0.to_vec()),
            Request::Restore(records) => {
                Body::Restore(sent::Restore { records: records.iter().map(Record::encode).collect() })
            }
            Request::AddAcl(acl) => Body::AddAcl(acl.to_stored()),
            Request::RemoveAcl(acl) => Body::RemoveAcl(acl.to_stored()),
            Request::IssueToken { hash, expires_at, issuer } => Body::IssueToken(sent::IssueToken {
                secret_hash: hash.to_vec(),
                expires_at: expires_at.0,
                issuer: issuer.as_ref().map(TokenIssuer::to_stored),
            }),
            Request::WithdrawToken { hash } => Body::WithdrawToken(hash.to_vec()),
            Request::RedeemToken { hash, redeemer } => Body::RedeemToken(sent::RedeemToken {
                secret_hash: hash.to_vec(),
                redeemer: redeemer.to_vec(),
            }),
            Request::SetAuthority { sealed } => Body::SetAuthority(sealed.to_vec()),
            Request::Login(request) => Body::Login(request.to_wire()),
            Request::RevokeCertificate { serial } => Body::RevokeCertificate(serial.to_vec()),
        }
    }

    fn from_wire(body: Body) -> Result<Request, DecodeError> {
        Ok(match body {
            Body::RegisterBroker(sent) => Request::RegisterBroker(RegisterBroker::from_wire(sent)?),
            Body::FenceBroker(sent) => {
                Request::FenceBroker { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::UnfenceBroker(sent) => {
                Request::UnfenceBroker { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::DrainBroker(sent) => {
                Request::DrainBroker { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::RelieveBroker(sent) => {
                Request::RelieveBroker { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::ReplaceUnreachable(sent) => {
                Request::ReplaceUnreachable { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::KeepDrained(sent) => {
                Request::KeepDrained { broker: BrokerId(sent.broker_id), is_kept: sent.is_kept }
            }
            Body::MarkEmptied(sent) => Request::MarkEmptied(sent.ids.into_iter().map(BrokerId).collect_set()),
            Body::StoreEvent(event) => Request::StoreEvent(Event::from_stored(event)),
            Body::DismissEvents(sent) => Request::DismissEvents(sent.numbers.into_iter().collect_set()),
            Body::MarkSlow(sent) => Request::MarkSlow {
                broker: BrokerId(sent.broker_id),
                epoch: sent.broker_epoch,
                is_slow: true,
            },
            Body::MarkQuick(sent) => Request::MarkSlow {
                broker: BrokerId(sent.broker_id),
                epoch: sent.broker_epoch,
                is_slow: false,
            },
            Body::Restore(sent) => {
                Request::Restore(sent.records.iter().map(|it| Record::decode(it)).collect::<Result<_, _>>()?)
            }
            Body::RemoveBroker(broker) => Request::RemoveBroker { broker: BrokerId(broker) },
            Body::ChangeInSync(sent) => Request::ChangeInSync(ChangeInSync::from_wire(sent)?),
            Body::ReportSuspect(sent) => {
                let broker = sent.broker.ok_or(DecodeError::Field("broker"))?;
                Request::ReportSuspect {
                    broker: BrokerId(broker.broker_id),
                    epoch: broker.broker_epoch,
                    partition: partition_from_wire(sent.partition)?,
                    leader_epoch: sent.leader_epoch.map(LeaderEpoch),
                    found_in: sent.found_in_epoch.map(LeaderEpoch),
                }
            }
            Body::AllocateProducerIds(sent) => {
                Request::AllocateProducerIds { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch }
            }
            Body::Reassign(sent) => Request::Reassign(Reassign {
                partition: partition_from_wire(sent.partition)?,
                replicas: (!sent.is_given_up).then(|| sent.replicas.into_iter().map(BrokerId).collect()),
            }),
            Body::ElectPreferred(sent) => Request::ElectPreferred {
                partitions: sent
                    .partitions
                    .into_iter()
                    .map(|id| partition_from_wire(Some(id)))
                    .collect::<Result<_, _>>()?,
            },
            Body::ElectUnclean(sent) => Request::ElectUnclean { partition: partition_from_wire(Some(sent))? },
            Body::ElectReplica(sent) => Request::ElectReplica {
                partition: partition_from_wire(sent.partition)?,
                leader: BrokerId(sent.leader),
                leader_epoch: LeaderEpoch(sent.leader_epoch),
            },
            Body::CreateTopic(sent) => Request::CreateTopic(CreateTopic::from_wire(sent)),
            Body::CreateTopicOn(sent) => Request::CreateTopicOn {
                topic: CreateTopic::from_wire(sent.topic.ok_or(DecodeError::Field("topic"))?),
                replicas: replicas_from_wire(sent.replicas),
            },
            Body::AddPartitionsOn(sent) => Request::AddPartitionsOn {
                name: sent.name,
                partitions: sent.partitions,
                replicas: replicas_from_wire(sent.replicas),
            },
            Body::ChangeThrottles(sent::ChangeThrottles { broker_id, set, unset }) => {
                Request::ChangeThrottles(ChangeThrottles { broker: broker_id.map(BrokerId), set, unset })
            }
            Body::ChangeTopicDefaults(sent) => {
                Request::ChangeTopicDefaults { set: sent.set, unset: sent.unset }
            }
            Body::RaiseLevel(level) => Request::RaiseLevel { level: Level(level) },
            Body::AlterTopic(sent) => Request::AlterTopic(AlterTopic {
                name: sent.name,
                partitions: sent.partitions,
                set_config: sent.set_config,
                unset_config: sent.unset_config,
                inherited: sent.inherited.into_iter().collect_set(),
                is_archive_on_disk: sent.is_archive_on_disk,
            }),
            Body::DeleteTopic(name) => Request::DeleteTopic { name },
            Body::Deletion(sent) => Request::Deletion(DeletionRequest::from_wire(sent)?),
            Body::ConfirmTopicDeletion(sent) => Request::ConfirmTopicDeletion {
                id: decode_topic_id(&sent.topic_id)?,
                broker: BrokerId(sent.broker_id),
            },
            Body::HoldTopic(sent) => Request::HoldTopic {
                id: decode_topic_id(&sent.topic_id)?,
                broker: BrokerId(sent.broker_id),
                partitions: sent.partitions,
                missing: sent.missing.into_iter().map(PartitionIndex).collect_set(),
            },
            Body::Keys(sent) => Request::Keys(KeysRequest::from_wire(sent)?),
            Body::ChangeAcls(sent) => Request::ChangeAcls(AclChange {
                add: sent.add.into_iter().map(decode_acl_binding).try_collect_set()?,
                remove: sent.remove.into_iter().map(decode_acl_binding).try_collect_set()?,
                remove_roles: sent
                    .remove_roles
                    .into_iter()
                    .map(Some)
                    .map(Acl::from_stored)
                    .try_collect_set()?,
            }),
            Body::PrepareRetries(sent::PrepareRetries { group, origins, creator }) => {
                Request::PrepareRetries { group, origins, creator }
            }
            Body::PrepareDeadLetters(sent::PrepareDeadLetters { group, origin }) => {
                Request::PrepareDeadLetters { group, origin }
            }
            Body::ChangeGroupConfig(sent::ChangeGroupConfig {
                group,
                set,
                unset,
                principal,
                host,
                is_automatic,
            }) => {
                let host = host.parse().ok();
                Request::ChangeGroupConfig(ChangeGroupConfig {
                    group,
                    set,
                    unset,
                    principal,
                    host,
                    is_automatic,
                })
            }
            Body::ChangeQuotas(sent) => {
                Request::ChangeQuotas(sent.changes.into_iter().map(Into::into).collect())
            }
            Body::Mirror(sent) => Request::Mirror(MirrorRequest::from_wire(sent)?),
            Body::ReportMirrors(sent) => Request::ReportMirrors(
                sent.reports.into_iter().map(MirrorReport::from_wire).collect::<Result<_, _>>()?,
            ),
            Body::EnableArchive(_) => Request::EnableArchive,
            Body::CommitArchiveHeads(sent) => Request::CommitArchiveHeads(
                sent.proposals.into_iter().map(HeadProposal::from_wire).collect::<Result<_, _>>()?,
            ),
            Body::TrimArchive(sent) => Request::TrimArchive {
                partition: partition_from_wire(sent.partition)?,
                leader_epoch: LeaderEpoch(sent.leader_epoch),
                to: Offset(sent.to),
            },
            Body::CatalogStored(sent) => Request::CatalogStored {
                index: sent.index,
                cuts: decode_cuts(&sent.cuts)?,
                cut_time: sent.cut_time.map(Timestamp),
            },
            Body::AnnounceLocalStart(sent) => {
                let (partition, start) = decode_local_start(&sent)?;
                Request::AnnounceLocalStart { partition, start }
            }
            Body::ArchiveRemoved(topic) => Request::ArchiveRemoved { topic: decode_topic_id(&topic)? },
            Body::AddAcl(acl) => Request::AddAcl(Acl::from_stored(Some(acl))?),
            Body::RemoveAcl(acl) => Request::RemoveAcl(Acl::from_stored(Some(acl))?),
            Body::IssueToken(sent) => Request::IssueToken {
                hash: decode_array(&sent.secret_hash, "secret hash")?,
                expires_at: Timestamp(sent.expires_at),
                issuer: sent.issuer.map(TokenIssuer::from_stored),
            },
            Body::WithdrawToken(hash) => Request::WithdrawToken { hash: decode_array(&hash, "secret hash")? },
            Body::RedeemToken(sent) => Request::RedeemToken {
                hash: decode_array(&sent.secret_hash, "secret hash")?,
                redeemer: decode_array(&sent.redeemer, "redeemer")?,
            },
            Body::SetAuthority(sealed) => Request::SetAuthority { sealed: sealed.into() },
            Body::Login(request) => Request::Login(LoginRequest::from_wire(request)?),
            Body::RevokeCertificate(serial) => Request::RevokeCertificate { serial: serial.into() },
        })
    }
}

impl RegisterBroker {
    fn to_wire(&self) -> sent::RegisterBroker {
        sent::RegisterBroker {
            cluster_id: self.cluster_id.clone(),
            broker_id: self.broker.0,
            incarnation: self.incarnation.to_vec(),
            directory: self.directory.to_vec(),
            host: self.host.clone(),
            port: self.port.into(),
            peer_host: self.peer_host.clone(),
            peer_port: self.peer_port.into(),
            rack: self.rack.clone(),
            node: self.node,
            suspects: self.suspects.iter().copied().map(partition_to_wire).collect(),
            is_alone: self.is_alone,
            remembered_epoch: self.remembered_epoch,
            replaces: self.replaces,
            may_be_copy: self.may_be_copy,
            kafka: KafkaAddress::all_to_stored(&self.kafka),
            level: self.level.0,
        }
    }

    fn from_wire(sent: sent::RegisterBroker) -> Result<RegisterBroker, DecodeError> {
        let port = |port, field| u16::try_from(port).map_err(|_| DecodeError::Field(field));
        let suspects = sent.suspects.into_iter().map(|id| partition_from_wire(Some(id)));
        Ok(RegisterBroker {
            cluster_id: sent.cluster_id,
            broker: BrokerId(sent.broker_id),
            incarnation: decode_id_or_zeros(&sent.incarnation, "incarnation")?,
            directory: decode_id_or_zeros(&sent.directory, "directory")?,
            host: sent.host,
            port: port(sent.port, "port")?,
            peer_host: sent.peer_host,
            peer_port: port(sent.peer_port, "peer port")?,
            rack: sent.rack,
            node: sent.node,
            suspects: suspects.collect::<Result<_, _>>()?,
            is_alone: sent.is_alone,
            remembered_epoch: sent.remembered_epoch,
            replaces: sent.replaces,
            may_be_copy: sent.may_be_copy,
            kafka: KafkaAddress::all_from_stored(sent.kafka)?,
            level: Level(sent.level),
        })
    }
}

impl CreateTopic {
    pub(super) fn into_wire(self) -> sent::CreateTopic {
        let CreateTopic { name, partitions, replicas, config, validate_only, creator, is_automatic } = self;
        let creator = creator.as_deref().unwrap_or_default().to_owned();
        let (inert, config) = config.into_iter().partition(|(key, _)| find_noted(key).is_some());
        sent::CreateTopic { name, partitions, replicas, config, validate_only, inert, creator, is_automatic }
    }

    pub(super) fn from_wire(sent: sent::CreateTopic) -> CreateTopic {
        let sent::CreateTopic {
            name,
            partitions,
            replicas,
            mut config,
            validate_only,
            inert,
            creator,
            is_automatic,
        } = sent;
        config.extend(inert);
        CreateTopic {
            name,
            partitions,
            replicas,
            config,
            validate_only,
            creator: decode_creator(creator),
            is_automatic,
        }
    }
}

impl ChangeInSync {
    fn to_wire(&self) -> sent::ChangeInSync {
        sent::ChangeInSync {
            partition: Some(partition_to_wire(self.partition)),
            leader: self.leader.0,
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch,
            in_sync: self.in_sync.iter().map(|(broker, epoch)| wire_epoch(*broker, *epoch)).collect(),
            successor: self.handover.map(|handover| handover.successor.0),
            log_end: self.handover.map_or(0, |handover| handover.log_end.0),
        }
    }

    fn from_wire(sent: sent::ChangeInSync) -> Result<ChangeInSync, DecodeError> {
        let member = |sent: sent::BrokerEpoch| (BrokerId(sent.broker_id), sent.broker_epoch);
        let handover = |id| Handover { successor: BrokerId(id), log_end: Offset(sent.log_end) };
        Ok(ChangeInSync {
            handover: sent.successor.map(handover),
            partition: partition_from_wire(sent.partition)?,
            leader: BrokerId(sent.leader),
            leader_epoch: LeaderEpoch(sent.leader_epoch),
            partition_epoch: sent.partition_epoch,
            in_sync: sent.in_sync.into_iter().map(member).collect(),
        })
    }
}

impl Response {
    /// Encodes the response.
    pub fn encode(&self) -> Vec<u8> {
        let body = match self {
            Response::Done => SentResponse::Done(sent::Done {}),
            Response::BrokerRegistered { epoch } => SentResponse::BrokerRegistered(*epoch),
            Response::Draining { leaderships } => SentResponse::Draining(*leaderships),
            Response::Partition { id, state } => SentResponse::Partition(sent::PartitionState {
                topic_id: id.topic.0.to_vec(),
                state: Some(state.to_stored()),
            }),
            Response::Elected { partitions } => SentResponse::Elected(*partitions),
            Response::ProducerIds { first, count } => {
                SentResponse::ProducerIds(sent::ProducerIds { first: *first, count: *count })
            }
            Response::TokenRedeemed { broker } => SentResponse::TokenRedeemed(broker.0),
            Response::Topic(topic) => {
                let mut topic = topic.to_stored();
                // The halts of a large topic can exceed a message.
                if let Some(mirror) = &mut topic.mirror {
                    mirror.partitions.clear();
                    mirror.point = None;
                }
                SentResponse::Topic(topic)
            }
            Response::TopicDeleted { id } => SentResponse::TopicDeleted(id.0.to_vec()),
            Response::DeletionConfirmed => SentResponse::DeletionConfirmed(sent::Done {}),
            Response::TopicHeld => SentResponse::TopicHeld(sent::Done {}),
        };
        sent::Response { body: Some(body) }.encode_to_vec()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Response, WireError> {
        check_length(bytes)?;
        let body = sent::Response::decode(bytes)?.body.ok_or(DecodeError::Unknown)?;
        Ok(match body {
            SentResponse::Done(_) => Response::Done,
            SentResponse::BrokerRegistered(epoch) => Response::BrokerRegistered { epoch },
            SentResponse::Draining(leaderships) => Response::Draining { leaderships },
            SentResponse::Partition(sent) => {
                let state = Partition::from_stored(sent.state.ok_or(DecodeError::Field("partition"))?);
                let id = TopicPartition { topic: decode_topic_id(&sent.topic_id)?, partition: state.index };
                Response::Partition { id, state: Arc::new(state) }
            }
            SentResponse::Elected(partitions) => Response::Elected { partitions },
            SentResponse::ProducerIds(sent) => Response::ProducerIds { first: sent.first, count: sent.count },
            SentResponse::TokenRedeemed(broker) => Response::TokenRedeemed { broker: BrokerId(broker) },
            SentResponse::Topic(topic) => Response::Topic(Arc::new(Topic::from_stored(topic)?)),
            SentResponse::TopicDeleted(id) => Response::TopicDeleted { id: decode_topic_id(&id)? },
            SentResponse::DeletionConfirmed(_) => Response::DeletionConfirmed,
            SentResponse::TopicHeld(_) => Response::TopicHeld,
        })
    }
}

impl Refusal {
    /// Encodes the rejection as a code and a message.
    pub fn encode(&self) -> Vec<u8> {
        let (sentence, advice) = Sentence::new(self).truncated(limits::ERROR_TEXT_BYTES_MAX).encode();
        let registered = match *self {
            Refusal::OtherRegistration { broker, epoch } => Some(wire_epoch(broker, epoch)),
            _ => None,
        };
        sent::Refusal { code: self.code().number().into(), sentence, registered, advice }.encode_to_vec()
    }

    /// Decodes a rejection. An unknown error code is treated as an invalid request.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Refusal, WireError> {
        check_length(bytes)?;
        let sent = sent::Refusal::decode(bytes)?;
        if let Some(sent::BrokerEpoch { broker_id, broker_epoch: epoch }) = sent.registered {
            return Ok(Refusal::OtherRegistration { broker: BrokerId(broker_id), epoch });
        }
        let code = u16::try_from(sent.code).ok().and_then(ErrorCode::from_number);
        Ok(Refusal::Elsewhere {
            code: code.unwrap_or(ErrorCode::InvalidRequest),
            sentence: Sentence::decode(sent.sentence, sent.advice.as_ref()),
        })
    }
}

fn check_length(bytes: &[u8]) -> Result<(), WireError> {
    if bytes.len() > limits::RPC_BYTES_MAX { Err(WireError::TooLong(bytes.len())) } else { Ok(()) }
}

fn replicas_to_wire(replicas: &[Vec<BrokerId>]) -> Vec<sent::Replicas> {
    replicas
        .iter()
        .map(|brokers| sent::Replicas { brokers: brokers.iter().map(|id| id.0).collect() })
        .collect()
}

fn replicas_from_wire(sent: Vec<sent::Replicas>) -> Vec<Vec<BrokerId>> {
    sent.into_iter().map(|replicas| replicas.brokers.into_iter().map(BrokerId).collect()).collect()
}

fn wire_epoch(broker: BrokerId, epoch: u64) -> sent::BrokerEpoch {
    sent::BrokerEpoch { broker_id: broker.0, broker_epoch: epoch }
}

fn partition_to_wire(id: TopicPartition) -> sent::PartitionId {
    sent::PartitionId { topic_id: id.topic.0.to_vec(), partition: id.partition.0 }
}

fn partition_from_wire(sent: Option<sent::PartitionId>) -> Result<TopicPartition, DecodeError> {
    let sent = sent.ok_or(DecodeError::Field("partition"))?;
    let topic = decode_topic_id(&sent.topic_id)?;
    Ok(TopicPartition { topic, partition: PartitionIndex(sent.partition) })
}
