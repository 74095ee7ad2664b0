//! The broker's configuration, in two stages:
//!
//! 1. `raw.rs` holds the options as the file and the environment give them, and checks them.
//! 2. [`Config`] holds the checked values, by section. The rest of the broker reads nothing else.
//!
//! A large section, such as `[archive]`, has both stages in a file of its own. To add an option, give it a field in each stage, and
//! document it in `config/quire.toml`.
//!
//! This module is not a stable API. It is public for the `quire` binary and the tests.

mod archive;
mod budgets;
pub mod external;
mod kafka;
mod listen;
mod load;
mod members;
pub(crate) mod mirror;
mod oauth;
mod raw;
mod security;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use quire_base::home::from_home;
use quire_protocol::BrokerId;

use crate::net::sockets::Sockets;
pub use crate::tls::external::{ExternalTls, PrincipalRule};
use crate::tls::token::JoinToken;
pub use archive::{ArchiveConfig, BucketUrl};
pub use budgets::Budgets;
pub use kafka::{KafkaConfig, KafkaListen};
pub use listen::{InvalidListen, listen_address};
pub use load::{ConfigError, cause_in_line};
pub use members::InvalidMembers;
pub use members::Members;
pub use mirror::SourceSettings;
pub use oauth::{KeySource, OAuthConfig};
pub use security::KafkaSecurity;

/// A broker's checked configuration, for `Builder::config`. `config/quire.toml` lists every option with its
/// default and its cost.
// The fields are hidden, because they are not a stable API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    #[doc(hidden)]
    pub broker: BrokerConfig,
    #[doc(hidden)]
    pub network: NetworkConfig,
    #[doc(hidden)]
    pub tls: TlsConfig,
    /// The address for metrics and health checks; `None` disables them.
    #[doc(hidden)]
    pub admin_listen: Option<SocketAddr>,
    /// The file with the token that the admin server's clients need for metrics and topics.
    #[doc(hidden)]
    pub admin_token_file: Option<PathBuf>,
    #[doc(hidden)]
    pub memory: Budgets,
    #[doc(hidden)]
    pub cluster: ClusterConfig,
    #[doc(hidden)]
    pub kafka: KafkaConfig,
    /// The issuer of the tokens that Kafka clients may log in with.
    #[doc(hidden)]
    pub oauth: Option<OAuthConfig>,
    /// Whether the broker records changes, logins and refusals in the topic `__quire_audit`.
    #[doc(hidden)]
    pub is_audit_enabled: bool,
    /// The clusters that topics can be mirrored from, by name.
    #[doc(hidden)]
    pub mirror_sources: BTreeMap<String, SourceSettings>,
    #[doc(hidden)]
    pub archive: ArchiveConfig,
}

/// The checked options of `[broker]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerConfig {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The number of threads that own partitions.
    pub shards: usize,
    /// The broker's rack, for spreading replicas; empty if it has none.
    pub rack: String,
    /// How long a shutdown waits for clients to receive their pending responses.
    pub drain: Duration,
    /// How long a deleted topic's files stay.
    pub deletion_grace: Duration,
    /// How long a deleted topic can be undeleted.
    pub undelete_time: Duration,
    /// How long the committed offsets of a group without members are kept; `None`: as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// The background check of logs for damage.
    pub scrub: ScrubConfig,
    /// The size of the journal, through which partitions share their small syncs (bytes); 0: each syncs its own file.
    pub journal_bytes: u64,
    /// The size of each thread pool for disk work; `None`: the defaults. Only test brokers set it.
    pub disk_threads: Option<NonZero<usize>>,
    /// Whether the `OTEL_` variables can enable the export of traces. Only test brokers clear it.
    pub may_export_traces: bool,
}

/// The background check of logs for damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubConfig {
    /// The read rate over all logs; 0 disables the check.
    pub bytes_per_second: u64,
    /// The shortest time between the starts of two passes over all logs.
    pub interval: Duration,
}

/// The checked options of `[network]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkConfig {
    /// The source of UDP sockets. Only tests set it.
    pub sockets: Sockets,
    /// The address for native clients, over UDP and TCP; port 0 picks a free one.
    pub listen: SocketAddr,
    /// The address advertised to clients; `None` advertises the listen address.
    pub advertise: Option<HostPort>,
    /// The UDP address that other brokers connect to; port 0 picks a free one.
    pub peer_listen: SocketAddr,
    /// The address advertised to other brokers; `None` advertises the listen address.
    pub peer_advertise: Option<HostPort>,
    /// Whether an operator configured an address for other brokers. Such a broker is meant for a cluster, and
    /// does not found one by default.
    pub expects_peers: bool,
    /// New addresses of brokers that moved while the whole cluster was down.
    pub moved_peers: Vec<(BrokerId, HostPort)>,
    /// Addresses to try when other brokers are unreachable at their known ones.
    pub peers: Vec<HostPort>,
    /// The limit of native clients' connections.
    pub connections_max: usize,
}

/// The default of `network.peer_listen`.
const PEER_LISTEN_DEFAULT: &str = "0.0.0.0:9441";

/// The checked options of `[tls]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    /// Host names and addresses in the broker's certificate, beside `localhost`, loopback and the advertised host.
    pub names: Vec<String>,
    /// Whether clients without a certificate are accepted.
    pub anonymous: bool,
    /// Certificates from an external certificate authority.
    pub external: ExternalTls,
    /// Encrypts the certificate authority's key in the metadata, instead of a key that each controller stores.
    pub passphrase: Option<Passphrase>,
}

/// The checked options of `[cluster]`, and the way in which a new broker gets its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Whether a broker with a new data directory founds or joins a cluster.
    pub first_start: FirstStart,
    /// The static member list, with which a new broker founds or joins a cluster: see [`Config::set_members`].
    pub members: Option<Members>,
    /// The session timeout: a broker without a heartbeat for this long is fenced.
    pub session: Duration,
    /// The interval between a broker's heartbeats.
    pub heartbeat: Duration,
    /// A follower that lags for longer than this leaves the ISR.
    pub replica_lag: Duration,
    /// The delay before a returned, in-sync preferred leader leads again; `None` leaves that to operators.
    pub leader_return: Option<Duration>,
    /// The largest tolerated difference between brokers' wall clocks.
    pub clock_offset_max: Duration,
    /// The longest round trip between brokers that the metadata quorum must work with.
    pub round_trip_max: Duration,
    /// The replicas of a broker that stays fenced this long are rebuilt on other brokers; `None`: never.
    pub rebuild_after: Option<Duration>,
    /// Whether a broker that is much slower than the others gives up its leaderships and leaves the ISRs.
    pub relieves_slow_brokers: bool,
}

/// A passphrase. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase(pub String);

impl fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase")
    }
}

/// Whether a broker with a new data directory founds or joins a cluster. Later starts ignore it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FirstStart {
    /// Founds a one-broker cluster. Others can join it; until a peer address is configured it listens for
    /// them on loopback.
    #[default]
    Alone,
    /// Founds a cluster, and listens for other brokers at the configured address.
    Found,
    /// Joins an existing cluster.
    Join {
        /// The client address of any broker of the cluster.
        at: HostPort,
        /// A join token that the cluster issued.
        token: JoinToken,
    },
}

/// A host name or address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// The host; an IPv6 address has no brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Config {
    /// Returns the default configuration for a data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        let raw = raw::Config {
            broker: raw::Broker { data_dir: data_dir.into(), ..Default::default() },
            ..Default::default()
        };
        raw.check().expect("the defaults are in range")
    }

    /// Reads a file, then environment variables `QUIRE_<SECTION>_<KEY>`, which override it.
    ///
    /// # Errors
    /// If the file cannot be read, or anything in it or in the environment is not an option or out of its range.
    pub fn load(file: &Path) -> Result<Config, ConfigError> {
        let text = load::read_file(file)?;
        let config =
            Config::parse(&text, &file.display().to_string(), load::config_variables(std::env::vars_os())?)?;
        Ok(config.with_env_passphrase())
    }

    /// Reads only the environment variables, over the defaults.
    ///
    /// # Errors
    /// If a variable that names a section is not an option, or is out of range.
    pub fn from_env() -> Result<Config, ConfigError> {
        let config = Config::parse("", "the environment", load::config_variables(std::env::vars_os())?)?;
        Ok(config.with_env_passphrase())
    }

    /// Reads the passphrase from `QUIRE_CA_PASSPHRASE` only, because a secret does not belong in the file.
    fn with_env_passphrase(mut self) -> Config {
        let given = std::env::var("QUIRE_CA_PASSPHRASE").ok().filter(|text| !text.is_empty());
        self.tls.passphrase = given.map(Passphrase);
        self
    }

    /// Parses `text`, and lets `variables` override it. Errors name `origin` as the source.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse(
        text: &str,
        origin: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        let mut config = load::parse_raw_config(text, origin, variables)?.check()?;
        config.broker.data_dir = from_home(config.broker.data_dir);
        Ok(config)
    }

    /// Returns whether the broker listens on every address, but its certificate has no name that other
    /// machines can use.
    #[doc(hidden)]
    pub fn is_nameless(&self) -> bool {
        let NetworkConfig { listen, advertise, .. } = &self.network;
        listen.ip().is_unspecified() && advertise.is_none() && self.tls.names.is_empty()
    }
}

impl NetworkConfig {
    /// Returns whether an operator or a program chose the address for other brokers.
    pub fn has_explicit_peer_listen(&self) -> bool {
        let is_free_port = self.peer_listen == SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let is_default = listen_address(PEER_LISTEN_DEFAULT) == Ok(self.peer_listen);
        self.expects_peers || !(is_free_port || is_default)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Not of the form `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT, an IPv6 address in brackets")]
pub struct InvalidHostPort;

impl FromStr for HostPort {
    type Err = InvalidHostPort;

    fn from_str(text: &str) -> Result<HostPort, InvalidHostPort> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidHostPort)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(InvalidHostPort)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bare.unwrap_or(host);
        if host.is_empty() || (bare.is_none() && host.contains(':')) || host.contains(char::is_whitespace) {
            return Err(InvalidHostPort);
        }
        Ok(HostPort { host: host.to_owned(), port })
    }
}

/// Returns the address at which a local client reaches a bound socket.
pub fn local_connect_address(address: SocketAddr) -> HostPort {
    let host = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => "127.0.0.1".to_owned(),
        IpAddr::V6(ip) if ip.is_unspecified() => "::1".to_owned(),
        ip => ip.to_string(),
    };
    HostPort { host, port: address.port() }
}
