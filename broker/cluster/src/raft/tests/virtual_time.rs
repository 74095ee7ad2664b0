//! Runs nodes on tokio's paused clock, so that a test can bound a duration however busy the machine is.

use std::future::Future;
use std::time::Duration;

use quire_engine::Time;
use quire_host::clock::{Clock, Now, SystemClock};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::mesh::Mesh;
use crate::raft::journal::{Command, JournalHandle, WriteCallback};

/// The virtual time that a write to the metadata log can take.
const TICK: Duration = Duration::from_millis(1);

/// The system's wall clock with tokio's monotonic time.
#[derive(Debug)]
pub(super) struct TokioClock {
    system: SystemClock,
    origin: Instant,
}

impl TokioClock {
    pub(super) fn new() -> TokioClock {
        TokioClock { system: SystemClock::new(), origin: Instant::now() }
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Now {
        Now { time: Time::after_origin(self.origin.elapsed()), ..self.system.now() }
    }
}

/// Runs a test on a paused runtime, and stops the clock while a node of the mesh writes its log.
///
/// Tokio advances a paused clock whenever no task can run, although a journal's thread may still be at work. It does not advance
/// the clock during a blocking task, so after each tick such a task waits for all journals.
pub(super) async fn run(mesh: &Mesh, test: impl Future<Output = ()>) {
    let wait_for_journals = async {
        loop {
            let journals = mesh.journals();
            let wait = move || Handle::current().block_on(wait_until_written(journals));
            spawn_blocking(wait).await.expect("it does not panic");
            sleep(TICK).await;
        }
    };
    tokio::select! {
        () = wait_for_journals => {}
        () = test => {}
    }
}

async fn wait_until_written(journals: Vec<JournalHandle>) {
    for journal in journals {
        // Commands complete in order. A closed journal drops the command, which also ends the wait.
        let (done, is_done) = oneshot::channel();
        let _ = journal.send(Command::Write { records: Vec::new(), done: WriteCallback::Caller(done) }).await;
        let _ = is_done.await;
    }
}
