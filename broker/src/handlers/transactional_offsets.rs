//! Commits a group's offsets as part of a transaction.

use quire_engine::group::request::{Commit, CommitOutcome};
use quire_engine::transaction::request::{Enlistment, TransactionalProducer};
use quire_protocol::TopicPartition;

use super::caller::Caller;
use crate::error::Result;

/// Stores offsets that take effect if the transaction commits. This broker must be the group's coordinator.
pub(crate) async fn commit(
    _caller: &Caller,
    _sender: TransactionalProducer,
    _enlistment: Enlistment,
    _commit: Commit,
) -> Result<Vec<(TopicPartition, CommitOutcome)>> {
    todo!("offsets")
}
