//! Both ends of a request for the frames of a hole. A frame can be longer than a message between brokers, so a response comes in pieces.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quire_protocol::frame::{self, FrameSeed};
use quire_protocol::rpc::peer::{Failure, RepairRequest, RepairResponse, response};
use quire_protocol::{BrokerId, ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, limits};

use super::{StreamDialer, split};
use crate::shard::{Event, Partitions, RepairFrames, Router};

const PIECE_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX / 2;
/// A source stops after the frame that takes it beyond the size of one read.
const RESPONSE_BYTES_MAX: usize = limits::READ_BYTES_MAX + frame::LEN_MAX;

/// Asks `source` for frames, and passes the outcome to the partition's shard.
pub(super) async fn fetch_frames(
    peers: Arc<dyn StreamDialer>,
    router: Router,
    source: BrokerId,
    partition: TopicPartition,
    offsets: Range<Offset>,
) {
    let fetched = fetch_pieces(&*peers, source, partition, &offsets).await;
    let response =
        fetched.inspect_err(|why| tracing::debug!(%partition, %source, why, "no frames for a repair")).ok();
    router.send_to(partition, Event::RepairResponse { partition, source, from: offsets.start, response });
}

async fn fetch_pieces(
    peers: &dyn StreamDialer,
    source: BrokerId,
    partition: TopicPartition,
    offsets: &Range<Offset>,
) -> Result<RepairFrames, String> {
    let mut bytes = BytesMut::new();
    loop {
        let request = RepairRequest {
            topic_id: partition.topic.0.to_vec().into(),
            partition: partition.partition.0,
            from: offsets.start.0,
            to: offsets.end.0,
            skip: bytes.len() as u32,
        };
        let RepairResponse { piece, length, has_damage } = peers.request_repair(source, request).await?;
        bytes.extend_from_slice(&piece);
        if bytes.len() >= length as usize {
            // The checksums also reject pieces of different frames, which a compaction between two requests can cause.
            let frames =
                split(FrameSeed::new(partition), bytes.freeze()).map_err(|error| error.to_string())?.0;
            return Ok(RepairFrames { frames, has_damage });
        }
        if piece.is_empty() || length as usize > RESPONSE_BYTES_MAX {
            return Err("its response is malformed".to_owned());
        }
    }
}

/// Serves another replica's request. `partitions` is `None` while this broker starts.
pub(crate) async fn respond(partitions: Option<Partitions>, request: RepairRequest) -> response::Body {
    let failure = |code, why: &str| response::Body::Failure(Failure::new(code, why));
    let Some(partitions) = partitions else {
        return failure(ErrorCode::Unavailable, "the broker is starting");
    };
    let Some(topic) = TopicId::from_slice(&request.topic_id) else {
        return failure(ErrorCode::InvalidRequest, "a topic id has 16 bytes");
    };
    let id = TopicPartition { topic, partition: PartitionIndex(request.partition) };
    match partitions.read_for_repair(id, Offset(request.from)..Offset(request.to)).await {
        Ok(RepairFrames { frames, has_damage }) => {
            let all = Bytes::from(frames.concat());
            let start = all.len().min(request.skip as usize);
            let piece = all.slice(start..all.len().min(start + PIECE_BYTES_MAX));
            response::Body::Repair(RepairResponse { piece, length: all.len() as u32, has_damage })
        }
        Err(error) => failure(error.code, &error.message),
    }
}
