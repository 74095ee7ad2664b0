//! Ctrl-C and SIGTERM.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quire_base::log_queue;
use quire_base::tasks::spawn;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Exit, Failure};
use crate::output;

/// Signals this close count as one: both the terminal and a wrapper may deliver a Ctrl-C.
const DEBOUNCE_TIME: Duration = Duration::from_millis(100);
/// How long a shutdown runs before the hint to press Ctrl-C again appears.
const HINT_DELAY: Duration = Duration::from_secs(1);

/// Waits for stop signals. A second Ctrl-C can force the process to exit.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    stopped_at: Option<Instant>,
}

impl StopSignals {
    /// Installs handlers for SIGINT and SIGTERM.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub fn listen() -> Result<StopSignals, Failure> {
        let refused = |error| Failure::failed(format!("signals cannot be handled: {error}"));
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt()).map_err(refused)?,
            terminate: signal(SignalKind::terminate()).map_err(refused)?,
            hangup: None,
            stopped_at: None,
        })
    }

    /// Also stops on SIGHUP, except under `nohup`. For processes that must leave cleanly, like group members.
    ///
    /// # Errors
    /// As [`StopSignals::listen`].
    pub fn listen_with_hangup() -> Result<StopSignals, Failure> {
        let mut signals = StopSignals::listen()?;
        if !is_hangup_ignored() {
            signals.hangup = signal(SignalKind::hangup()).ok();
        }
        Ok(signals)
    }

    /// After the first signal only Ctrl-C counts, as wrappers like `timeout` send SIGTERM twice. Cancel safe.
    pub async fn stop(&mut self) {
        match self.stopped_at {
            None => tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
                () = wait_for_hangup(&mut self.hangup) => {}
            },
            Some(at) => loop {
                let _ = self.interrupt.recv().await;
                if at.elapsed() >= DEBOUNCE_TIME {
                    return;
                }
            },
        }
        self.stopped_at = Some(Instant::now());
    }

    /// Like [`StopSignals::stop`], but prints a hint on a terminal if a running shutdown is slow.
    async fn forced_stop(&mut self) {
        let is_stopping = self.stopped_at.is_some();
        let hint = async {
            tokio::time::sleep(HINT_DELAY).await;
            if is_stopping && io::stderr().is_terminal() {
                output::note("still stopping: Ctrl-C again ends it at once");
            }
            std::future::pending().await
        };
        tokio::select! {
            () = hint => {}
            () = self.stop() => {}
        }
    }

    /// Exits the process immediately on the next Ctrl-C.
    pub fn exit_on_next_ctrl_c(self) {
        self.exit_on_ctrl_c_after(Duration::ZERO);
    }

    /// Like [`StopSignals::exit_on_next_ctrl_c`], but removes `folder` first.
    pub fn remove_and_exit_on_ctrl_c(mut self, folder: Option<PathBuf>) {
        spawn(async move {
            self.forced_stop().await;
            if let Some(folder) = folder {
                // Best effort: the folder is temporary.
                let _ = std::fs::remove_dir_all(folder);
            }
            log_queue::flush();
            std::process::exit(Exit::Interrupted as i32);
        });
    }

    /// Like [`StopSignals::exit_on_next_ctrl_c`], but allows `grace` for cleanup.
    pub fn exit_on_ctrl_c_after(mut self, grace: Duration) {
        spawn(async move {
            self.forced_stop().await;
            tokio::time::sleep(grace).await;
            log_queue::flush();
            std::process::exit(Exit::Interrupted as i32);
        });
    }
}

async fn wait_for_hangup(hangup: &mut Option<Signal>) {
    match hangup {
        Some(hangup) => _ = hangup.recv().await,
        None => std::future::pending().await,
    }
}

/// Whether the process was started with SIGHUP ignored, as by `nohup`. Without `/proc`, standard output decides: `nohup` never
/// leaves it on a terminal.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    match ignored {
        Some(mask) => mask & (1 << (SignalKind::hangup().as_raw_value() - 1)) != 0,
        None => !std::io::IsTerminal::is_terminal(&std::io::stdout()),
    }
}

/// Ignores SIGHUP, so that a broker outlives its terminal.
///
/// # Errors
/// If the handler cannot be installed.
pub fn ignore_hangup() -> Result<(), Failure> {
    let mut hangup = signal(SignalKind::hangup())
        .map_err(|error| Failure::failed(format!("signals cannot be handled: {error}")))?;
    spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::info!("SIGHUP ignored: the configuration is read at start only");
        }
    });
    Ok(())
}
