//! Brokers as child processes that can be killed, paused, stopped, and restarted on the same data and ports.
//!
//! No broker outlives its parent:
//! - It is killed when its [`Node`] is dropped, even by a panic.
//! - It has its own process group, so that Ctrl-C reaches only the parent.
//! - It stops when its standard input closes, which happens even if the parent is killed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use quire_client::{Client, Error, Profile};
use quire_command::admin::get;
use quire_command::local::CLIENT_PROFILE;
use quire_protocol::{BrokerId, limits};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::ports::ReservedPort;
use super::relay::{Conditions, Direction, Relay, UdpRelay};

/// How long a broker may take to become ready.
pub const START_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a broker may take to exit after SIGTERM.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(30);
/// How often a broker is polled for readiness or exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout of one request to the admin server.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// How much of the end of a log is included in an error.
const LOG_TAIL_BYTES: usize = 2000;

/// An error in controlling a broker process.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A system call failed.
    #[error("broker {broker}: {what}: {source}")]
    System {
        broker: BrokerId,
        /// The operation that failed.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The broker exited unexpectedly, or with a failure status.
    #[error("broker {broker} ended with {status}; its log ends:\n{log}")]
    Ended {
        broker: BrokerId,
        /// The broker's exit status.
        status: ExitStatus,
        /// The end of the broker's log.
        log: String,
    },
    /// The broker did not become ready, or did not exit, in time.
    #[error("broker {broker} did not {what} within {after:?}; its log ends:\n{log}")]
    TimedOut {
        broker: BrokerId,
        /// The awaited event.
        what: &'static str,
        /// The timeout.
        after: Duration,
        /// The end of the broker's log.
        log: String,
    },
    /// A client operation failed, such as creating a join token.
    #[error(transparent)]
    Client(#[from] Error),
    /// The operation needs a running broker.
    #[error("broker {0} does not run")]
    NotRunning(BrokerId),
}

/// The settings of one broker process.
#[derive(Debug, Clone)]
pub struct NodeSetup {
    /// The `quire` binary.
    pub binary: PathBuf,
    /// The folder for its data, configuration and log, which are named after its id.
    pub folder: PathBuf,
    pub id: BrokerId,
    /// The seed of a relay between clients and this broker; `None` for no relay.
    pub relay: Option<u64>,
    /// The seed of a relay between other brokers and this one; `None` for no relay.
    pub peer_relay: Option<u64>,
    /// A data directory outside `folder`. It need not exist.
    pub data: Option<PathBuf>,
    /// How the broker enters a cluster on its first start.
    pub first_start: FirstStart,
    /// A command to run the binary under, such as `strace …`.
    pub wrapper: Vec<String>,
}

/// How a broker enters a cluster on its first start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstStart {
    /// The broker runs standalone.
    Standalone,
    /// The broker bootstraps a new cluster.
    Bootstrap,
    /// The broker joins an existing cluster.
    Join {
        /// The client address of a member.
        at: SocketAddr,
        /// The join token.
        token: String,
    },
}

/// A broker process. Its data and ports stay the same across restarts.
#[derive(Debug)]
pub struct Node {
    setup: NodeSetup,
    listen: SocketAddr,
    peer_listen: SocketAddr,
    admin: SocketAddr,
    /// Keeps the three ports from other sockets while the broker does not run.
    _ports: [ReservedPort; 3],
    /// The relay advertised to clients.
    relay: Option<Relay>,
    /// The relay advertised to other brokers.
    peer_relay: Option<UdpRelay>,
    child: Option<Child>,
    is_paused: bool,
}

impl Node {
    /// Reserves ports and writes the configuration, without starting the broker.
    ///
    /// # Errors
    /// If the folder cannot be written, or no port is free.
    pub async fn new(setup: NodeSetup) -> Result<Node, ClusterError> {
        let id = setup.id;
        let failed = |what| system_error(id, what);
        // A peer relay identifies brokers by their IP address, so each needs its own.
        let peer_host = match setup.peer_relay {
            Some(_) => Ipv4Addr::new(127, 0, 0, u8::try_from(id.0 + 1).unwrap_or(u8::MAX)),
            None => Ipv4Addr::LOCALHOST,
        };
        let reserve = |host| ReservedPort::on(host).map_err(failed("no free port"));
        let ports = [reserve(Ipv4Addr::LOCALHOST)?, reserve(peer_host)?, reserve(Ipv4Addr::LOCALHOST)?];
        let [listen, peer_listen, admin] = ports.each_ref().map(ReservedPort::address);
        let mut relay = None;
        let mut peer_relay = None;
        if let Some(seed) = setup.relay {
            relay = Some(Relay::start(listen, seed).await.map_err(failed("no relay"))?);
        }
        if let Some(seed) = setup.peer_relay {
            peer_relay = Some(UdpRelay::start(peer_listen, seed).await.map_err(failed("no relay"))?);
        }
        let node = Node {
            setup,
            listen,
            peer_listen,
            admin,
            _ports: ports,
            relay,
            peer_relay,
            child: None,
            is_paused: false,
        };
        quire_command::private::create_folder(&node.setup.folder)
            .map_err(failed("its folder cannot be made"))?;
        fs::write(node.file_path("toml"), node.config())
            .map_err(failed("its configuration cannot be written"))?;
        Ok(node)
    }

    /// Returns the broker id.
    pub fn id(&self) -> BrokerId {
        self.setup.id
    }

    /// Returns the address of the client listener, which may differ from the advertised one.
    pub fn address(&self) -> SocketAddr {
        self.listen
    }

    /// Returns the address of the peer listener, which may differ from the advertised one.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_listen
    }

    /// Returns the address of the admin server.
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// Returns the data directory.
    pub fn data(&self) -> PathBuf {
        let in_folder = || self.setup.folder.join(format!("broker-{}", self.setup.id));
        self.setup.data.clone().unwrap_or_else(in_folder)
    }

    /// Returns the relay between clients and this broker, if any.
    pub fn relay(&self) -> Option<&Relay> {
        self.relay.as_ref()
    }

    /// Returns the source address of its peer traffic. With peer relays, it is unique to this broker.
    fn peer_host(&self) -> IpAddr {
        self.peer_listen.ip()
    }

    /// Returns the path of its log file, which every start appends to.
    pub fn log(&self) -> PathBuf {
        self.file_path("log")
    }

    /// Returns the process id while the broker runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns whether the process is suspended by SIGSTOP.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Spawns the process, without waiting until it is ready.
    pub fn start(&mut self) -> Result<(), ClusterError> {
        let id = self.setup.id;
        let failed = |what| system_error(id, what);
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log());
        let log = log.map_err(failed("its log cannot be opened"))?;
        let stdout = log.try_clone().map_err(failed("its log cannot be opened"))?;
        let binary = self.setup.binary.to_string_lossy().into_owned();
        let mut words = self.setup.wrapper.iter().chain([&binary]);
        let mut command = Command::new(words.next().unwrap_or(&binary));
        command
            .args(words)
            .args(["broker", "--stop-on-eof", "--config"])
            .arg(self.file_path("toml"))
            .args(self.first_start_flags())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(stdout)
            .stderr(log);
        if let FirstStart::Join { token, .. } = &self.setup.first_start {
            command.env("QUIRE_JOIN_TOKEN", token);
        }
        self.child = Some(command.spawn().map_err(failed("its process does not start"))?);
        self.is_paused = false;
        Ok(())
    }

    /// Only the first start needs flags. Later starts read the cluster from the data directory.
    fn first_start_flags(&self) -> Vec<String> {
        let is_first = !self.data().exists();
        match &self.setup.first_start {
            FirstStart::Bootstrap if is_first => vec!["--init".to_owned()],
            FirstStart::Join { at, .. } if is_first => vec!["--join".to_owned(), at.to_string()],
            _ => Vec::new(),
        }
    }

    /// Waits until the broker is ready, and returns how long that took.
    ///
    /// # Errors
    /// If it exits or times out.
    pub async fn wait_ready(&mut self) -> Result<Duration, ClusterError> {
        let started = Instant::now();
        loop {
            self.check_running()?;
            if is_ready(self.admin).await && self.has_profile() {
                return Ok(started.elapsed());
            }
            if started.elapsed() > START_TIME_MAX {
                return Err(self.timeout_error("serve", START_TIME_MAX));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the broker is ready, and connects to it.
    ///
    /// # Errors
    /// If it exits, times out or rejects the client.
    pub async fn client(&mut self) -> Result<Client, ClusterError> {
        self.wait_ready().await?;
        Ok(Client::connect_with(self.profile()?).await?)
    }

    /// Fetches the current value of a metric without labels.
    ///
    /// # Errors
    /// If the broker does not respond or has no such metric.
    pub async fn metric(&self, name: &str) -> io::Result<f64> {
        metric_in(&get(self.admin, "/metrics", RESPONSE_TIME_MAX).await?.body, name)
    }

    /// Sets the binary for later starts.
    pub fn set_binary(&mut self, binary: PathBuf) {
        self.setup.binary = binary;
    }

    /// Sets the command that later starts run the binary under.
    pub fn set_wrapper(&mut self, wrapper: Vec<String>) {
        self.setup.wrapper = wrapper;
    }

    /// A cluster member writes its client profile just after it becomes ready.
    fn has_profile(&self) -> bool {
        self.setup.first_start == FirstStart::Standalone || self.data().join(CLIENT_PROFILE).exists()
    }

    /// Kills the process with SIGKILL and reaps it.
    pub fn kill(&mut self) -> Result<(), ClusterError> {
        let mut child = self.child.take().ok_or(ClusterError::NotRunning(self.setup.id))?;
        self.is_paused = false;
        // This fails only if the process has just exited.
        let _ = child.kill();
        let reaped = child.wait();
        reaped.map(drop).map_err(system_error(self.setup.id, "it cannot be reaped"))
    }

    /// Suspends the process with SIGSTOP.
    pub fn pause(&mut self) -> Result<(), ClusterError> {
        self.signal(Signal::STOP)?;
        self.is_paused = true;
        Ok(())
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&mut self) -> Result<(), ClusterError> {
        self.signal(Signal::CONT)?;
        self.is_paused = false;
        Ok(())
    }

    /// Stops all traffic between clients and this broker. Does nothing without a relay.
    pub fn cut_off_clients(&self) {
        self.relay.iter().for_each(|relay| relay.link().cut());
    }

    /// Restores traffic between clients and this broker.
    pub fn reconnect_clients(&self) {
        self.relay.iter().for_each(|relay| relay.link().clear());
    }

    /// Sends SIGTERM, waits for the broker to drain and exit, and returns how long that took.
    ///
    /// # Errors
    /// If it exits with a failure or times out.
    pub async fn terminate(&mut self) -> Result<Duration, ClusterError> {
        self.signal(Signal::TERM)?;
        let asked = Instant::now();
        loop {
            if let Some(status) = self.exit_status()? {
                self.child = None;
                return match status.success() {
                    true => Ok(asked.elapsed()),
                    false => Err(ClusterError::Ended { broker: self.setup.id, status, log: self.log_tail() }),
                };
            }
            if asked.elapsed() > STOP_TIME_MAX {
                return Err(self.timeout_error("end", STOP_TIME_MAX));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that the process is running.
    ///
    /// # Errors
    /// If it was not started or has exited.
    pub fn check_running(&mut self) -> Result<(), ClusterError> {
        match self.exit_status()? {
            None => Ok(()),
            Some(status) => Err(ClusterError::Ended { broker: self.setup.id, status, log: self.log_tail() }),
        }
    }

    /// Loads a client profile for this broker from its data directory.
    ///
    /// # Errors
    /// If the broker has not written its credentials yet.
    pub fn profile(&self) -> Result<Profile, ClusterError> {
        let address = self.relay.as_ref().map_or(self.listen, Relay::address);
        if self.setup.first_start != FirstStart::Standalone {
            let profile = Profile::load_file(&self.data().join(CLIENT_PROFILE)).map_err(Error::from)?;
            return Ok(profile.at(format!("quire://{address}")));
        }
        let tls = self.data().join("tls");
        let broker = self.setup.id;
        let read = |name: &str| {
            fs::read_to_string(tls.join(name))
                .map_err(system_error(broker, "its certificates cannot be read"))
        };
        Ok(Profile::new(format!("quire://{address}"))
            .authority_pem(read("authority.pem")?)
            .identity_pem(read("client.pem")?, read("client.key")?))
    }

    fn config(&self) -> String {
        let data = self.data();
        let listen = self.listen;
        let admin = self.admin;
        let mut network = format!("listen = \"{listen}\"\n");
        if let Some(relay) = &self.relay {
            network.push_str(&format!("advertise = \"{}\"\n", relay.address()));
        }
        if self.setup.first_start != FirstStart::Standalone {
            network.push_str(&format!("peer_listen = \"{}\"\n", self.peer_listen));
            if let Some(relay) = &self.peer_relay {
                network.push_str(&format!("peer_advertise = \"{}\"\n", relay.address()));
            }
        }
        format!(
            "[broker]\ndata_dir = {data:?}\ndrain_ms = 2000\ndeletion_grace_ms = 0\n[network]\n{network}[admin]\nlisten = \"{admin}\"\n"
        )
    }

    fn file_path(&self, extension: &str) -> PathBuf {
        // Not `with_extension`: the folder's name may contain a dot.
        self.setup.folder.join(format!("broker-{}.{extension}", self.setup.id))
    }

    fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let child = self.child.as_ref().ok_or(ClusterError::NotRunning(self.setup.id))?;
        let signalled = kill_process(Pid::from_child(child), signal).map_err(io::Error::from);
        signalled.map_err(system_error(self.setup.id, "it cannot be signalled"))
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        let broker = self.setup.id;
        let child = self.child.as_mut().ok_or(ClusterError::NotRunning(broker))?;
        child.try_wait().map_err(system_error(broker, "its status cannot be read"))
    }

    fn timeout_error(&self, what: &'static str, after: Duration) -> ClusterError {
        ClusterError::TimedOut { broker: self.setup.id, what, after, log: self.log_tail() }
    }

    /// Returns the end of the broker's log file.
    pub fn log_tail(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_TAIL_BYTES)..]).trim_end().to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.child.is_some() {
            // A destructor cannot report the error.
            let _ = self.kill();
        }
    }
}

/// The settings of a cluster of broker processes.
#[derive(Debug, Clone)]
pub struct ClusterSetup {
    /// The `quire` binary.
    pub binary: PathBuf,
    /// The folder for data, configurations and logs.
    pub folder: PathBuf,
    /// The number of brokers. Ids start at 1.
    pub brokers: u32,
    /// The seed of the relays between clients and brokers; `None` for no relays.
    pub relays: Option<u64>,
    /// The seed of the relays between brokers; `None` for no relays.
    pub peer_relays: Option<u64>,
    /// Data directories outside `folder`, by broker. They need not exist.
    pub data: BTreeMap<BrokerId, PathBuf>,
    /// Commands to run the binary under, by broker.
    pub wrappers: BTreeMap<BrokerId, Vec<String>>,
}

impl ClusterSetup {
    /// Returns the settings for `brokers` brokers without relays.
    pub fn new(binary: &Path, folder: &Path, brokers: u32) -> ClusterSetup {
        ClusterSetup {
            binary: binary.to_owned(),
            folder: folder.to_owned(),
            brokers,
            relays: None,
            peer_relays: None,
            data: BTreeMap::new(),
            wrappers: BTreeMap::new(),
        }
    }

    /// Returns the settings of one broker.
    pub fn node_setup(&self, id: BrokerId, first_start: FirstStart) -> NodeSetup {
        let seed = |seed: u64| seed.wrapping_add(u64::from(id.0));
        NodeSetup {
            binary: self.binary.clone(),
            folder: self.folder.clone(),
            id,
            relay: self.relays.map(seed),
            peer_relay: self.peer_relays.map(|peers| seed(!peers)),
            data: self.data.get(&id).cloned(),
            first_start,
            wrapper: self.wrappers.get(&id).cloned().unwrap_or_default(),
        }
    }
}

/// A set of broker processes.
#[derive(Debug)]
pub struct Cluster {
    setup: ClusterSetup,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Starts a standalone broker, or a cluster that broker 1 bootstraps. Waits until all are ready.
    pub async fn start(setup: ClusterSetup) -> Result<Cluster, ClusterError> {
        let brokers = setup.brokers;
        let mut cluster = Cluster { setup, nodes: Vec::new() };
        cluster.add(if brokers == 1 { FirstStart::Standalone } else { FirstStart::Bootstrap }).await?;
        for _ in 1..brokers {
            cluster.add_broker(BrokerId(1)).await?;
        }
        Ok(cluster)
    }

    /// Starts another broker, which joins through the member `through`, and waits until it is ready.
    pub async fn add_broker(&mut self, through: BrokerId) -> Result<(), ClusterError> {
        let member = self.node(through).ok_or(ClusterError::NotRunning(through))?;
        let at = member.address();
        let profile = member.profile()?;
        let client = Client::connect_with(profile).await?;
        let token = client.admin().create_join_token(limits::TOKEN_AGE_DEFAULT).await;
        client.close().await;
        self.add(FirstStart::Join { at, token: token? }).await
    }

    async fn add(&mut self, first_start: FirstStart) -> Result<(), ClusterError> {
        let mut node = Node::new(self.setup.node_setup(BrokerId(self.brokers() + 1), first_start)).await?;
        node.start()?;
        node.wait_ready().await?;
        self.nodes.push(node);
        Ok(())
    }

    /// Returns the brokers, ordered by id.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the brokers, ordered by id.
    pub fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// Returns the folder for data, configurations and logs.
    pub fn folder(&self) -> &Path {
        &self.setup.folder
    }

    /// Returns the number of brokers.
    pub fn brokers(&self) -> u32 {
        self.nodes.len() as u32
    }

    /// Returns the broker with this id.
    pub fn node(&mut self, id: BrokerId) -> Option<&mut Node> {
        self.nodes.iter_mut().find(|node| node.id() == id)
    }

    /// Returns a client profile for the first broker.
    ///
    /// # Errors
    /// If that broker has not written its credentials yet.
    pub fn profile(&self) -> Result<Profile, ClusterError> {
        self.nodes[0].profile()
    }

    /// Sets the link from one broker to another, until the next [`Cluster::heal`]. Needs peer relays.
    pub fn set_link(&self, from: BrokerId, to: BrokerId, conditions: Conditions) {
        let node = |id: BrokerId| self.nodes.iter().find(|node| node.id() == id);
        let (Some(from), Some(to)) = (node(from), node(to)) else { return };
        // `from` sends both on connections that it opened and on connections that `to` opened.
        let made = to.peer_relay.iter().map(|relay| (relay, from, Direction::ToTarget));
        let taken = from.peer_relay.iter().map(|relay| (relay, to, Direction::FromTarget));
        for (relay, caller, direction) in made.chain(taken) {
            relay.link().set_for_host(caller.peer_host(), direction, conditions);
        }
    }

    /// Drops the packets of all connections that others open to this broker's peer port, or passes them again. Needs peer relays.
    pub fn set_peer_port_closed(&self, broker: BrokerId, is_closed: bool) {
        let node = self.nodes.iter().find(|node| node.id() == broker);
        match node.and_then(|node| node.peer_relay.as_ref()) {
            Some(relay) if is_closed => relay.link().cut(),
            Some(relay) => relay.link().clear(),
            None => {}
        }
    }

    /// Restores all links, resumes or restarts every broker, and waits until all are ready.
    ///
    /// # Errors
    /// If a broker exits or does not become ready.
    pub async fn heal(&mut self) -> Result<(), ClusterError> {
        for node in &mut self.nodes {
            node.reconnect_clients();
            node.peer_relay.iter().for_each(|relay| relay.link().clear());
            if node.is_paused() {
                node.resume()?;
            }
            if node.pid().is_none() {
                node.start()?;
            }
        }
        for node in &mut self.nodes {
            node.wait_ready().await?;
        }
        Ok(())
    }

    /// Stops every broker cleanly.
    ///
    /// # Errors
    /// The first failure. The other brokers are still stopped.
    pub async fn terminate(&mut self) -> Result<(), ClusterError> {
        let mut first_failure = Ok(());
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_some()) {
            let ended = node.terminate().await.map(drop);
            first_failure = first_failure.and(ended);
        }
        first_failure
    }
}

/// Returns the value of a metric without labels in a page of metrics.
pub(crate) fn metric_in(page: &str, name: &str) -> io::Result<f64> {
    let values = page.lines().filter_map(|line| line.split_once(' '));
    let value = values.filter(|(found, _)| *found == name).find_map(|(_, value)| value.parse().ok());
    value.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no metric {name}")))
}

fn system_error(broker: BrokerId, what: &'static str) -> impl Fn(io::Error) -> ClusterError {
    move |source| ClusterError::System { broker, what, source }
}

async fn is_ready(admin: SocketAddr) -> bool {
    get(admin, "/readyz", RESPONSE_TIME_MAX).await.is_ok_and(|response| response.status == 200)
}
