//! A shard's unbounded queue of events.
//!
//! The shard always takes all events at once, so the queue is a vector behind a lock. A channel would copy each event several times, and
//! allocate and zero a block for every few.

use std::sync::{Arc, Mutex};

use quire_protocol::sync::lock;

use crate::event::Event;

/// Adds events to the queue.
#[derive(Debug, Clone)]
pub(crate) struct EventSender(Arc<Mutex<Option<Vec<Event>>>>);

/// Takes the events. Dropping the receiver drops the queued events and all later ones, so that nothing waits for their replies.
#[derive(Debug)]
pub(crate) struct EventReceiver(Arc<Mutex<Option<Vec<Event>>>>);

pub(crate) fn event_queue() -> (EventSender, EventReceiver) {
    let shared = Arc::new(Mutex::new(Some(Vec::new())));
    (EventSender(Arc::clone(&shared)), EventReceiver(shared))
}

impl EventSender {
    /// Adds the events in order. Returns whether the queue was open and empty.
    pub(crate) fn send(&self, events: impl IntoIterator<Item = Event>) -> bool {
        let mut guard = lock(&self.0);
        let Some(queued) = guard.as_mut() else {
            drop(guard);
            // The caller may continue the same iterator for another shard.
            events.into_iter().for_each(drop);
            return false;
        };
        let was_empty = queued.is_empty();
        queued.extend(events);
        was_empty
    }
}

impl EventReceiver {
    /// Moves all queued events to the end of `events`.
    pub(crate) fn take_into(&self, events: &mut Vec<Event>) {
        events.append(lock(&self.0).as_mut().expect("only the receiver's drop closes the queue"));
    }

    /// Blocks all senders until the result is dropped.
    #[cfg(test)]
    pub(crate) fn block_senders(&self) -> impl Sized {
        lock(&self.0)
    }
}

impl Drop for EventReceiver {
    fn drop(&mut self) {
        // Dropping an event may free a whole log, so it happens outside the lock.
        let queued = lock(&self.0).take();
        drop(queued);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_protocol::BrokerId;
    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn events_keep_their_order_and_only_the_first_finds_the_queue_empty() {
        let (sender, receiver) = event_queue();
        let leader = BrokerId(1);
        assert!(sender.send([Event::LinkUp { leader }]));
        assert!(!sender.send([Event::LinkDown { leader }]));

        let mut events = vec![Event::BrokerRemoved(leader)];
        receiver.take_into(&mut events);
        assert_matches!(events[..], [Event::BrokerRemoved(_), Event::LinkUp { .. }, Event::LinkDown { .. }]);
        assert!(sender.send([Event::LinkUp { leader }]));
    }

    #[test]
    fn nothing_waits_for_a_shard_that_has_ended() {
        let (sender, receiver) = event_queue();
        let ping = || {
            let (reply, replied) = oneshot::channel();
            sender.send([Event::Ping(reply)]);
            replied
        };
        let mut queued = ping();
        assert_eq!(queued.try_recv(), Err(TryRecvError::Empty));

        drop(receiver);
        assert_eq!(queued.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(ping().try_recv(), Err(TryRecvError::Closed));

        let mut events = [Event::BrokerRemoved(BrokerId(1))].into_iter();
        sender.send(&mut events);
        assert_eq!(events.len(), 0, "a closed queue takes its events too");
    }
}
