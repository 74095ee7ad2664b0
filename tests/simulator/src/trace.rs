//! The trace of a run, for debugging and for checking determinism.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{fmt, io};

use quire_engine::Time;
use quire_protocol::BrokerId;
use tracing::subscriber::DefaultGuard;

/// How many lines of the trace are kept; the trace's hash covers older lines too.
pub const LINES_KEPT: usize = 200_000;

#[derive(Debug)]
pub struct Trace {
    digest: blake3::Hasher,
    lines: VecDeque<String>,
    /// The product's own log messages since the last line.
    messages: Receiver<String>,
    _subscriber: DefaultGuard,
}

struct MessageWriter(Sender<String>);

impl Default for Trace {
    fn default() -> Trace {
        let (sender, messages) = mpsc::channel();
        let format = tracing_subscriber::fmt().without_time().with_ansi(false).with_target(false);
        let subscriber = format.with_writer(move || MessageWriter(sender.clone())).finish();
        let _subscriber = tracing::subscriber::set_default(subscriber);
        Trace { digest: blake3::Hasher::new(), lines: VecDeque::new(), messages, _subscriber }
    }
}

impl io::Write for MessageWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        self.0.send(String::from_utf8_lossy(message).trim().to_owned()).map_err(io::Error::other)?;
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Trace {
    /// Appends the product's log messages as those of this broker. The hash leaves them out, because some have real times.
    pub fn take_messages(&mut self, now: Time, broker: BrokerId) {
        while let Ok(message) = self.messages.try_recv() {
            self.push(format_line(now, format_args!("broker {broker}: {message}")));
        }
    }

    /// Appends a line.
    pub fn log(&mut self, now: Time, what: fmt::Arguments<'_>) {
        let line = format_line(now, what);
        self.digest.update(line.as_bytes());
        self.digest.update(b"\n");
        self.push(line);
    }

    fn push(&mut self, line: String) {
        if self.lines.len() == LINES_KEPT {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// The hash of the whole trace.
    pub fn digest(&self) -> blake3::Hash {
        self.digest.finalize()
    }

    /// The last lines.
    pub fn tail(&self, lines: usize) -> String {
        let from = self.lines.len().saturating_sub(lines);
        self.lines.iter().skip(from).fold(String::new(), |text, line| text + line + "\n")
    }
}

fn format_line(now: Time, what: fmt::Arguments<'_>) -> String {
    format!("{:>12.3} ms  {what}", now.since(Time::ZERO).as_secs_f64() * 1000.0)
}
