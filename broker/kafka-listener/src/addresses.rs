//! Broker addresses for Kafka's clients. A client gets the listeners named like the one it connected to.

use std::net::SocketAddr;

use kafka_protocol::messages::BrokerId as NodeId;
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::Image;
use quire_engine::controller::image::KafkaAddress;
use quire_node::config::{Config, FirstStart, HostPort, KafkaListen, local_connect_address};
use quire_protocol::{BrokerId, TopicPartition};

use super::client::Client;
use super::errors;
use super::metadata::{node_id, str_bytes};

/// A broker's address as responses list it.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) id: NodeId,
    pub(super) host: StrBytes,
    pub(super) port: i32,
    pub(super) rack: Option<StrBytes>,
}

/// The current leader, as a hint in an error response.
#[derive(Debug, Clone)]
pub(super) struct NewLeader {
    pub(super) endpoint: Endpoint,
    pub(super) epoch: i32,
}

impl Client {
    /// Whether a broker has this client's listener.
    pub(super) fn can_reach_broker(&self, image: &Image, broker: BrokerId) -> bool {
        self.registered_address(image, broker).is_some()
    }

    /// Returns a broker's address for this client. A standalone broker that advertises nothing uses the
    /// address that the client connected to.
    pub(super) fn endpoint(&self, image: &Image, broker: BrokerId) -> Option<Endpoint> {
        let registered = self.registered_address(image, broker)?;
        let host = match image.brokers().len() == 1 && self.listener.listen.advertise.is_none() {
            true => str_bytes(&self.arrived_at),
            false => str_bytes(&registered.host),
        };
        let rack = Some(image.broker(broker)?.rack.as_str()).filter(|rack| !rack.is_empty()).map(str_bytes);
        Some(Endpoint { id: node_id(broker), host, port: registered.port.into(), rack })
    }

    /// Returns the leader if the error means stale client metadata. This saves the client a Metadata request.
    pub(super) fn new_leader_hint(&self, id: TopicPartition, error: i16) -> Option<NewLeader> {
        if !matches!(error, errors::NOT_LEADER_OR_FOLLOWER | errors::FENCED_LEADER_EPOCH) {
            return None;
        }
        self.check_leader_known(id).ok()?;
        let image = self.caller.image();
        let partition = image.partition(id)?;
        Some(NewLeader {
            endpoint: self.endpoint(&image, partition.leader?)?,
            epoch: partition.leader_epoch.0 as i32,
        })
    }

    fn registered_address<'a>(&'a self, image: &'a Image, broker: BrokerId) -> Option<&'a KafkaAddress> {
        let own = &self.listener.advertised;
        if broker == self.caller.context.identity.broker {
            return Some(own);
        }
        image.broker(broker)?.kafka.iter().find(|address| address.listener == own.listener)
    }
}

/// Returns the address that a broker registers for a listener. A wildcard listener uses the host that native
/// clients use. Fails if the broker is meant for a cluster and no host is known.
pub(super) fn advertised_address(
    listen: &KafkaListen,
    bound: SocketAddr,
    settings: &Config,
) -> Result<KafkaAddress, String> {
    let (name, port, native) = (&listen.name, bound.port(), settings.network.listen.ip());
    let HostPort { host, port } = match (&listen.advertise, &settings.network.advertise) {
        (Some(advertised), _) => advertised.clone(),
        _ if !bound.ip().is_unspecified() => local_connect_address(bound),
        (None, Some(native)) => HostPort { host: native.host.clone(), port },
        _ if !native.is_unspecified() && !native.is_loopback() => {
            local_connect_address(SocketAddr::new(native, port))
        }
        _ if settings.cluster.first_start == FirstStart::Alone && !settings.network.expects_peers => {
            local_connect_address(bound)
        }
        _ => {
            return Err(format!(
                "other brokers cannot send Kafka's clients to this address; add kafka.advertise = [\"{name}=HOST:{port}\"]"
            ));
        }
    };
    Ok(KafkaAddress { listener: name.clone(), host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_of_a_cluster_registers_an_address_that_others_can_use() {
        let everywhere = SocketAddr::from(([0, 0, 0, 0], 9092));
        let (mut listen, mut settings) =
            (KafkaListen::new("lan", everywhere, "anonymous"), Config::new("data"));
        let shown = |listen: &KafkaListen, settings: &Config| {
            advertised_address(listen, everywhere, settings).map(|at| format!("{}:{}", at.host, at.port))
        };
        assert_eq!(shown(&listen, &settings).as_deref(), Ok("127.0.0.1:9092"));
        settings.cluster.first_start = FirstStart::Found;
        assert!(
            shown(&listen, &settings)
                .is_err_and(|why| why.ends_with("kafka.advertise = [\"lan=HOST:9092\"]"))
        );
        settings.network.advertise = "one.example:9440".parse().ok();
        assert_eq!(shown(&listen, &settings).as_deref(), Ok("one.example:9092"));
        listen.advertise = "two.example:19092".parse().ok();
        assert_eq!(shown(&listen, &settings).as_deref(), Ok("two.example:19092"));
    }
}
