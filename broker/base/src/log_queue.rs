//! A bounded queue in front of standard error, so that a stalled reader of the log blocks none of a broker's threads.
//!
//! One thread writes the queue. While the queue is full, further lines are dropped and counted.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

use quire_protocol::sync::lock;

/// Some minutes of a busy broker's log.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long the end of the process waits for the reader.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

static STDERR_QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Writes to standard error, through the queue once [`start`] was called. Each write must be whole lines.
#[derive(Debug, Clone, Copy, Default)]
pub struct Stderr;

#[derive(Debug, Default)]
struct LogQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    text: Vec<u8>,
    is_writing: bool,
    dropped_lines: u64,
    /// The part of `dropped_lines` that the log has reported.
    reported_lines: u64,
}

/// Sends all later writes of [`Stderr`] through the queue. Without a thread for it, they stay direct.
pub fn start() {
    if let Ok(queue) = LogQueue::start(io::stderr()) {
        STDERR_QUEUE.get_or_init(|| queue);
    }
}

/// Waits a moment for the queue to be written. Call it before the process ends.
pub fn flush() {
    if let Some(queue) = STDERR_QUEUE.get() {
        queue.flush();
    }
}

/// Returns how many lines this process has dropped.
pub fn dropped_lines() -> u64 {
    STDERR_QUEUE.get().map_or(0, |queue| lock(&queue.state).dropped_lines)
}

impl Write for Stderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match STDERR_QUEUE.get() {
            Some(queue) => queue.push(lines),
            None => io::stderr().write_all(lines)?,
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LogQueue {
    fn start(output: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::new(LogQueue::default());
        let written = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || written.write_forever(output))?;
        Ok(queue)
    }

    fn push(&self, lines: &[u8]) {
        let mut state = lock(&self.state);
        if state.text.len() >= QUEUE_BYTES_MAX {
            state.dropped_lines += 1;
            return;
        }
        state.text.extend_from_slice(lines);
        self.changed.notify_all();
    }

    fn flush(&self) {
        let is_busy = |state: &mut QueueState| state.is_writing || !state.text.is_empty();
        drop(self.changed.wait_timeout_while(lock(&self.state), FLUSH_TIME_MAX, is_busy));
    }

    fn write_forever(&self, mut output: impl Write) {
        loop {
            let waited = self.changed.wait_while(lock(&self.state), |state| state.text.is_empty());
            let mut state = waited.expect("the lock is not poisoned");
            let text = std::mem::take(&mut state.text);
            let dropped = state.dropped_lines - state.reported_lines;
            state.reported_lines = state.dropped_lines;
            state.is_writing = true;
            drop(state);

            // A line at a time, because other processes may write to the same pipe. A reader that has gone needs no log.
            for line in text.split_inclusive(|byte| *byte == b'\n') {
                let _ = output.write_all(line);
            }
            if dropped > 0 {
                tracing::warn!(lines = dropped, "the log has dropped lines, because its reader was too slow");
            }
            lock(&self.state).is_writing = false;
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_gets_every_line_that_is_not_counted() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let queue = LogQueue::start(writer).expect("a thread");
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        let lines = 3 * QUEUE_BYTES_MAX / line.len();
        (0..lines).for_each(|_| queue.push(&line));

        let dropped = lock(&queue.state).dropped_lines as usize;
        assert!((1..lines).contains(&dropped), "{dropped}");
        let mut received = BufReader::new(reader).lines().map(|line| line.expect("it is read"));
        assert!(received.by_ref().take(lines - dropped).all(|line| line.len() == 1023));
        queue.push(b"last\n");
        assert_eq!(received.next().as_deref(), Some("last"));
    }
}
