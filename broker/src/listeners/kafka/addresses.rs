//! Where clients find each broker: at the listener with the same name as the one that they came in by.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::BrokerId as NodeId;
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::image::KafkaAddress;
use quire_engine::controller::{Image, Request};
use quire_protocol::{BrokerId, TopicPartition};

use super::client::Client;
use super::errors;
use super::metadata::{node, text};
use crate::config::{Config, FirstStart, HostPort, KafkaListen, reachable};
use crate::handlers::context::Context;

/// How long to wait before the addresses are sent again to a controller that did not take them.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A broker, as answers name it.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) id: NodeId,
    pub(super) host: StrBytes,
    pub(super) port: i32,
    pub(super) rack: Option<StrBytes>,
}

/// The leader that an error sends a client to.
#[derive(Debug, Clone)]
pub(super) struct NewLeader {
    pub(super) endpoint: Endpoint,
    pub(super) epoch: i32,
}

impl Client {
    /// Whether a broker has this client's listener.
    pub(super) fn reaches(&self, image: &Image, broker: BrokerId) -> bool {
        self.registered(image, broker).is_some()
    }

    /// Where this client finds a broker. A standalone broker that advertises nothing is where the connection arrived.
    pub(super) fn endpoint(&self, image: &Image, broker: BrokerId) -> Option<Endpoint> {
        let registered = self.registered(image, broker)?;
        let host = match image.brokers().len() == 1 && self.listener.listen.advertise.is_none() {
            true => text(&self.arrived_at),
            false => text(&registered.host),
        };
        let rack = Some(image.broker(broker)?.rack.as_str()).filter(|rack| !rack.is_empty()).map(text);
        Some(Endpoint { id: node(broker), host, port: registered.port.into(), rack })
    }

    /// The leader of a partition, if the error means that the client knows another one. It spares the client a Metadata request.
    pub(super) fn new_leader(&self, id: TopicPartition, error: i16) -> Option<NewLeader> {
        if !matches!(error, errors::NOT_LEADER_OR_FOLLOWER | errors::FENCED_LEADER_EPOCH) {
            return None;
        }
        let image = self.caller.context.metadata.image();
        let partition = image.partition(id)?;
        Some(NewLeader {
            endpoint: self.endpoint(&image, partition.leader?)?,
            epoch: partition.leader_epoch.0 as i32,
        })
    }

    fn registered<'a>(&'a self, image: &'a Image, broker: BrokerId) -> Option<&'a KafkaAddress> {
        let own = &self.listener.advertised;
        if broker == self.caller.context.identity.broker {
            return Some(own);
        }
        image.broker(broker)?.kafka.iter().find(|address| address.listener == own.listener)
    }
}

/// What a broker registers for a listener. One that listens on all addresses is found at the host that native clients use.
///
/// # Errors
/// If the broker is meant for a cluster and no host is known.
pub(super) fn advertised(
    listen: &KafkaListen,
    bound: SocketAddr,
    config: &Config,
) -> Result<KafkaAddress, String> {
    let (name, port, native) = (&listen.name, bound.port(), config.network.listen.ip());
    let HostPort { host, port } = match (&listen.advertise, &config.network.advertise) {
        (Some(advertised), _) => advertised.clone(),
        _ if !bound.ip().is_unspecified() => reachable(bound),
        (None, Some(native)) => HostPort { host: native.host.clone(), port },
        _ if !native.is_unspecified() && !native.is_loopback() => reachable(SocketAddr::new(native, port)),
        _ if config.first_start == FirstStart::Alone && !config.cluster.is_expected => reachable(bound),
        _ => {
            return Err(format!(
                "other brokers cannot send Kafka's clients to this address; add kafka.advertise = [\"{name}=HOST:{port}\"]"
            ));
        }
    };
    Ok(KafkaAddress { listener: name.clone(), host, port })
}

/// Repeats this broker's addresses after each registration in the cluster. A broker that ran the first release until then has dropped
/// them from its copy of the metadata, and a controller of that release has not stored them at all.
pub(super) async fn keep_known(context: Arc<Context>, addresses: Vec<KafkaAddress>) {
    let broker = context.identity.broker;
    let others = |image: &Image| -> Vec<_> {
        image.brokers().filter(|other| other.id != broker).map(|other| (other.id, other.epoch)).collect()
    };
    let mut changes = context.metadata.changes();
    let mut informed = Vec::new();
    loop {
        let image = changes.borrow_and_update().clone();
        let registered = others(&image);
        if let Some(own) = image.broker(broker).filter(|own| own.kafka != addresses || registered != informed)
        {
            let request = Request::AdvertiseKafka { broker, epoch: own.epoch, addresses: addresses.clone() };
            if let Err(error) = context.metadata.propose(request).await {
                tracing::debug!(%error, "the controller did not take the addresses for Kafka's clients");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            informed = registered;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_of_a_cluster_registers_an_address_that_others_can_use() {
        let everywhere = SocketAddr::from(([0, 0, 0, 0], 9092));
        let (mut listen, mut config) =
            (KafkaListen::new("lan", everywhere, "anonymous"), Config::new("data"));
        let shown = |listen: &KafkaListen, config: &Config| {
            advertised(listen, everywhere, config).map(|at| format!("{}:{}", at.host, at.port))
        };
        assert_eq!(shown(&listen, &config).as_deref(), Ok("127.0.0.1:9092"));
        config.first_start = FirstStart::Found;
        assert!(
            shown(&listen, &config).is_err_and(|why| why.ends_with("kafka.advertise = [\"lan=HOST:9092\"]"))
        );
        config.network.advertise = "one.example:9440".parse().ok();
        assert_eq!(shown(&listen, &config).as_deref(), Ok("one.example:9092"));
        listen.advertise = "two.example:19092".parse().ok();
        assert_eq!(shown(&listen, &config).as_deref(), Ok("two.example:19092"));
    }
}
