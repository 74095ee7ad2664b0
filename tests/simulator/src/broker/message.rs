//! The messages on simulated streams.

use bytes::Bytes;
use quire_protocol::ErrorCode;
use quire_protocol::condition::{ConditionalAttempt, Conflict};
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::stream::{Ack, Opened, ProduceHeader};

/// A message on a stream.
#[derive(Debug, Clone, PartialEq)]
pub enum Message {
    /// Follower to leader.
    ToLeader(FollowerMessage),
    /// Leader to follower, with the frames of the message.
    ToFollower(LeaderMessage, Bytes),
    /// Client to leader: opens a produce stream.
    OpenProduce(ProduceHeader),
    /// Client to leader: a batch of records.
    Batch(Bytes),
    /// Client to leader: the only batch of its stream.
    ConditionalBatch(Bytes, ConditionalAttempt),
    /// Client to leader: no more batches.
    Finish,
    /// Leader to client: the produce stream is accepted.
    Opened(Opened),
    /// Leader to client: a batch is acknowledged.
    Acked(Ack),
    /// Leader to client: the condition does not hold.
    Conflict(Conflict),
    /// Leader to client: the stream failed.
    Failed(ErrorCode),
}
