//! A coordinator's task, with a real partition and scripted metadata.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use quire_engine::controller::{Image, Request, Response};
use quire_engine::coordination::Coordinator;
use quire_engine::group::coordinator::GroupMachine;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::{Metadata, ProposeError, Quorum};
use quire_peers::coordinator::groups::GroupContext;
use quire_peers::coordinator::queue::{Message, Queue};
use quire_peers::coordinator::run::Runner;
use quire_protocol::{PartitionIndex, TopicPartition};
use quire_storage::disk::SimDisk;
use quire_test_support::wait_until;
use tokio::sync::{oneshot, watch};

use super::shard_tests::Broker;

/// Publishes `next` right after a read of the image, as another thread can.
#[derive(Debug)]
struct RacingMetadata {
    images: watch::Sender<Arc<Image>>,
    next: Mutex<Option<Arc<Image>>>,
}

impl Metadata for RacingMetadata {
    fn propose(&self, _request: Request) -> BoxFuture<'static, Result<Response, ProposeError>> {
        unreachable!("a coordinator proposes nothing")
    }

    fn image(&self) -> Arc<Image> {
        match self.next.lock().expect("the lock is not poisoned").take() {
            Some(next) => self.images.send_replace(next),
            None => self.images.borrow().clone(),
        }
    }

    fn changes(&self) -> watch::Receiver<Arc<Image>> {
        self.images.subscribe()
    }

    fn quorum(&self) -> Quorum {
        Quorum::default()
    }
}

/// Waits until the coordinator is active, and prints its state, which includes the topics.
async fn printed_state(queue: &Queue<GroupMachine>) -> String {
    wait_until("the coordinator is active", async || {
        let (sender, reply) = oneshot::channel();
        let inspect = |it: &Coordinator<GroupMachine>| drop(sender.send(format!("{:?}", it.groups())));
        queue.messages.send(Message::Inspect(Box::new(inspect))).await.ok()?;
        reply.await.ok()
    })
    .await
}

#[tokio::test]
async fn topic_created_during_an_update_of_the_topics_is_kept() {
    let broker = Broker::start(&SimDisk::new(1)).await;
    let id = TopicPartition { topic: broker.create_topic("state", 1).await, partition: PartitionIndex(0) };
    let images = watch::Sender::new(broker.metadata.image());
    let metadata = Arc::new(RacingMetadata { images, next: Mutex::default() });
    let (queue, messages) = Queue::new();
    let runner = Runner::new(
        id,
        SystemClock::new(),
        metadata.clone(),
        messages,
        Arc::default(),
        GroupContext::default(),
    );
    let running = tokio::spawn(runner.run(broker.shards.partitions()));
    broker.create_topic("orders", 1).await;
    assert!(!printed_state(&queue).await.contains("orders"));

    *metadata.next.lock().expect("the lock is not poisoned") = Some(broker.metadata.image());
    metadata.images.send_modify(|_| {});
    metadata.changes().changed().await.expect("the runner reads the image");
    // An inspection can precede the update, but the next one follows it.
    printed_state(&queue).await;
    assert!(printed_state(&queue).await.contains("orders"));

    running.abort();
    broker.stop().await;
}
