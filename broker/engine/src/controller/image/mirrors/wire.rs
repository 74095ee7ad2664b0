//! The stored form of mirrors.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::mirror_changed::Change;
use quire_protocol::rpc::metadata::mirror_event::Event;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp};

use super::{
    Gap, Halt, HaltKind, MirrorChange, MirrorEvent, MirrorPoint, MirrorState, PartitionMirror, PointEnd,
    SourceTracking, TopicMirror, Truncation,
};
use crate::controller::image::codec::{Codec, Decoded, message_codec, oneof_codec};
use crate::controller::image::records::DecodeError;
use crate::group::request::SourceOffset;
use crate::shared_map::SharedMap;

oneof_codec! {
    MirrorChange <=> Change {
        Started(mirror) <=> Started(mirror),
        Resumed(partitions) <=> Resumed(stored::MirrorResumed { partitions }),
        Reported(events) <=> Reported(stored::MirrorEvents { events }),
        Promoting { is_forced } <=> Promoting(is_forced),
        Tracked(tracking) <=> Tracked(tracking),
        Returned(at) <=> Returned(stored::MirrorReturned { at }),
    }
    encode {
        MirrorChange::Writable => Change::Writable(true),
        MirrorChange::Point(Some(point)) => Change::Point(point.to_proto()),
        MirrorChange::Point(None) => Change::PointRemoved(true),
    }
    decode {
        Change::Writable(_) => MirrorChange::Writable,
        Change::Point(point) => MirrorChange::Point(Some(Codec::from_proto(point)?)),
        Change::PointRemoved(_) => MirrorChange::Point(None),
    }
}

oneof_codec! {
    MirrorEvent <=> Event {
        Halted(halt) <=> Halted(halt),
        CaughtUp(at) <=> CaughtUp(at),
        SourceEnd(end) <=> SourceEnd(end),
        Promoted(offset) <=> Promoted(offset),
    }
    encode {
        MirrorEvent::Gap(Gap { kind, offsets }) => {
            Event::Gap(stored::MirrorGap { kind: kind.to_proto(), from: offsets.start.0, to: offsets.end.0 })
        }
        MirrorEvent::Aborting(open) => {
            let (producer_ids, first_offsets) = open.iter().map(|(id, first)| (id.0, first.0)).unzip();
            Event::Aborting(stored::MirrorAborting { producer_ids, first_offsets })
        }
        MirrorEvent::Truncated(truncation) => Event::Truncated(stored::MirrorTruncation {
            leader_epoch: truncation.leader_epoch.0,
            from: truncation.offsets.start.0,
            to: truncation.offsets.end.0,
            is_by_promotion: truncation.is_by_promotion,
        }),
    }
    decode {
        Event::Gap(it) => {
            MirrorEvent::Gap(Gap { kind: Codec::from_proto(it.kind)?, offsets: Offset(it.from)..Offset(it.to) })
        }
        Event::Aborting(it) => {
            let open = it.producer_ids.into_iter().zip(it.first_offsets);
            MirrorEvent::Aborting(open.map(|(id, first)| (ProducerId(id), Offset(first))).collect())
        }
        Event::Truncated(it) => MirrorEvent::Truncated(Truncation {
            leader_epoch: LeaderEpoch(it.leader_epoch),
            offsets: Offset(it.from)..Offset(it.to),
            is_by_promotion: it.is_by_promotion,
        }),
    }
}

message_codec! {
    TopicMirror { state, source, cluster_id, topic_id, is_forced, started_at, partitions, tracking, point, has_returned }
        <=> stored::TopicMirror {
            state, source, cluster_id, topic_id, is_forced, started_at, partitions, tracking, point, has_returned,
        },
    SourceTracking { prefix, settings, inherited } <=> stored::SourceTracking { prefix, settings, inherited },
    Halt { kind, offset, message } <=> stored::MirrorHalt { kind, offset, message },
}

impl Codec<stored::MirrorEvent> for (PartitionIndex, MirrorEvent) {
    fn to_proto(&self) -> stored::MirrorEvent {
        let (index, event) = self;
        stored::MirrorEvent { partition: index.0, event: event.to_proto() }
    }

    fn from_proto(stored: stored::MirrorEvent) -> Decoded<Self> {
        Ok((PartitionIndex(stored.partition), Codec::from_proto(stored.event)?))
    }
}

impl Codec<u32> for HaltKind {
    fn to_proto(&self) -> u32 {
        *self as u32
    }

    fn from_proto(number: u32) -> Decoded<HaltKind> {
        HaltKind::ALL
            .into_iter()
            .find(|kind| *kind as u32 == number)
            .ok_or(DecodeError::Field("kind of halt"))
    }
}

impl Codec<i32> for MirrorState {
    fn to_proto(&self) -> i32 {
        i32::from(match self {
            MirrorState::Returning => stored::MirrorState::Returning,
            MirrorState::Copying => stored::MirrorState::Copying,
            MirrorState::Promoting => stored::MirrorState::Promoting,
            MirrorState::Writable => stored::MirrorState::Writable,
        })
    }

    fn from_proto(number: i32) -> Decoded<MirrorState> {
        Ok(match number.try_into().map_err(|_| DecodeError::Field("mirror state"))? {
            stored::MirrorState::Returning => MirrorState::Returning,
            stored::MirrorState::Copying => MirrorState::Copying,
            stored::MirrorState::Promoting => MirrorState::Promoting,
            stored::MirrorState::Writable => MirrorState::Writable,
        })
    }
}

impl Codec<BTreeMap<u32, stored::PartitionMirror>> for SharedMap<PartitionIndex, Arc<PartitionMirror>> {
    fn to_proto(&self) -> BTreeMap<u32, stored::PartitionMirror> {
        self.iter().map(|(index, partition)| (index.0, partition.to_proto())).collect_map()
    }

    fn from_proto(stored: BTreeMap<u32, stored::PartitionMirror>) -> Decoded<Self> {
        let mut partitions = Self::default();
        for (index, partition) in stored {
            partitions.insert(PartitionIndex(index), Codec::from_proto(partition)?);
        }
        Ok(partitions)
    }
}

impl Codec<stored::PartitionMirror> for PartitionMirror {
    fn to_proto(&self) -> stored::PartitionMirror {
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
            events: events
                .map(|event| stored::MirrorEvent { partition: 0, event: event.to_proto() })
                .collect(),
            accepted_at: self.accepted_at.to_proto(),
        }
    }

    fn from_proto(stored: stored::PartitionMirror) -> Decoded<PartitionMirror> {
        let mut partition =
            PartitionMirror { accepted_at: stored.accepted_at.map(Offset), ..PartitionMirror::default() };
        for event in stored.events {
            match MirrorEvent::from_proto(event.event)? {
                MirrorEvent::Gap(gap) => partition.gaps.push(gap),
                event => partition.store(event),
            }
        }
        Ok(partition)
    }
}

impl Codec<stored::MirrorPoint> for MirrorPoint {
    fn to_proto(&self) -> stored::MirrorPoint {
        let groups = self.groups.iter().map(|(group, offsets)| stored::MirrorPointGroup {
            group: group.to_string(),
            partitions: offsets.keys().map(|index| index.0).collect(),
            offsets: offsets.values().map(|it| it.offset.0).collect(),
            metadata: offsets.values().map(|it| it.metadata.to_string()).collect(),
        });
        stored::MirrorPoint {
            serial: self.serial,
            time: self.time.to_proto(),
            set: self.set.to_proto(),
            has_transactions: self.has_transactions,
            ends: self.ends.iter().map(|it| it.end.0).collect(),
            unstable: self.ends.iter().map(|it| it.end.since(it.stable_end)).collect(),
            groups: groups.collect(),
        }
    }

    fn from_proto(stored: stored::MirrorPoint) -> Decoded<MirrorPoint> {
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
        Ok(MirrorPoint {
            serial: stored.serial,
            time: stored.time.map(Timestamp),
            set: Codec::from_proto(stored.set)?,
            has_transactions: stored.has_transactions,
            ends: ends.collect(),
            groups: groups.collect_map(),
        })
    }
}
