//! Runs brokers as child processes, for tests that kill and trace them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quire::drill::cluster::{ClusterSetup, FirstStart, Node, NodeSetup};
use quire_client::BrokerId;
use rustix::process::{Pid, Signal, kill_process};

/// The `quire` binary that this test run built.
///
/// # Errors
/// If it is not there: the test was not run with the whole workspace.
pub fn quire_binary() -> Result<PathBuf> {
    let test = std::env::current_exe()?;
    // Cargo keeps a lock file in the folder of the profile, wherever below it the tests are.
    let profile = test.ancestors().find(|folder| folder.join(".cargo-lock").exists());
    let profile = profile.context("a test runs from its build folder")?;
    let binary = profile.join(format!("quire{}", std::env::consts::EXE_SUFFIX));
    if !binary.exists() {
        bail!("{} is not built; run: cargo build", binary.display());
    }
    Ok(binary)
}

/// Checks that `strace` works here.
///
/// # Errors
/// If it is not installed, or the kernel does not let it trace.
pub fn require_strace() -> Result<()> {
    let traced = Command::new("strace").args(["-o", "/dev/null", "true"]).output();
    let traced = traced.context("this test needs strace on the PATH")?;
    ensure!(traced.status.success(), "strace cannot trace here: {}", String::from_utf8_lossy(&traced.stderr));
    Ok(())
}

/// Injects faults into a process's `fdatasync` calls until it is dropped.
#[derive(Debug)]
pub struct FailingSyncs {
    tracer: Child,
}

impl FailingSyncs {
    /// Fails the next sync of each thread with EIO.
    ///
    /// # Errors
    /// If strace cannot start.
    pub fn fail_next(process: u32) -> Result<FailingSyncs> {
        FailingSyncs::attach_strace(process, "fdatasync", "error=EIO:when=1")
    }

    /// Delays each sync by `seconds`.
    ///
    /// # Errors
    /// As [`FailingSyncs::fail_next`].
    pub fn delay_each(process: u32, seconds: u32) -> Result<FailingSyncs> {
        FailingSyncs::attach_strace(process, "fdatasync", &format!("delay_enter={seconds}s"))
    }

    /// Blocks every sync and every write to a log, as a frozen file system does.
    ///
    /// # Errors
    /// As [`FailingSyncs::fail_next`].
    pub fn freeze(process: u32) -> Result<FailingSyncs> {
        FailingSyncs::attach_strace(process, "fdatasync,fsync,pwritev,pwritev2", "delay_enter=600s")
    }

    fn attach_strace(process: u32, calls: &str, what: &str) -> Result<FailingSyncs> {
        let tracer = Command::new("strace")
            .args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:{what}"), "-p", &process.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()?;
        Ok(FailingSyncs { tracer })
    }
}

impl Drop for FailingSyncs {
    fn drop(&mut self) {
        // strace detaches on SIGTERM. It has already exited if the process has.
        if let Some(tracer) = Pid::from_raw(self.tracer.id().cast_signed()) {
            let _ended = kill_process(tracer, Signal::TERM);
        }
        // strace can deadlock if the process exits during the detach. The kernel detaches a killed tracer.
        let deadline = Instant::now() + Duration::from_secs(2);
        while matches!(self.tracer.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        drop(self.tracer.kill());
        drop(self.tracer.wait());
    }
}

/// An adjustable wall clock for child processes, through libfaketime. The monotonic clock is unaffected.
#[derive(Debug)]
pub struct FakeClock {
    library: PathBuf,
    /// The file that holds the offset of the faked clock.
    file: PathBuf,
}

impl FakeClock {
    /// Creates a clock with no offset in `folder`.
    ///
    /// # Errors
    /// If libfaketime is not installed, or the file cannot be written.
    pub fn new(folder: &Path) -> Result<FakeClock> {
        let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
        let mut libraries = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|library| library.exists()).context("this test needs libfaketime")?;
        let clock = FakeClock { library, file: folder.join("clock") };
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// The command prefix that makes a program use this clock.
    pub fn command_prefix(&self) -> Vec<String> {
        let settings = [
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()),
            // Make libfaketime read the clock offset again each second.
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ];
        std::iter::once("env".to_owned()).chain(settings).collect()
    }

    /// Sets the offset, which takes effect within a second.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_offset(&self, ahead_seconds: i64) -> Result<()> {
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{ahead_seconds:+}\n"))?;
        Ok(fs::rename(next, &self.file)?)
    }
}

/// Returns the settings of a broker without relays, with its files in `folder`.
///
/// # Errors
/// If the binary is missing.
pub fn node_setup(folder: &Path, id: u32, first_start: FirstStart) -> Result<NodeSetup> {
    Ok(ClusterSetup::new(&quire_binary()?, folder, 1).node_setup(BrokerId(id), first_start))
}

/// Starts a standalone broker on `data`, behind the command words of `wrapper` (`strace …`). Its log is beside the data.
///
/// # Errors
/// If the binary is missing or cannot be started.
pub async fn start_standalone(data: &Path, wrapper: Vec<String>) -> Result<Node> {
    let setup = node_setup(data.parent().context("data lies in a folder")?, 1, FirstStart::Standalone)?;
    let mut node = Node::new(NodeSetup { data: Some(data.to_owned()), wrapper, ..setup }).await?;
    node.start()?;
    Ok(node)
}
