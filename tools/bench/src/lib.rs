//! `quire bench`: generates load and measures throughput, latency and resource usage.
//!
//! ```text
//! args ─► plans ─► for each: broker ─► repetitions (memory, run) ─► summary ─► report ─► table, JSON, page
//!                                                     │
//!                              producers, consumers (load) ──meters──► sampler (timeline)
//! ```
#![forbid(unsafe_code)]

pub mod args;
pub mod broker;
pub mod compare;
pub mod figure;
pub mod html;
pub mod kafka;
pub mod load;
pub mod machine;
pub mod measure;
pub mod namespace;
pub mod network;
pub mod pacer;
pub mod payload;
pub mod probe;
pub mod process;
pub mod progress;
pub mod quantity;
pub mod remark;
pub mod repetitions;
mod replicas;
pub mod report;
pub mod run;
pub mod search;
pub mod setting;
pub mod size;
pub mod space;
pub mod summary;
pub mod table;
pub mod timeline;
pub mod title;
mod topics;
pub mod values;
pub mod verdict;
pub mod verify;
pub mod warm_up;

#[cfg(test)]
mod sample;

use std::io::{self, IsTerminal};
use std::sync::Arc;

use clap::Subcommand;
use futures_util::future::LocalBoxFuture;
use quire_client::Transport;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, Palette};
use quire_command::signals::StopSignals;
use quire_command::time;

use args::{LoadArgs, Plan};
use broker::{Endpoint, RunningCluster, ServeArgs, Target};
use kafka::KafkaCluster;
use load::layout::Topics;
use measure::Clock;
use payload::RecordContents;
use probe::{AdminUrl, BrokerProbe, Probe};
use report::{FORMAT_VERSION, Network, Report, Scenario, Settings};
use run::Bench;
use warm_up::HoldArgs;

const EXAMPLES: &str = "\
Examples:
  # 1 KiB records, flat out, all on disk
  quire bench produce
  # on schedule: lateness counts as latency
  quire bench produce --rate 10000 --in-flight 1000
  # one record at a time, sharing syncs
  quire bench produce --producers 16 --in-flight 1
  # from producer to consumer, verified
  quire bench end-to-end --rate 10000 --verify
  quire bench consume --partitions 8 --consumers 8
  # on a cluster of three brokers
  quire bench produce --replicas 3
  # many topics and keyed producers, read by two groups
  quire bench end-to-end --topics 100 --producers 16 --keys 10000 --groups 2 --consumers 4 --rate 5000
  # the highest rate of a running cluster at a p99 of 20 ms
  quire bench end-to-end --cluster --p99 20ms
  # does it carry this service's load? It sends no higher rate
  quire bench end-to-end --cluster --p99 20ms --rate 5000 --producers 16 --keys 10000 --partitions 24 --consumers 4
  # what compression gains with these values
  quire bench produce --cluster --rate 5000 --values orders.ndjson --compression lz4
  # the highest rate over Kafka's protocol
  quire bench end-to-end --kafka localhost:9092 --command-config client.properties --p99 20ms
  # with packets of Ethernet's size (Linux)
  quire bench produce --mtu 1500
  quire bench produce --matrix --sync always,interval --record-size 100,64KiB

It starts a broker of its own, or with --replicas as many, keeps their data in a temporary folder, and removes it all
at the end; --cluster and --kafka load brokers that run. It exits with 1 if a record fails, if a replica is out of sync,
or if any repetition misses the rate or the p99.";

/// Measure throughput and latency.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// producers only: throughput and acknowledgement latency
    #[command(after_help = EXAMPLES)]
    Produce(Box<LoadArgs>),
    /// consumers only, over records written before
    #[command(after_help = EXAMPLES)]
    Consume(Box<LoadArgs>),
    /// producers, and consumers that wait for what is produced
    #[command(after_help = EXAMPLES)]
    EndToEnd(Box<LoadArgs>),
    /// producers, and consumers that read from the beginning meanwhile
    #[command(after_help = EXAMPLES)]
    Mixed(Box<LoadArgs>),
    /// compare reports; a difference counts only where their spreads do not overlap
    Compare(compare::CompareArgs),
    /// the broker that a benchmark starts for itself
    #[command(hide = true)]
    Serve(ServeArgs),
    /// the process that has memory ready for a benchmark
    #[command(hide = true)]
    Hold(HoldArgs),
}

/// Runs `quire bench serve`.
pub type ServeFn = fn(&ServeArgs) -> LocalBoxFuture<'_, Result<Exit, Failure>>;

/// Runs a `quire bench` subcommand. `serve` runs a broker in this process, because this crate does not depend on the broker.
///
/// # Errors
/// If the flags conflict, or the broker cannot be started, reached or read.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a BenchCommand, serve: ServeFn) -> CommandFuture<'a> {
    Box::pin(execute(choice, command, serve))
}

async fn execute(choice: &ClusterChoice, command: &BenchCommand, serve: ServeFn) -> Result<Exit, Failure> {
    let (scenario, args) = match command {
        BenchCommand::Produce(args) => (Scenario::Produce, args),
        BenchCommand::Consume(args) => (Scenario::Consume, args),
        BenchCommand::EndToEnd(args) => (Scenario::EndToEnd, args),
        BenchCommand::Mixed(args) => (Scenario::Mixed, args),
        BenchCommand::Compare(args) => return compare::run(args),
        BenchCommand::Serve(args) => return serve(args).await,
        BenchCommand::Hold(args) => return warm_up::hold_memory(args).await,
    };
    let explain = |failure| if args.cluster { connect::with_profile_hint(choice, failure) } else { failure };
    let cluster = running_cluster(choice, args).await.map_err(explain)?;
    if let Some(cluster) = &cluster {
        cluster.warn_of_down_brokers();
    }
    // Entering a namespace starts the command again, and `--values -` can be read only once.
    if let Some(mtu) = args.mtu {
        namespace::enter(mtu)?;
    }
    let plans = args.plans(scenario, cluster.as_ref())?;
    let mut stop = StopSignals::listen_with_hangup()?;
    let mut session = Session::new(args, cluster.map(|cluster| cluster.endpoint), choice.transport());
    let outcome = tokio::select! {
        outcome = session.run(&plans) => outcome.map(|()| Exit::Done),
        () = stop.stop() => Ok(Exit::Interrupted),
    };
    stop.exit_on_next_ctrl_c();
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::note("interrupted: removing the benchmark's data");
    }
    session.end(&plans).await;
    // Show the completed measurements even after an error or a signal.
    let shown = session.print_results(plans.len());
    if cfg!(debug_assertions) && outcome.is_ok() {
        output::note(
            "this binary is not optimized, so its figures are too low: use 'cargo install' or 'cargo run --release -p quire'",
        );
    }
    match outcome.map_err(explain)? {
        Exit::Done => shown.map(|()| session.exit_code()),
        interrupted => Ok(interrupted),
    }
}

/// Connects to the running cluster to load, if `--cluster` or `--kafka` is given.
async fn running_cluster(choice: &ClusterChoice, args: &LoadArgs) -> Result<Option<RunningCluster>, Failure> {
    if (args.cluster || args.kafka.is_some()) && args.mtu.is_some() {
        return Err(Failure::usage("--mtu cannot be used with running brokers: they are unreachable from the network namespace")
            .hint("leave out --mtu to measure the network to the cluster, or --cluster and --kafka to start brokers in the namespace"));
    }
    if args.cluster {
        return RunningCluster::native(choice.load()?).await.map(Some);
    }
    match (choice.flag(), &args.kafka) {
        (None, None) => Ok(None),
        (None, Some(bootstrap)) => {
            Ok(Some(KafkaCluster::connect(bootstrap, args.command_config.as_deref()).await?.into()))
        }
        (Some(flag), Some(_)) => {
            Err(Failure::usage(format!("{flag} is for Quire's own protocol, and not for --kafka"))
                .hint("give the settings of TLS and SASL with --command-config FILE"))
        }
        (Some(flag), None) => Err(Failure::usage(format!(
            "{flag} names a running broker, and the benchmark starts one of its own"
        ))
        .hint("to load the running one, add --cluster")),
    }
}

/// A combination of a matrix that could not be measured.
#[derive(Debug)]
pub struct FailedCombination {
    /// The requested settings.
    pub settings: Settings,
    /// The error that prevented the measurement.
    pub why: String,
}

/// A running benchmark: the results so far, and the brokers and topic to clean up however it ends.
struct Session<'a> {
    args: &'a LoadArgs,
    /// The running cluster, unless the benchmark starts its own brokers.
    endpoint: Option<Endpoint>,
    /// The only transport to use with the benchmark's own brokers.
    transport: Option<Transport>,
    target: Option<Target>,
    topics: Option<Topics>,
    reports: Vec<Report>,
    missing: Vec<FailedCombination>,
}

impl<'a> Session<'a> {
    fn new(args: &'a LoadArgs, endpoint: Option<Endpoint>, transport: Option<Transport>) -> Session<'a> {
        let reports = Vec::new();
        let missing = Vec::new();
        Session { args, endpoint, transport, target: None, topics: None, reports, missing }
    }

    /// Runs every plan. In a matrix, a failed plan stops the others only if its error would affect them too.
    async fn run(&mut self, plans: &[Plan]) -> Result<(), Failure> {
        for plan in plans {
            let measured = self.run_plan(plan).await;
            self.clean_up(plan).await;
            match measured {
                Ok(report) => self.add_report(report)?,
                Err(Failure::Error { exit: Exit::Failed, what, hints }) if self.args.matrix => {
                    self.missing
                        .push(FailedCombination { settings: plan.settings.clone(), why: what.clone() });
                    output::print_failure(&Failure::Error { exit: Exit::Failed, what, hints });
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Stores a report and prints it, unless the matrix table will show it later.
    fn add_report(&mut self, report: Report) -> Result<(), Failure> {
        if self.args.json {
            output::print_json(&report)?;
            let failures = report.summary.faults.iter().map(|fault| format!("failed: {fault}"));
            verdict::describe_search(&report)
                .into_iter()
                .chain(failures)
                .for_each(|line| output::note(&line));
        } else if !self.args.matrix {
            let palette = Palette::stdout();
            // On a terminal, the title was already printed above the repetitions.
            if !(io::stdout().is_terminal() && io::stderr().is_terminal()) {
                output::print(&format!("{}\n", palette.bold(&report.title)))?;
            }
            output::print(&table::summary(&report, palette))?;
        }
        self.reports.push(report);
        Ok(())
    }

    /// Prints the matrix table and writes the HTML report. `plans` is the number of planned combinations.
    fn print_results(&self, plans: usize) -> Result<(), Failure> {
        let ended = self.reports.len() + self.missing.len();
        if self.args.matrix && ended < plans {
            output::note(&format!("ended after {ended} of {plans} combinations"));
        }
        if self.args.matrix && !self.args.json && ended > 0 {
            output::print(&table::matrix(&self.reports, &self.missing, Palette::stdout()))?;
        }
        if let Some(page) = self.args.report.as_ref().filter(|_| !self.reports.is_empty()) {
            html::write(page, &self.reports, &self.missing)?;
            output::note(&format!("report: {}", page.display()));
        }
        Ok(())
    }

    /// The benchmark fails if a report has a fault, or a combination was not measured.
    fn exit_code(&self) -> Exit {
        let is_done =
            self.missing.is_empty() && self.reports.iter().all(|report| report.summary.faults.is_empty());
        if is_done { Exit::Done } else { Exit::Failed }
    }

    /// Runs one plan, on brokers started for it or on the running cluster.
    async fn run_plan(&mut self, plan: &Plan) -> Result<Report, Failure> {
        let target = match &self.endpoint {
            Some(endpoint) => {
                let probe = |admin: &AdminUrl| BrokerProbe {
                    process: None,
                    admin: Some(admin.clone()),
                    token_file: self.args.admin_token_file.clone(),
                };
                let mut brokers: Vec<_> = self.args.admin.iter().map(probe).collect();
                brokers.resize_with(brokers.len().max(1), BrokerProbe::default);
                Target::existing(endpoint.clone(), Probe::new(brokers))
            }
            None => Target::start(self.args.data.as_deref(), plan.settings.replicas, self.transport).await?,
        };
        let target = self.target.insert(target);
        let is_loopback = network::is_loopback(target.endpoint.address()).await;
        let mtu = is_loopback.then(network::loopback_mtu).flatten();
        let transport = target.endpoint.required_transport().map(|transport| transport.name().to_owned());
        let settings = Settings { transport, ..plan.settings.clone() };
        let machine = machine::describe(target.data.as_deref(), is_loopback);
        let title = title::format_title(&settings)
            + if machine.has_data_in_memory() { ", data in memory" } else { "" };
        output::note(&Palette::stderr().bold(&title));
        let contents = Arc::new(RecordContents::new(&plan.contents));
        let bench = Bench { plan, target, contents, clock: Clock::start() };
        let started_at = time::now().0;
        let (search, runs) = match settings.p99_ms {
            Some(limit_ms) => {
                let (search, runs) = search::run(&bench, limit_ms * 1e3, &machine, &mut self.topics).await?;
                (Some(search), runs)
            }
            None => (None, repetitions::run_repetitions(&bench, &mut self.topics, |_| false).await?),
        };

        let mut report = Report {
            format: FORMAT_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at,
            title,
            settings,
            machine,
            network: Some(Network { transports: bench.target.transports_used(), is_loopback, mtu }),
            summary: summary::summarize(&runs),
            runs,
            search,
        };
        report.summary.faults = verdict::faults(&report);
        Ok(report)
    }

    /// Stops the benchmark's own brokers, or purges its topics from the running cluster. If a signal cancels it, a second call finishes.
    async fn clean_up(&mut self, plan: &Plan) {
        if let (Some(target), Some(topics)) = (&self.target, &self.topics)
            && !target.is_embedded()
        {
            let contents = Arc::new(RecordContents::new(&plan.contents));
            let bench = Bench { plan, target, contents, clock: Clock::start() };
            bench.purge_topics(topics).await;
        }
        self.topics = None;

        if let Some(target) = self.target.take() {
            target.stop_brokers().await;
        }
    }

    /// Cleans up after the plan that was interrupted, if any.
    async fn end(&mut self, plans: &[Plan]) {
        if let Some(plan) = plans.get(self.reports.len() + self.missing.len()) {
            self.clean_up(plan).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_record_verification_or_combination_fails_the_benchmark() {
        let report = |failed, is_clean| {
            let mut report = sample::report("t", &[1.0]);
            (report.summary.failed, report.summary.is_clean) = (failed, is_clean);
            report.summary.faults = verdict::faults(&report);
            report
        };
        let BenchCommand::Produce(args) = sample::parse("quire bench produce") else { panic!("not produce") };
        let verdict = |reports: Vec<Report>, missing| {
            let mut session = Session::new(&args, None, None);
            (session.reports, session.missing) = (reports, missing);
            session.exit_code()
        };
        let fine = || vec![report(0, None), report(0, Some(true))];
        assert_eq!(verdict(fine(), vec![]), Exit::Done);
        assert_eq!(verdict(vec![report(0, None), report(1, None)], vec![]), Exit::Failed);
        assert_eq!(verdict(vec![report(0, Some(false))], vec![]), Exit::Failed);
        let missing = FailedCombination { settings: sample::settings(), why: "no room".to_owned() };
        assert_eq!(verdict(fine(), vec![missing]), Exit::Failed);
    }
}
