//! Settings that came after the first release. Programs build [`Config`] and its parts whole, so that a new field there would break
//! them.

use std::net::SocketAddr;
use std::time::Duration;

use quire_protocol::{BrokerId, limits};

use super::{Config, HostPort, KafkaSecurity, Members};
use crate::net::sockets::Sockets;
use crate::tls::external::ExternalTls;

/// Further settings of a [`Config`]: see [`Config::additions`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Additions {
    /// Where UDP sockets come from; no file can say it.
    #[doc(hidden)]
    pub sockets: Sockets,
    /// How long the committed offsets of a group without members are kept; `None`: as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// Wall clocks of brokers that differ by no more than this show the same time.
    pub clock_offset_max: Duration,
    /// Certificates of an authority outside the cluster.
    pub external_tls: ExternalTls,
    /// How clients that speak Kafka's protocol are served.
    pub kafka: KafkaConfig,
    /// New addresses of other brokers of the cluster that moved while no broker ran.
    pub moved_peers: Vec<(BrokerId, HostPort)>,
    /// Where other brokers are looked for when they do not answer at their known addresses.
    pub peers: Vec<HostPort>,
    /// The longest round trip between brokers that the metadata quorum must work with.
    pub round_trip_max: Duration,
    /// The replicas of a broker that is fenced for so long are rebuilt on other brokers; `None`: never.
    pub rebuild_after: Option<Duration>,
    /// The option `memory.limit_bytes`, or else the cgroup's limit. It sizes the buffers that have no option of their own.
    pub memory_limit_bytes: Option<usize>,
    /// The brokers with which a new data directory founds or joins a cluster: see [`Config::set_members`].
    pub members: Option<Members>,
}

/// How clients that speak Kafka's protocol are served.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaConfig {
    /// Where they connect; empty: nowhere.
    pub listen: Vec<KafkaListen>,
    /// Whether a topic that a client names is created if it does not exist.
    pub auto_create_topics: bool,
    /// Partitions of a topic where the client gives no count, and the cluster has no default.
    pub default_partitions: u32,
    /// How long a group without members waits for more after its first one joined.
    pub group_delay: Duration,
    /// Connections held at once, by each listener.
    pub connections_max: usize,
}

/// One address for them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaListen {
    /// What the configuration calls it.
    pub name: String,
    /// TCP address; port 0 takes a free one.
    pub address: SocketAddr,
    /// What clients are told to connect to; `None` tells them the address that they connected to.
    pub advertise: Option<HostPort>,
    /// How its clients are protected and identified.
    pub security: KafkaSecurity,
    /// Who its clients are, unless they show a certificate or a password.
    pub principal: String,
    /// Whether the broker starts without it where another program has the address.
    pub is_optional: bool,
}

impl Default for Additions {
    fn default() -> Additions {
        Additions {
            sockets: Sockets::default(),
            offsets_retention: None,
            external_tls: ExternalTls::default(),
            clock_offset_max: limits::CLOCK_OFFSET_MAX_DEFAULT,
            kafka: KafkaConfig::default(),
            moved_peers: Vec::new(),
            peers: Vec::new(),
            round_trip_max: limits::ROUND_TRIP_MAX_DEFAULT,
            rebuild_after: Some(limits::REBUILD_AFTER_DEFAULT),
            memory_limit_bytes: None,
            members: None,
        }
    }
}

impl Config {
    /// The settings that are no fields of the configuration.
    pub fn additions(&self) -> &Additions {
        &self.network.sockets
    }

    /// To change the settings that are no fields of the configuration.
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

    /// Programs name every released field, as this does: it does not compile with another one.
    #[test]
    fn released_parts_have_the_fields_that_they_had() {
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
