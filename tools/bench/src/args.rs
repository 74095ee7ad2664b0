//! The benchmark's flags, and their validation into one [`Plan`] per combination of a matrix.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quire_client::{Acks, Cipher, Compression};
use quire_command::failure::Failure;
use quire_command::flags::{parse_bytes, parse_key_value, path_parser};
use quire_command::output;
use quire_command::time::parse_duration;
use quire_protocol::{CollectBTree, limits, quantity};

use super::broker::{Endpoint, RunningCluster};
use super::payload::{ContentSettings, STAMP_LEN};
use super::probe::AdminUrl;
use super::report::{KafkaBrokers, Scenario, Settings};
use super::size::{RecordSize, RecordSizes};
use super::values::Values;
use super::warm_up;

/// Limit on producers and on consumers, because each has its own socket.
const CLIENTS_MAX: i64 = 10_000;
const TOPICS_MAX: i64 = 10_000;
/// Limit on distinct keys, because they are kept in memory.
const KEYS_MAX: u64 = 1_000_000;
/// From the smallest MTU of IPv6 to the default of Linux's loopback.
const MTU_RANGE: RangeInclusive<i64> = 1280..=65_536;
const PREFILL_BYTES: u64 = 1024 * 1024 * 1024;
const DURATION_DEFAULT: Duration = Duration::from_secs(5);
const WARM_UP_DEFAULT: Duration = Duration::from_secs(1);

/// What every scenario takes.
#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// Producers, each with a connection of its own
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX), help_heading = "Load")]
    producers: u32,
    /// Consumers, each with a connection of its own; they share out the partitions [default: 1; produce: none]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX), help_heading = "Load")]
    consumers: Option<u32>,
    /// Consumer groups of --consumers members; each reads every record and commits (end-to-end, mixed) [default: none]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX), help_heading = "Load")]
    groups: Option<u32>,
    /// Size of a value: 1KiB, from..to (100..2000), or weighted (100:9,10000:1)
    #[arg(long, value_name = "SIZE", default_value = "1KiB", help_heading = "Load")]
    record_size: Vec<RecordSizes>,
    /// Take the values from the lines of a file (plain, gzip or zstd; - is standard input), in place of random bytes that no
    /// compression shrinks
    #[arg(long, value_name = "FILE", conflicts_with = "record_size", value_parser = path_parser(), help_heading = "Load")]
    values: Option<PathBuf>,
    /// Different keys; 0 for records without one
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=KEYS_MAX), help_heading = "Load")]
    keys: u64,
    /// Records a second over all producers, sent on schedule whatever the broker does [default: flat out]
    #[arg(long, value_name = "N", value_parser = parse_rate, help_heading = "Load")]
    rate: Option<f64>,
    /// Unacknowledged records a producer may have [default: what its 64 MiB of memory hold]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Load")]
    in_flight: Option<u32>,
    /// Largest batch
    #[arg(long, value_name = "SIZE", default_value = "256KiB", value_parser = parse_bytes, help_heading = "Load")]
    batch_bytes: u64,
    /// How long a batch waits for more records: 0, 5ms
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = parse_duration, help_heading = "Load")]
    linger: Duration,
    /// How batches are compressed
    #[arg(short = 'z', long, value_enum, default_value_t = CompressionArg::None, help_heading = "Load")]
    compression: CompressionArg,
    /// What an acknowledgement waits for
    #[arg(long, value_enum, default_value_t = AcksArg::All, help_heading = "Load")]
    acks: AcksArg,
    /// Records written before the load: a backlog (consume, mixed), or enough to reach a retention that --config sets
    /// [default for a backlog: --count, or what fills 1 GiB]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Load")]
    prefill: Option<u64>,
    /// Topics, which the producers and the consumers share out
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=TOPICS_MAX), help_heading = "Topic and connections")]
    topics: u32,
    /// Partitions of each topic [default: 1; on a running cluster, enough for every broker to lead one]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::TOPIC_PARTITIONS_MAX)))]
    #[arg(help_heading = "Topic and connections")]
    partitions: Option<u32>,
    /// Whether an acknowledgement waits for the disk (always) or for the page cache (interval)
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "always",
        conflicts_with = "kafka",
        help_heading = "Topic and connections"
    )]
    sync: Vec<SyncArg>,
    /// Replicas of each partition; the benchmark starts as many brokers for itself [default: 1; --cluster: as its topics get;
    /// --kafka: 3, or as many as there are brokers]
    #[arg(long, value_name = "N", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=limits::REPLICAS_MAX as i64), help_heading = "Topic and connections")]
    replicas: Vec<u32>,
    /// Another setting of the topic, e.g. retention.bytes=1073741824; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value, help_heading = "Topic and connections")]
    config: Vec<(String, String)>,
    /// The only cipher that clients offer
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "aes-128-gcm",
        conflicts_with = "kafka",
        help_heading = "Topic and connections"
    )]
    cipher: Vec<CipherArg>,
    /// The limit on the p99 of every repetition: 20ms. With --rate, say whether the cluster carries that load. Without it, search
    /// the highest rate, which loads the cluster to its limit
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with_all = ["count", "matrix"], help_heading = "Measurement")]
    p99: Option<Duration>,
    /// After --rate, also search the highest rate within --p99, which loads the cluster to its limit
    #[arg(long, requires = "p99", requires = "rate", help_heading = "Measurement")]
    headroom: bool,
    /// How long to measure: 10s, 2m [default: 5s; consume: once through what was written]
    #[arg(long, value_name = "TIME", value_parser = seconds_or_duration, conflicts_with = "count", help_heading = "Measurement")]
    duration: Option<Duration>,
    /// Measure this many records instead of a duration
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Measurement")]
    count: Option<u64>,
    /// Repetitions; figures are their medians, and a verdict must hold in each
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000), help_heading = "Measurement")]
    repeat: u32,
    /// Load before each measurement [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = seconds_or_duration, help_heading = "Measurement")]
    warm_up: Option<Duration>,
    /// Memory made ready for the page cache before each repetition [default: 4GiB, or a quarter of what is available;
    /// none for a --rate that writes less than 128 MiB/s to all replicas together]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, help_heading = "Measurement")]
    page_cache_warm_up: Option<u64>,
    /// Make no memory ready: on a virtual machine the first gigabytes may then be several times slower
    #[arg(long, conflicts_with = "page_cache_warm_up", help_heading = "Measurement")]
    no_page_cache_warm_up: bool,
    /// Read everything back and check every record and the chain
    #[arg(long, help_heading = "Measurement")]
    verify: bool,
    /// Where sizes, keys and contents come from
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Measurement")]
    seed: u64,
    /// Run every combination of --sync, --cipher, --replicas and --record-size, which then take lists
    #[arg(long, help_heading = "Measurement")]
    pub(super) matrix: bool,
    /// Load the running broker of --profile in place of one started for the benchmark
    #[arg(long, group = "running", help_heading = "Broker")]
    pub(super) cluster: bool,
    /// Load these brokers over Kafka's protocol: Apache Kafka's, or Quire's listeners
    #[arg(long, value_name = "HOST:PORT", group = "running", help_heading = "Broker")]
    pub(super) kafka: Option<String>,
    /// A Kafka client's properties file, in the syntax of Java or kcat, for its TLS and SASL settings
    #[arg(long, value_name = "FILE", requires = "kafka", value_parser = path_parser(), help_heading = "Broker")]
    pub(super) command_config: Option<PathBuf>,
    /// The most that a repetition writes to one broker [default: half of the spare space of the fullest disk, divided by the replicas;
    /// 2GiB if the user may not see the disks]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, help_heading = "Broker")]
    store_max: Option<u64>,
    /// A running broker's admin address, for its processor time, memory and disk load: http://HOST:9644; repeat it for each
    #[arg(long, value_name = "URL", requires = "running", help_heading = "Broker")]
    pub(super) admin: Vec<AdminUrl>,
    /// A file with the token for --admin, if the brokers have an admin.token_file
    #[arg(long, value_name = "FILE", requires = "admin", value_parser = path_parser(), help_heading = "Broker")]
    pub(super) admin_token_file: Option<PathBuf>,
    /// Keep the data of the benchmark's own brokers in a temporary folder in DIR: the disk to measure
    #[arg(long, value_name = "DIR", conflicts_with = "running", help_heading = "Broker", value_parser = path_parser())]
    pub(super) data: Option<PathBuf>,
    /// Run with the benchmark's own brokers in a network namespace whose loopback has this MTU; Ethernet's is 1500 (Linux)
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(MTU_RANGE), help_heading = "Broker")]
    pub(super) mtu: Option<u32>,
    /// Write one JSON object for each combination
    #[arg(long, help_heading = "Output")]
    pub(super) json: bool,
    /// Also write a page to look at: one HTML file that needs nothing else
    #[arg(long, value_name = "FILE", help_heading = "Output", value_parser = path_parser())]
    pub(super) report: Option<PathBuf>,
}

/// Topic settings that have their own flag, and so are not allowed in `--config`.
const SETTINGS_WITH_FLAGS: [(&str, &str); 2] = [("sync", "--sync"), ("max.message.bytes", "--batch-bytes")];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SyncArg {
    Always,
    Interval,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CipherArg {
    #[value(name = "aes-128-gcm")]
    Aes128Gcm,
    #[value(name = "aes-256-gcm")]
    Aes256Gcm,
    #[value(name = "chacha20-poly1305")]
    ChaCha20Poly1305,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum AcksArg {
    All,
    Leader,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CompressionArg {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl SyncArg {
    fn name(self) -> &'static str {
        match self {
            SyncArg::Always => "always",
            SyncArg::Interval => "interval",
        }
    }
}

impl CipherArg {
    fn cipher(self) -> (Cipher, &'static str) {
        match self {
            CipherArg::Aes128Gcm => (Cipher::Aes128Gcm, "AES_128_GCM"),
            CipherArg::Aes256Gcm => (Cipher::Aes256Gcm, "AES_256_GCM"),
            CipherArg::ChaCha20Poly1305 => (Cipher::ChaCha20Poly1305, "CHACHA20_POLY1305"),
        }
    }
}

impl AcksArg {
    fn acks(self) -> (Acks, &'static str) {
        match self {
            AcksArg::All => (Acks::All, "all"),
            AcksArg::Leader => (Acks::Leader, "leader"),
            AcksArg::None => (Acks::None, "none"),
        }
    }
}

impl CompressionArg {
    fn compression(self) -> (Compression, &'static str) {
        match self {
            CompressionArg::None => (Compression::None, "none"),
            CompressionArg::Gzip => (Compression::Gzip, "gzip"),
            CompressionArg::Snappy => (Compression::Snappy, "snappy"),
            CompressionArg::Lz4 => (Compression::Lz4, "lz4"),
            CompressionArg::Zstd => (Compression::Zstd, "zstd"),
        }
    }
}

/// The validated settings of one benchmark.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The settings as the report shows them.
    pub settings: Settings,
    /// The parameters of record contents.
    pub contents: ContentSettings,
    /// The only cipher to offer.
    pub cipher: Cipher,
    /// The producers' `acks`.
    pub acks: Acks,
    /// How long a batch waits for more records.
    pub linger: Duration,
    /// How long to measure, unless a count ends it.
    pub duration: Option<Duration>,
    /// How long the load runs before each measurement.
    pub warm_up: Duration,
    /// Records written before consumers start; 0 for none.
    pub prefill: u64,
}

impl LoadArgs {
    /// Returns one plan, or one for each combination of a matrix.
    ///
    /// # Errors
    /// If the flags conflict.
    pub fn plans(&self, scenario: Scenario, cluster: Option<&RunningCluster>) -> Result<Vec<Plan>, Failure> {
        let sizes: Vec<&RecordSize> = self.record_size.iter().flat_map(|sizes| &sizes.0).collect();
        let usual_replicas = [cluster.map_or(1, |cluster| cluster.replicas)];
        let replicas = if self.replicas.is_empty() { &usual_replicas[..] } else { &self.replicas };
        let partitions = self
            .partitions
            .unwrap_or_else(|| cluster.map_or(1, |cluster| cluster.brokers.div_ceil(self.topics).max(1)));
        let combinations = self.sync.len() * self.cipher.len() * replicas.len() * sizes.len();
        if combinations > 1 && !self.matrix {
            return Err(Failure::usage("several values of --sync, --cipher, --replicas or --record-size")
                .hint("to run every combination, add --matrix"));
        }
        self.validate(scenario, &sizes, partitions)?;
        let values = self.values.as_deref().map(Values::read).transpose()?;
        self.warn_of_compression(values.as_ref());
        if cluster.is_some() && self.page_cache_warm_up.is_some() {
            output::note(
                "warning: --page-cache-warm-up has no effect with running brokers; it works only with the benchmark's own brokers",
            );
        }
        let mut plans = Vec::with_capacity(combinations);
        for sync in &self.sync {
            for cipher in &self.cipher {
                for replicas in replicas {
                    for size in &sizes {
                        let cell = MatrixCell {
                            sync: *sync,
                            cipher: *cipher,
                            replicas: *replicas,
                            partitions,
                            size,
                        };
                        plans.push(self.plan(scenario, cluster, values.as_ref(), &cell));
                    }
                }
            }
        }
        Ok(plans)
    }

    fn warn_of_compression(&self, values: Option<&Values>) {
        match values {
            _ if self.compression == CompressionArg::None => {}
            None => output::note(
                "warning: random values do not shrink; to measure --compression, give your own with --values FILE",
            ),
            Some(values) if values.total_bytes() < self.batch_bytes => {
                output::note(
                    "warning: --values has less than one batch, so values repeat and shrink more than real ones do",
                );
            }
            Some(_) => {}
        }
    }

    fn validate(&self, scenario: Scenario, sizes: &[&RecordSize], partitions: u32) -> Result<(), Failure> {
        if self.p99.is_some() && scenario == Scenario::Consume {
            return Err(Failure::usage("--p99 searches a rate of producing, and consume only reads")
                .hint("use 'quire bench end-to-end'"));
        }
        if self.p99.is_some() && self.acks == AcksArg::None && scenario != Scenario::EndToEnd {
            return Err(Failure::usage("--p99 with --acks none: no acknowledgement has a latency")
                .hint("use 'quire bench end-to-end'"));
        }
        if self.kafka.is_some() && self.groups.is_some() {
            return Err(Failure::usage("--groups needs Quire's own protocol")
                .hint("with --kafka, --consumers share out the partitions"));
        }
        let reads = scenario != Scenario::Produce;
        if !reads && self.consumers.is_some() {
            return Err(Failure::usage("--consumers applies to reading, and produce only writes")
                .hint("use 'quire bench end-to-end' or 'quire bench mixed' to read meanwhile"));
        }
        let consumers = self.consumers(scenario);
        if self.groups.is_some() && !matches!(scenario, Scenario::EndToEnd | Scenario::Mixed) {
            return Err(Failure::usage("--groups applies to consumers that keep reading")
                .hint("use 'quire bench end-to-end' or 'quire bench mixed'"));
        }
        if i64::from(consumers) * i64::from(self.groups.unwrap_or(1)) > CLIENTS_MAX {
            return Err(Failure::usage(format!(
                "--groups and --consumers give more than {CLIENTS_MAX} consumers"
            )));
        }
        if consumers > self.topics * partitions {
            let hint = format!("use --partitions {} or fewer consumers", consumers.div_ceil(self.topics));
            return Err(Failure::usage(
                "each partition has one consumer, and there are more consumers than partitions",
            )
            .hint(hint));
        }
        if scenario == Scenario::Consume && self.rate.is_some() {
            return Err(Failure::usage("--rate applies to producing, and consume only reads")
                .hint("use 'quire bench mixed' to produce at a rate meanwhile"));
        }
        let has_retention = self.config.iter().any(|(key, _)| key.starts_with("retention."));
        if !matches!(scenario, Scenario::Consume | Scenario::Mixed)
            && self.prefill.is_some()
            && !has_retention
        {
            return Err(Failure::usage(
                "--prefill is for consume and mixed, which read what was written before",
            )
            .hint("to measure while old records are deleted, add --config retention.bytes=SIZE"));
        }
        if scenario == Scenario::Consume && self.count.is_some() && self.prefill.is_some() {
            return Err(Failure::usage("--count and --prefill: consume reads what was written, once")
                .hint("use --prefill with --duration to read it again and again"));
        }
        for (key, _) in &self.config {
            if let Some(option) =
                SETTINGS_WITH_FLAGS.iter().find(|(own, _)| own == key).map(|(_, option)| option)
            {
                return Err(Failure::usage(format!("--config {key}")).hint(format!("use {option}")));
            }
            let is_deleting = key.starts_with("retention.") || key == "cleanup.policy";
            if is_deleting && self.verify {
                return Err(Failure::usage(format!("--verify with --config {key}"))
                    .hint("records that may be deleted cannot be checked: leave out one of them"));
            }
        }
        if self.acks == AcksArg::None && (self.verify || scenario == Scenario::Consume) {
            return Err(Failure::usage(
                "--acks none: without acknowledgements it is unknown which records were written",
            )
            .hint("use --acks leader, or 'quire bench end-to-end' without --verify"));
        }
        let is_too_small = sizes.iter().any(|size| size.min() < STAMP_LEN);
        if is_too_small && (self.verify || scenario == Scenario::EndToEnd) {
            return Err(Failure::usage(format!(
                "records of less than {STAMP_LEN} bytes have no room for their sequence number and time"
            ))
            .hint(format!(
                "use --record-size {STAMP_LEN} or more, or 'quire bench produce' without --verify"
            )));
        }
        Ok(())
    }

    fn plan(
        &self,
        scenario: Scenario,
        cluster: Option<&RunningCluster>,
        values: Option<&Values>,
        cell: &MatrixCell<'_>,
    ) -> Plan {
        let kafka = cluster.and_then(|cluster| match &cluster.endpoint {
            Endpoint::Kafka(kafka) => Some(kafka),
            Endpoint::Native(_) => None,
        });
        let stamps_values = self.verify || scenario == Scenario::EndToEnd;
        let stamp_len = if stamps_values { STAMP_LEN as f64 } else { 0.0 };
        let size_mean = values.map_or(cell.size.mean(), |values| values.len_mean() + stamp_len);
        let (cipher, cipher_name) = cell.cipher.cipher();
        let (acks, acks_name) = self.acks.acks();
        let (compression, compression_name) = self.compression.compression();
        let consume_once = scenario == Scenario::Consume && self.duration.is_none();
        let duration = match self.count {
            _ if consume_once => None,
            Some(_) => None,
            None => Some(self.duration.unwrap_or(DURATION_DEFAULT)),
        };
        let warm_up = self.warm_up.unwrap_or(WARM_UP_DEFAULT);
        let fills = (PREFILL_BYTES as f64 / size_mean).ceil() as u64;
        let prefill = match scenario {
            Scenario::Consume | Scenario::Mixed => self.prefill.or(self.count).unwrap_or(fills),
            Scenario::Produce | Scenario::EndToEnd => self.prefill.unwrap_or(0),
        };
        let is_embedded = cluster.is_none();
        let settings = Settings {
            scenario,
            broker: cluster.map(|cluster| cluster.endpoint.address().to_owned()),
            brokers: cluster.map(|cluster| cluster.brokers),
            brokers_down: cluster.map_or(0, |cluster| cluster.brokers_down),
            kafka: kafka.map(|kafka| if kafka.is_quire { KafkaBrokers::Quire } else { KafkaBrokers::Kafka }),
            command_config: self.command_config.as_ref().map(|path| path.display().to_string()),
            transport: None,
            mtu: self.mtu,
            producers: self.producers,
            consumers: self.consumers(scenario),
            groups: self.groups.unwrap_or(0),
            topics: self.topics,
            partitions: cell.partitions,
            replicas: cell.replicas,
            topic_config: self.config.iter().cloned().collect_map(),
            sync: if kafka.is_some() { "as the broker does" } else { cell.sync.name() }.to_owned(),
            cipher: kafka
                .map_or(cipher_name, |kafka| if kafka.is_encrypted() { "TLS" } else { "plain text" })
                .to_owned(),
            record_size: if values.is_some() { size_mean.round().to_string() } else { cell.size.to_string() },
            record_size_mean: size_mean,
            values: self.values.as_ref().map(|path| path.display().to_string()),
            keys: self.keys,
            batch_bytes: self.batch_bytes,
            linger_ms: self.linger.as_secs_f64() * 1000.0,
            in_flight: self.in_flight,
            compression: compression_name.to_owned(),
            acks: acks_name.to_owned(),
            rate: self.rate,
            p99_ms: self.p99.map(|limit| limit.as_secs_f64() * 1000.0),
            searches_headroom: self.headroom,
            store_max_bytes: self.store_max,
            duration_seconds: duration.map(|duration| duration.as_secs_f64()),
            count: if consume_once { Some(prefill) } else { self.count },
            prefill,
            page_cache_warm_up_bytes: if is_embedded {
                self.page_cache_warm_up_bytes(size_mean, cell)
            } else {
                0
            },
            warm_up_seconds: warm_up.as_secs_f64(),
            verify: self.verify,
            repeat: self.repeat,
            seed: self.seed,
        };
        let contents = ContentSettings {
            seed: self.seed,
            size: cell.size.clone(),
            values: values.cloned(),
            stamps_values,
            keys: self.keys,
            compression,
            batch_bytes: self.batch_bytes as usize,
            partitions: cell.partitions * self.topics.div_ceil(self.producers),
        };
        Plan { settings, contents, cipher, acks, linger: self.linger, duration, warm_up, prefill }
    }

    fn consumers(&self, scenario: Scenario) -> u32 {
        if scenario == Scenario::Produce { 0 } else { self.consumers.unwrap_or(1) }
    }

    fn page_cache_warm_up_bytes(&self, size_mean: f64, cell: &MatrixCell<'_>) -> u64 {
        let highest_rate = if self.headroom { None } else { self.rate };
        let bytes_per_second = highest_rate.map(|rate| rate * size_mean * f64::from(cell.replicas));
        match self.no_page_cache_warm_up {
            true => 0,
            false => self.page_cache_warm_up.unwrap_or_else(|| warm_up::default_bytes(bytes_per_second)),
        }
    }
}

/// One combination of a matrix.
struct MatrixCell<'a> {
    sync: SyncArg,
    cipher: CipherArg,
    replicas: u32,
    partitions: u32,
    size: &'a RecordSize,
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match quantity::number(text) {
        Some(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        _ => Err("expected records a second, more than 0".into()),
    }
}

/// Parses like [`parse_duration`], but also accepts a bare number of seconds.
fn seconds_or_duration(text: &str) -> Result<Duration, String> {
    quantity::duration(text, Some(Duration::from_secs(1))).map_or_else(|| parse_duration(text), Ok)
}
