//! Starts and stops the shards, their flushers, and the assigner.

use std::io;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quire_base::tasks::spawn_blocking;
use quire_base::threads;
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposalThrottle};
use quire_protocol::{BrokerId, limits};
use quire_storage::disk::Disk;
use quire_storage::{Journal, OpenSegments, SpaceFloor};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::assigner::Assigner;
use crate::disk::flush::{FlusherQueue, Flushers};
use crate::disk_health::DiskHealth;
use crate::event::queue::event_queue;
use crate::event::router::{DirectSender, Router, ShardSender, TaskWaker};
use crate::event::{Closed, Event, Outgoing};
use crate::event_loop::run::{self, EventLoop, Inbox, Outputs, SharedLoop};
use crate::follower::credit::CreditPool;
use crate::lookup::Partitions;
use crate::maintenance::idle::CHECKPOINTS_PER_CHECK;
use crate::maintenance::producer_memory::ProducerBudget;
use crate::maintenance::recovery_budget::RecoveryBudget;
use crate::maintenance::scrubbing::ScrubOptions;
use crate::metrics::ShardMetrics;
use crate::replica::limits::Limits;
use crate::shard::{Budgets, Shard};
use crate::store::Store;

/// Settings for a broker's shards.
#[derive(Debug, Clone)]
pub struct ShardsOptions {
    /// This broker's id.
    pub broker: BrokerId,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The directory that holds the logs: `<data>/topics`.
    pub dir: PathBuf,
    /// The journal that takes the logs' small syncs. The caller closes it after the shards.
    pub journal: Option<Journal>,
    /// The free space that the logs leave on the disk.
    pub floor: Option<SpaceFloor>,
    /// The number of shards, at least 1. More than the number of cores gains nothing.
    pub shards: usize,
    /// The number of flushers, and of threads that open logs; `None`: the defaults.
    pub disk_threads: Option<NonZero<usize>>,
    pub clock: Arc<dyn Clock>,
    /// How often retention checks every partition.
    pub retention_interval: Duration,
    /// How long a deleted topic's files stay.
    pub deletion_grace: Duration,
    /// A follower that lags by more than this leaves the ISR.
    pub replica_lag: Duration,
    /// Maximum bytes that leaders have sent and that are not appended yet, over all shards and beyond each partition's smallest credit.
    pub fetch_bytes: usize,
    /// Idle logs close their files while more logs than this have one open, over all shards.
    pub open_logs_max: usize,
    /// How many descriptors the logs keep open for their readers, at least 1.
    pub open_segments_max: usize,
    /// The memory for the state of idempotent producers, over all shards.
    pub producer_bytes: usize,
    /// Settings of the background check of logs for damage. The rate is for all shards together.
    pub scrub: ScrubOptions,
    /// The broker epoch, once the broker has registered. Until then it neither leads nor follows.
    pub registration: watch::Receiver<Option<u64>>,
    /// Receives the shards' outgoing requests, each with its shard's index.
    pub outgoing: mpsc::UnboundedSender<(usize, Outgoing)>,
    /// The shards' counters.
    pub metrics: Arc<ShardMetrics>,
}

impl ShardsOptions {
    /// The default for `retention_interval`.
    pub const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
}

/// The running shards.
#[derive(Debug)]
pub struct Shards {
    partitions: Partitions,
    shards: Vec<ShardThread>,
    assigner: tokio::task::JoinHandle<()>,
    flushers: Flushers,
}

#[derive(Debug)]
struct ShardThread {
    sender: ShardSender,
    thread: JoinHandle<()>,
}

impl Shards {
    /// Starts shards and flushers, and begins to follow the metadata. Partitions are opened from here on;
    /// [`Partitions::wait_all_open`] waits for them. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the operating system gives no more threads.
    ///
    /// # Panics
    /// If there is to be no shard.
    pub fn start(options: ShardsOptions, metadata: Arc<dyn Metadata>) -> io::Result<Shards> {
        assert!(options.shards > 0, "partitions need a shard");
        let flusher_count = options.disk_threads.map_or(limits::FLUSHERS, NonZero::get);
        let opener_count = options.disk_threads.map_or(limits::OPENERS, NonZero::get);
        let health =
            DiskHealth::new(options.shards, flusher_count + 1, options.replica_lag, Arc::clone(&metadata));
        if let Some(floor) = &options.floor {
            health.watch_floor(floor.clone());
        }
        let (queue, flushers) = Flushers::start(flusher_count, opener_count, &options.metrics, &health)?;
        let budgets = Budgets {
            floor: options.floor.clone(),
            producers: ProducerBudget::new(options.producer_bytes, options.shards),
            recovery: RecoveryBudget::new(options.shards),
            credit: CreditPool::new(options.fetch_bytes),
            open_segments: OpenSegments::new(options.open_segments_max),
        };
        let start = |number| start_shard(number, &options, &queue, &health, &budgets);
        let shards = (0..options.shards).map(start).collect::<io::Result<Vec<_>>>()?;
        let queues = shards.iter().map(|shard| shard.sender.requests.clone()).collect();
        let router = Router(shards.iter().map(|shard| shard.sender.clone()).collect());
        let store = Store { disk: options.disk, dir: options.dir };
        let partitions =
            Partitions::new(metadata.clone(), options.broker, queues, router, health, store.clone());
        let assigner = Assigner {
            broker: options.broker,
            store,
            journal: options.journal,
            senders: shards.iter().map(|shard| shard.sender.clone()).collect(),
            partitions: partitions.clone(),
            metadata,
            clock: options.clock,
            deletion_grace: options.deletion_grace,
            floor: options.floor,
            retry_interval: options.retention_interval,
            registration: options.registration,
            reports: ProposalThrottle::new(Duration::MAX),
        };
        Ok(Shards {
            partitions,
            shards,
            assigner: threads::spawn_task("assigner", assigner.follow_metadata()),
            flushers,
        })
    }

    /// Returns the partitions, for handlers to look up.
    pub fn partitions(&self) -> Partitions {
        self.partitions.clone()
    }

    /// Rejects new requests, replies to accepted ones, syncs and closes every log, and joins the threads.
    pub async fn close(self) -> Closed {
        self.assigner.abort();
        self.partitions.mark_assigner_stopped();
        let mut total = Closed::default();
        let mut receivers = Vec::new();
        for shard in &self.shards {
            let (done, answer) = oneshot::channel();
            shard.sender.direct.send(Event::Close { done });
            receivers.push(answer);
        }
        for answer in receivers {
            let closed = answer.await.expect("a shard replies before it stops");
            total.partitions += closed.partitions;
            total.clean += closed.clean;
        }
        let shards = self.shards;
        let flushers = self.flushers;
        let join = move || {
            for shard in shards {
                if shard.thread.join().is_err() {
                    tracing::error!("a shard thread panicked");
                }
            }
            flushers.join();
        };
        if spawn_blocking(join).await.is_err() {
            tracing::error!("waiting for the shards to end failed");
        }
        total
    }
}

fn start_shard(
    number: usize,
    options: &ShardsOptions,
    flushers: &FlusherQueue,
    health: &Arc<DiskHealth>,
    budgets: &Budgets,
) -> io::Result<ShardThread> {
    let (requests, requests_in) = mpsc::channel(limits::SHARD_QUEUE_EVENTS);
    let (direct, direct_in) = event_queue();
    let task = Arc::new(Notify::new());
    let waker = Waker::from(Arc::new(TaskWaker(Arc::clone(&task))));
    let inbox = Inbox { requests: requests_in, waker, direct: direct_in };
    let store = Store { disk: options.disk.clone(), dir: options.dir.clone() };
    let now = options.clock.now();
    let metrics = options.metrics.clone();
    let limits = Limits {
        replica_lag: options.replica_lag,
        open_logs_max: options.open_logs_max / options.shards,
        idle_checkpoint_pause: options.retention_interval * options.shards as u32 / CHECKPOINTS_PER_CHECK,
        ..Limits::default()
    };
    let mut shard = Shard::new(now, options.broker, store, options.retention_interval, limits, metrics);
    shard.use_budgets(budgets);
    if let Some(journal) = &options.journal {
        shard.use_journal(journal.clone());
    }
    let bytes_per_second = options.scrub.bytes_per_second.div_ceil(options.shards as u64);
    shard.scrub(now, ScrubOptions { bytes_per_second, ..options.scrub });
    let outgoing = options.outgoing.clone();
    let health = health.clone();
    let clock = options.clock.clone();
    let flushers = flushers.clone();
    let events = direct.clone();
    let woken = Arc::clone(&task);
    let light_nanos = Arc::new(AtomicU64::new(0));
    let counted_nanos = Arc::clone(&light_nanos);
    let shared = Arc::new(SharedLoop::default());
    let borrowed = Arc::downgrade(&shared);
    let thread = threads::spawn(format!("shard-{number}"), move || {
        let back = DirectSender { events, thread: thread::current(), task: Arc::clone(&woken) };
        let outputs = Outputs { number, health, back, flushers, light_nanos: counted_nanos, outgoing };
        run::run_on_thread(&shared, EventLoop::new(shard, inbox, outputs, clock));

        // The task ends when it finds the loop gone.
        drop(shared);
        woken.notify_one();
    })?;

    threads::spawn_task(
        "shard",
        run::run_on_runtime(number, borrowed, Arc::clone(&task), thread.thread().clone()),
    );
    let direct = DirectSender { events: direct, thread: thread.thread().clone(), task };
    Ok(ShardThread { sender: ShardSender { requests, direct, light_nanos }, thread })
}
