//! The metadata log: runs the controller (`quire_engine::controller`) on Raft.
//!
//! The Raft implementation is openraft, and none of its types leave this module. The parts around it:
//!
//! ```text
//!  propose ─► driver ─► (proposals, the machine) ─► writer ─► openraft ─► log_store ─► journal ─► disk
//!                ▲                                              │  ▲
//!                └──────────────── machine ◄────────────────────┘  └──► network ─► peers ─► service
//! ```
//! Every broker has the log, and so the image; at most three vote. The Raft leader is the active controller. It decides requests,
//! handles heartbeats (`active`) and maintains the Raft membership (`members`).

use quire_protocol::CollectBTree;

mod active;
mod driver;
mod files;
mod following;
pub(crate) mod force_quorum;
mod founding;
mod journal;
mod leaving;
mod log_store;
mod machine;
mod members;
mod network;
pub mod offline;
pub mod progress;
mod reserve;
mod service;
mod slow_votes;
pub mod standalone;
mod startup_check;
pub(crate) mod transport;
mod types;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::{Config, RaftMetrics, ServerState, SnapshotPolicy};
use prost::Message;
use quire_base::tasks::{join_all, spawn_blocking};
use quire_base::threads;
use quire_engine::Time;
use quire_engine::controller::brokers::clocks::Clocks;
use quire_engine::controller::brokers::presence::LastHeartbeats;
use quire_engine::controller::brokers::slowness::{SlowBrokers, SlownessLimits};
use quire_engine::controller::partitions::handover;
use quire_engine::controller::proposals::{self, Input, ProposalError, RaftTerm};
use quire_engine::controller::{Image, Request, Response};
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposeError, Quorum};
use quire_protocol::rpc::raft as wire_form;
use quire_protocol::{BrokerId, command, limits};
use quire_storage::CloseError;
use quire_storage::disk::Disk;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use driver::{Driver, ProposalResult, SharedDriver};
use files::Files;
use log_store::LogStore;
use machine::StateMachine;
use types::{Decision, Raft, Types};

pub use active::{Heartbeat, HeartbeatOutcome};
pub use files::FileError;
pub use journal::JournalError;
pub use network::{Transport, TransportError};
pub use types::Member;

/// The pause between two attempts at a proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The arguments of [`RaftMetadata::open`].
#[derive(Debug)]
pub struct RaftMetadataOptions {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// `<data>/metadata`, already formatted.
    pub dir: PathBuf,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// The seed for random values, such as topic ids.
    pub seed: u64,
    /// This node's broker and peer address.
    pub member: Member,
    /// The transport to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// The Raft timeouts.
    pub timing: Timing,
    /// How long a broker may miss heartbeats before it is fenced.
    pub session: Duration,
    /// How long after its return a preferred leader gets its leaderships back; `None` means never.
    pub leader_return: Option<Duration>,
    /// The largest tolerated difference between two brokers' wall clocks.
    pub clock_offset_max: Duration,
    /// The times by which a broker counts as slow.
    pub slowness: SlownessLimits,
    /// Whether a slow broker gives up its leaderships and leaves the ISRs.
    pub relieves_slow_brokers: bool,
}

/// The Raft timeouts, which must be the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The interval of the leader's Raft heartbeats.
    pub heartbeat: Duration,
    /// The lower bound of the randomized election timeout.
    pub election_min: Duration,
    /// The upper bound of the randomized election timeout.
    pub election_max: Duration,
    /// How many entries are applied between two snapshots.
    pub snapshot_entries: u64,
    /// How long a proposal may take before its outcome counts as unknown.
    pub propose: Duration,
}

impl Timing {
    /// Returns the timeouts for this maximum round trip. A heartbeat must return before the next one is
    /// due, so all of them grow with the round trip.
    pub fn for_round_trip(round_trip: Duration) -> Timing {
        let factor = round_trip.div_duration_f64(limits::ROUND_TRIP_MAX_DEFAULT).max(1.0);
        Timing {
            heartbeat: limits::RAFT_HEARTBEAT_INTERVAL.mul_f64(factor),
            election_min: limits::RAFT_ELECTION_TIME_MIN.mul_f64(factor),
            election_max: limits::RAFT_ELECTION_TIME_MAX.mul_f64(factor),
            snapshot_entries: limits::RAFT_SNAPSHOT_ENTRIES,
            propose: limits::PROPOSE_TIME_MAX,
        }
    }

    /// Returns how long a node's disk may take for one write before it counts as hung.
    fn disk_wait_max(&self) -> Duration {
        20 * self.election_min
    }
}

impl Default for Timing {
    fn default() -> Timing {
        Timing::for_round_trip(limits::ROUND_TRIP_MAX_DEFAULT)
    }
}

/// A metadata directory could not be formatted.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The directory already belongs to a node.
    #[error("{} is the metadata directory of a node already", dir.display())]
    Formatted {
        /// The metadata directory.
        dir: PathBuf,
    },
    /// One of the directory's files cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The directory's log cannot be created.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A disk operation failed.
    #[error("the metadata directory cannot be made: {0}")]
    Io(#[from] io::Error),
}

/// After this error the node must stay out of the quorum, as it may have lost votes or acknowledged entries.
#[derive(Debug, thiserror::Error)]
pub enum RaftOpenError {
    /// The directory is not formatted.
    #[error("{} was never made a metadata directory, or its files are gone{}", dir.display(), advise_on_damage())]
    NotFormatted {
        /// The metadata directory.
        dir: PathBuf,
    },
    /// The node, vote or snapshot file is missing, damaged or cannot be read.
    #[error("{}", describe_open_error(.0, .0.is_damage()))]
    File(#[from] FileError),
    /// The log is damaged, or cannot be opened.
    #[error("{}", describe_open_error(.0, .0.is_damage()))]
    Journal(#[from] JournalError),
    /// The snapshot cannot be decoded.
    #[error("the metadata snapshot cannot be read: {0}")]
    Snapshot(String),
    /// There is a gap between the end of the snapshot and the start of the log.
    #[error("the metadata log begins behind its snapshot: the snapshot in {} is gone or old", dir.display())]
    Hole {
        /// The metadata directory.
        dir: PathBuf,
    },
    /// `quire cluster recover` was interrupted before it finished.
    #[error("a recovery of this broker was interrupted: finish it with '{}'", command!("cluster recover"))]
    Unfinished,
    /// The timeouts are invalid.
    #[error("the timing of the metadata log is impossible: {0}")]
    Timing(String),
    /// openraft failed to start.
    #[error("the metadata log cannot be started: {0}")]
    Engine(String),
}

/// Advises giving up the data directory only if damage was detected. Another error, such as a missing permission, can be repaired.
fn describe_open_error(error: &dyn std::error::Error, is_damage: bool) -> String {
    format!("{error}{}", if is_damage { advise_on_damage() } else { String::new() })
}

fn advise_on_damage() -> String {
    format!(
        "; a node that lost votes or entries must not rejoin the quorum. If the other brokers have a quorum, move the broker's whole data \
         directory aside, and have it join again. Keep that directory: on a standalone broker, and for topics with one replica, it has the \
         only copy of the records, which '{}' reads",
        command!("log export")
    )
}

/// Formats a metadata directory for the Raft node `node`. It is safe to call again after an interruption.
///
/// # Errors
/// If the directory already belongs to a node, or a disk operation fails.
pub fn format_directory(disk: Arc<dyn Disk>, dir: &Path, node: u64) -> Result<(), FormatError> {
    let files = Files::new(disk, dir.to_owned());
    files.disk().create_dir_all(dir)?;
    if let Some(parent) = dir.parent() {
        files.disk().sync_dir(parent)?;
    }
    if files.load_node_id()?.is_some() {
        return Err(FormatError::Formatted { dir: dir.to_owned() });
    }
    journal::create(&files)?;
    files.store_vote(None)?;
    files.store_node_id(node)?;
    Ok(())
}

/// Returns the id of the node that a metadata directory belongs to, if any.
///
/// # Errors
/// If the node file cannot be read.
pub fn read_node_id(disk: Arc<dyn Disk>, dir: &Path) -> Result<Option<u64>, FormatError> {
    Ok(Files::new(disk, dir.to_owned()).load_node_id()?)
}

/// Removes the node id from its directory, so that this node never votes again.
///
/// # Errors
/// If a disk operation fails.
pub fn delete_node_id(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    files::remove_node_id(disk, dir)
}

/// Removes the remaining files after [`delete_node_id`].
///
/// # Errors
/// If a disk operation fails.
pub fn remove_files(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    files::remove_raft_state(disk, dir)
}

/// A handle to this broker's node of the metadata log. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RaftMetadata {
    node: Arc<Node>,
}

#[derive(Debug)]
struct Node {
    id: u64,
    clock: Arc<dyn Clock>,
    heartbeats: mpsc::Sender<active::CheckedHeartbeat>,
    member: Member,
    timing: Timing,
    changing_members: tokio::sync::Mutex<()>,
    raft: Raft,
    driver: SharedDriver,
    journal: journal::JournalHandle,
    transport: Arc<dyn Transport>,
    image: watch::Receiver<Arc<Image>>,
    applied: watch::Receiver<u64>,
    is_stopping: watch::Sender<bool>,
    incoming_snapshot: Mutex<Option<service::IncomingSnapshot>>,
    following: Mutex<following::Following>,
    presence: Mutex<LastHeartbeats>,
    /// The broker of the last other leader, and when its last append arrived.
    last_leader_contact: Mutex<Option<(BrokerId, Time)>>,
    /// The settings that apply while this node is the active controller.
    settings: active::ActiveSettings,
    /// The brokers' wall clocks, collected during this node's current term as active controller.
    clocks: Mutex<Option<(RaftTerm, Clocks)>>,
    /// The brokers' times, collected likewise.
    slow_brokers: Mutex<Option<(RaftTerm, SlowBrokers)>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl RaftMetadata {
    /// Opens the node's directory and starts Raft on the current runtime.
    ///
    /// # Errors
    /// If a vote or an acknowledged entry may be missing.
    pub async fn open(options: RaftMetadataOptions) -> Result<RaftMetadata, RaftOpenError> {
        let RaftMetadataOptions { disk, dir, clock, seed, member, transport, timing, .. } = options;
        let RaftMetadataOptions {
            session,
            leader_return,
            clock_offset_max,
            slowness,
            relieves_slow_brokers,
            ..
        } = options;
        let config = raft_config(timing)?;
        let files = Files::new(disk, dir);
        let opened = {
            let files = files.clone();
            let clock = clock.clone();
            let broker = member.broker;
            spawn_blocking(move || LoadedState::read(files, clock, broker)).await
        };
        let opened = opened.map_err(|error| RaftOpenError::Engine(error.to_string()))??;

        let (appends, decisions) = mpsc::channel(limits::METADATA_QUEUE_REQUESTS);
        let driver = Driver::new(seed, clock.clone(), appends);
        let image = driver.image();
        let applied = driver.applied();
        let driver = Arc::new(Mutex::new(driver));
        let machine = StateMachine::new(driver.clone(), files, opened.snapshot);
        let slow_votes = Arc::new(Mutex::new(slow_votes::SlowVotes::new(timing)));
        let network = network::Network::new(transport.clone(), seed, timing, slow_votes.clone());
        let raft =
            Raft::new(opened.id, Arc::new(config), network, opened.log.with_slow_votes(slow_votes), machine)
                .await
                .map_err(|error| RaftOpenError::Engine(error.to_string()))?;
        let (heartbeats, received) = mpsc::channel(limits::METADATA_QUEUE_REQUESTS);
        let node = Arc::new(Node {
            id: opened.id,
            clock,
            heartbeats,
            member,
            timing,
            changing_members: tokio::sync::Mutex::new(()),
            raft,
            driver,
            journal: opened.journal,
            transport,
            image,
            applied,
            is_stopping: watch::Sender::new(false),
            incoming_snapshot: Mutex::new(None),
            following: Mutex::default(),
            presence: Mutex::new(LastHeartbeats::new(session)),
            last_leader_contact: Mutex::new(None),
            settings: active::ActiveSettings {
                session,
                leader_return,
                clock_offset_max,
                slowness,
                relieves_slow_brokers,
            },
            clocks: Mutex::new(None),
            slow_brokers: Mutex::new(None),
            tasks: Mutex::new(Vec::new()),
        });
        let tasks = vec![
            threads::spawn_task("metadata-writer", submit_decisions(node.clone(), decisions)),
            threads::spawn_task("metadata-leadership", report_leader_changes(node.clone())),
            threads::spawn_task("metadata-members", members::maintain_membership(node.clone())),
            threads::spawn_task("metadata-sessions", active::run_when_active(node.clone(), received)),
        ];
        *node.tasks() = tasks;
        Ok(RaftMetadata { node })
    }

    /// Whether the quorum has at most one voter.
    #[cfg(test)]
    pub fn has_one_voter(&self) -> bool {
        self.node.metrics().membership_config.voter_ids().count() < 2
    }

    /// Returns the Raft timeouts.
    pub fn timing(&self) -> Timing {
        self.node.timing
    }

    /// Waits until the log fails, and returns the cause. Never returns after a clean close.
    pub async fn wait_for_failure(&self) -> String {
        let mut metrics = self.node.raft.metrics();
        while self.node.fatal_error().is_none() && metrics.changed().await.is_ok() {}
        match self.node.fatal_error().filter(|_| !*self.node.is_stopping.borrow()) {
            Some(failure) => failure.to_string(),
            None => std::future::pending().await,
        }
    }

    /// Returns the Raft node id.
    pub fn node_id(&self) -> u64 {
        self.node.id
    }

    /// Watches the number of entries applied on this node.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.node.applied.clone()
    }

    /// Whether this node is the active controller.
    #[cfg(test)]
    pub fn is_active(&self) -> bool {
        self.node.lock_driver().active_term().is_some()
    }

    /// Whether this node knows a leader or, as leader, has recently been acknowledged by a majority.
    pub fn has_quorum(&self) -> bool {
        self.node.has_quorum(&self.node.metrics())
    }

    /// Whether a majority confirms that this node still leads in `term`. The image then has every change from before the call.
    pub async fn confirm_leadership(&self, term: u64) -> bool {
        let confirmed = self.node.raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(limits::RAFT_ELECTION_TIME_MAX, confirmed).await;
        matches!(confirmed, Ok(Ok(_))) && self.quorum().term == term
    }

    /// Returns how long ago a majority acknowledged this node, if it leads other voters.
    pub(crate) fn quorum_silent_for(&self) -> Option<Duration> {
        let metrics = self.node.metrics();
        let leads_others =
            metrics.current_leader == Some(self.node.id) && metrics.membership_config.voter_ids().count() > 1;
        metrics.last_quorum_acked.as_ref().filter(|_| leads_others).map(|acked| acked.elapsed())
    }

    /// Transfers leadership to another voter, if this node leads and there is one. Waits for at most `time`.
    pub async fn resign(&self, time: Duration) {
        let _ = tokio::time::timeout(time, self.node.resign()).await;
    }

    /// Stops accepting requests, and closes the log.
    ///
    /// # Errors
    /// If the log was not closed cleanly; the next start recovers it.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.node.is_stopping.send_replace(true);
        for task in self.node.tasks().drain(..) {
            task.abort();
        }
        // openraft may have failed already, or wait for dead peers. Only closing the log matters.
        if tokio::time::timeout(limits::RAFT_ELECTION_TIME_MAX, self.node.raft.shutdown()).await.is_err() {
            tracing::info!("the consensus engine did not stop in time; its log is closed anyway");
        }
        self.node.lock_driver().fail_proposals();
        self.node.journal.close().await
    }
}

/// The Raft state loaded from the metadata directory.
struct LoadedState {
    id: u64,
    log: LogStore,
    journal: journal::JournalHandle,
    snapshot: Option<types::Snapshot>,
}

impl LoadedState {
    fn read(files: Files, clock: Arc<dyn Clock>, broker: BrokerId) -> Result<LoadedState, RaftOpenError> {
        let dir = files.dir().to_owned();
        let Some(id) = files.load_node_id()? else { return Err(RaftOpenError::NotFormatted { dir }) };
        let vote = files.load_vote()?;
        let snapshot = files.load_snapshot()?.map(machine::read_snapshot).transpose();
        let snapshot = snapshot.map_err(|error| RaftOpenError::Snapshot(error.to_string()))?;
        let nodes = snapshot.as_ref().map(|snapshot| snapshot.meta.last_membership.membership());
        if nodes.is_some_and(|nodes| force_quorum::interrupted_node_id(nodes, Some(id), broker).is_some()) {
            return Err(RaftOpenError::Unfinished);
        }
        let (journal, contents) = journal::open(files, clock)?;
        let covered = snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        if machine::has_gap_before_log(covered.as_ref(), contents.purged.as_ref()) {
            return Err(RaftOpenError::Hole { dir });
        }
        let log = LogStore::new(journal.clone(), contents, vote);
        Ok(LoadedState { id, log, journal, snapshot })
    }
}

fn raft_config(timing: Timing) -> Result<Config, RaftOpenError> {
    let ms = |time: Duration| time.as_millis() as u64;
    let config = Config {
        cluster_name: "quire".to_owned(),
        heartbeat_interval: ms(timing.heartbeat),
        election_timeout_min: ms(timing.election_min),
        election_timeout_max: ms(timing.election_max),
        install_snapshot_timeout: ms(limits::RAFT_SNAPSHOT_TIME_MAX),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.snapshot_entries),
        max_in_snapshot_log_to_keep: timing.snapshot_entries / 4,
        replication_lag_threshold: timing.snapshot_entries * 2,
        api_channel_size: Some(limits::METADATA_QUEUE_REQUESTS as u64),
        enable_pre_vote: Some(true),
        // A node restored from an older copy rejoins as a new node only if the active controller answered its
        // startup check. Otherwise it must be sent the entries it had acknowledged, in order to catch up.
        allow_log_reversion: Some(true),
        // The state machine is in memory, so a restarted leader must first learn what was committed.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map_err(|error| RaftOpenError::Timing(error.to_string()))
}

impl Node {
    fn lock_driver(&self) -> MutexGuard<'_, Driver> {
        self.driver.lock().expect("the lock is not poisoned")
    }

    fn tasks(&self) -> MutexGuard<'_, Vec<JoinHandle<()>>> {
        self.tasks.lock().expect("the lock is not poisoned")
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    fn has_quorum(&self, metrics: &RaftMetrics<Types>) -> bool {
        let is_acknowledged = || {
            let acked = metrics.last_quorum_acked.as_ref();
            acked.is_some_and(|acked| acked.elapsed() < 2 * self.timing.election_max)
        };
        metrics.membership_config.voter_ids().count() < 2
            || metrics.current_leader.is_some_and(|leader| leader != self.id || is_acknowledged())
    }

    /// Returns the current leader's node id and address, if known.
    fn leader(&self) -> Option<(u64, Member)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        Some((leader, metrics.membership_config.get_node(&leader)?.clone()))
    }

    fn fatal_error(&self) -> Option<Fatal<Types>> {
        self.raft.metrics().borrow_watched().running_state.clone().err()
    }

    async fn propose(&self, request: Request) -> Result<Response, ProposeError> {
        let began = Instant::now();
        let deadline = began + self.timing.propose;
        loop {
            if *self.is_stopping.borrow() {
                return Err(ProposeError::Stopped);
            }
            if let Some(failure) = self.fatal_error() {
                return Err(ProposeError::Failed { what: failure.to_string() });
            }
            let mut attempt = match self.leader() {
                Some((node, _)) if node == self.id => self.try_propose(request.clone(), deadline).await,
                Some((node, member)) => self.forward(node, &member, &request, deadline).await,
                None => Attempt::Retry("no controller is known".to_owned()),
            };
            // A node that the leader reaches learns of it within an election timeout.
            if matches!((&attempt, &request), (Attempt::Retry(_), Request::RegisterBroker(_)))
                && began.elapsed() > self.timing.election_max
            {
                attempt = self.register_through_voters(&request, deadline).await.unwrap_or(attempt);
            }
            match attempt {
                Attempt::Committed(response, applied) => {
                    self.wait_applied(applied, deadline).await;
                    return Ok(response);
                }
                Attempt::Failed(error) => return Err(error),
                Attempt::Retry(last) if Instant::now() + RETRY_INTERVAL >= deadline => {
                    let what = format!(
                        "no controller accepted the change within {:?}, and one is elected only while a majority of the voters is \
                         running; last attempt: {last}",
                        self.timing.propose
                    );
                    return Err(ProposeError::Unavailable { what });
                }
                Attempt::Retry(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Makes one attempt to decide a request on this node.
    async fn propose_locally(&self, request: Request, deadline: Instant) -> Attempt {
        if let Request::RegisterBroker(starting) = &request
            && let Some(refused) = self.reject_duplicate(starting)
        {
            return refused;
        }
        let Some(decided) = self.propose_after_handovers(request).await else {
            return Attempt::Retry("too many changes are waiting".to_owned());
        };
        let reply = match tokio::time::timeout_at(deadline, decided).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => return Attempt::unknown_outcome("the broker is shutting down"),
            Err(_) => return Attempt::unknown_outcome("the quorum did not commit it in time"),
        };
        match reply.result {
            Ok(response) => Attempt::Committed(response, reply.applied),
            Err(ProposalError::Refused(refusal)) => Attempt::Failed(ProposeError::Refused(refusal)),
            Err(ProposalError::Unknown) => Attempt::unknown_outcome("the leadership changed"),
            Err(not_made @ (ProposalError::NotActive | ProposalError::NotApplied)) => {
                Attempt::Retry(not_made.to_string())
            }
        }
    }

    /// Proposes a request once the leaders that it replaces have prepared for that. Returns `None` if too many requests are waiting.
    async fn propose_after_handovers(&self, request: Request) -> Option<oneshot::Receiver<ProposalResult>> {
        // Other requests can move leaderships during a wait. The loop ends, because each round adds a broker.
        let mut announced = BTreeSet::new();
        loop {
            let (leaders, mut leaving) = {
                let mut driver = self.lock_driver();
                let leaders = &driver.departing_leaders(&request) - &announced;
                if leaders.is_empty() {
                    return driver.propose(request);
                }
                (leaders, driver.leaving_partitions(&request))
            };
            let only = handover::only_partition(&request);
            let announcements = Vec::from_iter(leaders.iter().map(|leader| {
                self.transport.announce_handover(*leader, only, leaving.remove(leader).unwrap_or_default())
            }));
            join_all(announcements).await;
            announced.extend(leaders);
        }
    }

    /// Forwards a registration to each other voter, until one decides it. The leader that this node remembers may have been replaced,
    /// and the new leader reaches a broker that has moved only after its registration. Other requests could not be repeated safely.
    async fn register_through_voters(&self, request: &Request, deadline: Instant) -> Option<Attempt> {
        let membership = self.metrics().membership_config;
        for node in membership.voter_ids().filter(|node| *node != self.id) {
            let member = membership.get_node(&node)?;
            match self.forward(node, member, request, deadline).await {
                Attempt::Retry(_) => {}
                decided => return Some(decided),
            }
        }
        None
    }

    /// Makes one attempt to forward a request to the leader.
    async fn forward(&self, node: u64, member: &Member, request: &Request, deadline: Instant) -> Attempt {
        let request = wire_form::ProposeRequest { request: request.encode().into() };
        let body = wire_form::request::Body::Propose(request);
        let time = deadline.saturating_duration_since(Instant::now());
        // The transport gives a long request extra time, but its client does not wait longer.
        let called = tokio::time::timeout(time + RETRY_INTERVAL, self.call(node, member, body, time)).await;
        match called.unwrap_or_else(|_| Err(TransportError::Unanswered(format!("timed out after {time:?}"))))
        {
            Ok(wire_form::response::Body::Propose(response)) => service::decode_propose_response(response),
            Ok(wire_form::response::Body::Unserved(unserved)) => Attempt::Retry(unserved.why),
            Ok(_) => Attempt::unknown_outcome("an unexpected response"),
            Err(TransportError::Unreachable(what)) => Attempt::Retry(what),
            Err(TransportError::Unanswered(what)) => Attempt::unknown_outcome(&what),
        }
    }

    async fn call(
        &self,
        node: u64,
        member: &Member,
        body: wire_form::request::Body,
        time: Duration,
    ) -> Result<wire_form::response::Body, TransportError> {
        let request = wire_form::Request { to: node, body: Some(body) };
        let reply = self.transport.call(member, Bytes::from(request.encode_to_vec()), time).await?;
        let unreadable = |what: String| TransportError::Unanswered(what);
        let response: wire_form::Response =
            wire::decode(&reply).map_err(|error| unreadable(error.to_string()))?;
        response.body.ok_or_else(|| unreadable("an empty response".to_owned()))
    }

    /// Waits until the local image shows a change decided elsewhere. A timeout is harmless: it is committed.
    async fn wait_applied(&self, applied: u64, deadline: Instant) {
        let mut here = self.applied.clone();
        let _ = tokio::time::timeout_at(deadline, here.wait_for(|here| *here >= applied)).await;
    }
}

/// The outcome of one attempt at a proposal.
#[derive(Debug)]
enum Attempt {
    /// It succeeded, and shows in every image with this many entries applied.
    Committed(Response, u64),
    /// The proposal certainly had no effect, and can be retried.
    Retry(String),
    /// The proposal failed, and must not be retried.
    Failed(ProposeError),
}

impl Attempt {
    fn unknown_outcome(what: &str) -> Attempt {
        Attempt::Failed(ProposeError::Unknown { what: what.to_owned() })
    }
}

impl Metadata for RaftMetadata {
    fn propose(&self, request: Request) -> BoxFuture<'static, Result<Response, ProposeError>> {
        let node = self.node.clone();
        Box::pin(async move { node.propose(request).await })
    }

    fn image(&self) -> Arc<Image> {
        self.node.image.borrow().clone()
    }

    fn changes(&self) -> watch::Receiver<Arc<Image>> {
        self.node.image.clone()
    }

    fn quorum(&self) -> Quorum {
        let metrics = self.node.metrics();
        let membership = metrics.membership_config.membership();
        let broker = |node: u64| membership.get_node(&node).map(|member| (node, member.broker));
        let has_failed = metrics.running_state.is_err();
        Quorum {
            node: self.node.id,
            // A node with a failed log reports no leader, so its broker stops its heartbeats and is fenced.
            leader: metrics.current_leader.filter(|_| !has_failed).and_then(broker),
            term: metrics.current_term,
            voters: membership.voter_ids().filter_map(broker).collect_map(),
            learners: membership.non_write_voter_ids().filter_map(broker).collect_map(),
            applied: *self.node.applied.borrow(),
            has_failed,
        }
    }
}

/// Submits decisions to Raft in order, and reports rejected or lost ones to the driver.
async fn submit_decisions(node: Arc<Node>, mut decisions: mpsc::Receiver<proposals::Entry>) {
    let mut under_way = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(input) = under_way.next(), if !under_way.is_empty() => handle_input(&node, input),
            decision = decisions.recv() => {
                let Some(entry) = decision else { return };
                let leadership = entry.leadership;
                let serial = entry.serial;
                let (responder, taken) = ProgressResponder::complete_only();
                let write = node.raft.write(Decision(Arc::new(entry)));
                let write = write.with_leader(types::committed_leader(leadership.0)).responder(responder);
                if write.await.is_err() {
                    handle_input(&node, Some(Input::Lost(leadership)));
                    continue;
                }
                under_way.push(async move {
                    match taken.await {
                        Ok(Ok(_)) => None,
                        Ok(Err(ClientWriteError::ForwardToLeader(_))) => Some(Input::AppendRejected { leadership, serial }),
                        Ok(Err(_)) | Err(_) => Some(Input::Lost(leadership)),
                    }
                });
            }
        }
    }
}

async fn report_leader_changes(node: Arc<Node>) {
    let mut metrics = node.raft.metrics();
    loop {
        let (state, term, failure) = {
            let metrics = metrics.borrow_watched();
            (metrics.state, metrics.current_term, metrics.running_state.clone().err())
        };
        let leads = state == ServerState::Leader && failure.is_none();
        handle_input(&node, Some(if leads { Input::Leads(RaftTerm(term)) } else { Input::Follows }));
        if let Some(failure) = failure {
            if !*node.is_stopping.borrow() {
                tracing::error!(%failure, "the metadata log failed: this broker applies no changes of the metadata until it is restarted");
            }
            node.lock_driver().fail_proposals();
            return;
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

fn handle_input(node: &Node, input: Option<Input>) {
    if let Some(input) = input {
        node.lock_driver().handle_input(input).expect("only a committed entry can contradict the image");
    }
}
