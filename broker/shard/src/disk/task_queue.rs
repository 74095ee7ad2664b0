//! The queue of a pool of blocking threads.
//!
//! An idle thread sleeps at once, because spinning takes the processor from the thread that would send the next task. The thread that
//! became idle last gets that task, because its stack is still cached.
//!
//! If many tasks wait that can share their syncs, one thread takes them as a group.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};

use quire_protocol::TopicId;
use quire_protocol::sync::lock;

use crate::fair_queue::FairQueue;

/// Fewer tasks than this run alone: the pool's threads start them all at once, and their syncs wait for no other files.
const GROUP_LEN_MIN: usize = 16;
/// A group has this many tasks, or more if too few would be left for another group.
const GROUP_LEN: usize = 64;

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

    /// Sends tasks at once, so that no thread starts one alone that belongs into a group.
    pub(crate) fn send_all(&self, tasks: impl IntoIterator<Item = (TopicId, T)>) {
        self.0.push_all(tasks);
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
        self.recv_group(|_| false).map(|(task, _)| task)
    }

    /// Like [`Receiver::recv`]. If the task can join a group and enough others wait, also returns those.
    pub(crate) fn recv_group(&self, can_join: impl Fn(&T) -> bool) -> Option<(T, Vec<T>)> {
        let current = thread::current();
        loop {
            let mut state = self.lock();
            // After a spurious wake-up, the thread is still listed.
            state.idle.retain(|thread| thread.id() != current.id());
            if let Some(task) = state.tasks.pop() {
                let others = if can_join(&task) { state.take_rest_of_group(can_join) } else { Vec::new() };
                return Some((task, others));
            }
            if state.is_closed {
                return None;
            }
            state.idle.push(current.clone());
            drop(state);
            thread::park();
        }
    }

    /// Adds tasks, and wakes a thread for each.
    pub(crate) fn push_all(&self, tasks: impl IntoIterator<Item = (TopicId, T)>) {
        let mut state = self.lock();
        let mut woken = Vec::new();
        for (topic, task) in tasks {
            state.tasks.push(topic, task);
            woken.extend(state.idle.pop());
        }
        drop(state);
        woken.iter().for_each(Thread::unpark);
    }

    /// Moves the tasks that wait to `taken`.
    pub(crate) fn take_all(&self, taken: &mut Vec<T>) {
        let mut state = self.lock();
        taken.extend(std::iter::from_fn(|| state.tasks.pop()));
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        lock(&self.0)
    }
}

impl<T> QueueState<T> {
    /// Removes the tasks that join one that was just removed.
    fn take_rest_of_group(&mut self, can_join: impl Fn(&T) -> bool) -> Vec<T> {
        let ready =
            1 + self.tasks.items().filter(|task| can_join(task)).take(GROUP_LEN + GROUP_LEN_MIN).count();
        if ready < GROUP_LEN_MIN {
            return Vec::new();
        }
        let len = if ready < GROUP_LEN + GROUP_LEN_MIN { ready } else { GROUP_LEN };
        self.tasks.take_wanted(len - 1, can_join)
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
    fn many_tasks_of_any_topic_form_groups_and_few_run_alone() {
        for (count, lens) in [(3, vec![1, 1, 1]), (16, vec![16]), (80, vec![64, 16]), (200, vec![64, 64, 72])]
        {
            let (sender, receiver) = channel();
            sender.send_all((0..2 * count).map(|task| (TopicId([task as u8 % 3; 16]), task)));
            drop(sender);
            let can_join = |task: &usize| task.is_multiple_of(2);
            let (mut found_lens, mut all) = (Vec::new(), Vec::new());
            while let Some((first, others)) = receiver.recv_group(can_join) {
                assert!(others.iter().all(|other| can_join(&first) && can_join(other)));
                if can_join(&first) {
                    found_lens.push(1 + others.len());
                }
                all.extend(others.into_iter().chain([first]));
            }
            all.sort_unstable();
            assert_eq!((found_lens, all), (lens, Vec::from_iter(0..2 * count)));
        }
    }

    #[test]
    fn a_closed_queue_still_returns_its_tasks() {
        let (sender, receiver) = channel();
        sender.send(TOPIC, 1);
        drop(sender);
        assert_eq!([receiver.recv(), receiver.recv()], [Some(1), None]);
    }
}
