//! Join tokens, which only administrators create, and the connections that join.

use std::time::Duration;

use quire_cluster::cluster;
use quire_cluster::cluster::join::admit::JoinHandler;
use quire_engine::controller::image::tokens::{Token, TokenIssuer, token_id};
use quire_engine::controller::{Image, Request};
use quire_node::tls::authority::{self, PublicKey, Subject};
use quire_node::tls::certificates::ADMINISTRATOR;
use quire_node::tls::signer::SignError;
use quire_node::tls::token::JoinToken;
use quire_peers::certificates::SignedCert;
use quire_protocol::{BrokerId, ErrorCode, command, limits, sentence};
use quire_services::audit::{Event, Origin};
use quire_shard::error::RequestError;

use super::access::{self, Operation, Resource};
use super::audit::{self, PendingChange};
use super::caller::Caller;
use super::context::Context;

pub async fn create_token(caller: &Caller, age: Duration) -> Result<JoinToken, RequestError> {
    let context = &caller.context;
    let principal = &caller.principal;
    let change = PendingChange::begin(caller, || {
        Event::change("token.create").with_detail("valid_seconds", age.as_secs())
    });
    if !context.metadata.image().acls().is_named_administrator(caller.requester()) {
        let message = format!("{principal} is no administrator, and may not let brokers into the cluster");
        return change.finish(Err(RequestError::new(ErrorCode::NotAuthorized, message)));
    }
    let issuer = TokenIssuer { principal: principal.as_str().into(), host: Some(caller.host) };
    let token = change.finish_on(
        cluster::issue_token(&*context.metadata, &context.clock, age, issuer).await,
        JoinToken::id,
    )?;
    tracing::info!(principal, id = token.id(), "made a join token");
    Ok(token)
}

/// A token that has not expired.
pub struct ListedToken {
    pub id: String,
    pub token: Token,
    pub is_suspended: bool,
}

pub fn list_tokens(caller: &Caller) -> Result<Vec<ListedToken>, RequestError> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    Ok(unexpired_tokens(&caller.image()).collect())
}

pub(super) fn unexpired_tokens(image: &Image) -> impl Iterator<Item = ListedToken> {
    let now = authority::now();
    image.tokens().filter(move |(_, token)| now < token.expires_at).map(|(hash, token)| ListedToken {
        id: token_id(hash),
        token: token.clone(),
        is_suspended: token.is_suspended(image),
    })
}

pub async fn withdraw_token(caller: &Caller, id: &str) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    caller.context.cluster.catch_up_within(limits::PROPOSE_TIME_MAX).await?;
    let hash = caller.image().tokens().map(|(hash, _)| *hash).find(|hash| token_id(hash) == id);
    // The error does not repeat the id, which may be a whole token by mistake.
    let hash = hash.ok_or_else(|| {
        let message =
            sentence!("no join token has this id; '{}' shows them", command!("cluster token --list"));
        RequestError::new(ErrorCode::NotPossible, message)
    })?;
    audit::propose(caller, Request::WithdrawToken { hash }).await?;
    tracing::info!(principal = caller.principal, id, "withdrew a join token");
    Ok(())
}

/// A connection that presents a join token or proves the members' secret.
pub struct Joiner<'a> {
    pub context: &'a Context,
    pub client: Origin,
}

impl JoinHandler for Joiner<'_> {
    fn record_join(&self, secret_hash: Option<[u8; 32]>, result: Result<BrokerId, ErrorCode>) {
        self.context.audit(|| {
            let image = self.context.image();
            let known = image.tokens().find(|(hash, _)| Some(**hash) == secret_hash);
            let issuer = known.and_then(|(_, token)| token.issuer.as_ref());
            let event = Event::change("broker.join")
                .by(self.client.clone())
                .with_detail("token", known.map(|(hash, _)| token_id(hash)))
                .with_detail("issuer", issuer.map(|issuer| &*issuer.principal));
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
