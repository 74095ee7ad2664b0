//! Reads single key presses from the terminal, and restores its mode on exit.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::process::{Signal, getpgrp, getpid, kill_process};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use rustix::termios::{tcgetattr, tcgetpgrp, tcsetattr};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The most bytes per read; the rest stay in the terminal's buffer.
const BYTES_AT_A_TIME: usize = 64;
/// How often to poll for keys, or for a return to the foreground. A blocking read would get the process
/// stopped when the shell takes the terminal.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The action of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// Pause or resume.
    Pause,
    /// Advance by one record.
    Step,
    /// The next higher speed.
    Faster,
    /// The next lower speed.
    Slower,
    /// Quit.
    Stop,
}

/// A terminal that delivers single key presses. Dropping it restores the previous mode.
pub struct Keyboard {
    terminal: OwnedFd,
    before: Termios,
    /// Whether the terminal is in non-canonical mode. False while the process is in the background.
    is_listening: bool,
    decoder: KeyDecoder,
    keys: VecDeque<Key>,
    ticks: Interval,
    /// Ctrl-Z.
    suspend: unix::Signal,
}

impl Keyboard {
    /// Opens the terminal, even if standard input is redirected. Returns `None` without a terminal, in the
    /// background, or if the output is piped: a pager needs the keys itself.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn open() -> Option<Keyboard> {
        let stdin = io::stdin();
        let terminal = match stdin.is_terminal() {
            true => stdin.as_fd().try_clone_to_owned().ok()?,
            false => File::open("/dev/tty").ok()?.into(),
        };
        if !is_foreground(&terminal) || is_piped() {
            return None;
        }
        let before = tcgetattr(&terminal).ok()?;
        let suspend = unix::signal(SignalKind::from_raw(Signal::TSTP.as_raw())).ok()?;
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (decoder, keys) = (KeyDecoder::Plain, VecDeque::new());
        let mut keyboard = Keyboard { terminal, before, is_listening: false, decoder, keys, ticks, suspend };
        keyboard.enter_raw_mode();
        Some(keyboard).filter(|keyboard| keyboard.is_listening)
    }

    /// Waits for a key. Restores the terminal on Ctrl-Z, and takes it again in the foreground. Cancel safe.
    pub async fn next_key(&mut self) -> Key {
        loop {
            if let Some(key) = self.keys.pop_front() {
                return key;
            }
            tokio::select! {
                _ = self.ticks.tick() => match self.is_listening {
                    true => self.read(),
                    false => self.enter_raw_mode(),
                },
                Some(()) = self.suspend.recv() => {
                    self.restore_mode();
                    let _ = kill_process(getpid(), Signal::STOP);
                    self.enter_raw_mode();
                }
            }
        }
    }

    /// Reads pending keys, unless that would stop the process (background) or block (canonical mode).
    fn read(&mut self) {
        self.is_listening =
            is_foreground(&self.terminal) && tcgetattr(&self.terminal).is_ok_and(is_non_blocking);
        if !self.is_listening {
            return;
        }
        let mut bytes = [0; BYTES_AT_A_TIME];
        // A closed terminal has no keys.
        let count = rustix::io::read(&self.terminal, &mut bytes).unwrap_or(0);
        self.keys.extend(bytes[..count].iter().filter_map(|byte| self.decoder.feed(*byte)));
    }

    /// Turns off line buffering and echo, if in the foreground. Ctrl-C and Ctrl-Z still send signals.
    fn enter_raw_mode(&mut self) {
        if !is_foreground(&self.terminal) {
            return;
        }
        let mut mode = self.before.clone();
        mode.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        // Make reads non-blocking.
        mode.special_codes[SpecialCodeIndex::VMIN] = 0;
        mode.special_codes[SpecialCodeIndex::VTIME] = 0;
        self.is_listening = tcsetattr(&self.terminal, OptionalActions::Now, &mode).is_ok();
    }

    fn restore_mode(&mut self) {
        // Changing the mode from the background would stop the process.
        if std::mem::take(&mut self.is_listening) && is_foreground(&self.terminal) {
            // This fails only if the terminal is gone.
            let _ = tcsetattr(&self.terminal, OptionalActions::Now, &self.before);
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        self.restore_mode();
    }
}

fn is_non_blocking(mode: Termios) -> bool {
    !mode.local_modes.contains(LocalModes::ICANON) && mode.special_codes[SpecialCodeIndex::VMIN] == 0
}

/// Returns whether this process is in the foreground. A background read would stop it.
fn is_foreground(terminal: &OwnedFd) -> bool {
    tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp())
}

/// Whether standard output is read by another process.
pub fn is_piped() -> bool {
    let kind = fstat(io::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    kind.is_ok_and(|kind| matches!(kind, FileType::Fifo | FileType::Socket))
}

/// Decodes keys byte by byte, including the escape sequences of arrow keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyDecoder {
    Plain,
    /// The Escape byte has been read.
    Escaped,
    /// Escape and a bracket have been read, so a control sequence is in progress.
    Sequence,
}

impl KeyDecoder {
    fn feed(&mut self, byte: u8) -> Option<Key> {
        let before = std::mem::replace(self, KeyDecoder::Plain);
        match (before, byte) {
            (_, 0x1b) => *self = KeyDecoder::Escaped,
            (KeyDecoder::Escaped, b'[' | b'O') => *self = KeyDecoder::Sequence,
            (KeyDecoder::Sequence, b'C') => return Some(Key::Step),
            (KeyDecoder::Sequence, b'0'..=b'9' | b';') => *self = KeyDecoder::Sequence,
            (KeyDecoder::Sequence, _) => {}
            (_, b' ') => return Some(Key::Pause),
            (_, b'n') => return Some(Key::Step),
            (_, b'+' | b'=') => return Some(Key::Faster),
            (_, b'-' | b'_') => return Some(Key::Slower),
            (_, b'q') => return Some(Key::Stop),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_keys_are_decoded_and_others_ignored() {
        let mut decoder = KeyDecoder::Plain;
        let typed = b" n+=-_x\x1b[C\x1bOC\x1b[A\x1b[1;5C\x1b[B\x1b\x1b[C\x1bq\x1b[3~q";
        let keys: Vec<_> = typed.iter().filter_map(|byte| decoder.feed(*byte)).collect();
        use Key::{Faster, Pause, Slower, Step, Stop};
        let expected = [Pause, Step, Faster, Faster, Slower, Slower, Step, Step, Step, Step, Stop, Stop];
        assert_eq!(keys, expected);
    }
}
