//! FindCoordinator.

use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;
use quire_handlers::{groups, transactions};

use super::client::Client;
use super::errors::{self, Failure, RequestKind, TransactionRequest};
use super::metadata::str_bytes;

/// From this version on, one request can look up several coordinators.
const BATCH_LOOKUP_VERSION: i16 = 4;
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;

pub(super) async fn find_coordinators(
    client: &Client,
    request: FindCoordinatorRequest,
    version: i16,
) -> FindCoordinatorResponse {
    if version < BATCH_LOOKUP_VERSION {
        let found = find_coordinator(client, request.key, request.key_type).await;
        return FindCoordinatorResponse::default()
            .with_error_code(found.error_code)
            .with_error_message(found.error_message)
            .with_node_id(found.node_id)
            .with_host(found.host)
            .with_port(found.port);
    }
    let mut found = Vec::with_capacity(request.coordinator_keys.len());
    for key in request.coordinator_keys {
        found.push(find_coordinator(client, key, request.key_type).await);
    }
    FindCoordinatorResponse::default().with_coordinators(found)
}

async fn find_coordinator(client: &Client, key: StrBytes, key_type: i8) -> Coordinator {
    let coordinator = Coordinator::default().with_node_id((-1).into()).with_port(-1).with_error_message(None);
    let found = match key_type {
        KEY_TYPE_GROUP => match client.check_coordinator_known(&key) {
            Ok(()) => groups::coordinator_of(&client.caller, &key).await.map(|location| location.leader),
            Err(error) => Err(error),
        }
        .map_err(|error| {
            Failure::new(errors::error_code(error.code, RequestKind::Coordinator), error.message)
        }),
        KEY_TYPE_TRANSACTION => match client.check_transaction_coordinator_known(&key) {
            Ok(()) => transactions::find_broker(&client.caller, &key).await,
            Err(error) => Err(error),
        }
        .map_err(|error| Failure::new(TransactionRequest::FindCoordinator.error_code(&error), error.message)),
        _ => Err(Failure::new(
            errors::INVALID_REQUEST,
            "only groups and transactional ids have coordinators; a share group's also stores its state",
        )),
    };
    match found {
        Ok(broker) => match client.endpoint(&client.caller.image(), broker) {
            Some(at) => coordinator.with_key(key).with_node_id(at.id).with_host(at.host).with_port(at.port),
            None => coordinator.with_key(key).with_error_code(errors::COORDINATOR_NOT_AVAILABLE),
        },
        Err(failure) => coordinator
            .with_key(key)
            .with_error_code(failure.error_code)
            .with_error_message(Some(str_bytes(&failure.message))),
    }
}
