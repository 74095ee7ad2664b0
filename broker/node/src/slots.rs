//! Tracks the connections of one listener, and chooses one to evict when the listener is full.
//!
//! A new connection evicts, in this order:
//!
//! 1. the least active connection of a user that has more connections;
//! 2. that of another address of the same user, if the address has more;
//! 3. an idle connection of a user that has at least as many.
//!
//! Otherwise it is rejected. Unauthenticated connections compete only with each other, so they never evict a
//! user's connection.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

pub const EVICTED_REASON: &str = "the listener is full, and this connection made room for a new one";

/// Tracks one listener's connections against its connection limit.
pub struct Slots {
    /// The maximum number of authenticated connections.
    max: usize,
    /// Unauthenticated connections may use the free slots, plus this many.
    spare: usize,
    table: Mutex<SlotTable>,
}

/// One connection's place within the listener's connection limit, released on drop.
pub struct Slot {
    slots: Arc<Slots>,
    id: u64,
    activity: Arc<ConnectionActivity>,
}

/// Marks a connection as busy while a request or stream is in progress.
pub struct BusyGuard(Arc<ConnectionActivity>);

#[derive(Default)]
struct SlotTable {
    entries: BTreeMap<u64, SlotEntry>,
    admitted: u64,
    logged_in: usize,
}

struct SlotEntry {
    user: Option<Arc<str>>,
    address: IpAddr,
    opened: Instant,
    activity: Arc<ConnectionActivity>,
}

#[derive(Default)]
struct ConnectionActivity {
    usage: Mutex<ActivityRank>,
    evicted: Notify,
}

/// A connection's rank for eviction, ordered from the least active to the most active.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ActivityRank {
    in_progress: usize,
    last_work: Option<Instant>,
}

impl Slots {
    pub fn new(max: usize, spare: usize) -> Arc<Slots> {
        Arc::new(Slots { max, spare, table: Mutex::default() })
    }

    /// Returns the slot for a new connection; `None` if it is rejected.
    pub fn admit(self: &Arc<Slots>, address: IpAddr, now: Instant) -> Option<Slot> {
        let mut table = lock(&self.table);
        if table.entries.len() >= self.max + self.spare && !table.evict_for(None, address, now) {
            return None;
        }
        table.admitted += 1;
        let id = table.admitted;
        let activity = Arc::<ConnectionActivity>::default();
        table
            .entries
            .insert(id, SlotEntry { user: None, address, opened: now, activity: Arc::clone(&activity) });
        Some(Slot { slots: Arc::clone(self), id, activity })
    }
}

impl Slot {
    /// Counts the connection for its user. Returns `false` if it is rejected.
    pub fn log_in(&self, user: &str, now: Instant) -> bool {
        let mut table = lock(&self.slots.table);
        let Some(address) = table.entries.get(&self.id).map(|entry| entry.address) else { return false };
        if table.logged_in >= self.slots.max && !table.evict_for(Some(user), address, now) {
            return false;
        }
        table.logged_in += 1;
        table.entries.entry(self.id).and_modify(|entry| entry.user = Some(user.into()));
        true
    }

    /// The connection is busy until the result is dropped.
    pub fn mark_busy(&self) -> BusyGuard {
        lock(&self.activity.usage).in_progress += 1;
        BusyGuard(Arc::clone(&self.activity))
    }

    /// Returns once the connection must be closed.
    pub async fn wait_for_eviction(&self) {
        self.activity.evicted.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.slots.table).remove(self.id);
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let mut usage = lock(&self.0.usage);
        *usage = ActivityRank { in_progress: usage.in_progress - 1, last_work: Some(Instant::now()) };
    }
}

impl SlotTable {
    fn remove(&mut self, id: u64) -> Option<SlotEntry> {
        let entry = self.entries.remove(&id)?;
        self.logged_in -= usize::from(entry.user.is_some());
        Some(entry)
    }

    /// Returns whether a connection was evicted.
    fn evict_for(&mut self, user: Option<&str>, address: IpAddr, now: Instant) -> bool {
        let evicted = self.pick_victim(user, address, now).and_then(|id| self.remove(id));
        evicted.inspect(|entry| entry.activity.evicted.notify_one()).is_some()
    }

    fn pick_victim(&self, user: Option<&str>, address: IpAddr, now: Instant) -> Option<u64> {
        let rivals = || self.entries.iter().filter(|(_, entry)| entry.user.is_some() == user.is_some());
        let least_active = |is_candidate: &dyn Fn(&SlotEntry) -> bool| {
            let candidates = rivals().filter(|(_, entry)| is_candidate(entry));
            candidates.min_by_key(|(_, entry)| *lock(&entry.activity.usage)).map(|(id, _)| *id)
        };
        let users = count_by_key(rivals().map(|(_, entry)| entry.user.as_deref()));
        let own_count = users.get(&user).copied().unwrap_or(0);
        if let Some(larger) = heaviest_key_above(&users, own_count) {
            return least_active(&|entry| entry.user.as_deref() == larger);
        }
        let is_own = |entry: &SlotEntry| entry.user.as_deref() == user;
        let addresses =
            count_by_key(rivals().filter(|(_, entry)| is_own(entry)).map(|(_, entry)| entry.address));
        if let Some(larger) = heaviest_key_above(&addresses, addresses.get(&address).copied().unwrap_or(0)) {
            return least_active(&|entry| is_own(entry) && entry.address == larger);
        }
        least_active(&|entry| entry.is_idle(now) && users[&entry.user.as_deref()] >= own_count)
    }
}

impl SlotEntry {
    fn is_idle(&self, now: Instant) -> bool {
        match *lock(&self.activity.usage) {
            ActivityRank { in_progress: 1.., .. } => false,
            ActivityRank { last_work: Some(at), .. } => now >= at + limits::CONNECTION_IDLE_TIME,
            ActivityRank { last_work: None, .. } => now >= self.opened + limits::CONNECTION_UNUSED_TIME,
        }
    }
}

fn count_by_key<K: Eq + Hash>(keys: impl Iterator<Item = K>) -> HashMap<K, usize> {
    let mut counts = HashMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}

/// Returns the key with the highest count, if it still has as many as the newcomer after losing one. So two
/// parties never take turns evicting each other.
fn heaviest_key_above<K: Copy>(counts: &HashMap<K, usize>, own: usize) -> Option<K> {
    counts.iter().filter(|(_, count)| **count > own + 1).max_by_key(|(_, count)| **count).map(|(key, _)| *key)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn test_ip(number: u8) -> IpAddr {
        [127, 0, 0, number].into()
    }

    fn connect(slots: &Arc<Slots>, user: &str, address: u8, now: Instant) -> Option<Slot> {
        slots.admit(test_ip(address), now).filter(|slot| slot.log_in(user, now))
    }

    /// Connects until a connection is rejected. Each connection stays busy.
    fn fill_slots(slots: &Arc<Slots>, user: &str, address: u8) -> Vec<(BusyGuard, Slot)> {
        std::iter::from_fn(|| {
            connect(slots, user, address, Instant::now()).map(|slot| (slot.mark_busy(), slot))
        })
        .collect()
    }

    fn is_evicted(slot: &Slot) -> bool {
        slot.wait_for_eviction().now_or_never().is_some()
    }

    #[test]
    fn users_and_the_addresses_of_one_user_get_equal_shares() {
        for (user, address) in [("b", 1), ("a", 2)] {
            let slots = Slots::new(10, 2);
            let first = fill_slots(&slots, "a", 1);
            let second = fill_slots(&slots, user, address);
            let evicted = first.iter().filter(|(_, slot)| is_evicted(slot)).count();
            assert_eq!((first.len(), second.len(), evicted), (10, 5, 5));
            assert!(fill_slots(&slots, "a", 1).is_empty());
        }
    }

    #[test]
    fn unused_connections_are_evicted_before_idle_ones_and_busy_ones_never() {
        let slots = Slots::new(3, 2);
        let started_at = Instant::now();
        let [busy, idle, unused] =
            [0; 3].map(|_| connect(&slots, "a", 1, started_at).expect("there is room"));
        let _work = busy.mark_busy();
        drop(idle.mark_busy());
        let next = |now| connect(&slots, "a", 1, now).map(|slot| (slot.mark_busy(), slot));
        assert!(next(started_at).is_none(), "a new connection has time for its first request");
        let soon = started_at + limits::CONNECTION_UNUSED_TIME;
        let first = next(soon);
        assert!(first.is_some() && is_evicted(&unused) && next(soon).is_none());
        let late = Instant::now() + limits::CONNECTION_IDLE_TIME;
        let second = next(late);
        assert!(second.is_some() && is_evicted(&idle) && next(late).is_none() && !is_evicted(&busy));
    }

    #[test]
    fn unauthenticated_connections_neither_evict_nor_block_users() {
        let slots = Slots::new(4, 2);
        let started_at = Instant::now();
        let user = connect(&slots, "a", 1, started_at).expect("there is room");
        let strangers: Vec<_> = std::iter::from_fn(|| slots.admit(test_ip(2), started_at)).collect();
        assert_eq!(strangers.len(), 5);
        let later = slots.admit(test_ip(2), started_at + limits::CONNECTION_IDLE_TIME);
        assert!(later.is_some() && is_evicted(&strangers[0]) && !is_evicted(&user));
        assert!(connect(&slots, "b", 3, started_at).is_some() && is_evicted(&strangers[1]));
    }
}
