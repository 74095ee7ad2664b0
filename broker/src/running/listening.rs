//! Binds the TCP listeners before any log is opened, so that a port in use is reported at once.

use std::io;
use std::net::SocketAddr;

use quire_kafka_listener::KafkaListener;
use quire_node::config::{Config, KafkaSecurity};

use super::error::StartError;
use crate::http::AdminListener;

pub(super) async fn bind_admin(settings: &Config) -> Result<Option<(AdminListener, SocketAddr)>, StartError> {
    let Some(address) = settings.admin_listen else { return Ok(None) };
    let listening = |source| StartError::Listen { address, source };
    let listener = AdminListener::bind(address).await.map_err(listening)?;
    let bound = listener.address().map_err(listening)?;
    if !bound.ip().is_loopback() && settings.admin_token_file.is_none() {
        tracing::warn!(address = %bound, "the admin server has no access control and is not on loopback; set admin.token_file");
    }
    Ok(Some((listener, bound)))
}

pub(super) fn bind_kafka(settings: &Config) -> Result<Vec<(KafkaListener, SocketAddr)>, StartError> {
    let mut listeners = Vec::new();
    for listen in &settings.kafka.listen {
        let listening = |source| StartError::Listen { address: listen.address, source };
        let listener = match KafkaListener::bind(listen.clone(), settings) {
            Err(error) if listen.is_optional && error.kind() == io::ErrorKind::AddrInUse => continue,
            bound => bound.map_err(listening)?,
        };
        let address = listener.address().map_err(listening)?;
        if !address.ip().is_loopback() && listen.security == KafkaSecurity::SaslPlaintext {
            tracing::warn!(%address, "the connections of Kafka's clients are not encrypted here");
        }
        if !address.ip().is_loopback() && listen.security == KafkaSecurity::Plaintext {
            tracing::warn!(
                %address, principal = listen.principal,
                "Kafka's clients are neither encrypted nor authenticated here: everybody who reaches the port has this \
                 principal's permissions"
            );
        }
        listeners.push((listener, address));
    }
    Ok(listeners)
}
