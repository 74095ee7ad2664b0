//! Lists transactions, and finds those that hang.

pub mod hanging;

use std::time::Duration;

use quire_client::{
    Client, Error, ErrorCode, MissingMarkers, TransactionDescription, TransactionFilter, TransactionState,
    Transactions,
};

use crate::advice;
use crate::failure::Failure;
use crate::retry::retry_until_complete;

/// The states in which a transaction delays its readers.
pub const OPEN_STATES: [TransactionState; 3] =
    [TransactionState::Ongoing, TransactionState::PrepareCommit, TransactionState::PrepareAbort];

/// Lists transactional ids, and waits briefly for coordinators that are loading.
///
/// # Errors
/// If no broker is reachable, or one has no transactions.
pub async fn list_transactions(client: &Client, filter: &TransactionFilter) -> Result<Transactions, Error> {
    let admin = client.admin();
    retry_until_complete(|| admin.list_transactions(filter), |listed| listed.unknown.is_empty()).await
}

/// Names the id in the error for one that is unknown or has no open transaction.
pub fn id_failure(verb: &str, id: &str, error: Error) -> Failure {
    if error.code() != Some(ErrorCode::NotPossible) {
        return error.into();
    }
    Failure::from(error)
        .context(&format!("cannot {verb} {id:?}"))
        .replace_hints(format!("list the transactional ids: {}", advice!("transaction list")))
}

/// Returns the age of a transaction that still delays its readers.
pub fn open_for(transaction: &TransactionDescription) -> Option<Duration> {
    transaction.age.filter(|_| OPEN_STATES.contains(&transaction.state))
}

/// Says why markers have not been written yet.
pub fn marker_delay(missing: &MissingMarkers) -> &str {
    missing.reason.as_deref().unwrap_or("the first attempt has no result yet")
}
