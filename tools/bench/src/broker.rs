//! The brokers under load: a running cluster, or child processes whose CPU and memory are measured apart.
//!
//! Several replicas need a cluster of processes, started as in `quire drill`. A single broker is this binary
//! running `bench serve`. It prints its address as one line on standard output. When its standard input
//! closes, which happens however the parent exits, it stops and removes its data.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use quire_client::{BrokerState, Client, NewTopic, Profile, Transport};
use quire_command::failure::{Failure, describe_io};
use quire_command::flags::path_parser;
use quire_command::{local, output};
use quire_drill::cluster::{Cluster, ClusterError, ClusterSetup, Node};
use quire_protocol::sync::lock;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

use super::kafka::KafkaCluster;
use super::machine;
use super::probe::{BrokerProbe, Probe};

/// The client id of the benchmark's native connections.
pub const CLIENT_NAME: &str = "quire bench";
/// Where the data goes if the temporary folder is in memory. Linux keeps this folder on a disk.
const DISK_FOLDER: &str = "/var/tmp";
/// Kafka's own default is one replica, but hardly any cluster in production uses it.
const KAFKA_REPLICAS_DEFAULT: u32 = 3;
/// How long a child may take to exit before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The broker that a benchmark starts for itself.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Where the temporary folder is made
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    pub data: Option<PathBuf>,
}

/// The line that the child prints once it is ready.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadyMessage {
    /// The URL for native clients.
    pub address: String,
    /// The address of the admin server.
    pub admin: String,
    /// The data directory.
    pub data: PathBuf,
    /// The certificate authority, as PEM.
    pub authority: String,
    /// An administrator's certificate, as PEM.
    pub certificate: String,
    /// The certificate's key, as PEM.
    pub key: String,
}

/// Creates a data directory that is removed on drop, by default in the system's temporary folder, if that is on a disk.
///
/// # Errors
/// If the parent folder is not writable.
pub fn temporary_folder(within: Option<&Path>) -> Result<tempfile::TempDir, Failure> {
    let is_in_memory =
        |folder: &Path| machine::file_system_of(folder).is_some_and(|kind| machine::is_in_memory(&kind));
    let Some(within) = within else {
        if is_in_memory(&std::env::temp_dir())
            && let Ok(folder) =
                quire_command::private::temporary_folder(Path::new(DISK_FOLDER), "quire-bench-")
        {
            return Ok(folder);
        }
        return local::temporary_folder();
    };
    let folder = quire_command::private::temporary_folder(within, "quire-bench-");
    folder.map_err(|error| Failure::file(within, &error).hint("choose another with --data DIR"))
}

/// How clients reach the brokers.
#[derive(Debug, Clone)]
pub enum Endpoint {
    /// Over Quire's own protocol.
    Native(Box<Profile>),
    /// Over Kafka's protocol.
    Kafka(Arc<KafkaCluster>),
}

/// A cluster that ran before the benchmark.
#[derive(Debug)]
pub struct RunningCluster {
    /// How clients reach it.
    pub endpoint: Endpoint,
    /// The number of its brokers, without those that are known to be down.
    pub brokers: u32,
    /// The number of brokers that are known to be down.
    pub brokers_down: u32,
    /// The replicas that its topics usually have.
    pub replicas: u32,
}

/// The brokers under load.
#[derive(Debug)]
pub struct Target {
    /// How clients reach them.
    pub endpoint: Endpoint,
    /// Reads the brokers' resource usage.
    pub probe: Probe,
    /// The brokers' data folder, if known.
    pub data: Option<PathBuf>,
    own: Option<OwnedBrokers>,
    /// The names of the transports that have carried load.
    transports: Mutex<BTreeSet<&'static str>>,
}

#[derive(Debug)]
enum OwnedBrokers {
    Child(RunningChild),
    /// Several brokers, and the folder with their data.
    Cluster(Cluster, tempfile::TempDir),
}

#[derive(Debug)]
struct RunningChild {
    process: Child,
    /// The child process exits when this pipe to its standard input is closed.
    _stdin: ChildStdin,
}

impl Endpoint {
    /// Returns the addresses at which clients first connect.
    pub fn address(&self) -> &str {
        match self {
            Endpoint::Native(profile) => profile.address(),
            Endpoint::Kafka(cluster) => &cluster.bootstrap,
        }
    }

    /// Returns the transport that a flag, a variable or the profile insists on.
    pub fn required_transport(&self) -> Option<Transport> {
        match self {
            Endpoint::Native(profile) => profile.required_transport(),
            Endpoint::Kafka(_) => None,
        }
    }
}

impl RunningCluster {
    /// Asks a Quire cluster for its brokers, and for the replicas that a new topic would get.
    ///
    /// # Errors
    /// If the cluster cannot be reached, or would refuse the benchmark's topics.
    pub async fn native(profile: Profile) -> Result<RunningCluster, Failure> {
        let client =
            Client::connect_configured(profile.clone(), quire_client::ClientConfig::default()).await?;
        let admin = client.admin();
        let probe = NewTopic::new("quire-bench-defaults").validate_only(true);
        let answers = tokio::try_join!(admin.describe_cluster(), admin.create_topic(probe));
        // Only a user who may see the cluster's status learns which brokers are down.
        let statuses = admin.cluster_report().await.map(|report| report.status.brokers).unwrap_or_default();
        client.close().await;

        let (cluster, topic) = answers?;
        let down = statuses.iter().filter(|broker| broker.state == BrokerState::Fenced).count();
        let brokers = cluster.brokers.len().saturating_sub(down).max(1) as u32;
        let endpoint = Endpoint::Native(Box::new(profile));
        Ok(RunningCluster { endpoint, brokers, brokers_down: down as u32, replicas: topic.replicas })
    }

    /// Warns if a broker is down.
    pub fn warn_of_down_brokers(&self) {
        if self.brokers_down > 0 {
            let down = output::counted(self.brokers_down.into(), "broker");
            output::note(&format!(
                "warning: the cluster has {down} down, of {}",
                self.brokers + self.brokers_down
            ));
        }
    }
}

impl From<KafkaCluster> for RunningCluster {
    fn from(cluster: KafkaCluster) -> RunningCluster {
        let brokers = cluster.brokers;
        RunningCluster {
            brokers,
            brokers_down: cluster.brokers_down,
            // A broker that is down counts too, because fewer replicas would make a degraded cluster look faster.
            replicas: (brokers + cluster.brokers_down).min(KAFKA_REPLICAS_DEFAULT),
            endpoint: Endpoint::Kafka(Arc::new(cluster)),
        }
    }
}

impl Target {
    /// Targets brokers that are already running.
    pub fn existing(endpoint: Endpoint, probe: Probe) -> Target {
        Target { endpoint, probe, data: None, own: None, transports: Mutex::default() }
    }

    /// Starts `brokers` brokers, with their data in a temporary folder under `data` or the system default.
    pub async fn start(
        data: Option<&Path>,
        brokers: u32,
        transport: Option<Transport>,
    ) -> Result<Target, Failure> {
        match brokers {
            1 => Target::start_child(data, transport).await,
            _ => Target::start_cluster(data, brokers, transport).await,
        }
    }

    async fn start_cluster(
        data: Option<&Path>,
        brokers: u32,
        transport: Option<Transport>,
    ) -> Result<Target, Failure> {
        let binary = std::env::current_exe().map_err(|error| spawn_failure(&error))?;
        let folder = temporary_folder(data)?;
        let failed = |error: ClusterError| {
            Failure::failed(format!("the benchmark's own brokers did not start: {error}"))
                .hint("choose another folder with --data DIR, or see what the log says")
        };
        let cluster =
            Cluster::start(ClusterSetup::new(&binary, folder.path(), brokers)).await.map_err(failed)?;
        let probe = |node: &Node| BrokerProbe {
            process: node.pid(),
            admin: node.admin().to_string().parse().ok(),
            token_file: None,
        };
        let probe = Probe::new(cluster.nodes().iter().map(probe).collect());
        let endpoint = Endpoint::Native(Box::new(cluster.profile().map_err(failed)?.transport(transport)));
        tracing::info!(brokers, data = %folder.path().display(), "cluster started");
        let data = Some(folder.path().to_owned());
        let own = Some(OwnedBrokers::Cluster(cluster, folder));
        Ok(Target { data, own, ..Target::existing(endpoint, probe) })
    }

    async fn start_child(data: Option<&Path>, transport: Option<Transport>) -> Result<Target, Failure> {
        let mut process = spawn(data).map_err(|error| spawn_failure(&error))?;
        let stdin = process.stdin.take().expect("it is piped");
        let mut stdout = BufReader::new(process.stdout.take().expect("it is piped"));
        let mut line = String::new();
        let read = stdout.read_line(&mut line).await;
        let ready = read.ok().and_then(|_| serde_json::from_str::<ReadyMessage>(&line).ok());
        let Some(ready) = ready else {
            let _ = process.wait().await;
            return Err(Failure::failed("the benchmark's own broker did not start")
                .hint("see the lines above, or choose another folder with --data DIR"));
        };
        let probe = BrokerProbe { process: process.id(), admin: ready.admin.parse().ok(), token_file: None };
        tracing::info!(process = process.id(), data = %ready.data.display(), "broker started");
        let profile = Profile::new(ready.address)
            .authority_pem(ready.authority)
            .identity_pem(ready.certificate, ready.key);
        let endpoint = Endpoint::Native(Box::new(profile.transport(transport)));
        let own = Some(OwnedBrokers::Child(RunningChild { process, _stdin: stdin }));
        Ok(Target { data: Some(ready.data), own, ..Target::existing(endpoint, Probe::new(vec![probe])) })
    }

    /// Records the transport with which a producer or a consumer has connected.
    pub fn record_transport(&self, transport: Transport) {
        lock(&self.transports).insert(transport.name());
    }

    /// Returns the names of the recorded transports, sorted.
    pub fn transports_used(&self) -> Vec<String> {
        lock(&self.transports).iter().map(ToString::to_string).collect()
    }

    /// Whether the brokers were started for the benchmark.
    pub fn is_embedded(&self) -> bool {
        self.own.is_some()
    }

    /// Stops the brokers that the benchmark started, and waits until their data is removed.
    pub async fn stop_brokers(mut self) {
        let RunningChild { mut process, _stdin: stdin } = match self.own.take() {
            Some(OwnedBrokers::Child(child)) => child,
            Some(OwnedBrokers::Cluster(cluster, folder)) => {
                // The data is discarded, so no clean shutdown is needed: dropping kills the brokers.
                drop(cluster);
                if let Err(error) = folder.close() {
                    tracing::warn!(error = describe_io(&error), "cannot delete the benchmark's data");
                }
                return;
            }
            None => return,
        };
        drop(stdin);
        if timeout(EXIT_TIMEOUT, process.wait()).await.is_err() {
            tracing::warn!("the benchmark's broker does not end and is killed");
            let _ = process.kill().await;
            if let Some(data) = &self.data {
                let _ = std::fs::remove_dir_all(data);
            }
        }
    }
}

fn spawn_failure(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot start the broker process: {}", describe_io(error)))
}

fn spawn(data: Option<&Path>) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "serve"]);
    if let Some(data) = data {
        command.arg("--data").arg(data);
    }
    // With its own process group the child does not receive Ctrl-C. The parent stops it cleanly instead.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
}
