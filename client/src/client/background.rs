//! The thread that keeps a client's members in their groups.
//!
//! A program can block every thread of its runtime, as with synchronous work in a handler. Heartbeats, commits and lock renewals must
//! continue meanwhile, so they run on a runtime of their own. A connection is driven by the runtime that opened it, so the thread also
//! has its own connections.

use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::error::Error;

/// How long the end of a program waits for a member to leave. The coordinator removes a slower member after its grace.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The thread ends when this is dropped.
#[derive(Debug)]
pub(crate) struct HeartbeatThread {
    pub runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl HeartbeatThread {
    pub(crate) fn start() -> Result<HeartbeatThread, Error> {
        let failed = |error: std::io::Error| Error::System {
            what: "starting the heartbeat thread",
            why: error.to_string(),
        };
        let (stop, stopped) = oneshot::channel();

        // The thread builds the runtime, because a failed spawn would drop it here, and tokio forbids that in async code.
        let (started, start) = std::sync::mpsc::channel();
        let run =
            move || match Builder::new_current_thread().enable_all().thread_name("quire-blocking").build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => _ = started.send(Err(error)),
            };
        std::thread::Builder::new().name("quire-heartbeat".into()).spawn(run).map_err(failed)?;
        let runtime = start.recv().expect("the thread reports its start").map_err(failed)?;
        Ok(HeartbeatThread { runtime, _stop: stop })
    }
}

/// Returns a receiver that completes when the current runtime shuts down.
pub(crate) fn watch_runtime() -> oneshot::Receiver<()> {
    let (mut sender, receiver) = oneshot::channel();
    tokio::spawn(async move { sender.closed().await });
    receiver
}

/// Makes the shutdown of the current runtime wait until the heartbeat thread has completed `done`, because the process may end next.
/// Without a runtime, it waits now.
pub(crate) fn finish_before_exit<T: Send + 'static>(done: oneshot::Receiver<T>) {
    let guard = ExitGuard { done, running: None };
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(guard.hold());
    }
}

/// Like [`watch_runtime`], and the shutdown then waits as with [`finish_before_exit`].
pub(crate) fn watch_runtime_and_finish(done: oneshot::Receiver<()>) -> oneshot::Receiver<()> {
    let (running, runtime_ended) = oneshot::channel();
    tokio::spawn(ExitGuard { done, running: Some(running) }.hold());
    runtime_ended
}

/// Blocks when it is dropped before its work is done. A runtime drops its tasks when it shuts down, and new tasks at once.
struct ExitGuard<T> {
    done: oneshot::Receiver<T>,
    running: Option<oneshot::Sender<()>>,
}

impl<T> ExitGuard<T> {
    async fn hold(mut self) {
        let _ = (&mut self.done).await;
        if let Some(running) = &mut self.running {
            running.closed().await;
        }
    }
}

impl<T> Drop for ExitGuard<T> {
    fn drop(&mut self) {
        self.running = None;
        let deadline = Instant::now() + EXIT_WAIT_MAX;
        // Tokio forbids a blocking receive within a runtime, also one that shuts down.
        while matches!(self.done.try_recv(), Err(TryRecvError::Empty)) && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }
}

pub(crate) fn runtime_ended_error() -> Error {
    Error::InvalidRequest("the runtime on which this consumer was built has shut down".into())
}
