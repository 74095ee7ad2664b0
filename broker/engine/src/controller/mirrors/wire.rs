//! The encoding of requests and reports about mirrors.

use std::sync::Arc;

use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::controller::mirror_request::Body;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};

use super::{MirrorReport, MirrorRequest, StartMirror};
use crate::controller::image::codec::{Codec, Decoded, message_codec, oneof_codec};
use crate::controller::image::mirrors::MirrorPoint;
use crate::controller::image::records::DecodeError;

oneof_codec! {
    MirrorRequest <=> Body {
        Start(start) <=> Start(start),
        AddPartitions { id, partitions } <=> AddPartitions(sent::AddMirrorPartitions { topic_id: id, partitions }),
        FollowSettings { id, settings, inherited }
            <=> FollowSettings(sent::FollowMirrorSettings { topic_id: id, settings, inherited }),
        Promote { topics, is_forced, keeps_all } <=> Promote(sent::PromoteMirrors { topics, is_forced, keeps_all }),
        StorePoints(topics) <=> StorePoints(sent::StoreMirrorPoints { topics }),
        OffsetsSet(topic_ids) <=> OffsetsSet(sent::MirrorTopics { topic_ids }),
        BeginReturn(start) <=> BeginReturn(start),
        Follow(selection) <=> Follow(selection),
        Unfollow { source, prefix } <=> Unfollow(sent::Unfollow { source, prefix }),
        FollowCreation(start) <=> FollowCreation(start),
        FollowDeletion { id, keep_for, size }
            <=> FollowDeletion(sent::FollowDeletion { topic_id: id, keep_ms: keep_for, size }),
        FollowUndeletion(id) <=> FollowUndeletion(id),
        NoteCopies(note) <=> NoteCopies(note),
        CopyGroupSettings { group, settings, principal, automatic }
            <=> CopyGroupSettings(sent::CopyGroupSettings { group, settings, principal, automatic }),
    }
    encode {
        MirrorRequest::FinishReturn { start, dropped, heads } => {
            let (from, to) = dropped.iter().map(|it| (it.start.0, it.end.0)).unzip();
            Body::FinishReturn(sent::FinishReturn { start: Some(start.to_proto()), from, to, heads: heads.to_proto() })
        }
    }
    decode {
        Body::FinishReturn(it) => MirrorRequest::FinishReturn {
            start: Codec::from_proto(it.start.ok_or(DecodeError::Field("start"))?)?,
            dropped: it.from.into_iter().zip(it.to).map(|(from, to)| Offset(from)..Offset(to)).collect(),
            heads: Codec::from_proto(it.heads)?,
        },
    }
}

message_codec! {
    StartMirror { topic, source, cluster_id, topic_id, accepts_gaps, prefix, inherited }
        <=> sent::StartMirror { topic, source, cluster_id, topic_id, accepts_gaps, prefix, inherited },
}

impl Codec<sent::PromotedTopic> for (TopicId, Vec<(PartitionIndex, Offset)>) {
    fn to_proto(&self) -> sent::PromotedTopic {
        let source_ends = self.1.iter().map(|(index, end)| (index.0, end.0)).collect_map();
        sent::PromotedTopic { topic_id: self.0.to_proto(), source_ends }
    }

    fn from_proto(sent: sent::PromotedTopic) -> Decoded<Self> {
        let ends = sent.source_ends.into_iter().map(|(index, end)| (PartitionIndex(index), Offset(end)));
        Ok((Codec::from_proto(sent.topic_id)?, ends.collect()))
    }
}

impl Codec<sent::TopicPoint> for (TopicId, Option<Arc<MirrorPoint>>) {
    fn to_proto(&self) -> sent::TopicPoint {
        sent::TopicPoint { topic_id: self.0.to_proto(), point: self.1.to_proto() }
    }

    fn from_proto(sent: sent::TopicPoint) -> Decoded<Self> {
        Ok((Codec::from_proto(sent.topic_id)?, Codec::from_proto(sent.point)?))
    }
}

impl Codec<sent::MirrorReport> for MirrorReport {
    fn to_proto(&self) -> sent::MirrorReport {
        sent::MirrorReport {
            topic_id: self.partition.topic.to_proto(),
            leader_epoch: self.leader_epoch.0,
            event: Some((self.partition.partition, self.event.clone().bounded()).to_proto()),
        }
    }

    fn from_proto(sent: sent::MirrorReport) -> Decoded<MirrorReport> {
        let (partition, event) = Codec::from_proto(sent.event.ok_or(DecodeError::Field("event"))?)?;
        let partition = TopicPartition { topic: Codec::from_proto(sent.topic_id)?, partition };
        Ok(MirrorReport { partition, leader_epoch: LeaderEpoch(sent.leader_epoch), event })
    }
}
