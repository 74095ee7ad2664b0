//! Reply channels for produced batches: an ordered stream, or one slot per batch.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use quire_protocol::stream::Ack;
use quire_protocol::sync::lock;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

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
    given: Vec<Option<ProduceReply>>,
    /// Batches that may still get a reply.
    left: usize,
    waiter: Option<Waker>,
}

/// The slot for one batch's reply. It stays empty if dropped.
#[derive(Debug)]
pub struct OnceReply {
    replies: Arc<Mutex<Replies>>,
    index: usize,
}

impl OnceReply {
    fn store_reply(self, reply: ProduceReply) {
        // The vector is empty once the replies were taken.
        if let Some(place) = lock(&self.replies).given.get_mut(self.index) {
            *place = Some(reply);
        }
    }
}

impl Drop for OnceReply {
    fn drop(&mut self) {
        let mut replies = lock(&self.replies);
        replies.left -= 1;
        if replies.left == 0
            && let Some(waiter) = replies.waiter.take()
        {
            drop(replies);
            waiter.wake();
        }
    }
}

/// Collects the replies to all batches of one request.
#[derive(Debug)]
pub struct ReplyCollector(Arc<Mutex<Replies>>);

impl ReplyCollector {
    /// Creates a collector with room for this many replies.
    pub fn with_capacity(count: usize) -> ReplyCollector {
        ReplyCollector(Arc::new(Mutex::new(Replies {
            given: Vec::with_capacity(count),
            left: 0,
            waiter: None,
        })))
    }

    /// Adds the slot for the next batch's reply.
    pub fn add_slot(&self) -> Reply {
        let mut replies = lock(&self.0);
        let index = replies.given.len();
        replies.given.push(None);
        replies.left += 1;
        Reply::Once(OnceReply { replies: Arc::clone(&self.0), index })
    }

    /// Is ready once every slot is filled or dropped.
    pub fn poll_all(&self, context: &Context<'_>) -> Poll<()> {
        let mut replies = lock(&self.0);
        if replies.left == 0 {
            return Poll::Ready(());
        }
        if !replies.waiter.as_ref().is_some_and(|waiter| waiter.will_wake(context.waker())) {
            replies.waiter = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Waits until every slot is filled or dropped. Cancel-safe.
    pub async fn wait_for_all(&self) {
        poll_fn(|context| self.poll_all(context)).await;
    }

    /// Takes the replies so far; `None` for a batch without one.
    pub fn take(self) -> Vec<Option<ProduceReply>> {
        std::mem::take(&mut lock(&self.0).given)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_protocol::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn collector_completes_when_every_slot_is_filled_or_dropped() {
        let collected = ReplyCollector::with_capacity(2);
        let [first, second] = [collected.add_slot(), collected.add_slot()];
        let refused = RequestError::new(ErrorCode::DiskFull, "full");
        second.send(Err(refused.clone()));
        assert!(collected.wait_for_all().now_or_never().is_none());
        tokio::spawn(async { drop(first) });
        collected.wait_for_all().await;
        assert_eq!(collected.take(), [None, Some(Err(refused))]);
    }

    /// A reply may arrive after the client has stopped waiting.
    #[test]
    fn reply_after_take_is_ignored() {
        let collected = ReplyCollector::with_capacity(1);
        let slot = collected.add_slot();
        assert_eq!(collected.take(), [None]);
        slot.send(Err(RequestError::shutting_down()));
    }
}
