//! The leader's end of a replicate stream: passes a follower's requests to the shards, and streams their frames to the follower.
//!
//! ```text
//!   recv ─► requests ─► shards ─► Downlink ─► feed ─► frames ─► send
//!             └──────── credit ──────┘
//! ```
//! The two halves run concurrently in one task, so that progress is received while frames wait for the network. Frames are sent as slices
//! of the log's memory maps, up to the log end, so a follower gets them while the leader's own sync is running. Partitions take turns, each
//! within its credit. Frames that are not in the page cache are read on another thread. `feed` decides, and this module does the I/O.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream, WriteError};
use quire_host::metadata_log::Metadata;
use quire_protocol::frame::Chain;
use quire_protocol::replicate::{FEATURE_LOWEST_TIMESTAMPS, FollowerMessage, LeaderMessage};
use quire_protocol::stream::StreamError;
use quire_protocol::{BrokerId, Offset, limits};
use quire_shard::feed::{Feed, Next, Requests, TooManyPartitions};
use quire_shard::{Downlink, Partitions};
use quire_storage::{ReadError, Slice};
use quire_transport::PollOnWake;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::watermark_delay::WatermarkDelay;

const WRITE_BUFFER_BYTES: usize = 1024 * 1024;
/// The capacity that a stream keeps between writes for its messages and small frames.
const KEPT_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    /// The follower closed the stream, or is gone.
    #[error("the follower is gone")]
    Gone,
    #[error(transparent)]
    Malformed(#[from] StreamError),
    #[error(transparent)]
    TooMany(#[from] TooManyPartitions),
}

/// Serves a stream that `follower` opened, until it ends. `features` are those in its hello.
pub async fn serve(
    partitions: Partitions,
    metadata: Arc<dyn Metadata>,
    follower: BrokerId,
    features: u64,
    mut send: SendStream,
    recv: RecvStream,
) {
    // Each read locks the connection, and a message takes three.
    let mut recv = BufReader::new(recv);
    let link = Arc::new(Downlink::measured(follower, partitions.health()));
    let mut sending = StreamSender::new(&link, &partitions, &*metadata, &mut send);
    if features & FEATURE_LOWEST_TIMESTAMPS == 0 {
        sending.feed.omit_lowest_timestamps();
    }
    let receiving = pin!(receive_all(&link, &partitions, &mut recv));
    let sending = pin!(sending.run());
    let end = tokio::select! {
        biased;
        end = PollOnWake::new(receiving) => end,
        end = PollOnWake::new(sending) => end,
    };
    link.close();
    match end {
        StreamEnd::Gone => tracing::debug!(%follower, "a follower's stream ended"),
        error => tracing::warn!(%follower, %error, "closed the replica stream of a follower"),
    }
}

async fn receive_all(
    link: &Arc<Downlink>,
    partitions: &Partitions,
    recv: &mut BufReader<RecvStream>,
) -> StreamEnd {
    let router = partitions.router();
    let mut requests = Requests::new(Arc::clone(link));
    loop {
        let message = match receive(recv).await {
            Ok(message) => message,
            Err(end) => return end,
        };
        match requests.take(message, router.shards(), |partition| router.shard_of(partition)) {
            Ok(events) => events.into_iter().for_each(|(shard, event)| router.send_batched(shard, event)),
            Err(error) => return error.into(),
        }
    }
}

async fn receive(recv: &mut BufReader<RecvStream>) -> Result<FollowerMessage, StreamEnd> {
    let mut tag = [0; 1];
    recv.read_exact(&mut tag).await.map_err(|_| StreamEnd::Gone)?;
    let mut body = [0; FollowerMessage::BODY_LEN_MAX];
    let body = &mut body[..FollowerMessage::body_len(tag[0])?];
    recv.read_exact(body).await.map_err(|_| StreamEnd::Gone)?;
    let mut entries = vec![0; FollowerMessage::entries_len(tag[0], body)?];
    recv.read_exact(&mut entries).await.map_err(|_| StreamEnd::Gone)?;
    Ok(FollowerMessage::decode(tag[0], body, &entries)?)
}

struct StreamSender<'a> {
    link: &'a Downlink,
    partitions: &'a Partitions,
    metadata: &'a dyn Metadata,
    send: &'a mut SendStream,
    feed: Feed,
    cold: JoinSet<(u32, Result<Slice, ReadError>)>,
    /// The running lookup of a log's history hash, which followers compare with theirs; at most one.
    chain: JoinSet<(u32, Option<(Offset, Chain)>)>,
    /// The running lookup of a log's deleted timestamps; at most one.
    deleted_times: JoinSet<Option<LeaderMessage>>,
    /// The data for the next write.
    chunks: Vec<Bytes>,
    /// The messages and small frames that follow `chunks`.
    copied: Vec<u8>,
    bytes: usize,
    /// Whether the next write has other messages than high watermarks.
    is_urgent: bool,
    watermark_delay: WatermarkDelay,
}

impl<'a> StreamSender<'a> {
    fn new(
        link: &'a Arc<Downlink>,
        partitions: &'a Partitions,
        metadata: &'a dyn Metadata,
        send: &'a mut SendStream,
    ) -> StreamSender<'a> {
        StreamSender {
            link,
            partitions,
            metadata,
            send,
            feed: Feed::new(Arc::clone(link)),
            cold: JoinSet::new(),
            chain: JoinSet::new(),
            deleted_times: JoinSet::new(),
            chunks: Vec::new(),
            copied: Vec::new(),
            bytes: 0,
            is_urgent: false,
            watermark_delay: WatermarkDelay::default(),
        }
    }

    async fn run(mut self) -> StreamEnd {
        let chain_timer = || PollOnWake::new(Box::pin(sleep(limits::CHAIN_SEND_INTERVAL)));
        let mut chain_due = chain_timer();
        let mut write_due = pin!(sleep_until(Instant::now()));
        loop {
            self.feed.take(|partition| self.partitions.find_replica(partition).ok());
            self.look_up_deleted_times();
            while self.bytes < WRITE_BUFFER_BYTES
                && let Some(next) = self.feed.next()
            {
                self.execute(next).await;
            }

            let may_have_more = self.bytes >= WRITE_BUFFER_BYTES;
            if let Some(until) = self.delay_write() {
                write_due.as_mut().reset(until);
            } else if self.bytes > 0 && self.write().await.is_err() {
                return StreamEnd::Gone;
            }
            if may_have_more {
                continue;
            }

            // The mailbox comes last, because it may be ready every time.
            tokio::select! {
                biased;
                Some(read) = self.cold.join_next(), if !self.cold.is_empty() => match read {
                    Ok((slot, read)) => {
                        if let Some(next) = self.feed.on_read(slot, read) {
                            self.execute(next).await;
                        }
                    }
                    Err(_) => return StreamEnd::Gone,
                },
                Some(Ok((slot, found))) = self.chain.join_next(), if !self.chain.is_empty() => {
                    if let Some(message) = self.feed.chain(slot, found) {
                        self.queue_message(&message, Vec::new());
                    }
                }
                Some(found) = self.deleted_times.join_next(), if !self.deleted_times.is_empty() => {
                    if let Ok(Some(message)) = found {
                        self.queue_message(&message, Vec::new());
                    }
                }
                () = &mut chain_due, if self.feed.is_used() => {
                    chain_due = chain_timer();
                    self.look_up_chain();
                }
                () = &mut write_due, if self.bytes > 0 => {}
                () = self.link.credit_added(), if self.feed.awaits_credit() => {}
                () = self.link.changed() => {}
            }
        }
    }

    /// Returns until when the queued messages wait for frames, if they do.
    fn delay_write(&mut self) -> Option<Instant> {
        if self.is_urgent || !(1..WRITE_BUFFER_BYTES).contains(&self.bytes) {
            return None;
        }
        let until = self.watermark_delay.on_watermarks(Instant::now())?;

        // Consumers read only from a follower that has a rack, and they wait for its high watermark.
        let image = self.metadata.image();
        image.broker(self.link.follower())?.rack.is_empty().then_some(until)
    }

    async fn write(&mut self) -> Result<(), WriteError> {
        self.seal_copied();
        self.bytes = 0;
        self.is_urgent = false;
        let written = self.send.write_all_chunks(&mut self.chunks).await;
        self.chunks.clear();
        written
    }

    async fn execute(&mut self, next: Next) {
        match next {
            Next::Send { message, frames } => self.queue_message(&message, frames),
            Next::Read(read) => {
                self.cold.spawn_blocking(move || (read.slot, read.run()));
            }
            Next::Failed { slot, handle, error } => {
                let code = handle.read_failed(error).await.code;
                self.feed.refuse(slot, code);
            }
        }
    }

    fn look_up_chain(&mut self) {
        if self.chain.is_empty()
            && let Some(lookup) = self.feed.next_chain()
        {
            self.chain.spawn_blocking(move || (lookup.slot, lookup.run()));
        }
    }

    fn look_up_deleted_times(&mut self) {
        // A busy stream does not wait for events, so a finished lookup is also collected here.
        if let Some(Ok(Some(message))) = self.deleted_times.try_join_next() {
            self.queue_message(&message, Vec::new());
        }
        while self.deleted_times.is_empty()
            && let Some(lookup) = self.feed.next_deleted_times()
        {
            self.deleted_times.spawn_blocking(move || lookup.run());
        }
    }

    fn queue_message(&mut self, message: &LeaderMessage, frames: Vec<Bytes>) {
        let frame_bytes: usize = frames.iter().map(Bytes::len).sum();
        let before = self.copied.len();
        message.encode(&mut self.copied);
        self.bytes += self.copied.len() - before + frame_bytes;
        self.is_urgent |= !matches!(message, LeaderMessage::Watermarks { .. });
        if frame_bytes > 0 {
            self.watermark_delay.on_frames(Instant::now);
        }

        if frame_bytes <= quire_transport::COPIED_BYTES_MAX {
            frames.iter().for_each(|bytes| self.copied.extend_from_slice(bytes));
        } else {
            self.seal_copied();
            self.chunks.extend(frames.into_iter().flat_map(quire_transport::pieces));
        }
    }

    fn seal_copied(&mut self) {
        // One copy costs less than growing a new buffer for each write.
        self.chunks.extend(quire_transport::pieces(Bytes::copy_from_slice(&self.copied)));
        self.copied.clear();
        self.copied.shrink_to(KEPT_BUFFER_BYTES);
    }
}
