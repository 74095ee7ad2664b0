//! The broker's configuration, in three stages:
//!
//! 1. `raw.rs` holds the options as the file and the environment give them, and checks their ranges.
//! 2. [`Config`] is the checked, public form, which programs may change.
//! 3. `Settings` is built from it at startup, by section. The rest of the broker reads nothing else.
//!
//! To add an option, declare and check it in `raw.rs`, document it in `config/quire.toml`, and give it a field in [`Additions`]. The
//! compiler then asks for its section in `settings.rs`. [`Config`] gets no new fields, because programs build it with struct literals.

mod additions;
mod archive;
mod budgets;
pub(crate) mod external;
mod kafka;
mod load;
mod members;
pub(crate) mod mirror;
mod oauth;
mod paths;
mod raw;
mod security;
mod settings;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use quire_protocol::limits;

pub use crate::tls::external::{ExternalTls, PrincipalRule};
use crate::tls::token::JoinToken;
pub use additions::{Additions, KafkaConfig, KafkaListen};
pub use archive::{ArchiveConfig, BucketUrl};
pub(crate) use budgets::Budgets;
pub use load::{ConfigError, cause_in_line};
pub use members::{InvalidMembers, Members};
pub use mirror::SourceSettings;
pub(crate) use oauth::{KeySource, OAuthConfig};
pub use paths::{InvalidListen, from_home, listen_address};
#[doc(hidden)]
pub use quire_base::cgroup;
pub use security::KafkaSecurity;
pub(crate) use settings::{NetworkSettings, Settings};

/// A broker's checked configuration. `config/quire.toml` lists every option with its default and its cost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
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
    /// The background check of logs for damage.
    pub scrub: ScrubConfig,
    /// The listener for native clients.
    pub network: NetworkConfig,
    /// Certificate names and client authentication.
    pub tls: TlsConfig,
    /// The address for metrics and health checks; `None` disables them.
    pub admin_listen: Option<SocketAddr>,
    /// The memory limits of the broker's buffers.
    pub memory: MemoryConfig,
    /// The settings for communication between brokers.
    pub cluster: ClusterConfig,
    /// Whether a broker with a new data directory founds or joins a cluster.
    pub first_start: FirstStart,
}

/// The settings for communication between brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The UDP address that other brokers connect to; port 0 picks a free one.
    pub peer_listen: SocketAddr,
    /// The address advertised to other brokers; `None` advertises the listen address.
    pub peer_advertise: Option<HostPort>,
    /// Whether an operator configured an address for other brokers. Such a broker is meant for a cluster, and
    /// does not found one by default.
    pub is_expected: bool,
    /// The session timeout: a broker without a heartbeat for this long is fenced.
    pub session: Duration,
    /// The interval between a broker's heartbeats.
    pub heartbeat: Duration,
    /// A follower that lags for longer than this leaves the ISR.
    pub replica_lag: Duration,
    /// The delay before a returned, in-sync preferred leader leads again; `None` leaves that to operators.
    pub leader_return: Option<Duration>,
    /// Encrypts the certificate authority's key in the metadata, instead of a key that each controller
    /// stores.
    pub passphrase: Option<Passphrase>,
}

/// The default of `network.peer_listen`.
pub(super) const PEER_LISTEN_DEFAULT: &str = "0.0.0.0:9441";

/// The background check of logs for damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubConfig {
    /// The read rate over all logs; 0 disables the check.
    pub bytes_per_second: u64,
    /// The shortest time between the starts of two passes over all logs.
    pub interval: Duration,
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

/// The listener for native clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkConfig {
    /// Holds [`Config::additions`], for all sections. The field keeps its released name.
    #[doc(hidden)]
    pub sockets: Additions,
    /// The address, for UDP and TCP; port 0 picks a free one.
    pub listen: SocketAddr,
    /// The address advertised to clients; `None` advertises the listen address.
    pub advertise: Option<HostPort>,
    /// The connection limit.
    pub connections_max: usize,
}

/// Certificate names and client authentication.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Host names and addresses in the broker's certificate, beside `localhost`, loopback and the advertised host.
    pub names: Vec<String>,
    /// Whether clients without a certificate are accepted.
    pub anonymous: bool,
}

/// The memory limits of the broker's buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryConfig {
    /// For batches received and not yet acknowledged (bytes).
    pub produce_bytes: usize,
    /// For data read from disk and not yet delivered to the client (bytes).
    pub cold_read_bytes: usize,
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
        self.cluster.passphrase = given.map(Passphrase);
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
        config.data_dir = from_home(config.data_dir);
        Ok(config)
    }

    /// Returns whether the broker listens on every address, but its certificate has no name that other
    /// machines can use.
    pub fn is_nameless(&self) -> bool {
        let NetworkConfig { listen, advertise, .. } = &self.network;
        listen.ip().is_unspecified() && advertise.is_none() && self.tls.names.is_empty()
    }
}

impl Default for MemoryConfig {
    fn default() -> MemoryConfig {
        MemoryConfig {
            produce_bytes: limits::PRODUCE_MEMORY_BYTES_DEFAULT,
            cold_read_bytes: limits::COLD_READ_MEMORY_BYTES_DEFAULT,
        }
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
pub(crate) fn local_connect_address(address: SocketAddr) -> HostPort {
    let host = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => "127.0.0.1".to_owned(),
        IpAddr::V6(ip) if ip.is_unspecified() => "::1".to_owned(),
        ip => ip.to_string(),
    };
    HostPort { host, port: address.port() }
}
