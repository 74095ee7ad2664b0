//! The encoding of the requests that brokers forward to the active controller, and of its responses.
//!
//! A rejection is reduced to its error code and message.

use std::sync::Arc;

use prost::Message;
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::controller::request::Body;
use quire_protocol::rpc::controller::response::Body as SentResponse;
use quire_protocol::rpc::controller::{self as sent, BrokerEpoch};
use quire_protocol::rpc::metadata as stored;
use quire_protocol::topic_config::find_noted;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition, limits};

use super::group_configs::ChangeGroupConfig;
use super::image::acls::AclChange;
use super::image::archive::wire::{decode_local_start, encode_local_start};
use super::image::codec::{Codec, Decoded, message_codec, oneof_codec, required_codec};
use super::image::records::DecodeError;
use super::image::snapshot::SnapshotError;
use super::image::{Partition, Topic};
use super::partitions::throttles::ChangeThrottles;
use super::{
    AlterTopic, ChangeInSync, CreateTopic, Reassign, Record, Refusal, RegisterBroker, Request, Response,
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
        sent::Request { body: self.to_proto() }.encode_to_vec()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Request, WireError> {
        check_length(bytes)?;
        Ok(Request::from_proto(sent::Request::decode(bytes)?.body)?)
    }
}

oneof_codec! {
    Request <=> Body {
        RegisterBroker(request) <=> RegisterBroker(request),
        FenceBroker { broker, epoch } <=> FenceBroker(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        UnfenceBroker { broker, epoch } <=> UnfenceBroker(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        DrainBroker { broker, epoch } <=> DrainBroker(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        RelieveBroker { broker, epoch } <=> RelieveBroker(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        ReplaceUnreachable { broker, epoch }
            <=> ReplaceUnreachable(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        AllocateProducerIds { broker, epoch }
            <=> AllocateProducerIds(BrokerEpoch { broker_id: broker, broker_epoch: epoch }),
        KeepDrained { broker, is_kept } <=> KeepDrained(sent::KeepDrained { broker_id: broker, is_kept }),
        MarkEmptied(ids) <=> MarkEmptied(sent::BrokerIds { ids }),
        RemoveBroker { broker } <=> RemoveBroker(broker),
        StoreEvent(event) <=> StoreEvent(event),
        DismissEvents(numbers) <=> DismissEvents(stored::EventNumbers { numbers }),
        ChangeThrottles(change) <=> ChangeThrottles(change),
        RaiseLevel { level } <=> RaiseLevel(level),

        ChangeInSync(request) <=> ChangeInSync(request),
        Reassign(request) <=> Reassign(request),
        ElectPreferred { partitions } <=> ElectPreferred(sent::ElectPreferred { partitions }),
        ElectUnclean { partition } <=> ElectUnclean(partition),
        ElectReplica { partition, leader, leader_epoch }
            <=> ElectReplica(sent::ElectReplica { partition, leader, leader_epoch }),

        CreateTopic(request) <=> CreateTopic(request),
        CreateTopicOn { topic, replicas } <=> CreateTopicOn(sent::CreateTopicOn { topic, replicas }),
        AddPartitionsOn { name, partitions, replicas }
            <=> AddPartitionsOn(sent::AddPartitionsOn { name, partitions, replicas }),
        AlterTopic(request) <=> AlterTopic(request),
        ChangeTopicDefaults { set, unset } <=> ChangeTopicDefaults(sent::ChangeTopicDefaults { set, unset }),
        DeleteTopic { name } <=> DeleteTopic(name),
        Deletion(body) <=> Deletion(sent::DeletionRequest { body }),
        ConfirmTopicDeletion { id, broker }
            <=> ConfirmTopicDeletion(sent::ConfirmTopicDeletion { topic_id: id, broker_id: broker }),
        HoldTopic { id, broker, partitions, missing }
            <=> HoldTopic(sent::HoldTopic { topic_id: id, broker_id: broker, partitions, missing }),
        Keys(request) <=> Keys(request),
        PrepareDeadLetters { group, origin } <=> PrepareDeadLetters(sent::PrepareDeadLetters { group, origin }),
        PrepareRetries { group, origins, creator } <=> PrepareRetries(sent::PrepareRetries { group, origins, creator }),

        Mirror(body) <=> Mirror(sent::MirrorRequest { body }),
        ReportMirrors(reports) <=> ReportMirrors(sent::MirrorReports { reports }),
        CommitArchiveHeads(proposals) <=> CommitArchiveHeads(sent::HeadProposals { proposals }),
        TrimArchive { partition, leader_epoch, to } <=> TrimArchive(sent::TrimArchive { partition, leader_epoch, to }),
        CatalogStored { index, cuts, cut_time } <=> CatalogStored(stored::CatalogStored { index, cuts, cut_time }),
        ArchiveRemoved { topic } <=> ArchiveRemoved(topic),

        AddAcl(acl) <=> AddAcl(acl),
        RemoveAcl(acl) <=> RemoveAcl(acl),
        ChangeAcls(change) <=> ChangeAcls(change),
        ChangeQuotas(changes) <=> ChangeQuotas(sent::ChangeQuotas { changes }),
        ChangeGroupConfig(change) <=> ChangeGroupConfig(change),
        IssueToken { hash as "secret hash", expires_at, issuer }
            <=> IssueToken(sent::IssueToken { secret_hash: hash, expires_at, issuer }),
        WithdrawToken { hash as "secret hash" } <=> WithdrawToken(hash),
        RedeemToken { hash as "secret hash", redeemer as "redeemer" }
            <=> RedeemToken(sent::RedeemToken { secret_hash: hash, redeemer }),
        SetAuthority { sealed } <=> SetAuthority(sealed),
        Login(request) <=> Login(request),
        RevokeCertificate { serial } <=> RevokeCertificate(serial),
    }
    encode {
        Request::MarkSlow { broker, epoch, is_slow: true } => Body::MarkSlow((*broker, *epoch).to_proto()),
        Request::MarkSlow { broker, epoch, is_slow: false } => Body::MarkQuick((*broker, *epoch).to_proto()),
        Request::ReportSuspect { broker, epoch, partition, leader_epoch, found_in } => {
            Body::ReportSuspect(sent::ReportSuspect {
                broker: Some((*broker, *epoch).to_proto()),
                partition: partition.to_proto(),
                leader_epoch: leader_epoch.to_proto(),
                found_in_epoch: found_in.to_proto(),
            })
        }
        Request::EnableArchive => Body::EnableArchive(true),
        Request::AnnounceLocalStart { partition, start } => {
            Body::AnnounceLocalStart(encode_local_start(*partition, *start))
        }
        Request::Restore(records) => {
            Body::Restore(sent::Restore { records: records.iter().map(Record::encode).collect() })
        }
    }
    decode {
        Body::MarkSlow(sent) => {
            Request::MarkSlow { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch, is_slow: true }
        }
        Body::MarkQuick(sent) => {
            Request::MarkSlow { broker: BrokerId(sent.broker_id), epoch: sent.broker_epoch, is_slow: false }
        }
        Body::ReportSuspect(sent) => {
            let broker = sent.broker.ok_or(DecodeError::Field("broker"))?;
            Request::ReportSuspect {
                broker: BrokerId(broker.broker_id),
                epoch: broker.broker_epoch,
                partition: Codec::from_proto(sent.partition)?,
                leader_epoch: sent.leader_epoch.map(LeaderEpoch),
                found_in: sent.found_in_epoch.map(LeaderEpoch),
            }
        }
        Body::EnableArchive(_) => Request::EnableArchive,
        Body::AnnounceLocalStart(sent) => {
            let (partition, start) = decode_local_start(sent)?;
            Request::AnnounceLocalStart { partition, start }
        }
        Body::Restore(sent) => {
            Request::Restore(sent.records.iter().map(|it| Record::decode(it)).collect::<Decoded<_>>()?)
        }
    }
}

message_codec! {
    RegisterBroker {
        cluster_id, broker, incarnation as "incarnation", directory as "directory", host, port as "port",
        peer_host, peer_port as "peer port", rack, node, suspects, is_alone, remembered_epoch, replaces,
        may_be_copy, kafka, level,
    } <=> sent::RegisterBroker {
        cluster_id, broker_id: broker, incarnation, directory, host, port,
        peer_host, peer_port, rack, node, suspects, is_alone, remembered_epoch, replaces,
        may_be_copy, kafka, level,
    },
    AlterTopic { name, partitions, set_config, unset_config, inherited, is_archive_on_disk }
        <=> sent::AlterTopic { name, partitions, set_config, unset_config, inherited, is_archive_on_disk },
    ChangeThrottles { broker, set, unset } <=> sent::ChangeThrottles { broker_id: broker, set, unset },
    ChangeGroupConfig { group, set, unset, principal, host, is_automatic }
        <=> sent::ChangeGroupConfig { group, set, unset, principal, host, is_automatic },
    AclChange { add, remove, remove_roles } <=> sent::ChangeAcls { add, remove, remove_roles },
    TopicPartition { topic, partition } <=> sent::PartitionId { topic_id: topic, partition },
}

required_codec!(TopicPartition, sent::PartitionId, "partition");
required_codec!(CreateTopic, sent::CreateTopic, "topic");

impl Codec<sent::CreateTopic> for CreateTopic {
    fn to_proto(&self) -> sent::CreateTopic {
        let CreateTopic { name, partitions, replicas, config, validate_only, creator, is_automatic } =
            self.clone();
        let creator = creator.to_proto();
        let (inert, config) = config.into_iter().partition(|(key, _)| find_noted(key).is_some());
        sent::CreateTopic { name, partitions, replicas, config, validate_only, inert, creator, is_automatic }
    }

    fn from_proto(mut sent: sent::CreateTopic) -> Decoded<CreateTopic> {
        sent.config.extend(sent.inert);
        let sent::CreateTopic { name, partitions, replicas, config, validate_only, is_automatic, .. } = sent;
        let creator = Codec::from_proto(sent.creator)?;
        Ok(CreateTopic { name, partitions, replicas, config, validate_only, creator, is_automatic })
    }
}

impl Codec<sent::ChangeInSync> for ChangeInSync {
    fn to_proto(&self) -> sent::ChangeInSync {
        sent::ChangeInSync {
            partition: self.partition.to_proto(),
            leader: self.leader.0,
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch,
            in_sync: self.in_sync.to_proto(),
            successor: self.handover.map(|handover| handover.successor.0),
            log_end: self.handover.map_or(0, |handover| handover.log_end.0),
        }
    }

    fn from_proto(sent: sent::ChangeInSync) -> Decoded<ChangeInSync> {
        let handover = |id| Handover { successor: BrokerId(id), log_end: Offset(sent.log_end) };
        Ok(ChangeInSync {
            handover: sent.successor.map(handover),
            partition: Codec::from_proto(sent.partition)?,
            leader: BrokerId(sent.leader),
            leader_epoch: LeaderEpoch(sent.leader_epoch),
            partition_epoch: sent.partition_epoch,
            in_sync: Codec::from_proto(sent.in_sync)?,
        })
    }
}

impl Codec<sent::Reassign> for Reassign {
    fn to_proto(&self) -> sent::Reassign {
        sent::Reassign {
            partition: self.partition.to_proto(),
            is_given_up: self.replicas.is_none(),
            replicas: self.replicas.as_ref().map_or_else(Vec::new, Codec::to_proto),
        }
    }

    fn from_proto(sent: sent::Reassign) -> Decoded<Reassign> {
        let replicas = if sent.is_given_up { None } else { Some(Codec::from_proto(sent.replicas)?) };
        Ok(Reassign { partition: Codec::from_proto(sent.partition)?, replicas })
    }
}

impl Codec<sent::Replicas> for Vec<BrokerId> {
    fn to_proto(&self) -> sent::Replicas {
        sent::Replicas { brokers: self.to_proto() }
    }

    fn from_proto(sent: sent::Replicas) -> Decoded<Self> {
        Codec::from_proto(sent.brokers)
    }
}

impl Codec<BrokerEpoch> for (BrokerId, u64) {
    fn to_proto(&self) -> BrokerEpoch {
        let (broker, epoch) = *self;
        BrokerEpoch { broker_id: broker.0, broker_epoch: epoch }
    }

    fn from_proto(sent: BrokerEpoch) -> Decoded<Self> {
        Ok((BrokerId(sent.broker_id), sent.broker_epoch))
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
                state: Some(state.to_proto()),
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
            Response::TopicDeleted { id } => SentResponse::TopicDeleted(id.to_proto()),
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
                let state = Partition::from_proto(sent.state.ok_or(DecodeError::Field("partition"))?)?;
                let id = TopicPartition { topic: Codec::from_proto(sent.topic_id)?, partition: state.index };
                Response::Partition { id, state: Arc::new(state) }
            }
            SentResponse::Elected(partitions) => Response::Elected { partitions },
            SentResponse::ProducerIds(sent) => Response::ProducerIds { first: sent.first, count: sent.count },
            SentResponse::TokenRedeemed(broker) => Response::TokenRedeemed { broker: BrokerId(broker) },
            SentResponse::Topic(topic) => Response::Topic(Arc::new(Topic::from_stored(topic)?)),
            SentResponse::TopicDeleted(id) => Response::TopicDeleted { id: Codec::from_proto(id)? },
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
            Refusal::OtherRegistration { broker, epoch } => Some((broker, epoch).to_proto()),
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
        if let Some(BrokerEpoch { broker_id, broker_epoch: epoch }) = sent.registered {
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
