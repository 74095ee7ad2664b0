//! Batches wake-ups: wakes a shard once for all the requests that a network thread has ready.
//!
//! Waking a thread costs more than appending a small batch, and the woken thread often preempts the waker. So
//! a request only rings the doorbell. The shard is woken after the ringing thread has run its ready tasks, or
//! a few dozen if more keep coming.
//!
//! While a shard handles several requests per round, the next are microseconds away. The network thread then
//! polls briefly before it sleeps, yielding to other threads. At lower loads that would waste CPU time. While
//! several flushers work it would delay acknowledgements, because a yielding thread waits for them all.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Wake, Waker};
use std::time::Instant;

use quire_protocol::limits;
use tokio::sync::mpsc;

/// Creates the shard's end of a doorbell, and the runtime's.
pub(crate) fn create_doorbell() -> (Doorbell, DoorbellListener) {
    let (ring, rings) = mpsc::channel(1);
    let busy_rounds = Arc::new(AtomicU8::new(0));
    let waker = Waker::from(Arc::new(DoorbellWaker(ring)));
    (Doorbell { waker, busy_rounds: Arc::clone(&busy_rounds) }, DoorbellListener { rings, busy_rounds })
}

/// The shard thread's end of the signal that wakes it when requests are queued.
pub(crate) struct Doorbell {
    /// The waker for polling the request queue.
    pub(crate) waker: Waker,
    /// For how many more rounds the shard counts as busy. Only the shard changes it.
    busy_rounds: Arc<AtomicU8>,
}

/// Statistics of one iteration of a shard's event loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundStats {
    /// Requests handled.
    pub(crate) requests: usize,
    /// Disk tasks still running.
    pub(crate) tasks: usize,
}

impl Doorbell {
    /// Updates whether the shard counts as busy.
    pub(crate) fn round_ended(&self, round: RoundStats) {
        let left = match round.requests {
            _ if round.tasks > 1 => 0,
            0 => return,
            limits::BUSY_ROUND_REQUESTS_MIN.. => limits::BUSY_ROUNDS,
            _ => self.busy_rounds.load(Ordering::Relaxed).saturating_sub(1),
        };
        self.busy_rounds.store(left, Ordering::Relaxed);
    }
}

struct DoorbellWaker(mpsc::Sender<()>);

impl Wake for DoorbellWaker {
    fn wake(self: Arc<Self>) {
        // If a wake-up is already pending, that wake-up covers this request too.
        let _ = self.0.try_send(());
    }
}

/// The network runtime's end of the signal that wakes a shard thread when requests are queued.
pub(crate) struct DoorbellListener {
    rings: mpsc::Receiver<()>,
    busy_rounds: Arc<AtomicU8>,
}

impl DoorbellListener {
    /// Calls `wake` after each ring, until the waker is dropped. Must run on the handlers' runtime.
    pub(crate) async fn wake_on_ring(mut self, wake: impl Fn()) {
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

    /// Runs two rounds of `tasks` requests. Returns the request count at each wake-up.
    async fn record_wake_ups(tasks: usize) -> Vec<usize> {
        let (bell, rings) = create_doorbell();
        let requests = Arc::new(AtomicUsize::new(0));
        let (woke, mut woken) = mpsc::unbounded_channel();
        let seen = Arc::clone(&requests);
        tokio::spawn(
            rings.wake_on_ring(move || woke.send(seen.load(Ordering::Relaxed)).expect("the test listens")),
        );
        let mut all = Vec::new();
        for round in 1..=2 {
            for _ in 0..tasks {
                let waker = bell.waker.clone();
                let requests = Arc::clone(&requests);
                tokio::spawn(async move {
                    requests.fetch_add(1, Ordering::Relaxed);
                    waker.wake();
                });
            }
            while all.last() != Some(&(round * tasks)) {
                all.push(woken.recv().await.expect("it runs as long as there is a waker"));
            }
            bell.round_ended(RoundStats { requests: tasks, tasks: 1 });
        }
        drop(bell);
        assert_eq!(woken.recv().await, None, "it stops polling, and ends with the waker");
        all
    }

    #[test]
    fn requests_that_come_together_wake_once() {
        // This runtime runs a newly woken task before other ready ones. It must not poll for I/O meanwhile.
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).event_interval(u32::MAX).build().expect("a runtime");
        for tasks in [1, 8, 100] {
            let woken = runtime.block_on(runtime.spawn(record_wake_ups(tasks))).expect("no panic");
            assert_eq!(woken, [tasks, 2 * tasks]);
        }
    }

    #[test]
    fn only_a_busy_shard_is_polled_for() {
        let (bell, rings) = create_doorbell();
        let busy = limits::BUSY_ROUND_REQUESTS_MIN;
        let polls_after = |requests| {
            bell.round_ended(RoundStats { requests, tasks: 1 });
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
        bell.round_ended(RoundStats { requests: busy, tasks: 2 });
        assert!(!rings.must_poll(), "flushers need the processors");
        assert!(polls_after(busy));
        bell.waker.wake_by_ref();
        assert!(!rings.must_poll(), "a ring is answered first");
    }
}
