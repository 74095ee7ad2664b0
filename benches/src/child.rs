//! Processes of the benches' own: the other side of every connection, as users have it.
//!
//! A bench starts its own program again with a [`Role`]. The child says in one line of JSON on its standard output how
//! it is reached, and serves until its standard input ends, so that none outlives its parent.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::bare_quic::{self, Tuning};

/// Set in a child, to its role as JSON.
const ROLE_VARIABLE: &str = "QUIRE_BENCH_ROLE";

/// What a child does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The listening end of bare QUIC connections.
    BareQuic(Tuning),
}

/// A child that said it is ready. Dropping it ends it, and waits until it has.
#[derive(Debug)]
pub struct Child {
    process: std::process::Child,
}

impl Child {
    /// Starts a child; returns when it is ready, with what it said.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start<T: DeserializeOwned>(role: &Role) -> Result<(Child, T)> {
        let process = Command::new(std::env::current_exe()?)
            .env(ROLE_VARIABLE, serde_json::to_string(role)?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut child = Child { process };
        let stdout = child.process.stdout.take().context("it was asked for")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let said = serde_json::from_str(&line).with_context(|| format!("{role:?} did not start"))?;
        Ok((child, said))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

/// In a child, serves in its role and returns `true`; elsewhere returns `false` at once. To be called first in `main`.
///
/// # Errors
/// If the child can not serve.
pub fn serve_if_child() -> Result<bool> {
    // `quire bench` and `quire drill` start the running program again, for brokers and for warm memory.
    let words: Vec<_> = std::env::args().skip(1).take(2).collect();
    if words == ["broker", "--stop-on-eof"] || words == ["bench", "hold"] {
        std::process::exit(quire::run(quire::args::parse()) as i32);
    }
    let Ok(role) = std::env::var(ROLE_VARIABLE) else { return Ok(false) };
    match serde_json::from_str(&role)? {
        Role::BareQuic(tuning) => runtime(tuning.single_thread)?.block_on(bare_quic::serve(&tuning))?,
    }
    Ok(true)
}

/// Tells the parent how to reach this child, and waits until the parent wants no more of it.
pub(crate) async fn ready(how: &impl Serialize) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(how)?)?;
    drop(out);
    let until_end = || std::io::stdin().lock().read_to_end(&mut Vec::new());
    tokio::task::spawn_blocking(until_end).await??;
    Ok(())
}

/// The runtime that `#[tokio::main]` makes for users; or one of a single thread.
///
/// # Errors
/// If the system gives no threads.
pub fn runtime(single_thread: bool) -> Result<Runtime> {
    let mut builder = match single_thread {
        true => tokio::runtime::Builder::new_current_thread(),
        false => tokio::runtime::Builder::new_multi_thread(),
    };
    Ok(builder.enable_all().build()?)
}
