//! What others hold of a partition: cheap, shared, and never in the way of the shard that owns it.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use quire_engine::coordination::Leadership;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use quire_storage::{LogReader, ReadError};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::assignment::{Assignment, Election};
use super::request::{ProduceRequest, Request};
use crate::error::RequestError;

/// What a disk answers that can not read a block.
const EIO: i32 = 5;
/// After so long a partition is told again to delete records.
const TRIM_AGAIN: Duration = Duration::from_secs(1);

/// What a partition can do at the moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionState {
    /// Its log is being opened, and recovered if the broker did not stop cleanly.
    Opening,
    /// It reads and writes.
    Online,
    /// It reads; it writes again by itself once there is space.
    DiskFull,
    /// It reads; it writes again by itself once the process may open files again, or has memory.
    Exhausted {
        /// What could not be done.
        what: String,
    },
    /// Its log is damaged: what is intact can be read, nothing can be written.
    Corrupt {
        /// What is damaged.
        what: String,
    },
    /// What is there is not the log that this broker kept: it is gone, another partition's, or lists its segments no
    /// more. Nothing can be read or written until it is restored and the broker was started again.
    Lost {
        /// What is there instead, and what to do.
        what: String,
    },
    /// The disk refused to open its log, or it failed: nothing can be written until it was fetched again from another
    /// replica, or the broker was started again.
    Failed {
        /// What failed.
        what: String,
    },
    /// Its log knows a later leadership than the metadata does: nothing is written until the metadata has caught up. It can be
    /// trusted as ever.
    Outdated {
        /// What each of them knows.
        what: String,
    },
    /// It was deleted, or the broker is shutting down.
    Closed,
}

impl PartitionState {
    /// The error a client is told in this state; `None` while everything works.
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
            PartitionState::Corrupt { what } => Some(RequestError::corrupt_log(what)),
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

/// Where a partition's readable part lies; what readers are woken by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Watermarks {
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that can not be read yet.
    pub high_watermark: Offset,
    /// Whether nothing will ever change any more: deleted, or the broker is shutting down.
    pub is_closed: bool,
}

/// What this broker does for a partition at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Standing {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// The leadership.
    pub leader_epoch: LeaderEpoch,
    /// Whether this broker leads.
    pub is_leading: bool,
    /// Whether the leader knows everything that was committed before its time: where the log ends is told only then.
    pub is_settled: bool,
    /// Whether what is committed can be read here: this broker leads, or follows and is in sync.
    pub is_readable: bool,
    /// Whether enough replicas are in sync for anything to be committed.
    pub has_enough_replicas: bool,
}

/// One partition, as everybody but its shard sees it.
#[derive(Debug, Clone)]
pub struct PartitionHandle(Arc<Shared>);

/// What a shard publishes about one partition.
#[derive(Debug)]
pub struct Shared {
    pub(super) id: TopicPartition,
    /// The topic's name, for people; `None` where nobody reads it.
    topic: Option<Arc<str>>,
    /// Its log is known to be on disk, since before this start.
    pub(super) is_held: bool,
    queue: mpsc::Sender<Request>,
    /// As the shard has it.
    assignment: ArcSwap<Assignment>,
    /// As the shard was last told; ahead of what it has.
    told: ArcSwap<Assignment>,
    standing: ArcSwap<Standing>,
    config: ArcSwap<TopicConfig>,
    state: ArcSwap<PartitionState>,
    /// Records that were acknowledged may be missing since the last stop.
    is_suspect: AtomicBool,
    /// See [`Shared::was_missing`].
    is_missing: AtomicBool,
    /// The last leader epoch in which this process found its replica elected.
    elected_in: AtomicU32,
    /// Set once, when the log is open.
    reader: OnceLock<LogReader>,
    watermarks: watch::Sender<Watermarks>,
}

/// A produce request that did not reach its shard: nothing of it was appended.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProduceRefused(#[from] pub RequestError);

impl PartitionHandle {
    /// What a shard shows of a partition, once its log is open.
    pub fn of(shared: Arc<Shared>) -> PartitionHandle {
        PartitionHandle(shared)
    }

    /// Which partition this is.
    pub fn id(&self) -> TopicPartition {
        self.0.id
    }

    /// Reads, without going through the shard.
    pub fn reader(&self) -> &LogReader {
        self.0.reader.get().expect("a handle is given out only when the log is open")
    }

    /// The current leadership.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.standing().leader_epoch
    }

    /// What this broker does for the partition.
    pub fn standing(&self) -> Standing {
        **self.0.standing.load()
    }

    /// The partition as a coordinator needs it, if this broker leads.
    pub fn leadership(&self) -> Option<Leadership> {
        let Standing { is_leading, leader_epoch, is_settled, has_enough_replicas, .. } = self.standing();
        let committed = is_settled.then(|| self.reader().high_watermark());
        is_leading.then_some(Leadership { leader_epoch, has_enough_replicas, committed })
    }

    /// The topic's settings.
    pub fn config(&self) -> Arc<TopicConfig> {
        self.0.config.load_full()
    }

    /// What the partition can do at the moment.
    pub fn state(&self) -> Arc<PartitionState> {
        self.0.state.load_full()
    }

    /// Woken when the high watermark or the log start moved, or the partition is closed.
    pub fn changes(&self) -> watch::Receiver<Watermarks> {
        self.0.changes()
    }

    /// Hands a batch to the shard; waits while the shard's queue is full. The answer comes through
    /// [`ProduceRequest::reply`].
    ///
    /// # Errors
    /// If the shard has ended: the broker is shutting down.
    pub async fn produce(&self, request: ProduceRequest) -> Result<(), ProduceRefused> {
        let request = Request::Produce(self.0.id, request);
        self.0.queue.send(request).await.map_err(|_| ProduceRefused(RequestError::shutting_down()))
    }

    /// Deletes committed records before `to`, where a batch begins. Returns the log start once they are gone.
    ///
    /// # Errors
    /// If this broker leads the partition no more, or is shutting down.
    pub async fn trim(&self, to: Offset) -> Result<Offset, RequestError> {
        let mut changes = self.changes();
        loop {
            let request = Request::Trim { partition: self.0.id, to };
            self.0.queue.send(request).await.map_err(|_| RequestError::shutting_down())?;
            let is_over = |watermarks: &Watermarks| watermarks.is_closed || watermarks.log_start >= to;
            match timeout(TRIM_AGAIN, changes.wait_for(is_over)).await {
                Ok(Ok(watermarks)) if !watermarks.is_closed => return Ok(watermarks.log_start),
                Ok(_) => return Err(RequestError::shutting_down()),
                Err(_) if !self.standing().is_leading => return Err(not_leader(self.standing().leader)),
                // Retention by age or size may have chosen another offset meanwhile.
                Err(_) => {}
            }
        }
    }

    /// What a client is told when [`PartitionHandle::reader`] fails. Damage is told to the shard before: what is
    /// produced from then on is refused. Where others have what is damaged here, the client is sent to them.
    pub(crate) async fn read_failed(&self, error: ReadError) -> RequestError {
        let is_replicated = self.0.is_replicated();
        if !is_damage(&error, is_replicated) {
            return error.into();
        }
        if !matches!(*self.state(), PartitionState::Corrupt { .. }) {
            let what = match &error {
                ReadError::Corrupt { offset, segment, position, what } => {
                    format!("offset {offset} cannot be read; {segment}, byte {position}: {what}")
                }
                other => other.to_string(),
            };
            self.0.report_damage(what).await;
        }
        if is_replicated { damaged_here() } else { error.into() }
    }
}

/// `orders-0`, for people.
impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.topic {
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

impl Shared {
    /// Names the partition in the log lines of storage, which knows only its directory.
    pub(super) fn span(&self) -> tracing::Span {
        tracing::error_span!("partition", name = %self)
    }

    /// A partition that is about to be opened.
    pub fn new(
        id: TopicPartition,
        is_held: bool,
        queue: mpsc::Sender<Request>,
        assignment: Arc<Assignment>,
        config: Arc<TopicConfig>,
    ) -> Shared {
        Shared {
            id,
            topic: None,
            is_held,
            queue,
            assignment: ArcSwap::new(assignment.clone()),
            told: ArcSwap::new(assignment),
            standing: ArcSwap::default(),
            config: ArcSwap::new(config),
            state: ArcSwap::from_pointee(PartitionState::Opening),
            is_suspect: AtomicBool::new(false),
            is_missing: AtomicBool::new(false),
            elected_in: AtomicU32::new(0),
            reader: OnceLock::new(),
            watermarks: watch::Sender::new(Watermarks::default()),
        }
    }

    /// The same, of a topic with this name.
    pub(super) fn of_topic(self, name: &Arc<str>) -> Shared {
        Shared { topic: Some(Arc::clone(name)), ..self }
    }

    /// Notes that the log's files are missing, which is reported together with the other logs.
    pub(super) fn mark_missing(&self) {
        self.is_missing.store(true, Ordering::Release);
    }

    /// Whether the log's files were missing when it was opened.
    pub(super) fn was_missing(&self) -> bool {
        self.is_missing.load(Ordering::Acquire)
    }

    /// Reports damage that a reader found to the shard.
    pub(super) async fn report_damage(&self, what: String) {
        // A shard that has ended takes no more records anyway.
        let _ = self.queue.send(Request::Damaged { partition: self.id, what }).await;
    }

    /// Notes that the replica is elected, and returns whether it may give up records for that. It may do so once for each unclean
    /// election: damage that is found later needs a decision of its own.
    pub(super) fn accept_election(&self, assignment: &Assignment) -> bool {
        let before = self.elected_in.fetch_max(assignment.leader_epoch.0, Ordering::AcqRel);
        matches!(assignment.election, Election::Blind | Election::Unclean)
            && before < assignment.leader_epoch.0
    }

    /// The topic's name, as far as it was told.
    pub(super) fn topic_name(&self) -> &str {
        self.topic.as_deref().unwrap_or_default()
    }

    /// Whether others are to have what this replica has.
    pub(super) fn is_replicated(&self) -> bool {
        self.assignment.load().membership.replicas.len() > 1
    }

    /// Whether this broker's replica is in sync.
    pub(super) fn is_in_sync(&self, broker: BrokerId) -> bool {
        self.assignment.load().membership.in_sync.contains(&broker)
    }

    pub(super) fn told(&self) -> Arc<Assignment> {
        self.told.load_full()
    }

    pub(super) fn tell(&self, assignment: Arc<Assignment>) {
        self.told.store(assignment);
    }

    pub(super) fn assignment(&self) -> Arc<Assignment> {
        self.assignment.load_full()
    }

    pub(super) fn config(&self) -> Arc<TopicConfig> {
        self.config.load_full()
    }

    /// What the partition can do at the moment.
    pub fn state(&self) -> Arc<PartitionState> {
        self.state.load_full()
    }

    /// See [`PartitionHandle::changes`].
    pub(super) fn changes(&self) -> watch::Receiver<Watermarks> {
        self.watermarks.subscribe()
    }

    /// From here on the partition is found.
    pub(super) fn publish_reader(&self, reader: LogReader) {
        // One that is there reads the log that was opened again.
        let _ = self.reader.set(reader);
    }

    /// Who reads the log, if it was open before.
    pub(super) fn reader(&self) -> Option<LogReader> {
        self.reader.get().cloned()
    }

    /// Follows the metadata.
    pub(super) fn configure(&self, assignment: Arc<Assignment>, config: Arc<TopicConfig>) {
        self.config.store(config);
        self.assignment.store(assignment);
    }

    /// Shows what this broker does for the partition, and wakes whoever waits for it to do something else.
    pub(super) fn publish_standing(&self, standing: Standing) {
        if **self.standing.load() != standing {
            self.standing.store(Arc::new(standing));
            self.watermarks.send_modify(|_| {});
        }
    }

    /// Whether the log is open, so that there is something to see.
    pub fn is_open(&self) -> bool {
        self.reader.get().is_some()
    }

    /// Whether the log can not be trusted to have all that was acknowledged.
    pub fn is_suspect(&self) -> bool {
        let is_impaired = matches!(
            *self.state(),
            PartitionState::Corrupt { .. } | PartitionState::Lost { .. } | PartitionState::Failed { .. }
        );
        is_impaired || self.is_distrusted()
    }

    /// Whether it was remembered that the log may lack what was acknowledged.
    pub(super) fn is_distrusted(&self) -> bool {
        self.is_suspect.load(Ordering::Acquire)
    }

    /// Remembers that the log may lack what was acknowledged, before its state is shown.
    pub(super) fn mark_suspect(&self) {
        self.is_suspect.store(true, Ordering::Release);
    }

    /// The log has what was acknowledged.
    pub(super) fn trust(&self) {
        self.is_suspect.store(false, Ordering::Release);
    }

    /// Shows a new state, and wakes whoever waits for the partition to be opened or closed.
    pub(super) fn publish_state(&self, state: PartitionState) {
        let is_closed = state == PartitionState::Closed;
        self.state.store(Arc::new(state));
        self.watermarks.send_modify(|watermarks| watermarks.is_closed |= is_closed);
    }

    /// Shows how far the log can be read, and wakes readers.
    pub(super) fn publish_watermarks(&self, log_start: Offset, high_watermark: Offset) {
        self.watermarks.send_modify(|watermarks| {
            watermarks.log_start = log_start;
            watermarks.high_watermark = high_watermark;
        });
    }
}

/// What is told of a partition that another broker leads, or none: nothing of what was asked was done.
pub(crate) fn not_leader(leader: Option<BrokerId>) -> RequestError {
    let message = match leader {
        Some(leader) => format!("broker {leader} leads the partition"),
        None => "the partition has no leader at the moment".to_owned(),
    };
    RequestError::new(ErrorCode::NotLeader, message)
}

/// What is told of a replica that is damaged, where others have its records: nothing of what was asked was done.
pub(super) fn damaged_here() -> RequestError {
    RequestError::new(ErrorCode::NotLeader, "the replica here is damaged, and another takes its place")
}

/// Whether the disk does not have what was written. That it can not be read may pass, as a lack of descriptors or of memory
/// does: the only replica is not given up for it.
pub(super) fn is_damage(error: &ReadError, is_replicated: bool) -> bool {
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
