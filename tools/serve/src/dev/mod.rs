//! `quire dev`: runs a local broker and writes its profile, so that other commands need no flags.

mod addresses;
mod archive;
mod cluster;
mod console;
mod environment;
mod local;
mod occupied;
mod profile;
mod turn;
mod written;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::BoolishValueParser;
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::cluster_flags::set_cluster;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Palette};
use quire_command::schema::SchemaArgs;
use quire_command::signals::{self, StopSignals};
use quire_command::time;
use quire_console::Console;
use quire_node::config::{HostPort, listen_address};
use quire_storage::disk::{Disk, OsDisk};
use serde::Serialize;

use crate::embedded::{self, CLIENT_PROFILE};
use addresses::{Addresses, KAFKA_ADDRESS};
use cluster::{BrokerJson, Cluster};
use environment::Environment;
use written::WrittenProfile;

const DEFAULT_PROFILE_NAME: &str = "dev";

/// Run a broker on this machine, everything made for you.
#[derive(Debug, Args)]
#[command(after_help = "\
It listens on 127.0.0.1:9440 and serves metrics on 127.0.0.1:9644, or on the next free ports. Kafka's clients connect to
127.0.0.1:9092 as administrators, without encryption. On Linux, that port admits only your account and root. It makes a
certificate authority and certificates in its data folder; and writes the profile \"dev\", or the one named, which is then
used by default. The profile of another running broker is kept and stays the default; the new profile is then named
\"dev-2\". --profile ./FILE.toml writes that file and does not change the default. After --ephemeral, profiles and the
default are as they were before.

Environment variables QUIRE_<SECTION>_<KEY> apply as for 'quire broker', except those for addresses, certificates and the data
folder, which cause a warning.

With --brokers, the other brokers take the next free ports and keep their data in subdirectories. Existing data grows to a
higher number; a lower one is refused.

--expose is meant for containers, and the image sets it. Kafka's clients on the host then use the published port 9092, and those
in other containers use port 19092. Everybody who reaches one of these ports is an administrator. The web console
stays on loopback, unless --console names another address.

Ctrl-C stops it cleanly.")]
pub struct DevArgs {
    /// Run a cluster of N brokers [default: as many as the data directory holds, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(cluster::BROKERS_MAX)))]
    brokers: Option<u8>,
    /// Keep data here [default: quire/dev in your data folder]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral", value_parser = path_parser())]
    data: Option<PathBuf>,
    /// Keep data in a temporary folder that is removed at the end
    #[arg(long)]
    ephemeral: bool,
    /// Archive new topics to this folder, which --ephemeral does not remove
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    archive: Option<PathBuf>,
    /// Listen for clients here; port 0 takes any free one [default: 127.0.0.1:9440 or the next free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Serve metrics and health here; port 0 takes any free one [default: 127.0.0.1:9644 or the next free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// Listen for Kafka's clients here, on loopback unless --expose is given; port 0 takes any free one
    /// [default: 127.0.0.1:9092 if it is free]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    kafka: Option<SocketAddr>,
    /// Do not listen for Kafka's clients
    #[arg(long, conflicts_with = "kafka")]
    no_kafka: bool,
    /// Listen on all addresses; everybody who reaches a port for Kafka's clients is an administrator
    #[arg(long, env = "QUIRE_DEV_EXPOSE", value_parser = BoolishValueParser::new())]
    expose: bool,
    /// Send Kafka's clients here, if they reach --kafka through another host or port
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "no_kafka")]
    kafka_advertise: Option<HostPort>,
    /// Wait for this file, and read the value of --kafka-advertise from it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["no_kafka", "kafka_advertise"], value_parser = path_parser())]
    kafka_advertise_file: Option<PathBuf>,
    /// Serve the web console here; port 0 takes any free one [default: 127.0.0.1:9640 or a free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    console: Option<SocketAddr>,
    /// Do not serve the web console
    #[arg(long, conflicts_with = "console")]
    no_console: bool,
    #[command(flatten)]
    output: JsonArg,
    #[command(flatten)]
    schema: SchemaArgs,
}

/// Runs until Ctrl-C or SIGTERM, then stops cleanly.
///
/// # Errors
/// If the data folder or a port cannot be used, or the profile not be written.
pub fn run<'a>(name: Option<&'a str>, args: &'a DevArgs) -> CommandFuture<'a> {
    Box::pin(execute(name, args))
}

async fn execute(name: Option<&str>, args: &DevArgs) -> Result<Exit, Failure> {
    let mut stop = StopSignals::listen()?;
    signals::ignore_hangup()?;
    let environment = Environment::read(args)?;
    let advertised = tokio::select! {
        advertised = addresses::advertised_address(args) => advertised?,
        () = stop.stop() => return Ok(Exit::Done),
    };
    let turn = tokio::select! {
        turn = turn::wait(args) => turn,
        () = stop.stop() => return Ok(Exit::Done),
    };
    let data = DataFolder::of(args)?;
    occupied::ensure_unlocked(data.path()).await?;
    let is_new = embedded::is_new_data_dir(data.path());
    let addresses = Addresses::for_first_broker(args, advertised)?;
    let started = Cluster::start(args, &environment, addresses, data.path(), &mut stop).await?;
    let Some(cluster) = started else { return Ok(Exit::Done) };
    let in_data = data.path().join(CLIENT_PROFILE);
    // If --profile names this file, it is checked and written below.
    if name.map(Path::new) != Some(in_data.as_path()) {
        embedded::save_profile(&cluster.profile(), &in_data);
    }
    let brokers = cluster.local_brokers();
    let announce = async {
        let archive = archive::set_up(args, &cluster).await?;
        let profile = WrittenProfile::write(name, &cluster, args.ephemeral).await?;
        if !profile.is_in_use() {
            set_cluster(&ClusterChoice { profile: Some(profile.name.clone()), ..ClusterChoice::default() });
        }
        let console = console::bind(args, &profile, brokers.clone()).await?;
        print_ready(args, &cluster, data.path(), is_new, &profile, console.as_ref().map(Console::link))?;
        archive.iter().for_each(|line| output::note(&output::with_cluster_flags(line)));
        crate::console::warn_if_exposed(args.console);
        Ok((profile, console))
    };
    let (profile, console) = match announce.await {
        Ok(announced) => announced,
        Err(failure) => {
            // The brokers must stop writing before a temporary folder is removed.
            cluster.shutdown().await;
            return Err(failure);
        }
    };
    drop(turn);
    brokers.adopt(cluster.into_brokers()).await;
    console::serve_until(console, &brokers, stop.stop()).await;
    // Restore the profiles before the shutdown, which a second Ctrl-C can cut short.
    drop(profile);
    stop.remove_and_exit_on_ctrl_c(args.ephemeral.then(|| data.path().to_owned()));
    let report = brokers.shutdown().await;
    output::note(&embedded::format_shutdown(&report));
    Ok(if report.clean { Exit::Done } else { Exit::Failed })
}

/// The data directory. A temporary one is deleted on drop.
enum DataFolder {
    Kept(PathBuf),
    Temporary(tempfile::TempDir),
}

impl DataFolder {
    fn of(args: &DevArgs) -> Result<DataFolder, Failure> {
        if args.ephemeral {
            return embedded::temporary_folder().map(DataFolder::Temporary);
        }
        let path = match &args.data {
            Some(path) => path.clone(),
            None => directories::BaseDirs::new()
                .map(|folders| folders.data_dir().join("quire").join(DEFAULT_PROFILE_NAME))
                .ok_or_else(|| {
                    Failure::failed("this user has no data folder (HOME is not set)")
                        .hint("choose one with --data DIR")
                })?,
        };
        OsDisk.create_dir_all(&path).map_err(|error| Failure::folder(&path, &error))?;
        Ok(DataFolder::Kept(path))
    }

    fn path(&self) -> &Path {
        match self {
            DataFolder::Kept(path) => path,
            DataFolder::Temporary(folder) => folder.path(),
        }
    }
}

#[derive(Serialize)]
struct ReadyJson {
    address: String,
    admin: Option<String>,
    kafka: Option<String>,
    data: PathBuf,
    ephemeral: bool,
    profile: PathBuf,
    is_default: bool,
    ready_ms: u64,
    brokers: Vec<BrokerJson>,
    /// The link that signs in one browser.
    console: Option<String>,
}

fn print_ready(
    args: &DevArgs,
    cluster: &Cluster,
    data: &Path,
    is_new: bool,
    profile: &WrittenProfile,
    console: Option<String>,
) -> Result<(), Failure> {
    let broker = cluster.first();
    let address = format!("quire://{}", embedded::connect_address(broker.address()));
    let admin =
        broker.admin_address().map(|address| format!("http://{}", embedded::connect_address(address)));
    let kafka =
        cluster::advertised_kafka(broker, cluster.first_addresses()).map(|address| address.to_string());
    if args.output.json {
        if args.expose {
            print_kafka_info(args, cluster, kafka.as_deref());
        }
        let data = data.to_owned();
        let ready_ms = cluster.startup_time().as_millis() as u64;
        return output::print_json(&ReadyJson {
            address,
            admin,
            kafka,
            data,
            ephemeral: args.ephemeral,
            profile: profile.path.clone(),
            is_default: profile.is_default,
            ready_ms,
            brokers: cluster.json(),
            console,
        });
    }
    let palette = Palette::stderr();
    let admin = admin.map(|admin| format!("   admin {admin}")).unwrap_or_default();
    let ready =
        palette.good(&format!("ready in {}", time::format_elapsed(cluster.startup_time()))).into_owned();
    output::note(&format!("{ready}   {} (TLS 1.3){admin}", palette.bold(&address)));
    print_kafka_info(args, cluster, kafka.as_deref());
    cluster.print_brokers();
    let kept = match (args.ephemeral, is_new) {
        (true, _) => " (removed at the end)",
        (false, true) => " (new)",
        (false, false) => "",
    };
    let how_to_use = profile.usage_hint();
    let path = abbreviate_home(&profile.path);
    output::note(&format!("data {}{kept}   profile {path} ({how_to_use})", abbreviate_home(data)));
    output::note(&format!("next: {}     Ctrl-C stops", advice!("topic create flights --partitions 8")));
    if let Some(link) = console {
        output::note(&format!("console {}   (the link signs in one browser)", palette.bold(&link)));
    }
    Ok(())
}

/// Prints where Kafka's clients connect, and which permissions they have.
fn print_kafka_info(args: &DevArgs, cluster: &Cluster, kafka: Option<&str>) {
    let who = match args.expose {
        true => "everybody who reaches this port is an administrator there",
        false if cfg!(target_os = "linux") => "only your account and root can connect, as administrators",
        false => "everybody on this machine is an administrator there",
    };
    let note = |clients: &str, address: &str| {
        let address = Palette::stderr().bold(address).into_owned();
        output::note(&format!("{clients}: {address} (not encrypted; {who})"));
    };
    match kafka {
        Some(kafka) => note("Kafka's clients", kafka),
        None if args.no_kafka => {}
        None => output::note(&format!(
            "Kafka's clients are not served: another program has {KAFKA_ADDRESS}; choose another address with --kafka"
        )),
    }
    if let Some(listener) = cluster.first_addresses().network_kafka {
        note("in other containers", &format!("{}:{}", addresses::host_name(), listener.port()));
    }
}

/// Formats a path with the home directory as `~`.
fn abbreviate_home(path: &Path) -> String {
    let home = directories::BaseDirs::new().map(|folders| folders.home_dir().to_owned());
    match home.and_then(|home| path.strip_prefix(home).ok().map(Path::to_owned)) {
        Some(rest) => format!("~/{}", rest.display()),
        None => path.display().to_string(),
    }
}
