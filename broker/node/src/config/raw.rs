//! The options as they are written, and their range checks. Field names are the option names.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quire_base::cgroup::Cgroup;
use quire_protocol::{BrokerId, limits};
use rustls_pki_types::ServerName;
use serde::{Deserialize, Serialize};

use super::archive::Archive;
use super::budgets::{BATCHES_BYTES_MIN, Budgets};
use super::external::{check_external_tls, parse_file_option};
use super::kafka::Kafka;
use super::load::ConfigError;
use super::mirror::Mirror;
use super::oauth::OAuth;
use super::{
    BrokerConfig, ClusterConfig, FirstStart, HostPort, NetworkConfig, PEER_LISTEN_DEFAULT, ScrubConfig,
    TlsConfig,
};
use crate::net::sockets::Sockets;

/// All options.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Config {
    pub(super) broker: Broker,
    pub(super) network: Network,
    pub(super) tls: Tls,
    pub(super) admin: Admin,
    pub(super) memory: Memory,
    pub(super) cluster: Cluster,
    pub(super) kafka: Kafka,
    pub(super) oauth: OAuth,
    pub(super) audit: Audit,
    pub(super) mirror: Mirror,
    pub(super) archive: Archive,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Audit {
    pub(super) enabled: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Broker {
    pub(super) data_dir: PathBuf,
    pub(super) shards: usize,
    pub(super) rack: String,
    pub(super) drain_ms: u64,
    pub(super) deletion_grace_ms: u64,
    /// -1 derives it from the grace period.
    pub(super) undelete_ms: i64,
    pub(super) offsets_retention_ms: u64,
    pub(super) journal_bytes: u64,
    pub(super) scrub_bytes_per_second: u64,
    pub(super) scrub_interval_ms: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Network {
    pub(super) listen: String,
    pub(super) advertise: String,
    pub(super) peer_listen: String,
    pub(super) peer_advertise: String,
    pub(super) moved_peers: Vec<String>,
    pub(super) peers: Vec<String>,
    pub(super) connections_max: usize,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Tls {
    pub(super) names: Vec<String>,
    pub(super) anonymous: bool,
    pub(super) certificate: String,
    pub(super) key: String,
    pub(super) client_authorities: String,
    pub(super) principal: super::PrincipalRule,
    pub(super) principal_mapping_rules: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Admin {
    pub(super) enabled: bool,
    pub(super) listen: String,
    pub(super) token_file: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Memory {
    pub(super) limit_bytes: usize,
    pub(super) produce_bytes: usize,
    pub(super) cold_read_bytes: usize,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Cluster {
    pub(super) session_ms: u64,
    pub(super) heartbeat_ms: u64,
    pub(super) replica_lag_ms: u64,
    pub(super) leader_return_ms: u64,
    pub(super) clock_offset_ms_max: u64,
    pub(super) round_trip_ms_max: u64,
    pub(super) rebuild_after_ms: u64,
    pub(super) relieve_slow_brokers: bool,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            session_ms: limits::BROKER_SESSION_DEFAULT.as_millis() as u64,
            heartbeat_ms: limits::BROKER_HEARTBEAT_INTERVAL.as_millis() as u64,
            replica_lag_ms: limits::REPLICA_LAG_DEFAULT.as_millis() as u64,
            leader_return_ms: limits::LEADER_RETURN_DEFAULT.as_millis() as u64,
            clock_offset_ms_max: limits::CLOCK_OFFSET_MAX_DEFAULT.as_millis() as u64,
            round_trip_ms_max: ROUND_TRIP_MS_MIN,
            rebuild_after_ms: limits::REBUILD_AFTER_DEFAULT.as_millis() as u64,
            relieve_slow_brokers: true,
        }
    }
}

impl Default for Broker {
    fn default() -> Broker {
        Broker {
            data_dir: "/var/lib/quire".into(),
            shards: 0,
            rack: String::new(),
            drain_ms: 9000,
            deletion_grace_ms: DELETION_GRACE_MS_DEFAULT,
            undelete_ms: -1,
            offsets_retention_ms: 0,
            journal_bytes: JOURNAL_BYTES_DEFAULT,
            scrub_bytes_per_second: 4 * 1024 * 1024,
            scrub_interval_ms: 3_600_000,
        }
    }
}

impl Default for Network {
    fn default() -> Network {
        Network {
            listen: "0.0.0.0:9440".into(),
            advertise: String::new(),
            peer_listen: PEER_LISTEN_DEFAULT.into(),
            peer_advertise: String::new(),
            moved_peers: Vec::new(),
            peers: Vec::new(),
            connections_max: limits::CONNECTIONS_MAX_DEFAULT,
        }
    }
}

impl Default for Admin {
    fn default() -> Admin {
        Admin { enabled: true, listen: "127.0.0.1:9644".into(), token_file: String::new() }
    }
}

const SHARDS_MAX: usize = 256;
/// Each further shard divides the rounds, whose partitions share their messages and syncs. The other cores serve connections and the disk.
const THREADS_PER_SHARD: usize = 4;
const CONNECTIONS_MAX: usize = 1_000_000;
const MEMORY_LIMIT_BYTES_MIN: usize = 1 << 20;
pub(super) const MEMORY_BYTES_MAX: usize = 1 << 40;
const SESSION_MS_MIN: u64 = 300;
const SESSION_MS_MAX: u64 = 600_000;
const HEARTBEAT_MS_MIN: u64 = 10;
const LEADER_RETURN_MS_MAX: u64 = 24 * 3_600_000;
const DRAIN_MS_MAX: u64 = 3_600_000;
/// At 5 MB/s of small appends, each partition then syncs its own file about every 6 s.
const JOURNAL_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
const JOURNAL_BYTES_MIN: u64 = 1024 * 1024;
const JOURNAL_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const UNDELETE_MS_DEFAULT: u64 = 24 * 3_600_000;
const DELETION_GRACE_MS_DEFAULT: u64 = 60_000;
const DELETION_GRACE_MS_MAX: u64 = 30 * 24 * 3_600_000;
const OFFSETS_RETENTION_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;
const SCRUB_BYTES_PER_SECOND_MAX: u64 = 1 << 40;
const SCRUB_INTERVAL_MS_MIN: u64 = 100;
const SCRUB_INTERVAL_MS_MAX: u64 = 365 * 24 * 3_600_000;
/// A lower limit would report correct clocks, because a heartbeat's time in transit makes its sender's clock seem behind.
const CLOCK_OFFSET_MS_MIN: u64 = 1000;
const CLOCK_OFFSET_MS_MAX: u64 = 24 * 3_600_000;
const ROUND_TRIP_MS_MIN: u64 = limits::ROUND_TRIP_MAX_DEFAULT.as_millis() as u64;
/// With longer round trips, connecting to another broker would time out, because it takes up to four of them.
const ROUND_TRIP_MS_MAX: u64 = limits::PEER_CONNECT_TIME_MAX.as_millis() as u64 / 4;
const REBUILD_AFTER_MS_MAX: u64 = 365 * 24 * 3_600_000;
const REPLICA_LAG_MS_MIN: u64 = 100;
const REPLICA_LAG_MS_MAX: u64 = 3_600_000;

impl Config {
    /// Checks every value against its range.
    pub(super) fn check(self) -> Result<super::Config, ConfigError> {
        let memory = self.memory.check()?;
        let admin_listen = parse_address("admin.listen", &self.admin.listen)?;
        Ok(super::Config {
            broker: self.broker.check(memory.threads)?,
            network: self.network.check()?,
            tls: self.tls.check()?,
            admin_listen: self.admin.enabled.then_some(admin_listen),
            admin_token_file: parse_file_option("admin.token_file", &self.admin.token_file)?,
            memory,
            cluster: self.cluster.check()?,
            kafka: self.kafka.check()?,
            oauth: self.oauth.check()?,
            is_audit_enabled: self.audit.enabled,
            mirror_sources: self.mirror.check()?,
            archive: self.archive.check(memory.archive_cache_bytes)?,
        })
    }
}

impl Broker {
    /// The default number of shards follows from `threads`.
    fn check(self, threads: usize) -> Result<BrokerConfig, ConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return Err(invalid_value("broker.data_dir", "", "a directory"));
        }

        let undelete_ms =
            check_range("broker.undelete_ms", self.undelete_ms, -1, DELETION_GRACE_MS_MAX as i64)?;
        // An operator who has chosen a grace period expects the files to go after it.
        let undelete_ms = u64::try_from(undelete_ms).unwrap_or(match self.deletion_grace_ms {
            DELETION_GRACE_MS_DEFAULT => UNDELETE_MS_DEFAULT,
            chosen => chosen,
        });

        Ok(BrokerConfig {
            data_dir: self.data_dir,
            shards: match check_range("broker.shards", self.shards, 0, SHARDS_MAX)? {
                0 => threads.div_ceil(THREADS_PER_SHARD).min(SHARDS_MAX),
                shards => shards,
            },
            rack: self.rack,
            drain: check_ms("broker.drain_ms", self.drain_ms, 0, DRAIN_MS_MAX)?,
            deletion_grace: check_ms(
                "broker.deletion_grace_ms",
                self.deletion_grace_ms,
                0,
                DELETION_GRACE_MS_MAX,
            )?,
            undelete_time: Duration::from_millis(undelete_ms),
            offsets_retention: check_optional_ms(
                "broker.offsets_retention_ms",
                self.offsets_retention_ms,
                OFFSETS_RETENTION_MS_MAX,
            )?,
            scrub: ScrubConfig {
                bytes_per_second: check_range(
                    "broker.scrub_bytes_per_second",
                    self.scrub_bytes_per_second,
                    0,
                    SCRUB_BYTES_PER_SECOND_MAX,
                )?,
                interval: check_ms(
                    "broker.scrub_interval_ms",
                    self.scrub_interval_ms,
                    SCRUB_INTERVAL_MS_MIN,
                    SCRUB_INTERVAL_MS_MAX,
                )?,
            },
            journal_bytes: match self.journal_bytes {
                0 => 0,
                bytes => check_range("broker.journal_bytes", bytes, JOURNAL_BYTES_MIN, JOURNAL_BYTES_MAX)?,
            },
            disk_threads: None,
            may_export_traces: true,
        })
    }
}

impl Network {
    fn check(self) -> Result<NetworkConfig, ConfigError> {
        let moved_peers = self.moved_peers.iter().map(|peer| parse_moved_broker(peer));
        Ok(NetworkConfig {
            sockets: Sockets::default(),
            listen: parse_address("network.listen", &self.listen)?,
            advertise: parse_advertised("network.advertise", &self.advertise)?,
            peer_listen: parse_address("network.peer_listen", &self.peer_listen)?,
            peer_advertise: parse_advertised("network.peer_advertise", &self.peer_advertise)?,
            expects_peers: self.peer_listen != PEER_LISTEN_DEFAULT || !self.peer_advertise.is_empty(),
            moved_peers: moved_peers.collect::<Result<_, _>>()?,
            peers: parse_peers(&self.peers)?,
            connections_max: check_range(
                "network.connections_max",
                self.connections_max,
                1,
                CONNECTIONS_MAX,
            )?,
        })
    }
}

impl Tls {
    fn check(self) -> Result<TlsConfig, ConfigError> {
        Ok(TlsConfig {
            external: check_external_tls(&self)?,
            names: check_tls_names(self.names)?,
            anonymous: self.anonymous,
            passphrase: None,
        })
    }
}

impl Memory {
    fn check(self) -> Result<Budgets, ConfigError> {
        let defaults = Budgets::for_memory_limit(match self.limit_bytes {
            0 => Cgroup::lowest_limit_bytes().and_then(|limit| limit.try_into().ok()),
            limit => Some(check_range("memory.limit_bytes", limit, MEMORY_LIMIT_BYTES_MIN, usize::MAX)?),
        });
        Ok(Budgets {
            produce_bytes: check_memory_bytes(
                "memory.produce_bytes",
                self.produce_bytes,
                defaults.produce_bytes,
            )?,
            cold_read_bytes: check_memory_bytes(
                "memory.cold_read_bytes",
                self.cold_read_bytes,
                defaults.cold_read_bytes,
            )?,
            ..defaults
        })
    }
}

impl Cluster {
    fn check(self) -> Result<ClusterConfig, ConfigError> {
        let session = check_ms("cluster.session_ms", self.session_ms, SESSION_MS_MIN, SESSION_MS_MAX)?;
        let round_trip_max = check_ms(
            "cluster.round_trip_ms_max",
            self.round_trip_ms_max,
            ROUND_TRIP_MS_MIN,
            ROUND_TRIP_MS_MAX,
        )?;
        // Over slow links, the session is at least the default one, scaled with the round trip.
        let session = match round_trip_max.div_duration_f64(limits::ROUND_TRIP_MAX_DEFAULT) {
            ..=1.0 => session,
            factor => session.max(limits::BROKER_SESSION_DEFAULT.mul_f64(factor)),
        };

        Ok(ClusterConfig {
            first_start: FirstStart::Alone,
            members: None,
            session,
            // Two heartbeats may be lost before the session expires.
            heartbeat: check_ms(
                "cluster.heartbeat_ms",
                self.heartbeat_ms,
                HEARTBEAT_MS_MIN,
                self.session_ms / 3,
            )?,
            replica_lag: check_ms(
                "cluster.replica_lag_ms",
                self.replica_lag_ms,
                REPLICA_LAG_MS_MIN,
                REPLICA_LAG_MS_MAX,
            )?,
            leader_return: check_optional_ms(
                "cluster.leader_return_ms",
                self.leader_return_ms,
                LEADER_RETURN_MS_MAX,
            )?,
            clock_offset_max: check_ms(
                "cluster.clock_offset_ms_max",
                self.clock_offset_ms_max,
                CLOCK_OFFSET_MS_MIN,
                CLOCK_OFFSET_MS_MAX,
            )?,
            round_trip_max,
            rebuild_after: check_optional_ms(
                "cluster.rebuild_after_ms",
                self.rebuild_after_ms,
                REBUILD_AFTER_MS_MAX,
            )?,
            relieves_slow_brokers: self.relieve_slow_brokers,
        })
    }
}

pub(super) fn parse_address(option: &str, value: &str) -> Result<SocketAddr, ConfigError> {
    super::listen_address(value).map_err(|error| invalid_value(option, value, error.to_string()))
}

pub(super) fn parse_advertised(option: &str, value: &str) -> Result<Option<HostPort>, ConfigError> {
    if value.is_empty() {
        return Ok(None);
    }
    let refuse = |expected: String| invalid_value(option, value, expected);
    let parsed: HostPort =
        value.parse().map_err(|error: super::InvalidHostPort| refuse(error.to_string()))?;
    match ServerName::try_from(parsed.host.as_str()) {
        Ok(_) => Ok(Some(parsed)),
        Err(_) => Err(refuse("a host name or an address before the port".to_owned())),
    }
}

fn parse_peers(values: &[String]) -> Result<Vec<HostPort>, ConfigError> {
    let option = "network.peers";
    if let Some(excess) = values.get(limits::PEER_ADDRESSES_MAX) {
        return Err(invalid_value(option, excess, format!("at most {} entries", limits::PEER_ADDRESSES_MAX)));
    }
    values.iter().filter_map(|value| parse_advertised(option, value).transpose()).collect()
}

fn parse_moved_broker(value: &str) -> Result<(BrokerId, HostPort), ConfigError> {
    let option = "network.moved_peers";
    let parsed = value.split_once('=').and_then(|(broker, address)| {
        Some((BrokerId(broker.trim().parse().ok()?), parse_advertised(option, address.trim()).ok()??))
    });
    parsed.ok_or_else(|| invalid_value(option, value, "the id of a broker and its address: 2=HOST:PORT"))
}

fn check_tls_names(names: Vec<String>) -> Result<Vec<String>, ConfigError> {
    match names.iter().find(|name| !is_valid_tls_name(name)) {
        Some(name) => Err(invalid_value(
            "tls.names",
            name,
            "host names, with or without \"*.\" before them, and addresses",
        )),
        None => Ok(names),
    }
}

/// Returns whether a name is valid in a certificate and as a TLS server name.
fn is_valid_tls_name(name: &str) -> bool {
    ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok()
}

fn check_memory_bytes(option: &str, value: usize, default: usize) -> Result<usize, ConfigError> {
    match value {
        0 => Ok(default),
        value => check_range(option, value, BATCHES_BYTES_MIN, MEMORY_BYTES_MAX),
    }
}

fn check_ms(option: &str, ms: u64, min: u64, max: u64) -> Result<Duration, ConfigError> {
    check_range(option, ms, min, max).map(Duration::from_millis)
}

/// Checks a time for which 0 means "never".
fn check_optional_ms(option: &str, ms: u64, max: u64) -> Result<Option<Duration>, ConfigError> {
    Ok(Some(check_ms(option, ms, 0, max)?).filter(|time| !time.is_zero()))
}

pub(super) fn check_range<T: PartialOrd + std::fmt::Display>(
    option: &str,
    value: T,
    min: T,
    max: T,
) -> Result<T, ConfigError> {
    if value < min || value > max {
        return Err(invalid_value(option, &value.to_string(), format!("{min} to {max}")));
    }
    Ok(value)
}

pub(super) fn invalid_value(option: &str, value: &str, expected: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        option: option.to_owned(),
        value: value.chars().take(64).collect(),
        expected: expected.into(),
    }
}
