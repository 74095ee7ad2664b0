//! Spawns the threads and tasks that the broker cannot run without.
//!
//! If one panicked, its callers would wait forever while the broker looks healthy. So a panic aborts the
//! process. The next start recovers, and no acknowledged record is lost.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{Builder, JoinHandle};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{self, Handle, Runtime};

/// Operators select these log lines by this name.
const LOG_TARGET: &str = "quire_broker::threads";

/// A runtime beside the one that serves connections. It does not wait for its tasks when dropped.
pub struct DedicatedRuntime(Option<Runtime>);

impl DedicatedRuntime {
    /// Builds the runtime.
    pub fn start(builder: &mut runtime::Builder) -> io::Result<DedicatedRuntime> {
        Ok(DedicatedRuntime(Some(builder.build()?)))
    }

    /// Returns the handle that spawns its tasks.
    pub fn handle(&self) -> &Handle {
        self.0.as_ref().expect("taken only when it is dropped").handle()
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Starts a thread whose panic aborts the process. Fails if the operating system cannot create the thread.
pub fn spawn(name: String, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    spawn_boxed(name, Box::new(body))
}

fn spawn_boxed(name: String, body: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
    let guarded = {
        let name = name.clone();
        move || {
            // Unwind safety does not matter, because the process aborts.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
                abort_on_panic(&name, &*panic);
            }
        }
    };
    Builder::new().name(name).spawn(guarded)
}

/// Starts a task whose panic aborts the process. Must be called on a tokio runtime.
pub fn spawn_task(
    name: &'static str,
    body: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    spawn_boxed_task(name, Box::pin(body))
}

fn spawn_boxed_task(name: &'static str, body: BoxFuture<'static, ()>) -> tokio::task::JoinHandle<()> {
    crate::tasks::spawn(async move {
        if let Err(panic) = AssertUnwindSafe(body).catch_unwind().await {
            abort_on_panic(name, &*panic);
        }
    })
}

fn abort_on_panic(name: &str, panic: &(dyn Any + Send)) -> ! {
    let what = panic_message(panic);
    tracing::error!(target: LOG_TARGET, name, what, "the broker panicked and ends at once: this is a defect");
    crate::log_queue::flush();
    std::process::abort();
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    const SIGABRT: i32 = 6;

    const CHILD_ENV_VAR: &str = "QUIRE_TEST_CHILD";

    /// Runs `test` again in a child process, which calls `doomed` and must abort.
    fn assert_aborts(test: &str, doomed: fn()) {
        if std::env::var_os(CHILD_ENV_VAR).is_some() {
            return doomed();
        }
        let mut child = Command::new(std::env::current_exe().expect("this test is a program"));
        child.args([&format!("threads::tests::{test}"), "--exact"]).env(CHILD_ENV_VAR, "1");
        let status = child.stdout(Stdio::null()).stderr(Stdio::null()).status().expect("it runs");
        assert_eq!(status.signal(), Some(SIGABRT), "{status}");
    }

    #[test]
    fn a_panic_in_a_thread_ends_the_process() {
        assert_aborts("a_panic_in_a_thread_ends_the_process", || {
            let thread = spawn("doomed".to_owned(), || panic!("on purpose")).expect("threads can be had");
            let _ = thread.join();
        });
    }

    #[test]
    fn a_panic_in_a_task_ends_the_process() {
        assert_aborts("a_panic_in_a_task_ends_the_process", || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            runtime.block_on(async {
                let _ = spawn_task("doomed", async { panic!("on purpose") }).await;
            });
        });
    }

    #[test]
    fn normal_thread_exit_does_not_abort() {
        let thread = spawn("orderly".to_owned(), || {}).expect("threads can be had");
        thread.join().expect("it did not panic");
    }
}
