//! Identifies the task that enqueues a record or flushes.

use std::thread::{self, ThreadId};

use tokio::task;

/// A task, or the thread of a future outside any task, such as an async `main`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Caller {
    Task(task::Id),
    Thread(ThreadId),
}

/// The callers that have records in one batch. A caller can be listed more than once.
#[derive(Debug, Default)]
pub(super) struct Callers {
    /// Kept apart, so that a batch with one caller allocates nothing.
    last: Option<Caller>,
    earlier: Vec<Caller>,
}

/// The callers that existed at one moment, and all threads, whose age is unknown.
///
/// Tokio takes task ids from a counter. It does not promise that, so a test of `failures` checks it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExistingCallers {
    /// `None` outside a runtime.
    next_task: Option<task::Id>,
}

tokio::task_local! {
    /// The task in which a future began, after it has moved to another one.
    static MOVED_FROM: Caller;
}

thread_local! {
    static THREAD: ThreadId = thread::current().id();
}

impl Caller {
    #[inline]
    pub(crate) fn current() -> Caller {
        match task::try_id() {
            Some(task) => MOVED_FROM.try_with(|caller| *caller).unwrap_or(Caller::Task(task)),
            None => Caller::Thread(THREAD.with(|thread| *thread)),
        }
    }

    /// Keeps the current caller for a future that continues in another task.
    pub(crate) fn keep_for<F: Future>(future: F) -> impl Future<Output = F::Output> {
        MOVED_FROM.scope(Caller::current(), future)
    }
}

impl ExistingCallers {
    pub(super) fn now() -> ExistingCallers {
        let runtime = tokio::runtime::Handle::try_current().ok();
        ExistingCallers { next_task: runtime.map(|runtime| runtime.spawn(async {}).id()) }
    }

    pub(super) fn contains(self, caller: Caller) -> bool {
        match (caller, self.next_task) {
            (Caller::Task(task), Some(next)) => task < next,
            _ => true,
        }
    }
}

impl Callers {
    #[inline]
    pub(super) fn add(&mut self, caller: Caller) {
        if self.last != Some(caller) {
            self.earlier.extend(self.last.replace(caller));
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Caller> {
        self.earlier.iter().copied().chain(self.last)
    }
}
