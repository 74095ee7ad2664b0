//! Lists a topic's open transactions, and aborts one that hangs.

use quire_client::{Client, OpenTransaction, PartitionIndex};
use quire_command::failure::Failure;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::time;
use quire_command::transaction::hanging::{Checked, PartitionAbort, check};
use serde::Serialize;

use super::{AbortArgs, ListArgs};
use crate::question;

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
    let abort = PartitionAbort { topic, partition, producer_id, is_forced: args.force };
    let checked = abort.check(client).await?;
    let place = format!("partition {partition} of {topic}");
    let prompt = format!(
        "discard the records of producer {producer_id} in {place}, from offset {} on?",
        checked.open.first_offset
    );
    if !args.yes && !question::is_confirmed(&prompt) {
        return Err(Failure::failed("nothing aborted: not confirmed"));
    }
    abort.apply(client, &checked).await?;
    match args.output.json {
        true => {
            output::print_json(&AbortedJson { topic, partition: partition.0, producer_id, aborted: true })
        }
        false => output::print(&format!("aborted the transaction of producer {producer_id} in {place}\n")),
    }
}
