//! `quire dev`: a broker on this machine with everything made for it, so that the next command needs no flags.

mod cluster;
mod environment;
mod occupied;
mod profile;
mod written;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use clap::Args;
use quire_broker::Builder;
use quire_broker::config::listen_address;
use quire_client::DEFAULT_PORT;
use quire_storage::disk::{Disk, OsDisk};
use serde::Serialize;

use crate::embedded::{self, ADMIN_PORT, CLIENT_PROFILE};
use crate::failure::{Exit, Failure};
use crate::flags::{JsonArg, path};
use crate::output::{self, Palette};
use crate::signals::{self, StopSignals};
use crate::time;
use cluster::{Addresses, BrokerJson, Cluster};
use written::WrittenProfile;

/// Where Kafka's clients look by default.
const KAFKA: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);
/// Ports that others of ours have by default: peers, and Kafka's clients.
const PORTS_SPOKEN_FOR: &[u16] = &[9441, KAFKA.port()];
/// How far the next free port is looked for.
const PORTS_TRIED: u16 = 100;
/// The profile that is written unless another is named, and the folder that data is kept in.
const NAME: &str = "dev";

/// Run a broker on this machine, everything made for you.
#[derive(Debug, Args)]
#[command(after_help = "\
It listens on 127.0.0.1:9440/udp and serves metrics on 127.0.0.1:9644, or on the next free ports. Kafka's clients connect to
127.0.0.1:9092, without encryption: everybody on this machine is an administrator there. It makes a certificate
authority and certificates in its data folder; and writes the profile \"dev\", or the one named, which is then used by
default. The profile of another running broker is kept and stays the default; the new profile is then named
\"dev-2\". --profile ./FILE.toml writes that file and does not change the default. After --ephemeral, profiles and the
default are as they were before.

Environment variables QUIRE_<SECTION>_<KEY> apply as for 'quire broker', except those for addresses, certificates and the data
folder, which cause a warning.

With --brokers, the other brokers take the next free ports and keep their data in subdirectories. Existing data grows to a
higher number; a lower one is refused.

Ctrl-C stops it cleanly.")]
pub struct DevArgs {
    /// Run a cluster of N brokers [default: as many as the data directory holds, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(cluster::BROKERS_MAX)))]
    brokers: Option<u8>,
    /// Keep data here [default: quire/dev in your data folder]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral", value_parser = path())]
    data: Option<PathBuf>,
    /// Keep data in a temporary folder that is removed at the end
    #[arg(long)]
    ephemeral: bool,
    /// Listen for clients here; port 0 takes any free one [default: 127.0.0.1:9440 or the next free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Serve metrics and health here; port 0 takes any free one [default: 127.0.0.1:9644 or the next free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// Listen for Kafka's clients here, on this machine alone; port 0 takes any free one [default: 127.0.0.1:9092 if it is free]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    kafka: Option<SocketAddr>,
    /// Do not listen for Kafka's clients
    #[arg(long, conflicts_with = "kafka")]
    no_kafka: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs until Ctrl-C or SIGTERM, then stops cleanly.
///
/// # Errors
/// If the data folder or a port cannot be used, or the profile not be written.
pub async fn run(name: Option<&str>, args: &DevArgs) -> Result<Exit, Failure> {
    let mut stop = StopSignals::listen()?;
    signals::ignore_hangup()?;
    let builder = environment::builder(args)?;
    let data = DataFolder::of(args)?;
    occupied::check(data.path()).await?;
    let listen = args.listen.map_or_else(|| next_free(DEFAULT_PORT, is_free_udp), Ok)?;
    let admin = args.admin.map_or_else(|| next_free(ADMIN_PORT, is_free_tcp), Ok)?;
    let builder = builder.data_dir(data.path()).listen(listen).admin(Some(admin));
    let builder = with_kafka(args, builder)?;
    let is_new = embedded::is_new(data.path());
    let addresses = Addresses::first(args, listen, admin);
    let started = Cluster::start(args, builder, addresses, data.path(), &mut stop).await?;
    let Some(cluster) = started else { return Ok(Exit::Done) };
    embedded::keep_profile(&cluster.profile(), &data.path().join(CLIENT_PROFILE));
    let announced = WrittenProfile::of(name, &cluster, args.ephemeral)
        .and_then(|profile| announce(args, &cluster, data.path(), is_new, &profile).map(|()| profile));
    let profile = match announced {
        Ok(profile) => profile,
        Err(failure) => {
            // The brokers must stop writing before a temporary folder is removed.
            cluster.shutdown().await;
            return Err(failure);
        }
    };
    stop.stop().await;
    // Before the shutdown, which a second Ctrl-C can cut short.
    drop(profile);
    stop.force_and_remove(args.ephemeral.then(|| data.path().to_owned()));
    let report = cluster.shutdown().await;
    output::note(&embedded::stopping(&report));
    Ok(if report.clean { Exit::Done } else { Exit::Failed })
}

/// Has Kafka's clients served. They are not told apart, so it has to be on this machine.
fn with_kafka(args: &DevArgs, builder: Builder) -> Result<Builder, Failure> {
    match args.kafka {
        Some(address) if !address.ip().is_loopback() => Err(Failure::usage(format!(
            "other machines can connect to {address}, and everybody who does is an administrator"
        ))
        .hint("use --kafka 127.0.0.1:PORT")),
        Some(address) => Ok(builder.kafka(Some(address))),
        None if args.no_kafka => Ok(builder),
        None => Ok(builder.kafka_if_free(KAFKA)),
    }
}

/// Where data is kept; a temporary folder goes with it.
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
                .map(|folders| folders.data_dir().join("quire").join(NAME))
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

/// The first free port from `first` on, on loopback. Somebody may take it before the broker does, which then says so.
fn next_free(first: u16, is_free: fn(SocketAddr) -> io::Result<()>) -> Result<SocketAddr, Failure> {
    let ports = (first..first.saturating_add(PORTS_TRIED)).filter(|port| !PORTS_SPOKEN_FOR.contains(port));
    let mut addresses = ports.map(|port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port));
    addresses.find(|address| is_free(*address).is_ok()).ok_or_else(|| {
        Failure::failed(format!("no free port from {first} on"))
            .hint("choose one with --listen or --admin ADDRESS:PORT")
    })
}

fn is_free_udp(address: SocketAddr) -> io::Result<()> {
    UdpSocket::bind(address).map(drop)
}

fn is_free_tcp(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address).map(drop)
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
}

fn announce(
    args: &DevArgs,
    cluster: &Cluster,
    data: &Path,
    is_new: bool,
    profile: &WrittenProfile,
) -> Result<(), Failure> {
    let broker = cluster.first();
    let address = format!("quire://{}", embedded::from_here(broker.address()));
    let admin = broker.admin_address().map(|address| format!("http://{address}"));
    let kafka = broker.kafka_address().map(|address| address.to_string());
    if args.output.json {
        let data = data.to_owned();
        let ready_ms = cluster.ready_in().as_millis() as u64;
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
        });
    }
    let palette = Palette::stderr();
    let admin = admin.map(|admin| format!("   admin {admin}")).unwrap_or_default();
    let ready = palette.good(&format!("ready in {}", time::show_took(cluster.ready_in()))).into_owned();
    output::note(&format!("{ready}   {} (TLS 1.3){admin}", palette.bold(&address)));
    match kafka {
        Some(kafka) => output::note(&format!(
            "Kafka's clients: {} (not encrypted; everybody on this machine is an administrator there)",
            palette.bold(&kafka)
        )),
        None if args.no_kafka => {}
        None => output::note(&format!(
            "Kafka's clients are not served: another program has {KAFKA}; choose another address with --kafka"
        )),
    }
    cluster.note_brokers();
    let kept = match (args.ephemeral, is_new) {
        (true, _) => " (removed at the end)",
        (false, true) => " (new)",
        (false, false) => "",
    };
    let (how_to_use, path) = (profile.how_to_use(), short(&profile.path));
    output::note(&format!("data {}{kept}   profile {path} ({how_to_use})", short(data)));
    let named = if profile.is_default { String::new() } else { format!(" --profile {}", profile.name) };
    output::note(&format!("next: quire topic create flights --partitions 8{named}     Ctrl-C stops"));
    Ok(())
}

/// A path with the user's home as `~`.
fn short(path: &Path) -> String {
    let home = directories::BaseDirs::new().map(|folders| folders.home_dir().to_owned());
    match home.and_then(|home| path.strip_prefix(home).ok().map(Path::to_owned)) {
        Some(rest) => format!("~/{}", rest.display()),
        None => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_is_passed_over() {
        let taken = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let address = taken.local_addr().expect("it is bound");
        let next = next_free(address.port(), is_free_udp).expect("one of a hundred is free");
        assert!(next.port() > address.port());
    }

    #[test]
    fn ports_of_others_are_left_to_them() {
        let free = |_| Ok(());
        assert_eq!(next_free(9441, free).map(|address| address.port()), Ok(9442));
        assert!(next_free(9440, |_| Err(io::ErrorKind::AddrInUse.into())).is_err());
    }
}
