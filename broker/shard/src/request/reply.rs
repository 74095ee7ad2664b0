//! Reply channels for produced batches: an ordered stream, or one slot per batch.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quire_protocol::stream::Ack;
use quire_protocol::sync::lock;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

use crate::error::RequestError;

/// The result of one produce request.
pub type ProduceReply = Result<Ack, RequestError>;

/// Where the reply to one batch goes.
#[derive(Debug)]
pub enum Reply {
    /// To a stream, in the order of its batches.
    ///
    /// The channel needs room for every batch in flight, and for one error. An error is the stream's last
    /// reply: its later batches are dropped, not appended.
    Stream(mpsc::Sender<ProduceReply>),
    /// To a slot of its own, independent of other batches.
    Once(OnceReply),
}

impl From<mpsc::Sender<ProduceReply>> for Reply {
    fn from(stream: mpsc::Sender<ProduceReply>) -> Reply {
        Reply::Stream(stream)
    }
}

impl Reply {
    pub(crate) fn is_same_stream(&self, other: &Reply) -> bool {
        match (self, other) {
            (Reply::Stream(one), Reply::Stream(other)) => one.same_channel(other),
            _ => false,
        }
    }

    /// Rejects a batch that reached no leader. A stream that is closed or full of errors needs no reply.
    pub(crate) fn refuse(self, error: RequestError) {
        match self {
            Reply::Stream(stream) => drop(stream.try_send(Err(error))),
            Reply::Once(slot) => slot.store_reply(Err(error)),
        }
    }

    /// Sends the reply, unless the client is gone.
    pub(crate) fn send(self, reply: ProduceReply) {
        match self {
            Reply::Stream(stream) => {
                if let Err(TrySendError::Full(_)) = stream.try_send(reply) {
                    tracing::error!(
                        "a produce stream has more batches unanswered than its window; its answer is lost"
                    );
                }
            }
            Reply::Once(slot) => slot.store_reply(reply),
        }
    }
}

/// The replies to the batches of one request.
#[derive(Debug)]
struct Replies {
    given: Mutex<Vec<Option<ProduceReply>>>,
    /// Batches that may still get a reply.
    left: AtomicUsize,
    complete: Notify,
}

/// The slot for one batch's reply. It stays empty if dropped.
#[derive(Debug)]
pub struct OnceReply {
    replies: Arc<Replies>,
    index: usize,
}

impl OnceReply {
    fn store_reply(self, reply: ProduceReply) {
        let mut given = lock(&self.replies.given);
        // The vector is empty once the replies were taken.
        if let Some(place) = given.get_mut(self.index) {
            *place = Some(reply);
        }
    }
}

impl Drop for OnceReply {
    fn drop(&mut self) {
        if self.replies.left.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.replies.complete.notify_one();
        }
    }
}

/// Collects the replies to all batches of one request.
#[derive(Debug)]
pub struct ReplyCollector(Arc<Replies>);

impl ReplyCollector {
    /// Creates a collector, and one reply sender for each of `count` batches. The collector also waits for senders that are never taken.
    pub fn new(count: usize) -> (ReplyCollector, impl Iterator<Item = OnceReply>) {
        let replies = Arc::new(Replies {
            given: Mutex::new(vec![None; count]),
            left: AtomicUsize::new(count),
            complete: Notify::new(),
        });
        let collector = ReplyCollector(Arc::clone(&replies));
        (collector, (0..count).map(move |index| OnceReply { replies: Arc::clone(&replies), index }))
    }

    /// Waits until every batch's reply is sent or its sender is dropped. Cancel-safe.
    pub async fn wait_for_all(&self) {
        while self.0.left.load(Ordering::Acquire) > 0 {
            self.0.complete.notified().await;
        }
    }

    /// Takes the replies so far; `None` for a batch without one.
    pub fn take(self) -> Vec<Option<ProduceReply>> {
        std::mem::take(&mut *lock(&self.0.given))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_protocol::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn collector_completes_when_every_slot_is_filled_or_dropped() {
        let (collected, slots) = ReplyCollector::new(2);
        let mut slots = Vec::from_iter(slots);
        let refused = RequestError::new(ErrorCode::DiskFull, "full");
        Reply::Once(slots.remove(1)).send(Err(refused.clone()));
        assert!(collected.wait_for_all().now_or_never().is_none());
        drop(slots);
        collected.wait_for_all().await;
        assert_eq!(collected.take(), [None, Some(Err(refused))]);
    }

    /// A reply may arrive after the client has stopped waiting.
    #[test]
    fn reply_after_take_is_ignored() {
        let (collected, mut slots) = ReplyCollector::new(1);
        assert_eq!(collected.take(), [None]);
        Reply::Once(slots.next().expect("it has one")).send(Err(RequestError::shutting_down()));
    }
}
