//! The stored and sent forms of mirrors.

use std::sync::Arc;

use quire_protocol::rpc::controller::{self as sent, mirror_request::Body as SentBody};
use quire_protocol::rpc::metadata::{self as stored, mirror_changed::Change, mirror_event::Event};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, TopicPartition};

use super::{
    Gap, Halt, HaltKind, MirrorChange, MirrorEvent, MirrorReport, MirrorRequest, MirrorState,
    PartitionMirror, SourceTracking, StartMirror, TopicMirror,
};
use crate::controller::CreateTopic;
use crate::controller::records::{DecodeError, decode_topic_id};

type Result<T> = std::result::Result<T, DecodeError>;

impl TopicMirror {
    pub(in crate::controller) fn to_stored(&self) -> stored::TopicMirror {
        let state = match self.state {
            MirrorState::Copying => stored::MirrorState::Copying,
            MirrorState::Promoting => stored::MirrorState::Promoting,
            MirrorState::Writable => stored::MirrorState::Writable,
        };
        stored::TopicMirror {
            source: self.source.to_string(),
            cluster_id: self.cluster_id.to_string(),
            topic_id: self.topic_id.map(|id| id.0.to_vec()),
            state: state.into(),
            is_forced: self.is_forced,
            started_at: self.started_at.0,
            partitions: self.partitions.iter().map(|(index, it)| (index.0, it.to_stored())).collect(),
            tracking: self.tracking.as_deref().map(SourceTracking::to_stored),
        }
    }

    pub(in crate::controller) fn from_stored(stored: stored::TopicMirror) -> Result<TopicMirror> {
        let state = match stored.state.try_into().map_err(|_| DecodeError::Field("mirror state"))? {
            stored::MirrorState::Copying => MirrorState::Copying,
            stored::MirrorState::Promoting => MirrorState::Promoting,
            stored::MirrorState::Writable => MirrorState::Writable,
        };
        let partition =
            |(index, it)| Ok((PartitionIndex(index), Arc::new(PartitionMirror::from_stored(it)?)));
        Ok(TopicMirror {
            source: stored.source.into(),
            cluster_id: stored.cluster_id.into(),
            topic_id: stored.topic_id.as_deref().map(decode_topic_id).transpose()?,
            state,
            is_forced: stored.is_forced,
            started_at: Timestamp(stored.started_at),
            partitions: stored.partitions.into_iter().map(partition).collect::<Result<_>>()?,
            tracking: stored.tracking.map(SourceTracking::from_stored),
        })
    }
}

impl SourceTracking {
    fn to_stored(&self) -> stored::SourceTracking {
        stored::SourceTracking { prefix: self.prefix.clone(), settings: self.settings.clone() }
    }

    fn from_stored(stored: stored::SourceTracking) -> Arc<SourceTracking> {
        Arc::new(SourceTracking { prefix: stored.prefix, settings: stored.settings })
    }
}

impl PartitionMirror {
    fn to_stored(&self) -> stored::PartitionMirror {
        let others = [
            self.halt.clone().map(MirrorEvent::Halted),
            self.caught_up_at.map(MirrorEvent::CaughtUp),
            self.source_end.map(MirrorEvent::SourceEnd),
            (!self.aborted.is_empty()).then(|| MirrorEvent::Aborting(self.aborted.clone())),
            self.promotion_offset.map(MirrorEvent::Promoted),
        ];
        let events = self.gaps.iter().cloned().map(MirrorEvent::Gap).chain(others.into_iter().flatten());
        stored::PartitionMirror {
            events: events.map(|event| encode_event((PartitionIndex::default(), event))).collect(),
            accepted_at: self.accepted_at.map(|offset| offset.0),
        }
    }

    fn from_stored(stored: stored::PartitionMirror) -> Result<PartitionMirror> {
        let mut partition =
            PartitionMirror { accepted_at: stored.accepted_at.map(Offset), ..PartitionMirror::default() };
        for event in stored.events {
            match decode_event(event)?.1 {
                MirrorEvent::Gap(gap) => partition.gaps.push(gap),
                event => partition.store(event),
            }
        }
        Ok(partition)
    }
}

impl MirrorChange {
    pub(in crate::controller) fn into_stored(self, id: TopicId) -> stored::MirrorChanged {
        let change = match self {
            MirrorChange::Started(mirror) => Change::Started(mirror.to_stored()),
            MirrorChange::Resumed(indexes) => Change::Resumed(stored::MirrorResumed {
                partitions: indexes.iter().map(|index| index.0).collect(),
            }),
            MirrorChange::Reported(events) => Change::Reported(stored::MirrorEvents {
                events: events.into_iter().map(encode_event).collect(),
            }),
            MirrorChange::Promoting { is_forced } => Change::Promoting(is_forced),
            MirrorChange::Writable => Change::Writable(true),
            MirrorChange::Tracked(tracking) => Change::Tracked(tracking.to_stored()),
        };
        stored::MirrorChanged { topic_id: id.0.to_vec(), change: Some(change) }
    }

    pub(in crate::controller) fn from_stored(stored: Option<Change>) -> Result<MirrorChange> {
        Ok(match stored.ok_or(DecodeError::Unknown)? {
            Change::Started(mirror) => MirrorChange::Started(TopicMirror::from_stored(mirror)?),
            Change::Resumed(it) => {
                MirrorChange::Resumed(it.partitions.into_iter().map(PartitionIndex).collect())
            }
            Change::Reported(it) => {
                MirrorChange::Reported(it.events.into_iter().map(decode_event).collect::<Result<_>>()?)
            }
            Change::Promoting(is_forced) => MirrorChange::Promoting { is_forced },
            Change::Writable(_) => MirrorChange::Writable,
            Change::Tracked(tracking) => MirrorChange::Tracked(SourceTracking::from_stored(tracking)),
        })
    }
}

impl MirrorRequest {
    pub(in crate::controller) fn into_wire(self) -> sent::MirrorRequest {
        let body = match self {
            MirrorRequest::Start(start) => SentBody::Start(sent::StartMirror {
                topic: Some(start.topic.into_wire()),
                source: start.source.to_string(),
                cluster_id: start.cluster_id.to_string(),
                topic_id: start.topic_id.map(|id| id.0.to_vec()),
                accepts_gaps: start.accepts_gaps,
                is_tracked: start.is_tracked,
                prefix: start.prefix,
            }),
            MirrorRequest::FollowSettings { id, settings } => {
                SentBody::FollowSettings(sent::FollowMirrorSettings { topic_id: id.0.to_vec(), settings })
            }
            MirrorRequest::AddPartitions { id, partitions } => {
                SentBody::AddPartitions(sent::AddMirrorPartitions { topic_id: id.0.to_vec(), partitions })
            }
            MirrorRequest::Promote { topics, is_forced } => {
                let topics = topics.iter().map(|(id, ends)| sent::PromotedTopic {
                    topic_id: id.0.to_vec(),
                    source_ends: ends.iter().map(|(index, end)| (index.0, end.0)).collect(),
                });
                SentBody::Promote(sent::PromoteMirrors { topics: topics.collect(), is_forced })
            }
        };
        sent::MirrorRequest { body: Some(body) }
    }

    pub(in crate::controller) fn from_wire(sent: sent::MirrorRequest) -> Result<MirrorRequest> {
        Ok(match sent.body.ok_or(DecodeError::Unknown)? {
            SentBody::Start(start) => MirrorRequest::Start(StartMirror {
                topic: CreateTopic::from_wire(start.topic.ok_or(DecodeError::Field("topic"))?),
                source: start.source.into(),
                cluster_id: start.cluster_id.into(),
                topic_id: start.topic_id.as_deref().map(decode_topic_id).transpose()?,
                accepts_gaps: start.accepts_gaps,
                is_tracked: start.is_tracked,
                prefix: start.prefix,
            }),
            SentBody::FollowSettings(it) => {
                MirrorRequest::FollowSettings { id: decode_topic_id(&it.topic_id)?, settings: it.settings }
            }
            SentBody::AddPartitions(it) => {
                MirrorRequest::AddPartitions { id: decode_topic_id(&it.topic_id)?, partitions: it.partitions }
            }
            SentBody::Promote(sent::PromoteMirrors { topics, is_forced }) => {
                let topics = topics.into_iter().map(|it| {
                    let ends =
                        it.source_ends.into_iter().map(|(index, end)| (PartitionIndex(index), Offset(end)));
                    Ok((decode_topic_id(&it.topic_id)?, ends.collect()))
                });
                MirrorRequest::Promote { topics: topics.collect::<Result<_>>()?, is_forced }
            }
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

fn encode_event((index, event): (PartitionIndex, MirrorEvent)) -> stored::MirrorEvent {
    let event = match event {
        MirrorEvent::Halted(Halt { kind, offset, message }) => {
            Event::Halted(stored::MirrorHalt { kind: kind as u32, offset: offset.0, message })
        }
        MirrorEvent::Gap(Gap { kind, offsets }) => {
            Event::Gap(stored::MirrorGap { kind: kind as u32, from: offsets.start.0, to: offsets.end.0 })
        }
        MirrorEvent::CaughtUp(at) => Event::CaughtUp(at.0),
        MirrorEvent::SourceEnd(end) => Event::SourceEnd(end.0),
        MirrorEvent::Aborting(open) => {
            let (producer_ids, first_offsets) = open.iter().map(|(id, first)| (id.0, first.0)).unzip();
            Event::Aborting(stored::MirrorAborting { producer_ids, first_offsets })
        }
        MirrorEvent::Promoted(offset) => Event::Promoted(offset.0),
    };
    stored::MirrorEvent { partition: index.0, event: Some(event) }
}

fn decode_event(stored: stored::MirrorEvent) -> Result<(PartitionIndex, MirrorEvent)> {
    let kind = |number| {
        HaltKind::ALL
            .into_iter()
            .find(|kind| *kind as u32 == number)
            .ok_or(DecodeError::Field("kind of halt"))
    };
    let event = match stored.event.ok_or(DecodeError::Unknown)? {
        Event::Halted(it) => {
            MirrorEvent::Halted(Halt { kind: kind(it.kind)?, offset: Offset(it.offset), message: it.message })
        }
        Event::Gap(it) => {
            MirrorEvent::Gap(Gap { kind: kind(it.kind)?, offsets: Offset(it.from)..Offset(it.to) })
        }
        Event::CaughtUp(at) => MirrorEvent::CaughtUp(Timestamp(at)),
        Event::SourceEnd(end) => MirrorEvent::SourceEnd(Offset(end)),
        Event::Aborting(it) => {
            let open = it.producer_ids.into_iter().zip(it.first_offsets);
            MirrorEvent::Aborting(open.map(|(id, first)| (ProducerId(id), Offset(first))).collect())
        }
        Event::Promoted(offset) => MirrorEvent::Promoted(Offset(offset)),
    };
    Ok((PartitionIndex(stored.partition), event))
}
