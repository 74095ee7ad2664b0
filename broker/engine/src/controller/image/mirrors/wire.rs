//! The stored form of mirrors.

use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::mirror_changed::Change;
use quire_protocol::rpc::metadata::mirror_event::Event;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId};

use super::{
    Gap, Halt, HaltKind, MirrorChange, MirrorEvent, MirrorPoint, MirrorState, PartitionMirror, PointEnd,
    SourceTracking, TopicMirror, Truncation,
};
use crate::controller::image::records::{DecodeError, decode_topic_id};
use crate::group::request::SourceOffset;

type Result<T> = std::result::Result<T, DecodeError>;

impl TopicMirror {
    pub(crate) fn to_stored(&self) -> stored::TopicMirror {
        let state = match self.state {
            MirrorState::Returning => stored::MirrorState::Returning,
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
            partitions: self.partitions.iter().map(|(index, it)| (index.0, it.to_stored())).collect_map(),
            tracking: self.tracking.as_deref().map(SourceTracking::to_stored),
            point: self.point.as_deref().map(MirrorPoint::to_stored),
            has_returned: self.has_returned,
        }
    }

    pub(crate) fn from_stored(stored: stored::TopicMirror) -> Result<TopicMirror> {
        let state = match stored.state.try_into().map_err(|_| DecodeError::Field("mirror state"))? {
            stored::MirrorState::Returning => MirrorState::Returning,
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
            point: stored.point.map(MirrorPoint::from_stored).transpose()?,
            has_returned: stored.has_returned,
        })
    }
}

impl SourceTracking {
    fn to_stored(&self) -> stored::SourceTracking {
        stored::SourceTracking {
            prefix: self.prefix.clone(),
            settings: self.settings.clone(),
            inherited: self.inherited.iter().cloned().collect(),
        }
    }

    fn from_stored(stored: stored::SourceTracking) -> Arc<SourceTracking> {
        Arc::new(SourceTracking {
            prefix: stored.prefix,
            settings: stored.settings,
            inherited: stored.inherited.into_iter().collect_set(),
        })
    }
}

impl MirrorPoint {
    pub(crate) fn to_stored(&self) -> stored::MirrorPoint {
        let groups = self.groups.iter().map(|(group, offsets)| stored::MirrorPointGroup {
            group: group.to_string(),
            partitions: offsets.keys().map(|index| index.0).collect(),
            offsets: offsets.values().map(|it| it.offset.0).collect(),
            metadata: offsets.values().map(|it| it.metadata.to_string()).collect(),
        });
        stored::MirrorPoint {
            serial: self.serial,
            time: self.time.map(|time| time.0),
            set: self.set.0.to_vec(),
            has_transactions: self.has_transactions,
            ends: self.ends.iter().map(|it| it.end.0).collect(),
            unstable: self.ends.iter().map(|it| it.end.since(it.stable_end)).collect(),
            groups: groups.collect(),
        }
    }

    pub(crate) fn from_stored(stored: stored::MirrorPoint) -> Result<Arc<MirrorPoint>> {
        let ends = stored.ends.into_iter().zip(stored.unstable);
        let ends = ends.map(|(end, unstable)| PointEnd {
            end: Offset(end),
            stable_end: Offset(end.saturating_sub(unstable)),
        });
        let groups = stored.groups.into_iter().map(|it| {
            let offsets = it.offsets.into_iter().zip(it.metadata);
            let offsets = offsets
                .map(|(offset, metadata)| SourceOffset { offset: Offset(offset), metadata: metadata.into() });
            (it.group.into(), it.partitions.into_iter().map(PartitionIndex).zip(offsets).collect_map())
        });
        Ok(Arc::new(MirrorPoint {
            serial: stored.serial,
            time: stored.time.map(Timestamp),
            set: decode_topic_id(&stored.set)?,
            has_transactions: stored.has_transactions,
            ends: ends.collect(),
            groups: groups.collect_map(),
        }))
    }
}

impl PartitionMirror {
    fn to_stored(&self) -> stored::PartitionMirror {
        let others = [
            self.halt.clone().map(MirrorEvent::Halted),
            self.caught_up_at.map(MirrorEvent::CaughtUp),
            self.source_end.map(MirrorEvent::SourceEnd),
            (!self.aborted.is_empty()).then(|| MirrorEvent::Aborting(self.aborted.clone())),
            self.truncation.clone().map(MirrorEvent::Truncated),
            self.promotion_offset.map(MirrorEvent::Promoted),
        ];
        let earlier = self.earlier_truncations.iter().cloned().map(MirrorEvent::Truncated);
        let events = self
            .gaps
            .iter()
            .cloned()
            .map(MirrorEvent::Gap)
            .chain(earlier)
            .chain(others.into_iter().flatten());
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
    pub(crate) fn into_stored(self, id: TopicId) -> stored::MirrorChanged {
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
            MirrorChange::Point(Some(point)) => Change::Point(point.to_stored()),
            MirrorChange::Point(None) => Change::PointRemoved(true),
            MirrorChange::Returned(at) => Change::Returned(stored::MirrorReturned { at: at.0 }),
        };
        stored::MirrorChanged { topic_id: id.0.to_vec(), change: Some(change) }
    }

    pub(crate) fn from_stored(stored: Option<Change>) -> Result<MirrorChange> {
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
            Change::Point(point) => MirrorChange::Point(Some(MirrorPoint::from_stored(point)?)),
            Change::PointRemoved(_) => MirrorChange::Point(None),
            Change::Returned(it) => MirrorChange::Returned(Timestamp(it.at)),
        })
    }
}

pub(crate) fn encode_event((index, event): (PartitionIndex, MirrorEvent)) -> stored::MirrorEvent {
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
        MirrorEvent::Truncated(Truncation { leader_epoch, offsets, is_by_promotion }) => {
            Event::Truncated(stored::MirrorTruncation {
                leader_epoch: leader_epoch.0,
                from: offsets.start.0,
                to: offsets.end.0,
                is_by_promotion,
            })
        }
        MirrorEvent::Promoted(offset) => Event::Promoted(offset.0),
    };
    stored::MirrorEvent { partition: index.0, event: Some(event) }
}

pub(crate) fn decode_event(stored: stored::MirrorEvent) -> Result<(PartitionIndex, MirrorEvent)> {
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
        Event::Truncated(it) => MirrorEvent::Truncated(Truncation {
            leader_epoch: LeaderEpoch(it.leader_epoch),
            offsets: Offset(it.from)..Offset(it.to),
            is_by_promotion: it.is_by_promotion,
        }),
        Event::Promoted(offset) => MirrorEvent::Promoted(Offset(offset)),
    };
    Ok((PartitionIndex(stored.partition), event))
}
