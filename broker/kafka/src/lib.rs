//! A client of Kafka's protocol, and the parts that the Kafka listener shares with it.
//!
//! | file | |
//! |---|---|
//! | `client.rs` | one connection: versions, requests, throttling |
//! | `stream.rs` | TCP and TLS, with deadlines |
//! | `login.rs`, `scram.rs`, `password.rs` | SASL |
//! | `schema.rs` | checks untrusted bytes before they are decoded |
//! | `responses.rs` | the versions that the client sends, and the schemas of their responses |
//! | `standby.rs` | the request between Quire clusters |
//!
//! The crate is internal to the broker and to `quire bench`, and any release may change it.
#![forbid(unsafe_code)]

mod client;
mod login;
pub mod password;
mod responses;
pub mod schema;
pub mod scram;
pub mod standby;
mod stream;
// This is no feature, because tests that turn one on would compile the broker again.
pub mod testing;
#[cfg(test)]
mod tests;

use std::io;

use kafka_protocol::messages::MetadataResponse;
use quire_protocol::limits;

pub use client::{Client, Progress, ResponseLimits};
pub use login::{Login, SaslMechanism};
pub use responses::Call;

/// The longest text of a broker that is kept for a message (characters).
const TEXT_CHARS_MAX: usize = 300;

/// Why a connection or a request failed. The caller adds advice in terms of its own options.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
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
pub enum Stage {
    /// The broker has not responded yet.
    Greeting,
    Login,
    /// The client has no login, and the broker has only listed its versions.
    Anonymous,
    Established,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsProblem {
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

/// A broker in a Metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerAddress {
    /// The node id.
    pub id: i32,
    /// The advertised host; an IPv6 address has no brackets.
    pub host: String,
    /// The advertised port.
    pub port: u16,
}

/// Shortens a broker's text, and replaces its control characters and those that reorder a line.
pub fn printable(text: &str) -> String {
    let is_unsafe =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().take(TEXT_CHARS_MAX).map(|c| if is_unsafe(c) { '?' } else { c }).collect()
}

/// Returns the id and the advertised address of each broker.
pub fn broker_addresses(response: &MetadataResponse) -> Result<Vec<BrokerAddress>, ClientError> {
    let invalid = |why| ClientError::Invalid("Metadata", why);
    if response.brokers.len() > limits::SOURCE_BROKERS_MAX {
        return Err(invalid(format!("it lists more than {} brokers", limits::SOURCE_BROKERS_MAX)));
    }
    let addresses = response.brokers.iter().map(|broker| {
        let port = broker.port.try_into().map_err(|_| invalid(format!("it lists port {}", broker.port)))?;
        Ok(BrokerAddress {
            id: broker.node_id.0,
            host: printable(broker.host.trim_matches(['[', ']'])),
            port,
        })
    });
    addresses.collect()
}
