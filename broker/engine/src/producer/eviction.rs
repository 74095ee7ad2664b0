//! Evicts producers when the partitions of a broker keep too many together.
//!
//! The users that hold most memory give it up first, each in the partitions where it holds most, and there with its least recently active
//! producers. So a user that creates a producer for each request loses only its own. The log does not name users: followers, and leaders
//! after a restart, count such producers for one unknown user.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use quire_protocol::{Offset, ProducerId};

use super::{Producer, ProducerStates};

/// The memory of a producer in a map whose nodes are half full, as ascending ids leave them (bytes).
const PRODUCER_BYTES: usize = 2 * size_of::<(ProducerId, Producer)>() + 16;
/// The memory of a remembered batch in a queue that grows by doubling (bytes).
const BATCH_BYTES: usize = size_of::<super::AppendedBatch>() * 3 / 2;
/// Kafka's clients have at most this many batches in flight, and can send all of them again.
const BATCHES_KEPT: usize = 5;

/// The user that a producer's memory counts for. The default is the unknown user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerOwner(u64);

/// The memory that one user must give up in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction<P> {
    pub partition: P,
    /// The user.
    pub owner: ProducerOwner,
    /// The memory to free (bytes).
    pub bytes: usize,
}

impl ProducerOwner {
    /// Identifies a user by a hash of its name, which costs a producer less than the name.
    pub fn of(user: &str) -> ProducerOwner {
        let mut hasher = DefaultHasher::new();
        user.hash(&mut hasher);
        ProducerOwner(hasher.finish())
    }
}

/// Plans how to free `excess` bytes, given each partition's [`ProducerStates::evictable_bytes`].
pub fn plan_evictions<P: Copy>(
    partitions: impl IntoIterator<Item = (P, BTreeMap<ProducerOwner, usize>)>,
    excess: usize,
) -> Vec<Eviction<P>> {
    let mut owners = BTreeMap::<ProducerOwner, Vec<(P, usize)>>::new();
    for (partition, held) in partitions {
        for (owner, bytes) in held {
            owners.entry(owner).or_default().push((partition, bytes));
        }
    }
    let total = |held: &[(P, usize)]| held.iter().map(|(_, bytes)| bytes).sum::<usize>();
    let owner_cap = highest_cap(owners.values().map(|held| total(held)).collect(), excess);
    let mut plan = Vec::new();
    for (owner, held) in owners {
        let owed = total(&held).saturating_sub(owner_cap);
        let cap = highest_cap(held.iter().map(|(_, bytes)| *bytes).collect(), owed);
        let above = held.into_iter().filter(|(_, bytes)| *bytes > cap);
        plan.extend(above.map(|(partition, bytes)| Eviction { partition, owner, bytes: bytes - cap }));
    }
    plan
}

impl ProducerStates {
    /// Estimates the memory of the state (bytes).
    pub fn memory_bytes(&self) -> usize {
        self.producers.len() * PRODUCER_BYTES + self.batches * BATCH_BYTES
    }

    /// Counts a known producer for the user that has sent its last batch.
    pub(super) fn set_owner(&mut self, id: ProducerId, owner: ProducerOwner) {
        if let Some(producer) = self.producers.get_mut(&id) {
            producer.owner = owner;
        }
    }

    /// Returns the memory that each user could give up.
    pub fn evictable_bytes(&self, high_watermark: Offset) -> BTreeMap<ProducerOwner, usize> {
        let mut held = BTreeMap::new();
        for producer in self.producers.values().filter(|known| known.is_evictable(high_watermark)) {
            *held.entry(producer.owner).or_default() += producer.memory_bytes();
        }
        held
    }

    /// Frees `bytes` of a user's memory, and returns how many producers lose batches or are forgotten for it.
    ///
    /// If it frees enough, the least recently active producers keep their last `BATCHES_KEPT` batches. Otherwise the user has too many
    /// producers, and those are forgotten.
    pub fn evict(&mut self, owner: ProducerOwner, bytes: usize, high_watermark: Offset) -> usize {
        let goal = self.memory_bytes().saturating_sub(bytes);
        let owned = self
            .producers
            .iter()
            .filter(|(_, known)| known.owner == owner && known.is_evictable(high_watermark));
        let mut oldest_first: Vec<_> = owned.map(|(id, known)| (known.end(), *id)).collect();
        oldest_first.sort_unstable();
        let spare = |id: &ProducerId| self.producers[id].batches.len().saturating_sub(BATCHES_KEPT);
        let can_trim = oldest_first.iter().map(|(_, id)| spare(id) * BATCH_BYTES).sum::<usize>() >= bytes;
        if can_trim {
            oldest_first.retain(|(_, id)| spare(id) > 0);
        }
        let mut affected = 0;
        for (end, id) in oldest_first {
            if self.memory_bytes() <= goal {
                break;
            }
            if can_trim {
                self.keep_last_batches(id, BATCHES_KEPT);
            } else {
                self.batches -= self.producers.remove(&id).map_or(0, |evicted| evicted.batches.len());
                self.postponed.remove(&id);
                self.evicted_to = self.evicted_to.max(end);
            }
            affected += 1;
        }
        affected
    }
}

impl Producer {
    fn memory_bytes(&self) -> usize {
        PRODUCER_BYTES + self.batches.len() * BATCH_BYTES
    }

    /// A producer with an uncommitted batch still waits for its acknowledgement, so it is the likeliest to send that batch again.
    fn is_evictable(&self, high_watermark: Offset) -> bool {
        !self.transactions.is_open() && self.end().is_some_and(|end| end <= high_watermark)
    }
}

/// Returns the highest cap on `sizes` that frees `excess` in all, or 0 if none does.
fn highest_cap(mut sizes: Vec<usize>, excess: usize) -> usize {
    sizes.sort_unstable();
    let mut left = sizes.iter().sum::<usize>().saturating_sub(excess);
    for (at, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - at);
        if *size > share {
            return share;
        }
        left -= size;
    }
    usize::MAX
}
