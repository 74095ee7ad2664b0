//! Renews the client certificate. The broker decides when, and returns the new one in a hello response, so a
//! long-lived connection repeats its hello.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quire_protocol::limits;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::control::{self, HelloResponse, request, response};
use tokio::sync::oneshot;

use super::Connection;
use crate::config::ClientConfig;
use crate::connection::connector::Connector;
use crate::time::clock;

/// Short, because an operator who rotates the authority waits for it.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The first check comes early, because a broker renews no certificate until a rotation has reached the other brokers.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
const DAY_MS: i64 = 86_400_000;

pub(super) fn hello_request(config: &ClientConfig) -> request::Body {
    request::Body::Hello(hello(config))
}

pub(super) fn hello(config: &ClientConfig) -> control::HelloRequest {
    control::HelloRequest {
        version_min: PROTOCOL_VERSION,
        version_max: PROTOCOL_VERSION,
        client_name: config.client_name.chars().take(limits::CLIENT_ID_BYTES_MAX).collect(),
        client_version: env!("CARGO_PKG_VERSION").into(),
        renews_certificate: true,
        accepts_advice: true,
    }
}

/// Applies a renewal in the first hello response, and repeats the hello while the connection is open. A client without a certificate
/// repeats it too, to learn the brokers' next authority.
pub(super) async fn start_renewal(connection: &Arc<Connection>, connector: &Arc<Connector>) {
    let mut renewal = CertificateRenewer { connector: Arc::downgrade(connector), warned_days_left: None };
    let connection = Arc::clone(connection);
    let (applied, is_applied) = oneshot::channel();
    // A task does both, because the caller may be cancelled after the connection is stored.
    tokio::spawn(async move {
        renewal.apply_renewal(&connection, &connection.greeting).await;
        let weak = Arc::downgrade(&connection);
        drop(connection);
        let _ = applied.send(());
        renewal.repeat_hello(weak).await;
    });
    let _ = is_applied.await;
}

/// Holds only weak references, so that a dropped client is freed.
struct CertificateRenewer {
    connector: Weak<Connector>,
    warned_days_left: Option<i64>,
}

impl CertificateRenewer {
    async fn repeat_hello(mut self, connection: Weak<Connection>) {
        for interval in std::iter::once(FIRST_CHECK_DELAY).chain(std::iter::repeat(RENEWAL_CHECK_INTERVAL)) {
            tokio::time::sleep(interval).await;
            let Some(connection) = connection.upgrade().filter(|connection| connection.is_open()) else {
                return;
            };
            if let Ok(response::Body::Hello(greeting)) =
                connection.rpc("hello", hello_request(&connection.config)).await
            {
                self.apply_renewal(&connection, &greeting).await;
            }
        }
    }

    async fn apply_renewal(&mut self, connection: &Connection, greeting: &HelloResponse) {
        if let Some((signed, connector)) = greeting.renewed.clone().zip(self.connector.upgrade()) {
            let profile = connector.profile().with_certificate(&signed);
            match connector.replace(&profile, &connection.config) {
                Ok(()) => drop(tokio::task::spawn_blocking(move || profile.store_renewal(&signed)).await),
                Err(error) => tracing::warn!(%error, "the renewed certificate cannot be used"),
            }
        }
        let next = &greeting.next_authorities_pem;
        if !next.is_empty()
            && let Some(connector) = self.connector.upgrade()
            && !connector.profile().trusts(next)
        {
            let profile = connector.profile().with_further_authorities(next);
            let next = next.clone();
            match connector.replace(&profile, &connection.config) {
                Ok(()) => {
                    drop(tokio::task::spawn_blocking(move || profile.store_further_authorities(&next)).await)
                }
                Err(error) => tracing::warn!(%error, "the brokers' next authority cannot be used"),
            }
        }

        let left_ms =
            greeting.certificate_expires_at.map_or(i64::MAX, |at| at.saturating_sub(clock::now().0));
        let days_left = left_ms / DAY_MS;
        if left_ms < limits::CERTIFICATE_WARNING_TIME.as_millis() as i64
            && self.warned_days_left.replace(days_left) != Some(days_left)
        {
            tracing::warn!(days_left, "the certificate expires soon, and the cluster does not renew it");
        }
    }
}
