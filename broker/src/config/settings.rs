//! The settings of a running broker, grouped like the sections of `quire.toml`. Each field is described at its source, in [`Config`]
//! or [`Additions`].

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use quire_protocol::{BrokerId, limits};

use super::additions::{DELETION_GRACE_DEFAULT, UNDELETE_TIME_DEFAULT};
use super::{
    Additions, ArchiveConfig, Budgets, Config, ExternalTls, FirstStart, HostPort, KafkaConfig, Members,
    OAuthConfig, PEER_LISTEN_DEFAULT, Passphrase, ScrubConfig, SourceSettings, listen_address,
};
use crate::net::sockets::Sockets;

/// The broker's effective settings, built once from a [`Config`] when the broker starts.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) broker: BrokerSettings,
    pub(crate) network: NetworkSettings,
    pub(crate) tls: TlsSettings,
    pub(crate) admin_listen: Option<SocketAddr>,
    pub(crate) memory: Budgets,
    pub(crate) cluster: ClusterSettings,
    pub(crate) kafka: KafkaConfig,
    pub(crate) oauth: Option<OAuthConfig>,
    pub(crate) is_audit_enabled: bool,
    pub(crate) mirror_sources: BTreeMap<String, SourceSettings>,
    pub(crate) archive: ArchiveConfig,
}

#[derive(Debug)]
pub(crate) struct BrokerSettings {
    pub(crate) data_dir: PathBuf,
    pub(crate) shards: usize,
    pub(crate) rack: String,
    pub(crate) drain: Duration,
    pub(crate) deletion_grace: Duration,
    pub(crate) undelete_time: Duration,
    pub(crate) offsets_retention: Option<Duration>,
    pub(crate) scrub: ScrubConfig,
    pub(crate) journal_bytes: u64,
    pub(crate) disk_threads: Option<NonZero<usize>>,
    pub(crate) may_export_traces: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct NetworkSettings {
    pub(crate) sockets: Sockets,
    pub(crate) listen: SocketAddr,
    pub(crate) advertise: Option<HostPort>,
    pub(crate) peer_listen: SocketAddr,
    pub(crate) peer_advertise: Option<HostPort>,
    pub(crate) expects_peers: bool,
    pub(crate) moved_peers: Vec<(BrokerId, HostPort)>,
    pub(crate) peers: Vec<HostPort>,
    pub(crate) connections_max: usize,
}

#[derive(Debug)]
pub(crate) struct TlsSettings {
    pub(crate) names: Vec<String>,
    pub(crate) anonymous: bool,
    pub(crate) external: ExternalTls,
    pub(crate) passphrase: Option<Passphrase>,
    /// Whether the broker listens on every address, but its certificate has no name usable remotely.
    pub(crate) is_nameless: bool,
}

#[derive(Debug)]
pub(crate) struct ClusterSettings {
    pub(crate) first_start: FirstStart,
    pub(crate) members: Option<Members>,
    /// Over slow links this is at least the default session, scaled with `round_trip_max`.
    pub(crate) session: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) replica_lag: Duration,
    pub(crate) leader_return: Option<Duration>,
    pub(crate) clock_offset_max: Duration,
    pub(crate) round_trip_max: Duration,
    pub(crate) rebuild_after: Option<Duration>,
    pub(crate) relieves_slow_brokers: bool,
}

impl Settings {
    pub(crate) fn new(config: Config) -> Settings {
        let is_nameless = config.is_nameless();
        let Config { data_dir, shards, rack, drain, deletion_grace, scrub, network, tls, cluster, .. } =
            config;
        // No `..` here: a new setting does not compile until it has a section.
        let Additions {
            sockets,
            offsets_retention,
            undelete_time,
            clock_offset_max,
            external_tls,
            kafka,
            oauth,
            is_audit_enabled,
            mirror_sources,
            archive,
            moved_peers,
            peers,
            round_trip_max,
            rebuild_after,
            relieves_slow_brokers,
            memory_limit_bytes,
            members,
            journal_bytes,
            disk_threads,
            may_export_traces,
        } = network.sockets;
        let session = match round_trip_max.div_duration_f64(limits::ROUND_TRIP_MAX_DEFAULT) {
            ..=1.0 => cluster.session,
            factor => cluster.session.max(limits::BROKER_SESSION_DEFAULT.mul_f64(factor)),
        };
        Settings {
            broker: BrokerSettings {
                data_dir,
                shards,
                rack,
                drain,
                deletion_grace,
                // An operator who has chosen a grace period expects the files to go after it.
                undelete_time: undelete_time.unwrap_or(match deletion_grace {
                    DELETION_GRACE_DEFAULT => UNDELETE_TIME_DEFAULT,
                    chosen => chosen,
                }),
                offsets_retention,
                scrub,
                journal_bytes,
                disk_threads,
                may_export_traces,
            },
            network: NetworkSettings {
                sockets,
                listen: network.listen,
                advertise: network.advertise,
                peer_listen: cluster.peer_listen,
                peer_advertise: cluster.peer_advertise,
                expects_peers: cluster.is_expected,
                moved_peers,
                peers,
                connections_max: network.connections_max,
            },
            tls: TlsSettings {
                names: tls.names,
                anonymous: tls.anonymous,
                external: external_tls,
                passphrase: cluster.passphrase,
                is_nameless,
            },
            admin_listen: config.admin_listen,
            memory: Budgets {
                produce_bytes: config.memory.produce_bytes,
                cold_read_bytes: config.memory.cold_read_bytes,
                ..Budgets::for_memory_limit(memory_limit_bytes)
            },
            cluster: ClusterSettings {
                first_start: config.first_start,
                members,
                session,
                heartbeat: cluster.heartbeat,
                replica_lag: cluster.replica_lag,
                leader_return: cluster.leader_return,
                clock_offset_max,
                round_trip_max,
                rebuild_after,
                relieves_slow_brokers,
            },
            kafka,
            oauth,
            is_audit_enabled,
            mirror_sources,
            archive,
        }
    }

    /// Returns the default settings for a data directory.
    pub(crate) fn defaults(data_dir: impl Into<PathBuf>) -> Settings {
        Settings::new(Config::new(data_dir))
    }
}

impl NetworkSettings {
    /// Returns whether an operator or a program chose the address for other brokers.
    pub(crate) fn has_explicit_peer_listen(&self) -> bool {
        let is_free_port = self.peer_listen == SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let is_default = listen_address(PEER_LISTEN_DEFAULT) == Ok(self.peer_listen);
        self.expects_peers || !(is_free_port || is_default)
    }
}
