//! `quire topic`: create, list, describe, alter, trim, delete, undelete, reassign.

mod alter;
mod delete;
mod list;
mod trim;
mod undelete;

use clap::{Args, Subcommand};
use quire_client::archive::ArchiveStatus;
use quire_client::mirror::MirroredTopic;
use quire_client::{Client, ErrorCode, KeyHash, NewTopic, PartitionDescription, TopicDescription};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::archive;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
pub use quire_command::flags::parse_key_value;
use quire_command::mirror::{self, CopySummary};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::partitioner;
use quire_command::topic::partitions::{
    Remark, count_offline, count_under_replicated, has_known_offsets, record_count, remark,
    unresponsive_warning,
};
use quire_command::topic::settings::{
    CLEANUP_POLICY_KEY, format_value, is_compacted, is_inherited, is_protected, setting_note, setting_of,
    special_value, warn_of_missing_units,
};
use quire_protocol::topic_config::archive as archive_config;
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::topic_config::{TIMESTAMP_LIMITS, find_noted};
use quire_protocol::{BrokerId, PartitionIndex};
use serde::Serialize;
use serde_json::{Value, json};

use crate::archive::ArchiveJson;
use crate::election::{Election, ElectionJson};
use crate::json::brokers_json;
use crate::mirror::{format_warnings, summary_json};
use crate::question;
use crate::retry::{is_outcome_unknown, retry_if_outcome_unknown};

/// Expert columns, shown only with `-v`.
const EPOCH_COLUMNS: &[&str] = &["ELR", "EPOCH", "PART EPOCH"];

/// What to do with topics.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics
    Create(CreateArgs),
    /// List topics with their sizes and numbers of offsets
    List(list::ListArgs),
    /// Show a topic's partitions: leader, log start, high watermark, size
    Describe(DescribeArgs),
    /// Change a topic's configuration, add partitions, or change how many replicas it has
    #[command(override_usage = "quire topic alter [OPTIONS] <TOPIC>")]
    Alter(alter::AlterArgs),
    /// Delete the oldest records of a topic
    Trim(trim::TrimArgs),
    /// Delete topics and all their records
    Delete(delete::DeleteArgs),
    /// Bring a deleted topic back, with its records, settings and groups' offsets
    Undelete(undelete::UndeleteArgs),
    /// Give a partition other replicas
    #[command(override_usage = "quire topic reassign [OPTIONS] <TOPIC> <PARTITION>")]
    Reassign(ReassignArgs),
    /// Elect preferred leaders; with --unclean, elect a replica that may lack records
    Elect(ElectArgs),
}

/// New topics.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Their names: 1 to 249 letters, digits, '.', '_' or '-'
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Succeed if a topic is there already, and leave it as it is
    #[arg(long)]
    if_not_exists: bool,
    /// How many partitions; they can be added later, not removed [default: the cluster's, or 1]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// How many brokers hold each partition [default: the cluster's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(alias = "replication-factor")]
    replicas: Option<u32>,
    /// A setting, e.g. retention.ms=3600000 or sync=interval; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    config: Vec<(String, String)>,
    /// Only check whether it could be created
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Topics to describe.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// Their names
    #[arg(required = true)]
    topics: Vec<String>,
    /// Also show every setting with its effective value (--json always has them)
    #[arg(long)]
    settings: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Other replicas for a partition.
#[derive(Debug, Args)]
#[group(id = "target", required = true, multiple = false, args = ["replicas", "cancel"])]
pub struct ReassignArgs {
    /// The topic's name
    topic: String,
    /// The partition's number
    partition: u32,
    /// The brokers for its replicas, the preferred leader first, e.g. 1,2,3
    #[arg(long, value_name = "BROKERS", value_delimiter = ',')]
    replicas: Vec<u32>,
    /// Cancel the running reassignment, and restore the replicas from before it
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Leaders to be elected.
#[derive(Debug, Args)]
pub struct ElectArgs {
    /// The topic's name
    topic: String,
    /// Elect the replica with the most intact records, for a partition that has no leader, a leader that no replica can confirm,
    /// only one damaged replica, or records that are damaged on every replica. Acknowledged records may be lost
    #[arg(long, value_name = "PARTITION")]
    unclean: Option<u32>,
    /// Only show what the unclean election would choose and lose
    #[arg(long, requires = "unclean")]
    dry_run: bool,
    /// Do not ask; --unclean requires this without a terminal
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs a `topic` subcommand.
///
/// # Errors
/// If a request fails, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a TopicCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &TopicCommand) -> Result<Exit, Failure> {
    let work = async |client: &Client| match command {
        TopicCommand::Create(args) => create(client, args).await,
        TopicCommand::List(args) => list::run(client, args).await,
        TopicCommand::Trim(args) => trim::run(client, args).await,
        TopicCommand::Describe(args) => describe(client, args).await,
        TopicCommand::Alter(args) => alter::run(client, args).await,
        TopicCommand::Delete(args) => delete::run(client, args).await,
        TopicCommand::Undelete(args) => undelete::run(client, args).await,
        TopicCommand::Reassign(args) => reassign(client, args).await,
        TopicCommand::Elect(args) => elect(client, args).await,
    };
    connect::with_client(choice, work).await.map(|()| Exit::Done)
}

async fn create(client: &Client, args: &CreateArgs) -> Result<(), Failure> {
    warn_of_missing_units(&args.config);
    for name in &args.topics {
        create_one(client, args, name).await?;
    }
    Ok(())
}

async fn create_one(client: &Client, args: &CreateArgs, name: &str) -> Result<(), Failure> {
    let mut topic = NewTopic::with_defaults(name).validate_only(args.dry_run);
    if let Some(partitions) = args.partitions {
        topic = topic.partitions(partitions);
    }
    if let Some(replicas) = args.replicas {
        topic = topic.replicas(replicas);
    }
    for (key, value) in &args.config {
        topic = topic.config(key, value);
    }
    let create = async || client.admin().create_topic(topic.clone()).await;
    let created = if args.if_not_exists { retry_if_outcome_unknown(create).await } else { create().await };
    let created = match created {
        Err(error) if args.if_not_exists && error.code() == Some(ErrorCode::TopicAlreadyExists) => {
            return report_existing(client, args, name).await;
        }
        Err(error) if !args.if_not_exists && is_outcome_unknown(&error) => {
            return Err(Failure::from(error).hint("run the command again with --if-not-exists"));
        }
        created => created?,
    };
    archive::warn_if_off(&client.admin(), &created, !args.dry_run).await;
    if args.output.json {
        return output::print_json(&topic_json(&created));
    }
    let verb = if args.dry_run { "could create" } else { "created" };
    output::print(&format!("{verb} {}\n", format_headline(&created, Palette::stdout())))
}

/// Prints the existing topic, and how it differs from the requested one.
async fn report_existing(client: &Client, args: &CreateArgs, name: &str) -> Result<(), Failure> {
    let topic = client.admin().describe_topic(name).await?;
    for difference in config_differences(args, &topic) {
        output::note(&format!("{name} stays as it is: {difference}"));
    }
    match args.output.json {
        true => output::print_json(&topic_json(&topic)),
        false => output::print(&format!("there is {}\n", format_headline(&topic, Palette::stdout()))),
    }
}

fn config_differences(args: &CreateArgs, topic: &TopicDescription) -> Vec<String> {
    let mut differences = Vec::new();
    let partitions = topic.partitions.len() as u32;
    if let Some(wanted) = args.partitions.filter(|wanted| *wanted != partitions) {
        differences.push(format!("it has {}, not {wanted}", counted(partitions.into(), "partition")));
    }
    if let Some(replicas) = args.replicas.filter(|replicas| *replicas != topic.replicas) {
        differences.push(format!("it has {}, not {replicas}", counted(topic.replicas.into(), "replica")));
    }
    for (key, value) in &args.config {
        let is = setting_of(topic, key);
        if is != value {
            differences.push(format!("its {key} is {is}, not {value}"));
        }
    }
    differences
}

async fn describe(client: &Client, args: &DescribeArgs) -> Result<(), Failure> {
    for (index, name) in args.topics.iter().enumerate() {
        let admin = client.admin();
        let (described, mirror) = tokio::join!(admin.describe_topic(name), mirror::find_one(&admin, name));
        let topic = described.map_err(|error| connect::topic_failure(name, error))?;
        let (archive, keys) =
            tokio::join!(archive::find_topic(&admin, &topic), client.describe_partitioner(name));
        let keys = keys.ok();
        if args.output.json {
            let hash = keys.and_then(|it| it.hash().filter(|_| it.has_keys()).or(it.configured_hash()));
            output::print_json(&description_json(&topic, mirror.as_ref(), archive.as_ref(), hash))?;
            continue;
        }
        let gap = if index == 0 { "" } else { "\n" };
        output::print(&format!("{gap}{}", format_topic(&topic, output::is_verbose(), Palette::stdout())))?;
        if let Some(warning) = unresponsive_warning(&topic) {
            output::print(&format!(" {}\n", Palette::stdout().warning(&format!("! {warning}"))))?;
        }
        if let Some(keys) = keys.as_ref().filter(|_| mirror.is_none()).and_then(partitioner::summarize) {
            output::print(&format!(" {keys}\n"))?;
        }
        if let Some(mirror) = mirror {
            output::print(&format!(
                " read-only mirror of {}: {}\n",
                mirror.source,
                CopySummary::of([&mirror]).text()
            ))?;
            output::print(&format_warnings(mirror::list_problems(&[mirror]), Palette::stdout()))?;
        }
        if let Some(status) = archive {
            let problems = format_warnings(archive::list_problems(&status), Palette::stdout());
            output::print(&format!(" archive: {}\n{problems}", archive::topic_text(&status.topics[0])))?;
        }
        if args.settings {
            output::print(&format!("\n{}", settings_table(&topic, Palette::stdout())))?;
            archive::warn_if_off(&admin, &topic, true).await;
        }
    }
    Ok(())
}

async fn reassign(client: &Client, args: &ReassignArgs) -> Result<(), Failure> {
    let replicas: Vec<_> = args.replicas.iter().map(|id| BrokerId(*id)).collect();
    let replicas = (!args.cancel).then_some(replicas.as_slice());
    let reassigned = client.admin().reassign(&args.topic, PartitionIndex(args.partition), replicas).await;
    let partition = reassigned.map_err(|error| connect::topic_failure(&args.topic, error))?;
    if args.output.json {
        return output::print_json(&partition_json(&partition));
    }
    let (topic, index) = (&args.topic, args.partition);
    if partition.adding_replicas.is_empty() && partition.removing_replicas.is_empty() {
        let held = output::list(&partition.replicas);
        return output::print(&format!("{topic} partition {index} is held by {held}\n"));
    }
    output::print(&format!(
        "{topic} partition {index} moves: adding {}, then removing {}\n",
        output::list(&partition.adding_replicas),
        output::list(&partition.removing_replicas)
    ))?;
    output::note(&format!("to follow it: {}", advice!("topic describe {}", topic)));
    Ok(())
}

async fn elect(client: &Client, args: &ElectArgs) -> Result<(), Failure> {
    let about = |error| connect::topic_failure(&args.topic, error);
    let mut election = None;
    let elected = match args.unclean {
        Some(partition) => {
            let planned = Election::plan(client, &args.topic, PartitionIndex(partition)).await;
            let election = election.insert(planned.map_err(about)?);
            match (args.dry_run, args.output.json) {
                (true, true) => 0,
                (true, false) => return output::print(&election.describe(Palette::stdout())),
                (false, _) => {
                    output::note(election.describe(Palette::stderr()).trim_end());
                    let question =
                        format!("lose acknowledged records of {} partition {partition}?", args.topic);
                    if !args.yes {
                        question::require_confirmation(&question, "no leader was elected")?;
                    }
                    election.execute(client).await.map(|()| 1).map_err(about)?
                }
            }
        }
        None => client.admin().elect_preferred_leaders(Some(&args.topic)).await.map_err(about)?,
    };
    if args.output.json {
        let election = election.as_ref().map(Election::json);
        return output::print_json(&ElectedJson { name: &args.topic, elected, election });
    }
    if let Some(election) = election.filter(Election::is_repair) {
        return output::print(&format!("{} partition {} is repaired\n", args.topic, election.partition));
    }
    output::print(&format!("{}: {} with another leader\n", args.topic, counted(elected.into(), "partition")))
}

/// Formats `flights   8 partitions   1 replica   sync always   retention 7d`, then other overrides.
fn format_headline(topic: &TopicDescription, palette: Palette) -> String {
    let partitions = counted(topic.partitions.len() as u64, "partition");
    let mut parts =
        vec![palette.bold(&topic.name).into_owned(), partitions, counted(topic.replicas.into(), "replica")];
    if topic.replicas > 1 {
        parts.push(format!("min.insync.replicas {}", setting_of(topic, "min.insync.replicas")));
    }
    parts.push(format!("sync {}", setting_of(topic, "sync")));
    let policy = setting_of(topic, CLEANUP_POLICY_KEY);
    if is_compacted(topic) {
        parts.push("compacted".to_owned());
    }
    if policy != "compact" {
        parts.push(format!("retention {}", retention_text(topic)));
    }
    if is_protected(topic) {
        parts.push("protected".to_owned());
    }
    let shown = ["min.insync.replicas", "sync", "retention.ms", CLEANUP_POLICY_KEY];
    let inherited = topic.config.iter().filter(|(key, _)| is_inherited(topic, key));
    let others = topic.overrides.iter().chain(inherited).filter(|(key, _)| !shown.contains(&key.as_str()));
    // The other noted settings have their own words in the headline, or appear only with `--settings`.
    let others =
        others.filter(|(key, _)| find_noted(key).is_none() || TIMESTAMP_LIMITS.contains(&key.as_str()));
    parts.extend(others.map(|(key, value)| format!("{key} {value}")));
    if archive_config::is_on(&topic.config, archive_config::ENABLE) {
        parts.push(format!("{} true", archive_config::ENABLE));
        let limits = [archive_config::LOCAL_RETENTION_MS, archive_config::LOCAL_RETENTION_BYTES].into_iter();
        parts.extend(
            limits.filter_map(|key| Some(format!("{key} {}", archive_config::number(&topic.config, key)?))),
        );
    }
    let requested =
        topic.config.iter().filter_map(|(key, value)| Some((key.strip_suffix(REQUESTED)?, value)));
    parts.extend(requested.map(|(key, value)| format!("(requested: {key}={value})")));
    parts.join("   ")
}

fn retention_text(topic: &TopicDescription) -> String {
    let value = setting_of(topic, "retention.ms");
    format_value("retention.ms", value).unwrap_or_else(|| value.to_owned())
}

/// Formats the output of `quire topic describe`. `is_verbose` adds the ELR and epoch columns.
fn format_topic(topic: &TopicDescription, is_verbose: bool, palette: Palette) -> String {
    let mut table = Table::new(&[
        ("PART", Align::Right),
        ("LEADER", Align::Right),
        ("ISR", Align::Left),
        ("ELR", Align::Left),
        ("EPOCH", Align::Right),
        ("PART EPOCH", Align::Right),
        ("LOG START", Align::Right),
        ("HIGH WATERMARK", Align::Right),
        ("SIZE", Align::Right),
    ])
    .optional_columns(&["LOG START", "SIZE", "ISR"]);
    for partition in &topic.partitions {
        table.row(partition_row(partition, palette));
    }
    if !is_verbose {
        table = EPOCH_COLUMNS.iter().fold(table, |table, column| table.without_column(column));
    }
    format!(
        "{}\n{} {}   {} under-replicated   {} offline\n",
        format_headline(topic, palette),
        table.render(palette),
        record_count(topic),
        thousands(count_under_replicated(topic)),
        thousands(count_offline(topic)),
    )
}

fn settings_table(topic: &TopicDescription, palette: Palette) -> String {
    let mut table = Table::new(&[("SETTING", Align::Left), ("VALUE", Align::Left), ("", Align::Left)]);
    for (key, value) in &topic.config {
        let notes = [setting_note(topic, key)]
            .into_iter()
            .filter(|note| !note.is_empty())
            .chain(special_value(key, value));
        table.row(vec![key.clone(), value.clone(), Vec::from_iter(notes).join(": ")]);
    }
    table.render(palette)
}

fn partition_row(partition: &PartitionDescription, palette: Palette) -> Vec<String> {
    let of_log = |cell: String| if has_known_offsets(partition) { cell } else { "-".to_owned() };
    let mut cells = vec![
        partition.partition.to_string(),
        partition.leader.map_or_else(|| "-".to_owned(), |leader| leader.to_string()),
        output::list(&partition.in_sync_replicas),
        output::list(&partition.eligible_leader_replicas),
        partition.leader_epoch.to_string(),
        partition.partition_epoch.to_string(),
        of_log(thousands(partition.log_start.0)),
        of_log(thousands(partition.high_watermark.0)),
        of_log(output::bytes(partition.size_bytes)),
    ];
    cells.extend(remark(partition).map(|remark| match remark {
        Remark::Problem(text) => palette.warning(&format!("! {text}")).into_owned(),
        Remark::Reassignment(text) => text,
    }));
    cells
}

#[derive(Serialize)]
struct ElectedJson<'a> {
    name: &'a str,
    elected: u32,
    #[serde(flatten)]
    election: Option<ElectionJson<'a>>,
}

fn topic_json(topic: &TopicDescription) -> Value {
    json!({
        "name": topic.name,
        "id": topic.id.to_string(),
        "replicas": topic.replicas,
        "overrides": topic.overrides,
        "config": topic.config,
        "partitions": Value::from_iter(topic.partitions.iter().map(partition_json)),
    })
}

fn description_json(
    topic: &TopicDescription,
    mirror: Option<&MirroredTopic>,
    archive: Option<&ArchiveStatus>,
    partitioner: Option<KeyHash>,
) -> Value {
    let mut json = topic_json(topic);
    if let Some(mirror) = mirror {
        json["mirror"] = summary_json(&[mirror]);
    }
    if let Some(archive) = archive {
        json["archive"] = json!(ArchiveJson::new(archive));
    }
    if let Some(hash) = partitioner {
        json["partitioner"] = hash.name().into();
    }
    json
}

fn partition_json(partition: &PartitionDescription) -> Value {
    let logs = partition.logs.iter().map(|log| {
        json!({
            "broker": log.broker.0,
            "log_start": log.log_start.0,
            "high_watermark": log.high_watermark.0,
            "log_end": log.log_end.0,
            "behind": partition.behind(log.broker),
            "size_bytes": log.size_bytes,
            "error": log.error.as_ref().map(ToString::to_string),
        })
    });
    json!({
        "partition": partition.partition.0,
        "leader": partition.leader.map(|leader| leader.0),
        "leader_epoch": partition.leader_epoch.0,
        "replicas": brokers_json(&partition.replicas),
        "in_sync_replicas": brokers_json(&partition.in_sync_replicas),
        "eligible_leader_replicas": brokers_json(&partition.eligible_leader_replicas),
        "partition_epoch": partition.partition_epoch,
        "adding_replicas": brokers_json(&partition.adding_replicas),
        "removing_replicas": brokers_json(&partition.removing_replicas),
        "recovering": partition.is_recovering,
        "log_start": partition.log_start.0,
        "high_watermark": partition.high_watermark.0,
        "log_end": partition.log_end.0,
        "size_bytes": partition.size_bytes,
        "error": partition.error.as_ref().map(ToString::to_string),
        "logs": Value::from_iter(logs),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::fixtures::{self, assert_json};
    use quire_client::{Error, ReplicaLog};
    use quire_command::topic::partitions::offset_count_cell;
    use quire_protocol::topic_config::TopicConfig;
    use quire_protocol::{LeaderEpoch, Offset, TopicId};

    fn partition(index: u32, leader: Option<u32>) -> PartitionDescription {
        PartitionDescription {
            partition: PartitionIndex(index),
            leader: leader.map(BrokerId),
            leader_epoch: LeaderEpoch(4),
            replicas: vec![BrokerId(1), BrokerId(2), BrokerId(3)],
            in_sync_replicas: leader.map_or_else(Vec::new, |_| vec![BrokerId(1), BrokerId(2), BrokerId(3)]),
            eligible_leader_replicas: Vec::new(),
            partition_epoch: 5,
            adding_replicas: Vec::new(),
            removing_replicas: Vec::new(),
            is_recovering: false,
            log_start: Offset(10),
            high_watermark: Offset(39_262),
            log_end: Offset(39_262),
            size_bytes: 8_493_466,
            error: None,
            logs: Vec::new(),
        }
    }

    fn topic() -> TopicDescription {
        TopicDescription {
            name: "flights".into(),
            id: TopicId([7; 16]),
            replicas: 3,
            partitions: vec![partition(0, Some(1)), partition(1, None)],
            overrides: BTreeMap::from([("segment.bytes".to_owned(), "65536".to_owned())]),
            config: TopicConfig::default().entries().map(|(key, value)| (key.to_owned(), value)).collect(),
        }
    }

    #[test]
    fn a_requested_value_is_shown_beside_the_one_in_effect() {
        let mut topic = topic();
        topic.config.insert("segment.bytes.requested".to_owned(), "100".to_owned());
        let headline = format_headline(&topic, Palette::PLAIN);
        assert!(headline.ends_with("segment.bytes 65536   (requested: segment.bytes=100)"), "{headline}");
        assert!(settings_table(&topic, Palette::PLAIN).contains("the nearest possible value is in effect"));
    }

    #[test]
    fn a_description_is_one_page() {
        assert_eq!(
            format_topic(&topic(), true, Palette::PLAIN),
            "flights   2 partitions   3 replicas   min.insync.replicas 1   sync always   retention 7d   segment.bytes 65536\n \
             PART  LEADER  ISR    ELR  EPOCH  PART EPOCH  LOG START  HIGH WATERMARK     SIZE\n    \
             0       1  1,2,3  -        4           5         10          39,262  8.1 MiB\n    \
             1       -  -      -        4           5          -               -        -  ! no leader\n \
             at least 39,252 offsets   1 under-replicated   1 offline\n"
        );
        let brief = format_topic(&topic(), false, Palette::PLAIN);
        let headings = brief.lines().nth(1);
        assert_eq!(headings, Some(" PART  LEADER  ISR    LOG START  HIGH WATERMARK     SIZE"), "{brief}");
    }

    /// A count of 0 would mislead, especially in the prompt before a deletion.
    #[test]
    fn records_of_partitions_without_a_leader_are_not_counted_as_none() {
        let mut topic = topic();
        assert_eq!(offset_count_cell(&topic).as_deref(), Some("39,252+"));
        topic.partitions = vec![PartitionDescription { high_watermark: Offset(10), ..partition(0, None) }];
        assert_eq!(record_count(&topic), "unknown number of records");
    }

    /// Without a quorum the metadata still name a dead broker as leader.
    #[test]
    fn the_records_of_a_leader_that_does_not_answer_are_unknown() {
        let after = Duration::from_secs(1);
        let error = Some(Error::TimedOut { address: "broker 1".into(), what: "describe topics", after });
        let silent = PartitionDescription { error, ..partition(0, Some(1)) };
        assert_eq!(partition_row(&silent, Palette::PLAIN)[6..9], ["-"; 3]);
        let topic = TopicDescription { partitions: vec![silent], ..topic() };
        assert_eq!(record_count(&topic), "unknown number of records");
    }

    #[test]
    fn the_zeros_of_a_log_that_is_not_open_are_unknown() {
        let error = Some(Error::InvalidRequest("the log cannot be opened".into()));
        let (log_start, high_watermark, log_end) = (Offset(0), Offset(0), Offset(0));
        let log = ReplicaLog {
            broker: BrokerId(1),
            log_start,
            high_watermark,
            log_end,
            size_bytes: 0,
            error: error.clone(),
        };
        let closed = PartitionDescription { error, high_watermark, logs: vec![log], ..partition(0, Some(1)) };
        assert_eq!(partition_row(&closed, Palette::PLAIN)[6..9], ["-"; 3]);
        assert_eq!(offset_count_cell(&TopicDescription { partitions: vec![closed], ..topic() }), None);
    }

    #[test]
    fn the_record_count_is_an_upper_bound() {
        let with = |policy: &str| {
            let mut topic = topic();
            topic.partitions[1].leader = Some(BrokerId(2));
            topic.overrides = BTreeMap::from([(CLEANUP_POLICY_KEY.to_owned(), policy.to_owned())]);
            topic.config.insert(CLEANUP_POLICY_KEY.to_owned(), policy.to_owned());
            (format_headline(&topic, Palette::PLAIN), record_count(&topic))
        };
        let (compacted, records) = with("compact");
        assert!(compacted.ends_with("   sync always   compacted"), "{compacted}");
        assert_eq!(records, "at most 78,504 records");
        let (both, _) = with("compact,delete");
        assert!(both.ends_with("   sync always   compacted   retention 7d"), "{both}");
        assert_eq!(with("delete").1, "at most 78,504 records", "it may have been compacted before");
    }

    #[test]
    fn out_of_sync_replica_is_shown_with_its_lag() {
        let log = |broker: u32, end: u64| ReplicaLog {
            broker: BrokerId(broker),
            log_start: Offset(10),
            high_watermark: Offset(end),
            log_end: Offset(end),
            size_bytes: 1,
            error: None,
        };
        let mut lagging = partition(0, Some(1));
        lagging.in_sync_replicas = vec![BrokerId(1)];
        lagging.logs = vec![log(1, 39_262), log(2, 38_850)];
        let cells = partition_row(&lagging, Palette::PLAIN);
        let last = cells.last().map(String::as_str);
        assert_eq!(last, Some("! broker 2 is 412 behind, broker 3 does not answer"));
        let moving = PartitionDescription {
            in_sync_replicas: vec![BrokerId(1), BrokerId(3)],
            adding_replicas: vec![BrokerId(2)],
            removing_replicas: vec![BrokerId(3)],
            ..lagging.clone()
        };
        let cells = partition_row(&moving, Palette::PLAIN);
        let last = cells.last().map(String::as_str);
        assert_eq!(last, Some("adding 2, removing 3: broker 2 is 412 behind"));
        let json = partition_json(&lagging);
        assert_eq!((&json["logs"][1]["broker"], &json["logs"][1]["behind"]), (&2.into(), &412.into()));
    }

    #[test]
    fn settings_table_marks_overrides() {
        let shown = settings_table(&topic(), Palette::PLAIN);
        assert!(shown.contains(" segment.ms                      604800000\n"), "{shown}");
        assert!(
            shown.contains(" segment.bytes                   134217728   set for this topic\n"),
            "{shown}"
        );
    }

    #[test]
    fn settings_are_a_key_and_a_value() {
        assert_eq!(parse_key_value("sync=interval"), Ok(("sync".into(), "interval".into())));
        assert_eq!(parse_key_value("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert!(parse_key_value("sync").is_err());
        assert!(parse_key_value("=x").is_err());
    }

    #[test]
    fn json_numbers_are_unformatted() {
        let json = topic_json(&topic());
        assert_eq!(json["id"], "07".repeat(16));
        assert_eq!(json["partitions"][0]["high_watermark"], 39_262);
        assert_eq!(json["partitions"][1]["leader"], Value::Null);
        assert_eq!(json["config"]["sync"], "always");
    }

    #[test]
    fn json_keeps_its_fields() {
        let error = || Some(Error::InvalidRequest("why".into()));
        let log = |broker, log_end, error| ReplicaLog {
            broker: BrokerId(broker),
            log_start: Offset(21),
            high_watermark: Offset(22),
            log_end: Offset(log_end),
            size_bytes: 23,
            error,
        };
        let partition = PartitionDescription {
            in_sync_replicas: fixtures::brokers(&[1]),
            eligible_leader_replicas: fixtures::brokers(&[2]),
            adding_replicas: fixtures::brokers(&[3]),
            removing_replicas: fixtures::brokers(&[6]),
            is_recovering: true,
            log_end: Offset(39_263),
            error: error(),
            logs: vec![log(1, 50, None), log(2, 24, error())],
            ..partition(7, Some(1))
        };
        let config = BTreeMap::from([("sync".to_owned(), "always".to_owned())]);
        let topic = TopicDescription { partitions: vec![partition], config, ..topic() };
        let bare = TopicDescription { partitions: Vec::new(), ..topic.clone() };
        let (mirror, archive) = (fixtures::mirror(), fixtures::archive());
        let full = description_json(&topic, Some(&mirror), Some(&archive), Some(KeyHash::Crc32));
        assert_json("topic-describe", [full, description_json(&bare, None, None, None)]);
    }
}
