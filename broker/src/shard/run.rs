//! The shard's thread: picks the next events, and sleeps when there are none. What they mean is the shard's business.

use std::task::{Context, Poll};
use std::thread;

use crossbeam_channel::Receiver;
use quire_engine::time::Time;
use quire_protocol::{TopicPartition, limits};
use tokio::sync::mpsc;

use super::Shard;
use super::doorbell::{Doorbell, Round};
use super::event::{Event, Outgoing};
use super::flush::FlusherQueue;
use super::health::DiskHealth;
use super::request::Request;
use super::router::Direct;
use super::task::Task;
use crate::clock::{Clock, Now};

/// The two ways in. Handlers wait for room in `requests`; `direct` is what must never wait.
pub(super) struct Inbox {
    pub(super) requests: mpsc::Receiver<Request>,
    /// Rung by a request that comes while none waits.
    pub(super) doorbell: Doorbell,
    pub(super) direct: Receiver<Event>,
}

impl Inbox {
    /// Moves every event that is ready into `events`, requests up to a round's worth. Returns how many requests they are.
    fn gather(&mut self, events: &mut Vec<Event>) -> usize {
        let mut context = Context::from_waker(&self.doorbell.waker);
        let before = events.len();
        while events.len() < limits::SHARD_ROUND_EVENTS {
            match self.requests.poll_recv(&mut context) {
                Poll::Ready(Some(request)) => events.push(request.into()),
                // Whoever sends next rings. All senders gone: only direct events can come.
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

/// The ways out.
pub(super) struct Exits<'a> {
    /// The shard's number.
    pub(super) number: usize,
    /// Whether the broker can write.
    pub(super) health: &'a DiskHealth,
    /// Where results of tasks go: back into the shard.
    pub(super) back: &'a Direct,
    pub(super) flushers: &'a FlusherQueue,
    /// What is not about the shard's own disk.
    pub(super) outgoing: &'a mpsc::UnboundedSender<(usize, Outgoing)>,
}

impl Exits<'_> {
    /// What a shard wants of others goes to a task that ends after it; who is gone gets nothing.
    fn send(&self, shard: &mut Shard) {
        for outgoing in shard.take_outgoing() {
            let _ = self.outgoing.send((self.number, outgoing));
        }
    }
}

/// Runs a shard on this thread until it has closed all it owned.
pub(super) fn run(mut shard: Shard, mut inbox: Inbox, exits: &Exits<'_>, clock: &dyn Clock) {
    let (mut events, mut tasks) = (Vec::new(), Vec::new());
    let mut lone = LoneSyncs::default();
    let mut trouble = None;
    let submit = |shard: &Shard, tasks: &mut Vec<(TopicPartition, Task)>, lone: &mut LoneSyncs| {
        lone.under_way += tasks.len();
        for (partition, task) in tasks.drain(..) {
            shard.span_of(partition).in_scope(|| exits.flushers.submit(partition, task, exits.back));
        }
    };
    while !shard.is_closed() {
        let mut requests = inbox.gather(&mut events);
        let mut now = clock.now();
        if events.is_empty() {
            match shard.deadline() {
                Some(deadline) if deadline <= now.time => {}
                Some(deadline) => thread::park_timeout(deadline.since(now.time)),
                None => thread::park(),
            }
            requests = inbox.gather(&mut events);
            now = clock.now();
        }
        for event in events.drain(..) {
            lone.under_way -= usize::from(matches!(event, Event::Done(..)));
            shard.apply(now, event, &mut tasks);
        }
        shard.write(now, &mut tasks);
        exits.send(&mut shard);
        if shard.trouble() != trouble {
            trouble = shard.trouble();
            exits.health.shard_lacks(exits.number, trouble);
        }
        let here = if inbox.is_empty() { lone.take(now.time, &mut tasks) } else { None };
        submit(&shard, &mut tasks, &mut lone);
        shard.answer(&mut tasks);
        submit(&shard, &mut tasks, &mut lone);
        inbox.doorbell.round_ended(Round { requests, tasks: lone.under_way });
        if let Some(step) = shard.take_scrub(now) {
            exits.flushers.scrub(step, exits.back);
        }
        if let Some((partition, sync)) = here {
            let perform = || sync.perform(shard.metrics());
            events.push(Event::Done(partition, exits.health.wait(exits.number, partition, perform)));
            lone.done(now.time, clock.now().time);
        }
    }
    refuse_rest(shard, inbox, clock.now());
}

/// Which syncs the shard's thread does itself: a small one with nothing else under way and nothing waiting. That saves two
/// changes of threads, worth a sixth of the throughput of many producers with one record in flight each; whoever comes
/// meanwhile waits for its own sync anyway. After a slow one, flushers do the syncs for a while: a short one after a
/// single outlier, and a long one if the next is slow too, so that a slow disk hardly holds up other partitions.
#[derive(Debug, Default)]
pub(super) struct LoneSyncs {
    /// Tasks whose result has not come back.
    pub(super) under_way: usize,
    /// Not before this time again.
    not_before: Time,
    /// Whether the last one was slow.
    was_slow: bool,
}

impl LoneSyncs {
    /// Takes out the sync to be done here, if there is one. [`LoneSyncs::done`] is to be told.
    pub(super) fn take(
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

    /// One was done between these times.
    pub(super) fn done(&mut self, began: Time, ended: Time) {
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

/// Answers what came too late to be taken.
fn refuse_rest(mut shard: Shard, mut inbox: Inbox, now: Now) {
    inbox.requests.close();
    while let Ok(request) = inbox.requests.try_recv() {
        shard.apply(now, request.into(), &mut Vec::new());
    }
}
