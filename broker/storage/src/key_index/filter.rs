//! A run's Bloom filter, which spares most lookups of a new id from reading the run.
//!
//! A filter is not stored. Lookups of ids build it from the run, once their searches have read about as many blocks as the build
//! does. A replica that serves no such lookups therefore has no filters.

use std::io;
use std::sync::{Arc, Mutex};

use fastbloom::BloomFilter;

use super::lock;

/// With this size and four hashes, 2.4 % of the hashes that a run lacks pass its filter.
const BITS_PER_ENTRY: usize = 8;
const HASH_COUNT: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct RunFilter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    searches_without_filter: u64,
    filter: Option<Arc<BloomFilter>>,
}

impl RunFilter {
    /// Returns the filter if it exists, or if `searches` more searches bring their number to `searches_min`. Then `build` makes it.
    pub(super) fn for_searches(
        &self,
        searches: usize,
        searches_min: u64,
        build: impl FnOnce() -> io::Result<BloomFilter>,
    ) -> io::Result<Option<Arc<BloomFilter>>> {
        let mut state = lock(&self.0);
        if state.filter.is_none() {
            state.searches_without_filter += searches as u64;
            if state.searches_without_filter >= searches_min {
                state.filter = Some(Arc::new(build()?));
            }
        }
        Ok(state.filter.clone())
    }

    pub(super) fn release(&self) {
        *lock(&self.0) = State::default();
    }
}

pub(super) fn empty_filter(entry_count: u64) -> BloomFilter {
    BloomFilter::with_num_bits(entry_count.max(1) as usize * BITS_PER_ENTRY).hashes(HASH_COUNT)
}
