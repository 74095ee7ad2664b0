//! Starts and stops the shards, their flushers, and the assigner that tells them what to own.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quire_protocol::{BrokerId, limits};
use quire_storage::disk::Disk;
use tokio::sync::{mpsc, oneshot, watch};

use super::assign::Assigner;
use super::core::Limits;
use super::doorbell::doorbell;
use super::event::{Closed, Event, Outgoing};
use super::flush::{FlusherQueue, Flushers};
use super::health::DiskHealth;
use super::partitions::Partitions;
use super::router::{Direct, Router, WayIn};
use super::run::{self, Exits, Inbox};
use super::scrubbing::ScrubOptions;
use super::{Shard, Store};
use crate::clock::Clock;
use crate::metadata_log::{Metadata, ProposalThrottle};
use crate::metrics::ShardMetrics;
use crate::threads;

/// How a broker keeps its partitions.
#[derive(Debug, Clone)]
pub struct ShardsOptions {
    /// The broker whose partitions these are.
    pub broker: BrokerId,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// `<data>/topics`
    pub dir: PathBuf,
    /// How many shards; at least 1. More than there are cores gains nothing.
    pub shards: usize,
    /// Where the time comes from.
    pub clock: Arc<dyn Clock>,
    /// How often retention looks at every partition.
    pub retention_interval: Duration,
    /// How long a deleted topic's files stay.
    pub deletion_grace: Duration,
    /// A follower further behind than this leaves the in-sync replicas.
    pub replica_lag: Duration,
    /// What leaders may have sent that is not appended yet, over all shards (bytes).
    pub fetch_bytes: usize,
    /// How the logs are read again to find damage, over all shards.
    pub scrub: ScrubOptions,
    /// The broker's registration, once it is registered: it plays no part in any partition before.
    pub registration: watch::Receiver<Option<u64>>,
    /// Where shards leave what is not about their own disk, each with its number.
    pub(crate) outgoing: mpsc::UnboundedSender<(usize, Outgoing)>,
    /// What is counted.
    pub(crate) metrics: Arc<ShardMetrics>,
}

impl ShardsOptions {
    /// How often retention looks at every partition, by default.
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

/// One shard, as the rest of the pool reaches it.
#[derive(Debug)]
struct ShardThread {
    way_in: WayIn,
    thread: JoinHandle<()>,
}

impl Shards {
    /// Starts shards and flushers, and begins to follow the metadata. Partitions are opened from here on;
    /// [`Partitions::all_opened`] waits for them. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the operating system gives no more threads.
    ///
    /// # Panics
    /// If there is to be no shard.
    pub fn start(options: ShardsOptions, metadata: Arc<dyn Metadata>) -> io::Result<Shards> {
        assert!(options.shards > 0, "partitions need a shard");
        let health =
            DiskHealth::new(options.shards, limits::FLUSHERS, options.replica_lag, Arc::clone(&metadata));
        let (queue, flushers) =
            Flushers::start(limits::FLUSHERS, limits::OPENERS, &options.metrics, &health)?;
        let start = |number| start_shard(number, &options, &queue, &health);
        let shards = (0..options.shards).map(start).collect::<io::Result<Vec<_>>>()?;
        let queues = shards.iter().map(|shard| shard.way_in.requests.clone()).collect();
        let router = Router(shards.iter().map(|shard| shard.way_in.direct.clone()).collect());
        let store = Store { disk: options.disk, dir: options.dir };
        let partitions =
            Partitions::new(metadata.clone(), options.broker, queues, router, health, store.clone());
        let assigner = Assigner {
            broker: options.broker,
            store,
            ways_in: shards.iter().map(|shard| shard.way_in.clone()).collect(),
            partitions: partitions.clone(),
            metadata,
            clock: options.clock,
            deletion_grace: options.deletion_grace,
            retry_interval: options.retention_interval,
            registration: options.registration,
            reports: ProposalThrottle::new(Duration::MAX),
        };
        Ok(Shards {
            partitions,
            shards,
            assigner: threads::spawn_task("assigner", assigner.follow()),
            flushers,
        })
    }

    /// The partitions, for handlers to look up.
    pub fn partitions(&self) -> Partitions {
        self.partitions.clone()
    }

    /// Takes nothing more, answers what was taken, syncs and closes every log, and ends the threads.
    pub async fn close(self) -> Closed {
        self.assigner.abort();
        self.partitions.end_assignment();
        let mut total = Closed::default();
        let mut answers = Vec::new();
        for shard in &self.shards {
            let (done, answer) = oneshot::channel();
            shard.way_in.direct.send(Event::Close { done });
            answers.push(answer);
        }
        for answer in answers {
            let closed = answer.await.expect("a shard answers before it ends");
            total.partitions += closed.partitions;
            total.clean += closed.clean;
        }
        let (shards, flushers) = (self.shards, self.flushers);
        let join = move || {
            for shard in shards {
                if shard.thread.join().is_err() {
                    tracing::error!("a shard thread panicked");
                }
            }
            flushers.join();
        };
        if tokio::task::spawn_blocking(join).await.is_err() {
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
) -> io::Result<ShardThread> {
    let (requests, requests_in) = mpsc::channel(limits::SHARD_QUEUE_EVENTS);
    let (direct, direct_in) = crossbeam_channel::unbounded();
    let (doorbell, rings) = doorbell();
    let inbox = Inbox { requests: requests_in, doorbell, direct: direct_in };
    let store = Store { disk: options.disk.clone(), dir: options.dir.clone() };
    let (now, metrics) = (options.clock.now(), options.metrics.clone());
    let limits = Limits {
        replica_lag: options.replica_lag,
        fetch_bytes: options.fetch_bytes / options.shards,
        ..Limits::default()
    };
    let mut shard = Shard::new(now, options.broker, store, options.retention_interval, limits, metrics);
    let bytes_per_second = options.scrub.bytes_per_second.div_ceil(options.shards as u64);
    shard.scrub(now, ScrubOptions { bytes_per_second, ..options.scrub });
    let (outgoing, health) = (options.outgoing.clone(), health.clone());
    let (clock, flushers, events) = (options.clock.clone(), flushers.clone(), direct.clone());
    let thread = threads::spawn(format!("shard-{number}"), move || {
        let back = Direct { events, shard: thread::current() };
        let exits = Exits { number, health: &health, back: &back, flushers: &flushers, outgoing: &outgoing };
        run::run(shard, inbox, &exits, &*clock);
    })?;
    let direct = Direct { events: direct, shard: thread.thread().clone() };
    let parked = thread.thread().clone();
    threads::spawn_task("doorbell", rings.answer(move || parked.unpark()));
    Ok(ShardThread { way_in: WayIn { requests, direct }, thread })
}
