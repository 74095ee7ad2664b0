//! Sizes a broker's buffers and threads by its memory limit.
//!
//! At [`AMPLE_MEMORY_BYTES`] or more, budgets have full size. Below that all shrink in proportion, each to a
//! floor. Most of the limit stays free, as the page cache, sockets and partitions count against it too.

use std::num::NonZero;

use quire_protocol::limits;

use super::archive;

/// The smallest limit at which all budgets have their full size (bytes).
const AMPLE_MEMORY_BYTES: usize = 2 * 1024 * 1024 * 1024;
/// The memory needed per shard or validation thread, each of which may hold a compaction's keys or
/// decompressed records (bytes).
const BYTES_PER_THREAD: usize = 64 * 1024 * 1024;
/// The smallest budget for batches. No single reservation may exceed half of a budget (bytes).
pub(super) const BATCHES_BYTES_MIN: usize = 2 * limits::BATCH_BYTES_MAX;
/// Producer state may take this fraction of the limit. It grows with the partitions and the clients, so it has no full size.
const PRODUCER_STATE_DIVISOR: usize = 8;
/// The smallest budget for producer state, which holds the most producers of one partition (bytes).
const PRODUCER_BYTES_MIN: usize = 8 * 1024 * 1024;
/// The budget for producer state without a memory limit (bytes).
const PRODUCER_BYTES_DEFAULT: usize = 1024 * 1024 * 1024;

/// The sizes that follow from a memory limit. Options override `produce_bytes`, `cold_read_bytes` and the number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budgets {
    /// Memory for batches received and not yet acknowledged.
    pub produce_bytes: usize,
    /// Memory for data read from disk and not yet delivered to the client.
    pub cold_read_bytes: usize,
    /// The default of `archive.cache_bytes`.
    pub(super) archive_cache_bytes: usize,
    /// Memory for frames fetched from leaders and not yet appended.
    pub replica_bytes: usize,
    /// Memory for the state of idempotent producers in all replicas.
    pub producer_bytes: usize,
    /// The size of each budget for requests and responses that carry no records.
    pub rpc_bytes: usize,
    /// The flow-control window of a native connection.
    pub connection_window_bytes: u32,
    /// The flow-control window of a native stream.
    pub stream_window_bytes: u32,
    /// Threads for CPU-bound work.
    pub threads: usize,
}

impl Budgets {
    /// Returns the budgets for this process. The CPU count respects the cgroup's quota and cpuset.
    pub(crate) fn for_memory_limit(limit_bytes: Option<usize>) -> Budgets {
        Budgets::new(limit_bytes, std::thread::available_parallelism().map_or(1, NonZero::get))
    }

    fn new(limit_bytes: Option<usize>, processors: usize) -> Budgets {
        let producer_bytes =
            limit_bytes.map_or(PRODUCER_BYTES_DEFAULT, |limit| limit / PRODUCER_STATE_DIVISOR);
        let limit_bytes = limit_bytes.unwrap_or(usize::MAX);
        let scaled =
            |full: usize, floor: usize| (limit_bytes / (AMPLE_MEMORY_BYTES / full)).clamp(floor, full);
        let window = |full: u32| scaled(full as usize, full as usize / 16) as u32;
        Budgets {
            produce_bytes: scaled(limits::PRODUCE_MEMORY_BYTES_DEFAULT, BATCHES_BYTES_MIN),
            cold_read_bytes: scaled(limits::COLD_READ_MEMORY_BYTES_DEFAULT, BATCHES_BYTES_MIN),
            archive_cache_bytes: scaled(archive::CACHE_BYTES_DEFAULT, archive::CACHE_BYTES_MIN),
            replica_bytes: scaled(limits::REPLICA_MEMORY_BYTES, limits::FETCH_CREDIT_BYTES_MAX),
            producer_bytes: producer_bytes.max(PRODUCER_BYTES_MIN),
            rpc_bytes: scaled(limits::RPC_MEMORY_BYTES, 2 * limits::RPC_CONNECTION_BYTES),
            connection_window_bytes: window(limits::CONNECTION_WINDOW_BYTES),
            stream_window_bytes: window(limits::STREAM_WINDOW_BYTES),
            threads: (limit_bytes / BYTES_PER_THREAD).clamp(1, processors),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn budgets_shrink_with_the_limit_down_to_their_floors() {
        let sizes = |limit_mib: Option<usize>| {
            let it = Budgets::new(limit_mib.map(|limit| limit * MIB), 64);
            let window = it.connection_window_bytes as usize;
            let bytes = [it.produce_bytes, it.cold_read_bytes, it.replica_bytes, it.rpc_bytes, window];
            (bytes.map(|bytes| bytes / MIB), it.threads)
        };
        assert_eq!(sizes(None), ([256, 64, 128, 64, 16], 64));
        assert_eq!(sizes(Some(2048)), ([256, 64, 128, 64, 16], 32));
        assert_eq!(sizes(Some(512)), ([64, 32, 32, 16, 4], 8));
        assert_eq!(sizes(Some(256)), ([32, 32, 16, 16, 2], 4));
        assert_eq!(sizes(Some(1)), ([32, 32, 4, 16, 1], 1));
    }

    #[test]
    fn explicit_options_override_the_limit() {
        let parse = |text: &str| {
            let config = Config::parse(&format!("[memory]\nlimit_bytes = '64MiB'\n{text}"), "quire.toml", []);
            config
                .map(|it| (it.memory.produce_bytes / MIB, it.memory.cold_read_bytes / MIB, it.broker.shards))
        };
        assert_eq!(parse("").expect("valid"), (32, 32, 1));
        let explicit = "produce_bytes = '1GiB'\ncold_read_bytes = '100MiB'\n[broker]\nshards = 5";
        assert_eq!(parse(explicit).expect("valid"), (1024, 100, 5));
    }

    /// A number without a unit is bytes, and is usually meant as MiB.
    #[test]
    fn a_limit_below_one_mebibyte_is_rejected() {
        let error = Config::parse("[memory]\nlimit_bytes = 512", "quire.toml", []).expect_err("too small");
        assert!(error.to_string().starts_with("memory.limit_bytes = \"512\""), "{error}");
    }
}
