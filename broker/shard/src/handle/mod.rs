//! A partition as seen from outside its shard. Handles are cheap and never block the shard.

pub(crate) mod archived;
pub(crate) mod repair;
mod role;
pub(crate) mod survey;

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::coordination::Leadership;
use quire_engine::producer::ProducerDescription;
use quire_engine::replication::ArchiveAssignment;
use quire_engine::transaction::request::MarkerStatus;
use quire_protocol::advice::Sentence;
use quire_protocol::batch::Marker;
use quire_protocol::frame::Chain;
use quire_protocol::stream::{Acks, Opened, ProduceHeader};
use quire_protocol::sync::lock;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, ProducerId, Timestamp, TopicPartition, limits,
};
use quire_storage::{LogReader, ReadError};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::assignment::{Assignment, Election};
use crate::error::RequestError;
use crate::handle::repair::Holes;
use crate::handle::survey::LastSurvey;
use crate::request::reply::ReplyCollector;
use crate::request::{CopyRequest, ProduceRequest, Request};
pub use role::PartitionRole;
use role::RoleSources;

/// The error number for an unreadable block.
const EIO: i32 = 5;
/// How long to wait before repeating a request to delete records.
const TRIM_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A replica's published state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionState {
    /// Its log is being opened, and recovered if the broker did not stop cleanly.
    Opening,
    /// The replica is readable and writable.
    Online,
    /// The replica is readable. Writes resume once there is space.
    DiskFull,
    /// It is readable. Writes resume once the process has file descriptors and memory.
    Exhausted {
        /// The operation that failed.
        what: String,
    },
    /// Holes hide state on which appends depend. It neither leads nor follows until they are filled, and is not suspect.
    Repairing {
        /// A description of the damage.
        what: String,
    },
    /// Its log is damaged beyond repair. Intact records can be read, and nothing can be written.
    Corrupt {
        /// A description of the damage.
        what: String,
        /// Recovery found no intact record after the damage, so the log may have been longer.
        reaches_end: bool,
    },
    /// Its log is missing, belongs to another partition, or has no usable manifest. Nothing can be read or
    /// written until it is restored and the broker restarts.
    Lost {
        /// A description of the problem and its fix.
        what: Sentence,
    },
    /// Its log failed to open, write or sync. Writes fail until it is refetched or the broker restarts.
    Failed {
        /// A description of the failure.
        what: Sentence,
    },
    /// Its log has a later leader epoch than the metadata, so writes wait. The replica is not suspect.
    Outdated {
        /// A description with both epochs.
        what: Sentence,
    },
    /// The partition was deleted, or the broker is shutting down.
    Closed,
}

impl PartitionState {
    /// Returns the error that clients get in this state, or `None` if it is online.
    pub fn error(&self) -> Option<RequestError> {
        match self {
            PartitionState::Online => None,
            PartitionState::Opening => {
                Some(RequestError::new(ErrorCode::Unavailable, "the partition's log is being opened"))
            }
            PartitionState::DiskFull => {
                Some(RequestError::new(ErrorCode::DiskFull, "the disk that holds the partition is full"))
            }
            PartitionState::Exhausted { what } => Some(RequestError::new(ErrorCode::Unavailable, what)),
            PartitionState::Repairing { what } => Some(repairing_error(what)),
            PartitionState::Corrupt { what, .. } => Some(RequestError::corrupt_log(what)),
            PartitionState::Lost { what } => Some(RequestError::new(ErrorCode::CorruptLog, what)),
            PartitionState::Failed { what } | PartitionState::Outdated { what } => {
                Some(RequestError::storage_failed(what))
            }
            PartitionState::Closed => {
                Some(RequestError::new(ErrorCode::Unavailable, "the partition is closed"))
            }
        }
    }
}

/// The readable range of a partition. Readers wait for it to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Watermarks {
    /// The start of the local log. Clients see [`PartitionHandle::log_start`].
    pub log_start: Offset,
    /// The first offset that cannot be read yet.
    pub high_watermark: Offset,
    /// The range is final: the partition was deleted, or the broker is shutting down.
    pub is_closed: bool,
}

/// A handle to a partition whose log is open.
#[derive(Debug, Clone)]
pub struct PartitionHandle(Arc<SharedPartition>);

/// The state that a shard publishes for one partition.
#[derive(Debug)]
pub struct SharedPartition {
    pub(crate) id: TopicPartition,
    /// The topic's name, for log messages.
    topic: ArcSwapOption<Arc<str>>,
    /// The metadata recorded the log as on disk when the partition was assigned to this process.
    pub(crate) is_held: bool,
    queue: mpsc::Sender<Request>,
    /// The assignment that the shard has applied.
    assignment: ArcSwap<Assignment>,
    /// The assignment last sent to the shard, which may not be applied yet.
    sent_assignment: ArcSwap<Assignment>,
    /// The effective role of `role_sources`, for reading without a lock.
    role: ArcSwap<PartitionRole>,
    role_sources: Mutex<RoleSources>,
    config: ArcSwap<TopicConfig>,
    state: ArcSwap<PartitionState>,
    /// The log may lack acknowledged records. Mirrors the replica's `Trust`, and outlives a reopening.
    is_suspect: AtomicBool,
    /// Whether the partition's log was found to be missing.
    is_missing: AtomicBool,
    /// The last leader epoch in which this process found its replica elected.
    elected_in: AtomicU32,
    /// The last high watermark that a leader has sent to this replica while it was out of sync.
    leader_high_watermark: AtomicU64,
    pub(crate) last_survey: LastSurvey,
    holes: ArcSwap<Holes>,
    /// Set once, when the log is open.
    reader: OnceLock<LogReader>,
    watermarks: watch::Sender<Watermarks>,
}

/// A produce request that did not reach its shard: nothing of it was appended.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProduceRefused(#[from] pub RequestError);

impl PartitionHandle {
    /// Wraps a partition whose log is open.
    pub fn of(shared: Arc<SharedPartition>) -> PartitionHandle {
        PartitionHandle(shared)
    }

    /// Returns the partition's id.
    pub fn id(&self) -> TopicPartition {
        self.0.id
    }

    /// Returns how many committed offsets a replica that is out of sync lacks, as of its leader's last message.
    pub fn follower_lag(&self) -> u64 {
        self.0.leader_high_watermark.load(Ordering::Relaxed).saturating_sub(self.reader().end_offset().0)
    }

    /// Returns a reader that bypasses the shard.
    pub fn reader(&self) -> &LogReader {
        self.0.reader.get().expect("a handle is given out only when the log is open")
    }

    /// Returns the current leader epoch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.role().leader_epoch
    }

    /// Returns this broker's role in the partition.
    pub fn role(&self) -> PartitionRole {
        **self.0.role.load()
    }

    /// Returns the leadership state that a coordinator needs, if this broker leads.
    pub fn leadership(&self) -> Option<Leadership> {
        let PartitionRole { is_leading, leader_epoch, is_settled, has_enough_replicas, .. } = self.role();
        let committed = is_settled.then(|| self.reader().high_watermark());
        is_leading.then_some(Leadership { leader_epoch, has_enough_replicas, committed })
    }

    /// Returns the topic's settings.
    pub fn config(&self) -> Arc<TopicConfig> {
        self.0.config.load_full()
    }

    /// Returns the replica's state.
    pub fn state(&self) -> Arc<PartitionState> {
        self.0.state.load_full()
    }

    /// Subscribes to changes of the high watermark, the log start offset, the role and the state.
    pub fn changes(&self) -> watch::Receiver<Watermarks> {
        self.0.changes()
    }

    /// Checks that a produce stream may be opened to this partition, which this broker leads. Returns the first response.
    ///
    /// # Errors
    /// If the client has another leader epoch, or requests `acks=all` while the ISR is too small.
    pub fn admit_producer(&self, header: &ProduceHeader) -> Result<Opened, RequestError> {
        let role = self.role();
        let current = role.leader_epoch;
        if header.leader_epoch < current {
            let message =
                format!("the client sent leader epoch {}, but it is {current} now", header.leader_epoch);
            return Err(RequestError::new(ErrorCode::FencedLeaderEpoch, message));
        }
        if header.leader_epoch > current {
            let message = format!(
                "this broker leads in epoch {current} and has no metadata yet for epoch {}",
                header.leader_epoch
            );
            return Err(RequestError::new(ErrorCode::NotLeader, message));
        }
        if header.acks == Acks::All && !role.has_enough_replicas {
            let message = "fewer replicas are in sync than the topic's min.insync.replicas";
            return Err(RequestError::new(ErrorCode::NotEnoughReplicas, message));
        }
        let reader = self.reader();
        Ok(Opened {
            leader_epoch: current,
            window: limits::PRODUCE_WINDOW_BATCHES,
            batch_bytes_max: self.config().message_bytes_max as u32,
            next_offset: reader.end_offset(),
            log_start: self.log_start(),
            high_watermark: reader.high_watermark(),
        })
    }

    /// Queues a batch at the shard in this call, or returns a future that waits for room.
    /// The result arrives through [`ProduceRequest::reply`].
    ///
    /// # Errors
    /// If the shard has stopped because the broker is shutting down.
    pub fn produce(&self, request: ProduceRequest) -> impl Future<Output = Result<(), ProduceRefused>> {
        // The queue nearly always has room, and the request is then not copied into the future first.
        let sent = self.0.queue.try_send(Request::Produce(self.0.id, request));
        let unsent = sent.err().map(|refused| Box::pin(self.0.queue.send(refused.into_inner())));
        async {
            let Some(sending) = unsent else { return Ok(()) };
            sending.await.map_err(|_| RequestError::shutting_down().into())
        }
    }

    /// Appends a marker, and waits until it is committed. A repeated marker succeeds once the original is committed.
    ///
    /// # Errors
    /// If this broker does not lead the partition, or cannot commit. The marker can always be sent again.
    pub async fn write_marker(&self, marker: Marker, now: Timestamp) -> Result<MarkerStatus, RequestError> {
        let replies = ReplyCollector::with_capacity(1);
        let request = ProduceRequest::of_marker(marker, now, self.leader_epoch(), replies.add_slot());
        self.produce(request).await.map_err(|refused| refused.0)?;
        replies.wait_for_all().await;
        let ack = replies.take().remove(0).ok_or_else(RequestError::shutting_down)??;
        // A marker that was not appended has no chain.
        let is_superseded = ack.chain == Chain::START
            && self.producers(Some(marker.producer.id)).await?.iter().any(|known| known.supersedes(&marker));
        Ok(if is_superseded { MarkerStatus::Superseded } else { MarkerStatus::Written })
    }

    /// Returns the state of the topic's mirror, as the shard has applied it.
    pub fn mirror_state(&self) -> MirrorState {
        self.0.assignment.load().mirror
    }

    pub(crate) fn archive(&self) -> Option<Arc<ArchiveAssignment>> {
        self.0.assignment.load().archive.clone()
    }

    /// Extends the log of a mirror. Returns the new log end, which is not committed yet.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidBatch`] if the content can never be appended. After any other error, a part of it may be in the log.
    pub async fn copy(&self, request: CopyRequest) -> Result<Offset, RequestError> {
        let (reply, end) = oneshot::channel();
        self.0
            .queue
            .send(Request::Copy(self.0.id, request, reply))
            .await
            .map_err(|_| RequestError::shutting_down())?;
        end.await.map_err(|_| RequestError::shutting_down())?
    }

    /// Deletes committed records before `to`, or before the oldest open transaction. Returns the new log start.
    /// In an archived topic this only waits until the log has followed the head's start.
    ///
    /// # Errors
    /// If this broker no longer leads the partition, or is shutting down.
    pub async fn trim(&self, to: Offset) -> Result<Offset, RequestError> {
        let mut changes = self.changes();
        loop {
            let to = self.reader().open_transactions().first().map_or(to, |open| to.min(open.first_offset));
            let request = Request::Trim { partition: self.0.id, to };
            self.0.queue.send(request).await.map_err(|_| RequestError::shutting_down())?;
            let is_over = |watermarks: &Watermarks| {
                watermarks.is_closed || watermarks.log_start.min(self.log_start()) >= to
            };
            match timeout(TRIM_RETRY_INTERVAL, changes.wait_for(is_over)).await {
                Ok(Ok(watermarks)) if !watermarks.is_closed => return Ok(self.log_start()),
                Ok(_) => return Err(RequestError::shutting_down()),
                Err(_) if !self.role().is_leading => return Err(not_leader_error(self.role().leader)),
                // Retention by age or size may have chosen another offset meanwhile.
                Err(_) => {}
            }
        }
    }

    /// Describes the replica's idempotent producers, or `only` that one. Fails if the replica is not open, or could not load them.
    pub async fn producers(
        &self,
        only: Option<ProducerId>,
    ) -> Result<Vec<ProducerDescription>, RequestError> {
        let (reply, producers) = oneshot::channel();
        let request = Request::DescribeProducers { partition: self.0.id, only, reply };
        self.0.queue.send(request).await.map_err(|_| RequestError::shutting_down())?;
        producers.await.map_err(|_| {
            RequestError::unavailable("this broker's replica is not open, or is damaged; try again")
        })
    }

    /// Checks that a consumer at the log end has missed no record.
    ///
    /// # Errors
    /// If the end of the partition's only log is damaged. With other replicas, a damaged one serves no consumer.
    pub fn check_end_intact(&self) -> Result<(), RequestError> {
        match &**self.0.state.load() {
            PartitionState::Corrupt { what, reaches_end: true } if !self.0.is_replicated() => {
                Err(RequestError::corrupt_log(what))
            }
            _ => Ok(()),
        }
    }

    /// Returns the replica's known holes.
    pub fn holes(&self) -> Arc<Holes> {
        self.0.holes()
    }

    /// Repeats the last read that has failed with an I/O error. Returns its offset and its error if it fails again, and no repair will
    /// follow. Blocks on the disk.
    pub fn repeat_failed_read(&self) -> Option<(Offset, ReadError)> {
        self.reader().repeat_failed_read().filter(|(_, error)| !is_damage(error, self.0.is_replicated()))
    }

    /// Converts an error of [`PartitionHandle::reader`] for the client. Reports damage to the shard first, which repairs it or rejects
    /// later produce requests.
    pub async fn read_failed(&self, error: ReadError) -> RequestError {
        if !is_damage(&error, self.0.is_replicated()) {
            return error.into();
        }
        let for_client = self.0.damage_error(&error);
        if !matches!(*self.state(), PartitionState::Corrupt { .. }) {
            self.0.report_read_error(error).await;
        }
        for_client
    }
}

/// Formats as `orders-0`.
impl fmt::Display for SharedPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.topic.load() {
            Some(topic) => write!(f, "{topic}-{}", self.id.partition),
            None => self.id.fmt(f),
        }
    }
}

impl fmt::Display for PartitionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl SharedPartition {
    /// Returns a span that names the partition in log messages of storage, which knows only the directory.
    pub(crate) fn span(&self) -> tracing::Span {
        tracing::error_span!("partition", name = %self)
    }

    /// Creates the state of a partition that is about to be opened.
    pub fn new(
        id: TopicPartition,
        is_held: bool,
        queue: mpsc::Sender<Request>,
        assignment: Arc<Assignment>,
        config: Arc<TopicConfig>,
    ) -> SharedPartition {
        SharedPartition {
            id,
            topic: ArcSwapOption::empty(),
            is_held,
            queue,
            assignment: ArcSwap::new(assignment.clone()),
            sent_assignment: ArcSwap::new(assignment),
            role: ArcSwap::default(),
            role_sources: Mutex::default(),
            config: ArcSwap::new(config),
            state: ArcSwap::from_pointee(PartitionState::Opening),
            is_suspect: AtomicBool::new(false),
            is_missing: AtomicBool::new(false),
            elected_in: AtomicU32::new(0),
            leader_high_watermark: AtomicU64::new(0),
            last_survey: LastSurvey::default(),
            holes: ArcSwap::default(),
            reader: OnceLock::new(),
            watermarks: watch::Sender::new(Watermarks::default()),
        }
    }

    pub(crate) fn with_topic_name(self, name: &Arc<str>) -> SharedPartition {
        self.set_topic_name(name);
        self
    }

    /// An undeletion can rename the topic.
    pub(crate) fn set_topic_name(&self, name: &Arc<str>) {
        if self.topic.load().as_deref() != Some(name) {
            self.topic.store(Some(Arc::new(Arc::clone(name))));
        }
    }

    /// Notes that the log's files are missing, which is reported together with the other logs.
    pub(crate) fn mark_missing(&self) {
        self.is_missing.store(true, Ordering::Release);
    }

    pub(crate) fn was_missing(&self) -> bool {
        self.is_missing.load(Ordering::Acquire)
    }

    /// Returns the error for a client whose read has met damage. It is retriable if the partition has other replicas.
    pub(crate) fn damage_error(&self, error: &ReadError) -> RequestError {
        if self.assignment.load().repairs_holes && !matches!(*self.state(), PartitionState::Corrupt { .. }) {
            repairing_error(&error.to_string())
        } else if self.is_replicated() {
            damaged_replica_error()
        } else {
            RequestError::new(ErrorCode::CorruptLog, error.to_string())
        }
    }

    /// Reports damage that a reader found to the shard.
    pub(crate) async fn report_read_error(&self, error: ReadError) {
        // A stopped shard accepts no more records anyway.
        let _ = self.queue.send(Request::ReadFailed { partition: self.id, error }).await;
    }

    pub(crate) fn holes(&self) -> Arc<Holes> {
        self.holes.load_full()
    }

    pub(crate) fn publish_holes(&self, holes: Holes) {
        if **self.holes.load() != holes {
            self.holes.store(Arc::new(holes));
        }
    }

    /// Reports to the shard that the whole log must count as damaged.
    pub(crate) async fn report_damage(&self, what: String) {
        // A stopped shard accepts no more records anyway.
        let _ = self.queue.send(Request::Damaged { partition: self.id, what }).await;
    }

    /// Notes that the replica is elected, and returns whether it may give up records for that. It may do so once for each unclean
    /// election: damage that is found later needs a decision of its own.
    pub(crate) fn accept_election(&self, assignment: &Assignment) -> bool {
        let before = self.elected_in.fetch_max(assignment.leader_epoch.0, Ordering::AcqRel);
        assignment.election == Election::Unclean && before < assignment.leader_epoch.0
    }

    pub(crate) fn set_leader_high_watermark(&self, high_watermark: Offset) {
        self.leader_high_watermark.store(high_watermark.0, Ordering::Relaxed);
    }

    /// Returns the topic's name, or an empty string if none was set.
    pub(crate) fn topic_name(&self) -> Arc<str> {
        self.topic.load().as_deref().cloned().unwrap_or_default()
    }

    /// Returns whether the partition has more than one replica.
    pub(crate) fn is_replicated(&self) -> bool {
        self.assignment.load().membership.replicas.len() > 1
    }

    pub(crate) fn is_in_sync(&self, broker: BrokerId) -> bool {
        self.assignment.load().membership.in_sync.contains(&broker)
    }

    pub(crate) fn sent_assignment(&self) -> Arc<Assignment> {
        self.sent_assignment.load_full()
    }

    /// Stores an assignment that is about to be sent to the shard, and restricts the role by it. Returns whether a leadership has ended.
    pub(crate) fn set_sent_assignment(&self, broker: BrokerId, assignment: Arc<Assignment>) -> bool {
        let has_leadership_ended = self.update_role(|sources| sources.on_metadata(broker, &assignment));
        self.sent_assignment.store(assignment);
        has_leadership_ended
    }

    pub(crate) fn assignment(&self) -> Arc<Assignment> {
        self.assignment.load_full()
    }

    pub(crate) fn config(&self) -> Arc<TopicConfig> {
        self.config.load_full()
    }

    /// Returns the replica's state.
    pub fn state(&self) -> Arc<PartitionState> {
        self.state.load_full()
    }

    /// Subscribes to changes of the high watermark, the log start offset, the role and the state.
    pub(crate) fn changes(&self) -> watch::Receiver<Watermarks> {
        let changes = self.watermarks.subscribe();
        // Pairs with the fence in `publish_watermarks`: either the publisher sees this receiver, or the caller reads the log's new offsets.
        fence(Ordering::SeqCst);
        changes
    }

    /// Publishes the log's reader, which makes the partition available to lookups.
    pub(crate) fn publish_reader(&self, reader: LogReader) {
        // An existing reader has already been switched to the reopened log.
        let _ = self.reader.set(reader);
    }

    /// Returns the log's reader, if the log has been open.
    pub(crate) fn reader(&self) -> Option<LogReader> {
        self.reader.get().cloned()
    }

    pub(crate) fn configure(&self, assignment: Arc<Assignment>, config: Arc<TopicConfig>) {
        self.config.store(config);
        self.assignment.store(assignment);
    }

    /// Publishes the role that the shard has applied.
    pub(crate) fn publish_role(&self, role: PartitionRole) {
        self.update_role(|sources| sources.applied = role);
    }

    /// Publishes the effective role after `change`, and wakes waiters if it has changed. Returns whether a leadership has ended.
    fn update_role(&self, change: impl FnOnce(&mut RoleSources)) -> bool {
        let mut sources = lock(&self.role_sources);
        change(&mut sources);

        let (before, role) = (**self.role.load(), sources.effective_role());
        if before != role {
            self.role.store(Arc::new(role));
            self.watermarks.send_modify(|_| {});
        }
        before.is_leading && !role.is_leading
    }

    /// Ends the published role of a log that is being reopened, if the metadata no longer supports it. The only replica keeps its
    /// role, so that its records stay readable.
    pub(crate) fn withdraw_outdated_role(&self, broker: BrokerId, assignment: &Assignment) {
        let Assignment { leader, leader_epoch, membership, .. } = assignment;
        let role = lock(&self.role_sources).applied;
        let is_only_replica = membership.replicas.keys().all(|replica| *replica == broker);
        let is_current = role.leader == *leader
            && role.leader_epoch == *leader_epoch
            && membership.in_sync.contains(&broker);
        if !self.is_open() || is_only_replica || is_current || *leader_epoch < role.leader_epoch {
            return;
        }

        let leader = leader.filter(|leader| *leader != broker);
        self.publish_role(PartitionRole { leader, leader_epoch: *leader_epoch, ..PartitionRole::default() });
    }

    /// Returns whether the log has been opened.
    pub fn is_open(&self) -> bool {
        self.reader.get().is_some()
    }

    /// Returns whether the log may lack acknowledged records.
    pub fn is_suspect(&self) -> bool {
        let is_impaired = matches!(
            *self.state(),
            PartitionState::Corrupt { .. } | PartitionState::Lost { .. } | PartitionState::Failed { .. }
        );
        is_impaired || self.is_marked_suspect()
    }

    /// Returns whether the replica is marked as suspect, regardless of its state.
    pub(crate) fn is_marked_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Acquire)
    }

    /// Marks the replica as suspect. Must be called before its new state is published.
    pub(crate) fn mark_suspect(&self) {
        self.is_suspect.store(true, Ordering::Release);
    }

    pub(crate) fn clear_suspect(&self) {
        self.is_suspect.store(false, Ordering::Release);
    }

    /// Publishes a new state, and wakes tasks that wait for the partition to open or close.
    pub(crate) fn publish_state(&self, state: PartitionState) {
        let is_closed = state == PartitionState::Closed;
        self.state.store(Arc::new(state));
        self.watermarks.send_modify(|watermarks| watermarks.is_closed |= is_closed);
    }

    /// Publishes the readable range, and wakes readers.
    pub(crate) fn publish_watermarks(&self, log_start: Offset, high_watermark: Offset) {
        // A notification takes eight locks even without receivers, and most followers have none.
        self.watermarks.send_if_modified(|watermarks| {
            watermarks.log_start = log_start;
            watermarks.high_watermark = high_watermark;
            fence(Ordering::SeqCst);
            self.watermarks.receiver_count() > 0
        });
    }
}

/// Returns the error for a partition that this broker does not lead. The request had no effect.
pub fn not_leader_error(leader: Option<BrokerId>) -> RequestError {
    let message = match leader {
        Some(leader) => format!("broker {leader} leads the partition"),
        None => "the partition has no leader at the moment".to_owned(),
    };
    RequestError::new(ErrorCode::NotLeader, message)
}

/// Returns the error for a damaged replica whose records other brokers have. The request had no effect.
pub(crate) fn damaged_replica_error() -> RequestError {
    RequestError::new(ErrorCode::NotLeader, "the replica here is damaged, and another takes its place")
}

/// Returns the error for damage that the replica is repairing. The request had no effect.
pub(crate) fn repairing_error(what: &str) -> RequestError {
    RequestError::new(ErrorCode::Unavailable, format!("waiting for a repair from another replica: {what}"))
}

/// Whether the error means data loss. An I/O error may be temporary, so it never counts for the only replica.
pub(crate) fn is_damage(error: &ReadError, is_replicated: bool) -> bool {
    match error {
        ReadError::Corrupt { .. } => true,
        ReadError::Io { source, .. } => {
            let is_unreadable =
                source.kind() == io::ErrorKind::UnexpectedEof || source.raw_os_error() == Some(EIO);
            is_unreadable && is_replicated
        }
        ReadError::OutOfRange { .. } | ReadError::NotResident => false,
    }
}
