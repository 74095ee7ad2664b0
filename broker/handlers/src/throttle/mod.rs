//! Enforces the quotas on bytes and connections. Each broker does so by itself.
//!
//! Clients that share a quota share a meter (`meters.rs`). A [`Throttle`] connects one stream or connection to its meter. Listeners
//! decide how their clients wait.

mod connections;
mod meters;

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::controller::image::quotas::{Quota, Quotas};
use quire_engine::token_bucket::Ticket;
use quire_protocol::quota::{QuotaEntity, QuotaKind};
use quire_protocol::{ErrorCode, command, limits, sentence};
use quire_services::audit::{Event, Kind, Outcome};
use quire_shard::error::{RequestError, Result};
use tokio::sync::watch;

use super::access::{self, Operation, Resource};
use super::audit;
use super::caller::Caller;
use super::context::Context;
use super::quotas;
use connections::ConnectionCounts;
pub use connections::ConnectionPermit;
use meters::{Meter, Meters};

/// Stands for any name in a lookup. It matches only defaults, because the names of quotas are not empty.
const ANY_NAME: &str = "";

/// This broker's use of the quotas on bytes and on connections.
#[derive(Default)]
pub struct QuotaUsage {
    pub meters: Arc<Meters>,
    connections: Arc<ConnectionCounts>,
}

/// The names that the clients of one meter have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MeterKey {
    pub kind: QuotaKind,
    pub user: Option<Arc<str>>,
    pub client_id: Option<Arc<str>>,
}

/// The state of one meter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    pub key: MeterKey,
    pub limit: u64,
    /// Recent bytes per second, or open connections.
    pub used: u64,
    pub throttled_time: Duration,
    pub refused_connections: u64,
    /// Whether clients had to wait in the last seconds, or the next connection would be refused.
    pub is_throttled: bool,
}

/// One stream's or connection's use of a quota on bytes. Without such a quota, each call costs at most one atomic load.
pub struct Throttle {
    meters: Arc<Meters>,
    changes: watch::Receiver<Arc<Image>>,
    kind: QuotaKind,
    user: String,
    client_id: String,
    applied: Option<AppliedQuota>,
}

struct AppliedQuota {
    limit: u64,
    meter: Arc<Meter>,
    /// Follows this throttle's last charge. A new throttle inherits the meter's debt, so that reconnecting gains nothing.
    ticket: Ticket,
}

impl MeterKey {
    fn new(kind: QuotaKind, quota: Quota, user: &str, client_id: &str) -> MeterKey {
        MeterKey {
            kind,
            user: quota.shares_user.then(|| user.into()),
            client_id: quota.shares_client_id.then(|| client_id.into()),
        }
    }

    /// Returns the meter's limit; `None` if the quotas no longer lead to this meter.
    fn limit(&self, quotas: &Quotas) -> Option<u64> {
        let [user, client_id] = [&self.user, &self.client_id].map(|name| name.as_deref().unwrap_or(ANY_NAME));
        let quota = quotas.resolve(user, client_id, self.kind)?;
        (MeterKey::new(self.kind, quota, user, client_id) == *self).then_some(quota.limit)
    }

    fn entity(&self) -> QuotaEntity {
        QuotaEntity::new(self.user.as_deref().map(Into::into), self.client_id.as_deref().map(Into::into))
    }
}

impl Throttle {
    pub fn new(caller: &Caller, kind: QuotaKind, client_id: &str) -> Throttle {
        let mut throttle = Throttle {
            meters: Arc::clone(&caller.context.features.quotas.meters),
            changes: caller.permission_changes(),
            kind,
            user: caller.principal.clone(),
            client_id: client_id.to_owned(),
            applied: None,
        };
        throttle.resolve();
        throttle
    }

    /// Switches to the quota of another client id.
    pub fn set_client_id(&mut self, client_id: &str) {
        if self.client_id != client_id {
            client_id.clone_into(&mut self.client_id);
            self.resolve();
        }
    }

    /// Applies changed quotas, and returns the limit in bytes per second.
    pub fn limit(&mut self) -> Option<u64> {
        if self.changes.has_changed().unwrap_or(false) {
            self.resolve();
        }
        self.applied.as_ref().map(|applied| applied.limit)
    }

    /// Charges bytes to the quota that was last applied.
    pub fn charge(&mut self, bytes: usize) {
        if let Some(applied) = &mut self.applied
            && bytes > 0
        {
            applied.ticket = applied.meter.charge(self.meters.now(), bytes as u64);
        }
    }

    /// Returns the time until this throttle's last charge is repaid.
    pub fn delay(&mut self) -> Duration {
        self.limit();
        let delay = |applied: &AppliedQuota| applied.meter.delay(self.meters.now(), applied.ticket);
        self.applied.as_ref().map_or(Duration::ZERO, delay)
    }

    /// Waits until [`Throttle::delay`] is zero. Cancel-safe.
    pub async fn wait(&mut self) {
        loop {
            let delay = self.delay();
            if delay.is_zero() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                Ok(()) = self.changes.changed() => self.resolve(),
            }
        }
    }

    /// Waits in line until the meter's debt is repaid, then charges `bytes`. Many streams thus overdraw a quota by one batch,
    /// and not by one each. A cancelled call loses its place and charges nothing.
    pub async fn wait_for_turn(&mut self, bytes: usize) {
        while let Some(meter) = self.applied.as_ref().map(|applied| Arc::clone(&applied.meter)) {
            let _turn = tokio::select! {
                biased;
                Ok(()) = self.changes.changed() => {
                    self.resolve();
                    continue;
                }
                turn = meter.line.lock() => turn,
            };
            if let Some(applied) = &mut self.applied {
                applied.ticket = meter.ticket();
            }
            self.wait().await;
            return self.charge(bytes);
        }
    }

    fn resolve(&mut self) {
        let quota = self.changes.borrow_and_update().quotas().resolve(&self.user, &self.client_id, self.kind);
        let before = self.applied.take();
        self.applied = quota.map(|quota| {
            let key = MeterKey::new(self.kind, quota, &self.user, &self.client_id);
            let meter = self.meters.find_or_create(key, quota.limit);
            let kept = before.filter(|before| Arc::ptr_eq(&before.meter, &meter));
            let ticket = kept.map_or_else(|| meter.ticket(), |kept| kept.ticket);
            AppliedQuota { limit: quota.limit, meter, ticket }
        });
    }
}

/// Counts a connection until the permit is dropped. Fails if it exceeds its quota, unless the caller may change quotas.
pub fn admit_connection(caller: &Caller, client_id: &str) -> Result<ConnectionPermit> {
    let context = &caller.context;
    let image = caller.image();
    let is_exempt = || {
        [Operation::Alter, Operation::AlterConfigs]
            .into_iter()
            .any(|operation| access::is_allowed(&image, caller.requester(), operation, Resource::Cluster))
    };
    let admitted =
        context.features.quotas.connections.admit(image.quotas(), &caller.principal, client_id, is_exempt);
    admitted.map_err(|(key, limit)| {
        context.metrics.connections_refused.increment(1);
        audit::record(caller, || {
            let event = Event::new(Kind::Rejection, "connection.open").on(&key.entity().to_string());
            event.with_detail("limit", limit).with_failure(Outcome::Refused, ErrorCode::LimitExceeded.name())
        });
        let message = sentence!(
            "{} has reached its quota {} = {limit} on broker {}: close a connection, or raise the quota: {}",
            key.entity(),
            key.kind.key(),
            context.identity.broker,
            command!("quota set --user {} --connections N", caller.principal)
        );
        RequestError::new(ErrorCode::LimitExceeded, message)
    })
}

/// Returns this broker's meters to a caller that may list quotas.
pub fn report(caller: &Caller) -> Result<Vec<Usage>> {
    quotas::list(caller).map(|_| usage(&caller.context))
}

/// Returns the meters that are in use, the throttled ones first.
pub fn usage(context: &Context) -> Vec<Usage> {
    let image = context.image();
    let mut all = context.features.quotas.meters.usage(image.quotas());
    all.extend(context.features.quotas.connections.usage(image.quotas()));
    all.sort_by(|a, b| (!a.is_throttled, &a.key).cmp(&(!b.is_throttled, &b.key)));
    all
}

/// Sanitizes a client id for display and for quotas: truncates it and replaces control characters.
pub fn sanitize_client_id(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(limits::CLIENT_ID_BYTES_MAX)]);
    // Replacement characters are longer than the bytes that they replace.
    text[..text.floor_char_boundary(limits::CLIENT_ID_BYTES_MAX)].replace(char::is_control, "?")
}
