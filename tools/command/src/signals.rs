//! Ctrl-C and SIGTERM.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Exit, Failure};
use crate::output;

/// What stops a process by one Ctrl-C may arrive twice: from the terminal, and from a wrapper that passes it on.
const SAME_TIME: Duration = Duration::from_millis(100);
/// A process that stops for longer than this says how to end it.
const PATIENCE: Duration = Duration::from_secs(1);

/// Waits for a wish to stop. The second Ctrl-C ends the process at once, whatever it is doing.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    stopped_at: Option<Instant>,
}

impl StopSignals {
    /// From here on, signals are waited for and no longer end the process by themselves.
    ///
    /// # Errors
    /// If the system refuses the handlers.
    pub fn listen() -> Result<StopSignals, Failure> {
        let refused = |error| Failure::failed(format!("signals cannot be handled: {error}"));
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt()).map_err(refused)?,
            terminate: signal(SignalKind::terminate()).map_err(refused)?,
            hangup: None,
            stopped_at: None,
        })
    }

    /// The same, for what others wait for if it just disappears: a terminal that is closed is a wish to stop too, unless it is to
    /// be outlived (`nohup`).
    ///
    /// # Errors
    /// As [`StopSignals::listen`].
    pub fn listen_to_all() -> Result<StopSignals, Failure> {
        let mut signals = StopSignals::listen()?;
        if !is_hangup_ignored() {
            signals.hangup = signal(SignalKind::hangup()).ok();
        }
        Ok(signals)
    }

    /// Waits for Ctrl-C or SIGTERM. Once one came, only a further Ctrl-C counts: `timeout` and other wrappers send SIGTERM twice.
    /// Dropping the future loses nothing.
    pub async fn stop(&mut self) {
        match self.stopped_at {
            None => tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
                () = hung_up(&mut self.hangup) => {}
            },
            Some(at) => loop {
                let _ = self.interrupt.recv().await;
                if at.elapsed() >= SAME_TIME {
                    return;
                }
            },
        }
        self.stopped_at = Some(Instant::now());
    }

    /// As [`StopSignals::stop`], for a process that stops already: if that takes long, a terminal is told how to end it.
    async fn stop_at_once(&mut self) {
        let is_stopping = self.stopped_at.is_some();
        let patience = async {
            tokio::time::sleep(PATIENCE).await;
            if is_stopping && io::stderr().is_terminal() {
                output::note("still stopping: Ctrl-C again ends it at once");
            }
            std::future::pending().await
        };
        tokio::select! {
            () = patience => {}
            () = self.stop() => {}
        }
    }

    /// Lets a further Ctrl-C end the process at once while it drains.
    pub fn force_on_next(self) {
        self.force_after(Duration::ZERO);
    }

    /// The same, and this folder, which is to go with the process, goes all the same.
    pub fn force_and_remove(mut self, folder: Option<PathBuf>) {
        tokio::spawn(async move {
            self.stop_at_once().await;
            if let Some(folder) = folder {
                // What cannot be removed is left to the system, as its temporary folder is.
                let _ = std::fs::remove_dir_all(folder);
            }
            std::process::exit(Exit::Interrupted as i32);
        });
    }

    /// The same, with this much time after it for what others would wait for.
    pub fn force_after(mut self, grace: Duration) {
        tokio::spawn(async move {
            self.stop_at_once().await;
            tokio::time::sleep(grace).await;
            std::process::exit(Exit::Interrupted as i32);
        });
    }
}

async fn hung_up(hangup: &mut Option<Signal>) {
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

/// Keeps SIGHUP from ending the process: a broker that outlives its terminal goes on.
///
/// # Errors
/// If the system refuses the handler.
pub fn ignore_hangup() -> Result<(), Failure> {
    let mut hangup = signal(SignalKind::hangup())
        .map_err(|error| Failure::failed(format!("signals cannot be handled: {error}")))?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::info!("SIGHUP ignored: the configuration is read at start only");
        }
    });
    Ok(())
}
