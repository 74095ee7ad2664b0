//! The encoding of requests and reports about mirrors.

use std::time::Duration;

use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::controller::mirror_request::Body as SentBody;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use super::{MirrorReport, MirrorRequest, StartMirror};
use crate::controller::CreateTopic;
use crate::controller::archive::HeadProposal;
use crate::controller::image::mirrors::wire::{decode_event, encode_event};
use crate::controller::image::mirrors::{CopyNote, MirrorPoint, Selection};
use crate::controller::image::records::{DecodeError, decode_topic_id};
use crate::controller::image::soft_deletion::TopicSize;

type Result<T> = std::result::Result<T, DecodeError>;

impl MirrorRequest {
    pub(in crate::controller) fn into_wire(self) -> sent::MirrorRequest {
        let body = match self {
            MirrorRequest::Start(start) => SentBody::Start(start.into_wire()),
            MirrorRequest::BeginReturn(start) => SentBody::BeginReturn(start.into_wire()),
            MirrorRequest::FinishReturn { start, dropped, heads } => {
                let heads = heads.iter().map(HeadProposal::to_wire).collect();
                let (from, to) = dropped.iter().map(|it| (it.start.0, it.end.0)).unzip();
                SentBody::FinishReturn(sent::FinishReturn { start: Some(start.into_wire()), from, to, heads })
            }
            MirrorRequest::Follow(selection) => SentBody::Follow(selection.to_stored()),
            MirrorRequest::Unfollow { source, prefix } => {
                SentBody::Unfollow(sent::Unfollow { source, prefix })
            }
            MirrorRequest::FollowCreation(start) => SentBody::FollowCreation(start.into_wire()),
            MirrorRequest::FollowDeletion { id, keep_for, size } => {
                SentBody::FollowDeletion(sent::FollowDeletion {
                    topic_id: id.0.to_vec(),
                    keep_ms: keep_for.as_millis() as u64,
                    size: size.map(TopicSize::to_stored),
                })
            }
            MirrorRequest::FollowUndeletion(id) => SentBody::FollowUndeletion(id.0.to_vec()),
            MirrorRequest::NoteCopies(note) => SentBody::NoteCopies(note.into_stored()),
            MirrorRequest::CopyGroupSettings { group, settings, principal, automatic } => {
                let automatic = automatic.into_iter().collect();
                SentBody::CopyGroupSettings(sent::CopyGroupSettings { group, settings, principal, automatic })
            }
            MirrorRequest::StorePoints(points) => {
                let topics = points.iter().map(|(id, point)| sent::TopicPoint {
                    topic_id: id.0.to_vec(),
                    point: point.as_deref().map(MirrorPoint::to_stored),
                });
                SentBody::StorePoints(sent::StoreMirrorPoints { topics: topics.collect() })
            }
            MirrorRequest::OffsetsSet(ids) => SentBody::OffsetsSet(sent::MirrorTopics {
                topic_ids: ids.iter().map(|id| id.0.to_vec()).collect(),
            }),
            MirrorRequest::FollowSettings { id, settings, inherited } => {
                SentBody::FollowSettings(sent::FollowMirrorSettings {
                    topic_id: id.0.to_vec(),
                    settings,
                    inherited: inherited.into_iter().collect(),
                })
            }
            MirrorRequest::AddPartitions { id, partitions } => {
                SentBody::AddPartitions(sent::AddMirrorPartitions { topic_id: id.0.to_vec(), partitions })
            }
            MirrorRequest::Promote { topics, is_forced, keeps_all } => {
                let topics = topics.iter().map(|(id, ends)| sent::PromotedTopic {
                    topic_id: id.0.to_vec(),
                    source_ends: ends.iter().map(|(index, end)| (index.0, end.0)).collect_map(),
                });
                SentBody::Promote(sent::PromoteMirrors { topics: topics.collect(), is_forced, keeps_all })
            }
        };
        sent::MirrorRequest { body: Some(body) }
    }

    pub(in crate::controller) fn from_wire(sent: sent::MirrorRequest) -> Result<MirrorRequest> {
        Ok(match sent.body.ok_or(DecodeError::Unknown)? {
            SentBody::Start(start) => MirrorRequest::Start(StartMirror::from_wire(start)?),
            SentBody::BeginReturn(start) => MirrorRequest::BeginReturn(StartMirror::from_wire(start)?),
            SentBody::FinishReturn(it) => MirrorRequest::FinishReturn {
                start: StartMirror::from_wire(it.start.ok_or(DecodeError::Field("start"))?)?,
                dropped: it.from.into_iter().zip(it.to).map(|(from, to)| Offset(from)..Offset(to)).collect(),
                heads: it.heads.into_iter().map(HeadProposal::from_wire).collect::<Result<_>>()?,
            },
            SentBody::Follow(selection) => MirrorRequest::Follow(Selection::from_stored(selection)),
            SentBody::Unfollow(sent::Unfollow { source, prefix }) => {
                MirrorRequest::Unfollow { source, prefix }
            }
            SentBody::FollowCreation(start) => MirrorRequest::FollowCreation(StartMirror::from_wire(start)?),
            SentBody::FollowDeletion(it) => MirrorRequest::FollowDeletion {
                id: decode_topic_id(&it.topic_id)?,
                keep_for: Duration::from_millis(it.keep_ms),
                size: it.size.map(TopicSize::from_stored),
            },
            SentBody::FollowUndeletion(id) => MirrorRequest::FollowUndeletion(decode_topic_id(&id)?),
            SentBody::NoteCopies(note) => MirrorRequest::NoteCopies(CopyNote::from_stored(note)?),
            SentBody::CopyGroupSettings(sent::CopyGroupSettings {
                group,
                settings,
                principal,
                automatic,
            }) => {
                let automatic = automatic.into_iter().collect_set();
                MirrorRequest::CopyGroupSettings { group, settings, principal, automatic }
            }
            SentBody::StorePoints(it) => {
                let points = it.topics.into_iter().map(|it| {
                    Ok((decode_topic_id(&it.topic_id)?, it.point.map(MirrorPoint::from_stored).transpose()?))
                });
                MirrorRequest::StorePoints(points.collect::<Result<_>>()?)
            }
            SentBody::OffsetsSet(it) => MirrorRequest::OffsetsSet(
                it.topic_ids.iter().map(|id| decode_topic_id(id)).collect::<Result<_>>()?,
            ),
            SentBody::FollowSettings(it) => MirrorRequest::FollowSettings {
                id: decode_topic_id(&it.topic_id)?,
                settings: it.settings,
                inherited: it.inherited.into_iter().collect_set(),
            },
            SentBody::AddPartitions(it) => {
                MirrorRequest::AddPartitions { id: decode_topic_id(&it.topic_id)?, partitions: it.partitions }
            }
            SentBody::Promote(sent::PromoteMirrors { topics, is_forced, keeps_all }) => {
                let topics = topics.into_iter().map(|it| {
                    let ends =
                        it.source_ends.into_iter().map(|(index, end)| (PartitionIndex(index), Offset(end)));
                    Ok((decode_topic_id(&it.topic_id)?, ends.collect()))
                });
                MirrorRequest::Promote { topics: topics.collect::<Result<_>>()?, is_forced, keeps_all }
            }
        })
    }
}

impl StartMirror {
    fn into_wire(self) -> sent::StartMirror {
        sent::StartMirror {
            topic: Some(self.topic.into_wire()),
            source: self.source.to_string(),
            cluster_id: self.cluster_id.to_string(),
            topic_id: self.topic_id.map(|id| id.0.to_vec()),
            accepts_gaps: self.accepts_gaps,
            prefix: self.prefix,
            inherited: self.inherited.into_iter().collect(),
        }
    }

    fn from_wire(sent: sent::StartMirror) -> Result<StartMirror> {
        Ok(StartMirror {
            topic: CreateTopic::from_wire(sent.topic.ok_or(DecodeError::Field("topic"))?),
            source: sent.source.into(),
            cluster_id: sent.cluster_id.into(),
            topic_id: sent.topic_id.as_deref().map(decode_topic_id).transpose()?,
            accepts_gaps: sent.accepts_gaps,
            prefix: sent.prefix,
            inherited: sent.inherited.into_iter().collect_set(),
        })
    }
}

impl MirrorReport {
    pub(in crate::controller) fn into_wire(self) -> sent::MirrorReport {
        sent::MirrorReport {
            topic_id: self.partition.topic.0.to_vec(),
            leader_epoch: self.leader_epoch.0,
            event: Some(encode_event((self.partition.partition, self.event.bounded()))),
        }
    }

    pub(in crate::controller) fn from_wire(sent: sent::MirrorReport) -> Result<MirrorReport> {
        let (partition, event) = decode_event(sent.event.ok_or(DecodeError::Field("event"))?)?;
        let partition = TopicPartition { topic: decode_topic_id(&sent.topic_id)?, partition };
        Ok(MirrorReport { partition, leader_epoch: LeaderEpoch(sent.leader_epoch), event })
    }
}
