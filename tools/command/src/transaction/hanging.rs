//! Compares a topic's open transactions with their coordinators, and aborts one that hangs.

use std::collections::BTreeMap;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Client, OpenTransaction, PartitionIndex, TransactionDescription, TransactionFilter};
use quire_protocol::{CollectBTree, ProducerEpoch, command};

use super::list_transactions;
use crate::failure::Failure;
use crate::{advice, connect, output};

/// An open transaction, and what the coordinators report about it.
pub struct Checked {
    /// The transaction, as its partition reports it.
    pub open: OpenTransaction,
    /// `None` if no coordinator reports the producer id to this user.
    pub transactional_id: Option<String>,
    /// `None` if no coordinator reports the producer id, although one may have the transaction.
    pub is_hanging: Option<bool>,
}

/// A request to abort a transaction in one partition only.
pub struct PartitionAbort<'a> {
    /// The topic.
    pub topic: &'a str,
    pub partition: PartitionIndex,
    /// The id of the transaction's producer.
    pub producer_id: u64,
    /// Aborts although the coordinators cannot confirm that the transaction hangs.
    pub is_forced: bool,
}

impl PartitionAbort<'_> {
    /// Returns the transaction that would be aborted.
    ///
    /// # Errors
    /// If it is not open, or its coordinator may still end it.
    pub async fn check(&self, client: &Client) -> Result<Checked, Failure> {
        let PartitionAbort { topic, partition, producer_id, is_forced } = *self;
        let described = client.admin().describe_topic_metadata(topic).await;
        let partitions =
            described.map_err(|error| connect::existing_topic_failure(topic, error))?.partitions.len();
        if partition.0 as usize >= partitions {
            let last = partitions.saturating_sub(1);
            return Err(Failure::failed(format!(
                "\"{topic}\" has no partition {partition}: its last one is {last}"
            ))
            .hint(format!("see: {}", advice!("transaction list --topic {}", topic))));
        }
        let is_selected =
            |open: &OpenTransaction| (open.partition, open.producer_id) == (partition, producer_id);
        let checked =
            check(client, topic, is_selected).await?.pop().ok_or_else(|| self.not_open_failure())?;
        match (checked.is_hanging, &checked.transactional_id) {
            (Some(false), Some(id)) => {
                // Without the time, a second run would abort the producer's next transaction.
                let started_at = client.admin().describe_transaction(id).await?.started_at;
                let flag = format!("--started-at {}", started_at.ok_or_else(|| self.not_open_failure())?.0);
                return Err(Failure::failed("the transaction does not hang: its coordinator will end it")
                    .hint(format!(
                        "abort it in all its partitions: {}",
                        output::advise(command!("transaction abort {}", id).flags(&flag))
                    )));
            }
            (None, _) if !is_forced => {
                return Err(Failure::failed("whether the transaction hangs is unknown")
                    .hint("every coordinator must respond, and you need 'describe' on all transactional ids")
                    .hint("to risk tearing a transaction that commits: --force"));
            }
            _ => {}
        }
        Ok(checked)
    }

    /// Aborts the transaction that [`PartitionAbort::check`] returned.
    ///
    /// # Errors
    /// If it has ended since, or the user is not an administrator.
    pub async fn apply(&self, client: &Client, checked: &Checked) -> Result<(), Failure> {
        let was_open = client.admin().abort_hanging_transaction(self.topic, &checked.open).await?;
        if was_open { Ok(()) } else { Err(self.not_open_failure()) }
    }

    fn not_open_failure(&self) -> Failure {
        let PartitionAbort { topic, partition, producer_id, .. } = self;
        let place = format!("partition {partition} of {topic}");
        Failure::failed(format!("producer {producer_id} has none of the oldest open transactions in {place}"))
            .hint(format!("see: {}", advice!("transaction list --topic {}", topic)))
    }
}

/// Returns the selected transactions that are open both before and after their coordinators are asked.
///
/// # Errors
/// If the topic does not exist, or a leader does not respond.
pub async fn check(
    client: &Client,
    topic: &str,
    is_selected: impl Fn(&OpenTransaction) -> bool,
) -> Result<Vec<Checked>, Failure> {
    let admin = client.admin();
    let mut before = admin.open_transactions(topic).await?;
    before.retain(is_selected);
    if before.is_empty() {
        return Ok(Vec::new());
    }
    let producer_ids = before.iter().map(|open| open.producer_id).collect_set();
    let listed = list_transactions(client, &TransactionFilter::default().producer_ids(producer_ids)).await?;
    // The list is complete only if the user may describe all ids. Only a permission for all ids matches the empty name.
    let on_all =
        admin.check_acl(client.principal(), Operation::Describe, ResourceType::TransactionalId, "").await?;
    let is_complete = on_all.is_allowed && listed.unknown.is_empty();
    let mut owners = BTreeMap::new();
    for summary in listed.transactions {
        owners.insert(summary.producer_id, admin.describe_transaction(&summary.transactional_id).await?);
    }
    let after = admin.open_transactions(topic).await?;
    let key = |open: &OpenTransaction| (open.partition, open.first_offset);
    let after = after.iter().map(key).collect_set();
    let still_open = before.into_iter().filter(|open| after.contains(&key(open)));
    let checked = still_open.map(|open| {
        let owner = owners.get(&open.producer_id);
        Checked {
            open,
            transactional_id: owner.map(|owner| owner.transactional_id.clone()),
            is_hanging: owner
                .map(|owner| !will_end(owner, topic, open.partition))
                .or((is_complete && !may_change_producer_id(open.producer_epoch)).then_some(true)),
        }
    });
    Ok(checked.collect())
}

/// Whether the coordinator will write a marker to the partition. It lists partitions only until their markers are written.
fn will_end(owner: &TransactionDescription, topic: &str, partition: PartitionIndex) -> bool {
    owner
        .partitions
        .binary_search_by(|(name, index)| (name.as_str(), *index).cmp(&(topic, partition)))
        .is_ok()
}

/// Whether a transaction in this epoch is the last of its producer id. Its coordinator then reports the next producer id while it still
/// writes the markers.
fn may_change_producer_id(epoch: u32) -> bool {
    epoch >= u32::from(ProducerEpoch::MAX.0) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_epoch_of_a_client_changes_its_producer_id() {
        assert_eq!([0, 32_765, 32_766].map(may_change_producer_id), [false, false, true]);
    }
}
