//! SaslHandshake and SaslAuthenticate: a login with a password or an OAuth token. Until it completes, only these
//! and ApiVersions are served, one at a time, and only a token may exceed `HELLO_BYTES_MAX`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::messages::{
    ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use quire_engine::controller::image::logins::ScramMechanism;
use quire_handlers::audit::record_login;
use quire_handlers::context::Context;
use quire_handlers::login::{Login, scram_name};
use quire_handlers::passwords::{self, FAILURE_DELAY, WRONG_CREDENTIALS};
use quire_host::clock::Clock;
use quire_kafka::scram::generate_nonce;
use quire_node::oauth::{Issuer, TokenError};
use quire_node::tls::authority;
use quire_protocol::limits;
use quire_services::audit::{Origin, Protocol};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, timeout};

use super::api::{self, EncodedResponse, RequestHeader};
use super::client::{Client, ListenerState};
use super::connection::write_response;
use super::frames::{self, CloseReason, Request};
use super::oauthbearer::{self, ClientResponse, SessionTimes, TokenSession};
use super::scram::{self, Challenge, ClientFirst};
use super::{errors, versions};

/// The mechanism's name in the audit log until one is negotiated.
const NO_MECHANISM: &str = "none";
/// The longest string of Kafka's protocol (bytes).
const CLIENT_ID_BYTES_MAX: usize = i16::MAX as usize;
const NO_LOGIN_MESSAGE: &str = "this listener needs a login: \
    set security.protocol to SASL_SSL or SASL_PLAINTEXT, a mechanism, a user and a password";

#[derive(Clone, Copy)]
enum Mechanism<'a> {
    Scram(ScramMechanism),
    Plain,
    OAuthBearer(&'a Issuer),
}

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
    /// The name for the logs, only if such a user exists or a valid token has it: an unknown name may be a misplaced password.
    user: Option<Arc<str>>,
    /// The name of the negotiated mechanism, for the audit log.
    mechanism: &'static str,
    frame_bytes_max: usize,
}

/// Returns the login, and its session if the client has logged in with a token.
pub(super) async fn log_in(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    peer: IpAddr,
    listener: &ListenerState,
    context: &Context,
) -> Result<(Login, Option<TokenSession>), CloseReason> {
    let mut exchange = SaslExchange::new(stream, peer, listener, context);
    let mut request = exchange.read_request().await?;
    while request.api.key == api::API_VERSIONS {
        exchange.respond(request.api.name, versions::respond(&mut request)?).await?;
        request = exchange.read_request().await?;
    }
    let outcome = match exchange.negotiate_mechanism(request).await {
        Err(close) => Err(close.into()),
        Ok(Mechanism::Scram(mechanism)) => exchange.log_in_scram(mechanism).await.map(|login| (login, None)),
        Ok(Mechanism::Plain) => exchange.log_in_plain().await.map(|login| (login, None)),
        Ok(Mechanism::OAuthBearer(issuer)) => {
            let outcome = exchange.log_in_bearer(issuer, None).await;
            outcome.map(|(login, ends_at)| (login, Some(TokenSession::new(ends_at))))
        }
    };
    exchange.conclude(outcome).await
}

/// Renews a session with another token for the same principal. `handshake` has been read, and no request is in flight.
pub(super) async fn reauthenticate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    client: &Client,
    session: &TokenSession,
    handshake: Request,
) -> Result<(), CloseReason> {
    let principal = client.caller.principal.as_str();
    let mut exchange =
        SaslExchange::new(stream, client.address.ip(), &client.listener, &client.caller.context);
    exchange.user = Some(principal.into());
    let renewing = async {
        let outcome = match exchange.negotiate_mechanism(handshake).await? {
            Mechanism::OAuthBearer(issuer) => exchange.log_in_bearer(issuer, Some(principal)).await,
            _ => exchange.read_token().await.and(Err("a connection cannot change its mechanism".into())),
        };
        exchange.conclude(outcome).await.map(|(_, ends_at)| session.renew(ends_at))
    };
    let renewed = timeout(limits::HELLO_TIME_MAX, renewing).await;
    renewed.unwrap_or_else(|_| {
        Err(CloseReason::rejected("the client did not finish its re-authentication in time"))
    })
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> SaslExchange<'a, S> {
    fn new(stream: &'a mut S, peer: IpAddr, listener: &'a ListenerState, context: &'a Context) -> Self {
        let frame_bytes_max = limits::HELLO_BYTES_MAX;
        SaslExchange {
            stream,
            peer,
            listener,
            context,
            is_bare: false,
            head: None,
            user: None,
            mechanism: NO_MECHANISM,
            frame_bytes_max,
        }
    }

    /// Negotiates the mechanism. PLAIN exposes the password, so it needs TLS.
    async fn negotiate_mechanism(&mut self, mut request: Request) -> Result<Mechanism<'a>, CloseReason> {
        let head = expect_api_key(&request, api::SASL_HANDSHAKE)?;
        let message: SaslHandshakeRequest = api::decode(&mut request)?;
        let listener = self.listener;
        let mut offered = vec![
            (scram_name(ScramMechanism::Sha512), Mechanism::Scram(ScramMechanism::Sha512)),
            (scram_name(ScramMechanism::Sha256), Mechanism::Scram(ScramMechanism::Sha256)),
        ];
        offered.extend(listener.listen.security.has_tls().then_some(("PLAIN", Mechanism::Plain)));
        offered
            .extend(listener.issuer.as_deref().map(|issuer| ("OAUTHBEARER", Mechanism::OAuthBearer(issuer))));
        let found = offered.iter().find(|(name, _)| *name == message.mechanism.as_str());
        let chosen = found.map(|(_, mechanism)| *mechanism);
        self.mechanism = found.map_or(self.mechanism, |(name, _)| *name);
        let response = SaslHandshakeResponse::default()
            .with_error_code(if chosen.is_some() { errors::NONE } else { errors::UNSUPPORTED_SASL_MECHANISM })
            .with_mechanisms(offered.into_iter().map(|(name, _)| name.into()).collect());
        self.respond(head.api.name, head.encode(&response)?).await?;
        self.is_bare = head.version == 0;
        chosen.ok_or_else(|| {
            CloseReason::rejected(
                "the client's SASL mechanism is not offered: \
            use SCRAM-SHA-512 or SCRAM-SHA-256; PLAIN needs TLS, and OAUTHBEARER also oauth.issuer",
            )
        })
    }

    /// Records the login in the audit log, and sends the message of a failed one to the client.
    async fn conclude<T>(&mut self, outcome: Result<T, LoginError>) -> Result<T, CloseReason> {
        let result = match &outcome {
            Ok(_) => Some(Ok(())),
            Err(LoginError::Reported(why)) => Some(Err(*why)),
            // The reason itself may quote the client's bytes.
            Err(LoginError::Closed(CloseReason::Rejected(_))) if self.mechanism == NO_MECHANISM => {
                Some(Err("the client chose no SASL mechanism that the listener offers"))
            }
            Err(LoginError::Closed(CloseReason::Rejected(_))) => {
                Some(Err("the client sent an invalid request during the SASL exchange"))
            }
            Err(LoginError::Closed(CloseReason::Gone)) => None,
        };
        if let Some(result) = result {
            let client = Origin::unknown(self.peer, Protocol::Kafka);
            record_login(self.context, &client, self.user.as_deref(), self.mechanism, result);
        }
        let why = match outcome {
            Ok(login) => return Ok(login),
            Err(LoginError::Closed(close)) => return Err(close),
            Err(LoginError::Reported(why)) => why,
        };
        tokio::time::sleep(FAILURE_DELAY).await;
        if let Some(head) = self.head {
            let response = SaslAuthenticateResponse::default()
                .with_error_code(errors::SASL_AUTHENTICATION_FAILED)
                .with_error_message(Some(why.into()));
            // The failure is logged even if the client has disconnected.
            let _ = self.respond(head.api.name, head.encode(&response)?).await;
        }
        Err(CloseReason::rejected(format!(
            "the login of {} failed: {why}",
            self.user.as_deref().unwrap_or("an unknown user").escape_debug()
        )))
    }

    async fn log_in_scram(&mut self, mechanism: ScramMechanism) -> Result<Login, LoginError> {
        let token = self.read_token().await?;
        let first = ClientFirst::parse(&token)?;
        passwords::wait_for_new_passwords(self.context).await;
        self.user = passwords::existing_name(&self.context.image(), &first.user);
        let credentials = passwords::credentials_of(&self.context.image(), &first.user, mechanism);
        let challenge = Challenge::new(&first, &credentials[0], &generate_nonce());
        self.send_token(challenge.message.clone(), Duration::ZERO).await?;
        let last = self.read_token().await?;
        let (signature, credential) = match (challenge.verify(mechanism, &last), credentials.get(1)) {
            (Err(_), Some(old)) => (challenge.for_old_credential(old).verify(mechanism, &last)?, old),
            (verified, _) => (verified?, &credentials[0]),
        };
        let login = Login::by_password(&self.context.image(), &first.user, mechanism, credential.clone())
            .ok_or(WRONG_CREDENTIALS)?;
        self.send_token(signature, Duration::ZERO).await?;
        Ok(login)
    }

    async fn log_in_plain(&mut self) -> Result<Login, LoginError> {
        let token = self.read_token().await?;
        let [acts_as, user, given] = token.split('\0').collect::<Vec<_>>()[..] else {
            return Err("the PLAIN message is malformed".into());
        };
        if !acts_as.is_empty() && acts_as != user {
            return Err(scram::AUTHZID_MISMATCH.into());
        }
        self.user = passwords::existing_name(&self.context.image(), user);
        let login = passwords::log_in(self.context, self.peer, user, given.to_owned()).await?;
        self.send_token(String::new(), Duration::ZERO).await?;
        Ok(login)
    }

    /// Returns the login and the end of its session. `previous` is the principal of a connection that authenticates again.
    async fn log_in_bearer(
        &mut self,
        issuer: &Issuer,
        previous: Option<&str>,
    ) -> Result<(Login, Instant), LoginError> {
        self.frame_bytes_max = limits::OAUTH_REQUEST_BYTES_MAX;
        let message = self.read_token().await?;
        let ClientResponse { acts_as, token } = ClientResponse::parse(&message)?;
        let token = match issuer.verify(token, authority::now).await {
            Ok(token) => token,
            // The token may be valid, so the client must retry, as it does after a closed connection.
            Err(TokenError::OutsideLifetime(why)) if !self.context.clock.now().is_trusted => {
                return Err(CloseReason::rejected(format!("{why}; this broker's clock may be wrong")).into());
            }
            Err(TokenError::OutsideLifetime(why) | TokenError::Invalid(why)) => {
                return Err(self.challenge_with_error(why).await);
            }
            Err(TokenError::UnknownKey) => {
                return Err(self
                    .challenge_with_error("the token is not signed by a key in the broker's oauth.jwks")
                    .await);
            }
            Err(TokenError::UnusableKey) => {
                let why = "the broker cannot use the issuer's key for this token; its log has the cause";
                return Err(self.challenge_with_error(why).await);
            }
            // Clients retry after a closed connection, but not after an error.
            Err(TokenError::KeysUnavailable) => {
                return Err(CloseReason::rejected(
                    "the token's key is unknown, and oauth.jwks cannot be loaded",
                )
                .into());
            }
        };
        let times = SessionTimes::of(&token, authority::now());
        let ends_at = Instant::now() + times.enforced;
        // The issuer has signed this name, so it is no misplaced password.
        self.user.get_or_insert_with(|| token.principal.as_str().into());
        let login = Login::by_token(&self.context.image(), token.principal)?;
        if acts_as.is_some_and(|name| name != login.principal) {
            return Err(scram::AUTHZID_MISMATCH.into());
        }
        if previous.is_some_and(|name| name != login.principal) {
            return Err("a connection cannot change its principal".into());
        }
        self.send_token(String::new(), times.reported).await?;
        Ok((login, ends_at))
    }

    /// OAUTHBEARER reports an invalid token in a challenge, and fails once the client has acknowledged that.
    async fn challenge_with_error(&mut self, why: &'static str) -> LoginError {
        if self.send_token(oauthbearer::ERROR_CHALLENGE.to_owned(), Duration::ZERO).await.is_err()
            || self.read_token().await.is_err()
        {
            self.head = None;
        }
        why.into()
    }

    async fn read_token(&mut self) -> Result<String, LoginError> {
        let bytes = if self.is_bare {
            self.read_frame(0).await?
        } else {
            let mut request = self.read_request().await?;
            if matches!(request.api.key, api::SASL_HANDSHAKE | api::API_VERSIONS)
                && request.api.supports_version(request.version)
            {
                self.respond(request.api.name, illegal_state_response(&mut request)?).await?;
            }
            self.head = Some(expect_api_key(&request, api::SASL_AUTHENTICATE)?);
            api::decode::<SaslAuthenticateRequest>(&mut request)?.auth_bytes
        };
        Ok(String::from_utf8(bytes.into()).map_err(|_| "the SASL message is not UTF-8")?)
    }

    /// A `session_lifetime` of zero is unlimited.
    async fn send_token(&mut self, token: String, session_lifetime: Duration) -> Result<(), CloseReason> {
        let response = match self.head {
            Some(head) => head.encode(
                &SaslAuthenticateResponse::default()
                    .with_error_message(None)
                    .with_auth_bytes(token.into())
                    .with_session_lifetime_ms(session_lifetime.as_millis() as i64),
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
        let mut frame = self.read_frame(CLIENT_ID_BYTES_MAX).await?;
        let (Ok(Some(api)), Ok(version)) = (frame.try_get_i16().map(api::find_api), frame.try_get_i16())
        else {
            return Err(CloseReason::rejected(NO_LOGIN_MESSAGE));
        };
        let request = frames::parse_header(api, version, frame.into(), None, &mut Default::default())?;
        self.check_len(request.body.len())?;
        Ok(request)
    }

    /// The frame may exceed its limit by `header_bytes_max`.
    async fn read_frame(&mut self, header_bytes_max: usize) -> Result<Bytes, CloseReason> {
        let length = self.stream.read_u32().await?;
        frames::reject_tls_or_http(&length.to_be_bytes())?;
        self.check_len((length as usize).saturating_sub(header_bytes_max))?;

        // The buffer grows with the bytes that arrive, because the client has not logged in.
        let mut frame = Vec::new();
        if (&mut *self.stream).take(length.into()).read_to_end(&mut frame).await? < length as usize {
            return Err(CloseReason::Gone);
        }
        Ok(frame.into())
    }

    fn check_len(&self, len: usize) -> Result<(), CloseReason> {
        if len <= self.frame_bytes_max {
            return Ok(());
        }
        Err(CloseReason::rejected(match self.frame_bytes_max {
            limits::HELLO_BYTES_MAX => NO_LOGIN_MESSAGE.to_owned(),
            max => format!(
                "the request with the token has more than {max} bytes: let the issuer add fewer claims"
            ),
        }))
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

/// Responds to a SASL request on a listener without SASL or after a login without a token, and to a request that interrupts a login.
pub(super) fn illegal_state_response(request: &mut Request) -> Result<EncodedResponse<'static>, CloseReason> {
    api::validated_body(request)?;
    let head = RequestHeader::of(request);
    let error = errors::ILLEGAL_SASL_STATE;
    match head.api.key {
        api::API_VERSIONS => head.encode(&ApiVersionsResponse::default().with_error_code(error)),
        api::SASL_HANDSHAKE => head.encode(&SaslHandshakeResponse::default().with_error_code(error)),
        _ => head.encode(
            &SaslAuthenticateResponse::default()
                .with_error_code(error)
                .with_error_message(Some("no login is expected here".into())),
        ),
    }
}
