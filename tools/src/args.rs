//! The top-level command line: subcommands and global options.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use quire_admin::{
    acl, apply, archive, group, kafka, mirror, ping, profile, quota, topic, transaction, user,
};
use quire_bench as bench;
use quire_command::choice::{ClusterChoice, GLOBAL_HEADING, TransportChoice};
use quire_drill as drill;
use quire_records::{consume, log, produce, replay};
use quire_serve::{broker, cluster, demo, dev};

use crate::{completions, help};

/// Quire: an event log whose acknowledgements are on disk.
#[derive(Debug, Parser)]
#[command(name = "quire", version = env!("QUIRE_VERSION"), propagate_version = true, subcommand_required = true)]
#[command(disable_help_subcommand = true, infer_subcommands = false, max_term_width = 110)]
pub struct Cli {
    /// What every command takes.
    #[command(flatten)]
    pub common: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What every command takes.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// The cluster to use.
    #[command(flatten)]
    pub choice: ClusterChoice,
    /// Log more on standard error; twice for everything (RUST_LOG chooses in detail)
    #[arg(short, long, global = true, action = clap::ArgAction::Count, help_heading = GLOBAL_HEADING)]
    pub verbose: u8,
}

/// Every command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// produce, consume and replay 11,045 real departures on a throwaway broker
    Demo(demo::DemoArgs),
    /// run a broker on this machine, everything made for you
    Dev(dev::DevArgs),
    /// open the cluster in a browser
    Console(quire_serve::console::ConsoleArgs),
    /// write one record, or those of standard input or a file
    Produce(produce::ProduceArgs),
    /// read from any offset or time
    Consume(Box<consume::ConsumeArgs>),
    /// read the last record of one key, or its history
    Get(quire_records::get::GetArgs),
    /// play history again: as recorded, N times faster, or flat out
    Replay(Box<replay::ReplayArgs>),
    /// create, list, describe, alter, trim, delete, undelete, reassign, elect
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// list, describe, explain, dismiss, config, reset, retry, pause, resume, delete
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// list, describe, abort
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    /// run a broker; found or join a cluster
    Broker(broker::BrokerArgs),
    /// kill leaders under load, then account for every record
    Drill(drill::DrillArgs),
    /// status, ready, dismiss, token, profile, authority, defaults, drain, remove, rebalance, elect, recover
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// list, use, show, registry, remove
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// check that every broker responds
    Ping(ping::PingArgs),
    /// check that the broker on this machine is ready
    Health(quire_serve::health::HealthArgs),
    /// who may log in
    #[command(subcommand)]
    User(user::UserCommand),
    /// who may do what
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// set, list, show, usage, delete: limit users and client ids
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// set up topics, users, permissions, quotas and groups from a file
    Apply(apply::ApplyArgs),
    /// who did what: changes, logins and refusals
    Audit(quire_records::audit::AuditArgs),
    /// client-config, check: connect Kafka's clients
    #[command(subcommand)]
    Kafka(kafka::KafkaCommand),
    /// move in from Kafka with the same offsets, or keep a standby
    #[command(subcommand)]
    Mirror(mirror::MirrorCommand),
    /// keep history in object storage, and restore from it
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    /// run a step of the Helm chart
    #[command(subcommand, hide = true)]
    Kubernetes(quire_serve::kubernetes::KubernetesCommand),
    /// measure throughput and latency
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// inspect, verify or export a data directory, offline
    #[command(subcommand)]
    Log(log::LogCommand),
    /// print completions for a shell
    Completions(completions::CompletionsArgs),
    /// write a manual page for each command
    ManPages(crate::man_pages::ManPagesArgs),
}

/// Returns the clap command with its help pages.
pub fn command() -> clap::Command {
    help::add_help_pages(Cli::command())
}

/// Commands that neither read nor write a profile.
const COMMANDS_WITHOUT_PROFILE: &[&str] = &["demo", "broker", "health", "log", "completions", "man-pages"];

/// Parses the process's arguments. Exits on a usage error, `--help` or `--version`.
pub fn parse() -> Cli {
    let matches = command().get_matches();
    if let Some(name) = command_ignoring_profile(&matches) {
        let what = format!("'quire {name}' uses no profile: leave out --profile");
        command().error(ErrorKind::ArgumentConflict, what).exit();
    }
    if let Some(name) = command_ignoring_broker(&matches) {
        let what = format!("'quire {name}' connects to no broker: leave out --broker");
        command().error(ErrorKind::ArgumentConflict, what).exit();
    }
    if let Err(what) = quire_transport::CongestionControl::from_env() {
        command().error(ErrorKind::InvalidValue, what).exit();
    }
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let transport = &mut cli.common.choice.transport;
    match (command_ignoring_transport(&matches), *transport) {
        (Some(name), Some(_)) => {
            let what = format!("'quire {name}' connects to no broker: leave out --transport");
            command().error(ErrorKind::ArgumentConflict, what).exit();
        }
        (None, None) => {
            *transport = TransportChoice::from_env()
                .unwrap_or_else(|what| command().error(ErrorKind::InvalidValue, what).exit());
        }
        _ => {}
    }
    cli
}

/// Returns the command's name if it would ignore `--profile`. A profile in the environment is no error.
fn command_ignoring_profile(matches: &ArgMatches) -> Option<&str> {
    let is_given = matches.value_source("profile") == Some(ValueSource::CommandLine);
    command_name_unless_loading(matches).filter(|name| is_given && COMMANDS_WITHOUT_PROFILE.contains(name))
}

/// Returns the command's name if it would ignore `--broker`.
fn command_ignoring_broker(matches: &ArgMatches) -> Option<&str> {
    command_name_unless_loading(matches).filter(is_local).filter(|_| matches.contains_id("broker_address"))
}

/// Returns the command's name if it has no use for `--transport`. `demo` connects to a broker of its own.
fn command_ignoring_transport(matches: &ArgMatches) -> Option<&str> {
    matches.subcommand_name().filter(is_local).filter(|name| *name != "demo")
}

fn is_local(name: &&str) -> bool {
    COMMANDS_WITHOUT_PROFILE.contains(name) || ["dev", "profile"].contains(name)
}

/// Returns the command's name, except for `demo --load`, which connects like other clients.
fn command_name_unless_loading(matches: &ArgMatches) -> Option<&str> {
    let (name, args) = matches.subcommand()?;
    (name != "demo" || !args.get_flag("load")).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn typo_suggests_nearest_command_or_flag() {
        for (line, nearest) in [
            ("quire prodce", "produce"),
            ("quire topic lst", "list"),
            ("quire consume flights --form end", "--from"),
        ] {
            let error =
                command().try_get_matches_from(line.split(' ')).expect_err("no such thing").to_string();
            assert!(error.contains(nearest), "{error}");
        }
    }

    #[test]
    fn consume_flag_without_an_effect_is_rejected() {
        let parse =
            |flags: &str| command().try_get_matches_from(format!("quire consume t {flags}").split(' '));
        for member in ["--instance-id a", "--session-timeout 10s"] {
            assert!(parse(&format!("{member} --group g")).is_ok());
            for other in ["--share-group g", "--partition 0", "--until 5", "--merge-by-time"] {
                assert!(
                    parse(other).is_ok() && parse(&format!("{member} {other}")).is_err(),
                    "{member} {other}"
                );
            }
        }
        assert!(parse("--parse-json --format %s").is_err());
    }

    #[test]
    fn unused_profile_flag_is_rejected() {
        let ignoring = |line: &str| {
            let matches = command().try_get_matches_from(line.split(' ')).expect("valid");
            command_ignoring_profile(&matches).map(str::to_owned)
        };
        for line in [
            "quire log verify /data --profile p",
            "quire --profile p demo",
            "quire completions bash --profile p",
        ] {
            assert!(ignoring(line).is_some(), "{line}");
        }
        for line in [
            "quire topic list --profile p",
            "quire dev --profile p",
            "quire demo --load --profile p",
            "quire log verify /data",
        ] {
            assert_eq!(ignoring(line), None, "{line}");
        }
    }

    #[test]
    fn positions_may_be_negative() {
        let line = "quire consume flights --from -100 --until -5";
        let matches = command().try_get_matches_from(line.split(' ')).expect("valid");
        let cli = Cli::from_arg_matches(&matches).expect("valid");
        let Command::Consume(args) = cli.command else { panic!("it says consume") };
        assert_eq!(args.from.position(), Some(quire_client::Position::BeforeEnd(100)));
    }
}
