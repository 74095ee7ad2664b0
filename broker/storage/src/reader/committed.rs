//! Reads for consumers that see only committed transactions.

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::ids::Offset;
use quire_protocol::transaction::{AbortedTransaction, OpenTransaction};

use super::{LogReader, Residency, Result, Slice};

impl LogReader {
    /// The high watermark, or the first offset of the oldest transaction whose marker is not below the high watermark.
    pub fn last_stable_offset(&self) -> Offset {
        // TODO(stable)
        self.high_watermark()
    }

    /// The transactions without a marker before the log's end, oldest first.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        // TODO(stable)
        Vec::new()
    }

    /// Whether the producer has a transaction of this epoch without a marker before the log's end.
    pub fn has_open_transaction(&self, _producer: ProducerIdentity) -> bool {
        // TODO(stable)
        false
    }

    /// Like [`LogReader::read`], and also returns the aborted transactions that overlap the frames, by first offset. `below` must be at
    /// most an earlier result of [`LogReader::last_stable_offset`].
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read_committed(
        &self,
        from: Offset,
        max_bytes: usize,
        below: Offset,
        residency: Residency,
    ) -> Result<(Slice, Vec<AbortedTransaction>)> {
        // TODO(stable)
        Ok((self.read(from, max_bytes, below, residency)?, Vec::new()))
    }
}
