//! Both ends of a request for the frames of a hole. A frame can be longer than a message between brokers, so a response comes in pieces.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quire_protocol::frame::{self, FrameSeed};
use quire_protocol::rpc::peer::{RepairRequest, RepairResponse, RepairSource, request, response};
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition, limits,
};
use quire_shard::{Event, FetchedFrames, Partitions, RepairFrames, Router};
use quire_storage::{CheckedFrame, CompactionBounds, SourceState};

use crate::peers::{Peers, failure};

const PIECE_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX / 2;
/// A source stops after the frame that takes it beyond the size of one read.
const RESPONSE_BYTES_MAX: usize = limits::READ_BYTES_MAX + frame::LEN_MAX;

/// Asks `source` for frames, and passes the outcome to the partition's shard.
pub(super) async fn fetch_frames(
    peers: Peers,
    router: Router,
    source: BrokerId,
    partition: TopicPartition,
    offsets: Range<Offset>,
) {
    let fetched = fetch_pieces(&peers, source, partition, &offsets).await;
    let response =
        fetched.inspect_err(|why| tracing::debug!(%partition, %source, why, "no frames for a repair")).ok();
    router.send_to(partition, Event::RepairResponse { partition, source, from: offsets.start, response });
}

async fn fetch_pieces(
    peers: &Peers,
    source: BrokerId,
    partition: TopicPartition,
    offsets: &Range<Offset>,
) -> Result<RepairFrames, String> {
    let mut bytes = BytesMut::new();
    let mut first_state = None::<Option<SourceState>>;
    loop {
        let request = RepairRequest {
            topic_id: partition.topic.0.to_vec().into(),
            partition: partition.partition.0,
            from: offsets.start.0,
            to: offsets.end.0,
            skip: bytes.len() as u32,
        };
        let reply = peers.call_for_frames(source, request::Body::Repair(request)).await;
        let response::Body::Repair(reply) = reply.map_err(|error| error.to_string())? else {
            return Err("it sent an unexpected response".to_owned());
        };
        let RepairResponse { piece, length, has_damage, source: state, intact_from } = reply;
        let state = state.map(decode_state);
        let bounds = |state: &Option<SourceState>| state.as_ref().map(|state| state.compaction);
        if bounds(first_state.get_or_insert_with(|| state.clone())) != bounds(&state) {
            return Err("it has compacted its log between two pieces".to_owned());
        }
        bytes.extend_from_slice(&piece);
        if bytes.len() >= length as usize {
            // The checksums also reject pieces of different frames, which a compaction between two requests can cause.
            let FetchedFrames(frames) = FetchedFrames::split(FrameSeed::new(partition), bytes.freeze())
                .map_err(|error| error.to_string())?;
            return Ok(RepairFrames {
                frames: frames.into_iter().map(CheckedFrame::into_bytes).collect(),
                has_damage,
                source: state,
                intact_from: intact_from.map(Offset),
            });
        }
        if piece.is_empty() || length as usize > RESPONSE_BYTES_MAX {
            return Err("its response is malformed".to_owned());
        }
    }
}

/// Serves another replica's request.
pub(super) async fn respond(partitions: Partitions, _: BrokerId, request: RepairRequest) -> response::Body {
    let Some(topic) = TopicId::from_slice(&request.topic_id) else {
        return failure(ErrorCode::InvalidRequest, "a topic id has 16 bytes");
    };
    let id = TopicPartition { topic, partition: PartitionIndex(request.partition) };
    match partitions.read_for_repair(id, Offset(request.from)..Offset(request.to)).await {
        Ok(RepairFrames { frames, has_damage, source, intact_from }) => {
            let all = Bytes::from(frames.concat());
            let start = all.len().min(request.skip as usize);
            let piece = all.slice(start..all.len().min(start + PIECE_BYTES_MAX));
            response::Body::Repair(RepairResponse {
                piece,
                length: all.len() as u32,
                has_damage,
                source: source.map(encode_state),
                intact_from: intact_from.map(|offset| offset.0),
            })
        }
        Err(error) => failure(error.code, error.message),
    }
}

fn encode_state(state: SourceState) -> RepairSource {
    RepairSource {
        high_watermark: state.high_watermark.0,
        stable_offset: state.stable_offset.0,
        aborted: state.aborted.into_iter().map(|offset| offset.0).collect(),
        removed_to: state.compaction.removed_to.0,
        compacted_to: state.compaction.compacted_to.0,
        compacted_epoch: state.compacted_epoch.map(|epoch| epoch.0),
    }
}

fn decode_state(source: RepairSource) -> SourceState {
    SourceState {
        high_watermark: Offset(source.high_watermark),
        stable_offset: Offset(source.stable_offset),
        aborted: source.aborted.into_iter().map(Offset).collect(),
        compaction: CompactionBounds {
            removed_to: Offset(source.removed_to),
            compacted_to: Offset(source.compacted_to),
        },
        compacted_epoch: source.compacted_epoch.map(LeaderEpoch),
    }
}
