//! Open transactions that hold a group up.

use std::time::Duration;

use quire_client::{GroupProgress, Offset, TopicPartition};
use quire_protocol::command;

use super::{COMMIT_AGE_MAX, Finding, Severity, Snapshot, add_finding, format_partitions};
use crate::advice;
use crate::output::{advise, one_line, thousands};
use crate::time;

/// Younger transactions are not reported, because a busy producer nearly always has one open.
pub const TRANSACTION_AGE_MIN: Duration = Duration::from_secs(1);

/// An open transaction that a group has to wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockingTransaction {
    /// The id of its producer.
    pub producer_id: u64,
    /// `None` if no coordinator reports the transaction to this user.
    pub owner: Option<TransactionOwner>,
    /// How long it has been open, if that is known.
    pub age: Option<Duration>,
    /// The partitions in which it is the oldest, each with its first offset.
    pub first_offsets: Vec<(TopicPartition, Offset)>,
    /// The partitions for which it holds offsets of the group, by topic name.
    pub pending: Vec<(String, u32)>,
}

/// The owner of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionOwner {
    pub transactional_id: String,
    /// The user of its producer.
    pub principal: String,
    /// How long the transaction may stay open.
    pub timeout: Duration,
}

/// Returns the first offset that the group has not processed, if the partition's leader responded.
pub fn position(progress: &GroupProgress) -> Option<Offset> {
    let log_start = progress.log.as_ref().ok()?.log_start;
    Some(progress.committed.map_or(log_start, |committed| committed.max(log_start)))
}

/// Whether the group has processed all that comes before an open transaction. A marker may lie in between.
pub fn waits_for_transaction(now: &Snapshot, progress: &GroupProgress) -> bool {
    let mut first_offsets = now.transactions.iter().flat_map(|transaction| &transaction.first_offsets);
    first_offsets
        .any(|(id, first)| *id == progress.id && position(progress).is_some_and(|at| first.since(at) <= 1))
}

/// Whether open transactions would keep a new member from reading any of the records that wait.
pub(super) fn is_group_blocked(now: &Snapshot) -> bool {
    let pending = || now.transactions.iter().flat_map(|transaction| &transaction.pending);
    let is_blocked = |progress: &GroupProgress| {
        waits_for_transaction(now, progress)
            || pending().any(|(topic, index)| *topic == progress.topic && *index == progress.id.partition.0)
    };
    let has_lag = |progress: &&GroupProgress| progress.log.as_ref().is_ok_and(|log| log.lag > 0);
    !now.transactions.is_empty() && now.progress.iter().filter(has_lag).all(is_blocked)
}

pub(super) fn check_transactions(now: &Snapshot, findings: &mut Vec<Finding>) {
    for transaction in &now.transactions {
        let is_old = transaction.age.is_some_and(|age| age >= COMMIT_AGE_MAX);
        let first_offset = |progress: &GroupProgress| {
            transaction.first_offsets.iter().find(|(id, _)| *id == progress.id).map(|(_, first)| *first)
        };
        let held: Vec<_> = now.progress.iter().filter(|progress| first_offset(progress).is_some()).collect();
        let named: Vec<_> = held.iter().map(|held| (held.topic.as_str(), held.id.partition.0)).collect();
        if let Some(first) = held.first().copied().and_then(first_offset) {
            let place = if held.len() == 1 {
                format!("offset {}", thousands(first.0))
            } else {
                "its first records".to_owned()
            };
            let is_reached = held.iter().any(|progress| waits_for_transaction(now, progress));
            add_finding(
                findings,
                if is_old && is_reached { Severity::Stuck } else { Severity::Note },
                format!(
                    "{}: {}, and committed reads stop at {place}",
                    format_partitions(&named),
                    describe(transaction)
                ),
                advice(transaction, named[0].0),
            );
        }
        let pending: Vec<_> =
            transaction.pending.iter().map(|(topic, index)| (topic.as_str(), *index)).collect();
        if !pending.is_empty() {
            add_finding(
                findings,
                if is_old { Severity::Slow } else { Severity::Note },
                format!(
                    "{}: {} with offsets of the group, and a new member cannot start reading there until it ends",
                    format_partitions(&pending),
                    describe(transaction)
                ),
                advice(transaction, pending[0].0),
            );
        }
    }
}

fn describe(transaction: &BlockingTransaction) -> String {
    let name = match &transaction.owner {
        Some(owner) => {
            format!(
                "transaction \"{}\" of user {}",
                one_line(&owner.transactional_id),
                one_line(&owner.principal)
            )
        }
        None => format!("a transaction of producer {}", transaction.producer_id),
    };
    match transaction.age {
        Some(age) => format!("{name} has been open for {}", time::format_elapsed(age)),
        None => format!("{name} is open"),
    }
}

fn advice(transaction: &BlockingTransaction, topic: &str) -> String {
    let Some(TransactionOwner { transactional_id, timeout, .. }) = &transaction.owner else {
        let unknown = "no coordinator reports it to this user";
        return match transaction.first_offsets.is_empty() {
            true => format!(
                "{unknown}; an administrator can look it up: {}",
                advice!("transaction list --producer-id {}", transaction.producer_id)
            ),
            false => format!(
                "{unknown}; an administrator can check whether it hangs: {}",
                advice!("transaction list --topic {}", topic)
            ),
        };
    };
    // Without the age, a second run would abort the producer's next transaction.
    let age = format!("--older-than {}s", transaction.age.unwrap_or_default().as_secs());
    format!(
        "check its producer; it times out within {}, or abort it now: {}",
        time::format_elapsed(timeout.saturating_sub(transaction.age.unwrap_or_default())),
        advise(command!("transaction abort {}", transactional_id).flags(&age))
    )
}
