//! The result of a benchmark: the object that `--json` prints, `--report` draws and `compare` reads.
//!
//! It holds the settings, the machine, every repetition and every second of each. Fields may be added, but
//! never renamed or removed; [`FORMAT_VERSION`] changes only if that rule has to be broken.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The version of this object's layout.
pub const FORMAT_VERSION: u32 = 1;

/// One benchmark: the same settings, run one or more times.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The [`FORMAT_VERSION`] of the Quire release that wrote the report.
    pub format: u32,
    /// Quire's version.
    pub version: String,
    /// When the first repetition started (milliseconds since 1970 UTC).
    pub started_at: i64,
    /// A one-line description with every setting that affects the result.
    pub title: String,
    /// The requested settings.
    pub settings: Settings,
    /// The machine that the benchmark ran on.
    pub machine: Machine,
    /// The transport and the path to the brokers. Reports of earlier releases lack it.
    pub network: Option<Network>,
    /// Every repetition, in order.
    pub runs: Vec<Run>,
    /// Medians and ranges over all repetitions.
    pub summary: Summary,
    /// The result of `--p99`. [`Report::runs`] then has the repetitions at the requested rate, or else at the highest one.
    pub search: Option<Search>,
}

/// The search for the highest rate that meets a limit on the p99.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Search {
    /// Records per second without a schedule; `None` if no such load was sent.
    pub flat_out_rate: Option<f64>,
    /// The highest rate that met the limit, to within a tenth; `None` if none did, or if only [`Settings::rate`] was tried.
    pub highest_rate: Option<f64>,
    /// Whether [`Settings::rate`] met the limit, if a rate was given.
    pub is_carried: Option<bool>,
    /// The highest rate divided by [`Settings::rate`].
    pub headroom: Option<f64>,
    /// Whether the benchmark's own machine, and not the cluster, may have been the limit.
    pub is_client_limit: bool,
    /// The rates that were tried, ascending.
    pub steps: Vec<Step>,
    /// The rates that missed the limit before any rate met it, and that later steps have repeated or surpassed.
    #[serde(default)]
    pub cold_rates: Vec<f64>,
}

/// One rate of a search. Its figures are the medians of its repetitions, except for the p99.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The scheduled records per second.
    pub rate: f64,
    /// The median latency (microseconds): end to end if the scenario measures that, and otherwise until the acknowledgement.
    pub p50_us: Option<f64>,
    /// The 99th percentile of that latency in the worst repetition (microseconds).
    pub p99_us: Option<f64>,
    /// The cores that the load generator used.
    pub client_cores: f64,
    /// Whether the limit on the bytes ended a repetition too early to judge this rate.
    pub is_cut_short: bool,
    /// Whether a quota throttled a repetition.
    #[serde(default)]
    pub is_throttled: bool,
    /// Whether every repetition carried the rate within the limit.
    pub meets_limit: bool,
}

/// The brokers behind `--kafka`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KafkaBrokers {
    /// Apache Kafka, or another product.
    Kafka,
    /// Quire's listeners for Kafka's clients.
    Quire,
}

/// The kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// Producers only.
    Produce,
    /// Consumers only, reading a prefilled topic.
    Consume,
    /// Producers, and consumers that tail the topic.
    EndToEnd,
    /// Producers, and consumers that catch up from the log start.
    Mixed,
}

/// The settings of a benchmark.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The kind of load.
    pub scenario: Scenario,
    /// The address of the running cluster, or `None` if the benchmark started its own brokers.
    pub broker: Option<String>,
    /// The number of brokers of the running cluster, without those that were known to be down.
    pub brokers: Option<u32>,
    /// The number of the running cluster's brokers that were known to be down at the start.
    #[serde(default)]
    pub brokers_down: u32,
    /// Set if the load used Kafka's protocol.
    pub kafka: Option<KafkaBrokers>,
    /// The properties file of `--command-config`.
    pub command_config: Option<String>,
    /// The transport that a flag, a variable or the profile insisted on: `tcp` or `quic`.
    pub transport: Option<String>,
    /// The MTU that `--mtu` gave the loopback of the benchmark's network namespace.
    pub mtu: Option<u32>,
    /// Producers, each with its own connection and task.
    pub producers: u32,
    /// Consumers, each with its own connection and task. With groups, each group has so many.
    pub consumers: u32,
    /// Consumer groups, each of which reads every record; 0 for consumers with fixed partitions.
    #[serde(default)]
    pub groups: u32,
    /// Topics.
    #[serde(default = "one")]
    pub topics: u32,
    /// Partitions of each topic.
    pub partitions: u32,
    /// Replicas of each partition.
    pub replicas: u32,
    /// Other topic settings that were given.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_config: BTreeMap<String, String>,
    /// The topic's `sync`: `always` or `interval`. Over Kafka's protocol, `as the broker does`.
    pub sync: String,
    /// The cipher of the connections, such as `AES_128_GCM`. Over Kafka's protocol, `TLS` or `plain text`.
    pub cipher: String,
    /// The requested value size: `1024`, `100..2000` (uniform), `100:9,10000:1` (weighted).
    pub record_size: String,
    /// The mean value size (bytes).
    pub record_size_mean: f64,
    /// The file whose lines are the values; `None` for random bytes.
    pub values: Option<String>,
    /// Distinct keys; 0 for records without a key.
    pub keys: u64,
    /// Largest batch (bytes).
    pub batch_bytes: u64,
    /// How long a batch waits for more records (milliseconds).
    pub linger_ms: f64,
    /// Limit on a producer's unacknowledged records; `None` if only its memory limits them.
    pub in_flight: Option<u32>,
    /// Compression of batches: `none`, `lz4`, `zstd`, …
    pub compression: String,
    /// `all`, `leader` or `none`.
    pub acks: String,
    /// Records per second of all producers, sent on schedule even if the broker stalls; `None` is unlimited.
    pub rate: Option<f64>,
    /// The limit on the p99 (milliseconds).
    pub p99_ms: Option<f64>,
    /// Whether the highest rate was searched although [`Settings::rate`] was given.
    #[serde(default)]
    pub searches_headroom: bool,
    /// The limit of `--store-max` (bytes).
    pub store_max_bytes: Option<u64>,
    /// How long a repetition is measured (seconds), unless [`Settings::count`] ends it.
    pub duration_seconds: Option<f64>,
    /// Records per repetition.
    pub count: Option<u64>,
    /// Records written before the measurement for consumers to read; 0 for none.
    #[serde(default)]
    pub prefill: u64,
    /// Memory pre-faulted for the page cache before each repetition (bytes).
    pub page_cache_warm_up_bytes: u64,
    /// Unmeasured load before each measurement (seconds).
    pub warm_up_seconds: f64,
    /// Whether every record's content, order and presence is checked.
    pub verify: bool,
    /// The number of repetitions.
    pub repeat: u32,
    /// The seed of record contents, keys and sizes.
    pub seed: u64,
}

impl Settings {
    /// Returns how often each record is consumed, if there are consumers.
    pub fn readers(&self) -> u64 {
        self.groups.max(1).into()
    }
}

impl Run {
    /// Returns the bytes of keys and values, divided by the bytes that they take after compression.
    pub fn compression_ratio(&self) -> Option<f64> {
        let flow = self.produced.or(self.consumed).filter(|flow| flow.records > 0)?;
        Some(flow.bytes as f64 / flow.records as f64 / self.compressed_bytes_per_record?)
    }

    /// Returns whether a partition had fewer replicas in sync than the settings name.
    pub fn is_degraded(&self, settings: &Settings) -> bool {
        self.in_sync_replicas_min.is_some_and(|in_sync| in_sync < settings.replicas)
    }

    /// Returns whether `--verify` has found a fault.
    pub fn is_unclean(&self) -> bool {
        self.verification.as_ref().is_some_and(|found| !found.is_clean)
    }
}

impl Machine {
    /// Returns whether the brokers' data was in memory, where a sync does nothing.
    pub fn has_data_in_memory(&self) -> bool {
        self.file_system.as_deref().is_some_and(super::machine::is_in_memory)
    }
}

fn one() -> u32 {
    1
}

/// The machine that a benchmark ran on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model.
    pub cpu: String,
    /// Cores that this process may use.
    pub cores: u32,
    /// Main memory (bytes).
    pub memory_bytes: u64,
    /// The operating system and its version.
    pub os: String,
    /// The file system of the broker's data, such as `ext4`, if known.
    pub file_system: Option<String>,
    /// Whether client and broker share this machine's cores.
    pub is_shared: bool,
}

/// The connections between a benchmark's clients and its brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The transports of the producers' and consumers' first connections: `quic`, `tcp` or both.
    pub transports: Vec<String>,
    /// Whether the brokers' address belongs to this machine.
    pub is_loopback: bool,
    /// The MTU of loopback, if the path is loopback and the system reports it.
    pub mtu: Option<u32>,
}

/// One repetition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The length of the measurement (seconds).
    pub seconds: f64,
    /// Acknowledged throughput, if there were producers.
    pub produced: Option<Throughput>,
    /// Consumed throughput, if there were consumers.
    pub consumed: Option<Throughput>,
    /// One distribution for each kind of latency in the scenario.
    pub latencies: Vec<Latency>,
    /// One entry per second.
    pub timeline: Vec<Second>,
    /// CPU time and memory of the load generator.
    pub client: ProcessUsage,
    /// CPU time and memory of the brokers, if they could be read.
    pub broker: Option<ProcessUsage>,
    /// The brokers' log syncs, if they could be read.
    pub syncs: Option<u64>,
    /// Syncs per acknowledged record.
    pub syncs_per_record: Option<f64>,
    /// Syncs per acknowledged batch.
    pub syncs_per_batch: Option<f64>,
    /// Each broker's load on its disk.
    #[serde(default)]
    pub disks: Vec<DiskLoad>,
    /// When the consumers of a mixed load had caught up (seconds, rounded up to an entry of the timeline); `None` if they never did.
    pub backlog_drained_seconds: Option<f64>,
    /// Records that were rejected or timed out, also during the warm-up.
    pub failed: u64,
    /// Records that were still on their way when the repetition had to end. Their latencies count up to that moment.
    #[serde(default)]
    pub unfinished: u64,
    /// Whether a producer got no acknowledgement while it waited for those records.
    #[serde(default)]
    pub is_stalled: bool,
    /// Whether the load ended early, because it had written as much as it may.
    #[serde(default)]
    pub is_cut_short: bool,
    /// The quota that throttled the load.
    pub throttled_by: Option<String>,
    /// The fewest in-sync replicas that a partition was seen with; `None` with one replica, or if no broker responded.
    pub in_sync_replicas_min: Option<u32>,
    /// With compression, the bytes that a record takes in one replica, with its share of its batch's header.
    pub compressed_bytes_per_record: Option<f64>,
    /// The result of `--verify`.
    pub verification: Option<Verification>,
}

/// What one broker asks of its volume. Unknown values are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct DiskLoad {
    /// Syncs of logs and of the journal.
    pub syncs_per_second: Option<f64>,
    /// Bytes written to the device, as the kernel counts them for the process. The file system's own journal is not included.
    pub written_bytes_per_second: Option<f64>,
}

/// Totals and throughput of a repetition.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    /// The number of records.
    pub records: u64,
    /// The total bytes of the records' keys and values.
    pub bytes: u64,
    /// Records per second.
    pub records_per_second: f64,
    /// Bytes per second.
    pub bytes_per_second: f64,
}

/// The event at which a latency ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LatencyKind {
    /// The producer receives the acknowledgement.
    Acknowledgement,
    /// A consumer receives the record.
    EndToEnd,
}

/// A distribution of latencies (microseconds).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The event at which the latencies end.
    pub kind: LatencyKind,
    /// Whether latencies start at the scheduled send (corrects coordinated omission) or at the actual one.
    pub is_corrected: bool,
    /// Records measured.
    pub count: u64,
    /// The minimum.
    pub min_us: f64,
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The 99.99th percentile.
    pub p9999_us: f64,
    /// The maximum.
    pub max_us: f64,
    /// The histogram, ascending. A bucket counts latencies above the previous `upper_us`, up to its own.
    pub buckets: Vec<Bucket>,
}

/// One bucket of a latency histogram.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    /// The inclusive upper bound (microseconds).
    pub upper_us: f64,
    /// The number of latencies in the bucket.
    pub count: u64,
}

/// One second of a repetition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// The end of this interval, in seconds since the measurement started. The last interval may be shorter.
    pub at: f64,
    /// Records acknowledged.
    pub produced_records: u64,
    /// Bytes acknowledged.
    pub produced_bytes: u64,
    /// Records consumed.
    pub consumed_records: u64,
    /// Bytes consumed.
    pub consumed_bytes: u64,
    /// Median acknowledgement latency (microseconds).
    pub acknowledgement_p50_us: Option<f64>,
    /// The p99 acknowledgement latency (microseconds).
    pub acknowledgement_p99_us: Option<f64>,
    /// Median end-to-end latency (microseconds).
    pub end_to_end_p50_us: Option<f64>,
    /// The p99 end-to-end latency (microseconds).
    pub end_to_end_p99_us: Option<f64>,
    /// CPU seconds of the load generator.
    pub client_cpu_seconds: f64,
    /// CPU seconds of the brokers.
    pub broker_cpu_seconds: Option<f64>,
    /// The broker's resident memory (bytes).
    pub broker_memory_bytes: Option<u64>,
    /// The brokers' log syncs.
    pub syncs: Option<u64>,
}

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// CPU seconds, user and system.
    pub cpu_seconds: f64,
    /// CPU seconds per 10⁹ bytes produced or consumed; `None` if there were none.
    pub cpu_seconds_per_gb: Option<f64>,
    /// Peak resident memory (bytes), mapped files included.
    pub memory_bytes_max: u64,
    /// Peak resident memory without the page cache (bytes), if the system reports it.
    pub anonymous_bytes_max: Option<u64>,
}

/// The result of reading back and checking every record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// Records read back.
    pub records: u64,
    /// Acknowledged records that are missing.
    pub lost: u64,
    /// Extra copies of records.
    pub duplicated: u64,
    /// Records out of their producer's send order.
    pub reordered: u64,
    /// Records whose bytes differ from those sent.
    pub altered: u64,
    /// Links of the hash chain that were recomputed and matched.
    pub chain_links: u64,
    /// Whether every check passed.
    pub is_clean: bool,
}

/// The median and range of each figure over all repetitions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// Records acknowledged per second.
    pub produced_records_per_second: Option<Spread>,
    /// Bytes acknowledged per second.
    pub produced_bytes_per_second: Option<Spread>,
    /// Records consumed per second.
    pub consumed_records_per_second: Option<Spread>,
    /// Bytes consumed per second.
    pub consumed_bytes_per_second: Option<Spread>,
    /// Acknowledgement latency.
    pub acknowledgement: Option<LatencySummary>,
    /// End-to-end latency.
    pub end_to_end: Option<LatencySummary>,
    /// Client CPU seconds per 10⁹ bytes.
    pub client_cpu_seconds_per_gb: Option<Spread>,
    /// Broker CPU seconds per 10⁹ bytes.
    pub broker_cpu_seconds_per_gb: Option<Spread>,
    /// The broker's peak resident memory (bytes).
    pub broker_memory_bytes_max: Option<Spread>,
    /// Syncs per acknowledged record.
    pub syncs_per_record: Option<Spread>,
    /// Syncs per acknowledged batch.
    pub syncs_per_batch: Option<Spread>,
    /// Records that were rejected or timed out, over all repetitions.
    pub failed: u64,
    /// Whether every repetition passed verification; `None` without `--verify`.
    pub is_clean: Option<bool>,
    /// Why the benchmark has failed; empty if it has passed.
    #[serde(default)]
    pub faults: Vec<String>,
}

/// A latency's percentiles over all repetitions (microseconds).
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LatencySummary {
    /// The median latency.
    pub p50_us: Spread,
    /// The 99th percentile.
    pub p99_us: Spread,
    /// The 99.9th percentile.
    pub p999_us: Spread,
    /// The maximum.
    pub max_us: Spread,
}

/// The median and range of a figure over several repetitions.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The median; for an even count, the mean of the middle two.
    pub median: f64,
    /// The minimum.
    pub min: f64,
    /// The maximum.
    pub max: f64,
}
