//! The follower's end of a replicate stream: one for each shard and leader, reopened when it is lost.
//!
//! It sends the shard's mailbox to the leader, and passes the leader's messages to the shard, with every
//! frame fully validated. It waits only for memory, which the shard returns as it appends.

use std::pin::pin;
use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{RecvStream, SendStream};
use quire_host::metadata_log::Metadata;
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::frame::{FrameError, FrameSeed};
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::stream::StreamError;
use quire_protocol::stream::StreamKind;
use quire_protocol::sync::lock;
use quire_protocol::{TopicPartition, limits};
use quire_shard::{Event, FetchedFrames, Router, Uplink};
use quire_transport::PollOnWake;
use rustc_hash::FxHashMap;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::memory::FrameMemory;
use crate::peers::Peers;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: limits::REDIAL_PAUSE_MIN, longest: limits::REDIAL_PAUSE_MAX };

#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("nothing is followed any more")]
    Unwanted,
    #[error("the stream was lost: {0}")]
    Lost(String),
    #[error(transparent)]
    Malformed(#[from] StreamError),
    /// Frames were damaged in transit or on the leader.
    #[error("{error}")]
    Damaged { partition: TopicPartition, error: FrameError },
}

/// Keeps a stream to the leader open while the shard follows any partition there.
pub(super) async fn maintain_stream(
    uplink: Arc<Uplink>,
    shard: usize,
    router: Router,
    peers: Peers,
    metadata: Arc<dyn Metadata>,
    memory: FrameMemory,
) {
    let leader = uplink.leader();
    let mut pause = BACKOFF.first;
    loop {
        while !uplink.is_wanted() {
            uplink.changed().await;
        }
        let (send, recv) = match peers.open_stream(leader, StreamKind::Replicate, shard).await {
            Ok(stream) => stream,
            Err(why) => {
                tracing::debug!(%leader, shard, why = why.to_string(), "a leader cannot be reached");
                tokio::time::sleep(pause).await;
                pause = BACKOFF.after(pause);
                continue;
            }
        };
        router.send(shard, Event::LinkUp { leader });
        let began = tokio::time::Instant::now();
        let end = run_stream(&uplink, shard, &router, &memory, send, recv).await;
        router.send(shard, Event::LinkDown { leader });
        match end {
            StreamEnd::Unwanted => {}
            StreamEnd::Lost(_) => tracing::debug!(%leader, shard, %end, "a leader's stream ended"),
            StreamEnd::Malformed(error) => {
                tracing::error!(%leader, shard, %error, "a leader sent a malformed message; connecting again");
            }
            StreamEnd::Damaged { partition, error } => {
                let partition = metadata.image().partition_name(partition);
                tracing::error!(%leader, partition, %error, "a leader sent damaged frames; requesting them again");
            }
        }
        if began.elapsed() > BACKOFF.longest {
            pause = BACKOFF.first;
        }
        tokio::time::sleep(pause).await;
        pause = BACKOFF.after(pause);
    }
}

async fn run_stream(
    uplink: &Uplink,
    shard: usize,
    router: &Router,
    memory: &FrameMemory,
    mut send: SendStream,
    recv: RecvStream,
) -> StreamEnd {
    let slots = RequestedSlots::default();
    // Each read locks the connection, and a small message takes three. Large frames bypass the buffer.
    let mut recv = BufReader::new(recv);
    let receiving = pin!(receive_all(uplink, &slots, shard, router, memory, &mut recv));
    let end = tokio::select! {
        biased;
        end = send_all(uplink, &slots, &mut send) => end,
        end = PollOnWake::new(receiving) => end,
    };
    // Dropping the stream would look like an orderly end.
    let _ = send.reset(0u32.into());
    end
}

/// The partitions requested on this stream, by the number that identifies each on the stream.
#[derive(Default)]
struct RequestedSlots(Mutex<FxHashMap<u32, (TopicPartition, FrameSeed)>>);

impl RequestedSlots {
    fn track_request(&self, message: &FollowerMessage) {
        let mut slots = lock(&self.0);
        match message {
            FollowerMessage::Follow(follow) => {
                slots.insert(follow.slot, (follow.partition, FrameSeed::new(follow.partition)));
            }
            FollowerMessage::Unfollow { slot } => {
                slots.remove(slot);
            }
            FollowerMessage::Progress(_) | FollowerMessage::Compacted { .. } => {}
        }
    }

    /// Forgets a slot that was rejected or has diverged. The next request uses a new slot.
    fn forget(&self, slot: u32) {
        lock(&self.0).remove(&slot);
    }

    fn find(&self, slot: u32) -> Option<(TopicPartition, FrameSeed)> {
        lock(&self.0).get(&slot).copied()
    }
}

async fn send_all(uplink: &Uplink, slots: &RequestedSlots, send: &mut SendStream) -> StreamEnd {
    let mut bytes = Vec::new();
    loop {
        let messages = uplink.take();
        if messages.is_empty() {
            if !uplink.is_wanted() {
                return StreamEnd::Unwanted;
            }
            uplink.changed().await;
            continue;
        }
        for message in &messages {
            slots.track_request(message);
            message.encode(&mut bytes);
        }
        if let Err(error) = send.write_all(&bytes).await {
            return StreamEnd::Lost(error.to_string());
        }
        bytes.clear();
    }
}

async fn receive_all(
    uplink: &Uplink,
    slots: &RequestedSlots,
    shard: usize,
    router: &Router,
    memory: &FrameMemory,
    recv: &mut BufReader<RecvStream>,
) -> StreamEnd {
    loop {
        let received = receive(slots, memory, recv).await;
        let (message, frames) = match received {
            Ok(received) => received,
            Err(end) => return end,
        };
        router.send_batched(shard, Event::FromLeader { leader: uplink.leader(), message, frames });
    }
}

async fn receive(
    slots: &RequestedSlots,
    memory: &FrameMemory,
    recv: &mut BufReader<RecvStream>,
) -> Result<(LeaderMessage, FetchedFrames), StreamEnd> {
    let mut tag = [0; 1];
    read_exact(recv, &mut tag).await?;
    let mut body = [0; LeaderMessage::BODY_LEN_MAX];
    let body = &mut body[..LeaderMessage::body_len(tag[0])?];
    read_exact(recv, body).await?;
    let message = LeaderMessage::decode(tag[0], body)?;
    let frames = match message {
        LeaderMessage::Frames { slot, length, .. } => {
            let permit = memory.reserve(length).await;
            let bytes = permit.attach_to(read_frames(recv, length as usize).await?);
            match slots.find(slot) {
                Some((partition, seed)) => FetchedFrames::split(seed, bytes)
                    .map_err(|error| StreamEnd::Damaged { partition, error })?,
                None => FetchedFrames::default(),
            }
        }
        LeaderMessage::Refused { slot, .. } | LeaderMessage::Diverging { slot, .. } => {
            slots.forget(slot);
            FetchedFrames::default()
        }
        LeaderMessage::Accepted { .. }
        | LeaderMessage::Watermarks { .. }
        | LeaderMessage::Chain { .. }
        | LeaderMessage::Tombstones { .. }
        | LeaderMessage::Markers { .. }
        | LeaderMessage::Removals { .. }
        | LeaderMessage::Deleted { .. } => FetchedFrames::default(),
    };
    Ok((message, frames))
}

async fn read_exact(recv: &mut BufReader<RecvStream>, bytes: &mut [u8]) -> Result<(), StreamEnd> {
    if let Some(buffered) = recv.buffer().get(..bytes.len()) {
        bytes.copy_from_slice(buffered);
        recv.consume(bytes.len());
        return Ok(());
    }
    recv.read_exact(bytes).await.map(drop).map_err(|error| StreamEnd::Lost(error.to_string()))
}

/// Reads `len` bytes without zeroing the buffer first.
async fn read_frames(recv: &mut BufReader<RecvStream>, len: usize) -> Result<Bytes, StreamEnd> {
    let mut bytes = BytesMut::with_capacity(len).limit(len);
    while bytes.has_remaining_mut() {
        if recv.read_buf(&mut bytes).await.map_err(|error| StreamEnd::Lost(error.to_string()))? == 0 {
            return Err(StreamEnd::Lost("the stream ended within a frame".into()));
        }
    }
    Ok(bytes.into_inner().freeze())
}
