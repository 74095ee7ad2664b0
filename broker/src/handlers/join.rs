//! Join tokens, which only administrators create, and the connections that join.

use std::time::Duration;

use quire_protocol::{BrokerId, ErrorCode};
use quire_shard::error::RequestError;

use super::audit::{self, PendingChange};
use super::caller::Caller;
use super::context::Context;
use crate::audit::{Event, Origin};
use crate::cluster;
use crate::cluster::join::admit::JoinHandler;
use crate::tls::authority::{PublicKey, Subject};
use crate::tls::certificates::ADMINISTRATOR;
use crate::tls::live::SignedCert;
use crate::tls::signer::SignError;
use crate::tls::token::JoinToken;

pub(crate) async fn create_token(caller: &Caller, age: Duration) -> Result<JoinToken, RequestError> {
    let context = &caller.context;
    let principal = &caller.principal;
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

/// A connection that presents a join token or proves the members' secret.
pub(crate) struct Joiner<'a> {
    pub(crate) context: &'a Context,
    pub(crate) client: Origin,
}

impl JoinHandler for Joiner<'_> {
    fn record_join(&self, result: Result<BrokerId, ErrorCode>) {
        self.context.audit(|| {
            let event = Event::change("broker.join").by(self.client.clone());
            match result {
                Ok(broker) => event.on(&broker.to_string()),
                Err(code) => audit::mark_failed(event, code),
            }
        });
    }

    fn record_refused_administrator(&self, code: ErrorCode) {
        self.context.audit(|| {
            audit::mark_failed(Event::change("user.certify").by(self.client.clone()).on(ADMINISTRATOR), code)
        });
    }

    async fn sign_administrator(&self, key: PublicKey) -> Result<SignedCert, SignError> {
        let series = self.context.metadata.image().logins().series(ADMINISTRATOR);
        let signed = self
            .context
            .features
            .certificates
            .sign_client(Subject::client(ADMINISTRATOR, series), key)
            .await?;
        self.context.audit(|| {
            let event = Event::change("user.certify").by(self.client.clone()).on(ADMINISTRATOR);
            event.with_detail("expires_at", signed.certificate.expires_at.0)
        });
        tracing::info!("signed an administrator's certificate for a client with the members' secret");
        Ok(signed)
    }
}
