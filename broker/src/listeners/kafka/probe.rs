//! Connects to a listener as a Kafka client would, and explains what fails.

use std::io;

use bytes::{Buf, Bytes};
use quire_engine::controller::logins::ScramMechanism;
use quire_protocol::limits;
use rustls::{CertificateError, Error as RustlsError};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};

use super::handshake::Stream;
use super::{api, errors, scram};
use crate::config::HostPort;
use crate::net;
use crate::tls::roots::Bundle;
use crate::tls::tcp;

const NOT_KAFKA_MESSAGE: &str =
    "the answer is not in Kafka's protocol: is this the right port, and does the listener need TLS?";

/// Checks a Kafka listener with these credentials.
#[derive(Default)]
#[non_exhaustive]
pub struct KafkaProbe {
    /// With TLS: the trusted certificate authorities, as PEM.
    pub authority: Option<String>,
    /// With mutual TLS: certificate and key, as PEM.
    pub identity: Option<(String, String)>,
    /// With SASL: user and password.
    pub login: Option<(String, String)>,
}

/// The cluster as one broker describes it to Kafka's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaView {
    /// The cluster's id.
    pub cluster: String,
    /// The id of the broker that responded.
    pub broker: i32,
    /// The id and advertised address of each broker.
    pub brokers: Vec<(i32, HostPort)>,
    /// The missing issuer, if the broker's chain leads to no trusted root. OpenSSL clients reject that.
    pub missing_root: Option<String>,
}

impl std::fmt::Debug for KafkaProbe {
    /// Formats the probe without its key and password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaProbe").finish_non_exhaustive()
    }
}

impl KafkaProbe {
    /// Adds the root certificates of the trusted authorities from this machine's trust store. Returns the
    /// name of an issuer that is still missing: clients that use OpenSSL need the root. Blocking.
    pub fn add_system_roots(&mut self) -> Option<String> {
        let authority = self.authority.as_mut()?;
        let trusted = Bundle::from_pem(authority);
        trusted.any_missing_root()?;
        authority.push_str(&trusted.roots_in(&Bundle::of_system()));
        Bundle::from_pem(authority).any_missing_root()
    }

    /// Connects, logs in, and requests the list of brokers.
    ///
    /// # Errors
    /// A message that says what failed and what to do.
    pub async fn look(&self, at: &HostPort) -> Result<KafkaView, String> {
        let looking = async {
            let (mut stream, missing_root) = self.connect(at).await?;
            let closed = match (&self.authority, &self.identity) {
                (None, _) => "the listener may need TLS",
                (Some(_), None) => "the listener may need a client certificate",
                (Some(_), Some(_)) => "the client certificate may be revoked, expired or of another cluster",
            };
            send_request(&mut stream, (api::API_VERSIONS, 0), &[], closed).await?;
            if let Some((user, password)) = &self.login {
                log_in(&mut stream, user, password).await?;
            }
            // An empty list of topics.
            let closed = "the listener needs a user and a password";
            let response = send_request(&mut stream, (api::METADATA, 2), &[0; 4], closed).await?;
            let view = parse_metadata(response, missing_root).ok_or(NOT_KAFKA_MESSAGE)?;
            match view.broker {
                0.. => Ok(view),
                _ => Err("the broker is cut off from its cluster: see 'quire cluster status'".to_owned()),
            }
        };
        timeout(limits::HELLO_TIME_MAX, looking)
            .await
            .unwrap_or_else(|_| Err("no answer in time: check the address and the firewall".to_owned()))
    }

    /// Connects, and also returns the missing issuer if the broker's certificates lead to no trusted root.
    async fn connect(&self, at: &HostPort) -> Result<(Box<dyn Stream>, Option<String>), String> {
        let socket = net::tcp::connect((at.host.as_str(), at.port))
            .await
            .map_err(|error| format!("cannot connect: {error}"))?;
        let Some(authority) = &self.authority else { return Ok((Box::new(socket), None)) };
        let identity = self.identity.as_ref().map(|(certificate, key)| (certificate.as_str(), key.as_str()));
        // The error is not shown, because it could quote a private key.
        let config = tcp::client_config(authority, identity)
            .map_err(|_| "the client's certificates or its key cannot be used")?;
        let name =
            ServerName::try_from(at.host.clone()).map_err(|_| "no certificate can have this host name")?;
        let stream = TlsConnector::from(config)
            .connect(name, socket)
            .await
            .map_err(|error| explain_tls_error(&error))?;
        let chain = Bundle::from_der(stream.get_ref().1.peer_certificates().unwrap_or_default());
        Ok((Box::new(TlsStream::from(stream)), chain.missing_root(&Bundle::from_pem(authority))))
    }
}

fn explain_tls_error(error: &io::Error) -> String {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(RustlsError::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => "add the host to kafka.advertise or tls.names",
        Some(RustlsError::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => "the profile is of another cluster, or lacks the certificate's authority, which --ca-file adds",
        Some(RustlsError::InvalidCertificate(_)) => "check the clocks, and 'quire cluster status'",
        _ => "the listener may have no TLS",
    };
    format!("the TLS handshake failed: {error}; {advice}")
}

async fn log_in(stream: &mut Box<dyn Stream>, user: &str, password: &str) -> Result<(), String> {
    let mechanism = b"\0\x0dSCRAM-SHA-512";
    let mut response =
        send_request(stream, (api::SASL_HANDSHAKE, 1), mechanism, "the listener takes no password").await?;
    if response.try_get_i16() != Ok(errors::NONE) {
        return Err("the listener takes no password".to_owned());
    }
    let first = scram::client_first(user);
    let (last, expected) = scram::client_final(
        ScramMechanism::Sha512,
        password,
        &first,
        &exchange_sasl_token(stream, &first).await?,
    )
    .ok_or(NOT_KAFKA_MESSAGE)?;
    if exchange_sasl_token(stream, &last).await? != expected {
        return Err("the broker does not know the password that it accepted".to_owned());
    }
    Ok(())
}

/// Sends one SASL token, and returns the broker's.
async fn exchange_sasl_token(stream: &mut Box<dyn Stream>, token: &str) -> Result<String, String> {
    let body = length_prefixed(token.as_bytes());
    let mut response = send_request(stream, (api::SASL_AUTHENTICATE, 0), &body, "the login failed").await?;
    match (response.try_get_i16(), take_text(&mut response), response.try_get_i32()) {
        (Ok(errors::NONE), Some(_), Ok(_)) => Ok(String::from_utf8_lossy(&response).into_owned()),
        (Ok(_), Some(why), _) => Err(format!("the login failed: {why}")),
        _ => Err(NOT_KAFKA_MESSAGE.to_owned()),
    }
}

/// Sends a request and returns the response body. `closed` explains the error if the broker disconnects.
async fn send_request(
    stream: &mut Box<dyn Stream>,
    (key, version): (i16, i16),
    body: &[u8],
    closed: &str,
) -> Result<Bytes, String> {
    let closed = |_: io::Error| format!("the broker closed the connection: {closed}");
    let correlation = [0, 0, 0, 1];
    let request =
        [&key.to_be_bytes()[..], &version.to_be_bytes(), &correlation, b"\0\x05quire", body].concat();
    stream.write_all(&length_prefixed(&request)).await.map_err(closed)?;
    stream.flush().await.map_err(closed)?;
    let length = Some(stream.read_u32().await.map_err(closed)?)
        .filter(|length| *length as usize <= limits::RPC_BYTES_MAX)
        .ok_or(NOT_KAFKA_MESSAGE)?;
    let mut response = Vec::new();
    stream.take(length.into()).read_to_end(&mut response).await.map_err(closed)?;
    Ok(Bytes::copy_from_slice(response.strip_prefix(&correlation).ok_or(NOT_KAFKA_MESSAGE)?))
}

/// Parses a version 2 Metadata response. Each broker reports itself as the controller, unless isolated.
fn parse_metadata(mut response: Bytes, missing_root: Option<String>) -> Option<KafkaView> {
    let mut brokers = Vec::new();
    for _ in 0..response.try_get_i32().ok()? {
        let (id, host, port) =
            (response.try_get_i32().ok()?, take_text(&mut response)?, response.try_get_i32().ok()?);
        let _rack = take_text(&mut response)?;
        brokers.push((id, HostPort { host, port: port.try_into().ok()? }));
    }
    Some(KafkaView {
        cluster: take_text(&mut response)?,
        broker: response.try_get_i32().ok()?,
        brokers,
        missing_root,
    })
}

/// Reads a string and replaces its control characters. Null becomes empty.
fn take_text(bytes: &mut Bytes) -> Option<String> {
    let length = bytes.try_get_i16().ok()?.max(0) as usize;
    (length <= bytes.len())
        .then(|| String::from_utf8_lossy(&bytes.split_to(length)).replace(char::is_control, "?"))
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
