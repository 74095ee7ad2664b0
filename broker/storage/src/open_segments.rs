//! The segment files that a broker keeps open for its readers: one bounded set for all logs, which closes the oldest descriptor first.
//!
//! Only the descriptor is closed. A map needs none, so a segment keeps its map and its index, and most reads do not notice. The file
//! that a log appends to is not in the set, because only the descriptor that was written is sure to report a lost write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use quire_protocol::sync::lock;

use crate::segment::Segment;

/// The limit on the descriptors that several logs hold for readers. Clones share it. A running read can hold one more.
#[derive(Clone)]
pub struct OpenSegments(Arc<Mutex<Entries>>);

struct Entries {
    capacity: usize,
    next_number: u64,
    /// In the order in which their files were opened.
    segments: BTreeMap<u64, Weak<Segment>>,
}

/// One descriptor's place in the set. Dropping it frees the place.
#[derive(Debug)]
pub(crate) struct Entry {
    set: OpenSegments,
    pub(crate) number: u64,
}

impl OpenSegments {
    /// Creates a set of at most `capacity` descriptors.
    ///
    /// # Panics
    /// If `capacity` is 0.
    pub fn new(capacity: usize) -> OpenSegments {
        assert!(capacity > 0, "a reader needs a descriptor");
        OpenSegments(Arc::new(Mutex::new(Entries { capacity, next_number: 0, segments: BTreeMap::new() })))
    }

    /// Adds a segment. `keep` must store the entry with the descriptor. If the set is full, the oldest descriptor is closed.
    pub(crate) fn insert<T>(&self, segment: &Arc<Segment>, keep: impl FnOnce(Entry) -> T) {
        let mut entries = lock(&self.0);
        let number = entries.next_number;
        entries.next_number += 1;
        entries.segments.insert(number, Arc::downgrade(segment));
        // The descriptor is stored under the lock, so that an eviction by another thread finds it.
        let replaced = keep(Entry { set: self.clone(), number });
        let oldest =
            if entries.segments.len() > entries.capacity { entries.segments.pop_first() } else { None };

        // Dropping an entry takes the lock.
        drop(entries);
        drop(replaced);
        if let Some((number, segment)) = oldest
            && let Some(segment) = segment.upgrade()
        {
            segment.close_descriptor(number);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        lock(&self.set.0).segments.remove(&self.number);
    }
}

impl PartialEq for OpenSegments {
    fn eq(&self, other: &OpenSegments) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for OpenSegments {}

impl fmt::Debug for OpenSegments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenSegments")
    }
}
