//! The outgoing connection to a broker in a lane: connects on demand, one attempt at a time, with backoff.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use quinn::{Connection, Endpoint, VarInt};
use quire_base::random::random;
use quire_node::config::HostPort;
use quire_node::tls::peers::{PeerIdentity, RevokedSerials, broker_name};
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::replicate::FEATURE_LOWEST_TIMESTAMPS;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::peer::{self, HelloRequest, HelloResponse, request, response};
use quire_protocol::{BrokerId, limits};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::lane::Lane;
use super::{PeerError, PeersInner, message};

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: limits::PEER_RETRY_PAUSE_MIN, longest: limits::PEER_RETRY_PAUSE_MAX };

/// A connection that is reestablished on demand.
pub(super) struct Link {
    broker: BrokerId,
    lane: Lane,
    endpoint: Endpoint,
    phase: watch::Sender<LinkState>,
    /// When and why the last attempt failed, unless it succeeded.
    failure: watch::Sender<Option<(Instant, String)>>,
}

#[derive(Debug, Clone)]
enum LinkState {
    /// Not used yet, or ready for an immediate retry.
    Idle {
        failures: u32,
    },
    Connecting,
    /// A connection was established; it may have been closed since.
    Connected(Connection),
    BackingOff {
        failures: u32,
        until: Instant,
        why: Arc<str>,
    },
}

impl Link {
    pub(super) fn new(broker: BrokerId, lane: Lane, endpoint: Endpoint) -> Link {
        Link {
            broker,
            lane,
            endpoint,
            phase: watch::Sender::new(LinkState::Idle { failures: 0 }),
            failure: watch::Sender::new(None),
        }
    }

    /// Returns the open connection or a new one. Fails if connecting fails, or the link is backing off.
    pub(super) async fn connection(
        self: &Arc<Link>,
        shared: &Arc<PeersInner>,
    ) -> Result<Connection, PeerError> {
        let mut phases = self.phase.subscribe();
        loop {
            if let Some(failures) = self.try_start_attempt(Instant::now()) {
                self.spawn_attempt(shared, failures);
            }
            match phases.borrow_and_update().clone() {
                LinkState::Connected(connection) => return Ok(connection),
                LinkState::BackingOff { why, .. } => {
                    return Err(PeerError::Unreachable { broker: self.broker, why: why.to_string() });
                }
                LinkState::Idle { .. } | LinkState::Connecting => {}
            }
            let _ = phases.changed().await;
        }
    }

    /// Decides whether to connect now. If so, returns the number of failures so far.
    fn try_start_attempt(&self, now: Instant) -> Option<u32> {
        let mut begun = None;
        self.phase.send_if_modified(|phase| {
            begun = match phase {
                LinkState::Connected(connection) => connection.close_reason().map(|_| 0),
                LinkState::Idle { failures } => Some(*failures),
                LinkState::BackingOff { failures, until, .. } => (now >= *until).then_some(*failures),
                LinkState::Connecting => None,
            };
            if begun.is_some() {
                *phase = LinkState::Connecting;
            }
            begun.is_some()
        });
        begun
    }

    /// Spawns the attempt on the lane's runtime, so that it outlives the caller that triggered it.
    fn spawn_attempt(self: &Arc<Link>, shared: &Arc<PeersInner>, failures: u32) {
        let link = Arc::clone(self);
        let shared = Arc::clone(shared);
        let runtime = match self.lane {
            Lane::Control => shared.control.clone(),
            Lane::Data => shared.data.clone(),
        };
        runtime.spawn(async move {
            let attempt = timeout(limits::PEER_CONNECT_TIME_MAX, link.connect(&shared, failures > 0)).await;
            let next = match attempt.unwrap_or_else(|_| Err("it does not answer".to_owned())) {
                Ok(connection) => {
                    tracing::debug!(broker = link.broker.0, lane = ?link.lane, "connected to a broker");
                    link.failure.send_replace(None);
                    LinkState::Connected(connection)
                }
                Err(why) => {
                    // Log only the first of consecutive failures.
                    if failures == 0 {
                        tracing::info!(broker = link.broker.0, lane = ?link.lane, why, "cannot connect to a broker");
                    }
                    link.failure.send_replace(Some((Instant::now(), why.clone())));
                    let until = Instant::now() + backoff(failures, u64::from_le_bytes(random()));
                    LinkState::BackingOff { failures: failures.saturating_add(1), until, why: why.into() }
                }
            };
            link.phase.send_replace(next);
        });
    }

    /// Tries all addresses concurrently. The certificate shows which one belongs to the broker.
    async fn connect(&self, shared: &PeersInner, has_failed: bool) -> Result<Connection, String> {
        let known = shared.address_of(self.broker).ok_or("its address is not known")?;
        let mut names = if has_failed { shared.links().candidates.clone() } else { Vec::new() };
        names.retain(|name| *name != known);
        names.push(known);
        let attempts = names.into_iter().map(|name| Box::pin(self.connect_by_name(shared, name)));
        Ok(select_ok(attempts).await?.0)
    }

    async fn connect_by_name(&self, shared: &PeersInner, name: HostPort) -> Result<Connection, String> {
        let found = shared.resolve_reachable(&name).await?;
        let attempts = found.into_iter().map(|address| Box::pin(self.connect_to(shared, address)));
        Ok(select_ok(attempts).await.map_err(|error| format!("{name}: {error}"))?.0)
    }

    async fn connect_to(&self, shared: &PeersInner, address: SocketAddr) -> Result<Connection, String> {
        let config = self.lane.client_config(address, Arc::clone(&shared.tls.client));
        let connecting = self.endpoint.connect_with(config, address, &broker_name(self.broker));
        let connection =
            connecting.map_err(|error| error.to_string())?.await.map_err(|error| error.to_string())?;
        quire_transport::fit_send_window(&connection);
        self.exchange_hello(shared, &connection).await.inspect_err(|_| {
            connection.close(VarInt::from_u32(0), b"the hello exchange failed");
        })?;
        Ok(connection)
    }

    async fn exchange_hello(&self, shared: &PeersInner, connection: &Connection) -> Result<(), String> {
        let hello = HelloRequest {
            version_min: PROTOCOL_VERSION,
            version_max: PROTOCOL_VERSION,
            features: FEATURE_LOWEST_TIMESTAMPS,
            cluster_id: shared.cluster_id.to_string(),
            lane: self.lane.number(),
            software_version: shared.version.to_owned(),
        };
        let hello = message::encode(&peer::Request { body: Some(request::Body::Hello(hello)) });
        let hello = hello.map_err(|error| error.to_string())?;
        let (mut send, mut recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
        match message::exchange(&mut send, &mut recv, hello).await? {
            response::Body::Hello(reply) => self.check_hello(shared, &reply),
            response::Body::Failure(failure) => Err(format!("{}: {}", failure.error_code(), failure.message)),
            _ => Err("it did not answer hello".to_owned()),
        }
    }

    fn check_hello(&self, shared: &PeersInner, reply: &HelloResponse) -> Result<(), String> {
        if reply.cluster_id != *shared.cluster_id {
            return Err(format!("it belongs to cluster {}", reply.cluster_id));
        }
        if reply.broker_id != self.broker.0 {
            return Err(format!("it is broker {}", reply.broker_id));
        }
        shared.old_brokers.check(self.broker, &reply.software_version).map_err(|old| old.to_string())?;
        match reply.version == PROTOCOL_VERSION {
            true => Ok(()),
            false => Err(format!("it speaks version {} of the protocol between brokers", reply.version)),
        }
    }

    pub(super) fn broker(&self) -> BrokerId {
        self.broker
    }

    pub(super) fn open_connection(&self) -> Option<Connection> {
        match &*self.phase.borrow() {
            LinkState::Connected(connection) if connection.close_reason().is_none() => {
                Some(connection.clone())
            }
            _ => None,
        }
    }

    /// Why the last attempt to connect failed, if it was recent.
    pub(super) fn recent_failure(&self) -> Option<String> {
        let (at, why) = self.failure.borrow().clone()?;
        (at.elapsed() < limits::PEER_FAILURE_AGE_MAX).then_some(why)
    }

    /// Cancels the backoff, because the cause of the failures may be gone.
    pub(super) fn retry_now(&self) {
        self.phase.send_if_modified(|phase| match phase {
            LinkState::BackingOff { .. } => {
                *phase = LinkState::Idle { failures: 0 };
                true
            }
            _ => false,
        });
    }

    pub(super) fn close(&self, code: VarInt, why: &[u8]) {
        if let LinkState::Connected(connection) = &*self.phase.borrow() {
            connection.close(code, why);
        }
    }

    pub(super) fn close_if_revoked(&self, revoked: &RevokedSerials) {
        let LinkState::Connected(connection) = self.phase.borrow().clone() else { return };
        let identity = PeerIdentity::of_connection(&connection);
        if identity.is_none_or(|identity| revoked.contains(&identity.serial)) {
            connection.close(VarInt::from_u32(0), b"the certificate is revoked");
        }
    }
}

/// The backoff is exponential with up to 50 % jitter, so brokers that lost a peer do not reconnect together.
fn backoff(failures: u32, jitter: u64) -> Duration {
    let half = BACKOFF.nth(failures) / 2;
    half + Duration::from_nanos(jitter % (half.as_nanos() as u64 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_with_jitter() {
        for (failures, whole_ms) in [(0, 50), (1, 100), (4, 800), (5, 1000), (60, 1000)] {
            let whole = Duration::from_millis(whole_ms);
            for jitter in [0, 1, u64::MAX, 0x5555_5555_5555_5555] {
                let paused = backoff(failures, jitter);
                assert!(paused >= whole / 2 && paused <= whole, "{failures} failures: {paused:?}");
            }
            assert_ne!(backoff(failures, 1), backoff(failures, 2_000_000));
        }
    }
}
