//! Runs the binary on a pseudoterminal.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use quire_test_support::{HANG_TIMEOUT, block_until};
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use crate::support::Home;

/// A pseudoterminal with a process whose stdout goes to a file.
pub struct Terminal {
    keys: File,
    /// The process's side, kept open to inspect the terminal modes.
    line: File,
    /// Chunks of terminal output. `screen` buffers those not matched yet.
    written: mpsc::Receiver<Vec<u8>>,
    pub screen: String,
    pub child: Child,
    out: BufReader<File>,
}

impl Terminal {
    pub fn start(home: &Home, args: &[&str]) -> Terminal {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let out = BufReader::new(file.reopen().expect("it is there"));
        Terminal::start_with_stdout(home, args, out, file.into_file().into())
    }

    /// Starts with /dev/null as stdin.
    pub fn start_without_input(home: &Home, args: &[&str]) -> Terminal {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let out = BufReader::new(file.reopen().expect("it is there"));
        let shell = ["sh", "-c", "exec \"$@\" < /dev/null", "sh"];
        Terminal::start_via_shell(&shell, home, args, out, file.into_file().into())
    }

    /// Starts with stdout on the terminal too.
    pub fn start_on_screen(home: &Home, args: &[&str]) -> Terminal {
        let unused = BufReader::new(tempfile::tempfile().expect("a temporary file"));
        Terminal::start_via_shell(&["sh", "-c", "exec \"$@\" >&2", "sh"], home, args, unused, Stdio::null())
    }

    pub fn start_with_stdout(home: &Home, args: &[&str], out: BufReader<File>, stdout: Stdio) -> Terminal {
        Terminal::start_via_shell(&[], home, args, out, stdout)
    }

    fn start_via_shell(
        shell: &[&str],
        home: &Home,
        args: &[&str],
        out: BufReader<File>,
        stdout: Stdio,
    ) -> Terminal {
        let control = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudoterminal");
        grantpt(&control).and_then(|()| unlockpt(&control)).expect("it is ours");
        let name = ptsname(&control, Vec::new()).expect("it has a name");
        let line = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).expect("it is there");
        let size = Winsize { ws_row: 24, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&line, size).expect("it takes any size");
        let (keys, line) = (File::from(control), File::from(line));
        let stdio = || Stdio::from(line.try_clone().expect("another handle"));
        // Starts a new session with this as its controlling terminal.
        let child = home
            .command("setsid")
            .arg("--ctty")
            .args(shell)
            .arg(env!("CARGO_BIN_EXE_quire"))
            .args(args)
            .env("TERM", "xterm")
            .stdin(stdio())
            .stderr(stdio())
            .stdout(stdout)
            .spawn()
            .expect("setsid is installed");
        let (sender, written) = mpsc::channel();
        let mut reader = keys.try_clone().expect("another handle");
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut bytes) {
                // Keeps draining after the receiver is dropped.
                let _ = sender.send(bytes[..count].to_vec());
            }
        });
        Terminal { keys, line, written, screen: String::new(), child, out }
    }

    pub fn press(&mut self, keys: &[u8]) {
        self.keys.write_all(keys).expect("it takes keys");
    }

    /// Waits for the next line of stdout.
    pub fn stdout_line(&mut self) -> String {
        let mut line = String::new();
        block_until("a line ends", || self.out.read_line(&mut line).is_err() || line.ends_with('\n'));
        line.trim_end().to_owned()
    }

    /// Waits until `text` appears after the previous match.
    pub fn wait_for_text(&mut self, text: &str) {
        self.read_through(text);
    }

    /// As [`Terminal::wait_for_text`]. Returns the output from the previous match to the end of `text`.
    pub fn read_through(&mut self, text: &str) -> String {
        let deadline = Instant::now() + HANG_TIMEOUT;
        loop {
            if let Some(at) = self.screen.find(text) {
                return self.screen.drain(..at + text.len()).collect();
            }
            match self.written.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(bytes) => self.screen.push_str(&String::from_utf8_lossy(&bytes)),
                Err(_) => panic!("{text:?} does not come; on the screen is {:?}", self.screen),
            }
        }
    }

    /// Whether the terminal is in canonical mode with echo.
    pub fn is_canonical(&self) -> bool {
        let modes = tcgetattr(&self.line).expect("it is there").local_modes;
        modes.contains(LocalModes::ECHO | LocalModes::ICANON)
    }

    pub fn wait_for_exit(&mut self) -> Option<i32> {
        self.child.wait().expect("it ends").code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
