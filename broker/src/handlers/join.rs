//! Join tokens for new brokers. Only administrators create them.

use std::time::Duration;

use quire_protocol::ErrorCode;

use super::caller::Caller;
use crate::cluster;
use crate::error::RequestError;
use crate::tls::token::JoinToken;

pub(crate) async fn create_token(caller: &Caller, age: Duration) -> Result<JoinToken, RequestError> {
    let (context, principal) = (&caller.context, &caller.principal);
    if !context.metadata.image().acls().is_named_administrator(principal) {
        let message = format!("{principal} is no administrator, and may not let brokers into the cluster");
        return Err(RequestError::new(ErrorCode::NotAuthorized, message));
    }
    let token = cluster::issue_token(&*context.metadata, age).await?;
    tracing::info!(principal, "made a join token");
    Ok(token)
}
