//! Counters by topic, principal or error code, bounded in number.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use metrics::Counter;
use quire_protocol::limits;
use quire_protocol::sync::{read_lock, write_lock};

#[derive(Debug)]
pub struct KeyedCounters<K>(RwLock<BTreeMap<K, Arc<AtomicU64>>>);

impl<K: Ord + Clone> KeyedCounters<K> {
    pub(super) fn new() -> KeyedCounters<K> {
        KeyedCounters(RwLock::default())
    }

    /// Returns the key's counter; cache it on hot paths. Keys beyond the limit are not counted, except one,
    /// which shows as a dropped series.
    pub fn for_key<Q>(&self, key: &Q) -> Counter
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        if let Some(known) = read_lock(&self.0).get(key) {
            return Counter::from_arc(Arc::<AtomicU64>::clone(known));
        }
        let mut counters = write_lock(&self.0);
        match counters.len() > limits::METRIC_SERIES_MAX {
            true => Counter::noop(),
            false => Counter::from_arc(Arc::<AtomicU64>::clone(counters.entry(key.to_owned()).or_default())),
        }
    }

    /// Removes the keys that no longer exist.
    pub fn retain(&self, exists: impl Fn(&K) -> bool) {
        write_lock(&self.0).retain(|key, _| exists(key));
    }

    /// At the limit, removes the keys whose counter is not in use. They restart from 0 when they return.
    pub fn evict_unused(&self) {
        let mut counters = write_lock(&self.0);
        if counters.len() > limits::METRIC_SERIES_MAX {
            counters.retain(|_, counter| Arc::strong_count(counter) > 1);
        }
    }

    pub fn values(&self) -> Vec<(K, u64)> {
        let counters = read_lock(&self.0);
        counters.iter().map(|(key, count)| (key.clone(), count.load(Ordering::Relaxed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_bounded_and_forgotten_ones_make_room() {
        let keyed = KeyedCounters::<usize>::new();
        (0..2 * limits::METRIC_SERIES_MAX).chain([0]).for_each(|key| keyed.for_key(&key).increment(1));
        assert_eq!(keyed.values().len(), limits::METRIC_SERIES_MAX + 1);
        let _in_use = [keyed.for_key(&0), keyed.for_key(&1)];
        keyed.evict_unused();
        keyed.retain(|key| *key != 1);
        keyed.for_key(&usize::MAX).increment(5);
        assert_eq!(keyed.values(), [(0, 2), (usize::MAX, 5)]);
    }
}
