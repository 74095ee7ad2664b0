//! The two kinds of state machine in this crate.

use quire_protocol::Timestamp;

use crate::{Random, Time};

/// A state machine that turns each input into actions, which its owner executes in order.
pub trait EventMachine {
    /// The events that the state machine handles.
    type Input;
    /// The effects that the state machine requests.
    type Action;

    /// Handles one input, and appends the resulting actions.
    fn handle(&mut self, now: Time, input: Self::Input, actions: &mut Vec<Self::Action>);

    /// Returns when it must be called again if no other input arrives.
    fn deadline(&self) -> Option<Time>;
}

/// The outcome of a request. The state changes only when the records are committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision<Record, Response> {
    /// The records, committed atomically and in order. Empty if nothing changes.
    pub records: Vec<Record>,
    /// The response, sent once the records are applied.
    pub response: Response,
}

/// A state machine that changes only by applying committed records, so that all its replicas agree.
///
/// decide → append → (pending) → commit → apply → respond. Decisions see applied *and* pending records, so
/// two requests in flight cannot contradict each other. A replica that loses leadership calls
/// [`ReplicatedMachine::discard_pending`] before it applies another leader's records.
pub trait ReplicatedMachine {
    /// The state machine's requests.
    type Request;
    /// The state machine's responses.
    type Response;
    /// The entries of the state machine's log.
    type Record;
    /// Why the state machine rejects a request.
    type Refusal;
    /// Why a committed record contradicts its state: a bug, or another version's log.
    type Conflict;

    /// Decides a request. The returned records are pending until applied.
    ///
    /// # Errors
    /// If the request is rejected, which adds no pending records.
    fn decide(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Self::Request,
    ) -> Result<Decision<Self::Record, Self::Response>, Self::Refusal>;

    /// Applies a committed record.
    ///
    /// # Errors
    /// If it contradicts the state; the state is unchanged then, and the machine must not go on.
    fn apply(&mut self, record: &Self::Record) -> Result<(), Self::Conflict>;

    /// Discards the records that were decided but not applied.
    fn discard_pending(&mut self);
}
