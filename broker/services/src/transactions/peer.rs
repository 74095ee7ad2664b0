//! The requests between brokers for transactions: markers to leaders, and enlistments to coordinators.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::transaction::request::{
    Enlistment, MarkerOutcome, MarkerStatus, Participant, TransactionalProducer,
};
use quire_peers::peers::{PeerError, Peers, failure};
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::rpc::peer::{
    self, EnlistRequest, EnlistResponse, Failure, MarkersRequest, MarkersResponse, request, response,
};
use quire_protocol::transaction::{TransactionErrorKind, TransactionNumber, TransactionOutcome};
use quire_protocol::{
    BrokerId, ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId, TopicPartition, limits,
};
use quire_shard::error::{RequestError, Result};

use super::Transactions;

/// The timeout of a request with markers. The leader has time to commit them, and the request ends before they are repeated.
const MARKERS_TIME_MAX: Duration = limits::MARKER_COMMIT_TIME_MAX.saturating_add(Duration::from_secs(1));

/// A marker's reason is cut to this length, so that the reasons of one request fit a response.
const REASON_CHARS_MAX: usize = 512;
const _: () =
    assert!(limits::MARKERS_PER_REQUEST_MAX * (4 * REASON_CHARS_MAX + 8) <= limits::PEER_MESSAGE_BYTES_MAX);

/// The kinds of error that a coordinator has for an enlistment.
const ENLIST_ERRORS: [TransactionErrorKind; 4] = [
    TransactionErrorKind::Fenced,
    TransactionErrorKind::ProducerIdMismatch,
    TransactionErrorKind::InvalidState,
    TransactionErrorKind::Concurrent,
];

/// Has another broker write markers, and returns the outcome of each.
pub(super) async fn send_markers(
    peers: &Peers,
    to: BrokerId,
    markers: Vec<(Marker, Participant)>,
) -> Vec<MarkerOutcome> {
    let request =
        request::Body::Markers(MarkersRequest { markers: markers.iter().map(encode_marker).collect() });
    match peers.call_for_clients(to, request, MARKERS_TIME_MAX).await {
        Ok(response::Body::Markers(response)) if response.is_written.len() == markers.len() => {
            decode_outcomes(response)
        }
        response => {
            tracing::debug!(broker = to.0, ?response, "markers were not written");
            let reason = match response {
                Ok(_) => "it sent an unexpected response".to_owned(),
                Err(PeerError::Unreachable { why, .. }) => format!("it cannot be reached: {why}"),
                Err(PeerError::Lost { why, .. }) => format!("it did not respond: {why}"),
                Err(PeerError::Failed { message, .. }) => message.into(),
                Err(error) => error.to_string(),
            };
            vec![Err(reason.into()); markers.len()]
        }
    }
}

/// Adds or verifies participants at a coordinator on another broker.
pub(super) async fn forward_enlistment(
    peers: &Peers,
    to: BrokerId,
    principal: &str,
    sender: TransactionalProducer,
    participants: &[Participant],
    enlistment: Enlistment,
) -> Result<TransactionNumber> {
    let request = request::Body::Enlist(EnlistRequest {
        transactional_id: sender.transactional_id.to_string(),
        producer_id: sender.producer.id.0,
        producer_epoch: sender.producer.epoch.0.into(),
        participants: participants.iter().map(encode_participant).collect(),
        may_add: enlistment == Enlistment::Add,
        principal: principal.to_owned(),
    });
    let unreachable = |why: &str| {
        RequestError::new(
            ErrorCode::NotCoordinator,
            format!("the transaction coordinator did not respond: {why}"),
        )
    };
    match peers.call_for_clients(to, request, limits::GROUP_RESPONSE_TIME_MAX).await {
        Ok(response::Body::Enlist(response)) => decode_enlisted(response),
        Ok(_) => Err(unreachable("it sent an unexpected response")),
        Err(error @ PeerError::TooLong(_)) => Err(RequestError::invalid(error.to_string())),
        Err(error) => Err(unreachable(&error.to_string())),
    }
}

/// Serves another broker's markers.
pub(super) async fn write_markers(
    own: Arc<Transactions>,
    _: BrokerId,
    request: MarkersRequest,
) -> response::Body {
    let markers: Option<Vec<_>> = request.markers.into_iter().map(decode_marker).collect();
    let Some(markers) = markers.filter(|it| it.len() <= limits::MARKERS_PER_REQUEST_MAX) else {
        return malformed();
    };
    response::Body::Markers(encode_outcomes(&own.local.write_all(markers).await))
}

/// Serves an enlistment that another broker has authorized.
pub(super) async fn enlist(own: Arc<Transactions>, _: BrokerId, request: EnlistRequest) -> response::Body {
    let producer = decode_producer(request.producer_id, request.producer_epoch);
    let participants: Option<Vec<_>> = request.participants.into_iter().map(decode_participant).collect();
    let Some((producer, participants)) = producer.zip(participants) else { return malformed() };
    let sender = TransactionalProducer { transactional_id: request.transactional_id.into(), producer };
    let enlistment = if request.may_add { Enlistment::Add } else { Enlistment::Verify };
    let result = own.enlist_here(&request.principal, sender, participants, enlistment).await;
    response::Body::Enlist(encode_enlisted(result))
}

pub(super) fn malformed() -> response::Body {
    failure(ErrorCode::InvalidRequest, "a field of the request is out of range")
}

fn encode_outcomes(outcomes: &[MarkerOutcome]) -> MarkersResponse {
    let reasons = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    MarkersResponse {
        is_written: outcomes.iter().map(|outcome| outcome.is_ok()).collect(),
        is_superseded: outcomes.iter().map(|outcome| *outcome == Ok(MarkerStatus::Superseded)).collect(),
        failures: reasons.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect()).collect(),
    }
}

fn decode_outcomes(response: MarkersResponse) -> Vec<MarkerOutcome> {
    let mut reasons = response.failures.iter().map(String::as_str);
    let decode = |(index, is_written): (usize, bool)| match is_written {
        true if response.is_superseded.get(index) == Some(&true) => Ok(MarkerStatus::Superseded),
        true => Ok(MarkerStatus::Written),
        false => Err(reasons.next().unwrap_or("the marker failed").into()),
    };
    response.is_written.iter().copied().enumerate().map(decode).collect()
}

fn encode_enlisted(result: Result<TransactionNumber>) -> EnlistResponse {
    match result {
        Ok(number) => EnlistResponse { number: number.0, ..EnlistResponse::default() },
        Err(error) => EnlistResponse {
            number: 0,
            transaction_error: error.transaction.map_or(0, |kind| kind as u32),
            failure: Some(Failure::new(error.code, error.message)),
        },
    }
}

fn decode_enlisted(response: EnlistResponse) -> Result<TransactionNumber> {
    let Some(failure) = response.failure else { return Ok(TransactionNumber(response.number)) };
    let transaction = ENLIST_ERRORS.into_iter().find(|kind| *kind as u32 == response.transaction_error);
    Err(RequestError { transaction, ..RequestError::new(failure.error_code(), failure.sentence()) })
}

fn encode_marker((marker, participant): &(Marker, Participant)) -> peer::Marker {
    peer::Marker {
        participant: Some(encode_participant(participant)),
        producer_id: marker.producer.id.0,
        producer_epoch: marker.producer.epoch.0.into(),
        number: marker.number.0,
        is_commit: marker.outcome == TransactionOutcome::Commit,
    }
}

fn decode_marker(marker: peer::Marker) -> Option<(Marker, Participant)> {
    let producer = decode_producer(marker.producer_id, marker.producer_epoch)?;
    let number = (marker.number <= Sequence::MAX.0).then_some(TransactionNumber(marker.number))?;
    let outcome = if marker.is_commit { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    Some((Marker { producer, number, outcome }, decode_participant(marker.participant?)?))
}

pub(super) fn decode_producer(id: u64, epoch: u32) -> Option<ProducerIdentity> {
    let epoch = ProducerEpoch(epoch.try_into().ok()?);
    (i64::try_from(id).is_ok() && epoch <= ProducerEpoch::MAX)
        .then_some(ProducerIdentity { id: ProducerId(id), epoch })
}

pub(super) fn encode_participant(participant: &Participant) -> peer::Participant {
    match participant {
        Participant::Partition(id) => {
            peer::Participant { topic_id: id.topic.0.to_vec().into(), partition: id.partition.0, group: None }
        }
        Participant::Group(group) => {
            peer::Participant { group: Some(group.to_string()), ..Default::default() }
        }
    }
}

pub(super) fn decode_participant(participant: peer::Participant) -> Option<Participant> {
    if let Some(group) = participant.group {
        return Some(Participant::Group(group.into()));
    }
    let topic = TopicId(participant.topic_id[..].try_into().ok()?);
    Some(Participant::Partition(TopicPartition { topic, partition: PartitionIndex(participant.partition) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_round_trip_and_fields_out_of_range_are_rejected() {
        let producer = ProducerIdentity { id: ProducerId(9), epoch: ProducerEpoch::MAX };
        let marker = Marker { producer, number: TransactionNumber(4), outcome: TransactionOutcome::Commit };
        let partition = TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(2) };
        for participant in [Participant::Partition(partition), Participant::Group("".into())] {
            let write = (marker, participant);
            let encoded = encode_marker(&write);
            assert_eq!(decode_marker(encoded.clone()), Some(write));
            assert_eq!(decode_marker(peer::Marker { producer_epoch: 1 << 15, ..encoded.clone() }), None);
            assert_eq!(decode_marker(peer::Marker { number: 1 << 31, ..encoded }), None);
        }
    }

    #[test]
    fn each_failed_marker_keeps_its_reason() {
        let outcomes = [
            Ok(MarkerStatus::Written),
            Err("disk full".into()),
            Ok(MarkerStatus::Superseded),
            Err("no leader".into()),
        ];
        let response = encode_outcomes(&outcomes);
        assert_eq!(response.is_written, [true, false, true, false]);
        assert_eq!(decode_outcomes(response), outcomes);
        let long = encode_outcomes(&[Err("é".repeat(2 * REASON_CHARS_MAX).into())]);
        assert_eq!(long.failures, ["é".repeat(REASON_CHARS_MAX)]);
    }

    #[test]
    fn an_enlistments_error_keeps_its_kind() {
        let errors = ENLIST_ERRORS.map(|kind| Err(RequestError::of_transaction(kind, "why")));
        for result in
            errors.into_iter().chain([Ok(TransactionNumber(0)), Err(RequestError::unavailable("why"))])
        {
            assert_eq!(decode_enlisted(encode_enlisted(result.clone())), result);
        }
    }
}
