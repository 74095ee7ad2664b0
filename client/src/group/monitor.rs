//! The counters of a group's member.

use crate::consumer::ConsumerMonitor;

use super::GroupConsumer;

impl GroupConsumer {
    /// Returns a handle that reads this member's counters from any task. The lag is that of its assigned partitions.
    pub fn monitor(&self) -> ConsumerMonitor {
        self.assigned.monitor()
    }
}
