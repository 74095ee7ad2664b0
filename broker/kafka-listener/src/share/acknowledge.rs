//! ShareAcknowledge, and the acknowledgements in a ShareFetch. They succeed only once the coordinator has committed them.

use kafka_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use quire_engine::share::{AcknowledgeKind, Acknowledgement};
use quire_handlers::share::{PendingCommit, ShareSession};
use quire_protocol::{Offset, TopicPartition, limits};

use super::codec::{SessionRequest, SessionResponse};
use super::session::{OPENING_EPOCH, SessionKey};
use crate::client::Client;
use crate::errors::{self, Failure};

/// The commit or the error of each partition that a request acknowledges.
pub(super) struct PendingAcknowledgements(Vec<(TopicPartition, Result<PendingCommit, Failure>)>);

pub(crate) async fn respond(
    client: &Client,
    request: SessionRequest,
) -> Result<SessionResponse<'_>, Failure> {
    let key = SessionKey::authorize(&client.caller, &request)?;
    if request.epoch == OPENING_EPOCH {
        return Err(Failure::new(
            errors::INVALID_SHARE_SESSION_EPOCH,
            "only ShareFetch opens a share session",
        ));
    }
    let open = client.share_sessions.resume(&key, request.epoch)?;
    let mut session = open.lock().await;
    let mut response = SessionResponse::new(session.lock_duration(&client.caller));
    let pending = PendingAcknowledgements::apply(client, &mut session, &request);
    // A closed session releases its other records without waiting for the commit.
    drop(session);
    drop(open);
    pending.wait_for_commits(&mut response).await;
    Ok(response)
}

impl PendingAcknowledgements {
    pub(super) fn apply(
        client: &Client,
        session: &mut ShareSession,
        request: &SessionRequest,
    ) -> PendingAcknowledgements {
        let mut pending = Vec::new();
        for (&id, batches) in request.partitions.iter().filter(|(_, batches)| !batches.is_empty()) {
            let commit = match to_ranges(batches, request.is_renewal) {
                Ok(ranges) => {
                    session.acknowledge(&client.caller, id, &ranges).map_err(Failure::of_acknowledgement)
                }
                Err(why) => Err(Failure::new(errors::INVALID_REQUEST, why)),
            };
            pending.push((id, commit));
        }
        PendingAcknowledgements(pending)
    }

    pub(super) async fn wait_for_commits(self, response: &mut SessionResponse<'_>) {
        for (id, commit) in self.0 {
            let outcome = match commit {
                Ok(commit) => commit.wait().await.map_err(Failure::of_acknowledgement),
                Err(failure) => Err(failure),
            };
            response.partitions.entry(id).or_default().acknowledge_failure = outcome.err();
        }
    }
}

/// A batch has one type for all its offsets, or one for each.
fn to_ranges(
    batches: &[AcknowledgementBatch],
    is_renewal: bool,
) -> Result<Vec<Acknowledgement>, &'static str> {
    let (mut ranges, mut previous_last) = (Vec::new(), -1);
    for batch in batches {
        if batch.first_offset <= previous_last || batch.last_offset < batch.first_offset {
            return Err("acknowledged offsets must ascend, and must not be negative");
        }
        previous_last = batch.last_offset;
        let (mut first, count) =
            (batch.first_offset as u64, batch.last_offset.abs_diff(batch.first_offset) + 1);
        let offsets_per_type = match batch.acknowledge_types.len() as u64 {
            1 => count,
            types if types == count => 1,
            _ => return Err("an acknowledgement batch needs one type, or one for each offset"),
        };
        for run in batch.acknowledge_types.chunk_by(i8::eq) {
            let kind = match run[0] {
                0 => AcknowledgeKind::Gap,
                1 => AcknowledgeKind::Accept,
                2 => AcknowledgeKind::Release,
                3 => AcknowledgeKind::Reject,
                4 if is_renewal => AcknowledgeKind::Renew,
                _ => return Err("the acknowledge types are 0 to 3, and 4 in a request that sets IsRenewAck"),
            };
            if ranges.len() == limits::KAFKA_REQUEST_ITEMS_MAX {
                return Err("the request acknowledges more ranges than a member can hold");
            }
            let end = first + run.len() as u64 * offsets_per_type;
            ranges.push(Acknowledgement::new(Offset(first)..Offset(end), kind));
            first = end;
        }
    }
    Ok(ranges)
}
