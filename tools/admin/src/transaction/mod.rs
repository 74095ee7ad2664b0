//! `quire transaction`: list, describe, abort.

mod hanging;

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use quire_client::{
    Client, MissingMarkers, PartitionIndex, TransactionDescription, TransactionFilter, TransactionState,
};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::transaction::{OPEN_STATES, id_failure, list_transactions, marker_delay, open_for};
use quire_command::{advice, connect, time};
use serde::Serialize;

use crate::question;

/// What to do with transactions.
#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List transactional ids, or the open transactions of a topic
    List(ListArgs),
    /// Show the state and the partitions of a transactional id's transaction
    Describe(DescribeArgs),
    /// Abort an open transaction and fence its producer, or abort a hanging one in a partition
    Abort(AbortArgs),
}

/// The transactions to list.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire transaction list --state ongoing --older-than 5m
  quire transaction list --topic accounts")]
pub struct ListArgs {
    /// Only ids in this state; may be repeated
    #[arg(long = "state", value_name = "STATE", value_parser = state_parser())]
    states: Vec<TransactionState>,
    /// Only this producer id; may be repeated
    #[arg(long = "producer-id", value_name = "N")]
    producer_ids: Vec<u64>,
    /// Only transactions that have been open for longer than this, such as 5m; --state can select ended ones
    #[arg(long, value_name = "AGE", value_parser = time::parse_duration)]
    older_than: Option<Duration>,
    /// List the oldest open transactions in each partition of this topic, and mark those that hang
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, conflicts_with = "states")]
    topic: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// The transactional ids to describe.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The transactional ids
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// The transaction to abort.
#[derive(Debug, Args)]
#[command(after_help = "\
A transaction hangs if it is open in a partition although its coordinator has ended or forgotten it. Aborting it discards its records in \
that partition only.

Examples:
  quire transaction abort bank-1
  quire transaction abort --topic accounts --partition 2 --producer-id 7004")]
pub struct AbortArgs {
    /// The transactional id
    #[arg(required_unless_present = "topic", conflicts_with_all = ["topic", "partition", "producer_id", "force"])]
    id: Option<String>,
    /// Only if the transaction has been open for this long, so that a repeated command spares the next one
    #[arg(long, value_name = "AGE", value_parser = time::parse_duration, conflicts_with = "topic")]
    older_than: Option<Duration>,
    /// Only the transaction with this started_at, as in the output of --json
    #[arg(long, value_name = "MS", conflicts_with = "topic")]
    started_at: Option<i64>,
    /// The topic of a hanging transaction
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, requires_all = ["partition", "producer_id"])]
    topic: Option<String>,
    /// Its partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Its producer id
    #[arg(long, value_name = "N")]
    producer_id: Option<u64>,
    /// Abort it although the coordinators cannot confirm that it hangs
    #[arg(long)]
    force: bool,
    /// Do not ask (there is no question without a terminal)
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct TransactionJson<'a> {
    transactional_id: &'a str,
    state: &'static str,
    producer_id: u64,
    producer_epoch: u32,
    principal: &'a str,
    coordinator: u32,
    timeout_ms: u64,
    started_at: Option<i64>,
    age_ms: Option<u64>,
}

#[derive(Serialize)]
struct DescriptionJson<'a> {
    #[serde(flatten)]
    transaction: TransactionJson<'a>,
    partitions: Vec<PartitionJson<'a>>,
    groups: &'a [String],
    missing_markers: Vec<MissingMarkersJson<'a>>,
}

#[derive(Serialize)]
struct MissingMarkersJson<'a> {
    partitions: Vec<PartitionJson<'a>>,
    groups: &'a [String],
    reason: Option<&'a str>,
}

#[derive(Serialize)]
struct PartitionJson<'a> {
    topic: &'a str,
    partition: u32,
}

#[derive(Serialize)]
struct AbortedJson<'a> {
    transactional_id: &'a str,
    aborted: bool,
}

/// Runs a `transaction` subcommand.
///
/// # Errors
/// If a request fails, the transaction does not exist, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a TransactionCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &TransactionCommand) -> Result<Exit, Failure> {
    let work = async |client: &Client| match command {
        TransactionCommand::List(args) => match &args.topic {
            Some(topic) => hanging::list(client, topic, args).await,
            None => list(client, args).await,
        },
        TransactionCommand::Describe(args) => describe(client, args).await,
        TransactionCommand::Abort(args) => match (&args.id, &args.topic, args.partition, args.producer_id) {
            (Some(id), ..) => abort(client, id, args).await,
            (None, Some(topic), Some(partition), Some(producer_id)) => {
                hanging::abort(client, topic, PartitionIndex(partition), producer_id, args).await
            }
            _ => Err(Failure::usage("name a transactional id, or --topic, --partition and --producer-id")),
        },
    };
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

async fn list(client: &Client, args: &ListArgs) -> Result<(), Failure> {
    let mut filter =
        TransactionFilter::default().states(args.states.clone()).producer_ids(args.producer_ids.clone());
    if let Some(age) = args.older_than {
        filter = filter.older_than(age);
        if args.states.is_empty() {
            filter = filter.states(OPEN_STATES);
        }
    }
    let listed = list_transactions(client, &filter).await?;
    match &listed.transactions[..] {
        all if args.output.json => {
            all.iter().try_for_each(|it| output::print_json(&TransactionJson::from(it)))?
        }
        [] if listed.unknown.is_empty() => {
            output::note("no transactional id matches, or none that you may describe")
        }
        [] => {}
        all => print_table(all)?,
    }
    if listed.unknown.is_empty() {
        return Ok(());
    }
    let missing = Failure::failed("transactional ids may be missing: not every coordinator responded");
    let missing = listed.unknown.iter().fold(missing, |missing, why| missing.hint(why));
    Err(missing.hint(format!("see which brokers are there: {}", advice!("cluster status"))))
}

fn print_table(transactions: &[TransactionDescription]) -> Result<(), Failure> {
    let mut table = Table::new(&[
        ("TRANSACTIONAL ID", Align::Left),
        ("STATE", Align::Left),
        ("OPEN FOR", Align::Right),
        ("PRODUCER ID", Align::Right),
        ("PRINCIPAL", Align::Left),
        ("COORDINATOR", Align::Right),
    ])
    .optional_columns(&["COORDINATOR", "PRINCIPAL", "PRODUCER ID"]);
    for transaction in transactions {
        table.row(vec![
            output::one_line(&transaction.transactional_id),
            transaction.state.to_string(),
            open_for(transaction).map_or_else(|| "-".to_owned(), time::format_duration),
            transaction.producer_id.to_string(),
            output::one_line(&transaction.principal),
            transaction.coordinator.to_string(),
        ]);
    }
    output::print(&table.render(Palette::stdout()))
}

async fn describe(client: &Client, args: &DescribeArgs) -> Result<(), Failure> {
    for (index, id) in args.ids.iter().enumerate() {
        let described = client
            .admin()
            .describe_transaction(id)
            .await
            .map_err(|error| id_failure("describe", id, error))?;
        if args.output.json {
            output::print_json(&DescriptionJson {
                transaction: (&described).into(),
                partitions: partitions_json(&described.partitions),
                groups: &described.groups,
                missing_markers: described.missing_markers.iter().map(MissingMarkersJson::from).collect(),
            })?;
        } else {
            output::print(&format!(
                "{}{}",
                if index == 0 { "" } else { "\n" },
                format_description(&described)
            ))?;
        }
    }
    Ok(())
}

fn format_description(transaction: &TransactionDescription) -> String {
    let TransactionDescription { state, producer_id, producer_epoch, coordinator, .. } = transaction;
    let open = open_for(transaction).map(|age| format!("   open for {}", time::format_duration(age)));
    let mut text = format!(
        "{}   {state}{}   timeout {}\n producer {producer_id}, epoch {producer_epoch}   principal {}   coordinator broker {coordinator}\n",
        Palette::stdout().bold(&output::one_line(&transaction.transactional_id)),
        open.unwrap_or_default(),
        time::format_duration(transaction.timeout),
        output::one_line(&transaction.principal),
    );
    text.push_str(&format_participants(" ", &transaction.partitions, &transaction.groups));
    for missing in &transaction.missing_markers {
        let reason = marker_delay(missing);
        text.push_str(&format!(" waits for markers: {}\n", output::one_line(reason)));
        text.push_str(&format_participants("   ", &missing.partitions, &missing.groups));
    }
    text
}

/// Returns a line for each topic and each group.
fn format_participants(indent: &str, partitions: &[(String, PartitionIndex)], groups: &[String]) -> String {
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|of_topic| {
        let indexes: Vec<_> = of_topic.iter().map(|(_, index)| index).collect();
        format!("{indent}topic {}   partitions {}\n", of_topic[0].0, output::list(&indexes))
    });
    let groups = groups.iter().map(|group| format!("{indent}offsets of group {}\n", output::one_line(group)));
    topics.chain(groups).collect()
}

fn partitions_json(partitions: &[(String, PartitionIndex)]) -> Vec<PartitionJson<'_>> {
    partitions.iter().map(|(topic, index)| PartitionJson { topic, partition: index.0 }).collect()
}

async fn abort(client: &Client, id: &str, args: &AbortArgs) -> Result<(), Failure> {
    let shown = output::one_line(id);
    if !args.yes
        && !question::is_confirmed(&format!("abort the transaction of {shown}, and fence its producer?"))
    {
        return Err(Failure::failed("nothing aborted: not confirmed"));
    }

    if args.older_than.is_some() || args.started_at.is_some() {
        let described =
            client.admin().describe_transaction(id).await.map_err(|error| id_failure("abort", id, error))?;
        let is_same =
            open_for(&described).is_some() && described.started_at.map(|at| at.0) == args.started_at;
        if args.started_at.is_some() && !is_same {
            return Err(Failure::failed(format!("nothing aborted: that transaction of {shown} has ended")));
        }
        if let Some(age_min) = args.older_than
            && open_for(&described).is_none_or(|age| age < age_min)
        {
            let age = time::format_duration(age_min);
            return Err(Failure::failed(format!(
                "nothing aborted: {shown} has no transaction that has been open for {age}"
            )));
        }
    }

    client.admin().abort_transaction(id).await.map_err(|error| id_failure("abort", id, error))?;
    match args.output.json {
        true => output::print_json(&AbortedJson { transactional_id: id, aborted: true }),
        false => output::print(&format!("aborted the transaction of {shown}, and fenced its producer\n")),
    }
}

fn state_parser() -> impl TypedValueParser<Value = TransactionState> {
    let states = TransactionState::ALL.iter().copied();
    PossibleValuesParser::new(states.clone().map(TransactionState::name))
        .try_map(move |name| states.clone().find(|state| state.name() == name).ok_or("no such state"))
}

impl<'a> From<&'a TransactionDescription> for TransactionJson<'a> {
    fn from(transaction: &'a TransactionDescription) -> TransactionJson<'a> {
        TransactionJson {
            transactional_id: &transaction.transactional_id,
            state: transaction.state.name(),
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            principal: &transaction.principal,
            coordinator: transaction.coordinator.0,
            timeout_ms: transaction.timeout.as_millis() as u64,
            started_at: transaction.started_at.map(|at| at.0),
            age_ms: transaction.age.map(|age| age.as_millis() as u64),
        }
    }
}

impl<'a> From<&'a MissingMarkers> for MissingMarkersJson<'a> {
    fn from(missing: &'a MissingMarkers) -> MissingMarkersJson<'a> {
        MissingMarkersJson {
            partitions: partitions_json(&missing.partitions),
            groups: &missing.groups,
            reason: missing.reason.as_deref(),
        }
    }
}
