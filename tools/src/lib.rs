//! The `quire` command: one binary that is the broker, the client and the offline inspector.
//!
//! [`args`] defines the command line, and [`run`] calls each subcommand in its crate. Results go to standard output,
//! everything else to standard error ([`output`]).
#![forbid(unsafe_code)]

pub mod args;
pub mod completions;
pub mod help;
mod logging;
pub mod man_pages;

pub use quire_bench as bench;
pub use quire_command::{output, random, time};
pub use quire_drill as drill;
pub use quire_serve::embedded;

use quire_admin::{
    acl, apply, archive, group, kafka, mirror, ping, profile, quota, topic, transaction, user,
};
use quire_command::choice::ClusterChoice;
use quire_command::cluster_flags::set_cluster;
use quire_command::failure::{Exit, Failure};
use quire_records::{audit, consume, get, log, produce, replay};
use quire_serve::{bench_broker, broker, cluster, console, demo, dev, health, kubernetes};

use args::{Cli, Command};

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
        Command::Bench(command) => bench::run(choice, &command, bench_broker::serve).await,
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
