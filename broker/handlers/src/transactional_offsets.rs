//! Commits a group's offsets as part of a transaction.
//!
//! The transaction coordinator confirms that the open transaction has the group. The group's coordinator then keeps the offsets
//! pending until the transaction's marker arrives.

use std::sync::Arc;

use quire_engine::group::request::{Commit, CommitOutcome, TransactionalCommit};
use quire_engine::group::{CoordinatorError, Request, Response};
use quire_engine::transaction::request::{Enlistment, Participant, TransactionalProducer};
use quire_protocol::TopicPartition;
use quire_shard::error::{RequestError, Result};

use super::access::Operation;
use super::caller::Caller;
use super::groups::{self, AuthorizedGroup, GroupAction};
use super::{produce, transactions};

/// Why a commit failed as a whole.
#[derive(Debug)]
pub enum CommitError {
    /// The caller may not use the transactional id, or the transaction coordinator did not confirm the transaction.
    Transaction(RequestError),
    /// The caller may not commit for the group.
    GroupNotAuthorized(RequestError),
    /// The group's coordinator rejected the commit.
    Group(CoordinatorError),
}

/// A commit whose transactional id and group the caller may use.
pub struct AuthorizedCommit<'a> {
    caller: &'a Caller,
    group: AuthorizedGroup<'a>,
    sender: TransactionalProducer,
}

/// Stores offsets that take effect if the transaction commits. This broker must be the group's coordinator.
pub async fn commit(
    caller: &Caller,
    sender: TransactionalProducer,
    enlistment: Enlistment,
    commit: Commit,
) -> Result<Vec<(TopicPartition, CommitOutcome)>> {
    let group = Arc::clone(&commit.group);
    let authorized =
        AuthorizedCommit::authorize(caller, sender, GroupAction::of_transactional(&commit), &group)?;
    groups::check_partitions(caller, Operation::Read, commit.offsets.iter().map(|offset| offset.partition))?;
    Ok(authorized.send(enlistment, commit).await?)
}

impl<'a> AuthorizedCommit<'a> {
    pub fn authorize(
        caller: &'a Caller,
        sender: TransactionalProducer,
        action: GroupAction,
        group: &'a str,
    ) -> Result<Self, CommitError> {
        produce::authorize_transaction(caller, &sender.transactional_id).map_err(CommitError::Transaction)?;
        let group =
            AuthorizedGroup::authorize(caller, action, group).map_err(CommitError::GroupNotAuthorized)?;
        Ok(AuthorizedCommit { caller, group, sender })
    }

    /// Sends the commit of the authorized group. The caller must be allowed to consume its topics.
    pub async fn send(
        self,
        enlistment: Enlistment,
        commit: Commit,
    ) -> Result<Vec<(TopicPartition, CommitOutcome)>, CommitError> {
        // An invalid name must not become a participant.
        commit.check_group_name().map_err(CommitError::Group)?;
        let coordinators = &self.caller.context.features.coordinators;
        if !coordinators.is_group_coordinator(&commit.group) {
            return Err(CommitError::Group(CoordinatorError::NotCoordinator));
        }
        let TransactionalProducer { transactional_id, producer } = self.sender.clone();
        let enlisted_after = coordinators.steady_time();
        let participants = vec![Participant::Group(Arc::clone(&commit.group))];
        let number = transactions::enlist(self.caller, self.sender, participants, enlistment)
            .await
            .map_err(CommitError::Transaction)?;
        let request = TransactionalCommit { commit, transactional_id, producer, number, enlisted_after };
        match self.group.send_raw(Request::CommitInTransaction(request)).await.map_err(CommitError::Group)? {
            Response::Commit(outcomes) => Ok(outcomes),
            _ => Err(CommitError::Transaction(groups::unexpected_response())),
        }
    }
}

impl From<CommitError> for RequestError {
    fn from(error: CommitError) -> RequestError {
        match error {
            CommitError::Transaction(error) | CommitError::GroupNotAuthorized(error) => error,
            CommitError::Group(error) => error.into(),
        }
    }
}
