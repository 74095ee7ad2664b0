//! Compares a topic's open transactions with their coordinators, and aborts one that hangs.

use std::collections::BTreeSet;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Client, OpenTransaction, PartitionIndex, TransactionDescription, TransactionFilter};
use quire_command::failure::Failure;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::{connect, time};
use quire_protocol::ProducerEpoch;
use serde::Serialize;

use super::{AbortArgs, ListArgs, list_transactions};
use crate::question;

/// An open transaction, and what the coordinators report about it.
struct Checked {
    open: OpenTransaction,
    transactional_id: Option<String>,
    /// `None` if no coordinator reports the producer id, although one may have the transaction.
    is_hanging: Option<bool>,
}

#[derive(Serialize)]
struct OpenJson<'a> {
    topic: &'a str,
    partition: u32,
    producer_id: u64,
    producer_epoch: u32,
    first_offset: u64,
    age_ms: u64,
    transactional_id: Option<&'a str>,
    hanging: Option<bool>,
}

#[derive(Serialize)]
struct AbortedJson<'a> {
    topic: &'a str,
    partition: u32,
    producer_id: u64,
    aborted: bool,
}

pub(super) async fn list(client: &Client, topic: &str, args: &ListArgs) -> Result<(), Failure> {
    let is_selected = |open: &OpenTransaction| {
        (args.producer_ids.is_empty() || args.producer_ids.contains(&open.producer_id))
            && args.older_than.is_none_or(|age| open.age > age)
    };
    let checked = check(client, topic, is_selected).await?;
    if args.output.json {
        return checked.iter().try_for_each(|Checked { open, transactional_id, is_hanging }| {
            output::print_json(&OpenJson {
                topic,
                partition: open.partition.0,
                producer_id: open.producer_id,
                producer_epoch: open.producer_epoch,
                first_offset: open.first_offset.0,
                age_ms: open.age.as_millis() as u64,
                transactional_id: transactional_id.as_deref(),
                hanging: *is_hanging,
            })
        });
    }
    if checked.is_empty() {
        output::note(&format!("no open transaction in {topic} matches"));
        return Ok(());
    }
    let mut table = Table::new(&[
        ("PART", Align::Right),
        ("FIRST OFFSET", Align::Right),
        ("OPEN FOR", Align::Right),
        ("PRODUCER ID", Align::Right),
        ("TRANSACTIONAL ID", Align::Left),
        ("HANGING", Align::Left),
    ]);
    for Checked { open, transactional_id, is_hanging } in &checked {
        table.row(vec![
            open.partition.to_string(),
            output::thousands(open.first_offset.0),
            time::format_duration(open.age),
            open.producer_id.to_string(),
            output::one_line(transactional_id.as_deref().unwrap_or("-")),
            is_hanging.map_or("unknown", |is_hanging| if is_hanging { "yes" } else { "no" }).to_owned(),
        ]);
    }
    output::print(&table.render(Palette::stdout()))
}

pub(super) async fn abort(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    producer_id: u64,
    args: &AbortArgs,
) -> Result<(), Failure> {
    let described = client.admin().describe_topic_metadata(topic).await;
    let partitions =
        described.map_err(|error| connect::existing_topic_failure(topic, error))?.partitions.len();
    if partition.0 as usize >= partitions {
        let last = partitions.saturating_sub(1);
        return Err(Failure::failed(format!(
            "\"{topic}\" has no partition {partition}: its last one is {last}"
        ))
        .hint(format!("see: quire transaction list --topic {topic}")));
    }
    let place = format!("partition {partition} of {topic}");
    let not_open = || {
        Failure::failed(format!("producer {producer_id} has none of the oldest open transactions in {place}"))
            .hint(format!("see: quire transaction list --topic {topic}"))
    };
    let is_selected = |open: &OpenTransaction| (open.partition, open.producer_id) == (partition, producer_id);
    let checked = check(client, topic, is_selected).await?.pop().ok_or_else(not_open)?;
    match (checked.is_hanging, &checked.transactional_id) {
        (Some(false), Some(id)) => {
            return Err(Failure::failed("the transaction does not hang: its coordinator will end it").hint(
                format!(
                    "abort it in all its partitions: {}",
                    output::shell_command("quire transaction abort", id, "")
                ),
            ));
        }
        (None, _) if !args.force => {
            return Err(Failure::failed("whether the transaction hangs is unknown")
                .hint("every coordinator must respond, and you need 'describe' on all transactional ids")
                .hint("to risk tearing a transaction that commits: --force"));
        }
        _ => {}
    }
    let prompt = format!(
        "discard the records of producer {producer_id} in {place}, from offset {} on?",
        checked.open.first_offset
    );
    if !args.yes && !question::is_confirmed(&prompt) {
        return Err(Failure::failed("nothing aborted: not confirmed"));
    }
    if !client.admin().abort_hanging_transaction(topic, &checked.open).await? {
        return Err(not_open());
    }
    match args.output.json {
        true => {
            output::print_json(&AbortedJson { topic, partition: partition.0, producer_id, aborted: true })
        }
        false => output::print(&format!("aborted the transaction of producer {producer_id} in {place}\n")),
    }
}

/// Returns the selected transactions that are open both before and after their coordinators are asked.
async fn check(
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
    let producer_ids: BTreeSet<_> = before.iter().map(|open| open.producer_id).collect();
    let listed = list_transactions(client, &TransactionFilter::default().producer_ids(producer_ids)).await?;
    // The list is complete only if the user may describe all ids. Only a permission for all ids matches the empty name.
    let on_all =
        admin.check_acl(client.principal(), Operation::Describe, ResourceType::TransactionalId, "").await?;
    let is_complete = on_all.is_allowed && listed.unknown.is_empty();
    let mut owners = Vec::new();
    for summary in listed.transactions {
        owners.push((summary.producer_id, admin.describe_transaction(&summary.transactional_id).await?));
    }
    let after = admin.open_transactions(topic).await?;
    let key = |open: &OpenTransaction| (open.partition, open.first_offset);
    let still_open = before.into_iter().filter(|open| after.iter().any(|later| key(later) == key(open)));
    let checked = still_open.map(|open| {
        let owner = owners.iter().find(|(id, _)| *id == open.producer_id).map(|(_, owner)| owner);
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
    owner.partitions.iter().any(|(name, index)| name == topic && *index == partition)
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
