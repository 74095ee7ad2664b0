//! A simulated broker: a real shard on a simulated disk, with models of its threads and streams.
//!
//! It takes events and returns effects. The world decides when and whether they happen.

mod coordinating;
mod effect;
mod message;
mod repairs;
mod settings;
mod streams;
mod transactions;
mod watching;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::proposals::{Entry, Input, Proposals};
use quire_engine::controller::{ChangeInSync, Image, Level, RegisterBroker, Request, Response};
use quire_engine::group::Topics;
use quire_engine::group::coordinator::GroupMachine;
use quire_engine::replication::Progress;
use quire_engine::wall_clock::WallClock;
use quire_engine::{SplitMix64, Time};
use quire_host::clock::Now;
use quire_protocol::frame::FrameSeed;
use quire_protocol::stream::ProduceHeader;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicPartition,
};
use quire_shard::feed::{Feed, Requests};
use quire_shard::{
    Assignment, Closed, Downlink, Event, Limits, Outcome, Outgoing, PartitionHandle, PartitionState,
    ProduceReply, ScrubOptions, Shard, ShardMetrics, SharedPartition, SlowDisk, Store, Uplink,
    may_remove_replica, remove_topic,
};
use quire_storage::disk::{Disk, SimDisk};
use quire_storage::{Journal, JournalOptions, MergeSettings, remove_log};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::network::{StreamEnd, StreamId};
use super::quorum::{self, Index};
use super::rng::Rng;

use coordinating::Coordinators;
pub use effect::{CallPurpose, CallResult, Effect};
pub use message::Message;
pub use settings::PROFILES_TOPIC;
use settings::{configure_replica, local_config};
pub use transactions::{TransactionEffect, TransactionalAppend};
use watching::ReplicaState;

/// How long a follower may lag behind its leader.
const REPLICA_LAG: Duration = Duration::from_millis(800);
/// How often a shard applies retention.
const RETENTION_INTERVAL: Duration = Duration::from_millis(700);
/// The interval and rate limit of background checksum scans.
const SCRUB_SETTINGS: ScrubOptions =
    ScrubOptions { bytes_per_second: 1 << 26, interval: Duration::from_millis(1500) };
/// A broker's data directory.
pub const DATA_DIR: &str = "/data";
/// The directory of a broker's logs.
pub const TOPICS_DIR: &str = "/data/topics";

/// A broker, running or not.
#[derive(Debug)]
pub struct Broker {
    pub id: BrokerId,
    pub disk: SimDisk,
    /// The id of the data directory, random for each new disk.
    pub directory: u64,
    /// The earliest time of the next start.
    pub down_until: Time,
    pub scrub_interval: Duration,
    pub repairs_holes: bool,
    /// Whether small batches may wait for a commit.
    pub lingers: bool,
    /// Decides which frames are in the page cache. `None`: reads for followers take no time.
    pub evictions: Option<Rng>,
    /// How many logs may stay open while they are idle.
    pub open_logs_max: usize,
    /// The journal of the next or the current process, if brokers have one.
    pub journal: Option<Journal>,
    /// The number of the current process.
    pub incarnation: u64,
    pub running: Option<RunningBroker>,
    /// The log ends of its non-suspect replicas when it stopped.
    pub left: BTreeMap<TopicPartition, Progress>,
    /// After a clean shutdown: the committed and synced end of each log.
    pub closed: BTreeMap<TopicPartition, Offset>,
    /// Whether its disk was replaced or rolled back, or failed a write or sync.
    has_lost_data: bool,
    /// Whether the broker ever shut down uncleanly.
    pub has_crashed: bool,
    /// The end of the metadata log on the broker's disk.
    pub stored: Index,
    /// The broker epoch stored on the broker's disk.
    pub stored_epoch: u64,
    /// Logs that lost committed records in a disk rollback that only other replicas can detect.
    pub unnoticed: BTreeMap<TopicPartition, RollbackEvidence>,
    /// How long the group coordinator keeps committed offsets; `None`: as long as their topic.
    pub offsets_retention: Option<Duration>,
}

/// The evidence that a log was rolled back.
#[derive(Debug)]
pub struct RollbackEvidence {
    /// The other replicas, as long as their logs are intact.
    pub replicas: Vec<BrokerId>,
    /// The committed offset that the disks of all other replicas record.
    pub committed: Offset,
}

/// A snapshot of a broker's disk.
#[derive(Debug)]
pub struct DiskSnapshot {
    /// The copied files.
    pub disk: SimDisk,
    stored: Index,
    /// The log ends; `None` if the broker was not running.
    pub ends: Option<BTreeMap<TopicPartition, Progress>>,
    /// The broker epoch stored in the snapshot.
    pub stored_epoch: u64,
}

/// A replica on this broker.
#[derive(Debug)]
struct Replica {
    shared: Arc<SharedPartition>,
    handle: PartitionHandle,
    configured: Assignment,
    config: Arc<TopicConfig>,
    /// The replica when it was last checked.
    seen: Option<ReplicaState>,
}

/// The follower's end of a replicate stream.
#[derive(Debug)]
struct StreamToLeader {
    uplink: Arc<Uplink>,
    stream: Option<StreamId>,
    is_dialing: bool,
    asked: BTreeMap<u32, FrameSeed>,
}

/// The leader's end of a replicate stream.
#[derive(Debug)]
struct StreamToFollower {
    link: Arc<Downlink>,
    requests: Requests,
    feed: Feed,
}

/// The broker's end of a produce stream.
#[derive(Debug)]
struct ProduceStream {
    handle: PartitionHandle,
    header: ProduceHeader,
    reply: Option<mpsc::Sender<ProduceReply>>,
    replies: mpsc::Receiver<ProduceReply>,
}

#[derive(Debug)]
struct PendingLogRemoval {
    what: RemovalTarget,
    done: Vec<oneshot::Receiver<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RemovalTarget {
    Topic(TopicId),
    Replica(TopicPartition),
}

/// An ISR change that the controller accepted and the local metadata does not show yet.
#[derive(Debug)]
struct AcceptedIsr {
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
    number: u64,
    partition_epoch: u32,
}

/// A running broker process.
#[derive(Debug)]
pub struct RunningBroker {
    id: BrokerId,
    disk: SimDisk,
    directory: u64,
    incarnation: u64,
    shard: Shard,
    metadata: Proposals,
    pub applied: Index,
    held: BTreeMap<TopicPartition, Replica>,
    /// The broker epoch, once registered.
    pub registration: Option<u64>,
    /// The broker epoch that the next registration replaces.
    replaces: u64,
    stored_epoch: u64,
    pub in_flight: BTreeSet<CallPurpose>,
    ups: BTreeMap<BrokerId, StreamToLeader>,
    downs: BTreeMap<StreamId, StreamToFollower>,
    evictions: Option<Rng>,
    producing: BTreeMap<StreamId, ProduceStream>,
    pub events: Vec<Event>,
    /// Replicas to report, with the leader epoch in which each last found a fault.
    suspects: BTreeMap<TopicPartition, LeaderEpoch>,
    /// Suspect replicas that were reported again while their report was in flight.
    report_again: BTreeSet<TopicPartition>,
    /// [`Broker::closed`], of the logs that this process has not opened yet.
    pub closed: BTreeMap<TopicPartition, Offset>,
    /// Followers whose progress has reached the shard.
    pub reported: BTreeSet<(TopicPartition, BrokerId)>,
    accepted: Vec<AcceptedIsr>,
    removals: Vec<PendingLogRemoval>,
    removed: BTreeSet<TopicId>,
    logs_reported: BTreeSet<(TopicId, usize)>,
    /// The unused ids of the current block.
    producer_ids: Vec<ProducerId>,
    repairs_holes: bool,
    pub wants_drain: bool,
    pub wall: WallClock,
    closing: Option<oneshot::Receiver<Closed>>,
    memory: Arc<Semaphore>,
    pub is_paused: bool,
    pub tick_at: Option<Time>,
    /// The group coordinators, by partition of the offsets topic.
    coordinators: Coordinators<GroupMachine>,
    transactions: transactions::TransactionHost,
    topics: Arc<Topics>,
    offsets_retention: Option<Duration>,
    /// When the coordinators run next.
    pub coordinates_at: Option<Time>,
    pub is_round_due: bool,
    /// The start and end of each slow disk operation.
    waits: Vec<(Time, Time)>,
    slow_disk: SlowDisk,
}

fn incarnation_id(incarnation: u64) -> [u8; 16] {
    let mut id = [1; 16];
    id[..8].copy_from_slice(&incarnation.to_le_bytes());
    id
}

/// Returns the process number in an incarnation id; `None` for a process on a cloned disk.
pub(super) fn process_number(id: [u8; 16]) -> Option<u64> {
    let number = u64::from_le_bytes(*id.first_chunk()?);
    (incarnation_id(number) == id).then_some(number)
}

impl Broker {
    /// Creates a stopped broker with an empty disk.
    pub fn new(id: BrokerId, seed: u64) -> Broker {
        let disk = SimDisk::new(seed);
        prepare_disk(&disk);
        Broker {
            id,
            disk,
            directory: seed,
            down_until: Time::ZERO,
            scrub_interval: SCRUB_SETTINGS.interval,
            repairs_holes: true,
            lingers: false,
            evictions: None,
            open_logs_max: 0,
            journal: None,
            incarnation: 0,
            running: None,
            left: BTreeMap::new(),
            closed: BTreeMap::new(),
            has_lost_data: false,
            has_crashed: false,
            stored: 0,
            stored_epoch: 0,
            unnoticed: BTreeMap::new(),
            offsets_retention: None,
        }
    }

    /// Replaces the disk of a stopped broker with an empty one.
    pub fn replace_disk(&mut self, seed: u64) {
        assert!(self.running.is_none(), "a disk is replaced while nothing runs");
        *self = Broker { incarnation: self.incarnation, has_lost_data: true, ..Broker::new(self.id, seed) };
    }

    /// Takes a snapshot of the disk.
    pub fn snapshot_disk(&self, seed: u64) -> DiskSnapshot {
        let (stored, stored_epoch) = match &self.running {
            Some(running) => (running.applied, running.stored_epoch),
            None => (self.stored, self.stored_epoch),
        };
        let end = |held: &TopicPartition, running: &RunningBroker| Some((*held, running.log_ends(*held)?));
        let ends =
            |running: &RunningBroker| running.held.keys().filter_map(|held| end(held, running)).collect_map();
        DiskSnapshot {
            disk: self.disk.fork(seed),
            stored,
            ends: self.running.as_ref().map(ends),
            stored_epoch,
        }
    }

    /// Rolls the disk of a stopped broker back to a snapshot.
    pub fn restore_disk(&mut self, copy: DiskSnapshot) {
        assert!(self.running.is_none(), "a disk is put back while nothing runs");
        (self.disk, self.stored, self.stored_epoch) = (copy.disk, copy.stored, copy.stored_epoch);
        self.has_lost_data = true;
        self.left.clear();
        self.closed.clear();
    }

    /// Opens the journal for the next process.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open_journal(&mut self, capacity: u64) -> std::io::Result<()> {
        let options = JournalOptions::new(Arc::new(self.disk.clone()), Path::new(DATA_DIR), capacity);
        self.journal = Some(Journal::open(options)?);
        Ok(())
    }

    /// Starts a process. `restore` loads the stored metadata.
    pub fn start(&mut self, now: Now, restore: impl FnOnce(&mut RunningBroker), effects: &mut Vec<Effect>) {
        let store = Store { disk: Arc::new(self.disk.clone()), dir: PathBuf::from(TOPICS_DIR) };
        let limits = Limits {
            replica_lag: REPLICA_LAG,
            open_logs_max: self.open_logs_max,
            // Small, so that key indexes write and merge files.
            key_index_run_entries: 16,
            // Half of the brokers leave most appends to their syncs, as real ones do with large appends.
            direct_bytes_min: if self.directory.is_multiple_of(2) { 200 } else { u64::MAX },
            producer_hold: Duration::from_millis(500),
            linger_max: Duration::from_millis(if self.lingers { 50 } else { 0 }),
            idle_checkpoint_pause: Duration::from_millis(if self.lingers { 50 } else { 0 }),
            // Two of three brokers merge even the smallest segments.
            merging: match self.directory % 3 {
                0 => MergeSettings::default(),
                growth => MergeSettings { segments_min: 0, segment_bytes_max: 1 << 20, growth, precision: 2 },
            },
        };
        let metrics = ShardMetrics::none();
        let mut shard = Shard::new(now, self.id, store, RETENTION_INTERVAL, limits, metrics);
        shard.scrub(now, ScrubOptions { interval: self.scrub_interval, ..SCRUB_SETTINGS });
        if let Some(journal) = &self.journal {
            shard.use_journal(journal.clone());
        }
        let mut running = RunningBroker {
            id: self.id,
            disk: self.disk.clone(),
            directory: self.directory,
            incarnation: self.incarnation,
            shard,
            metadata: Proposals::new(),
            applied: 0,
            held: BTreeMap::new(),
            registration: None,
            replaces: self.stored_epoch,
            stored_epoch: self.stored_epoch,
            in_flight: BTreeSet::new(),
            ups: BTreeMap::new(),
            downs: BTreeMap::new(),
            evictions: self.evictions.take(),
            producing: BTreeMap::new(),
            events: Vec::new(),
            suspects: BTreeMap::new(),
            report_again: BTreeSet::new(),
            closed: std::mem::take(&mut self.closed),
            reported: BTreeSet::new(),
            accepted: Vec::new(),
            removals: Vec::new(),
            removed: BTreeSet::new(),
            logs_reported: BTreeSet::new(),
            producer_ids: Vec::new(),
            repairs_holes: self.repairs_holes,
            wants_drain: false,
            wall: WallClock::new(ClockStatus::Pending),
            closing: None,
            memory: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            is_paused: false,
            tick_at: None,
            coordinators: BTreeMap::new(),
            transactions: Default::default(),
            topics: Arc::default(),
            offsets_retention: self.offsets_retention,
            coordinates_at: None,
            is_round_due: false,
            waits: Vec::new(),
            slow_disk: SlowDisk::default(),
        };
        restore(&mut running);
        running.apply_metadata(effects);
        self.running = Some(running);
    }

    /// Drops the process, and records what its disk holds.
    pub fn on_process_exit(&mut self) {
        if let Some(running) = self.running.take() {
            (self.stored, self.stored_epoch) = (running.applied, running.stored_epoch);
            // Suspect logs are reported at registration, so only a registered process counts.
            let is_known = running.registration.is_some();
            let trusted = running.held.keys().filter(|id| is_known && !running.is_suspect(**id));
            self.left = trusted.filter_map(|id| Some((*id, running.shard.ends(*id)?))).collect_map();
            self.incarnation += 1;
        }
    }
}

fn prepare_disk(disk: &SimDisk) {
    disk.create_dir_all(Path::new(TOPICS_DIR)).expect("an empty disk has room");
    disk.sync_dir(Path::new(DATA_DIR)).expect("it syncs");
    disk.sync_dir(Path::new("/")).expect("it syncs");
}

impl RunningBroker {
    /// The broker's view of the metadata.
    pub fn image(&self) -> &Arc<Image> {
        self.metadata.image()
    }

    /// The written and synced ends of a log.
    pub fn log_ends(&self, id: TopicPartition) -> Option<Progress> {
        self.shard.ends(id)
    }

    /// A partition whose log is open.
    pub fn partition(&self, id: TopicPartition) -> Option<PartitionHandle> {
        let held = self.held.get(&id)?;
        held.shared.is_open().then(|| held.handle.clone())
    }

    /// The partitions whose logs are open, with their settings.
    pub fn partitions(&self) -> impl Iterator<Item = (&PartitionHandle, &TopicConfig)> {
        self.held.values().filter(|held| held.shared.is_open()).map(|held| (&held.handle, &*held.config))
    }

    /// The `Debug` output of the shard with its follower streams.
    pub fn debug_dump(&self) -> String {
        format!("{:?}", (&self.shard, &self.downs))
    }

    /// The number of streams to leaders.
    pub fn leader_link_count(&self) -> usize {
        self.ups.len()
    }

    /// Whether a removal of files has failed and awaits a retry.
    pub fn has_failed_removal(&self) -> bool {
        self.removals.iter().any(|removal| removal.done.is_empty())
    }

    /// Whether a log is offline until a restart. A full disk does not count.
    pub fn has_offline_log(&self) -> bool {
        let is_failed = |held: &Replica| matches!(*held.shared.state(), PartitionState::Failed { .. });
        self.shard.write_blocker().is_none() && self.held.values().any(is_failed)
    }

    /// Whether it has a replica of a partition that is not being removed.
    pub fn has_replica(&self, id: TopicPartition) -> bool {
        self.held.contains_key(&id)
    }

    /// Returns whether the broker's replica of a partition may lack committed records.
    pub fn is_suspect(&self, id: TopicPartition) -> bool {
        self.held.get(&id).is_some_and(|held| held.shared.is_suspect())
    }

    /// The shard's next deadline.
    pub fn deadline(&self) -> Option<Time> {
        self.shard.deadline()
    }

    /// Records a disk operation that lasts from `now` to `until`.
    pub fn record_disk_wait(&mut self, now: Time, until: Time) {
        if until.since(now) > REPLICA_LAG {
            self.waits.push((now, until));
        }
    }

    /// Whether the disk has space for appends.
    pub fn has_disk_space(&self) -> bool {
        self.shard.write_blocker().is_none()
    }

    /// Whether the broker reports a slow or full disk.
    pub fn cannot_write(&mut self, now: Time) -> bool {
        self.waits.retain(|(_, until)| *until > now);
        let longest = self.waits.iter().map(|(since, _)| now.since(*since)).max().unwrap_or_default();
        self.slow_disk.look(now, longest, REPLICA_LAG) || !self.has_disk_space()
    }

    /// The heartbeat's broker epoch, applied metadata index and shutdown flag.
    pub fn heartbeat(&self) -> Option<(u64, Index, bool)> {
        self.registration.map(|epoch| (epoch, self.applied, self.wants_drain))
    }

    /// Applies entries of the metadata log.
    pub fn apply_entries(&mut self, entries: &[quorum::Entry<Entry>]) {
        // Applying entries uses no randomness.
        let mut random = SplitMix64::new(0);
        let mut actions = Vec::new();
        for entry in entries {
            let input = entry.to_input();
            self.metadata.handle(input, &mut random, &mut actions).expect("a committed entry fits");
        }
        self.applied += entries.len();
    }

    /// Installs a metadata snapshot.
    pub fn install_snapshot(&mut self, snapshot: Input, applied: Index) {
        let mut random = SplitMix64::new(0);
        self.metadata.handle(snapshot, &mut random, &mut Vec::new()).expect("a snapshot fits");
        self.applied = applied;
    }

    /// Drops a registration that another process has replaced, to register again.
    pub fn lose_registration(&mut self, effects: &mut Vec<Effect>) {
        self.registration = None;
        self.apply_metadata(effects);
    }

    /// Opens, configures and removes replicas according to the metadata.
    pub fn apply_metadata(&mut self, effects: &mut Vec<Effect>) {
        let image = Arc::clone(self.image());
        self.topics = Arc::new(Topics::from_image(&image));
        let mut is_replicated = BTreeSet::new();
        for topic in image.replicated_topics() {
            for partition in &topic.partitions {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                let is_leaving =
                    self.removals.iter().any(|removal| removal.what == RemovalTarget::Replica(id));
                if is_leaving || !partition.replicas.contains(&self.id) {
                    continue;
                }
                is_replicated.insert(id);
                let assignment = self.assignment(&image, id.topic, partition);
                let config = local_config(self.id, topic);
                match self.held.get_mut(&id) {
                    Some(held) => configure_replica(held, id, assignment, config, &mut self.events),
                    None => {
                        let is_held = topic.expects_log_on_disk(partition.index, self.id);
                        // The simulator never uses this queue.
                        let (queue, _) = mpsc::channel(1);
                        let configured = Arc::new(assignment.clone());
                        let shared = Arc::new(SharedPartition::new(
                            id,
                            is_held,
                            queue,
                            configured,
                            Arc::clone(&config),
                        ));
                        let handle = PartitionHandle::of(Arc::clone(&shared));
                        self.held.insert(
                            id,
                            Replica {
                                shared: Arc::clone(&shared),
                                handle,
                                configured: assignment,
                                config,
                                seen: None,
                            },
                        );
                        self.events.push(Event::Open(shared));
                    }
                }
            }
        }
        self.events.extend(
            self.ups.keys().copied().filter(|id| image.is_broker_removed(*id)).map(Event::BrokerRemoved),
        );
        self.close_unassigned(&image, &is_replicated);
        self.report_logs(&image, effects);
        self.confirm_isr_changes(&image);
        effects.push(Effect::Round);
    }

    /// Closes the replicas that were deleted or reassigned.
    fn close_unassigned(&mut self, image: &Image, is_replicated: &BTreeSet<TopicPartition>) {
        let broker = self.id;
        for topic in image.deleted_topics().filter(|topic| topic.unconfirmed.contains(&broker)) {
            let what = RemovalTarget::Topic(topic.id);
            let is_known = self.removed.contains(&topic.id) || self.removals.iter().any(|r| r.what == what);
            if !is_known {
                let ids = (0..topic.partitions)
                    .map(|index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
                self.schedule_removal(what, ids.collect());
            }
        }
        let elsewhere: Vec<_> = self.held.keys().copied().filter(|id| !is_replicated.contains(id)).collect();
        for id in elsewhere {
            let Some(partition) = image.partition(id) else { continue };
            let assignment = self.assignment(image, id.topic, partition);
            if may_remove_replica(self.id, image, self.registration, id) {
                self.schedule_removal(RemovalTarget::Replica(id), vec![id]);
            } else if let Some(held) = self.held.get_mut(&id) {
                let config = Arc::clone(&held.config);
                configure_replica(held, id, assignment, config, &mut self.events);
            }
        }
    }

    fn schedule_removal(&mut self, what: RemovalTarget, ids: Vec<TopicPartition>) {
        let mut removal = PendingLogRemoval { what, done: Vec::new() };
        for partition in ids {
            self.held.remove(&partition);
            self.closed.remove(&partition);
            let (done, is_done) = oneshot::channel();
            removal.done.push(is_done);
            self.events.push(Event::Remove { partition, done });
        }
        self.removals.push(removal);
    }

    /// Removes the files of closed logs, and confirms topic deletions.
    fn finish_removals(&mut self, effects: &mut Vec<Effect>) {
        let mut removals = std::mem::take(&mut self.removals);
        removals.retain_mut(|removal| {
            removal.done.retain_mut(|done| done.try_recv().is_err());
            if !removal.done.is_empty() {
                return true;
            }
            let dir = |id: TopicPartition| {
                Path::new(TOPICS_DIR).join(id.topic.to_string()).join(id.partition.to_string())
            };
            let removed = match removal.what {
                RemovalTarget::Replica(id) => remove_log(&self.disk, &dir(id)),
                RemovalTarget::Topic(topic) => {
                    remove_topic(&Store { disk: Arc::new(self.disk.clone()), dir: TOPICS_DIR.into() }, topic)
                }
            };
            match (removed, removal.what) {
                (Ok(()), RemovalTarget::Topic(topic)) => drop(self.removed.insert(topic)),
                (Ok(()), RemovalTarget::Replica(_)) => {}
                // Retry later.
                (Err(_), _) => return true,
            }
            false
        });
        self.removals = removals;
        let broker = self.id;
        let topics = self.image().deleted_topics().filter(|topic| topic.unconfirmed.contains(&broker));
        let removed: Vec<_> = topics.map(|topic| topic.id).filter(|id| self.removed.contains(id)).collect();
        for id in removed {
            let request = Request::ConfirmTopicDeletion { id, broker };
            self.call_controller(CallPurpose::Confirm(id), request, effects);
        }
    }

    /// Reports to the controller which logs are on disk.
    fn report_logs(&mut self, image: &Image, effects: &mut Vec<Effect>) {
        let broker = self.id;
        for topic in image.replicated_topics().filter(|topic| !topic.has_all_logs(broker)) {
            let own = topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
            let ids: Vec<_> =
                own.map(|partition| TopicPartition { topic: topic.id, partition: partition.index }).collect();
            let count = topic.partitions.len();
            let is_open = !ids.is_empty() && ids.iter().all(|id| self.partition(*id).is_some());
            if is_open && !self.logs_reported.contains(&(topic.id, count)) {
                let (partitions, missing) = (count as u32, Default::default());
                let request = Request::HoldTopic { id: topic.id, broker, partitions, missing };
                self.call_controller(CallPurpose::Hold(topic.id, count), request, effects);
            }
        }
    }

    pub fn call_controller(&mut self, purpose: CallPurpose, request: Request, effects: &mut Vec<Effect>) {
        if self.in_flight.insert(purpose.clone()) {
            effects.push(Effect::Call(purpose, request));
        }
    }

    /// Registers once no log is still opening, and repeats unconfirmed reports.
    pub fn register_and_report(&mut self, effects: &mut Vec<Effect>) {
        let is_opening = |held: &Replica| *held.shared.state() == PartitionState::Opening;
        if self.registration.is_none() && !self.held.values().any(is_opening) {
            let suspects = self.held.iter().filter(|(_, held)| held.shared.is_suspect());
            let request = RegisterBroker {
                cluster_id: "c".to_owned(),
                broker: self.id,
                incarnation: incarnation_id(self.incarnation),
                directory: incarnation_id(self.directory),
                suspects: suspects.map(|(id, _)| *id).collect(),
                remembered_epoch: Some(self.stored_epoch),
                replaces: Some(self.replaces),
                level: Level::CURRENT,
                ..RegisterBroker::default()
            };
            self.call_controller(CallPurpose::Register, Request::RegisterBroker(request), effects);
        }
        let image = Arc::clone(self.image());
        for (partition, found_in) in std::mem::take(&mut self.suspects) {
            let is_counted = image.partition(partition).is_some_and(|known| known.relies_on_replica(self.id));
            let Some(epoch) = image.broker(self.id).map(|known| known.epoch).filter(|_| is_counted) else {
                continue;
            };
            self.suspects.insert(partition, found_in);
            let request = Request::ReportSuspect {
                broker: self.id,
                epoch,
                partition,
                leader_epoch: None,
                found_in: Some(found_in),
            };
            self.call_controller(CallPurpose::ReportSuspect(partition), request, effects);
        }
        self.report_logs(&image, effects);
        self.finish_removals(effects);
    }

    /// Handles the controller's response, or a timeout.
    pub fn on_response(&mut self, purpose: CallPurpose, answer: CallResult, effects: &mut Vec<Effect>) {
        self.in_flight.remove(&purpose);
        match (purpose, answer) {
            (CallPurpose::Register, CallResult::Applied(Response::BrokerRegistered { epoch })) => {
                (self.stored_epoch, self.replaces) = (epoch, epoch);
                self.registration = Some(epoch);
                self.apply_metadata(effects);
            }
            (CallPurpose::Register, CallResult::OtherRegistration(epoch)) => {
                self.replaces = epoch;
                self.register_and_report(effects);
            }
            (CallPurpose::Propose(partition, leader_epoch, number), answer) => {
                let outcome = match answer {
                    CallResult::Applied(Response::Partition { state, .. }) => {
                        let partition_epoch = state.partition_epoch;
                        self.accepted.push(AcceptedIsr { partition, leader_epoch, number, partition_epoch });
                        return self.apply_metadata(effects);
                    }
                    CallResult::Applied(_) | CallResult::Unknown => Outcome::Unknown,
                    CallResult::Refused | CallResult::OtherRegistration(_) => Outcome::Refused,
                };
                self.events.push(Event::ProposalAnswered { partition, leader_epoch, number, outcome });
                effects.push(Effect::Round);
            }
            (CallPurpose::ReportSuspect(partition), CallResult::Applied(_) | CallResult::Refused) => {
                let is_wanted_again = self.report_again.remove(&partition);
                self.suspects.retain(|other, _| *other != partition || is_wanted_again);
            }
            (CallPurpose::Hold(topic, count), CallResult::Applied(_)) => {
                self.logs_reported.insert((topic, count));
            }
            (CallPurpose::ProducerIds, CallResult::Applied(Response::ProducerIds { first, count })) => {
                // Blocks are large and runs are short: use only the first and last id.
                self.producer_ids = vec![ProducerId(first + count - 1), ProducerId(first)];
            }
            _ => {}
        }
    }

    /// Returns an unused producer id, or requests a new block.
    pub fn producer_id(&mut self, effects: &mut Vec<Effect>) -> Option<ProducerId> {
        let next = self.producer_ids.pop();
        let broker = self.id;
        if next.is_none()
            && let Some(epoch) = self.image().broker(broker).map(|known| known.epoch)
        {
            self.call_controller(
                CallPurpose::ProducerIds,
                Request::AllocateProducerIds { broker, epoch },
                effects,
            );
        }
        next
    }

    /// Passes accepted ISR changes to the shard once the metadata shows them.
    fn confirm_isr_changes(&mut self, image: &Image) {
        let broker = self.id;
        let (known, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.accepted).into_iter().partition(|accepted| {
                let known = image.partition(accepted.partition);
                known.is_none_or(|known| known.partition_epoch >= accepted.partition_epoch)
            });
        self.accepted = waiting;
        for AcceptedIsr { partition, leader_epoch, number, .. } in known {
            let outcome = match image.partition(partition) {
                Some(known) => Outcome::Accepted(Assignment::of(image, known, broker, None).membership),
                None => Outcome::Unknown,
            };
            self.events.push(Event::ProposalAnswered { partition, leader_epoch, number, outcome });
        }
    }

    /// Starts a clean shutdown, after the leaderships have moved.
    pub fn start_shutdown(&mut self, effects: &mut Vec<Effect>) {
        if self.closing.is_none() {
            let (done, closed) = oneshot::channel();
            self.closing = Some(closed);
            self.events.push(Event::Close { done });
            effects.push(Effect::Round);
        }
    }

    /// Applies all pending events, like one iteration of a shard's thread.
    pub fn run_shard_round(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut tasks = Vec::new();
        for event in std::mem::take(&mut self.events) {
            if let Event::Progress { link, entries } = &event {
                self.reported.extend(entries.iter().map(|entry| (entry.partition, link.follower())));
            }
            self.shard.apply(now, event, &mut tasks);
        }
        self.shard.write(now, &mut tasks);
        for outgoing in self.shard.take_outgoing() {
            self.execute(outgoing, effects);
        }
        self.shard.send_replies(&mut tasks);
        effects.extend(tasks.into_iter().map(|(id, task)| Effect::Run(id, task)));
        effects.extend(self.shard.take_scrub(now).map(Effect::Scrub));
        self.flush_streams(effects);
        self.report_appends(effects);
        self.finish_removals(effects);
        if self.has_coordinator_input() {
            effects.push(Effect::Coordinate);
        }
        if let Some(closing) = &mut self.closing
            && closing.try_recv().is_ok()
        {
            effects.push(Effect::Stopped);
        }
    }

    fn execute(&mut self, outgoing: Outgoing, effects: &mut Vec<Effect>) {
        match outgoing {
            Outgoing::Connect(uplink) => {
                let leader = uplink.leader();
                let up = StreamToLeader { uplink, stream: None, is_dialing: false, asked: BTreeMap::new() };
                self.ups.insert(leader, up);
            }
            Outgoing::Disconnect(leader) => {
                let stream = self.ups.remove(&leader).and_then(|up| up.stream);
                effects.extend(stream.map(|stream| Effect::Disconnect(stream, StreamEnd::Opener)));
            }
            Outgoing::Refill(request) => effects.push(Effect::Refill(request)),
            Outgoing::FetchFrames { partition, source, offsets } => {
                effects.push(Effect::FetchFrames(source, partition, offsets))
            }
            Outgoing::Propose { partition, proposal } => {
                let purpose = CallPurpose::Propose(partition, proposal.leader_epoch, proposal.number);
                let request = ChangeInSync {
                    partition,
                    leader: self.id,
                    leader_epoch: proposal.leader_epoch,
                    partition_epoch: proposal.partition_epoch,
                    in_sync: proposal.in_sync,
                    handover: proposal.handover,
                };
                self.call_controller(purpose, Request::ChangeInSync(request), effects);
            }
            Outgoing::ReportSuspect { partition, found_in } => {
                effects.push(Effect::ReportsItself(partition));
                if self.in_flight.contains(&CallPurpose::ReportSuspect(partition)) {
                    self.report_again.insert(partition);
                }
                self.suspects.insert(partition, found_in);
            }
            // The simulated metadata have no events.
            Outgoing::ReportDrop { partition, leader_epoch } => {
                self.events.push(Event::DropReported { partition, leader_epoch })
            }
            Outgoing::ReportSuspectLeader { partition, leader, leader_epoch } => {
                let Some(epoch) = self.image().broker(leader).map(|known| known.epoch) else { return };
                let leader_epoch = Some(leader_epoch);
                let request =
                    Request::ReportSuspect { broker: leader, epoch, partition, leader_epoch, found_in: None };
                self.call_controller(CallPurpose::ReportSuspectLeader(partition), request, effects);
            }
        }
    }
}
