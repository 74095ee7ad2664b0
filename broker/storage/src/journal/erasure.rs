//! Erases the frames of a deleted topic, by replacing the ring.
//!
//! Entries are not overwritten in place, because they share blocks with acknowledged records of other logs.

use std::collections::BTreeMap;
use std::io;

use quire_protocol::ids::TopicId;
use quire_protocol::sync::lock;

use super::{Journal, State, Status};

/// The topics whose frames the ring's file may have, in live entries or not.
#[derive(Debug)]
pub(super) enum RingContents {
    /// The position after each topic's last entry.
    Known(BTreeMap<TopicId, u64>),
    /// The ring is that of an earlier process, and a scan skips the entries before the tail.
    Unknown,
}

impl Default for RingContents {
    fn default() -> RingContents {
        RingContents::Known(BTreeMap::new())
    }
}

impl RingContents {
    pub(super) fn add(&mut self, topic: TopicId, end: u64) {
        if let RingContents::Known(ends) = self {
            ends.insert(topic, end);
        }
    }

    fn may_have(&self, topic: TopicId) -> bool {
        match self {
            RingContents::Known(ends) => ends.contains_key(&topic),
            RingContents::Unknown => true,
        }
    }
}

impl Journal {
    /// Erases the frames of a topic that gets no more appends, and returns whether they are gone. Until then, repeat the call: all
    /// logs with live entries must sync their segments first, which [`Journal::position`] makes due. Blocks on the disk.
    ///
    /// # Errors
    /// If the ring cannot be removed.
    pub fn erase(&self, topic: TopicId) -> io::Result<bool> {
        if !self.state().contents.may_have(topic) {
            return Ok(true);
        }
        let writer = lock(&self.0.writer);
        // The marker of a retired ring does not advance.
        if let Err(error) = self.store_marker() {
            tracing::debug!(%error, "cannot record how far the journal is synced");
        }

        let mut state = self.state();
        // Another thread may have replaced the ring meanwhile.
        if !state.contents.may_have(topic) {
            return Ok(true);
        }
        if state.status == Status::Open {
            state.status = Status::Retired;
        }
        if state.index.tail().is_some() {
            return Ok(false);
        }
        drop(state);
        self.remove_ring(&writer).map(|()| true)
    }
}

impl State {
    /// Forgets the topics whose entries a later lap has overwritten, so that their deletion keeps the ring.
    pub(super) fn forget_overwritten_topics(&mut self) {
        if let (Some(ring), RingContents::Known(ends)) = (&self.ring, &mut self.contents) {
            ends.retain(|_, end| self.head < *end + ring.name.capacity);
        }
    }
}
