//! Both ends of the request that reports a read in a gap: before the log start, or before removed tombstones.
//!
//! The broker that serves the read sends it to all coordinators before it responds, so a loss is stored before the consumer can commit
//! past it. A Kafka consumer that a group claims continues at the log start. With OFFSET_OUT_OF_RANGE it would jump to the end.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use quire_base::tasks::join_all;
use quire_engine::group::{LogBounds, LogReport, Reader, ReadingGroup};
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{PeerError, failure, request_kind};
use quire_protocol::rpc::peer::{ReadGapRequest, ReadGapResponse, request, response};
use quire_protocol::{CollectBTree, ErrorCode, OFFSETS_TOPIC, Offset, TopicPartition, is_internal_topic};
use tokio::time::{Instant, sleep};

use super::{GroupGaps, decode_position, decode_reader, encode_reader};
use crate::authorized::ReadablePartition;
use crate::caller::Caller;
use crate::group_lag::encode_position;

/// The read waits for the report, and with it the other partitions of a Kafka fetch.
const REPORT_TIME_MAX: Duration = Duration::from_secs(3);
/// For this long, a reader waits for coordinators that fail over. Readers without a group must not wait for longer.
const RETRY_TIME_MAX: Duration = Duration::from_secs(20);
/// Shorter than a native client's timeout for opening a stream.
const NATIVE_RETRY_TIME_MAX: Duration = Duration::from_secs(5);
const NATIVE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reports the gaps that one reader finds in one partition, each once.
#[derive(Debug, Default)]
pub struct GapReporter {
    /// The position and the log start of the last report of deleted records, with its outcome.
    deleted: Option<(Offset, Offset, GapOutcome)>,
    /// The removed tombstones below this offset were reported.
    tombstones_to: Offset,
    failing_since: Option<Instant>,
}

/// The outcome of a read before the log start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapOutcome {
    /// The reader is a group's consumer, and continues at the log start.
    Resumes { log_start: Offset },
    /// The offset is out of range.
    OutOfRange,
    /// A coordinator has not responded. The reader must try again.
    Unknown,
}

impl GapReporter {
    /// Reports a read before the log start. `client` is a Kafka client's id.
    pub async fn report_deleted(
        &mut self,
        caller: &Caller,
        client: Option<&str>,
        partition: &ReadablePartition<'_>,
        from: Offset,
    ) -> GapOutcome {
        let log = partition.bounds();
        if let Some((position, start, outcome)) = self.deleted
            && (position, start) == (from, log.start)
        {
            return outcome;
        }

        let report =
            caller.context.features.gaps.broadcast(reader_of(caller, client), partition.id(), from, log);
        let outcome = match report.await {
            ReadGapResponse { resumes: true, .. } => GapOutcome::Resumes { log_start: log.start },
            ReadGapResponse { is_complete: false, .. }
                if self.failing_since.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME_MAX =>
            {
                return GapOutcome::Unknown;
            }
            _ => GapOutcome::OutOfRange,
        };
        *self = GapReporter {
            deleted: Some((from, log.start, outcome)),
            tombstones_to: log.tombstones_to,
            failing_since: None,
        };
        outcome
    }

    /// Reports a native read before the log start. Its client continues by itself, so it does not repeat the read.
    pub(crate) async fn report_deleted_natively(
        &mut self,
        caller: &Caller,
        partition: &ReadablePartition<'_>,
        from: Offset,
    ) {
        let deadline = Instant::now() + NATIVE_RETRY_TIME_MAX;
        while self.report_deleted(caller, None, partition, from).await == GapOutcome::Unknown
            && Instant::now() < deadline
        {
            sleep(NATIVE_RETRY_PAUSE).await;
        }
    }

    /// Whether a read from this offset must call [`Self::report_tombstones`] first.
    pub fn misses_tombstones(&self, from: Offset, tombstones_to: Offset) -> bool {
        from.max(self.tombstones_to) < tombstones_to
    }

    /// Reports a read before removed tombstones. The read continues in any case, because the records that are left are valid.
    pub async fn report_tombstones(
        &mut self,
        caller: &Caller,
        client: Option<&str>,
        partition: &ReadablePartition<'_>,
        from: Offset,
    ) {
        let log = partition.bounds();
        self.tombstones_to = log.tombstones_to;
        let report =
            caller.context.features.gaps.broadcast(reader_of(caller, client), partition.id(), from, log);
        // Most readers of a compacted topic start at its beginning. They lose nothing, and need not wait.
        match from == Offset::ZERO {
            true => caller.context.features.gaps.spawn_report("read gap", report.map(drop)),
            false => _ = report.await,
        }
    }
}

impl GroupGaps {
    /// Sends a report to every broker that coordinates groups.
    fn broadcast(
        &self,
        reader: Reader,
        id: TopicPartition,
        from: Offset,
        log: LogBounds,
    ) -> impl Future<Output = ReadGapResponse> + use<> {
        let image = self.cluster.metadata.image();
        let has_groups = image.topic(id.topic).is_some_and(|topic| !is_internal_topic(&topic.name));
        let offsets = if has_groups { image.topic_named(OFFSETS_TOPIC) } else { None };
        let coordinators = offsets
            .iter()
            .flat_map(|topic| topic.partitions.iter())
            .map(|partition| partition.leader)
            .collect_set();

        let peers = self.cluster.peers.clone();
        let request = ReadGapRequest {
            reader: Some(encode_reader(&reader)),
            position: Some(encode_position(&(id, from))),
            log_start: log.start.0,
            tombstones_to: log.tombstones_to.0,
            has_transactions: log.has_transactions,
        };
        async move {
            let calls = coordinators.into_iter().map(|broker| {
                let (peers, body) = (&peers, request::Body::ReadGap(request.clone()));
                async move {
                    let Some(broker) = broker else { return ReadGapResponse::default() };
                    match peers.call_for_clients(broker, body, REPORT_TIME_MAX).await {
                        Ok(response::Body::ReadGap(response)) => response,
                        // The previous release does not know the request.
                        Err(PeerError::Failed { code: ErrorCode::InvalidRequest, .. }) => {
                            ReadGapResponse { resumes: false, is_complete: true }
                        }
                        _ => ReadGapResponse::default(),
                    }
                }
            });
            let responses = join_all(calls).await;
            ReadGapResponse {
                resumes: responses.iter().any(|response| response.resumes),
                is_complete: responses.iter().all(|response| response.is_complete),
            }
        }
    }

    /// Passes a report to those of this broker's groups that the reader may belong to.
    async fn on_read_gap(self: Arc<Self>, request: ReadGapRequest) -> Option<ReadGapResponse> {
        let reader = decode_reader(request.reader?);
        let (partition, from) = decode_position(&request.position?)?;
        let log = LogBounds {
            start: Offset(request.log_start).min(Offset::MAX),
            tombstones_to: Offset(request.tombstones_to).min(Offset::MAX),
            has_transactions: request.has_transactions,
            ..LogBounds::default()
        };

        let gaps = Arc::clone(&self);
        let inspected = self.coordinators.inspect_led(move |groups| {
            groups
                .groups_reading(partition, &reader, |group| gaps.is_own_consumer(group, &partition, &reader))
        });
        let (groups, is_complete) = inspected.await;

        let mut response = ReadGapResponse { resumes: false, is_complete };
        for ReadingGroup { group, committed, has_members } in groups {
            // An assignment stores which tombstones were gone before a group began. Without members, the group has no assignment.
            let log = if has_members { log } else { LogBounds { tombstones_to: Offset::ZERO, ..log } };
            let has_lost = committed <= from && from < log.start;
            if !has_lost && log.tombstones_to <= from.max(log.start) {
                continue;
            }

            let is_stored = self.report(&group, LogReport::Read { partition, from, log }).await.is_ok();
            let fails = self.cluster.metadata.image().group_config(&group).fails_at_deleted_offsets;
            response.resumes |= has_lost && is_stored && !fails;
            response.is_complete &= is_stored;
        }
        Some(response)
    }
}

pub(super) fn serve(gaps: &Arc<GroupGaps>) {
    gaps.cluster.peers.register(
        request_kind!(ReadGap),
        Arc::downgrade(gaps),
        |gaps: Weak<GroupGaps>, _, request| async move {
            let Some(gaps) = gaps.upgrade() else {
                return failure(ErrorCode::ShuttingDown, "the broker is shutting down");
            };
            match gaps.on_read_gap(request).await {
                Some(response) => response::Body::ReadGap(response),
                None => {
                    failure(ErrorCode::InvalidRequest, "the report of a gap lacks its reader or its position")
                }
            }
        },
    );
}

pub(super) fn reader_of(caller: &Caller, client: Option<&str>) -> Reader {
    Reader {
        principal: caller.principal.as_str().into(),
        host: caller.host.to_string().into(),
        client: client.map(Arc::from),
    }
}
