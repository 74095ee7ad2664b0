//! Both ends of the request that asks a leader for the records after committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::future::join_all;
use quire_engine::controller::Image;
use quire_engine::group::description::GroupOffsets;
use quire_protocol::rpc::peer::{Backlog, BacklogsRequest, BacklogsResponse, LogPosition, request, response};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits};

use crate::clock::{Clock, SystemClock};
use crate::handlers::reading::VisibleLog;
use crate::peers::{Peers, request_kind};
use crate::shard::{LatePartitions, Partitions};
use crate::threads::blocking;

/// Each position may cost a read from the disk, and the request shares the heartbeats' connection.
const POSITIONS_PER_REQUEST: usize = 256;

type Position = (TopicPartition, Offset);
type PositionsByLeader = BTreeMap<BrokerId, BTreeSet<Position>>;
pub(super) type Backlogs = BTreeMap<Position, Backlog>;

pub(super) fn positions_by_leader(groups: &[GroupOffsets], image: &Image) -> PositionsByLeader {
    let mut positions = PositionsByLeader::new();
    for position in groups.iter().flat_map(|group| &group.offsets) {
        if let Some(leader) = image.partition(position.0).and_then(|partition| partition.leader) {
            positions.entry(leader).or_default().insert(*position);
        }
    }
    positions
}

/// Returns each leader's backlogs. A leader that fails, or runs an older release, gets no further request.
pub(super) async fn fetch_backlogs(peers: &Peers, positions: PositionsByLeader) -> Vec<Backlogs> {
    join_all(positions.into_iter().map(|(leader, positions)| fetch_from(peers, leader, positions))).await
}

async fn fetch_from(peers: &Peers, leader: BrokerId, positions: BTreeSet<Position>) -> Backlogs {
    let mut found = Backlogs::new();
    let positions = Vec::from_iter(positions);
    let mut rest = &positions[..];
    while let Some(chunk) = rest.chunks(POSITIONS_PER_REQUEST).next() {
        let body = request::Body::Backlogs(BacklogsRequest { positions: chunk.iter().map(encode).collect() });
        let Ok(response::Body::Backlogs(reply)) =
            peers.call(leader, body, limits::PEER_MESSAGE_TIME_MAX).await
        else {
            break;
        };
        rest = &rest[reply.backlogs.len().clamp(1, chunk.len())..];
        found.extend(chunk.iter().copied().zip(reply.backlogs).filter(|(_, backlog)| backlog.is_known));
    }
    found
}

fn encode((id, offset): &Position) -> LogPosition {
    LogPosition { topic_id: id.topic.0.to_vec().into(), partition: id.partition.0, offset: offset.0 }
}

pub(crate) fn serve(peers: &Peers, partitions: LatePartitions, clock: SystemClock) {
    peers.register(request_kind!(Backlogs), (partitions, clock), |(partitions, clock), _, request| {
        blocking(move || {
            let now = clock.now().timestamp;
            // On a slow disk the response covers only the first positions, so that it arrives in time. The caller asks for the rest.
            let deadline = Instant::now() + limits::PEER_MESSAGE_TIME_MAX / 2;
            let positions = request
                .positions
                .iter()
                .take(POSITIONS_PER_REQUEST)
                .take_while(|_| Instant::now() < deadline);
            let backlogs = positions.map(|position| read_backlog(partitions.get()?, position, now));
            response::Body::Backlogs(BacklogsResponse {
                backlogs: backlogs.map(Option::unwrap_or_default).collect(),
            })
        })
    });
}

/// Markers and aborted records at the position do not count as a backlog, because many consumers never commit past them.
fn read_backlog(partitions: &Partitions, position: &LogPosition, now: Timestamp) -> Option<Backlog> {
    let id = TopicPartition {
        topic: TopicId::from_slice(&position.topic_id)?,
        partition: PartitionIndex(position.partition),
    };
    let reader = partitions.leader_replica(id).ok()?.reader().clone();
    let from = Offset(position.offset).max(reader.log_start());
    let (stable, end) = (reader.last_stable_offset(), reader.high_watermark());
    let first =
        |isolation, from, end| VisibleLog { reader: reader.clone(), isolation, end }.first_append(from).ok();
    let oldest = match first(IsolationLevel::ReadCommitted, from, stable)? {
        None => first(IsolationLevel::ReadUncommitted, from.max(stable), end)?,
        found => found,
    };
    let (offset, appended_at) = oldest.unwrap_or((end, now));
    Some(Backlog {
        is_known: true,
        records: end.since(offset),
        age_ms: now.0.saturating_sub(appended_at.0).max(0) as u64,
    })
}
