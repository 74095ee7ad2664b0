//! A client of Kafka's protocol, and the parts that the Kafka listener shares with it.
//!
//! | file | |
//! |---|---|
//! | `client.rs` | one connection: versions, requests, throttling |
//! | `stream.rs` | TCP and TLS, with deadlines |
//! | `login.rs`, `scram.rs` | SASL |
//! | `schema.rs` | checks untrusted bytes before they are decoded |
//! | `responses.rs` | the versions that the client sends, and the schemas of their responses |
//! | `probe.rs` | the client of `quire kafka check` |

mod client;
mod login;
pub(crate) mod probe;
mod responses;
pub(crate) mod schema;
pub(crate) mod scram;
mod stream;
#[cfg(test)]
pub(crate) mod tests;

use std::io;

use kafka_protocol::messages::MetadataResponse;
use quire_protocol::limits;

use crate::config::HostPort;
pub(crate) use client::{Client, ResponseLimits};
pub(crate) use login::Login;
pub(crate) use responses::Call;

/// The longest text of a broker that is kept for a message (characters).
const TEXT_CHARS_MAX: usize = 300;

/// Why a connection or a request failed. The caller adds advice in terms of its own options.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error("the TLS handshake failed: {1}")]
    Tls(TlsProblem, String),
    #[error("the broker closed the connection")]
    Closed(Stage),
    #[error("no answer in time")]
    Timeout,
    #[error("the answer is not in Kafka's protocol")]
    NotKafka,
    #[error("the listener takes no password")]
    NoSasl,
    #[error("the listener offers {offered}, not {wanted}")]
    Mechanism { wanted: &'static str, offered: String },
    #[error("the login failed: {0}")]
    Login(String),
    #[error("the broker does not support {0} in a version that Quire sends")]
    Unsupported(&'static str),
    #[error("the {0} request cannot be encoded: {1}")]
    Encode(&'static str, String),
    #[error("the {0} response cannot be used: {1}")]
    Invalid(&'static str, String),
    #[error("an earlier request on this connection did not finish")]
    Unfinished,
}

/// How far a connection has come. Brokers refuse a client by closing it, so the stage is the only sign of the cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The broker has not responded yet.
    Greeting,
    Login,
    /// The client has no login, and the broker has only listed its versions.
    Anonymous,
    Established,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsProblem {
    /// The broker's certificate is for other hosts.
    Name,
    /// No trusted authority signed it.
    Authority,
    /// It is invalid for another reason.
    Certificate,
    /// The broker speaks TLS, but did not finish the handshake.
    Rejected,
    NoTls,
}

/// Shortens a broker's text, and replaces its control characters and those that reorder a line.
pub(crate) fn printable(text: &str) -> String {
    let is_unsafe =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().take(TEXT_CHARS_MAX).map(|c| if is_unsafe(c) { '?' } else { c }).collect()
}

/// Returns the id and the advertised address of each broker.
pub(crate) fn broker_addresses(response: &MetadataResponse) -> Result<Vec<(i32, HostPort)>, ClientError> {
    let invalid = |why| ClientError::Invalid("Metadata", why);
    if response.brokers.len() > limits::SOURCE_BROKERS_MAX {
        return Err(invalid(format!("it lists more than {} brokers", limits::SOURCE_BROKERS_MAX)));
    }
    let addresses = response.brokers.iter().map(|broker| {
        let port = broker.port.try_into().map_err(|_| invalid(format!("it lists port {}", broker.port)))?;
        Ok((broker.node_id.0, HostPort { host: printable(broker.host.trim_matches(['[', ']'])), port }))
    });
    addresses.collect()
}
