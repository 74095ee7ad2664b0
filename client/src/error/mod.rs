//! The client's errors. Each reports whether a retry helps, and what to do.
//!
//! [`Error`] covers brokers and connections. [`crate::SendError`] and [`crate::ConsumeError`] wrap it.

mod profile;

use std::time::Duration;

use quire_protocol::{BrokerId, ErrorCode, PartitionIndex, command, sentence};

use crate::advice::{self, Audience};
pub use profile::ProfileError;

/// A request did not reach a broker, or the broker rejected it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No usable profile.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// Not `quire://HOST:PORT`.
    #[error("\"{given}\" is not a broker's address: {why}")]
    Address {
        /// The invalid address.
        given: String,
        /// Why the address is invalid.
        why: &'static str,
    },
    /// No broker responds at the address.
    #[error("no broker answers at {address}: {why}")]
    Unreachable {
        /// The broker's host and port.
        address: String,
        /// The underlying error that caused the failure.
        why: String,
    },
    /// The connection ended while it was in use; whether the request took effect is unknown.
    #[error("the connection to {address} was lost: {why}")]
    ConnectionLost {
        /// The broker's host and port.
        address: String,
        /// The underlying error that caused the failure.
        why: String,
    },
    /// The client or the broker rejected the other's certificate.
    #[error("{address}: {why}")]
    CertificateRefused {
        /// The broker's host and port.
        address: String,
        /// Which side rejected the certificate, and why.
        why: String,
    },
    /// The broker's certificate is trusted, but not valid for the expected host name.
    #[error("{address}: the broker's certificate is not for the name {why}")]
    CertificateName {
        /// The broker's host and port.
        address: String,
        /// The name that was expected, and those that it has.
        why: String,
    },
    /// The broker rejected the request.
    #[error("{message} ({code}, {})", if code.is_retriable() { "retriable" } else { "not retriable" })]
    Broker {
        /// The error's number and name.
        code: ErrorCode,
        /// The broker's error message.
        message: String,
        /// A known name close to an unknown one.
        suggestion: Option<String>,
    },
    /// The partition has no leader at the moment, or one whose address is not known.
    #[error("partition {partition} of \"{topic}\" has no reachable leader{}", leader.map(|l| format!(" (broker {l})")).unwrap_or_default())]
    NoLeader {
        /// The topic.
        topic: String,
        /// The partition.
        partition: PartitionIndex,
        /// The partition's leader, if the metadata names one.
        leader: Option<BrokerId>,
    },
    /// No response in time; whether the request took effect is unknown.
    #[error("{address} did not answer {what} within {after:?}")]
    TimedOut {
        /// The broker's host and port.
        address: String,
        /// The name of the request that timed out.
        what: &'static str,
        /// The timeout.
        after: Duration,
    },
    /// The response violates the protocol.
    #[error("{address} does not speak this client's protocol: {why}")]
    Protocol {
        /// The broker's host and port.
        address: String,
        /// How the response violates the protocol.
        why: String,
    },
    /// The client already consumes as many partitions of this broker as one connection allows.
    #[error(
        "this client consumes {limit} partitions of {address} already, and no more are possible over one connection"
    )]
    TooManyPartitions {
        /// The broker's host and port.
        address: String,
        /// The limit.
        limit: usize,
    },
    /// A request that cannot be sent as it is.
    #[error("{0}")]
    InvalidRequest(String),
    /// The operating system gave no socket, or no configuration folder.
    #[error("{what}: {why}")]
    System {
        /// The failed operation.
        what: &'static str,
        /// The system's error.
        why: String,
    },
}

impl Error {
    pub(crate) fn broker(code: ErrorCode, message: impl Into<String>) -> Error {
        Error::Broker { code, message: message.into(), suggestion: None }
    }

    /// Returns the broker's error code, where a broker responded with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Broker { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            Error::Broker { code, .. } => code.is_retriable(),
            Error::Unreachable { .. }
            | Error::ConnectionLost { .. }
            | Error::NoLeader { .. }
            | Error::TimedOut { .. } => true,
            Error::Profile(_)
            | Error::Address { .. }
            | Error::CertificateRefused { .. }
            | Error::CertificateName { .. }
            | Error::Protocol { .. }
            | Error::TooManyPartitions { .. }
            | Error::InvalidRequest(_)
            | Error::System { .. } => false,
        }
    }

    /// Whether the error is an unreachable broker, a lost connection or a timeout.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Error::Unreachable { .. } | Error::ConnectionLost { .. } | Error::TimedOut { .. })
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        let advice = match self {
            Error::Profile(error) => return error.advice(),
            Error::Address { .. } => "Write it as quire://HOST:PORT, e.g. quire://127.0.0.1:9440.",
            Error::Unreachable { .. } => {
                "Check that the broker runs, that the address is right, \
                and that no firewall blocks its port."
            }
            Error::ConnectionLost { .. } => "Check that the broker still runs, then try again.",
            Error::CertificateRefused { .. } => {
                let sentence = sentence!(
                    "Use the profile that belongs to this cluster. One that was revoked, has expired or missed a rotation of the \
                     authority is replaced by '{}', the administrator's by '{}'.",
                    command!("user renew NAME"),
                    command!("cluster profile --data DIR")
                );
                return advice::render(sentence, Audience::OtherAdministrator);
            }
            Error::CertificateName { .. } => {
                "List the name in the broker's 'tls.names' and start it again; \
                or write 'server_name' with a name that it has into the profile."
            }
            // Many broker messages contain the suggestion already.
            Error::Broker { suggestion: Some(name), message, .. } if !message.contains("did you mean") => {
                return format!("Did you mean \"{name}\"?");
            }
            Error::Broker { code, .. } => return advice::of_code(*code),
            Error::NoLeader { .. } => "Retry when the partition's brokers are back.",
            Error::TimedOut { .. } => "Try again; look at the broker's log if it happens again.",
            Error::Protocol { .. } => {
                "Use a client and a broker of versions that overlap, \
                and check that the port is a Quire broker's."
            }
            Error::TooManyPartitions { .. } => {
                "Consume some of them with another client: each has a connection of its own."
            }
            Error::InvalidRequest(_) => "Correct the request.",
            Error::System { .. } => "Check the limits and permissions of this process.",
        };
        advice.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggestion_is_made_once() {
        let unknown = |message: &str| Error::Broker {
            code: ErrorCode::UnknownTopic,
            message: message.into(),
            suggestion: Some("flights".into()),
        };
        assert_eq!(unknown("no topic \"fligths\"").advice(), "Did you mean \"flights\"?");
        let said = unknown("no topic \"fligths\"; did you mean \"flights\"?");
        assert_eq!(said.advice(), ErrorCode::UnknownTopic.advice());
    }
}
