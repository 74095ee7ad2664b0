//! Finds out whether a member without a committed offset has started at the end of a partition, and so has skipped records.
//!
//! A client applies `auto.offset.reset` with a ListOffsets request. Each leader remembers the last lookups of its clients, and the
//! coordinator asks for them after the member's offset fetch. A client has started at the end if it has looked up that offset and no other.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quire_engine::group::{LogReport, Reader};
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::rpc::peer::{EndLookupsRequest, EndLookupsResponse, request, response};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, Offset, TopicPartition, limits};
use tokio::time::{Instant, sleep};

use super::reads::reader_of;
use super::{ENTRIES_MAX, GroupGaps, decode_position, decode_reader, encode_reader};
use crate::caller::Caller;
use crate::group_lag::encode_position;

/// A client that needs both ends of a log looks up the second within this time.
const SECOND_LOOKUP_TIME: Duration = Duration::from_millis(500);
/// The pauses before the coordinator's requests. Together they outlast a failover of the leader.
const PAUSES: [Duration; 5] = [
    Duration::from_secs(1),
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(10),
    Duration::from_secs(30),
];
const POSITIONS_PER_REQUEST: usize = 4096;

/// One client's last lookups in one partition.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    end: Option<(Instant, Offset)>,
    other: Option<Instant>,
}

impl GroupGaps {
    /// Remembers a Kafka client's ListOffsets. `end` is the result, if the client has asked for the end.
    pub fn on_offset_lookup(
        &self,
        caller: &Caller,
        client: &str,
        partition: TopicPartition,
        end: Option<Offset>,
    ) {
        let key = self.hasher.hash_one((partition, reader_of(caller, Some(client))));
        let mut all = lock(&self.lookups);
        if all.len() >= ENTRIES_MAX {
            all.clear();
        }
        let lookups = all.entry(key).or_default();
        match end {
            Some(end) => lookups.end = Some((Instant::now(), end)),
            None => lookups.other = Some(Instant::now()),
        }
    }

    /// Returns where the client has started, if it has looked up an offset `within` this time: at the end, or else at offset 0.
    fn find_start(&self, partition: TopicPartition, reader: &Reader, within: Duration) -> Option<Offset> {
        let all = lock(&self.lookups);
        let lookups = all.get(&self.hasher.hash_one((partition, reader)))?;
        if lookups.other.is_some_and(|at| at.elapsed() <= within) {
            return Some(Offset::ZERO);
        }
        let (at, end) = lookups.end?;
        (SECOND_LOOKUP_TIME..=within).contains(&at.elapsed()).then_some(end)
    }

    async fn fetch_starts(
        &self,
        reader: &Reader,
        partitions: &BTreeMap<TopicPartition, Offset>,
        since: Instant,
    ) -> Vec<(TopicPartition, Offset)> {
        let image = self.cluster.metadata.image();
        let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
        for (id, offset) in partitions {
            if let Some(leader) = image.partition(*id).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().push(encode_position(&(*id, *offset)));
            }
        }

        let mut starts = Vec::new();
        for (leader, positions) in by_leader {
            for positions in positions.chunks(POSITIONS_PER_REQUEST) {
                let body = request::Body::EndLookups(EndLookupsRequest {
                    reader: Some(encode_reader(reader)),
                    positions: positions.to_vec(),
                    within_ms: since.elapsed().as_millis() as u64,
                });
                let called = self.cluster.peers.call_for_clients(leader, body, limits::PEER_MESSAGE_TIME_MAX);
                if let Ok(response::Body::EndLookups(response)) = called.await {
                    starts.extend(response.starts.iter().filter_map(decode_position));
                }
            }
        }
        starts
    }
}

/// Reports to the coordinator if the member starts beyond the offsets from which its group needs these partitions.
pub(super) fn watch(
    gaps: &Arc<GroupGaps>,
    group: &Arc<str>,
    reader: Reader,
    mut needed_from: BTreeMap<TopicPartition, Offset>,
) {
    if needed_from.is_empty() {
        return;
    }
    let weak = Arc::downgrade(gaps);
    let group = Arc::clone(group);
    // The leader compares with the age of its lookups, and the request takes time to reach it.
    let since = Instant::now() - SECOND_LOOKUP_TIME;
    gaps.spawn_report("end lookups", async move {
        for pause in PAUSES {
            sleep(pause).await;
            let Some(gaps) = weak.upgrade() else { return };

            let starts = gaps.fetch_starts(&reader, &needed_from, since).await;
            let skipped =
                starts.into_iter().filter_map(|(id, start)| Some((id, needed_from.remove(&id)?..start)));
            let skipped = Vec::from_iter(skipped.filter(|(_, offsets)| !offsets.is_empty()));
            if !skipped.is_empty() {
                let _ = gaps.report(&group, LogReport::Skipped(skipped)).await;
            }
            if needed_from.is_empty() {
                return;
            }
        }
    });
}

pub(super) fn serve(gaps: &Arc<GroupGaps>) {
    gaps.cluster.peers.register(
        request_kind!(EndLookups),
        Arc::downgrade(gaps),
        |gaps: Weak<GroupGaps>, _, request| async move {
            let Some(gaps) = gaps.upgrade() else {
                return failure(ErrorCode::ShuttingDown, "the broker is shutting down");
            };
            let reader = decode_reader(request.reader.unwrap_or_default());
            let within = Duration::from_millis(request.within_ms);
            let positions = request.positions.iter().take(POSITIONS_PER_REQUEST).filter_map(decode_position);
            let starts = positions
                .filter_map(|(id, _)| Some(encode_position(&(id, gaps.find_start(id, &reader, within)?))));
            response::Body::EndLookups(EndLookupsResponse { starts: starts.collect() })
        },
    );
}
