//! Looks up this broker's partitions, and waits for them to open.

mod damage;

use std::sync::Arc;

use arc_swap::ArcSwap;
use quire_engine::controller::Image;
use quire_engine::shared_map::SharedMap;
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, ErrorCode, TopicId, TopicPartition};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::timeout;

use crate::disk_health::DiskHealth;
use crate::error::RequestError;
use crate::event::refill::RefillRequest;
use crate::event::router::Router;
use crate::handle::{PartitionHandle, PartitionState, SharedPartition, not_leader_error};
use crate::request::Request;
use crate::store::Store;

/// The partitions, for code that serves other brokers while this one starts. Empty until the shards run.
pub type LatePartitions = Arc<std::sync::OnceLock<Partitions>>;

/// The partitions that this broker holds. Lookups take no lock.
#[derive(Debug, Clone)]
pub struct Partitions {
    held: Arc<ArcSwap<PartitionMap>>,
    assigner: Arc<watch::Sender<AssignerState>>,
    /// Changes whenever requests are stranded.
    stranded: Arc<watch::Sender<()>>,
    metadata: Arc<dyn Metadata>,
    broker: BrokerId,
    /// The shards' request queues, for measuring their length.
    queues: Arc<[mpsc::Sender<Request>]>,
    router: Router,
    health: Arc<DiskHealth>,
    store: Store,
    /// The shards' requests for archived frames. A partition waits for the response before it asks again.
    refills: (mpsc::UnboundedSender<RefillRequest>, Arc<Mutex<mpsc::UnboundedReceiver<RefillRequest>>>),
}

/// The held partitions. Each change publishes a clone.
pub(crate) type PartitionMap = SharedMap<TopicPartition, Arc<SharedPartition>>;

/// The assigner's state. Its channel also wakes tasks that wait for a partition to be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum AssignerState {
    #[default]
    Following,
    /// No more partitions will be assigned.
    Ended,
}

impl Partitions {
    pub(crate) fn new(
        metadata: Arc<dyn Metadata>,
        broker: BrokerId,
        queues: Arc<[mpsc::Sender<Request>]>,
        router: Router,
        health: Arc<DiskHealth>,
        store: Store,
    ) -> Partitions {
        let (refills, queued) = mpsc::unbounded_channel();
        Partitions {
            refills: (refills, Arc::new(Mutex::new(queued))),
            held: Arc::default(),
            assigner: Arc::default(),
            stranded: Arc::default(),
            metadata,
            broker,
            queues,
            router,
            health,
            store,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the health of the broker's disk.
    pub fn health(&self) -> &Arc<DiskHealth> {
        &self.health
    }

    /// Returns the router that delivers events to the shards.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Queues a shard's request for archived frames.
    pub fn request_refill(&self, request: RefillRequest) {
        self.refills.0.send(request).expect("the partitions keep the receiver");
    }

    /// Waits for a shard's request for archived frames. Cancel-safe.
    pub async fn next_refill(&self) -> Option<RefillRequest> {
        self.refills.1.lock().await.recv().await
    }

    /// Returns how many requests are queued for the shards.
    pub fn queued_requests(&self) -> usize {
        self.queues.iter().map(|queue| queue.max_capacity() - queue.capacity()).sum()
    }

    pub(crate) fn local_replicas(&self) -> Arc<PartitionMap> {
        self.held.load_full()
    }

    pub(crate) fn replace(&self, held: PartitionMap) {
        self.held.store(Arc::new(held));
        self.assigner.send_modify(|_| {});
    }

    pub(crate) fn mark_assigner_stopped(&self) {
        self.assigner.send_replace(AssignerState::Ended);
    }

    /// Returns a future that completes if, after this call, the broker loses leaderships while its disk or a shard hangs.
    ///
    /// The requests under way for those partitions may never get a response, and their clients would not look for the new leaders. A
    /// listener therefore closes its connections. Later requests are refused by the partition's role.
    pub fn wait_for_stranded_requests(&self) -> impl Future<Output = ()> + use<> {
        let sender = Arc::clone(&self.stranded);
        let mut stranded = sender.subscribe();
        async move {
            stranded.changed().await.expect("the future keeps the sender");
            drop(sender);
        }
    }

    /// Waits until the shards have ended the requests of leaderships that the broker has just lost, or reports them as stranded.
    ///
    /// A shard that responds ends them itself, because it knows which batches it has appended.
    pub(crate) async fn end_requests_of_lost_leaderships(&self) {
        if self.health.is_hung() || timeout(self.health.patience(), self.router.ping()).await.is_err() {
            tracing::warn!(
                "other brokers have taken over partitions while the disk hangs: closing the clients' connections"
            );
            self.stranded.send_replace(());
        }
    }

    /// Finds a partition that this broker leads.
    ///
    /// # Errors
    /// If it does not exist, is led by another broker, is still being opened, or its log could not be opened.
    pub fn leader_replica(&self, id: TopicPartition) -> Result<PartitionHandle, RequestError> {
        let handle = self.find_replica(id)?;
        let role = handle.role();
        if role.is_leading {
            return Ok(handle);
        }
        let is_elected =
            || self.metadata.image().partition(id).is_some_and(|it| it.leader == Some(self.broker));
        if handle.archive_head().is_some_and(|head| handle.reader().end_offset() < head.end) && is_elected() {
            return Err(RequestError::new(
                ErrorCode::NotLeader,
                "the partition's leader is loading it from the archive",
            ));
        }
        Err(not_leader_error(role.leader))
    }

    /// Finds a partition that this broker holds a replica of.
    ///
    /// # Errors
    /// If it does not exist, is held by other brokers, is still being opened, or its log could not be opened.
    pub fn find_replica(&self, id: TopicPartition) -> Result<PartitionHandle, RequestError> {
        match self.held.load().get(&id) {
            Some(shared) if shared.is_open() => Ok(PartitionHandle::of(shared.clone())),
            Some(shared) => Err(shared.state().error().unwrap_or_else(still_opening_error)),
            None => Err(self.no_replica_error(id)),
        }
    }

    /// Returns the state of every replica on this broker, open or not.
    pub fn states(&self) -> Vec<(TopicPartition, Arc<PartitionState>)> {
        self.held.load().values().map(|shared| (shared.id, shared.state())).collect()
    }

    /// Returns the replicas that are known to be suspect: they may lack acknowledged records.
    pub fn suspects(&self) -> Vec<TopicPartition> {
        self.held.load().values().filter(|shared| shared.is_suspect()).map(|shared| shared.id).collect()
    }

    /// Returns every partition whose log is open.
    pub fn open_handles(&self) -> Vec<PartitionHandle> {
        let held = self.held.load();
        held.values().filter(|shared| shared.is_open()).cloned().map(PartitionHandle::of).collect()
    }

    /// Waits until each of the topic's replicas on this broker has opened or failed to open.
    pub async fn wait_topic_open(&self, topic: TopicId) {
        let image = self.metadata.image();
        for partition in image.replicated_topic(topic).iter().flat_map(|topic| &topic.partitions) {
            if partition.replicas.contains(&self.broker) {
                self.wait_while_opening(TopicPartition { topic, partition: partition.index }).await;
            }
        }
    }

    /// Like [`Partitions::wait_topic_open`], but if all opened, also waits until the metadata records them as on disk.
    pub async fn wait_topic_recorded(&self, topic: TopicId) {
        self.wait_topic_open(topic).await;
        let is_open = |id| self.held.load().get(&id).is_some_and(|shared| shared.is_open());
        let is_settled = |image: &Arc<Image>| {
            let Some(topic) = image.topic(topic) else { return true };
            let mut held = topic
                .partitions
                .iter()
                .filter(|partition| partition.replicas.contains(&self.broker))
                .peekable();
            // A broker without a replica never reports the topic as held.
            held.peek().is_none()
                || topic.has_all_logs(self.broker)
                || !held
                    .all(|partition| is_open(TopicPartition { topic: topic.id, partition: partition.index }))
        };
        // An error means that the metadata log has stopped.
        let _ = self.metadata.changes().wait_for(is_settled).await;
    }

    /// Waits for the current attempt to open a log. Returns whether the log is open, and therefore on disk.
    pub(crate) async fn wait_open_attempt(&self, id: TopicPartition) -> bool {
        let Some(shared) = self.held.load().get(&id).cloned() else { return false };
        let mut changes = shared.changes();
        while *shared.state() == PartitionState::Opening && changes.changed().await.is_ok() {}
        shared.is_open()
    }

    /// Waits until a log is open, and therefore on disk. Returns `false` if the partition is closed first.
    pub(crate) async fn wait_until_on_disk(&self, id: TopicPartition) -> bool {
        let Some(shared) = self.held.load().get(&id).cloned() else { return false };
        let mut changes = shared.changes();
        loop {
            if shared.is_open() {
                return true;
            }
            if *shared.state() == PartitionState::Closed || changes.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Waits until every replica on this broker has opened or failed to open.
    pub async fn wait_all_open(&self) {
        let image = self.metadata.image();
        for topic in image.replicated_topics() {
            self.wait_topic_open(topic.id).await;
        }
    }

    /// Waits until the shards have applied the leaderships that the metadata gives this broker now. A log can open under older metadata,
    /// in which another broker or none leads.
    pub async fn wait_leaderships_applied(&self) {
        let image = self.metadata.image();
        for handle in self.open_handles() {
            let led = image.partition(handle.id()).filter(|partition| partition.leader == Some(self.broker));
            let Some(epoch) = led.map(|partition| partition.leader_epoch) else { continue };
            let mut changes = handle.changes();
            while handle.leader_epoch() < epoch
                && *handle.state() == PartitionState::Online
                && changes.changed().await.is_ok()
            {}
        }
    }

    /// Waits until a local replica is open. Returns `None` if there is none or it failed to open.
    pub async fn wait_replica_open(&self, id: TopicPartition) -> Option<PartitionHandle> {
        self.wait_while_opening(id).await;
        self.find_replica(id).ok()
    }

    /// Waits until a partition is held and no longer opening, or will never be held.
    async fn wait_while_opening(&self, id: TopicPartition) {
        let mut image = self.metadata.changes();
        let mut assigner = self.assigner.subscribe();
        let shared = loop {
            let is_ended = *assigner.borrow_and_update() == AssignerState::Ended;
            if let Some(shared) = self.held.load().get(&id) {
                break shared.clone();
            }
            if is_ended || image.borrow_and_update().partition(id).is_none() {
                return;
            }
            tokio::select! {
                changed = assigner.changed() => if changed.is_err() { return },
                changed = image.changed() => if changed.is_err() { return },
            }
        };
        let mut changes = shared.changes();
        while *shared.state() == PartitionState::Opening && changes.changed().await.is_ok() {}
    }

    pub(crate) fn no_replica_error(&self, id: TopicPartition) -> RequestError {
        let image = self.metadata.image();
        let Some(topic) = image.topic(id.topic) else {
            return RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {}", id.topic));
        };
        match topic.partition(id.partition) {
            None => {
                let name = &topic.name;
                let last = topic.partitions.len().saturating_sub(1);
                let message = format!("topic \"{name}\" has partitions 0 to {last}, not {}", id.partition);
                RequestError::new(ErrorCode::UnknownPartition, message)
            }
            Some(partition) if partition.replicas.contains(&self.broker) => still_opening_error(),
            Some(partition) => not_leader_error(partition.leader),
        }
    }
}

fn still_opening_error() -> RequestError {
    RequestError::new(ErrorCode::Unavailable, "the partition's log is being opened")
}
