//! Runs a state machine on every local replica of its internal topic, and routes requests to it.
//!
//! The coordinators of a topic have threads of their own, because one decision can take milliseconds.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_base::threads::DedicatedRuntime;
use quire_engine::controller::Image;
use quire_engine::coordination::{Coordinator, Now, Rejection, Reply, StateMachine};
use quire_engine::group::Topics;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use quire_shard::Partitions;
use quire_shard::error::RequestError;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::queue::{Message, Queue};
use super::run::Runner;
use super::topic;
use super::topic_cache::TopicCache;

/// At least two, so that one coordinator's computation does not delay the others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 4;
/// A stuck coordinator must not hold back the metrics that show why.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A state machine that the broker can run on an internal topic.
pub trait HostedCoordinator:
    StateMachine<
        Topics = Arc<Topics>,
        Request: Send,
        Response: Send,
        Error: Send,
        DecodeError: Send,
        Notice: Send,
    > + Send
    + 'static
{
    /// Settings and state that the machines of all partitions share.
    type Context: Clone + Send + Sync;

    const TOPIC: &'static str;
    /// The noun for the coordinated thing in log and error messages, such as "group".
    const ENTITY_NAME: &'static str;

    fn create(context: &Self::Context) -> Self;

    /// Returns how long to wait for the response.
    fn timeout(request: &Self::Request) -> Duration;

    /// Whether a request changes nothing, so that its timeout leaves no doubt about the state.
    fn is_read(request: &Self::Request) -> bool;

    /// Returns how many of its user's queue slots a request holds until its response.
    fn queue_slots(request: &Self::Request) -> Option<usize>;

    /// Waiting requests with different keys take turns. Those with the same key keep their order.
    fn backlog_key(_request: &Self::Request) -> Option<&Arc<str>> {
        None
    }

    fn on_notice(context: &Self::Context, now: Now, notice: Self::Notice);
}

/// The [`Runner`]s of one internal topic on this broker.
pub struct Runners<M: HostedCoordinator> {
    pub metadata: Arc<dyn Metadata>,
    pub broker: BrokerId,
    pub context: M::Context,
    running: Mutex<HashMap<TopicPartition, Arc<Queue<M>>>>,
}

/// A coordinator's partition and the broker that leads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoordinatorLocation {
    pub partition: TopicPartition,
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
}

impl<M: HostedCoordinator> Runners<M> {
    pub fn new(metadata: Arc<dyn Metadata>, broker: BrokerId, context: M::Context) -> Arc<Runners<M>> {
        Arc::new(Runners { metadata, broker, context, running: Mutex::default() })
    }

    /// Returns the partition of a key, such as a group id, and its leader.
    pub fn locate(&self, key: &str) -> Result<CoordinatorLocation, RequestError> {
        let image = self.metadata.image();
        let topic = image.topic_named(M::TOPIC).ok_or_else(|| {
            let message = format!("this broker has no metadata yet for \"{}\"", M::TOPIC);
            RequestError::new(ErrorCode::NotCoordinator, message)
        })?;
        let index = topic::partition_of(key, topic.partitions.len());
        let partition = topic.partition(index).expect("its number is below their count");
        let leader = partition.leader.ok_or_else(|| {
            let message = format!(
                "the {}'s partition {index} of \"{}\" has no leader at the moment",
                M::ENTITY_NAME,
                M::TOPIC
            );
            RequestError::new(ErrorCode::NotCoordinator, message)
        })?;
        let id = TopicPartition { topic: topic.id, partition: index };
        Ok(CoordinatorLocation { partition: id, leader, leader_epoch: partition.leader_epoch })
    }

    pub async fn send_to(&self, principal: &str, partition: TopicPartition, request: M::Request) -> Reply<M> {
        let queue = self.lock_queues().get(&partition).cloned();
        queue.ok_or(Rejection::Loading)?.send(principal, request).await
    }

    /// Reads the memory of the active coordinators that respond in time. Unlike a request, it appends nothing and waits for no commit.
    pub async fn inspect_all<T: Send + 'static>(
        &self,
        read: impl Fn(PartitionIndex, &Coordinator<M>) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        self.inspect_where(|_| true, read).await
    }

    /// Like [`Self::inspect_all`] for the coordinators of some partitions.
    pub(crate) async fn inspect_where<T: Send + 'static>(
        &self,
        is_wanted: impl Fn(&TopicPartition) -> bool,
        read: impl Fn(PartitionIndex, &Coordinator<M>) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let mut replies = Vec::new();
        for (id, queue) in self.lock_queues().iter().filter(|(id, _)| is_wanted(id)) {
            let (read, index, (sender, reply)) = (read.clone(), id.partition, oneshot::channel());
            let inspect = move |coordinator: &Coordinator<M>| drop(sender.send(read(index, coordinator)));
            if queue.messages.try_send(Message::Inspect(Box::new(inspect))).is_ok() {
                replies.push(timeout(INSPECT_TIMEOUT, reply));
            }
        }
        join_all(replies).await.into_iter().filter_map(|it| it.ok()?.ok()).collect()
    }

    /// Like [`Self::inspect_all`] for these coordinators. Fails unless each is active in the given leader epoch.
    pub async fn inspect_each<T: Send + 'static>(
        &self,
        coordinators: &[(TopicPartition, LeaderEpoch)],
        read: fn(&Coordinator<M>) -> T,
    ) -> Result<Vec<T>, RequestError> {
        let found = self.inspect_all(move |index, it| ((index, it.active_epoch()), read(it))).await;
        let mut found: HashMap<_, _> = found.into_iter().collect();
        let results = coordinators.iter().map(|(id, epoch)| {
            found.remove(&(id.partition, Some(*epoch))).ok_or_else(|| {
                RequestError::unavailable(&format!(
                    "the coordinator of {}-{} is not ready",
                    M::TOPIC,
                    id.partition
                ))
            })
        });
        results.collect()
    }

    pub(super) fn lock_queues(&self) -> MutexGuard<'_, HashMap<TopicPartition, Arc<Queue<M>>>> {
        self.running.lock().expect("the lock is not poisoned")
    }

    /// Until shutdown, each local replica of the internal topic has a runner that detects its leadership.
    pub async fn supervise(
        self: Arc<Self>,
        clock: SystemClock,
        partitions: Partitions,
        mut stopping: Stopping,
    ) {
        let mut image = self.metadata.changes();
        let topics = Arc::<TopicCache>::default();
        let mut runtime = None;
        let mut tasks = JoinSet::new();
        loop {
            let current = image.borrow_and_update().clone();
            if let Some(topic) = current.topic_named(M::TOPIC).map(|topic| topic.id) {
                for id in local_replicas(&current, topic, self.broker) {
                    if !self.lock_queues().contains_key(&id) {
                        let (messages, receiver) = Queue::new();
                        self.lock_queues().insert(id, messages);
                        let runner = Runner::new(
                            id,
                            clock.clone(),
                            self.metadata.clone(),
                            receiver,
                            topics.clone(),
                            self.context.clone(),
                        );
                        let partitions = partitions.clone();
                        let running = async move {
                            runner.run(partitions).await;
                            id
                        };
                        tasks.spawn_on(running, runtime.get_or_insert_with(start_runtime::<M>).handle());
                    }
                }
            }
            tokio::select! {
                changed = image.changed() => if changed.is_err() { return },
                // Aborting the runners releases their partition handles.
                () = stopping.wait_for_stop() => return tasks.shutdown().await,
                Some(ended) = tasks.join_next(), if !tasks.is_empty() => {
                    let id = ended.expect("a coordinator does not panic");
                    self.lock_queues().remove(&id);
                }
            }
        }
    }
}

fn start_runtime<M: HostedCoordinator>() -> DedicatedRuntime {
    let threads = std::thread::available_parallelism().map_or(0, usize::from).clamp(THREADS_MIN, THREADS_MAX);
    let name = format!("{}s", M::ENTITY_NAME);
    DedicatedRuntime::start(
        Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_time(),
    )
    .expect("a runtime without I/O opens no file")
}

fn local_replicas(image: &Image, topic: TopicId, broker: BrokerId) -> Vec<TopicPartition> {
    let Some(known) = image.topic(topic) else { return Vec::new() };
    let local_replicas = known.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
    local_replicas.map(|partition| TopicPartition { topic, partition: partition.index }).collect()
}
