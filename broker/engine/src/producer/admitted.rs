//! The producers whose batches are admitted to the next write.
//!
//! Each write fills and clears this table, mostly with a few producers. So it is a sorted vector that keeps a little memory.

use quire_protocol::ProducerId;

use super::AdmittedFrames;

/// Between writes, the table keeps room for this many producers at most.
const KEPT_CAPACITY: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Admitted(Vec<(ProducerId, AdmittedFrames)>);

impl Admitted {
    pub(super) fn get(&self, id: ProducerId) -> Option<AdmittedFrames> {
        self.position(id).ok().map(|at| self.0[at].1)
    }

    pub(super) fn insert(&mut self, id: ProducerId, frames: AdmittedFrames) {
        match self.position(id) {
            Ok(at) => self.0[at].1 = frames,
            Err(at) => self.0.insert(at, (id, frames)),
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(KEPT_CAPACITY);
    }

    fn position(&self, id: ProducerId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&id, |(id, _)| *id)
    }
}
