//! Decides which rounds are *light*, so that they may run on a thread of the network.
//!
//! A light round only appends a few small batches to the page cache, and passes on acknowledgements. Even that can wait for a disk that
//! has stalled. So a round is light only just after a successful sync, and only while earlier light rounds were quick.

use std::time::Duration;

use quire_engine::Time;

use crate::event::Event;
use crate::task::TaskDone;

/// Copying more bytes than this takes longer than a change of threads.
const BYTES_MAX: usize = 128 * 1024;
/// For this time after a successful sync, the disk counts as responsive.
const SYNC_AGE_MAX: Duration = Duration::from_millis(50);
/// A light round that takes longer has probably waited for the disk. A busy machine can suspend a thread for almost as long.
const ROUND_TIME_MAX: Duration = Duration::from_millis(20);
/// After a slow light round, the shard's thread runs all rounds for this multiple of its time.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Placement {
    responsive_until: Time,
    paused_until: Time,
}

impl Placement {
    pub(crate) fn is_light(&self, now: Time, events: &[Event]) -> bool {
        let bytes: Option<usize> = events.iter().map(light_bytes).sum();
        (self.paused_until..self.responsive_until).contains(&now)
            && bytes.is_some_and(|bytes| bytes <= BYTES_MAX)
    }

    /// Marks the disk as responsive if the round has a successful sync. Call it for every round.
    pub(crate) fn on_events(&mut self, now: Time, events: &[Event]) {
        if events.iter().any(is_successful_sync) {
            self.responsive_until = now + SYNC_AGE_MAX;
        }
    }

    pub(crate) fn on_light_round(&mut self, began: Time, ended: Time) {
        let took = ended.since(began);
        if took > ROUND_TIME_MAX {
            self.paused_until = ended + (took * PAUSE_FACTOR).min(PAUSE_MAX);
        }
    }
}

/// Whether the shard with this number may run light rounds. A disk that stalls can block all such shards at once, and one of the
/// network's threads must remain to send the clients to other brokers.
pub(crate) fn may_hold_network_thread(shard: usize, network_threads: usize) -> bool {
    shard + 1 < network_threads
}

/// Returns the bytes that an event appends, or `None` if the event may need other slow work, such as closing a file.
fn light_bytes(event: &Event) -> Option<usize> {
    match event {
        Event::Produce(_, request) => Some(request.batch.len()),
        Event::FromLeader { frames, .. } => Some(frames.0.iter().map(|frame| frame.len()).sum()),
        Event::Progress { .. } => Some(0),
        _ => is_successful_sync(event).then_some(0),
    }
}

fn is_successful_sync(event: &Event) -> bool {
    matches!(event, Event::Done(_, TaskDone::Job(done)) if done.is_successful_sync())
}
