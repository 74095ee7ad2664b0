//! One broker of the simulated cluster: a real shard over a simulated disk, with everything around it that is otherwise
//! threads, streams and tasks.
//!
//! It is told what happens and says what it wants; the world decides when and whether that comes about.

mod coordinating;
mod streams;
mod watching;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_broker::simulation::{
    Assignment, Closed, Downlink, Event, Feed, Limits, Now, Outcome, Outgoing, PartitionHandle,
    PartitionState, ProduceReply, Requests, ScrubOptions, ScrubStep, Shard, ShardMetrics, SharedPartition,
    SlowDisk, Store, Task, Uplink, may_remove_replica, remove_topic,
};
use quire_engine::controller::clocks::ClockVerdict;
use quire_engine::controller::proposals::{Entry, Input, Proposals};
use quire_engine::controller::{ChangeInSync, Image, Level, RegisterBroker, Request, Response};
use quire_engine::coordination::RequestId;
use quire_engine::group::Topics;
use quire_engine::replication::Progress;
use quire_engine::wall_clock::WallClock;
use quire_engine::{SplitMix64, Time};
use quire_protocol::frame::FrameSeed;
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::stream::{Ack, Opened, ProduceHeader};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicPartition, limits,
};
use quire_storage::disk::{Disk, SimDisk};
use quire_storage::{MergeSettings, remove_log};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::desk::{Desk, GroupAnswer};
use super::network::{End, StreamId};
use super::quorum::{self, Index};

use watching::Seen;

/// How long a follower may lack what its leader has.
const REPLICA_LAG: Duration = Duration::from_millis(800);
/// How often a shard looks at what is to be retained.
const RETENTION_INTERVAL: Duration = Duration::from_millis(700);
/// Every log is read again for damage this often, at no more than so many bytes a second.
const SCRUB: ScrubOptions = ScrubOptions { bytes_per_second: 1 << 26, interval: Duration::from_millis(1500) };
/// Where a broker's logs are.
pub const TOPICS: &str = "/data/topics";

/// What travels on a stream.
#[derive(Debug, Clone, PartialEq)]
pub enum Wire {
    /// Follower to leader.
    ToLeader(FollowerMessage),
    /// Leader to follower, with the frames of the message.
    ToFollower(LeaderMessage, Bytes),
    /// Client to leader: what the stream is to be.
    OpenProduce(ProduceHeader),
    /// Client to leader.
    Batch(Bytes),
    /// Client to leader: no more batches.
    Finish,
    /// Leader to client.
    Opened(Opened),
    /// Leader to client.
    Acked(Ack),
    /// Leader to client: the stream is over.
    Failed(ErrorCode),
}

/// What a broker wants done.
#[derive(Debug)]
pub enum Effect {
    /// Open a stream to a leader.
    Connect(BrokerId),
    /// Let go of a stream.
    Disconnect(StreamId, End),
    /// Send to the other end of a stream.
    Send(StreamId, End, Wire),
    /// Have a task done that waits for the disk.
    Run(TopicPartition, Task),
    /// Have a piece of a log read again.
    Scrub(ScrubStep),
    /// Ask the controller.
    Call(Purpose, Request),
    /// A leader answers that its log differs from this one.
    Diverges(TopicPartition),
    /// Its shard wants a replica reported as suspect.
    ReportsItself(TopicPartition),
    /// Events wait to be applied.
    Round,
    /// Something happened that coordinators are to be told.
    Coordinate,
    /// A coordinator answers.
    GroupAnswered(RequestId, GroupAnswer),
    /// A coordinator decides from here on.
    Coordinates(TopicPartition, LeaderEpoch),
    /// One begins with something else than what its log says.
    GroupsDiffer(TopicPartition),
    /// A member is taken for gone.
    MemberRemoved,
    /// It has stopped in order.
    Stopped,
}

/// What a request to the controller is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// The registration.
    Register,
    /// Other in-sync replicas, for a leadership.
    Propose(TopicPartition, LeaderEpoch, u64),
    /// Its replica can not be trusted.
    Distrust(TopicPartition),
    /// The leader that it follows lacks what was committed.
    ReportSuspectLeader(TopicPartition),
    /// A topic's logs are on disk, of so many partitions.
    Hold(TopicId, usize),
    /// A deleted topic's logs are removed.
    Confirm(TopicId),
    /// It gives ids to producers.
    ProducerIds,
}

/// What came of asking.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The change is made.
    Made(Response),
    /// It never will be.
    Refused,
    /// A registration must replace this one.
    OtherRegistration(u64),
    /// It may have been, or may be yet.
    Unknown,
}

/// A broker, running or not.
#[derive(Debug)]
pub struct Broker {
    pub id: BrokerId,
    pub disk: SimDisk,
    /// Drawn when its disk was new.
    pub directory: u64,
    /// It does not start before.
    pub down_until: Time,
    /// How often it reads every log again.
    pub scrub_interval: Duration,
    /// Counts its starts.
    pub incarnation: u64,
    pub running: Option<Running>,
    /// How far its logs were when it stopped, as far as that is certain to be there.
    pub left: BTreeMap<TopicPartition, Progress>,
    /// After an orderly stop: up to where its logs were committed and synced.
    pub closed: BTreeMap<TopicPartition, Offset>,
    /// Whether its disk was replaced or put back, or a write or sync of it failed.
    has_lost_data: bool,
    /// Whether a process of it ever ended without closing its logs.
    pub has_crashed: bool,
    /// Up to where its disk has the metadata log.
    pub stored: Index,
    /// The last registration that its disk keeps.
    pub remembered: u64,
    /// Partitions whose log lacks committed records since its disk was put back, which only their other replicas can notice.
    pub unnoticed: BTreeMap<TopicPartition, Evidence>,
    /// See [`quire_engine::group::GroupSettings`].
    pub offsets_retention: Option<Duration>,
}

/// What shows that a log was put back.
#[derive(Debug)]
pub struct Evidence {
    /// The other replicas, as long as their logs are intact.
    pub replicas: Vec<BrokerId>,
    /// Each of their disks says that the partition is committed this far.
    pub committed: Offset,
}

/// A broker's disk as it was at some time.
#[derive(Debug)]
pub struct Copy {
    disk: SimDisk,
    stored: Index,
    /// Where the logs ended; `None` if the broker did not run.
    pub ends: Option<BTreeMap<TopicPartition, Progress>>,
    /// The last registration that it keeps.
    pub remembered: u64,
}

/// A partition that is replicated here.
#[derive(Debug)]
struct Held {
    shared: Arc<SharedPartition>,
    handle: PartitionHandle,
    told: Assignment,
    config: Arc<TopicConfig>,
    /// The replica when it was last checked.
    seen: Option<Seen>,
}

/// The follower's end of a replicate stream.
#[derive(Debug)]
struct Upstream {
    uplink: Arc<Uplink>,
    stream: Option<StreamId>,
    is_dialing: bool,
    asked: BTreeMap<u32, FrameSeed>,
}

/// The leader's end of one.
#[derive(Debug)]
struct Downstream {
    link: Arc<Downlink>,
    requests: Requests,
    feed: Feed,
}

/// The broker's end of a produce stream.
#[derive(Debug)]
struct Producing {
    handle: PartitionHandle,
    header: ProduceHeader,
    reply: Option<mpsc::Sender<ProduceReply>>,
    replies: mpsc::Receiver<ProduceReply>,
}

/// Files that are to go.
#[derive(Debug)]
struct Removal {
    what: Removed,
    done: Vec<oneshot::Receiver<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removed {
    Topic(TopicId),
    Replica(TopicPartition),
}

/// What was taken by the controller, and does not show in the metadata yet.
#[derive(Debug)]
struct Taken {
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
    number: u64,
    partition_epoch: u32,
}

/// A process.
#[derive(Debug)]
pub struct Running {
    id: BrokerId,
    disk: SimDisk,
    directory: u64,
    incarnation: u64,
    shard: Shard,
    metadata: Proposals,
    pub applied: Index,
    held: BTreeMap<TopicPartition, Held>,
    /// The registration that it lives in.
    pub registration: Option<u64>,
    /// The registration that its next one replaces.
    replaces: u64,
    remembered: u64,
    pub is_asking: BTreeSet<Purpose>,
    ups: BTreeMap<BrokerId, Upstream>,
    downs: BTreeMap<StreamId, Downstream>,
    producing: BTreeMap<StreamId, Producing>,
    pub events: Vec<Event>,
    distrusted: BTreeSet<TopicPartition>,
    /// Those of them that were wanted again while their report was under way.
    distrusted_again: BTreeSet<TopicPartition>,
    /// [`Broker::closed`], of the logs that this process has not opened yet.
    pub closed: BTreeMap<TopicPartition, Offset>,
    /// Followers whose progress has reached its shard.
    pub reported: BTreeSet<(TopicPartition, BrokerId)>,
    taken: Vec<Taken>,
    removals: Vec<Removal>,
    removed: BTreeSet<TopicId>,
    held_kept: BTreeSet<(TopicId, usize)>,
    /// What it still gives of the block in use.
    producer_ids: Vec<ProducerId>,
    pub wants_drain: bool,
    /// What it knows of its wall clock.
    pub wall: WallClock,
    closing: Option<oneshot::Receiver<Closed>>,
    memory: Arc<Semaphore>,
    pub is_paused: bool,
    pub tick_at: Option<Time>,
    /// The coordinators beside the replicas of the internal topic.
    desks: BTreeMap<TopicPartition, Desk>,
    topics: Arc<Topics>,
    offsets_retention: Option<Duration>,
    /// When they take in what happened.
    pub coordinates_at: Option<Time>,
    pub is_round_due: bool,
    /// Since when, and until when, it waits for a disk that does not answer in time.
    waits: Vec<(Time, Time)>,
    slow_disk: SlowDisk,
}

fn incarnation_id(incarnation: u64) -> [u8; 16] {
    let mut id = [1; 16];
    id[..8].copy_from_slice(&incarnation.to_le_bytes());
    id
}

/// The number of a broker's own process with this incarnation; `None` for one that runs on a copy of its disk.
pub(super) fn process_number(id: [u8; 16]) -> Option<u64> {
    let number = u64::from_le_bytes(*id.first_chunk()?);
    (incarnation_id(number) == id).then_some(number)
}

impl Broker {
    /// A broker with an empty disk, that was never started.
    pub fn new(id: BrokerId, seed: u64) -> Broker {
        let disk = SimDisk::new(seed);
        prepare(&disk);
        Broker {
            id,
            disk,
            directory: seed,
            down_until: Time::ZERO,
            scrub_interval: SCRUB.interval,
            incarnation: 0,
            running: None,
            left: BTreeMap::new(),
            closed: BTreeMap::new(),
            has_lost_data: false,
            has_crashed: false,
            stored: 0,
            remembered: 0,
            unnoticed: BTreeMap::new(),
            offsets_retention: None,
        }
    }

    /// Its disk is replaced by an empty one, while it is stopped.
    pub fn replace_disk(&mut self, seed: u64) {
        assert!(self.running.is_none(), "a disk is replaced while nothing runs");
        *self = Broker { incarnation: self.incarnation, has_lost_data: true, ..Broker::new(self.id, seed) };
    }

    /// What is on its disk now, as a snapshot of the machine has it.
    pub fn copy(&self, seed: u64) -> Copy {
        let (stored, remembered) = match &self.running {
            Some(running) => (running.applied, running.remembered),
            None => (self.stored, self.remembered),
        };
        let end = |held: &TopicPartition, running: &Running| Some((*held, running.ends(*held)?));
        let ends = |running: &Running| running.held.keys().filter_map(|held| end(held, running)).collect();
        Copy { disk: self.disk.fork(seed), stored, ends: self.running.as_ref().map(ends), remembered }
    }

    /// Its disk is put back to what it was, while it is stopped.
    pub fn put_back(&mut self, copy: Copy) {
        assert!(self.running.is_none(), "a disk is put back while nothing runs");
        (self.disk, self.stored, self.remembered) = (copy.disk, copy.stored, copy.remembered);
        self.has_lost_data = true;
        self.left.clear();
        self.closed.clear();
    }

    /// Starts, with the metadata that its disk has.
    pub fn start(&mut self, now: Now, restore: impl FnOnce(&mut Running), effects: &mut Vec<Effect>) {
        let store = Store { disk: Arc::new(self.disk.clone()), dir: PathBuf::from(TOPICS) };
        let limits = Limits {
            replica_lag: REPLICA_LAG,
            fetch_bytes: limits::REPLICA_MEMORY_BYTES,
            // Two of three brokers merge even the smallest segments.
            merging: match self.directory % 3 {
                0 => MergeSettings::default(),
                growth => MergeSettings { segments_min: 0, segment_bytes_max: 1 << 20, growth, precision: 2 },
            },
        };
        let metrics = ShardMetrics::none();
        let mut shard = Shard::new(now, self.id, store, RETENTION_INTERVAL, limits, metrics);
        shard.scrub(now, ScrubOptions { interval: self.scrub_interval, ..SCRUB });
        let mut running = Running {
            id: self.id,
            disk: self.disk.clone(),
            directory: self.directory,
            incarnation: self.incarnation,
            shard,
            metadata: Proposals::new(),
            applied: 0,
            held: BTreeMap::new(),
            registration: None,
            replaces: self.remembered,
            remembered: self.remembered,
            is_asking: BTreeSet::new(),
            ups: BTreeMap::new(),
            downs: BTreeMap::new(),
            producing: BTreeMap::new(),
            events: Vec::new(),
            distrusted: BTreeSet::new(),
            distrusted_again: BTreeSet::new(),
            closed: std::mem::take(&mut self.closed),
            reported: BTreeSet::new(),
            taken: Vec::new(),
            removals: Vec::new(),
            removed: BTreeSet::new(),
            held_kept: BTreeSet::new(),
            producer_ids: Vec::new(),
            wants_drain: false,
            wall: WallClock::new(ClockVerdict::Pending),
            closing: None,
            memory: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            is_paused: false,
            tick_at: None,
            desks: BTreeMap::new(),
            topics: Arc::default(),
            offsets_retention: self.offsets_retention,
            coordinates_at: None,
            is_round_due: false,
            waits: Vec::new(),
            slow_disk: SlowDisk::default(),
        };
        restore(&mut running);
        running.follow_metadata(effects);
        self.running = Some(running);
    }

    /// The process is gone. Of its disk only what survives is left.
    pub fn stopped(&mut self) {
        if let Some(running) = self.running.take() {
            (self.stored, self.remembered) = (running.applied, running.remembered);
            // What a process has to say against its logs it says when it registers.
            let is_known = running.registration.is_some();
            let trusted = running.held.keys().filter(|id| is_known && !running.is_suspect(**id));
            self.left = trusted.filter_map(|id| Some((*id, running.shard.ends(*id)?))).collect();
            self.incarnation += 1;
        }
    }
}

fn prepare(disk: &SimDisk) {
    disk.create_dir_all(Path::new(TOPICS)).expect("an empty disk has room");
    disk.sync_dir(Path::new("/data")).expect("it syncs");
    disk.sync_dir(Path::new("/")).expect("it syncs");
}

impl Running {
    /// The metadata as it knows them.
    pub fn image(&self) -> &Arc<Image> {
        self.metadata.image()
    }

    /// How far a partition's log is.
    pub fn ends(&self, id: TopicPartition) -> Option<Progress> {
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

    /// The `Debug` output of its shard with the streams to followers, and of its coordinators.
    pub fn memory(&self) -> (String, String) {
        (format!("{:?}", (&self.shard, &self.downs)), format!("{:?}", self.desks))
    }

    /// Whether files are left that it has tried to remove.
    pub fn has_failed_removal(&self) -> bool {
        self.removals.iter().any(|removal| removal.done.is_empty())
    }

    /// Whether a log of its is left alone until a restart. One that failed for a lack of space is not.
    pub fn has_failed(&self) -> bool {
        let is_failed = |held: &Held| matches!(*held.shared.state(), PartitionState::Failed { .. });
        self.shard.write_blocker().is_none() && self.held.values().any(is_failed)
    }

    /// Whether it has a replica of a partition that is not being removed.
    pub fn holds(&self, id: TopicPartition) -> bool {
        self.held.contains_key(&id)
    }

    /// Whether what it has of a partition is held against it.
    pub fn is_suspect(&self, id: TopicPartition) -> bool {
        self.held.get(&id).is_some_and(|held| held.shared.is_suspect())
    }

    /// When it wants to be told that time has passed.
    pub fn deadline(&self) -> Option<Time> {
        self.shard.deadline()
    }

    /// The disk is asked for something now that it does by then.
    pub fn waits(&mut self, now: Time, until: Time) {
        if until.since(now) > REPLICA_LAG {
            self.waits.push((now, until));
        }
    }

    /// Whether every log has room for what comes.
    pub fn has_room(&self) -> bool {
        self.shard.write_blocker().is_none()
    }

    /// Whether it says that it cannot write records.
    pub fn cannot_write(&mut self, now: Time) -> bool {
        self.waits.retain(|(_, until)| *until > now);
        let longest = self.waits.iter().map(|(since, _)| now.since(*since)).max().unwrap_or_default();
        self.slow_disk.look(now, longest, REPLICA_LAG) || !self.has_room()
    }

    /// Its part of a heartbeat: the registration, how far it knows the metadata, whether it wants to stop.
    pub fn heartbeat(&self) -> Option<(u64, Index, bool)> {
        self.registration.map(|epoch| (epoch, self.applied, self.wants_drain))
    }

    /// More of the metadata log.
    pub fn learn(&mut self, entries: &[quorum::Entry<Entry>]) {
        // Nothing is decided here, so that nothing is drawn.
        let mut random = SplitMix64::new(0);
        let mut actions = Vec::new();
        for entry in entries {
            let input = entry.committed();
            self.metadata.handle(input, &mut random, &mut actions).expect("a committed entry fits");
        }
        self.applied += entries.len();
    }

    /// A snapshot of the metadata in place of entries.
    pub fn install(&mut self, snapshot: Input, applied: Index) {
        let mut random = SplitMix64::new(0);
        self.metadata.handle(snapshot, &mut random, &mut Vec::new()).expect("a snapshot fits");
        self.applied = applied;
    }

    /// The registration turned out to be another process's: it says again who it is.
    pub fn lose_registration(&mut self, effects: &mut Vec<Effect>) {
        self.registration = None;
        self.follow_metadata(effects);
    }

    /// Brings what the shard owns in line with the metadata.
    pub fn follow_metadata(&mut self, effects: &mut Vec<Effect>) {
        let image = Arc::clone(self.image());
        self.topics = Arc::new(Topics::from_image(&image));
        let mut is_replicated = BTreeSet::new();
        for topic in image.topics() {
            for partition in &topic.partitions {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                let is_leaving = self.removals.iter().any(|removal| removal.what == Removed::Replica(id));
                if is_leaving || !partition.replicas.contains(&self.id) {
                    continue;
                }
                is_replicated.insert(id);
                let assignment = Assignment::of(&image, partition, self.id, self.registration);
                let config = Arc::clone(&topic.config);
                match self.held.get_mut(&id) {
                    Some(held) => configure(held, id, assignment, config, &mut self.events),
                    None => {
                        let is_held = topic.is_held(partition.index, self.id);
                        // Nobody reads from that queue: nothing here goes that way.
                        let (queue, _) = mpsc::channel(1);
                        let told = Arc::new(assignment.clone());
                        let shared =
                            Arc::new(SharedPartition::new(id, is_held, queue, told, Arc::clone(&config)));
                        let handle = PartitionHandle::of(Arc::clone(&shared));
                        self.held.insert(
                            id,
                            Held {
                                shared: Arc::clone(&shared),
                                handle,
                                told: assignment,
                                config,
                                seen: None,
                            },
                        );
                        self.events.push(Event::Open(shared));
                    }
                }
            }
        }
        self.events
            .extend(self.ups.keys().copied().filter(|id| image.is_removed(*id)).map(Event::BrokerRemoved));
        self.let_go(&image, &is_replicated);
        self.keep_held(&image, effects);
        self.confirm_taken(&image);
        effects.push(Effect::Round);
    }

    /// Closes what was deleted, and what is held elsewhere now.
    fn let_go(&mut self, image: &Image, is_replicated: &BTreeSet<TopicPartition>) {
        let broker = self.id;
        for topic in image.deleted_topics().filter(|topic| topic.unconfirmed.contains(&broker)) {
            let what = Removed::Topic(topic.id);
            let is_known = self.removed.contains(&topic.id) || self.removals.iter().any(|r| r.what == what);
            if !is_known {
                let ids = (0..topic.partitions)
                    .map(|index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
                self.remove(what, ids.collect());
            }
        }
        let elsewhere: Vec<_> = self.held.keys().copied().filter(|id| !is_replicated.contains(id)).collect();
        for id in elsewhere {
            let Some(partition) = image.partition(id) else { continue };
            if may_remove_replica(self.id, image, self.registration, id) {
                self.remove(Removed::Replica(id), vec![id]);
            } else if let Some(held) = self.held.get_mut(&id) {
                let assignment = Assignment::of(image, partition, self.id, self.registration);
                let config = Arc::clone(&held.config);
                configure(held, id, assignment, config, &mut self.events);
            }
        }
    }

    fn remove(&mut self, what: Removed, ids: Vec<TopicPartition>) {
        let mut removal = Removal { what, done: Vec::new() };
        for partition in ids {
            self.held.remove(&partition);
            self.closed.remove(&partition);
            let (done, is_done) = oneshot::channel();
            removal.done.push(is_done);
            self.events.push(Event::Remove { partition, done });
        }
        self.removals.push(removal);
    }

    /// Removes the files that no shard uses any more, and says so.
    fn finish_removals(&mut self, effects: &mut Vec<Effect>) {
        let mut removals = std::mem::take(&mut self.removals);
        removals.retain_mut(|removal| {
            removal.done.retain_mut(|done| done.try_recv().is_err());
            if !removal.done.is_empty() {
                return true;
            }
            let dir = |id: TopicPartition| {
                Path::new(TOPICS).join(id.topic.to_string()).join(id.partition.to_string())
            };
            let removed = match removal.what {
                Removed::Replica(id) => remove_log(&self.disk, &dir(id)),
                Removed::Topic(topic) => {
                    remove_topic(&Store { disk: Arc::new(self.disk.clone()), dir: TOPICS.into() }, topic)
                }
            };
            match (removed, removal.what) {
                (Ok(()), Removed::Topic(topic)) => drop(self.removed.insert(topic)),
                (Ok(()), Removed::Replica(_)) => {}
                // It is tried again.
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
            self.ask(Purpose::Confirm(id), request, effects);
        }
    }

    /// Has it remembered which logs are on disk.
    fn keep_held(&mut self, image: &Image, effects: &mut Vec<Effect>) {
        let broker = self.id;
        for topic in image.topics().filter(|topic| !topic.is_all_held(broker)) {
            let own = topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
            let ids: Vec<_> =
                own.map(|partition| TopicPartition { topic: topic.id, partition: partition.index }).collect();
            let count = topic.partitions.len();
            let is_open = !ids.is_empty() && ids.iter().all(|id| self.partition(*id).is_some());
            if is_open && !self.held_kept.contains(&(topic.id, count)) {
                let (partitions, missing) = (count as u32, Default::default());
                let request = Request::HoldTopic { id: topic.id, broker, partitions, missing };
                self.ask(Purpose::Hold(topic.id, count), request, effects);
            }
        }
    }

    fn ask(&mut self, purpose: Purpose, request: Request, effects: &mut Vec<Effect>) {
        if self.is_asking.insert(purpose.clone()) {
            effects.push(Effect::Call(purpose, request));
        }
    }

    /// Registers once every log was opened, or could not be; tells again what is not known yet.
    pub fn beat(&mut self, effects: &mut Vec<Effect>) {
        let is_opening = |held: &Held| *held.shared.state() == PartitionState::Opening;
        if self.registration.is_none() && !self.held.values().any(is_opening) {
            let suspects = self.held.iter().filter(|(_, held)| held.shared.is_suspect());
            let request = RegisterBroker {
                cluster_id: "c".to_owned(),
                broker: self.id,
                incarnation: incarnation_id(self.incarnation),
                directory: incarnation_id(self.directory),
                suspects: suspects.map(|(id, _)| *id).collect(),
                remembered_epoch: Some(self.remembered),
                replaces: Some(self.replaces),
                level: Level::CURRENT,
                ..RegisterBroker::default()
            };
            self.ask(Purpose::Register, Request::RegisterBroker(request), effects);
        }
        let image = Arc::clone(self.image());
        for partition in std::mem::take(&mut self.distrusted) {
            let is_counted = image.partition(partition).is_some_and(|known| known.counts_on(self.id));
            let Some(epoch) = image.broker(self.id).map(|known| known.epoch).filter(|_| is_counted) else {
                continue;
            };
            self.distrusted.insert(partition);
            let request = Request::ReportSuspect { broker: self.id, epoch, partition, leader_epoch: None };
            self.ask(Purpose::Distrust(partition), request, effects);
        }
        self.keep_held(&image, effects);
        self.finish_removals(effects);
    }

    /// The controller answered, or nobody did.
    pub fn answered(&mut self, purpose: Purpose, answer: Answer, effects: &mut Vec<Effect>) {
        self.is_asking.remove(&purpose);
        match (purpose, answer) {
            (Purpose::Register, Answer::Made(Response::BrokerRegistered { epoch })) => {
                (self.remembered, self.replaces) = (epoch, epoch);
                self.registration = Some(epoch);
                self.follow_metadata(effects);
            }
            (Purpose::Register, Answer::OtherRegistration(epoch)) => {
                self.replaces = epoch;
                self.beat(effects);
            }
            (Purpose::Propose(partition, leader_epoch, number), answer) => {
                let outcome = match answer {
                    Answer::Made(Response::Partition { state, .. }) => {
                        let partition_epoch = state.partition_epoch;
                        self.taken.push(Taken { partition, leader_epoch, number, partition_epoch });
                        return self.follow_metadata(effects);
                    }
                    Answer::Made(_) | Answer::Unknown => Outcome::Unknown,
                    Answer::Refused | Answer::OtherRegistration(_) => Outcome::Refused,
                };
                self.events.push(Event::ProposalAnswered { partition, leader_epoch, number, outcome });
                effects.push(Effect::Round);
            }
            (Purpose::Distrust(partition), Answer::Made(_) | Answer::Refused) => {
                let is_wanted_again = self.distrusted_again.remove(&partition);
                self.distrusted.retain(|other| *other != partition || is_wanted_again);
            }
            (Purpose::Hold(topic, count), Answer::Made(_)) => {
                self.held_kept.insert((topic, count));
            }
            (Purpose::ProducerIds, Answer::Made(Response::ProducerIds { first, count })) => {
                // Blocks are large, and runs are short: of each it gives the first and the last.
                self.producer_ids = vec![ProducerId(first + count - 1), ProducerId(first)];
            }
            _ => {}
        }
    }

    /// An id that no producer had before. If there is none, a block is asked for.
    pub fn producer_id(&mut self, effects: &mut Vec<Effect>) -> Option<ProducerId> {
        let next = self.producer_ids.pop();
        let broker = self.id;
        if next.is_none()
            && let Some(epoch) = self.image().broker(broker).map(|known| known.epoch)
        {
            self.ask(Purpose::ProducerIds, Request::AllocateProducerIds { broker, epoch }, effects);
        }
        next
    }

    /// What was taken and shows by now is told to the leader that asked.
    fn confirm_taken(&mut self, image: &Image) {
        let broker = self.id;
        let (known, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.taken).into_iter().partition(|taken| {
                let known = image.partition(taken.partition);
                known.is_none_or(|known| known.partition_epoch >= taken.partition_epoch)
            });
        self.taken = waiting;
        for Taken { partition, leader_epoch, number, .. } in known {
            let outcome = match image.partition(partition) {
                Some(known) => Outcome::Accepted(Assignment::of(image, known, broker, None).membership),
                None => Outcome::Unknown,
            };
            self.events.push(Event::ProposalAnswered { partition, leader_epoch, number, outcome });
        }
    }

    /// Stops in order, once its leaderships moved away.
    pub fn close(&mut self, effects: &mut Vec<Effect>) {
        if self.closing.is_none() {
            let (done, closed) = oneshot::channel();
            self.closing = Some(closed);
            self.events.push(Event::Close { done });
            effects.push(Effect::Round);
        }
    }

    /// Applies every event that waits, as a shard's thread does.
    pub fn round(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut tasks = Vec::new();
        for event in std::mem::take(&mut self.events) {
            if let Event::Progress { link, entries } = &event {
                self.reported.extend(entries.iter().map(|entry| (entry.partition, link.follower())));
            }
            self.shard.apply(now, event, &mut tasks);
        }
        self.shard.write(now, &mut tasks);
        for outgoing in self.shard.take_outgoing() {
            self.carry_out(outgoing, effects);
        }
        self.shard.send_replies(&mut tasks);
        effects.extend(tasks.into_iter().map(|(id, task)| Effect::Run(id, task)));
        effects.extend(self.shard.take_scrub(now).map(Effect::Scrub));
        self.pump(effects);
        self.finish_removals(effects);
        if self.is_to_coordinate() {
            effects.push(Effect::Coordinate);
        }
        if let Some(closing) = &mut self.closing
            && closing.try_recv().is_ok()
        {
            effects.push(Effect::Stopped);
        }
    }

    fn carry_out(&mut self, outgoing: Outgoing, effects: &mut Vec<Effect>) {
        match outgoing {
            Outgoing::Connect(uplink) => {
                let leader = uplink.leader();
                let up = Upstream { uplink, stream: None, is_dialing: false, asked: BTreeMap::new() };
                self.ups.insert(leader, up);
            }
            Outgoing::Disconnect(leader) => {
                let stream = self.ups.remove(&leader).and_then(|up| up.stream);
                effects.extend(stream.map(|stream| Effect::Disconnect(stream, End::Opener)));
            }
            Outgoing::Propose { partition, proposal } => {
                let purpose = Purpose::Propose(partition, proposal.leader_epoch, proposal.number);
                let request = ChangeInSync {
                    partition,
                    leader: self.id,
                    leader_epoch: proposal.leader_epoch,
                    partition_epoch: proposal.partition_epoch,
                    in_sync: proposal.in_sync,
                };
                self.ask(purpose, Request::ChangeInSync(request), effects);
            }
            Outgoing::ReportSuspect { partition } => {
                effects.push(Effect::ReportsItself(partition));
                if self.is_asking.contains(&Purpose::Distrust(partition)) {
                    self.distrusted_again.insert(partition);
                }
                self.distrusted.insert(partition);
            }
            Outgoing::ReportSuspectLeader { partition, leader, leader_epoch } => {
                let Some(epoch) = self.image().broker(leader).map(|known| known.epoch) else { return };
                let leader_epoch = Some(leader_epoch);
                let request = Request::ReportSuspect { broker: leader, epoch, partition, leader_epoch };
                self.ask(Purpose::ReportSuspectLeader(partition), request, effects);
            }
        }
    }
}

fn configure(
    held: &mut Held,
    partition: TopicPartition,
    assignment: Assignment,
    config: Arc<TopicConfig>,
    events: &mut Vec<Event>,
) {
    if held.told == assignment && *held.config == *config {
        return;
    }
    held.told = assignment.clone();
    held.config = Arc::clone(&config);
    events.push(Event::Configure { partition, assignment: Arc::new(assignment), config });
}
