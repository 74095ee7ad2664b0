//! One consumer's place in the archive. A task queues the downloads of the next blocks, across objects, and the consumer takes them.
//!
//! The read-ahead starts at nothing and grows with every block that the consumer finishes, so a short look costs few requests. It uses
//! only free memory: a cursor waits for memory only while it holds none.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_archive::BLOCK_BYTES;
use quire_archive::read::BlockFrames;
use quire_base::budget::{Reservation, StallDetector};
use quire_base::threads::spawn_task;
use quire_protocol::Offset;
use quire_shard::error::Result;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::log::{ArchivedLog, BlockLocation, HeldBlock, ListedObject};

/// The most that one cursor holds (bytes). Its rate is at most this much for each round trip to the bucket.
const WINDOW_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The window grows by this multiple of each finished block.
const WINDOW_GROWTH: usize = 8;
/// A request takes at most this fraction of the window, so that others are under way while the consumer reads its blocks.
const REQUESTS_PER_WINDOW: usize = 3;
/// Each request is billed and costs processor time, but a bucket limits the rate of each.
const REQUEST_BLOCKS_MAX: usize = 4;
/// A cursor copies this many entries at a time, so that it keeps no manifest in memory.
const LISTED_OBJECTS: usize = 64;
/// A consumer that finishes no block for this long releases its blocks. They stay cached until their memory is needed.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// A cursor then starts again from the current head, long before the old head's manifest and pages are removed.
const HEAD_AGE_MAX: Duration = Duration::from_secs(60);

/// Downloads the blocks at and after a consumer's position.
#[derive(Default)]
pub struct ArchiveCursor(Option<watch::Sender<Queue>>);

struct Queue {
    /// The first offset that the blocks serve.
    from: Offset,
    blocks: VecDeque<HeldBlock>,
    window_bytes: usize,
    /// Set once no more blocks are added. The consumer gets an error after the blocks before it.
    outcome: Option<Result<()>>,
    is_closed: bool,
}

impl ArchiveCursor {
    /// Returns the block for `from`, or `None` while it is being downloaded. `from` must be one of the log's offsets.
    pub fn block_at(&mut self, log: &ArchivedLog, from: Offset) -> Result<Option<Arc<BlockFrames>>> {
        let mut found = None;
        let mut window_bytes = 0;
        if let Some(queue) = &self.0 {
            queue.send_if_modified(|queue| {
                let before = queue.from;
                found = queue.advance(from);
                window_bytes = if queue.from == from && !queue.is_closed { queue.window_bytes } else { 0 };
                queue.from != before
            });
        }
        let found = found.unwrap_or_else(|| self.restart(log, from, window_bytes));
        found.inspect_err(|_| *self = ArchiveCursor(None))
    }

    fn restart(
        &mut self,
        log: &ArchivedLog,
        from: Offset,
        window_bytes: usize,
    ) -> Result<Option<Arc<BlockFrames>>> {
        let queue = watch::Sender::new(Queue {
            from,
            blocks: VecDeque::new(),
            window_bytes,
            outcome: None,
            is_closed: false,
        });
        *self = ArchiveCursor(Some(queue.clone()));
        let mut task = Box::pin(Prefetcher { log: log.clone(), queue: queue.clone() }.run(from));
        // The first step runs here, so that a cached block is served at once.
        if task.as_mut().now_or_never().is_none() {
            spawn_task("archive cursor", task);
        }
        queue.borrow().blocks.front().and_then(|held| held.download.result()).transpose()
    }

    pub fn is_started(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the consumer was so slow that its blocks were released.
    pub fn is_expired(&self) -> bool {
        self.0.as_ref().is_some_and(|queue| queue.borrow().is_closed)
    }

    /// Returns a future that completes when [`ArchiveCursor::block_at`] is worth calling again.
    pub fn wait_for_block(&self) -> BoxFuture<'static, ()> {
        let queue = self.0.as_ref().map(watch::Sender::subscribe);
        Box::pin(async move {
            if let Some(mut queue) = queue {
                wait_for_first(&mut queue).await;
            }
        })
    }
}

impl Drop for ArchiveCursor {
    fn drop(&mut self) {
        if let Some(queue) = &self.0 {
            queue.send_modify(Queue::close);
        }
    }
}

impl Queue {
    /// Drops the blocks before `from`. Returns `None` if the queue does not lead to that offset.
    fn advance(&mut self, from: Offset) -> Option<Result<Option<Arc<BlockFrames>>>> {
        while let Some(held) = self.blocks.front() {
            match held.download.result() {
                Some(Ok(block)) if block.offsets().end <= from => {
                    self.from = block.offsets().end;
                    self.window_bytes =
                        (self.window_bytes + WINDOW_GROWTH * held.bytes).min(WINDOW_BYTES_MAX);
                    self.blocks.pop_front();
                }
                Some(Ok(block)) => return (block.offsets().start <= from).then_some(Ok(Some(block))),
                other => return (from == self.from).then(|| other.transpose()),
            }
        }
        match &self.outcome {
            None if from == self.from => Some(Ok(None)),
            Some(Err(error)) if from == self.from => Some(Err(error.clone())),
            _ => None,
        }
    }

    fn close(&mut self) {
        self.blocks.clear();
        (self.outcome, self.is_closed) = (Some(Ok(())), true);
    }
}

/// Waits until the first block's download has ended, or no block will come.
async fn wait_for_first(queue: &mut watch::Receiver<Queue>) {
    let is_known = |queue: &Queue| !queue.blocks.is_empty() || queue.outcome.is_some();
    let first =
        queue.wait_for(is_known).await.ok().and_then(|queue| Some(queue.blocks.front()?.download.clone()));
    if let Some(download) = first {
        let _ = download.wait().await;
    }
}

/// The task of a cursor.
struct Prefetcher {
    log: ArchivedLog,
    queue: watch::Sender<Queue>,
}

impl Prefetcher {
    async fn run(self, from: Offset) {
        let fill = async {
            let outcome = self.queue_objects(from).await;
            self.queue.send_modify(|queue| queue.outcome = Some(outcome));
            std::future::pending().await
        };
        let mut queue = self.queue.subscribe();
        self.log.reader.cursors.fetch_add(1, Relaxed);
        tokio::select! {
            biased;
            _ = queue.wait_for(|queue| queue.is_closed) => {}
            () = fill => {}
            () = self.wait_until_idle() => {}
        }
        self.log.reader.cursors.fetch_sub(1, Relaxed);
        self.queue.send_modify(Queue::close);
    }

    /// Returns once the consumer has left a downloaded block unfinished for too long. That is sooner while others wait for memory.
    async fn wait_until_idle(&self) {
        let mut queue = self.queue.subscribe();
        let accounts = [&self.log.account];
        loop {
            let from = queue.borrow().from;
            wait_for_first(&mut queue).await;
            let pace = StallDetector::new(0);
            tokio::select! {
                biased;
                _ = queue.wait_for(|queue| queue.from != from) => {}
                () = pace.wait_for_stall(&accounts) => return,
                () = sleep(IDLE_TIME_MAX) => return,
            }
        }
    }

    async fn queue_objects(&self, mut from: Offset) -> Result<()> {
        let started_at = Instant::now();
        while from < self.log.end {
            let objects = self.log.list_objects(from, None, LISTED_OBJECTS).await?;
            for (index, object) in objects.iter().enumerate() {
                // The next listing reports a gap.
                if object.entry.offsets.start > from {
                    break;
                }
                self.queue_blocks(object, from, &objects[index + 1..]).await?;
                from = object.entry.offsets.end;
            }
            if started_at.elapsed() >= HEAD_AGE_MAX {
                break;
            }
        }
        Ok(())
    }

    async fn queue_blocks(
        &self,
        object: &Arc<ListedObject>,
        from: Offset,
        later: &[Arc<ListedObject>],
    ) -> Result<()> {
        let is_from_first = object.has_one_block() || from == object.entry.offsets.start;
        if is_from_first {
            self.queue_request(&mut vec![BlockLocation::first(object)]).await;
        }
        if !object.has_one_block() {
            let mut blocks = Vec::from_iter(
                self.log.list_blocks(object, from, None).await?.into_iter().skip(is_from_first.into()),
            );
            while !blocks.is_empty() {
                self.queue_request(&mut blocks).await;
                self.prefetch_footers(later);
            }
        }
        Ok(())
    }

    /// Takes the first few of `blocks`, and starts their download. It pays afterwards, so that a consumer's first block never waits.
    async fn queue_request(&self, blocks: &mut Vec<BlockLocation>) {
        let memory = self.reserve_request(blocks).await;
        let taken = Vec::from_iter(blocks.drain(..memory.len()).zip(memory));
        let bytes = taken.iter().map(|(block, _)| block.bytes()).sum();
        let held = self.log.hold_blocks(taken);
        self.queue.send_modify(|queue| queue.blocks.extend(held));
        self.log.reader.pacer.pay(bytes).await;
    }

    /// Waits until a request fits the window, and returns the memory for each of its blocks.
    async fn reserve_request(&self, blocks: &[BlockLocation]) -> Vec<Reservation> {
        let account = &self.log.account;
        let budget = &self.log.reader.budget;
        let mut queue = self.queue.subscribe();
        loop {
            let held: usize = queue.borrow_and_update().blocks.iter().map(|block| block.bytes).sum();
            let window_bytes = self.window_bytes();
            let count = (window_bytes / REQUESTS_PER_WINDOW / BLOCK_BYTES).clamp(1, REQUEST_BLOCKS_MAX);
            let sizes = Vec::from_iter(blocks.iter().take(count).map(BlockLocation::reserved_bytes));
            let bytes: usize = sizes.iter().sum();
            if held + bytes <= window_bytes
                && budget.used() + bytes <= budget.size() / 2
                && let Some(memory) = sizes.iter().map(|bytes| account.try_reserve(*bytes)).collect()
            {
                return memory;
            }
            if held == 0 {
                return vec![account.reserve(sizes[0]).await];
            }
            let _ = queue.changed().await;
        }
    }

    /// Starts the footers' downloads a window ahead of the blocks', so that the queue does not wait at each object.
    fn prefetch_footers(&self, objects: &[Arc<ListedObject>]) {
        let mut left = self.window_bytes();
        for object in objects {
            if left > 0 && !object.has_one_block() {
                self.log.footer(object);
            }
            left = left.saturating_sub(object.entry.bytes as usize);
        }
    }

    /// Cursors share half of the budget evenly. The other half is for the blocks that consumers wait for.
    fn window_bytes(&self) -> usize {
        let reader = &self.log.reader;
        self.queue.borrow().window_bytes.min(reader.budget.size() / 2 / reader.cursors.load(Relaxed))
    }
}
