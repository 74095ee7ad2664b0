//! `quire drill`: kill leaders under load, then account for every record.
//!
//! ```text
//! plan (from a seed) ─► chaos ─► cluster (processes) ─► health, replicas
//!                                   ▲
//! workload (producers, consumers) ──┘ ─► journal ─► history on disk
//!                                               └─► checks ─► verdict
//! ```
//! With `--transactions`, the load is that of [`transfers`].
//!
//! [`quire_checker`] has the history's format and its checks. Tests use the drill's parts too: the [`cluster`] of broker
//! processes, and the [`relay`] that injects network faults.
#![forbid(unsafe_code)]

pub mod availability;
pub mod chaos;
pub mod clients;
pub mod cluster;
pub mod damage;
pub mod group;
pub mod health;
pub mod journal;
pub mod payload;
pub mod plan;
pub mod ports;
mod read_progress;
pub mod relay;
pub mod replicas;
pub mod report;
pub mod slow_disk;
pub mod transfers;
pub mod workload;

mod display;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use quire_client::BrokerId;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Palette, thousands};
use quire_command::scratch;
use quire_command::signals::StopSignals;
use quire_command::time;
use quire_protocol::{CollectBTree, limits};
use tempfile::TempDir;
use tokio::time::sleep;

use chaos::{FaultOutcome, TargetRole};
use clients::LoadClients;
use cluster::{Cluster, ClusterError, ClusterSetup};
use display::Display;
use journal::Journal;
use plan::{Scenario, plan};
use replicas::ReplicaAssignment;
use report::Report;
use transfers::TransferWorkload;
use workload::{Workload, WorkloadConfig};

const DEFAULT_BROKERS: u32 = 3;
const DEFAULT_PARTITIONS: u32 = 8;
const DEFAULT_PRODUCERS: u32 = 4;
const DEFAULT_CONSUMERS: u32 = 2;
/// How long transfers go on beyond `--duration` while too few have ended for a verdict, as on a busy machine.
const OVERTIME_MAX: Duration = Duration::from_secs(20);
const SEGMENT_BYTES: u64 = 1 << 20;
/// With `--damage`, the segment size is `--rate` times this, so that each partition fills more than one segment a second.
const DAMAGE_SEGMENT_BYTES_PER_RATE: u64 = 200;

/// Kill leaders under load, then account for every record.
#[derive(Debug, Args)]
#[command(after_help = "\
It starts brokers of its own in a temporary folder, writes to 8 partitions from 4 producers and reads with 2 consumers,
kills, pauses, cuts off or restarts brokers as asked, and in the end reads every partition once more, from its leader and
then from each replica's files. The verdict is that of the history of every request and answer, and of the cluster's health
once nothing is done to it: exit code 0 if it is clean, 1 if not. What failed is kept: history, logs and data.

With --transactions, 8 producers move money between accounts in transactions, and commit, abort or abandon them. The verdict
is then whether committed readers got exactly the committed transfers. It combines with every flag but --cluster.

With --damage, every replica of a partition is damaged at once, each in another old segment. The brokers must repair each
other while writes go on.

With --slow-disk, each sync of one broker takes 300 ms longer. The cluster must name that broker and go on without it, and take
it back once its disk is quick again.

The same seed does the same to the cluster at the same times.")]
pub struct DrillArgs {
    /// kill -9 the leader of a partition, again and again (default)
    #[arg(long, group = "scenario")]
    kill_leader: bool,
    /// Stop the leader of a partition for a while (SIGSTOP), so that it resumes as a deposed leader
    #[arg(long, group = "scenario")]
    pause_leader: bool,
    /// kill -9 every broker at once
    #[arg(long, group = "scenario")]
    kill_all: bool,
    /// Cut the link between clients and the leader of a partition for a while, both ways
    #[arg(long, group = "scenario")]
    partition: bool,
    /// Stop every broker in order and start it again, one after the other
    #[arg(long, group = "scenario")]
    rolling_restart: bool,
    /// Damage old segments of all replicas of a partition at once, so that the brokers repair each other
    #[arg(long, group = "scenario")]
    damage: bool,
    /// Make one broker's disk slow, so that the others go on without it until it is quick again
    #[arg(long, group = "scenario")]
    slow_disk: bool,
    /// Move money between accounts in transactions; faults alternate between a leader and a transaction coordinator
    #[arg(long)]
    transactions: bool,
    /// How many brokers; three stay available without any one of them, a single one is unavailable while it restarts
    #[arg(long, default_value_t = DEFAULT_BROKERS, value_name = "N", conflicts_with = "cluster")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// How long load and faults last
    #[arg(long, default_value = "45s", value_name = "TIME", value_parser = parse_duration)]
    duration: Duration,
    /// Records a second, over all producers; with --transactions, at most so many
    #[arg(long, default_value_t = 2000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// The seed for the times, targets and lengths of faults [default: random]
    #[arg(long, value_name = "SEED", value_parser = parse_seed)]
    seed: Option<u32>,
    /// Load and check a running cluster, the profile's, and do nothing to it
    #[arg(long, conflicts_with = "scenario")]
    cluster: bool,
    /// Keep history, logs and data in this folder, whatever the verdict
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    keep: Option<PathBuf>,
    #[command(flatten)]
    output: JsonArg,
}

impl DrillArgs {
    /// Returns the faults to inject; `None` for a cluster that the drill did not start.
    fn scenario(&self) -> Option<Scenario> {
        match self {
            DrillArgs { cluster: true, .. } => None,
            DrillArgs { pause_leader: true, .. } => Some(Scenario::PauseLeader),
            DrillArgs { partition: true, .. } => Some(Scenario::Partition),
            DrillArgs { kill_all: true, .. } => Some(Scenario::KillAll),
            DrillArgs { rolling_restart: true, .. } => Some(Scenario::RollingRestart),
            DrillArgs { damage: true, .. } => Some(Scenario::Damage),
            DrillArgs { slow_disk: true, .. } => Some(Scenario::SlowDisk),
            DrillArgs { .. } => Some(Scenario::KillLeader),
        }
    }

    fn repro_flags(&self, seed: u32) -> String {
        let scenario = self.scenario().map_or("--cluster", Scenario::flag);
        let load = if self.transactions { "--transactions " } else { "" };
        let mut repro_flags = format!("{load}{scenario} --seed {seed:#010x}");
        if self.duration != Duration::from_secs(45) {
            repro_flags.push_str(&format!(" --duration {}", time::format_exact(self.duration)));
        }
        if self.brokers != DEFAULT_BROKERS && !self.cluster {
            repro_flags.push_str(&format!(" --brokers {}", self.brokers));
        }
        if self.rate != 2000 {
            repro_flags.push_str(&format!(" --rate {}", self.rate));
        }
        repro_flags
    }

    fn segment_bytes(&self) -> u64 {
        let by_rate = u64::from(self.rate) * DAMAGE_SEGMENT_BYTES_PER_RATE;
        match self {
            DrillArgs { damage: false, .. } => SEGMENT_BYTES,
            // A transfer's records are small.
            DrillArgs { transactions: true, .. } => limits::SEGMENT_BYTES_MIN,
            DrillArgs { .. } => by_rate.clamp(limits::SEGMENT_BYTES_MIN, SEGMENT_BYTES),
        }
    }

    fn load(&self, seed: u32, brokers: u32) -> WorkloadConfig {
        WorkloadConfig {
            topic: format!("drill-{seed:08x}"),
            partitions: DEFAULT_PARTITIONS,
            replicas: brokers.min(3),
            in_sync_min: 2.min(brokers),
            segment_bytes: self.segment_bytes(),
            producers: if self.transactions { transfers::PRODUCERS } else { DEFAULT_PRODUCERS },
            consumers: DEFAULT_CONSUMERS,
            members: 0,
            rate: f64::from(self.rate),
            seed: u64::from(seed),
        }
    }
}

/// Runs a drill. The exit code is its verdict.
///
/// # Errors
/// If the cluster cannot be started or reached.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a DrillArgs) -> CommandFuture<'a> {
    Box::pin(execute(choice, args))
}

async fn execute(choice: &ClusterChoice, args: &DrillArgs) -> Result<Exit, Failure> {
    if args.transactions && args.cluster {
        let why = "--transactions cannot be used with --cluster: the drill would leave its transactional ids in the cluster";
        return Err(
            Failure::usage(why).hint("leave out --cluster, and the drill starts a cluster of its own")
        );
    }
    if args.damage && args.brokers < DEFAULT_BROKERS {
        let why = "--damage needs three brokers: one is stopped while the others take writes";
        return Err(Failure::usage(why).hint("leave out --brokers"));
    }
    if args.slow_disk && args.brokers < DEFAULT_BROKERS {
        let why = "--slow-disk needs three brokers: most of them must stay quick";
        return Err(Failure::usage(why).hint("leave out --brokers"));
    }
    if let Some(flag) = choice.flag().filter(|_| !args.cluster) {
        let hint = match args.transactions {
            true => format!("leave out {flag}"),
            false => format!("add --cluster, or leave out {flag}"),
        };
        return Err(Failure::usage(format!(
            "{flag} names a running cluster, and the drill starts one of its own"
        ))
        .hint(hint));
    }
    let mut stop = StopSignals::listen_with_hangup()?;
    let folder = WorkDir::of(args.keep.as_deref())?;
    let mut topic = None;
    let drilled = tokio::select! {
        drilled = run_drill(choice, args, folder.path(), &mut topic) => Some(drilled),
        () = stop.stop() => None,
    };
    if let Some(ScratchTopic { client, name }) = topic {
        stop.exit_on_next_ctrl_c();
        if matches!(&drilled, Some(Ok(report)) if !report.is_clean()) {
            output::note(&format!(
                "the topic is kept for inspection; remove it: {}",
                scratch::purge_command(&name)
            ));
        } else {
            scratch::purge_topics(&client, &[name]).await;
        }
        client.close().await;
    }

    // Dropping the drill's future has killed every broker.
    let mut report = match drilled {
        Some(Ok(report)) => report,
        Some(Err(failure)) => {
            let Some(kept) = folder.keep_if_used() else { return Err(failure) };
            return Err(failure.hint(format!("history, logs and data are kept in {}", kept.display())));
        }
        None => return Ok(Exit::Interrupted),
    };
    if !report.is_clean() || args.keep.is_some() {
        report.kept = Some(folder.keep());
    }
    match args.output.json {
        true => output::print_json(&report.json())?,
        false => output::print(&report.render(Palette::stdout()))?,
    }
    Ok(if report.is_clean() { Exit::Done } else { Exit::Failed })
}

/// The topic that a drill creates in a running cluster.
struct ScratchTopic {
    client: quire_client::Client,
    name: String,
}

/// Sets `to_purge` before it creates a topic in a running cluster.
async fn run_drill(
    choice: &ClusterChoice,
    args: &DrillArgs,
    folder: &Path,
    to_purge: &mut Option<ScratchTopic>,
) -> Result<Report, Failure> {
    let seed = args.seed.unwrap_or_else(random_seed);
    let mut cluster = match args.cluster {
        true => None,
        false => {
            let binary = std::env::current_exe().map_err(|error| {
                Failure::failed(format!("cannot find the path of this program: {}", describe_io(&error)))
            })?;
            let mut setup = ClusterSetup::new(&binary, folder, args.brokers);
            // A relay costs CPU time for every datagram, so use it only to cut links.
            setup.relays = (args.scenario() == Some(Scenario::Partition)).then_some(u64::from(seed));
            if args.damage {
                setup.wrappers =
                    (1..=args.brokers).map(BrokerId).map(|id| (id, damage::rack_wrapper(id))).collect_map();
            }
            if args.slow_disk {
                setup.wrappers = (1..=args.brokers)
                    .map(BrokerId)
                    .map(|id| (id, slow_disk::wrapper(folder, id)))
                    .collect_map();
            }
            Some(Cluster::start(setup).await.map_err(cluster_failure)?)
        }
    };
    let clients = match &cluster {
        Some(cluster) => {
            LoadClients::connect(choice.with_transport(cluster.profile().map_err(cluster_failure)?)).await?
        }
        None => connect::open(choice, &choice.load()?).await?.into(),
    };
    let client = clients.main();
    let mut repro_flags = args.repro_flags(seed);
    repro_flags.extend(choice.transport().map(|transport| format!(" --transport {}", transport.name())));
    let brokers = match &cluster {
        Some(cluster) => cluster.brokers(),
        None => client.admin().describe_cluster().await?.brokers.len() as u32,
    };
    let load = args.load(seed, brokers);
    print_intro(&load, brokers, seed, args.transactions);
    fs::write(folder.join("seed"), format!("{repro_flags}\n"))
        .map_err(|error| Failure::file(folder, &error))?;
    let history = folder.join("history.txt");
    let journal =
        Journal::create(&history, load.partitions).map_err(|error| Failure::file(&history, &error))?;
    let journal = Arc::new(journal);
    if args.cluster {
        match client.admin().describe_topic_metadata(&load.topic).await {
            // An earlier drill with this seed has kept its topic. The creation fails, and that topic must stay.
            Ok(_) => {}
            Err(error) if error.code() == Some(quire_client::ErrorCode::UnknownTopic) => {
                *to_purge = Some(ScratchTopic { client: client.clone(), name: load.topic.clone() });
            }
            Err(error) => return Err(error.into()),
        }
    }
    let mut loaded = run_under_load(args, seed, load, cluster.as_mut(), &clients, &journal).await?;
    let mut replicas_read = None;
    if let Some(cluster) = &mut cluster {
        match stop_and_read_replicas(cluster, loaded.assignment.as_ref(), u64::from(seed), &journal).await {
            Ok(count) => replicas_read = count,
            Err(failure) => loaded.failures.push(failure),
        }
        loaded.failures.extend(cluster.nodes().iter().filter_map(|node| find_panic(&node.log())));
    }
    let (verdict, _) = journal.end().map_err(|error| Failure::file(&history, &error))?;
    let LoadOutcome { duration, faults, failures, .. } = loaded;
    let brokers = cluster.map_or(0, |cluster| cluster.brokers());
    let transfers = args.transactions.then(|| journal.end_transfers());
    let report = Report {
        repro_flags,
        seed,
        brokers,
        duration,
        verdict,
        transfers,
        replicas_read,
        faults,
        failures,
        kept: None,
    };
    if to_purge.is_none() {
        clients.close().await;
    }
    Ok(report)
}

enum Load {
    Records(Workload),
    Transfers(TransferWorkload),
}

impl Load {
    /// Returns the role that the fault with this number hits. Coordinators and leaders take turns.
    fn target_role(&self, fault: usize) -> TargetRole<'_> {
        match self {
            Load::Transfers(load) if fault.is_multiple_of(2) => {
                TargetRole::Coordinator(load.transactional_ids())
            }
            _ => TargetRole::Leader,
        }
    }

    /// Stops the producers, and returns their failures.
    async fn stop_producers(&mut self) -> Vec<String> {
        match self {
            Load::Records(load) => Vec::from_iter(
                load.stop_producers().await.err().map(|error| format!("a producer gave up: {error}")),
            ),
            Load::Transfers(load) => load.stop_producers().await,
        }
    }

    /// Reads every partition again, and returns the failures.
    async fn read_everything(&mut self) -> Vec<String> {
        match self {
            Load::Records(load) => Vec::from_iter(
                load.read_everything().await.err().map(|error| format!("the last reading failed: {error}")),
            ),
            Load::Transfers(load) => load.read_everything().await,
        }
    }
}

struct LoadOutcome {
    duration: Duration,
    faults: Vec<FaultOutcome>,
    failures: Vec<String>,
    /// The topic's replica assignment, if the drill started the cluster.
    assignment: Option<ReplicaAssignment>,
}

/// Stops the brokers cleanly, reads their replicas from disk, and returns how many were read.
async fn stop_and_read_replicas(
    cluster: &mut Cluster,
    assignment: Option<&ReplicaAssignment>,
    seed: u64,
    journal: &Journal,
) -> Result<Option<u32>, String> {
    cluster.terminate().await.map_err(|error| error.to_string())?;
    let Some(assignment) = assignment else { return Ok(None) };
    let data: BTreeMap<BrokerId, PathBuf> =
        cluster.nodes().iter().map(|node| (node.id(), node.data())).collect_map();
    let data = |broker| data.get(&broker).map(PathBuf::as_path);
    let count = tokio::task::block_in_place(|| replicas::read(assignment, data, seed, journal));
    count.map(Some).map_err(|error| error.to_string())
}

async fn run_under_load(
    args: &DrillArgs,
    seed: u32,
    load: WorkloadConfig,
    mut cluster: Option<&mut Cluster>,
    clients: &LoadClients,
    journal: &Arc<Journal>,
) -> Result<LoadOutcome, Failure> {
    let client = clients.main();
    let topic = load.topic.clone();
    let mut workload = match args.transactions {
        true => Load::Transfers(TransferWorkload::start(clients.clone(), load, Arc::clone(journal)).await?),
        false => Load::Records(Workload::start(clients.clone(), load, Arc::clone(journal)).await?),
    };
    let display = Display::start(Arc::clone(journal), f64::from(args.rate));
    let mut faults = Vec::new();
    let mut failures = Vec::new();
    if let (Some(cluster), Some(scenario)) = (cluster.as_mut(), args.scenario()) {
        for step in plan(scenario, args.duration, DEFAULT_PARTITIONS, u64::from(seed)) {
            let announce = |what: &str| display.show_fault(what);
            let role = workload.target_role(faults.len());
            let done = chaos::inject(step, cluster, client, &topic, role, journal, announce).await;
            match done {
                Ok(done) => {
                    display.print_fault_outcome(&done);
                    faults.push(done);
                }
                Err(error) => {
                    failures.push(error.to_string());
                    break;
                }
            }
        }
    }
    sleep(args.duration.saturating_sub(journal.elapsed())).await;
    let overtime_end = journal.elapsed() + OVERTIME_MAX;
    while args.transactions && !journal.has_enough_transfers() && journal.elapsed() < overtime_end {
        sleep(Duration::from_millis(100)).await;
    }
    let duration = journal.elapsed();
    failures.extend(workload.stop_producers().await);
    let reading = match cluster {
        Some(_) => "every partition is read once more, then every replica",
        None => "every partition is read once more",
    };
    display.note(&format!(" {}   load over; {reading}", display::format_clock(duration)));
    failures.extend(workload.read_everything().await);
    display.end();
    let assignment = match cluster {
        // A running cluster may be unhealthy for reasons unrelated to the drill.
        None => None,
        Some(_) => {
            failures.extend(health::wait_healthy(client).await.err());
            Some(ReplicaAssignment::fetch(client, &topic).await?)
        }
    };
    Ok(LoadOutcome { duration, faults, failures, assignment })
}

fn print_intro(load: &WorkloadConfig, brokers: u32, seed: u32, has_transactions: bool) {
    let palette = Palette::stderr();
    let replicas = match load.replicas {
        1 => "RF 1".to_owned(),
        replicas => format!("RF {replicas}, min ISR {}", load.in_sync_min),
    };
    let brokers = output::counted(u64::from(brokers), "broker");
    output::note(&format!("{}{brokers}, {replicas}, TLS   seed {seed:#010x}", palette.bold("cluster  ")));
    let producers = if has_transactions { "transactional producers, at most" } else { "producers," };
    output::note(&format!(
        "{}{} {producers} {} records/s, {} partitions, {} consumers",
        palette.bold("load     "),
        load.producers,
        thousands(load.rate as u64),
        load.partitions,
        load.consumers
    ));
}

fn cluster_failure(error: ClusterError) -> Failure {
    Failure::failed(error.to_string())
}

/// Returns the first panic in a broker's log. A panic fails the drill even if clients saw no error.
fn find_panic(log: &Path) -> Option<String> {
    let text = fs::read(log).ok()?;
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().find(|line| line.contains("panicked at"))?;
    Some(format!("{}: {line}", log.display()))
}

/// The drill's working folder. A temporary one is removed at the end unless it is kept.
enum WorkDir {
    Temporary(TempDir),
    Wanted(PathBuf),
}

impl WorkDir {
    fn of(wanted: Option<&Path>) -> Result<WorkDir, Failure> {
        let Some(wanted) = wanted else {
            return quire_command::local::temporary_folder().map(WorkDir::Temporary);
        };
        quire_command::private::create_folder(wanted).map_err(|error| Failure::file(wanted, &error))?;
        let mut files = fs::read_dir(wanted).map_err(|error| Failure::file(wanted, &error))?;
        match files.next() {
            None => Ok(WorkDir::Wanted(wanted.to_owned())),
            Some(_) => Err(Failure::usage(format!("{} is not empty", wanted.display()))
                .hint("name a new folder with --keep DIR")),
        }
    }

    fn path(&self) -> &Path {
        match self {
            WorkDir::Temporary(folder) => folder.path(),
            WorkDir::Wanted(path) => path,
        }
    }

    fn keep_if_used(self) -> Option<PathBuf> {
        let is_used = fs::read_dir(self.path()).is_ok_and(|mut files| files.next().is_some());
        is_used.then(|| self.keep())
    }

    fn keep(self) -> PathBuf {
        match self {
            WorkDir::Temporary(folder) => folder.keep(),
            WorkDir::Wanted(path) => path,
        }
    }
}

fn random_seed() -> u32 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    quire_command::random::hash(u64::from(std::process::id()), now.as_nanos() as u64) as u32
}

/// Parses a seed in hexadecimal, `0x5eed1f2a`, or in decimal.
fn parse_seed(text: &str) -> Result<u32, String> {
    let number = match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16),
        None => text.parse(),
    };
    number.map_err(|_| "write a number of 32 bits, such as 0x5eed1f2a".to_owned())
}

/// Parses `90s`, `5m`, or a bare number of seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = time::parse_duration_or_seconds(text).ok_or("write a time such as 45s or 5m")?;
    match (Duration::from_secs(4)..=Duration::from_secs(24 * 60 * 60)).contains(&duration) {
        true => Ok(duration),
        false => Err("a drill takes from 4s to 24h".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn seed_parses_hex_and_decimal() {
        assert_eq!(parse_seed("0x5eed1f2a"), Ok(0x5eed_1f2a));
        assert_eq!(parse_seed("1592598314"), Ok(0x5eed_1f2a));
        assert!(parse_seed("0x").is_err() && parse_seed("-1").is_err() && parse_seed("4294967296").is_err());
    }

    #[test]
    fn repro_flags_omit_defaults() {
        let parse = |words: &[&str]| {
            let command = DrillArgs::augment_args(clap::Command::new("drill"));
            let matches =
                command.try_get_matches_from([&["drill"], words].concat()).expect("the flags are valid");
            DrillArgs::from_arg_matches(&matches).expect("it was parsed").repro_flags(7)
        };
        assert_eq!(parse(&[]), "--kill-leader --seed 0x00000007");
        let other = ["--kill-all", "--brokers", "1", "--duration", "20s"];
        assert_eq!(parse(&other), "--kill-all --seed 0x00000007 --duration 20s --brokers 1");
        assert_eq!(parse(&["--cluster"]), "--cluster --seed 0x00000007");
        assert_eq!(parse(&["--transactions"]), "--transactions --kill-leader --seed 0x00000007");
    }

    #[test]
    fn duration_parses_and_is_bounded() {
        assert_eq!(parse_duration("45s"), Ok(Duration::from_secs(45)));
        assert_eq!(parse_duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_duration("10"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("4500ms"), Ok(Duration::from_millis(4500)));
        assert!(["1s", "soon", "25h"].into_iter().all(|text| parse_duration(text).is_err()));
    }
}
