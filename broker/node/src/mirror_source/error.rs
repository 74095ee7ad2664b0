//! Explains a source's failures in terms of its options.

use std::sync::Arc;

use quire_kafka::{ClientError, Stage, TlsProblem};

use super::{ResponseError, Source, SourceSettings, check_code};
use crate::config::HostPort;

/// A failed request. It displays the source, the address and the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SourceError {
    message: Arc<str>,
    code: Option<ResponseError>,
    pub(super) is_unreachable: bool,
}

/// One address of a source.
#[derive(Debug, Clone)]
pub(super) struct SourceBroker {
    source: Arc<str>,
    settings: Arc<SourceSettings>,
    pub(super) address: HostPort,
}

impl SourceError {
    /// Kafka's error code, if a broker refused the request. `UnsupportedVersion` means that the source lacks the request.
    pub fn code(&self) -> Option<ResponseError> {
        self.code
    }
}

/// Returns a phrase for an error code, with Kafka's name for it.
pub fn explain(code: ResponseError) -> String {
    use ResponseError::*;
    let phrase = match code {
        TopicAuthorizationFailed => "the user lacks a permission on the topic",
        GroupAuthorizationFailed => "the user lacks the permission Describe on the group",
        ClusterAuthorizationFailed => "the user lacks a permission on the cluster",
        UnknownTopicOrPartition | UnknownTopicId => "the source has no such topic or partition",
        LeaderNotAvailable => "the partition has no leader",
        NotLeaderOrFollower | FencedLeaderEpoch | UnknownLeaderEpoch | OffsetNotAvailable => {
            "the partition's leader is changing"
        }
        NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress => {
            "a group coordinator is moving or loading"
        }
        UnstableOffsetCommit => "an open transaction is committing the offset",
        OffsetOutOfRange => "the offset is outside the source's log",
        KafkaStorageError => "the source's disk failed",
        SecurityDisabled => "the source has no authorizer",
        UnknownServerError => "the source gave no valid result",
        Unknown(number) => return format!("the source responded with error {number}"),
        _ => "the source refused the request",
    };
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        name.extend((letter.is_ascii_uppercase() && !name.is_empty()).then_some('_'));
        name.push(letter.to_ascii_uppercase());
    }
    format!("{phrase} ({name})")
}

impl Source {
    pub(super) fn broker(&self, address: &HostPort) -> SourceBroker {
        SourceBroker {
            source: Arc::clone(&self.name),
            settings: Arc::clone(&self.settings),
            address: address.clone(),
        }
    }

    /// Returns an error that concerns no single broker.
    pub(super) fn error(&self, why: &str, code: Option<ResponseError>) -> SourceError {
        SourceError { message: format!("source {}: {why}", self.name).into(), code, is_unreachable: false }
    }
}

impl SourceBroker {
    /// Returns whether the address comes from the source, and not from the configuration.
    pub(super) fn is_advertised(&self) -> bool {
        !self.settings.bootstrap.contains(&self.address)
    }

    pub(super) fn error(&self, why: &str) -> SourceError {
        SourceError {
            message: format!("source {} at {}: {why}", self.source, self.address).into(),
            code: None,
            is_unreachable: false,
        }
    }

    /// `action` completes the words "cannot …".
    pub(super) fn refusal(&self, action: &str, code: ResponseError) -> SourceError {
        SourceError { code: Some(code), ..self.error(&format!("cannot {action}: {}", explain(code))) }
    }

    pub(super) fn check(&self, action: &str, code: i16) -> Result<(), SourceError> {
        check_code(code).map_err(|code| self.refusal(action, code))
    }

    pub(super) fn failure(&self, error: &ClientError) -> SourceError {
        let why = self.advice(error).map_or(error.to_string(), |advice| format!("{error}; {advice}"));
        let code = matches!(error, ClientError::Unsupported(_)).then_some(ResponseError::UnsupportedVersion);
        let is_unreachable = matches!(error, ClientError::Connect(_) | ClientError::Timeout);
        SourceError { code, is_unreachable, ..self.error(&why) }
    }

    fn advice(&self, error: &ClientError) -> Option<&'static str> {
        use ClientError::*;
        let tls = self.settings.tls.as_ref();
        let has_certificate = tls.is_some_and(|tls| tls.identity.is_some());
        Some(match error {
            Connect(_) | Timeout if self.is_advertised() => {
                "the source advertises this address: check that broker, its advertised.listeners and the firewall"
            }
            Connect(_) | Timeout => "check the address in bootstrap, the broker and the firewall",
            Tls(TlsProblem::Name, _) => {
                "the host must be a subject alternative name of the broker's certificate"
            }
            Tls(TlsProblem::Authority, _) => {
                "set ca_file to the authority that signed the broker's certificate"
            }
            Tls(TlsProblem::Certificate, _) => {
                "the broker needs a current X.509 v3 certificate that is not itself an authority"
            }
            Tls(TlsProblem::NoTls, _) => "if the listener has no TLS, set tls = false",
            Closed(Stage::Greeting) | NotKafka if tls.is_none() => {
                "check the port, and set tls = true if the listener needs TLS"
            }
            Closed(Stage::Greeting) | Tls(TlsProblem::Rejected, _) if has_certificate => {
                "the source may not accept the client certificate in certificate_file"
            }
            Closed(Stage::Greeting) | Tls(TlsProblem::Rejected, _) => {
                "if the listener needs a client certificate, set certificate_file and key_file"
            }
            NotKafka => "check the port",
            Closed(Stage::Anonymous) => "if the listener needs a login, set user and password_file",
            Closed(Stage::Login) | Login(_) => "check user, password_file and sasl_mechanism",
            NoSasl => "remove user, password_file and sasl_mechanism, or use a listener with SASL",
            Mechanism { .. } => "change sasl_mechanism",
            Unsupported("Metadata" | "Fetch" | "ListOffsets") => {
                "a source needs Kafka 2.1 or later, and a broker's port, not a controller's"
            }
            _ => return None,
        })
    }
}
