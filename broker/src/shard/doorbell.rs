//! Wakes a shard once for all the requests that a network thread has at hand, and not once for each.
//!
//! To wake a thread costs more than to append a small batch, and the woken thread often takes the processor of the one that woke
//! it. So a request only rings. The shard is woken when the thread that rang has run the tasks that were ready, or after a few dozen of them
//! if more keep coming.
//!
//! While a shard takes several requests at a time, the next ones are only microseconds away. The network thread then polls for them
//! for a moment before it sleeps, and lets other threads run meanwhile. At lower loads that would waste processor time. While several
//! flushers work it would delay acknowledgements, because a thread that gave way waits for all of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Wake, Waker};
use std::time::Instant;

use quire_protocol::limits;
use tokio::sync::mpsc;

/// The shard's end of a doorbell, and the runtime's.
pub(super) fn doorbell() -> (Doorbell, Rings) {
    let (ring, rings) = mpsc::channel(1);
    let busy_rounds = Arc::new(AtomicU8::new(0));
    let waker = Waker::from(Arc::new(Ring(ring)));
    (Doorbell { waker, busy_rounds: Arc::clone(&busy_rounds) }, Rings { rings, busy_rounds })
}

/// The shard's end.
pub(super) struct Doorbell {
    /// To be left with the queue of requests.
    pub(super) waker: Waker,
    /// For how many more rounds the shard counts as busy. Only the shard changes it.
    busy_rounds: Arc<AtomicU8>,
}

/// What a round of the shard was like.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    /// How many requests it took.
    pub(super) requests: usize,
    /// How many tasks it left under way.
    pub(super) tasks: usize,
}

impl Doorbell {
    /// A round of the shard has ended.
    pub(super) fn round_ended(&self, round: Round) {
        let left = match round.requests {
            _ if round.tasks > 1 => 0,
            0 => return,
            limits::BUSY_ROUND_REQUESTS_MIN.. => limits::BUSY_ROUNDS,
            _ => self.busy_rounds.load(Ordering::Relaxed).saturating_sub(1),
        };
        self.busy_rounds.store(left, Ordering::Relaxed);
    }
}

struct Ring(mpsc::Sender<()>);

impl Wake for Ring {
    fn wake(self: Arc<Self>) {
        // A ring that is not answered yet stands for this one too.
        let _ = self.0.try_send(());
    }
}

/// The runtime's end.
pub(super) struct Rings {
    rings: mpsc::Receiver<()>,
    busy_rounds: Arc<AtomicU8>,
}

impl Rings {
    /// Calls `wake` after each ring, until the waker is gone. To be run on the runtime of the handlers.
    pub(super) async fn answer(mut self, wake: impl Fn()) {
        while self.rings.recv().await.is_some() {
            tokio::task::yield_now().await;
            let _ = self.rings.try_recv();
            wake();
            let began = Instant::now();
            while self.must_poll() && began.elapsed() < limits::BUSY_POLL_TIME {
                std::thread::yield_now();
                tokio::task::yield_now().await;
            }
        }
    }

    fn must_poll(&self) -> bool {
        self.busy_rounds.load(Ordering::Relaxed) > 0 && self.rings.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    /// How many requests had come at each wake-up, if so many tasks bring one each, in two rounds.
    async fn wake_ups(tasks: usize) -> Vec<usize> {
        let (bell, rings) = doorbell();
        let requests = Arc::new(AtomicUsize::new(0));
        let (woke, mut woken) = mpsc::unbounded_channel();
        let seen = Arc::clone(&requests);
        tokio::spawn(
            rings.answer(move || woke.send(seen.load(Ordering::Relaxed)).expect("the test listens")),
        );
        let mut all = Vec::new();
        for round in 1..=2 {
            for _ in 0..tasks {
                let (waker, requests) = (bell.waker.clone(), Arc::clone(&requests));
                tokio::spawn(async move {
                    requests.fetch_add(1, Ordering::Relaxed);
                    waker.wake();
                });
            }
            while all.last() != Some(&(round * tasks)) {
                all.push(woken.recv().await.expect("it answers as long as there is a waker"));
            }
            bell.round_ended(Round { requests: tasks, tasks: 1 });
        }
        drop(bell);
        assert_eq!(woken.recv().await, None, "it stops polling, and ends with the waker");
        all
    }

    #[test]
    fn requests_that_come_together_wake_once() {
        // This kind of runtime runs a task that was just woken before those that were ready. It must not look for events meanwhile.
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).event_interval(u32::MAX).build().expect("a runtime");
        for tasks in [1, 8, 100] {
            let woken = runtime.block_on(runtime.spawn(wake_ups(tasks))).expect("no panic");
            assert_eq!(woken, [tasks, 2 * tasks]);
        }
    }

    #[test]
    fn only_a_busy_shard_is_polled_for() {
        let (bell, rings) = doorbell();
        let busy = limits::BUSY_ROUND_REQUESTS_MIN;
        let polls_after = |requests| {
            bell.round_ended(Round { requests, tasks: 1 });
            rings.must_poll()
        };
        assert!(!polls_after(0) && !polls_after(busy - 1));
        assert!(
            polls_after(busy) && (0..100).all(|_| polls_after(0)),
            "rounds without requests do not count"
        );
        let small_rounds = (1..100).find(|_| !polls_after(busy - 1));
        assert_eq!(small_rounds, Some(limits::BUSY_ROUNDS));
        assert!(polls_after(busy));
        bell.round_ended(Round { requests: busy, tasks: 2 });
        assert!(!rings.must_poll(), "flushers need the processors");
        assert!(polls_after(busy));
        bell.waker.wake_by_ref();
        assert!(!rings.must_poll(), "a ring is answered first");
    }
}
