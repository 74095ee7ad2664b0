//! The shard's thread: collects events, passes them to the [`Shard`], and sleeps when there are none.

use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use crossbeam_channel::Receiver;
use quire_engine::time::Time;
use quire_host::clock::{Clock, Now};
use quire_protocol::{TopicPartition, limits};
use tokio::sync::mpsc;

use crate::Shard;
use crate::disk::flush::FlusherQueue;
use crate::disk::health::DiskHealth;
use crate::disk::task::Task;
use crate::event_loop::doorbell::{Doorbell, RoundStats};
use crate::event_loop::event::{Event, Outgoing};
use crate::event_loop::router::DirectSender;
use crate::handle::request::Request;

/// Shorter rounds are not recorded, because a busy shard has 100,000 of them in a second.
const RECORDED_ROUND_TIME_MIN: Duration = Duration::from_millis(1);

/// A shard's two queues. Handlers wait for room in `requests`; `direct` never blocks.
pub(crate) struct Inbox {
    pub(crate) requests: mpsc::Receiver<Request>,
    /// Signals the shard's thread when a request arrives in the empty queue.
    pub(crate) doorbell: Doorbell,
    pub(crate) direct: Receiver<Event>,
}

impl Inbox {
    /// Moves a round's worth of requests and all direct events into `events`. Returns the request count.
    fn collect_events(&mut self, events: &mut Vec<Event>) -> usize {
        let mut context = Context::from_waker(&self.doorbell.waker);
        let before = events.len();
        while events.len() < limits::SHARD_ROUND_EVENTS {
            match self.requests.poll_recv(&mut context) {
                Poll::Ready(Some(request)) => events.push(request.into()),
                // The next sender rings the doorbell. If all senders are gone, only direct events can come.
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        let requests = events.len() - before;
        events.extend(self.direct.try_iter());
        requests
    }

    fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.direct.is_empty()
    }
}

pub(crate) struct Outputs<'a> {
    pub(crate) number: usize,
    pub(crate) health: &'a DiskHealth,
    /// Returns task results to this shard.
    pub(crate) back: &'a DirectSender,
    pub(crate) flushers: &'a FlusherQueue,
    /// Requests for other brokers and the controller.
    pub(crate) outgoing: &'a mpsc::UnboundedSender<(usize, Outgoing)>,
}

impl Outputs<'_> {
    /// Forwards the shard's outgoing requests. They are dropped if the receiving task has ended.
    fn send(&self, shard: &mut Shard) {
        for outgoing in shard.take_outgoing() {
            let _ = self.outgoing.send((self.number, outgoing));
        }
    }
}

/// Runs a shard on this thread until it has closed all its partitions.
pub(crate) fn run(mut shard: Shard, mut inbox: Inbox, outputs: &Outputs<'_>, clock: &dyn Clock) {
    let mut events = Vec::new();
    let mut tasks = Vec::new();
    let mut inline = InlineSyncs::default();
    let mut write_blocker = None;
    let submit = |shard: &Shard, tasks: &mut Vec<(TopicPartition, Task)>, inline: &mut InlineSyncs| {
        inline.under_way += tasks.len();
        let writer = outputs.flushers.journal.as_ref();
        let mut journaled = Vec::new();
        for (partition, task) in tasks.drain(..) {
            match task {
                Task::Job(job) if job.uses_journal() && writer.is_some() => journaled.push((partition, job)),
                task => shard
                    .span_of(partition)
                    .in_scope(|| outputs.flushers.submit(partition, task, outputs.back)),
            }
        }
        if let Some(writer) = writer {
            writer.submit(journaled, outputs.back);
        }
    };
    while !shard.is_closed() {
        let mut requests = inbox.collect_events(&mut events);
        let mut now = clock.now();
        if events.is_empty() {
            match shard.deadline() {
                Some(deadline) if deadline <= now.time => {}
                Some(deadline) => thread::park_timeout(deadline.since(now.time)),
                None => thread::park(),
            }
            requests = inbox.collect_events(&mut events);
            now = clock.now();
        }
        for event in events.drain(..) {
            inline.under_way -= usize::from(matches!(event, Event::Done(..)));
            shard.apply(now, event, &mut tasks);
        }
        shard.write(now, &mut tasks);
        outputs.send(&mut shard);
        if shard.write_blocker() != write_blocker {
            write_blocker = shard.write_blocker();
            outputs.health.set_shard_blocker(outputs.number, write_blocker);
        }
        if shard.take_new_holes() {
            outputs.health.on_holes_found();
        }
        let here = if inbox.is_empty() { inline.take(now.time, &mut tasks) } else { None };
        submit(&shard, &mut tasks, &mut inline);
        shard.send_replies(&mut tasks);
        submit(&shard, &mut tasks, &mut inline);
        inbox.doorbell.round_ended(RoundStats { requests, tasks: inline.under_way });
        if let Some(step) = shard.take_scrub(now) {
            outputs.flushers.scrub(step, outputs.back);
        }
        if let Some((partition, sync)) = here {
            let done = outputs.health.perform(outputs.number, partition, sync, shard.metrics());
            events.push(Event::Done(partition, done));
            inline.record_duration(now.time, clock.now().time);
        }
        let held = clock.now().time.since(now.time);
        if held >= RECORDED_ROUND_TIME_MIN {
            shard.metrics().held_seconds.record(held);
        }
    }
    refuse_queued(shard, inbox, clock.now());
}

/// Decides which syncs run on the shard's thread: a small one, while no other task runs and no event waits.
///
/// That saves two thread switches, worth a sixth of the throughput of many producers with one record in
/// flight each. A request that arrives meanwhile has to wait for its own sync anyway. After a slow sync,
/// flushers take over: briefly after one outlier, and for long if the next is slow too, so that a slow disk
/// hardly delays other partitions.
#[derive(Debug, Default)]
pub(crate) struct InlineSyncs {
    /// Tasks whose result is outstanding.
    pub(crate) under_way: usize,
    /// No sync runs on the shard's own thread before this time.
    not_before: Time,
    /// Whether the last sync on the shard's own thread was slow.
    was_slow: bool,
}

impl InlineSyncs {
    /// Removes the sync to run inline from `tasks`, if any. The caller must call [`InlineSyncs::record_duration`] later.
    pub(crate) fn take(
        &mut self,
        now: Time,
        tasks: &mut Vec<(TopicPartition, Task)>,
    ) -> Option<(TopicPartition, Task)> {
        let is_small = |bytes| (1..=limits::LONE_SYNC_BYTES_MAX).contains(&bytes);
        match &tasks[..] {
            [(_, Task::Job(job))]
                if self.under_way == 0 && now >= self.not_before && is_small(job.synced_bytes()) =>
            {
                self.under_way += 1;
                tasks.pop()
            }
            _ => None,
        }
    }

    pub(crate) fn record_duration(&mut self, began: Time, ended: Time) {
        let took = ended.since(began);
        let is_slow = took > limits::LONE_SYNC_TIME_MAX;
        let pause = match (std::mem::replace(&mut self.was_slow, is_slow), is_slow) {
            (_, false) => return,
            (false, true) => (took * limits::LONE_SYNC_PAUSE_FACTOR).min(limits::LONE_SYNC_PAUSE_MAX),
            (true, true) => limits::LONE_SYNC_PAUSE_MAX,
        };
        self.not_before = ended + pause;
    }
}

/// Rejects the requests that are still queued after the shard has closed.
fn refuse_queued(mut shard: Shard, mut inbox: Inbox, now: Now) {
    inbox.requests.close();
    while let Ok(request) = inbox.requests.try_recv() {
        shard.apply(now, request.into(), &mut Vec::new());
    }
}
