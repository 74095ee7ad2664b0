//! The broker's meters for bytes: one token bucket for each group of clients that share a quota.
//!
//! Clients choose their ids, and a default quota gives each id a meter. Beyond [`limits::QUOTA_METERS_MAX`] meters, further ids share
//! one. Only users and quotas, which clients do not choose, add meters then.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::image::quotas::Quotas;
use quire_engine::token_bucket::{Ticket, TokenBucket};
use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::time::Instant;

use super::{MeterKey, Usage};

/// A meter without clients and debt is kept this long after its last charge, so that a scrape sees it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// Starts the client id of a shared meter. The limit follows, because ids with different limits cannot share a bucket.
const OVERFLOW_PREFIX: &str = "(other ids) ";

pub struct Meters {
    origin: Instant,
    by_key: Mutex<BTreeMap<MeterKey, Arc<Meter>>>,
}

pub(super) struct Meter {
    state: Mutex<MeterState>,
    /// Streams wait for this lock in the order of their arrival.
    pub(super) line: tokio::sync::Mutex<()>,
}

struct MeterState {
    bucket: TokenBucket,
    charged_at: Option<Time>,
}

impl Default for Meters {
    fn default() -> Meters {
        Meters { origin: Instant::now(), by_key: Mutex::default() }
    }
}

impl Meters {
    /// Removes the meters that have no clients and no debt: the idle ones, or all of them once half of the limit is reached.
    pub fn evict_unused(&self) {
        let (now, mut meters) = (self.now(), self.lock());
        let idle_time_max =
            if meters.len() < limits::QUOTA_METERS_MAX / 2 { IDLE_TIME_MAX } else { Duration::ZERO };
        meters.retain(|_, meter| {
            let is_recent = meter.lock().charged_at.is_some_and(|at| now.since(at) < idle_time_max);
            Arc::strong_count(meter) > 1 || is_recent || !meter.delay(now, meter.ticket()).is_zero()
        });
    }

    pub(super) fn now(&self) -> Time {
        Time::after_origin(self.origin.elapsed())
    }

    /// Returns the key's meter, and sets its rate.
    pub(super) fn find_or_create(&self, mut key: MeterKey, limit: u64) -> Arc<Meter> {
        let (now, mut meters) = (self.now(), self.lock());
        if meters.len() >= limits::QUOTA_METERS_MAX && key.client_id.is_some() && !meters.contains_key(&key) {
            key.client_id = Some(format!("{OVERFLOW_PREFIX}{limit}").into());
        }
        let meter = meters.entry(key).or_insert_with(|| {
            let state = MeterState { bucket: TokenBucket::new(now, limit), charged_at: None };
            Arc::new(Meter { state: Mutex::new(state), line: tokio::sync::Mutex::default() })
        });
        meter.lock().bucket.set_rate(now, limit);
        Arc::clone(meter)
    }

    /// Returns the meters that were charged and whose quota still exists.
    pub(super) fn usage(&self, quotas: &Quotas) -> Vec<Usage> {
        let (now, meters) = (self.now(), self.lock().clone());
        let usage = |(key, meter): (MeterKey, Arc<Meter>)| {
            let limit = key.limit(quotas)?;
            let mut state = meter.lock();
            let usage = state.charged_at.map(|_| state.bucket.usage(now))?;
            Some(Usage {
                key,
                limit,
                used: usage.bytes_per_second,
                throttled_time: usage.throttled_time,
                refused_connections: 0,
                is_throttled: usage.is_throttled,
            })
        };
        meters.into_iter().filter_map(usage).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MeterKey, Arc<Meter>>> {
        lock(&self.by_key)
    }
}

impl Meter {
    pub(super) fn charge(&self, now: Time, bytes: u64) -> Ticket {
        let mut state = self.lock();
        state.charged_at = Some(now);
        state.bucket.charge(now, bytes)
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.lock().bucket.ticket()
    }

    pub(super) fn delay(&self, now: Time, ticket: Ticket) -> Duration {
        self.lock().bucket.delay(now, ticket)
    }

    fn lock(&self) -> MutexGuard<'_, MeterState> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::quota::QuotaKind;

    use super::*;

    fn key(user: &str, client_id: usize) -> MeterKey {
        let client_id = Some(client_id.to_string().into());
        MeterKey { kind: QuotaKind::ProduceBytes, user: Some(user.into()), client_id }
    }

    #[tokio::test(start_paused = true)]
    async fn ids_beyond_the_limit_share_a_meter_until_others_are_evicted() {
        let meters = Meters::default();
        let max = limits::QUOTA_METERS_MAX;
        let mut all: Vec<_> = (0..max + 100).map(|id| meters.find_or_create(key("a", id), 10)).collect();
        assert_eq!(meters.lock().len(), max + 1);
        assert!(Arc::ptr_eq(&all[max], &all[max + 99]));
        assert!(Arc::ptr_eq(&all[7], &meters.find_or_create(key("a", 7), 10)));
        assert!(!Arc::ptr_eq(&all[max], &meters.find_or_create(key("b", max), 10)), "users stay apart");
        assert!(!Arc::ptr_eq(&all[max], &meters.find_or_create(key("a", max), 11)), "limits stay apart");

        all[1].charge(meters.now(), 10_000);
        all.truncate(1);
        meters.evict_unused();
        assert!(meters.lock().keys().eq(&[key("a", 0), key("a", 1)]), "one is in use, one is in debt");
        tokio::time::advance(Duration::from_secs(1000)).await;
        meters.evict_unused();
        assert_eq!(meters.lock().len(), 1);
    }
}
