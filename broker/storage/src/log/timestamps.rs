//! Loads the file of [lowest timestamps](crate::timestamps) when the log opens.

use super::Log;
use crate::reader::Residency;
use crate::timestamps;

impl Log {
    pub(super) fn load_timestamps(&mut self) {
        timestamps::load(&self.shared, |end| {
            // After a clean stop, this needs no read.
            if end == self.tail.next_offset {
                return self.tail.known_chain();
            }
            let (found, chain) = self.reader().chain_at(end, Residency::Any).ok()??;
            (found == end).then_some(chain)
        });
        self.stored_timestamps = timestamps::encode(&self.shared, &self.durable);
    }
}
