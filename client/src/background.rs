//! The thread that keeps a client's members in their groups.
//!
//! A program can block every thread of its runtime, as with synchronous work in a handler. Heartbeats, commits and lock renewals must
//! continue meanwhile, so they run on a runtime of their own. A connection is driven by the runtime that opened it, so the thread also
//! has its own connections.

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::error::Error;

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

pub(crate) fn runtime_ended_error() -> Error {
    Error::InvalidRequest("the runtime on which this consumer was built has shut down".into())
}
