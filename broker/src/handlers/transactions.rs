//! Transaction requests from producers and operators: authorized here, decided by the transactional id's coordinator.

use std::time::Duration;

use quire_engine::transaction::request::{
    Enlistment, Participant, TransactionDescription, TransactionFilter, TransactionProtocol,
    TransactionalProducer,
};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};

use super::caller::Caller;
use crate::coordinator::CoordinatorLocation;
use crate::error::Result;

/// Returns the coordinator of a transactional id. The first call enables transactions in the cluster.
pub(crate) async fn find_coordinator(
    _caller: &Caller,
    _transactional_id: &str,
) -> Result<CoordinatorLocation> {
    todo!("coordinator")
}

/// Gives the transactional id to a new producer. This broker must be the coordinator.
pub(crate) async fn init(
    _caller: &Caller,
    _transactional_id: &str,
    _timeout: Duration,
    _previous: Option<ProducerIdentity>,
) -> Result<ProducerIdentity> {
    todo!("coordinator")
}

/// Adds participants at the client's request. This broker must be the coordinator. The caller needs the permission to write to each
/// topic and to commit for each group.
pub(crate) async fn add(
    _caller: &Caller,
    _sender: TransactionalProducer,
    _participants: Vec<Participant>,
) -> Result<()> {
    todo!("coordinator")
}

/// Adds or verifies participants before this broker writes to them, whichever broker is the coordinator. Checks the permission for the
/// transactional id; that for the participants must have been checked.
pub(crate) async fn enlist(
    _caller: &Caller,
    _sender: TransactionalProducer,
    _participants: Vec<Participant>,
    _enlistment: Enlistment,
) -> Result<TransactionNumber> {
    todo!("coordinator")
}

/// Commits or aborts, and returns the identity for the next transaction. This broker must be the coordinator.
pub(crate) async fn end(
    _caller: &Caller,
    _sender: TransactionalProducer,
    _outcome: TransactionOutcome,
    _protocol: TransactionProtocol,
) -> Result<ProducerIdentity> {
    todo!("coordinator")
}

/// Aborts the open transaction of a transactional id, and fences its producer. This broker must be the coordinator.
pub(crate) async fn abort(_caller: &Caller, _transactional_id: &str) -> Result<()> {
    todo!("coordinator")
}

/// Describes a transactional id, with the participants that the caller may describe. This broker must be the coordinator.
pub(crate) async fn describe(_caller: &Caller, _transactional_id: &str) -> Result<TransactionDescription> {
    todo!("coordinator")
}

/// Lists the transactional ids that this broker coordinates and the caller may describe. Fails if a coordinator is not ready.
pub(crate) async fn list(
    _caller: &Caller,
    _filter: TransactionFilter,
) -> Result<Vec<TransactionDescription>> {
    todo!("coordinator")
}
