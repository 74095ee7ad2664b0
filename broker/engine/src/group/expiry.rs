//! Schedules the expiry of offsets. A pass over all groups runs in slices, so that requests are served in between and its
//! tombstones do not fill the queue of appends.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::limits;

use super::Groups;
use crate::Time;

/// Groups and offsets that one slice of the expiry pass visits. A group is never split, so the last one may exceed this.
const SLICE_ITEMS: usize = 4096;
const SLICE_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct ExpirySchedule {
    next_slice: Option<Time>,
    /// The last group that the current pass has visited.
    visited: Option<Arc<str>>,
}

impl ExpirySchedule {
    /// Schedules the first pass. Later calls have no effect.
    pub(super) fn start(&mut self, now: Time) {
        self.next_slice.get_or_insert(now + limits::OFFSETS_EXPIRY_INTERVAL);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_slice
    }

    /// Returns the groups to check now, and schedules the next slice.
    pub(super) fn take_due(&mut self, now: Time, groups: &Groups) -> Vec<Arc<str>> {
        let (mut due, mut items) = (Vec::new(), 0);
        if self.next_slice.is_none_or(|at| now < at) {
            return due;
        }
        let after = self.visited.take().map_or(Bound::Unbounded, Bound::Excluded);
        for (id, group) in groups.groups.range((after, Bound::Unbounded)) {
            if items >= SLICE_ITEMS {
                self.visited = due.last().cloned();
                break;
            }
            items += 1 + group.offsets.len() + group.shares.len();
            due.push(Arc::clone(id));
        }
        self.next_slice =
            Some(now + if self.visited.is_some() { SLICE_PAUSE } else { limits::OFFSETS_EXPIRY_INTERVAL });
        due
    }
}
