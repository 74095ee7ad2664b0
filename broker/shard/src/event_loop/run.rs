//! Runs a shard's rounds, on its own thread or on the network's.
//!
//! A change of threads costs more than a small write, and a replicated write passes the shard several times. So a task on the network's
//! runtime runs the rounds that [`placement`](super::placement) allows there, and the shard's thread runs all others. The task or the
//! thread owns the shard while it holds the lock.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use quire_engine::time::Time;
use quire_host::clock::{Clock, Now};
use quire_protocol::sync::lock;
use quire_protocol::{TopicPartition, limits};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use super::placement::{Placement, may_hold_network_thread};
use crate::disk::flush::FlusherQueue;
use crate::disk_health::{DiskHealth, WriteBlocker};
use crate::event::queue::EventReceiver;
use crate::event::router::DirectSender;
use crate::event::{Event, Outgoing};
use crate::request::Request;
use crate::shard::Shard;
use crate::task::Task;

/// Shorter rounds are not recorded, because a busy shard has 100,000 of them in a second.
const RECORDED_ROUND_TIME_MIN: Duration = Duration::from_millis(1);
/// A closing shard checks its queues this often, because the network's runtime may be blocked or gone.
const CLOSING_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A shard's two queues. Handlers wait for room in `requests`; `direct` never blocks.
pub(super) struct Inbox {
    pub(super) requests: mpsc::Receiver<Request>,
    /// Wakes the shard's task when a request arrives in the empty queue.
    pub(super) waker: Waker,
    pub(super) direct: EventReceiver,
}

pub(super) struct Outputs {
    pub(super) number: usize,
    pub(super) health: Arc<DiskHealth>,
    /// Returns task results to this shard.
    pub(super) back: DirectSender,
    pub(super) flushers: FlusherQueue,
    /// The total time of the rounds that ran on the network's threads.
    pub(super) light_nanos: Arc<AtomicU64>,
    /// Requests for other brokers and the controller. They are dropped if the receiving task has ended.
    pub(super) outgoing: mpsc::UnboundedSender<(usize, Outgoing)>,
}

/// A shard with its queues.
pub(super) struct EventLoop {
    shard: Shard,
    inbox: Inbox,
    outputs: Outputs,
    clock: Arc<dyn Clock>,
    /// The requests on their way from the queue to `events`. Only the memory outlasts a round.
    requests: Vec<Request>,
    /// The events of the next round.
    events: Vec<Event>,
    tasks: Vec<(TopicPartition, Task)>,
    write_blocker: Option<WriteBlocker>,
    placement: Placement,
    /// When the shard's thread wakes by itself.
    thread_wakes_at: Time,
}

/// Holds the loop from the start of the shard's thread until the shard has closed.
pub(super) type SharedLoop = Mutex<Option<EventLoop>>;

/// Runs rounds on the shard's thread until the shard has closed all its partitions.
pub(super) fn run_on_thread(shared: &SharedLoop, event_loop: EventLoop) {
    *lock(shared) = Some(event_loop);
    loop {
        let mut guard = lock(shared);
        let event_loop = guard.as_mut().expect("only this thread removes the loop");
        let Some(pause) = event_loop.run_until_idle() else {
            return guard.take().expect("it was just used").refuse_queued();
        };
        drop(guard);
        thread::park_timeout(pause);
    }
}

/// Runs a round whenever `woken` is notified, or passes the round to the shard's thread. Must run on the handlers' runtime.
pub(super) async fn run_on_runtime(
    number: usize,
    shared: Weak<SharedLoop>,
    woken: Arc<Notify>,
    thread: Thread,
) {
    let may_run_rounds = may_hold_network_thread(number, Handle::current().metrics().num_workers());
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut has_timer = false;
    loop {
        let due = async { if has_timer { timer.as_mut().await } else { pending().await } };
        tokio::select! {
            biased;
            () = woken.notified() => {}
            () = due => {}
        }
        // The connections that are ready run first, so that their requests share the round.
        tokio::task::yield_now().await;

        let Some(shared) = shared.upgrade() else { return };
        if !may_run_rounds {
            thread.unpark();
            continue;
        }
        // A locked loop is in use by the thread, which must check the queues again before it sleeps.
        let next = shared.try_lock().ok().and_then(|mut guard| Some(guard.as_mut()?.try_light_round()));
        has_timer = matches!(next, Some(AfterRound::WakeIn(_)));
        match next {
            Some(AfterRound::Wait) => {}
            Some(AfterRound::WakeIn(pause)) => timer.as_mut().reset(Instant::now() + pause),
            Some(AfterRound::WakeThread) | None => thread.unpark(),
        }
    }
}

/// The next step of the shard's task.
enum AfterRound {
    Wait,
    /// The shard has a deadline before its thread wakes.
    WakeIn(Duration),
    WakeThread,
}

impl EventLoop {
    pub(super) fn new(shard: Shard, inbox: Inbox, outputs: Outputs, clock: Arc<dyn Clock>) -> EventLoop {
        EventLoop {
            shard,
            inbox,
            outputs,
            clock,
            requests: Vec::new(),
            events: Vec::new(),
            tasks: Vec::new(),
            write_blocker: None,
            placement: Placement::default(),
            thread_wakes_at: Time::ZERO,
        }
    }

    /// Runs rounds while events wait or a deadline has passed. Returns how long the thread may sleep, or `None` if the shard has closed.
    fn run_until_idle(&mut self) -> Option<Duration> {
        // The thread's first round is unconditional, because a clock may have moved while the thread slept.
        loop {
            self.collect_events();
            let ended = self.run_round(self.clock.now());
            if self.shard.is_closed() {
                return None;
            }

            self.collect_events();
            self.thread_wakes_at = self.shard.deadline().expect("retention always has a deadline");
            if self.shard.is_closing() {
                self.thread_wakes_at = self.thread_wakes_at.min(ended + CLOSING_CHECK_INTERVAL);
            }
            if self.events.is_empty() && self.thread_wakes_at > ended {
                return Some(self.thread_wakes_at.since(ended));
            }
        }
    }

    /// Runs one round, unless the round could delay the connections of this thread.
    fn try_light_round(&mut self) -> AfterRound {
        self.collect_events();
        let now = self.clock.now();
        let mut deadline = self.shard.deadline();
        let is_due = deadline.is_some_and(|deadline| deadline <= now.time);
        if is_due || self.shard.is_closing() {
            return AfterRound::WakeThread;
        }

        if !self.events.is_empty() {
            if !self.placement.is_light(now.time, &self.events) {
                return AfterRound::WakeThread;
            }
            let ended = self.run_round(now);
            self.placement.on_light_round(now.time, ended);
            self.outputs.light_nanos.fetch_add(ended.since(now.time).as_nanos() as u64, Ordering::Relaxed);
            deadline = self.shard.deadline();
        }
        match deadline.filter(|deadline| *deadline < self.thread_wakes_at) {
            Some(deadline) => AfterRound::WakeIn(deadline.since(now.time)),
            None => AfterRound::Wait,
        }
    }

    /// Adds a round's worth of requests, and all direct events, to `events`.
    fn collect_events(&mut self) {
        let mut context = Context::from_waker(&self.inbox.waker);
        loop {
            let room = limits::SHARD_ROUND_EVENTS.saturating_sub(self.events.len());
            if room == 0 {
                // The queue has not registered the waker, and may hold more requests.
                self.inbox.waker.wake_by_ref();
                break;
            }
            match self.inbox.requests.poll_recv_many(&mut context, &mut self.requests, room) {
                // The next sender wakes the task. If all senders are gone, only direct events can come.
                Poll::Pending | Poll::Ready(0) => break,
                Poll::Ready(_) => self.events.extend(self.requests.drain(..).map(Event::from)),
            }
        }
        self.inbox.direct.take_into(&mut self.events);
    }

    /// Applies the collected events, and then writes, sends and replies once. Returns the time at which the round ended.
    fn run_round(&mut self, now: Now) -> Time {
        self.placement.on_events(now.time, &self.events);
        for event in self.events.drain(..) {
            self.shard.apply(now, event, &mut self.tasks);
        }
        self.outputs.health.watched_io(self.outputs.number, || self.shard.write(now, &mut self.tasks));
        self.report_to_broker();

        // The disk works while the replies are sent.
        self.submit_tasks();
        self.shard.send_replies(&mut self.tasks);
        self.submit_tasks();
        if let Some(step) = self.shard.take_scrub(now) {
            self.outputs.flushers.scrub(step, &self.outputs.back);
        }

        let ended = self.clock.time();
        let held = ended.since(now.time);
        if held >= RECORDED_ROUND_TIME_MIN {
            self.shard.metrics().held_seconds.record(held);
        }
        ended
    }

    fn report_to_broker(&mut self) {
        let Outputs { number, health, outgoing, .. } = &self.outputs;
        for request in self.shard.take_outgoing() {
            let _ = outgoing.send((*number, request));
        }
        if self.shard.write_blocker() != self.write_blocker {
            self.write_blocker = self.shard.write_blocker();
            health.set_shard_blocker(*number, self.write_blocker);
        }
        if self.shard.take_new_holes() {
            health.on_holes_found();
        }
    }

    fn submit_tasks(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        let Outputs { back, flushers, .. } = &self.outputs;
        let mut partitions = Vec::with_capacity(self.tasks.len());
        let mut journaled = Vec::with_capacity(self.tasks.len());
        let mut sharing = Vec::new();
        for (partition, task) in self.tasks.drain(..) {
            match task {
                Task::Job(job) if job.uses_journal() && flushers.journal.is_some() => {
                    partitions.push(partition);
                    journaled.push(job);
                }
                task if task.can_share_barrier() => {
                    sharing.push((partition, task, self.shard.span_of(partition)))
                }
                task => self.shard.span_of(partition).in_scope(|| flushers.submit(partition, task, back)),
            }
        }
        flushers.submit_together(sharing, back);
        if let Some(writer) = &flushers.journal {
            writer.submit(partitions, journaled, back);
        }
    }

    /// Rejects the requests that are still queued after the shard has closed.
    fn refuse_queued(mut self) {
        let now = self.clock.now();
        self.inbox.requests.close();
        while let Ok(request) = self.inbox.requests.try_recv() {
            self.shard.apply(now, request.into(), &mut Vec::new());
        }
    }
}
