//! Counts the open connections of each user and client id, also without quotas, because a new quota includes them.
//!
//! An entry exists only while it has a connection, so the listeners' limits bound the entries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_engine::controller::image::quotas::Quotas;
use quire_protocol::quota::QuotaKind;
use quire_protocol::sync::lock;

use super::{MeterKey, Usage};

/// A user and a client id.
type ClientKey = (Arc<str>, Arc<str>);

#[derive(Default)]
pub(crate) struct ConnectionCounts(Mutex<Counts>);

/// Counts one connection until it is dropped.
pub struct ConnectionPermit {
    counts: Arc<ConnectionCounts>,
    client: ClientKey,
}

#[derive(Default)]
struct Counts {
    by_client: BTreeMap<ClientKey, u64>,
    /// The sums of `by_client` under `quotas`.
    by_meter: BTreeMap<MeterKey, MeterCount>,
    quotas: Arc<Quotas>,
}

#[derive(Default)]
struct MeterCount {
    limit: u64,
    open: u64,
    refused: u64,
}

impl ConnectionCounts {
    /// Counts a connection, or returns the meter that is full and its limit.
    pub(super) fn admit(
        self: &Arc<Self>,
        quotas: &Arc<Quotas>,
        user: &str,
        client_id: &str,
        is_exempt: impl FnOnce() -> bool,
    ) -> Result<ConnectionPermit, (MeterKey, u64)> {
        let (client, mut counts): (ClientKey, _) = ((user.into(), client_id.into()), self.lock());
        counts.apply(quotas);
        if let Some((key, limit)) = meter_of(quotas, &client) {
            let count =
                counts.by_meter.entry(key.clone()).or_insert(MeterCount { limit, ..MeterCount::default() });
            if count.open >= limit && !is_exempt() {
                count.refused += 1;
                return Err((key, limit));
            }
            count.open += 1;
        }
        *counts.by_client.entry(client.clone()).or_default() += 1;
        Ok(ConnectionPermit { counts: Arc::clone(self), client })
    }

    pub(super) fn usage(&self, quotas: &Arc<Quotas>) -> Vec<Usage> {
        let mut counts = self.lock();
        counts.apply(quotas);
        let usage = |(key, count): (&MeterKey, &MeterCount)| Usage {
            key: key.clone(),
            limit: count.limit,
            used: count.open,
            throttled_time: Duration::ZERO,
            refused_connections: count.refused,
            is_throttled: count.open >= count.limit,
        };
        counts.by_meter.iter().map(usage).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        lock(&self.0)
    }
}

impl Counts {
    /// Sums the connections again if the quotas have changed.
    fn apply(&mut self, quotas: &Arc<Quotas>) {
        if Arc::ptr_eq(&self.quotas, quotas) {
            return;
        }
        self.quotas = Arc::clone(quotas);
        let before = std::mem::take(&mut self.by_meter);
        for (client, open) in &self.by_client {
            if let Some((key, limit)) = meter_of(quotas, client) {
                let refused = before.get(&key).map_or(0, |count| count.refused);
                self.by_meter.entry(key).or_insert(MeterCount { limit, open: 0, refused }).open += open;
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        decrement(&mut counts.by_client, &self.client, |open| open);
        if let Some((key, _)) = meter_of(&counts.quotas, &self.client) {
            decrement(&mut counts.by_meter, &key, |count| &mut count.open);
        }
    }
}

fn meter_of(quotas: &Quotas, (user, client_id): &ClientKey) -> Option<(MeterKey, u64)> {
    let quota = quotas.resolve(user, client_id, QuotaKind::Connections)?;
    Some((MeterKey::new(QuotaKind::Connections, quota, user, client_id), quota.limit))
}

/// Subtracts one connection, and removes the entry with its last.
fn decrement<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: &K, open: impl FnOnce(&mut V) -> &mut u64) {
    let Some(open) = entries.get_mut(key).map(open) else { return };
    *open -= 1;
    if *open == 0 {
        entries.remove(key);
    }
}
