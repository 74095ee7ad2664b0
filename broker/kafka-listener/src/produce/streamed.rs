//! Appends the batches of a long Produce request while the rest of it arrives.
//!
//! A request can be longer than the broker's whole produce memory. So each batch reserves its own memory, and releases it once it
//! is on disk. Batches go to their shards in parts, which share a turn of validation and a request to the transaction coordinator.
//!
//! A part waits only briefly for its next batch. Otherwise connections would hold memory while they wait for each other's.

use std::mem::take;
use std::pin::pin;
use std::time::Duration;

use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::io::AsyncRead;
use tokio::time::{Instant, sleep, timeout_at};

use super::request::TopicWrites;
use super::stream_reader::{Element, StreamReader};
use super::{PendingProduce, supported_header};
use crate::client::Client;
use crate::frames::{CloseReason, Request};

/// A part is complete with this many bytes. Several parts fit into a connection's memory, so the network and the disk overlap.
const PART_BYTES: usize = limits::BATCH_BYTES_MAX / 4;
/// How long a part waits for further batches.
const PART_WAIT_MAX: Duration = Duration::from_millis(10);

/// The batches that have arrived, and are not queued at their shards yet.
#[derive(Default)]
struct Part {
    topics: Vec<TopicWrites>,
    /// Whether the first topic is the last one of the previous part.
    continues_topic: bool,
    bytes: usize,
    /// When the part must be queued; `None` while it has no batch.
    due: Option<Instant>,
}

/// Reads the rest of the request, and queues every batch at its shard. After an error, the earlier batches are still appended.
pub(super) async fn receive<'a>(
    client: &'a Client,
    request: &Request,
    from: impl AsyncRead + Unpin,
) -> Result<Box<PendingProduce<'a>>, CloseReason> {
    let stopped = async {
        client.caller.context.stopping.clone().wait_for_stop().await;
        // A client without a response sends the appended batches again, so a request gets a moment to finish.
        sleep(limits::STALL_TIME_MAX).await;
    };
    tokio::select! {
        pending = receive_parts(client, request, from) => pending,
        () = stopped => Err(CloseReason::rejected("the broker stops before the end of a Produce request")),
    }
}

async fn receive_parts<'a>(
    client: &'a Client,
    request: &Request,
    from: impl AsyncRead + Unpin,
) -> Result<Box<PendingProduce<'a>>, CloseReason> {
    let head = supported_header(request)?;
    let mut reader = StreamReader::new(client, head, from, request.unread);
    let mut pending = PendingProduce::new(client, head, reader.read_start().await?, Instant::now());

    let mut part = Part::default();
    loop {
        let mut next = pin!(reader.next_element());
        let element = match part.due {
            None => next.await,
            Some(due) => match timeout_at(due, &mut next).await {
                Ok(element) => element,
                Err(_) => {
                    // `next` is not polled meanwhile. It can only hold memory, and queueing needs none of that.
                    part.queue(&mut pending).await?;
                    next.await
                }
            },
        };
        let Some(element) = element? else { break };
        part.push(element);
        if part.bytes >= PART_BYTES {
            part.queue(&mut pending).await?;
        }
    }
    part.queue(&mut pending).await?;

    pending.received = Instant::now();
    lock(&client.rejected_batches).postpone_expiry(pending.started..pending.received);
    Ok(pending)
}

impl Part {
    fn push(&mut self, element: Element) {
        match element {
            Element::Topic(target) => self.topics.push((target, Vec::new())),
            Element::Batch(batch) => {
                self.bytes += batch.bytes.len();
                self.due.get_or_insert_with(|| Instant::now() + PART_WAIT_MAX);
                let (_, batches) = self.topics.last_mut().expect("a batch follows its topic");
                batches.push(batch);
            }
        }
    }

    /// Queues the batches, and starts the next part in the same topic.
    async fn queue(&mut self, pending: &mut PendingProduce<'_>) -> Result<(), CloseReason> {
        let Part { topics, continues_topic, .. } = take(self);
        let Some((last, _)) = topics.last() else { return Ok(()) };
        self.topics.push((last.clone(), Vec::new()));
        self.continues_topic = true;

        let first = pending.topics.len();
        pending.topics.extend(topics);
        pending.queue_from(first, Instant::now()).await?;
        if continues_topic {
            let (_, writes) = pending.topics.remove(first);
            pending.topics[first - 1].1.extend(writes);
        }
        Ok(())
    }
}
