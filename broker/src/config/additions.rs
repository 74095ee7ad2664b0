//! The extensible part of [`Config`]. Programs build `Config` and its sections with struct literals, so a new
//! field there would break them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZero;
use std::time::Duration;

use quire_protocol::{BrokerId, limits};

use super::{ArchiveConfig, Config, HostPort, KafkaSecurity, Members, OAuthConfig, SourceSettings};
use crate::net::sockets::Sockets;
use crate::tls::external::ExternalTls;

/// Further settings of a [`Config`]: see [`Config::additions`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Additions {
    /// The source of UDP sockets. Only tests set it.
    #[doc(hidden)]
    pub sockets: Sockets,
    /// How long the committed offsets of a group without members are kept; `None`: as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// How long a deleted topic can be undeleted; `None`: a day, or [`Config::deletion_grace`] if that is not the default.
    pub undelete_time: Option<Duration>,
    /// The largest tolerated difference between brokers' wall clocks.
    pub clock_offset_max: Duration,
    /// Certificates from an external certificate authority.
    pub external_tls: ExternalTls,
    /// The settings for Kafka clients.
    pub kafka: KafkaConfig,
    /// The issuer of the tokens that Kafka clients may log in with.
    pub(crate) oauth: Option<OAuthConfig>,
    /// Whether the broker records changes, logins and refusals in the topic `__quire_audit`.
    pub is_audit_enabled: bool,
    /// The clusters that topics can be mirrored from, by name.
    pub mirror_sources: BTreeMap<String, SourceSettings>,
    /// The bucket for archived records.
    pub archive: ArchiveConfig,
    /// New addresses of brokers that moved while the whole cluster was down.
    pub moved_peers: Vec<(BrokerId, HostPort)>,
    /// Addresses to try when other brokers are unreachable at their known ones.
    pub peers: Vec<HostPort>,
    /// The longest round trip between brokers that the metadata quorum must work with.
    pub round_trip_max: Duration,
    /// The replicas of a broker that stays fenced this long are rebuilt on other brokers; `None`: never.
    pub rebuild_after: Option<Duration>,
    /// Whether a broker that is much slower than the others gives up its leaderships and leaves the ISRs.
    pub relieves_slow_brokers: bool,
    /// The option `memory.limit_bytes`, or else the cgroup's limit. It sizes the buffers that have no option of their own.
    pub memory_limit_bytes: Option<usize>,
    /// The static member list, with which a new broker founds or joins a cluster: see
    /// [`Config::set_members`].
    pub members: Option<Members>,
    /// The size of the journal, through which partitions share their small syncs (bytes); 0: each syncs its own file.
    pub journal_bytes: u64,
    /// The size of each thread pool for disk work; `None`: the defaults. Only test brokers set it.
    #[doc(hidden)]
    pub disk_threads: Option<NonZero<usize>>,
    /// Whether the `OTEL_` variables can enable the export of traces. Only test brokers clear it.
    #[doc(hidden)]
    pub may_export_traces: bool,
}

/// The settings for Kafka clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaConfig {
    /// The Kafka listeners; may be empty.
    pub listen: Vec<KafkaListen>,
    /// Whether a topic that a client names is created if it does not exist.
    pub auto_create_topics: bool,
    /// The partition count of a new topic, if neither the client nor the cluster's defaults give one.
    pub default_partitions: u32,
    /// How long an empty group waits for more members after its first one joins.
    pub group_delay: Duration,
    /// The connection limit of each listener.
    pub connections_max: usize,
}

/// One Kafka listener.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaListen {
    /// The listener's name.
    pub name: String,
    /// The TCP address; port 0 picks a free one.
    pub address: SocketAddr,
    /// The advertised address; `None` advertises the address that the client connected to.
    pub advertise: Option<HostPort>,
    /// The listener's encryption and authentication.
    pub security: KafkaSecurity,
    /// The principal of clients that present no certificate or password.
    pub principal: String,
    /// Whether the broker starts without this listener if the address is in use.
    pub is_optional: bool,
}

/// At 5 MB/s of small appends, each partition then syncs its own file about every 6 s.
pub(super) const JOURNAL_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;

pub(super) const DELETION_GRACE_DEFAULT: Duration = Duration::from_secs(60);
pub(super) const UNDELETE_TIME_DEFAULT: Duration = Duration::from_secs(24 * 3600);

impl Default for Additions {
    fn default() -> Additions {
        Additions {
            sockets: Sockets::default(),
            offsets_retention: None,
            undelete_time: None,
            external_tls: ExternalTls::default(),
            clock_offset_max: limits::CLOCK_OFFSET_MAX_DEFAULT,
            kafka: KafkaConfig::default(),
            oauth: None,
            is_audit_enabled: false,
            mirror_sources: BTreeMap::new(),
            archive: ArchiveConfig::default(),
            moved_peers: Vec::new(),
            peers: Vec::new(),
            round_trip_max: limits::ROUND_TRIP_MAX_DEFAULT,
            rebuild_after: Some(limits::REBUILD_AFTER_DEFAULT),
            relieves_slow_brokers: true,
            memory_limit_bytes: None,
            members: None,
            journal_bytes: JOURNAL_BYTES_DEFAULT,
            disk_threads: None,
            may_export_traces: true,
        }
    }
}

impl Config {
    /// Returns the settings that are not fields of `Config`.
    pub fn additions(&self) -> &Additions {
        &self.network.sockets
    }

    /// Returns the settings that are not fields of `Config`, to change them.
    pub fn additions_mut(&mut self) -> &mut Additions {
        &mut self.network.sockets
    }

    pub(crate) fn kafka_mut(&mut self) -> &mut KafkaConfig {
        &mut self.additions_mut().kafka
    }

    pub(crate) fn set_sockets(&mut self, sockets: Sockets) {
        self.additions_mut().sockets = sockets;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ClusterConfig, NetworkConfig, Settings};
    use super::*;

    #[test]
    fn slow_links_lengthen_the_session() {
        for (round_trip, session, expected) in [(75, 300, 300), (150, 1000, 2000), (150, 9000, 9000)] {
            let mut config = Config::new("data");
            config.additions_mut().round_trip_max = Duration::from_millis(round_trip);
            config.cluster.session = Duration::from_millis(session);
            assert_eq!(Settings::new(config).cluster.session.as_millis(), expected);
        }
    }

    /// Programs may name every released field, as this test does. It stops compiling if a field is added.
    #[test]
    fn released_config_structs_have_no_new_fields() {
        let Config {
            data_dir: _,
            shards: _,
            rack: _,
            drain: _,
            deletion_grace: _,
            scrub: _,
            network,
            tls: _,
            admin_listen: _,
            memory: _,
            cluster,
            first_start: _,
        } = Config::new("data");
        let NetworkConfig { sockets, listen: _, advertise: _, connections_max: _ } = network;
        let ClusterConfig {
            peer_listen: _,
            peer_advertise: _,
            is_expected: _,
            session: _,
            heartbeat: _,
            replica_lag: _,
            leader_return: _,
            passphrase: _,
        } = cluster;
        assert_eq!(Additions { memory_limit_bytes: None, ..sockets }, Additions::default());
    }
}
