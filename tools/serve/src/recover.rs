//! `quire cluster recover`: one broker becomes the whole cluster after the others were lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_admin::question;
use quire_base::names::timeout_after_lookup;
use quire_broker::DataDirectoryError;
use quire_client::{Client, Profile};
use quire_cluster::recovery::{LostBroker, RecoveredTopic, Recovery, RecoveryError};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::flags::{JsonArg, path_parser};
use quire_command::local::CLIENT_PROFILE;
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::time;
use quire_storage::disk::OsDisk;
use serde::Serialize;

/// How long to wait for a response from a supposedly lost broker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The broker that becomes the cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Use it when half of the voters or more are lost for good, so that the others cannot elect a controller. Choose the remaining
broker with the newest data, stop it, and run this command on its data directory. The command lists what will be lost, then asks.

The cluster keeps its id, topics, permissions, committed offsets and certificates. All other brokers are removed. A removed broker
that starts again is refused; it can join with a new data directory. Partitions with a replica here are led here. Partitions
without one start again, empty.

Then start the broker as before, and add others with 'quire cluster token'. An interrupted recovery can be run again.")]
pub struct RecoverArgs {
    /// The data directory of a stopped broker
    #[arg(value_parser = path_parser())]
    dir: PathBuf,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Lists what will be lost, asks, and recovers the cluster.
pub(super) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let recovery = Recovery::plan(Arc::new(OsDisk), &args.dir).map_err(recovery_failure)?;
    if let Some(broker) = find_live_broker(&args.dir, &recovery).await {
        return Err(Failure::failed(format!(
            "nothing changed: broker {} answers at {}:{}, so the cluster is not lost",
            broker.id, broker.host, broker.port
        ))
        .hint("start this broker: together they may be able to elect a controller")
        .hint("to remove that broker too, stop it first; later it can join with a new data directory"));
    }
    let broker = recovery.broker();
    let report = Report::new(&recovery);
    if !args.output.json {
        output::print(&format_losses(&recovery, Palette::stdout()))?;
    }
    if !args.yes {
        if !question::is_interactive() {
            return Err(Failure::failed("nothing changed: there is no terminal to ask on")
                .hint("to accept the losses listed above, add --yes"));
        }
        if !question::ask_yes_no(&format!("make broker {} the whole cluster?", recovery.broker())) {
            return Err(Failure::failed("nothing changed: not confirmed"));
        }
    }
    recovery.carry_out().map_err(recovery_failure)?;
    match args.output.json {
        true => output::print_json(&report)?,
        false => output::print(&format!("broker {broker} is the cluster now\n"))?,
    }
    // This command has no profile, and the default one may be that of another cluster.
    output::note(&format!(
        "next: start the broker as before, then add others: {}",
        advice!("cluster token --profile PROFILE")
    ));
    output::note("topics regain their replicas and min.insync.replicas as brokers join");
    Ok(())
}

fn recovery_failure(error: RecoveryError) -> Failure {
    let failure = Failure::failed(error.to_string());
    match error {
        RecoveryError::DataDirectory(DataDirectoryError::InUse { path }) => {
            Failure::failed(format!("nothing changed: a broker runs in {}", path.display()))
                .hint(format!(
                    "if its cluster works, there is nothing to recover: {}",
                    advice!("cluster status")
                ))
                .hint(
                    "if half of the voters or more are lost for good, stop this one, then repeat the command",
                )
        }
        RecoveryError::Metadata { .. } => {
            failure.hint(format!("its records can still be read: {}", advice!("log export DIR TOPIC")))
        }
        _ => failure,
    }
}

/// Returns a supposedly lost broker that still responds, if there is one.
async fn find_live_broker<'a>(dir: &Path, recovery: &'a Recovery) -> Option<&'a LostBroker> {
    let profile = Profile::load_file(&dir.join(CLIENT_PROFILE)).ok()?;
    let ask = async |broker: &'a LostBroker| {
        let host = if broker.host.contains(':') { format!("[{}]", broker.host) } else { broker.host.clone() };
        let client =
            Client::connect_with(profile.clone().at(format!("quire://{host}:{}", broker.port))).await.ok()?;
        let described = client.admin().describe_cluster().await;
        client.close().await;
        (described.ok()?.cluster_id == recovery.cluster_id()).then_some(broker)
    };
    let mut pending: FuturesUnordered<_> = recovery
        .lost_brokers()
        .iter()
        .map(|broker| timeout_after_lookup(&broker.host, RESPONSE_TIMEOUT, ask(broker)))
        .collect();
    while let Some(response) = pending.next().await {
        if let Ok(Some(broker)) = response {
            return Some(broker);
        }
    }
    None
}

/// Describes what the recovery will lose.
fn format_losses(recovery: &Recovery, palette: Palette) -> String {
    let cluster = palette.bold(recovery.cluster_id());
    let broker = recovery.broker();
    if recovery.was_begun() {
        return format!(
            "cluster {cluster}   an interrupted recovery with broker {broker} will be finished\n"
        );
    }
    let mut page = format!("cluster {cluster}   broker {broker} becomes the whole cluster\n");
    if let Some(changed_at) = recovery.metadata_changed_at() {
        let age = time::now().0.saturating_sub(changed_at.0).max(0) as u64;
        page.push_str(&format!(
            " its metadata changed last at {}, {} ago: later changes on other brokers are lost\n",
            time::show(changed_at),
            time::format_duration(Duration::from_millis(age))
        ));
    }
    if !recovery.is_metadata_whole() {
        let damaged = "! the metadata log is damaged: changes after the damage are lost";
        page.push_str(&format!(" {}\n", palette.warning(damaged)));
    }
    for lost in recovery.lost_brokers() {
        page.push_str(&format!(" removed for good: broker {} at {}:{}\n", lost.id, lost.host, lost.port));
    }
    if !recovery.topics().is_empty() {
        page.push_str(&format!("\n{}", topic_table(recovery.topics(), palette)));
    }
    for topic in recovery.topics() {
        page.push_str(&topic_warnings(topic, palette));
    }
    page.push('\n');
    page
}

fn topic_table(topics: &[RecoveredTopic], palette: Palette) -> String {
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PARTITIONS", Align::Right),
        ("IN SYNC HERE", Align::Right),
        ("BEHIND", Align::Right),
        ("LOST", Align::Right),
    ]);
    for topic in topics {
        let behind = topic.behind.len() as u64;
        let lost = topic.lost.len() as u64;
        table.row(vec![
            topic.name.to_string(),
            thousands(topic.partitions.into()),
            thousands(u64::from(topic.partitions) - behind - lost),
            thousands(behind),
            thousands(lost),
        ]);
    }
    table.render(palette)
}

fn topic_warnings(topic: &RecoveredTopic, palette: Palette) -> String {
    let partitions = |indexes: &[_]| {
        let noun = if indexes.len() == 1 { "partition" } else { "partitions" };
        format!("{noun} {}", output::list(indexes))
    };
    let mut remarks = Vec::new();
    if !topic.behind.is_empty() {
        let which = partitions(&topic.behind);
        remarks.push(format!("{which}: this broker was not in sync, acknowledged records may be lost"));
    }
    if !topic.lost.is_empty() {
        remarks.push(format!("{}: no replica here, all records are lost", partitions(&topic.lost)));
    }
    let mut page: String = remarks
        .iter()
        .map(|what| format!(" {}\n", palette.warning(&format!("! {} {what}", topic.name))))
        .collect();
    if let Some(before) = topic.min_in_sync {
        let of = counted(topic.replicas.into(), "replica");
        page.push_str(&format!(" {} min.insync.replicas {before} becomes 1 (it had {of})\n", topic.name));
    }
    page
}

#[derive(Serialize)]
struct Report {
    cluster_id: String,
    broker: u32,
    /// Whether this run finishes an interrupted recovery, which already listed the losses.
    was_begun: bool,
    metadata_changed_at: Option<i64>,
    metadata_intact: bool,
    removed: Vec<u32>,
    topics: Vec<TopicJson>,
}

#[derive(Serialize)]
struct TopicJson {
    topic: String,
    partitions: u32,
    behind: Vec<u32>,
    lost: Vec<u32>,
    replicas_before: u32,
    min_insync_replicas_before: Option<u32>,
}

impl Report {
    fn new(recovery: &Recovery) -> Report {
        let topic = |topic: &RecoveredTopic| TopicJson {
            topic: topic.name.to_string(),
            partitions: topic.partitions,
            behind: topic.behind.iter().map(|index| index.0).collect(),
            lost: topic.lost.iter().map(|index| index.0).collect(),
            replicas_before: topic.replicas,
            min_insync_replicas_before: topic.min_in_sync,
        };
        Report {
            cluster_id: recovery.cluster_id().to_owned(),
            broker: recovery.broker().0,
            was_begun: recovery.was_begun(),
            metadata_changed_at: recovery.metadata_changed_at().map(|at| at.0),
            metadata_intact: recovery.is_metadata_whole(),
            removed: recovery.lost_brokers().iter().map(|lost| lost.id.0).collect(),
            topics: recovery.topics().iter().map(topic).collect(),
        }
    }
}
