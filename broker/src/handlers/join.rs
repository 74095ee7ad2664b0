//! Join tokens for new brokers. Only administrators create them.

use std::time::Duration;

use quire_protocol::{BrokerId, ErrorCode};

use super::audit::{self, PendingChange};
use super::caller::Caller;
use super::context::Context;
use crate::audit::{Event, Origin};
use crate::cluster;
use crate::error::RequestError;
use crate::tls::token::JoinToken;

pub(crate) async fn create_token(caller: &Caller, age: Duration) -> Result<JoinToken, RequestError> {
    let (context, principal) = (&caller.context, &caller.principal);
    let change = PendingChange::begin(caller, || {
        Event::change("token.create").with_detail("valid_seconds", age.as_secs())
    });
    if !context.metadata.image().acls().is_named_administrator(caller.requester()) {
        let message = format!("{principal} is no administrator, and may not let brokers into the cluster");
        return change.finish(Err(RequestError::new(ErrorCode::NotAuthorized, message)));
    }
    let token = change.finish(cluster::issue_token(&*context.metadata, age).await)?;
    tracing::info!(principal, "made a join token");
    Ok(token)
}

/// Records that a broker was admitted to the cluster, or was not.
pub(crate) fn record_join(context: &Context, client: Origin, result: Result<BrokerId, ErrorCode>) {
    context.audit(|| {
        let event = Event::change("broker.join").by(client);
        match result {
            Ok(broker) => event.on(&broker.to_string()),
            Err(code) => audit::mark_failed(event, code),
        }
    });
}
