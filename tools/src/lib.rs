//! The `quire` command: one binary that is the broker, the client and the offline inspector.
//!
//! [`args`] defines the command line, and each subcommand has its own module. Results go to standard output,
//! everything else to standard error ([`output`]). [`failure`] defines errors and exit codes.
#![forbid(unsafe_code)]

pub mod args;
mod bench_broker;
pub mod embedded;
pub mod flights;
pub mod help;
pub mod input_source;
pub mod record_input;
pub mod secret_file;
mod systemd;

pub mod audit;
pub mod broker;
pub mod completions;
pub mod console;
pub mod consume;
pub mod demo;
pub mod dev;
pub mod get;
pub mod health;
pub mod kubernetes;
pub mod log;
pub mod man_pages;
pub mod ping;
pub mod produce;
pub mod replay;

mod logging;
mod obstacles;
mod ownership;
mod stdout_buffer;

pub use quire_admin::{
    acl, apply, archive, cluster, group, kafka, mirror, profile, quota, topic, transaction, user,
};
pub use quire_bench as bench;
pub use quire_command::{
    choice, failure, flags, input_kind, output, position, progress, random, record_format, schedule, signals,
    time,
};
pub use quire_drill as drill;

use args::{Cli, Command};
use choice::ClusterChoice;
use failure::{Exit, Failure};
use quire_command::cluster_flags::set_cluster;

/// Runs the command and returns its exit code.
pub fn run(cli: Cli) -> Exit {
    logging::start(&cli);
    let outcome = match cli.command {
        Command::Completions(args) => completions::run(&args, args::command()),
        Command::Log(command) => log::run(&command),
        command => {
            output::set_verbose(cli.common.verbose > 0);
            block_on(runs_broker(&command), dispatch(&cli.common.choice, command))
        }
    };
    let exit = outcome.unwrap_or_else(|failure| {
        output::print_failure(&failure);
        failure.exit()
    });
    quire_base::log_queue::flush();
    exit
}

async fn dispatch(choice: &ClusterChoice, command: Command) -> Result<Exit, Failure> {
    match &command {
        // These start a cluster of their own.
        Command::Demo(_) | Command::Dev(_) | Command::Broker(_) => {}
        // Advice can be for either of the two clusters, so the user must choose.
        Command::Replay(args) if args.has_two_clusters() => {
            set_cluster(&ClusterChoice { profile: Some("PROFILE".to_owned()), ..ClusterChoice::default() });
        }
        _ => set_cluster(choice),
    }

    match command {
        Command::Demo(args) => demo::run(choice, &args).await,
        Command::Dev(args) => dev::run(choice.explicit_profile().as_deref(), &args).await,
        Command::Console(args) => console::run(choice, &args).await,
        Command::Broker(args) => broker::run(&args).await,
        Command::Cluster(command) => cluster::run(choice, &command).await,
        Command::Profile(command) => profile::run(choice, &command),
        Command::Ping(args) => ping::run(choice, &args).await,
        Command::Kubernetes(command) => kubernetes::run(choice, &command).await,
        Command::Health(args) => health::run(&args).await,
        Command::User(command) => user::run(choice, &command).await,
        Command::Kafka(command) => kafka::run(choice, &command).await,
        Command::Archive(command) => archive::run(choice, &command).await,
        Command::Mirror(command) => mirror::run(choice, &command).await,
        Command::Acl(command) => acl::run(choice, &command).await,
        Command::Quota(command) => quota::run(choice, &command).await,
        Command::Apply(args) => apply::run(choice, &args).await,
        Command::Audit(args) => audit::run(choice, &args).await,
        Command::Topic(command) => topic::run(choice, &command).await,
        Command::Group(command) => group::run(choice, &command).await,
        Command::Transaction(command) => transaction::run(choice, &command).await,
        Command::Produce(args) => produce::run(choice, &args).await,
        Command::Consume(args) => consume::run(choice, &args).await,
        Command::Get(args) => get::run(choice, &args).await,
        Command::Replay(args) => replay::run(choice, &args, args::command).await,
        Command::Drill(args) => drill::run(choice, &args).await,
        Command::ManPages(args) => man_pages::run(&args, args::command()),
        Command::Bench(command) => {
            bench::run(choice, &command, |args| Box::pin(bench_broker::serve(args))).await
        }
        Command::Completions(args) => completions::run(&args, args::command()),
        Command::Log(command) => log::run(&command),
    }
}

fn runs_broker(command: &Command) -> bool {
    matches!(
        command,
        Command::Broker(_)
            | Command::Dev(_)
            | Command::Demo(_)
            | Command::Bench(bench::BenchCommand::Serve(_))
    )
}

fn block_on(
    has_spare_thread: bool,
    work: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let thread_error = |error| Failure::failed(format!("cannot start worker threads: {error}"));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(network_threads() + usize::from(has_spare_thread))
        .enable_all()
        .build()
        .map_err(thread_error)?;
    if has_spare_thread {
        quire_base::spare_thread::reserve(runtime.handle()).map_err(thread_error)?;
    }

    let outcome = runtime.block_on(work);
    // A read of standard input cannot be cancelled, so exit without waiting for it.
    runtime.shutdown_background();
    outcome
}

/// Uses half of the processors: shards and the disk have their own threads, and migrating connections lose cache locality.
fn network_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
    processors.div_ceil(2)
}
