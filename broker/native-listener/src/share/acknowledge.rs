//! Applies the acknowledgements of one request, and reports each one that has failed.

use std::ops::Range;
use std::time::Duration;

use quire_base::budget::Reservation;
use quire_engine::share::{AcknowledgeKind, Acknowledgement, EarlierLock};
use quire_handlers::caller::Caller;
use quire_handlers::share::{PendingCommit, ShareError, ShareSession};
use quire_protocol::dead_letter::ERROR_BYTES_MAX;
use quire_protocol::rpc::control::share_acknowledgement::Kind;
use quire_protocol::rpc::control::{
    FailedShareAcknowledgement, ShareAcknowledgeResponse, ShareAcknowledgement,
};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use quire_shard::error::RequestError;

use crate::control::decode_topic_id;

/// A response names at most this many errors, so that it stays small. Further failures get the last of them.
const ERRORS_MAX: usize = 16;

/// The estimated memory of one acknowledgement until its result is sent (bytes).
const ACKNOWLEDGEMENT_BYTES: usize = 256;

/// The acknowledgements of one request, whose commits may be pending.
pub(super) struct AppliedAcknowledgements {
    parts: Vec<AppliedPart>,
    /// The session's lag, if the response should have it.
    pub(super) lag: Option<u64>,
    _memory: Reservation,
}

/// Consecutive acknowledgements of one partition that share their result.
struct AppliedPart {
    partition: TopicPartition,
    /// Their positions in the request.
    indexes: Range<u32>,
    commit: Result<PendingCommit, ShareError>,
}

struct DecodedAcknowledgement {
    partition: TopicPartition,
    range: Acknowledgement,
    /// The lock that the acknowledgement refers to.
    lock: EarlierLock,
}

/// Fails only if the request is malformed, or the group has no memory for it.
pub(super) fn apply(
    caller: &Caller,
    session: &mut ShareSession,
    requested: &[ShareAcknowledgement],
) -> Result<AppliedAcknowledgements, RequestError> {
    // A client that does not read its responses must not fill the broker with results.
    let memory = session.reserve(requested.len() * ACKNOWLEDGEMENT_BYTES)?;
    let decoded = requested.iter().map(decode_acknowledgement).collect::<Result<Vec<_>, _>>()?;
    let (mut parts, mut first) = (Vec::new(), 0);
    for of_partition in decoded.chunk_by(|one, other| one.partition == other.partition) {
        let partition = of_partition[0].partition;
        let ranges: Vec<_> = of_partition.iter().map(|decoded| decoded.range.clone()).collect();
        let indexes = first..first + ranges.len() as u32;
        first = indexes.end;

        let locks = Vec::from_iter(of_partition.iter().map(|decoded| decoded.lock.clone()));
        if let Err(error) = session.reclaim(caller, partition, &locks) {
            parts.push(AppliedPart { partition, indexes, commit: Err(error) });
            continue;
        }

        match session.acknowledge(caller, partition, &ranges) {
            // One expired lock must not fail the other records, whose jobs would run again.
            Err(ShareError::Acknowledge(_)) if ranges.len() > 1 => {
                for (index, range) in indexes.zip(ranges) {
                    let commit = session.acknowledge(caller, partition, &[range]);
                    parts.push(AppliedPart { partition, indexes: index..index + 1, commit });
                }
            }
            commit => parts.push(AppliedPart { partition, indexes, commit }),
        }
    }
    Ok(AppliedAcknowledgements { parts, lag: None, _memory: memory })
}

impl AppliedAcknowledgements {
    pub(super) async fn wait_for_commits(self, caller: &Caller) -> ShareAcknowledgeResponse {
        let mut response = ShareAcknowledgeResponse { lag: self.lag, ..ShareAcknowledgeResponse::default() };
        let mut last_failed = None;
        for AppliedPart { partition, indexes, commit } in self.parts {
            let outcome = match commit {
                Ok(commit) => commit.wait().await,
                Err(error) => Err(error),
            };
            let Err(error) = outcome else { continue };
            let can_repeat = error.can_repeat();

            if last_failed.replace(partition) != Some(partition) && response.errors.len() < ERRORS_MAX {
                response.errors.push(error.into_request_error(caller, partition).into());
            }
            let error = response.errors.len() as u32 - 1;
            response.failed.extend(indexes.map(|index| FailedShareAcknowledgement {
                index,
                error,
                can_repeat,
            }));
        }
        response
    }
}

fn decode_acknowledgement(sent: &ShareAcknowledgement) -> Result<DecodedAcknowledgement, RequestError> {
    let kind = match Kind::try_from(sent.kind) {
        Ok(Kind::Gap) => AcknowledgeKind::Gap,
        Ok(Kind::Accept) => AcknowledgeKind::Accept,
        Ok(Kind::Release) => AcknowledgeKind::Release,
        Ok(Kind::Reject) => AcknowledgeKind::Reject,
        Ok(Kind::Renew) => AcknowledgeKind::Renew,
        Ok(Kind::GiveUp) => AcknowledgeKind::GiveUp,
        Ok(Kind::Return) => AcknowledgeKind::Return,
        Err(_) => {
            return Err(RequestError::invalid(format!("no acknowledgement has the kind {}", sent.kind)));
        }
    };
    let Ok(delivery @ 1..) = u16::try_from(sent.deliveries) else {
        return Err(RequestError::invalid(format!("no lock has the delivery count {}", sent.deliveries)));
    };

    let partition =
        TopicPartition { topic: decode_topic_id(&sent.topic_id)?, partition: PartitionIndex(sent.partition) };
    let offsets = Offset(sent.first)..Offset(sent.end);
    let error = &sent.error[..sent.error.floor_char_boundary(ERROR_BYTES_MAX)];
    let range = Acknowledgement {
        pause: Duration::from_millis(sent.pause_ms.into()),
        may_be_repeated: kind != AcknowledgeKind::Renew,
        error: (!error.is_empty()).then(|| error.into()),
        ..Acknowledgement::new(offsets.clone(), kind)
    };
    let lock = EarlierLock { offsets, delivery, leader_epoch: LeaderEpoch(sent.leader_epoch) };
    Ok(DecodedAcknowledgement { partition, range, lock })
}
