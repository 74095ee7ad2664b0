//! Keeps one worker of a runtime in reserve, for the time when a blocking call holds all others.
//!
//! A broker appends small writes on the threads that serve connections, so a disk that hangs can hold such a thread. A further worker
//! would slow down every request, because tasks would migrate between the workers. So the spare worker blocks in a task until a probe
//! shows that no other worker runs.
//!
//! The spare worker then stays in use. Only an idle runtime can block a worker safely, because tokio lets no other worker take the tasks
//! that have just yielded on it.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::threads;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A busy worker takes a new task within milliseconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reserves one worker of a runtime that has several workers, and no tasks yet.
///
/// # Errors
/// If the operating system cannot create the thread that sends the probes.
pub fn reserve(runtime: &Handle) -> io::Result<()> {
    let release = block_worker(runtime);
    let runtime = runtime.clone();
    threads::spawn("spare".to_owned(), move || send_probes(&runtime, release)).map(drop)
}

/// Blocks one worker until the result is dropped.
fn block_worker(runtime: &Handle) -> mpsc::Sender<()> {
    let metrics = runtime.metrics();
    assert!(metrics.num_workers() > 1 && metrics.num_alive_tasks() == 0, "the runtime is new");

    let (release, released) = mpsc::channel();
    let (started, has_started) = mpsc::channel();
    runtime.spawn(async move {
        let _ = started.send(());
        let _ = released.recv();
    });
    has_started.recv().expect("a running runtime starts its task");
    release
}

/// Runs until the runtime has stopped.
///
/// The probes continue after the release, because each wakes an idle worker. Without that, no worker polls the sockets and timers if the
/// one that did so last is held.
fn send_probes(runtime: &Handle, release: mpsc::Sender<()>) {
    let mut release = Some(release);
    loop {
        thread::sleep(PROBE_INTERVAL);
        let (probe, response) = mpsc::channel();
        runtime.spawn(async move { probe.send(()) });

        match response.recv_timeout(PROBE_TIMEOUT) {
            Ok(()) => {}
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                if release.take().is_some() {
                    tracing::info!("the threads that serve connections are held: a spare thread joins them");
                }
                let _ = response.recv();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime_with_two_workers() -> Runtime {
        Builder::new_multi_thread().worker_threads(2).enable_time().build().expect("a runtime")
    }

    #[test]
    fn blocked_worker_runs_no_tasks() {
        let runtime = runtime_with_two_workers();
        let _release = block_worker(runtime.handle());
        let tasks = Vec::from_iter((0..1000).map(|_| runtime.spawn(async { thread::current().id() })));
        let mut workers =
            Vec::from_iter(tasks.into_iter().map(|task| runtime.block_on(task).expect("no panic")));
        workers.dedup();
        assert_eq!(workers.len(), 1);
    }

    #[test]
    fn timers_fire_each_time_that_a_worker_is_held() {
        let runtime = runtime_with_two_workers();
        reserve(runtime.handle()).expect("a thread");

        for _ in 0..2 {
            let (fired, has_fired) = mpsc::channel();
            runtime.spawn(async move {
                tokio::time::sleep(Duration::from_millis(200)).await;
                fired.send(())
            });
            let holder = runtime.spawn(async move {
                // The worker that polls the timers runs the rest.
                tokio::time::sleep(Duration::from_millis(1)).await;
                has_fired.recv_timeout(Duration::from_secs(60))
            });
            assert_eq!(runtime.block_on(holder).expect("no panic"), Ok(()));
        }
    }
}
