//! Broker state shared by all connections.

use std::sync::Arc;

use quire_base::budget::Budget;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::Image;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::{Metadata, ProposalThrottle};
use quire_node::config::{Budgets, Config};
use quire_node::identity::BrokerIdentity;
use quire_node::shutdown::{ActiveCount, Stopping};
use quire_protocol::limits;
use quire_services::audit::Event;
use quire_services::metrics::Metrics;
use quire_shard::Partitions;
use tokio::sync::{Mutex, Semaphore, watch};

use super::consumer_group::PATTERN_MATCHERS;
use super::features::Features;
use super::validation::ValidationPool;

/// The state that belongs to no single feature. A feature keeps its own behind its handle in [`Features`].
pub struct Context {
    pub settings: Config,
    pub identity: BrokerIdentity,
    pub metadata: Arc<dyn Metadata>,
    pub topic_changes: ProposalThrottle,
    pub cluster: ClusterView,
    pub partitions: Partitions,
    pub metrics: Metrics,
    pub memory: MemoryBudgets,
    /// Streams being served.
    pub streams: ActiveCount,
    /// Connections being served.
    pub connections: ActiveCount,
    /// The native ones among them, by transport.
    pub tcp_connections: ActiveCount,
    pub quic_connections: ActiveCount,
    /// The connections that a shutdown reports. A native connection counts from its hello, unless it is the built-in console's.
    pub client_connections: ActiveCount,
    pub stopping: Stopping,
    /// Whether this broker has a session with the controller. After an outage it resumes only once the metadata have caught up.
    pub is_alive: watch::Receiver<bool>,
    pub clock: SystemClock,
    /// Held while a change of many permissions or quotas is proposed.
    pub bulk_change: Mutex<()>,
    pub features: Features,
}

/// The broker's memory budgets, counted in bytes.
pub struct MemoryBudgets {
    /// The sizes derived from the memory limit.
    pub budgets: Budgets,
    /// Batches that are being received, or are not on this broker's disk yet.
    pub produce: Arc<Budget>,
    /// Unsent data read from disk: pages that must stay in the page cache, or heap if files are not mapped.
    pub cold_read: Arc<Budget>,
    /// One permit for each read-ahead call in progress.
    pub(crate) read_aheads: Arc<Semaphore>,
    /// Permits for timestamp lookups. Unlike reads, which wait for clients, they wait only for the disk.
    pub(crate) time_lookups: Arc<Budget>,
    /// Permits for the threads of requests that can compute for long.
    pub request_threads: Arc<Budget>,
    /// Permits for reads of a key.
    pub(crate) key_reads: Arc<Budget>,
    /// One permit for each subscription pattern being matched.
    pub(crate) pattern_matchers: Arc<Budget>,
    /// Threads and memory for validating produced records.
    pub validation: ValidationPool,
    /// Control requests being read, and responses being written.
    pub rpc: Arc<Budget>,
}

impl Context {
    pub fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// See [`Partitions::wait_for_stranded_requests`].
    pub fn wait_for_stranded_requests(&self) -> impl Future<Output = ()> + use<> {
        self.partitions.wait_for_stranded_requests()
    }

    /// Records an event in the audit log. The event is not built while auditing is off.
    pub fn audit(&self, event: impl FnOnce() -> Event) {
        if let Some(log) = &self.features.audit {
            log.record(event());
        }
    }

    /// Returns how far this broker has applied the metadata log. A later [`Context::image`] is at least as new.
    pub fn applied_metadata_index(&self) -> u64 {
        self.metadata.quorum().applied
    }
}

impl MemoryBudgets {
    pub fn new(settings: &Config) -> MemoryBudgets {
        let produce = settings.memory.produce_bytes;
        let cold_read = settings.memory.cold_read_bytes;
        // The largest batch must fit, or it could never be received.
        let produce_share = (produce / limits::PRODUCE_MEMORY_SHARES).max(limits::BATCH_BYTES_MAX);
        let budgets = settings.memory;
        MemoryBudgets {
            budgets,
            produce: Budget::new(produce, produce_share),
            cold_read: Budget::new(cold_read, cold_read / 4),
            read_aheads: Arc::new(Semaphore::new(limits::READ_AHEADS)),
            time_lookups: Budget::new(limits::TIME_LOOKUPS_MAX, 1),
            request_threads: Budget::new(limits::REQUEST_THREADS_MAX, limits::REQUEST_THREADS_PER_CONNECTION),
            key_reads: Budget::new(limits::KEY_READS_MAX, limits::KEY_READS_PER_CONNECTION),
            pattern_matchers: Budget::new(PATTERN_MATCHERS, 1),
            validation: ValidationPool::new(budgets.threads),
            rpc: Budget::new(budgets.rpc_bytes, limits::RPC_CONNECTION_BYTES),
        }
    }
}
