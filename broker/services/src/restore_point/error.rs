//! The failures of taking a restore point.

use quire_engine::restore_point::PointError;
use quire_peers::peers::PeerError;
use quire_protocol::BrokerId;

/// Why no point was taken. A later attempt may succeed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TakeError {
    #[error("the controller has changed")]
    NotController,
    #[error(transparent)]
    Unconfirmed(#[from] UnconfirmedController),
    #[error(transparent)]
    Plan(#[from] PointError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("broker {0} sent a malformed cut")]
    MalformedNotes(BrokerId),
}

/// Why a request to another broker failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    #[error("broker {0} sent an unexpected response")]
    UnexpectedResponse(BrokerId),
    #[error("broker {broker}: {message}")]
    Refused { broker: BrokerId, message: String },
    #[error(transparent)]
    NoResponse(PeerError),
}

/// This broker may no longer be the active controller.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("no majority has confirmed the controller")]
pub struct UnconfirmedController;
