//! Interruptible standard output that tracks which records were written, even if the reader is slow.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use quire_command::signals::StopSignals;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// `PIPE_BUF`: the number of bytes that a writable pipe accepts without blocking.
const CHUNK_BYTES: usize = if cfg!(target_os = "linux") { 4096 } else { 512 };
/// The flush threshold. Unless records are large, a flush is then one atomic write.
const FLUSH_BYTES: usize = CHUNK_BYTES / 2;
/// How long to wait for room to finish a partly written record after a stop signal.
const PARTIAL_RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one blocking poll, so that its thread ends soon after cancellation.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// A buffer of records for standard output.
#[derive(Debug, Default)]
pub struct StdoutBuffer {
    pending: PendingOutput,
}

impl StdoutBuffer {
    /// Marks the end of a record.
    pub fn end_record(&mut self) {
        self.pending.ends.push_back(self.pending.bytes.len());
    }

    /// Returns the number of records not yet fully written.
    pub fn pending_records(&self) -> u64 {
        self.pending.ends.len() as u64
    }

    /// Returns whether the buffer should be drained.
    pub fn is_full(&self) -> bool {
        self.pending.bytes.len() >= FLUSH_BYTES
    }

    pub fn would_block(&self) -> bool {
        !is_writable(Duration::ZERO)
    }

    /// Writes the whole buffer, or returns `false` on a stop signal. A partly written record is finished
    /// first, unless the reader stalls.
    pub async fn drain(&mut self, stop: &mut StopSignals) -> io::Result<bool> {
        while !self.pending.is_empty() {
            let is_stopped = tokio::select! {
                () = wait_writable() => false,
                () = stop.stop() => true,
            };
            if is_stopped {
                while !self.pending.is_between_records()
                    && timeout(PARTIAL_RECORD_TIMEOUT, wait_writable()).await.is_ok()
                {
                    self.write_chunk()?;
                }
                return Ok(false);
            }
            self.write_chunk()?;
        }
        Ok(true)
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        match rustix::io::write(io::stdout(), self.pending.next_chunk()) {
            Ok(written) => self.pending.advance(written),
            Err(Errno::INTR | Errno::AGAIN) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

impl Write for StdoutBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    /// Does nothing; [`StdoutBuffer::drain`] writes the buffered records to standard output.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until a write would not block. Polls on a thread: the shared descriptor must stay blocking.
async fn wait_writable() {
    while !is_writable(Duration::ZERO) {
        if !matches!(spawn_blocking(|| is_writable(POLL_TIMEOUT)).await, Ok(false)) {
            return;
        }
    }
}

/// Returns whether standard output becomes writable within `wait`. A file always is.
fn is_writable(wait: Duration) -> bool {
    let stdout = io::stdout();
    let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
    let wait = Timespec { tv_sec: 0, tv_nsec: wait.subsec_nanos().into() };
    poll(&mut watched, Some(&wait)).map_or_else(|error| error != Errno::INTR, |ready| ready > 0)
}

/// Buffered bytes and their record boundaries.
#[derive(Debug, Default)]
struct PendingOutput {
    bytes: Vec<u8>,
    /// The number of bytes written.
    done: usize,
    /// The end positions of records not yet fully written.
    ends: VecDeque<usize>,
    /// The end position of the last fully written record.
    out_to: usize,
}

impl PendingOutput {
    fn is_empty(&self) -> bool {
        self.done == self.bytes.len()
    }

    fn is_between_records(&self) -> bool {
        self.done == self.out_to
    }

    /// Returns the next chunk: as many whole records as fit, or part of an oversized one.
    fn next_chunk(&self) -> &[u8] {
        let most = self.done + CHUNK_BYTES;
        let whole = self.ends.iter().copied().take_while(|end| *end <= most).last();
        &self.bytes[self.done..whole.unwrap_or(most).min(self.bytes.len())]
    }

    fn advance(&mut self, written: usize) {
        self.done += written;
        while let Some(end) = self.ends.pop_front_if(|end| *end <= self.done) {
            self.out_to = end;
        }
        if self.is_empty() {
            *self = PendingOutput { bytes: std::mem::take(&mut self.bytes), ..PendingOutput::default() };
            self.bytes.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_pending(lengths: &[usize]) -> PendingOutput {
        let mut pending = PendingOutput::default();
        for length in lengths {
            pending.bytes.resize(pending.bytes.len() + length, b'x');
            pending.ends.push_back(pending.bytes.len());
        }
        pending
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's PIPE_BUF")]
    fn chunks_end_at_record_boundaries() {
        let mut pending = test_pending(&[1000, 3000, 90, 5, 2, 10_000, 7]);
        let mut pieces = Vec::new();
        while !pending.is_empty() {
            pieces.push((pending.next_chunk().len(), pending.is_between_records()));
            pending.advance(pending.next_chunk().len());
        }
        assert_eq!(pieces, [(4095, true), (2, true), (4096, true), (4096, false), (1815, false)]);
        assert!(pending.is_between_records() && pending.ends.is_empty() && pending.bytes.is_empty());
    }

    #[test]
    fn partial_write_is_tracked() {
        let mut pending = test_pending(&[10, 10]);
        pending.advance(4);
        assert!(!pending.is_between_records());
        assert_eq!((pending.next_chunk().len(), pending.ends.len()), (16, 2));
        pending.advance(6);
        assert!(pending.is_between_records());
        assert_eq!((pending.next_chunk().len(), pending.ends.len()), (10, 1));
    }
}
