//! Both ends of the request that asks a leader for the records after committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use quire_base::budget::Account;
use quire_base::tasks::{blocking, join_all};
use quire_engine::controller::Image;
use quire_host::clock::{Clock, SystemClock};
use quire_peers::peers::{Peers, request_kind};
use quire_protocol::rpc::peer::{Backlog, BacklogsRequest, BacklogsResponse, LogPosition, request, response};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits};
use quire_services::archive::reader::{ArchiveReader, ArchivedLog};
use quire_shard::{LatePartitions, PartitionHandle};
use tokio::time::timeout;

use crate::offsets::OPTIONAL_LOOKUP_TIME_MAX;
use crate::reading::{VisibleLog, archived};

/// Each position may cost a read from the disk, and the request shares the heartbeats' connection.
const POSITIONS_PER_REQUEST: usize = 256;

type Position = (TopicPartition, Offset);
type PositionsByLeader = BTreeMap<BrokerId, BTreeSet<Position>>;
pub(super) type Backlogs = BTreeMap<Position, Backlog>;

pub(super) fn positions_by_leader(all: impl Iterator<Item = Position>, image: &Image) -> PositionsByLeader {
    let mut positions = PositionsByLeader::new();
    for position in all {
        if let Some(leader) = image.partition(position.0).and_then(|partition| partition.leader) {
            positions.entry(leader).or_default().insert(position);
        }
    }
    positions
}

/// Returns each leader's backlogs. A leader that fails gets no further request.
pub(super) async fn fetch_backlogs(peers: &Peers, positions: PositionsByLeader) -> Vec<Backlogs> {
    join_all(positions.into_iter().map(|(leader, positions)| fetch_from(peers, leader, positions))).await
}

pub(super) async fn fetch_from(peers: &Peers, leader: BrokerId, positions: BTreeSet<Position>) -> Backlogs {
    let mut found = Backlogs::new();
    let positions = Vec::from_iter(positions);
    let mut rest = &positions[..];
    while let Some(chunk) = rest.chunks(POSITIONS_PER_REQUEST).next() {
        let body = request::Body::Backlogs(BacklogsRequest {
            positions: chunk.iter().map(encode_position).collect(),
        });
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

/// Returns the offsets of the leader's log.
pub(crate) fn log_offsets(backlog: &Backlog) -> Range<Offset> {
    Offset(backlog.log_start())..Offset(backlog.high_watermark)
}

pub(crate) fn encode_position((id, offset): &Position) -> LogPosition {
    LogPosition { topic_id: id.topic.0.to_vec().into(), partition: id.partition.0, offset: offset.0 }
}

/// `archive` is set once the broker has started.
pub fn serve(
    peers: &Peers,
    partitions: LatePartitions,
    archive: Arc<OnceLock<Arc<ArchiveReader>>>,
    clock: SystemClock,
) {
    let state = (partitions, archive, clock);
    peers.register(request_kind!(Backlogs), state, |(partitions, archive, clock), _, request| async move {
        // On a slow disk the response covers only the first positions, so that it arrives in time. The caller asks for the rest.
        let deadline = Instant::now() + limits::PEER_MESSAGE_TIME_MAX / 2;
        let archive = archive.get().map(|reader| (reader, reader.open_account("")));
        let positions = request.positions.into_iter().take(POSITIONS_PER_REQUEST);
        let positions = join_all(positions.map(|position| locate(&partitions, archive.as_ref(), position)));
        let positions = positions.await;
        let now = clock.now().timestamp;
        let read = move || {
            let positions = positions.into_iter().take_while(|_| Instant::now() < deadline);
            positions.map(|position| read_backlog(position?, now)).map(Option::unwrap_or_default).collect()
        };
        response::Body::Backlogs(BacklogsResponse { backlogs: blocking(read).await })
    });
}

/// A position in a partition that this broker leads.
struct LedPosition {
    partition: PartitionHandle,
    offset: Offset,
    /// The backlog's first offset and its append time, if it starts in the archive.
    archived: Option<(Offset, Timestamp)>,
}

async fn locate(
    partitions: &LatePartitions,
    archive: Option<&(&Arc<ArchiveReader>, Account)>,
    position: LogPosition,
) -> Option<LedPosition> {
    let id = TopicPartition {
        topic: TopicId::from_slice(&position.topic_id)?,
        partition: PartitionIndex(position.partition),
    };
    let partition = partitions.get()?.leader_replica(id).ok()?;
    let offset = Offset(position.offset).max(partition.log_start());
    let mut archived = None;
    if offset < partition.reader().log_start() {
        let (reader, account) = archive?;
        let log = ArchivedLog::new(reader, account, &partition)?;
        let first = Box::pin(archived::first_append(&log, offset, Some(IsolationLevel::ReadCommitted)));
        archived = match timeout(OPTIONAL_LOOKUP_TIME_MAX, first).await {
            Ok(Ok(first)) => first,
            // Without the bucket, every offset counts, and the age is that of the oldest local record.
            _ => Some((offset, Timestamp(i64::MAX))),
        };
    }
    Some(LedPosition { partition, offset, archived })
}

/// Markers and aborted records at the position do not count as a backlog, because many consumers never commit past them.
fn read_backlog(position: LedPosition, now: Timestamp) -> Option<Backlog> {
    let reader = position.partition.reader();
    let from = position.offset.max(reader.log_start());
    let stable = reader.last_stable_offset();
    let end = reader.high_watermark();
    let first =
        |isolation, from, end| VisibleLog { reader: reader.clone(), isolation, end }.first_append(from).ok();
    let oldest = match first(IsolationLevel::ReadCommitted, from, stable)? {
        None => first(IsolationLevel::ReadUncommitted, from.max(stable), end)?,
        found => found,
    };
    let (offset, appended_at) = oldest.unwrap_or((end, now));
    let (offset, appended_at) =
        position.archived.map_or((offset, appended_at), |(first, time)| (first, time.min(appended_at)));
    Some(Backlog {
        is_known: true,
        high_watermark: end.0,
        log_start: Some(position.partition.log_start().0),
        tombstones_to: reader.compaction_bounds().removed_to.0,
        has_transactions: reader.has_transactions(),
        records: end.since(offset),
        age_ms: now.0.saturating_sub(appended_at.0).max(0) as u64,
    })
}
