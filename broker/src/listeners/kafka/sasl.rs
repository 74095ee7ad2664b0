//! SaslHandshake and SaslAuthenticate: a login with user name and password. Until it completes, only these
//! and ApiVersions are served, one at a time, and none may exceed `HELLO_BYTES_MAX`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::{Buf, Bytes};
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use quire_engine::controller::logins::{Password, ScramKeys};
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::api::{self, EncodedResponse, RequestHeader};
use super::client::ListenerState;
use super::connection::write_response;
use super::frames::{self, CloseReason, Request};
use super::scram::{self, Challenge, ClientFirst};
use super::{errors, versions};
use crate::handlers::context::Context;
use crate::handlers::login::Login;
use crate::threads::blocking;
use crate::tls::password::{Hash, ITERATIONS, SALT_LEN};

/// The maximum number of concurrent PLAIN password checks. Each takes milliseconds of CPU time.
pub(super) const PLAIN_CHECKS_MAX: usize = 4;
/// The delay before a failure is reported. It slows password guessing, and clients that retry at once.
const FAILURE_DELAY: Duration = Duration::from_millis(100);
/// Each mechanism with its hash function, if it is SCRAM.
const MECHANISMS: [(&str, Option<Hash>); 3] =
    [("SCRAM-SHA-512", Some(Hash::Sha512)), ("SCRAM-SHA-256", Some(Hash::Sha256)), ("PLAIN", None)];
const NO_LOGIN_MESSAGE: &str = "this listener needs a login: set security.protocol to SASL_SSL or SASL_PLAINTEXT, a mechanism, a user and a password";

enum LoginError {
    /// The client gets this message.
    Reported(&'static str),
    Closed(CloseReason),
}

impl From<&'static str> for LoginError {
    fn from(why: &'static str) -> LoginError {
        LoginError::Reported(why)
    }
}

impl From<CloseReason> for LoginError {
    fn from(close: CloseReason) -> LoginError {
        LoginError::Closed(close)
    }
}

/// One SASL login in progress.
struct SaslExchange<'a, S> {
    stream: &'a mut S,
    peer: IpAddr,
    listener: &'a ListenerState,
    context: &'a Context,
    /// After SaslHandshake version 0, tokens have only a length prefix, and no Kafka header.
    is_bare: bool,
    /// The request that carried the last token.
    head: Option<RequestHeader>,
    /// The name for the log, only if such a user exists: an unknown name may be a misplaced password.
    user: Option<Arc<str>>,
}

pub(super) async fn log_in(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    peer: IpAddr,
    listener: &ListenerState,
    context: &Context,
) -> Result<Login, CloseReason> {
    let mut exchange =
        SaslExchange { stream, peer, listener, context, is_bare: false, head: None, user: None };
    let outcome = match exchange.negotiate_mechanism().await? {
        Some(hash) => exchange.log_in_scram(hash).await,
        None => exchange.log_in_plain().await,
    };
    let why = match outcome {
        Ok(login) => return Ok(login),
        Err(LoginError::Closed(close)) => return Err(close),
        Err(LoginError::Reported(why)) => why,
    };
    tokio::time::sleep(FAILURE_DELAY).await;
    if let Some(head) = exchange.head {
        let response = SaslAuthenticateResponse::default()
            .with_error_code(errors::SASL_AUTHENTICATION_FAILED)
            .with_error_message(Some(why.into()));
        // The failure is logged even if the client has disconnected.
        let _ = exchange.respond(head.api.name, head.encode(&response)?).await;
    }
    Err(CloseReason::rejected(format!(
        "the login of {} failed: {why}",
        exchange.user.as_deref().unwrap_or("an unknown user")
    )))
}

impl<S: AsyncRead + AsyncWrite + Unpin> SaslExchange<'_, S> {
    /// Negotiates the mechanism. PLAIN exposes the password, so it needs TLS.
    async fn negotiate_mechanism(&mut self) -> Result<Option<Hash>, CloseReason> {
        let mut request = self.read_request().await?;
        while request.api.key == api::API_VERSIONS {
            self.respond(request.api.name, versions::respond(&mut request)?).await?;
            request = self.read_request().await?;
        }
        let head = expect_api_key(&request, api::SASL_HANDSHAKE)?;
        let message: SaslHandshakeRequest = api::decode(&mut request)?;
        let offered: Vec<_> = MECHANISMS
            .into_iter()
            .filter(|(_, hash)| hash.is_some() || self.listener.tls.is_some())
            .collect();
        let chosen =
            offered.iter().find(|(name, _)| *name == message.mechanism.as_str()).map(|(_, hash)| *hash);
        let response = SaslHandshakeResponse::default()
            .with_error_code(if chosen.is_some() { errors::NONE } else { errors::UNSUPPORTED_SASL_MECHANISM })
            .with_mechanisms(offered.into_iter().map(|(name, _)| name.into()).collect());
        self.respond(head.api.name, head.encode(&response)?).await?;
        self.is_bare = head.version == 0;
        chosen.ok_or_else(|| CloseReason::rejected("the client's SASL mechanism is not offered: use SCRAM-SHA-512, SCRAM-SHA-256, or PLAIN over TLS"))
    }

    async fn log_in_scram(&mut self, hash: Hash) -> Result<Login, LoginError> {
        let token = self.read_token().await?;
        let first = ClientFirst::parse(&token)?;
        let password = self.password_of(&first.user);
        let challenge = Challenge::new(&first, &password, &scram::nonce());
        self.send_token(challenge.message.clone()).await?;
        let signature = challenge.verify(hash, &self.read_token().await?)?;
        self.accept_login(&first.user, password, signature).await
    }

    async fn log_in_plain(&mut self) -> Result<Login, LoginError> {
        let token = self.read_token().await?;
        let [acts_as, user, given] = token.split('\0').collect::<Vec<_>>()[..] else {
            return Err("the PLAIN message is malformed".into());
        };
        if !acts_as.is_empty() && acts_as != user {
            return Err(scram::AUTHZID_MISMATCH.into());
        }
        let password = self.password_of(user);
        let permit = self.listener.plain_checks.open_account(&self.peer.to_string()).reserve(1).await;
        let (given, known) = (given.to_owned(), Arc::clone(&password));
        let keys = blocking(move || {
            // The check holds the permit, because it continues if the client disconnects.
            let _permit = permit;
            Hash::Sha256.keys(given.as_bytes(), &known.salt, known.iterations)
        });
        verify_slices_are_equal(&keys.await.stored, &password.sha256.stored)
            .map_err(|_| scram::WRONG_CREDENTIALS)?;
        self.accept_login(user, password, String::new()).await
    }

    async fn accept_login(
        &mut self,
        user: &str,
        password: Arc<Password>,
        last: String,
    ) -> Result<Login, LoginError> {
        let login =
            Login::by_password(&self.context.image(), user, password).ok_or(scram::WRONG_CREDENTIALS)?;
        self.send_token(last).await?;
        Ok(login)
    }

    /// Returns a user's stored password. A name without one gets a decoy that nothing matches, with a salt
    /// that is equal each time and on all brokers. So neither responses nor timing reveal which users exist.
    fn password_of(&mut self, name: &str) -> Arc<Password> {
        let image = self.context.image();
        let secret = blake3::derive_key(
            "quire salts of unknown users",
            image.authority().map_or(&[], |sealed| sealed),
        );
        let salt = blake3::keyed_hash(&secret, name.as_bytes()).as_bytes()[..SALT_LEN].to_vec();
        let [sha256, sha512] = [32, 64].map(|len| ScramKeys { stored: vec![0; len], server: vec![0; len] });
        let decoy = Arc::new(Password { salt, iterations: ITERATIONS, sha256, sha512 });
        let user = image.logins().user(name);
        self.user = user.map(|user| Arc::clone(&user.name));
        user.and_then(|user| user.password.clone()).unwrap_or(decoy)
    }

    async fn read_token(&mut self) -> Result<String, LoginError> {
        let bytes = if self.is_bare {
            self.read_frame().await?
        } else {
            let mut request = self.read_request().await?;
            self.head = Some(expect_api_key(&request, api::SASL_AUTHENTICATE)?);
            api::decode::<SaslAuthenticateRequest>(&mut request)?.auth_bytes
        };
        Ok(String::from_utf8(bytes.into()).map_err(|_| "the SASL message is not UTF-8")?)
    }

    async fn send_token(&mut self, token: String) -> Result<(), CloseReason> {
        let response = match self.head {
            Some(head) => head.encode(
                &SaslAuthenticateResponse::default().with_error_message(None).with_auth_bytes(token.into()),
            )?,
            None => EncodedResponse::of([&[0; 4], token.as_bytes()].concat()[..].into()),
        };
        self.respond("SaslAuthenticate", response).await
    }

    async fn respond(&mut self, api: &'static str, response: EncodedResponse<'_>) -> Result<(), CloseReason> {
        self.context.metrics.count_kafka_response(api, Some(&response.errors.0));
        write_response(self.stream, response, &[]).await
    }

    async fn read_request(&mut self) -> Result<Request, CloseReason> {
        let mut frame = self.read_frame().await?;
        let (Ok(Some(api)), Ok(version)) = (frame.try_get_i16().map(api::find_api), frame.try_get_i16())
        else {
            return Err(CloseReason::rejected(NO_LOGIN_MESSAGE));
        };
        frames::parse_header(api, version, frame.into(), None)
    }

    async fn read_frame(&mut self) -> Result<Bytes, CloseReason> {
        let length = self.stream.read_u32().await?;
        frames::reject_tls_or_http(&length.to_be_bytes())?;
        if length as usize > limits::HELLO_BYTES_MAX {
            return Err(CloseReason::rejected(NO_LOGIN_MESSAGE));
        }
        let mut frame = vec![0; length as usize];
        self.stream.read_exact(&mut frame).await?;
        Ok(frame.into())
    }
}

fn expect_api_key(request: &Request, key: i16) -> Result<RequestHeader, CloseReason> {
    if request.api.key == key && request.api.supports_version(request.version) {
        return Ok(RequestHeader::of(request));
    }
    Err(CloseReason::rejected(format!(
        "client {:?} sent {}, but {NO_LOGIN_MESSAGE}",
        request.client_id, request.api.name
    )))
}

/// Responds to a SASL request on a listener without SASL, or after the login.
pub(super) fn illegal_state_response(request: &mut Request) -> Result<EncodedResponse<'static>, CloseReason> {
    api::validated_body(request)?;
    let (head, error) = (RequestHeader::of(request), errors::ILLEGAL_SASL_STATE);
    match head.api.key {
        api::SASL_HANDSHAKE => head.encode(&SaslHandshakeResponse::default().with_error_code(error)),
        _ => head.encode(
            &SaslAuthenticateResponse::default()
                .with_error_code(error)
                .with_error_message(Some("no login is expected here".into())),
        ),
    }
}
