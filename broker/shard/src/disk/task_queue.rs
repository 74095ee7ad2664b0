//! The queue of a pool of blocking threads.
//!
//! An idle thread sleeps at once, because spinning takes the processor from the thread that would send the next task. The thread that
//! became idle last gets that task, because its stack is still cached.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};

use quire_protocol::TopicId;
use quire_protocol::sync::lock;

use crate::fair_queue::FairQueue;

/// The queue closes when the last clone is dropped.
pub(crate) type Sender<T> = Arc<SharedSender<T>>;

pub(crate) struct SharedSender<T>(Arc<Receiver<T>>);

pub(crate) struct Receiver<T>(Mutex<QueueState<T>>);

struct QueueState<T> {
    /// Topics take turns, so that a write to thousands of one topic's partitions does not delay the syncs of the others.
    tasks: FairQueue<TopicId, T>,
    idle: Vec<Thread>,
    is_closed: bool,
}

pub(crate) fn channel<T>() -> (Sender<T>, Arc<Receiver<T>>) {
    let state = QueueState { tasks: FairQueue::default(), idle: Vec::new(), is_closed: false };
    let receiver = Arc::new(Receiver(Mutex::new(state)));
    (Arc::new(SharedSender(Arc::clone(&receiver))), receiver)
}

impl<T> SharedSender<T> {
    pub(crate) fn send(&self, topic: TopicId, task: T) {
        let mut state = self.0.lock();
        state.tasks.push(topic, task);
        let idle = state.idle.pop();
        drop(state);
        if let Some(thread) = idle {
            thread.unpark();
        }
    }
}

impl<T> Drop for SharedSender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.idle.iter().for_each(Thread::unpark);
    }
}

impl<T> Receiver<T> {
    /// Waits for a task. Returns `None` once the queue is empty and closed.
    pub(crate) fn recv(&self) -> Option<T> {
        let current = thread::current();
        loop {
            let mut state = self.lock();
            // After a spurious wake-up, the thread is still listed.
            state.idle.retain(|thread| thread.id() != current.id());
            let task = state.tasks.pop();
            if task.is_some() || state.is_closed {
                return task;
            }
            state.idle.push(current.clone());
            drop(state);
            thread::park();
        }
    }

    /// Returns a task if one waits.
    pub(crate) fn try_recv(&self) -> Option<T> {
        self.lock().tasks.pop()
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const TOPIC: TopicId = TopicId([1; 16]);

    #[test]
    fn each_task_wakes_another_thread_and_closing_wakes_the_rest() {
        let (sender, receiver) = channel();
        let (report, reports) = mpsc::channel();
        for number in 0..3 {
            let queue = Arc::clone(&receiver);
            let report = report.clone();
            thread::spawn(move || {
                // The first `park` then returns at once, as after a spurious wake-up.
                thread::current().unpark();
                report.send(queue.recv())
            });
            while receiver.lock().idle.len() <= number {
                thread::yield_now();
            }
        }
        for task in ['a', 'b'] {
            sender.send(TOPIC, task);
            assert_eq!(reports.recv_timeout(Duration::from_secs(20)), Ok(Some(task)));
        }
        drop(sender);
        assert_eq!(reports.recv_timeout(Duration::from_secs(20)), Ok(None));
    }

    #[test]
    fn a_closed_queue_still_returns_its_tasks() {
        let (sender, receiver) = channel();
        sender.send(TOPIC, 1);
        drop(sender);
        assert_eq!([receiver.recv(), receiver.recv()], [Some(1), None]);
    }
}
