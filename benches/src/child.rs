//! Child processes of a benchmark, so that each connection is between two processes, as in production.
//!
//! A benchmark runs its own binary again with a [`Role`]. The child prints its address as one line of JSON,
//! and serves until its standard input closes, so that it never outlives its parent.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::bare_quic::{self, Tuning};

/// The environment variable that holds a child's role as JSON.
const ROLE_ENV_VAR: &str = "QUIRE_BENCH_ROLE";

/// The job of a child process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The server for bare QUIC connections.
    BareQuic(Tuning),
}

/// A ready child process. Dropping it stops the child and waits for its exit.
#[derive(Debug)]
pub struct Child {
    process: std::process::Child,
}

impl Child {
    /// Starts a child, waits until it is ready, and returns the line that it printed, parsed.
    pub fn start<T: DeserializeOwned>(role: &Role) -> Result<(Child, T)> {
        let process = Command::new(std::env::current_exe()?)
            .env(ROLE_ENV_VAR, serde_json::to_string(role)?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut child = Child { process };
        let stdout = child.process.stdout.take().context("stdout is piped")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let text = serde_json::from_str(&line).with_context(|| format!("{role:?} did not start"))?;
        Ok((child, text))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

/// In a child, runs its role and returns `true`; otherwise returns `false` at once. Call it first in `main`.
///
/// # Errors
/// If the child's role fails.
pub fn serve_if_child() -> Result<bool> {
    // The bench and drill libraries run the current binary to start brokers and to pre-fault memory.
    let words: Vec<_> = std::env::args().skip(1).take(2).collect();
    if words == ["broker", "--stop-on-eof"] || words == ["bench", "hold"] {
        std::process::exit(quire::run(quire::args::parse()) as i32);
    }
    let Ok(role) = std::env::var(ROLE_ENV_VAR) else { return Ok(false) };
    match serde_json::from_str(&role)? {
        Role::BareQuic(tuning) => runtime(tuning.single_thread)?.block_on(bare_quic::serve(&tuning))?,
    }
    Ok(true)
}

/// Prints this child's address for the parent, and waits until standard input closes.
pub(crate) async fn report_ready_and_wait(how: &impl Serialize) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(how)?)?;
    drop(out);
    let until_end = || std::io::stdin().lock().read_to_end(&mut Vec::new());
    tokio::task::spawn_blocking(until_end).await??;
    Ok(())
}

/// Builds a runtime like that of `#[tokio::main]`, or a single-threaded one.
pub fn runtime(single_thread: bool) -> Result<Runtime> {
    let mut builder = match single_thread {
        true => tokio::runtime::Builder::new_current_thread(),
        false => tokio::runtime::Builder::new_multi_thread(),
    };
    Ok(builder.enable_all().build()?)
}
