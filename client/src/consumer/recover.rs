//! Continues the partitions of a consumer after an error that is not fatal.

use super::{ConsumeError, Consumer, ReadPosition};

impl Consumer {
    /// Takes the next error for a partition whose start was deleted, so that a program can refuse before it acts on any record. The
    /// stream would otherwise return these errors first. [`Consumer::recover`] continues such a partition.
    pub fn take_start_error(&mut self) -> Option<ConsumeError> {
        self.start_errors.pop_front()
    }

    /// Continues every partition whose start was deleted.
    pub(crate) fn skip_deleted_starts(&mut self) -> Result<(), ConsumeError> {
        while let Some(error) = self.take_start_error() {
            self.recover(error)?;
        }
        Ok(())
    }

    /// Continues after an error that this consumer has returned, as a group does by itself:
    ///
    /// - after an offset out of range, at the nearest offset in the log;
    /// - after a time out of range, at the first remaining record of that time or later;
    /// - after a truncation, at the first record that differs;
    /// - after brokers were unavailable for the retry timeout, at the same offset.
    ///
    /// # Errors
    /// Returns the error itself if it is [fatal](ConsumeError::is_fatal).
    pub fn recover(&mut self, error: ConsumeError) -> Result<(), ConsumeError> {
        match error {
            error if error.is_fatal() => return Err(error),
            ConsumeError::OffsetOutOfRange { partition, offset, log_start, high_watermark, .. } => {
                self.jump_to(partition, if offset < log_start { log_start } else { high_watermark });
            }
            ConsumeError::TimeOutOfRange { partition, next, .. } => self.jump_to(partition, next),
            ConsumeError::Truncated { partition, end, leader_epoch, .. } => {
                if let Some(slot) = self.cursors.iter().position(|cursor| cursor.partition() == partition) {
                    self.restart_at(slot, ReadPosition { offset: end, last_epoch: leader_epoch });
                }
            }
            // The error does not name its partition. A partition that had reached its end finishes again at once.
            ConsumeError::Broker(_) => {
                for slot in 0..self.cursors.len() {
                    if self.cursors[slot].is_finished() {
                        self.restart_at(slot, self.cursors[slot].reached());
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn restart_at(&mut self, slot: usize, reached: ReadPosition) {
        if reached.last_epoch.is_none() || self.cursors[slot].is_at_or_past_end(reached.offset) {
            return self.jump(slot, reached.offset);
        }
        self.restart(slot, reached, Some(reached.start()));
    }
}
