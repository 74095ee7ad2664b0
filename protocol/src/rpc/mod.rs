//! Each control stream carries one protobuf request and one response, each after a four-byte length.

/// Requests and responses between clients and brokers (`proto/control.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod control {
    include!("../../generated/quire.v1.rs");
}

/// The commands that messages advise (`proto/advice.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod advice {
    include!("../../generated/quire.advice.v1.rs");
}

/// Records of the metadata log (`proto/metadata.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod metadata {
    include!("../../generated/quire.metadata.v1.rs");
}

/// The archive's catalog (`proto/catalog.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod catalog {
    include!("../../generated/quire.catalog.v1.rs");
}

/// Requests between brokers (`proto/peer.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod peer {
    include!("../../generated/quire.peer.v1.rs");
}

/// Requests from brokers to the active controller (`proto/controller.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod controller {
    include!("../../generated/quire.controller.v1.rs");
}

/// The messages with which a broker joins a cluster (`proto/join.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod join {
    include!("../../generated/quire.join.v1.rs");
}

/// Raft's messages and stored entries for the metadata log (`proto/raft.proto`).
#[allow(missing_docs, clippy::all, reason = "generated; documented in the schema")]
pub mod raft {
    include!("../../generated/quire.raft.v1.rs");
}

mod request;

pub use request::{InvalidRequest, check_items, decode_request};

use crate::advice::Sentence;
use crate::error_code::ErrorCode;

/// The protocol version that this code speaks.
pub const PROTOCOL_VERSION: u32 = 1;

impl control::Error {
    /// Creates an error with this code and message.
    pub fn new(code: ErrorCode, message: impl Into<Sentence>) -> control::Error {
        let (message, advice) = message.into().encode();
        control::Error { code: code.number().into(), message, transaction_error: 0, advice }
    }

    /// The code; `Internal` for a number this version does not know.
    pub fn error_code(&self) -> ErrorCode {
        u16::try_from(self.code).ok().and_then(ErrorCode::from_number).unwrap_or(ErrorCode::Internal)
    }
}

impl peer::Failure {
    /// Creates a failure with this code and message.
    pub fn new(code: ErrorCode, message: impl Into<Sentence>) -> peer::Failure {
        let (message, advice) = message.into().encode();
        peer::Failure { code: code.number().into(), message, advice }
    }

    /// Returns the message with its commands.
    pub fn sentence(&self) -> Sentence {
        Sentence::decode(self.message.clone(), self.advice.as_ref())
    }

    /// The code; `Internal` for a number this version does not know.
    pub fn error_code(&self) -> ErrorCode {
        u16::try_from(self.code).ok().and_then(ErrorCode::from_number).unwrap_or(ErrorCode::Internal)
    }
}
