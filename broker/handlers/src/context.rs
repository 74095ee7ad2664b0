//! Broker state shared by all connections.

use std::sync::Arc;

use quire_base::budget::Budget;
use quire_engine::controller::Image;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::{Metadata, ProposalThrottle};
use quire_protocol::limits;
use quire_shard::Partitions;
use tokio::sync::{Mutex, Semaphore, watch};

use super::consumer_group::PATTERN_MATCHERS;
use super::features::Features;
use super::validation::ValidationPool;
use crate::audit::Event;
use crate::cluster::ClusterView;
use crate::config::{Budgets, Config};
use crate::identity::BrokerIdentity;
use crate::metrics::Metrics;
use crate::shutdown::{ActiveCount, Stopping};

/// The state that belongs to no single feature. A feature keeps its own behind its handle in [`Features`].
pub(crate) struct Context {
    pub(crate) settings: Config,
    pub(crate) identity: BrokerIdentity,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) topic_changes: ProposalThrottle,
    pub(crate) cluster: ClusterView,
    pub(crate) partitions: Partitions,
    pub(crate) metrics: Metrics,
    pub(crate) memory: MemoryBudgets,
    /// Streams being served.
    pub(crate) streams: ActiveCount,
    /// Connections being served.
    pub(crate) connections: ActiveCount,
    /// The native ones among them, by transport.
    pub(crate) tcp_connections: ActiveCount,
    pub(crate) quic_connections: ActiveCount,
    /// The connections that a shutdown reports. A native connection counts from its hello, unless it is the built-in console's.
    pub(crate) client_connections: ActiveCount,
    pub(crate) stopping: Stopping,
    /// Whether this broker has a session with the controller. After an outage it resumes only once the metadata have caught up.
    pub(crate) is_alive: watch::Receiver<bool>,
    pub(crate) clock: SystemClock,
    /// Held while a change of many permissions or quotas is proposed.
    pub(crate) bulk_change: Mutex<()>,
    pub(crate) features: Features,
}

/// The broker's memory budgets, counted in bytes.
pub(crate) struct MemoryBudgets {
    /// The sizes derived from the memory limit.
    pub(crate) budgets: Budgets,
    /// Batches that are being received, or are not on this broker's disk yet.
    pub(crate) produce: Arc<Budget>,
    /// Unsent data read from disk: pages that must stay in the page cache, or heap if files are not mapped.
    pub(crate) cold_read: Arc<Budget>,
    /// One permit for each read-ahead call in progress.
    pub(crate) read_aheads: Arc<Semaphore>,
    /// Permits for timestamp lookups. Unlike reads, which wait for clients, they wait only for the disk.
    pub(crate) time_lookups: Arc<Budget>,
    /// Permits for the threads of requests that can compute for long.
    pub(crate) request_threads: Arc<Budget>,
    /// Permits for reads of a key.
    pub(crate) key_reads: Arc<Budget>,
    /// One permit for each subscription pattern being matched.
    pub(crate) pattern_matchers: Arc<Budget>,
    /// Threads and memory for validating produced records.
    pub(crate) validation: ValidationPool,
    /// Control requests being read, and responses being written.
    pub(crate) rpc: Arc<Budget>,
}

impl Context {
    pub(crate) fn image(&self) -> Arc<Image> {
        self.metadata.image()
    }

    /// See [`Partitions::wait_for_stranded_requests`].
    pub(crate) fn wait_for_stranded_requests(&self) -> impl Future<Output = ()> + use<> {
        self.partitions.wait_for_stranded_requests()
    }

    /// Records an event in the audit log. The event is not built while auditing is off.
    pub(crate) fn audit(&self, event: impl FnOnce() -> Event) {
        if let Some(log) = &self.features.audit {
            log.record(event());
        }
    }

    /// Returns how far this broker has applied the metadata log. A later [`Context::image`] is at least as new.
    pub(crate) fn applied_metadata_index(&self) -> u64 {
        self.metadata.quorum().applied
    }
}

impl MemoryBudgets {
    pub(crate) fn new(settings: &Config) -> MemoryBudgets {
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
