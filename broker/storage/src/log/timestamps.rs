//! Loads and encodes the log's file of [lowest timestamps](crate::timestamps).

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
        self.stored_timestamps = self.encode_timestamps();
    }

    /// A compacted log stores no spans. A repair or a reset can bring removed records back, and the chain would not show that.
    pub(super) fn encode_timestamps(&self) -> Vec<u8> {
        timestamps::encode(&self.shared, self.manifest.compacted.is_none().then_some(&self.durable))
    }
}
