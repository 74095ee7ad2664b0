//! A shard's inputs and its outgoing requests.

pub(crate) mod queue;
pub(crate) mod refill;
pub(crate) mod router;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_engine::producer::ProducerDescription;
use quire_engine::replication::{IsrProposal, Membership, Progress};
use quire_protocol::frame::{FrameError, FrameSeed};
use quire_protocol::replicate::{Follow, LeaderMessage};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicPartition};
use quire_storage::{CheckedFrame, ReadError};
use tokio::sync::{mpsc, oneshot};

use crate::assignment::Assignment;
use crate::event::refill::{RefillData, RefillRequest};
use crate::handle::SharedPartition;
use crate::handle::repair::RepairFrames;
use crate::link::{Downlink, Uplink};
use crate::request::{CopyReply, CopyRequest, ProduceRequest, Request};
use crate::task::{ScrubDone, TaskDone};

/// An input to a shard.
#[derive(Debug)]
pub enum Event {
    /// Append a batch.
    Produce(TopicPartition, ProduceRequest),
    /// Extend the log of a mirror.
    Copy(TopicPartition, CopyRequest, CopyReply),
    /// Delete committed records before an offset, if this broker leads the partition.
    Trim {
        partition: TopicPartition,
        /// The new log start.
        to: Offset,
    },
    /// Describe the idempotent producers of a replica.
    DescribeProducers {
        partition: TopicPartition,
        /// The producer, or `None` for all.
        only: Option<ProducerId>,
        /// Receives the producers. Dropped if the replica is not open, or could not load all of them.
        reply: oneshot::Sender<Vec<ProducerDescription>>,
    },
    /// The controller is about to give leaderships of this broker to others.
    Handover {
        /// The partition, if the change concerns only one.
        only: Option<TopicPartition>,
        /// The partitions that will move.
        leaving: Arc<LeavingPartitions>,
        /// Dropped when the change can lose no acknowledged record, and duplicate none.
        guard: HandoverGuard,
    },
    /// Respond, to show that the shard's thread runs.
    Ping(oneshot::Sender<()>),
    /// A reader found damaged records.
    ReadFailed {
        partition: TopicPartition,
        /// The error of the read.
        error: ReadError,
    },
    /// A request for the frames of a hole has ended.
    RepairResponse {
        partition: TopicPartition,
        /// The replica that was asked.
        source: BrokerId,
        /// The first offset that was asked for.
        from: Offset,
        /// The response; `None` if there was none.
        response: Option<RepairFrames>,
    },
    /// A download from the archive has ended; without data if it failed.
    Refilled(RefillRequest, Option<RefillData>),
    /// The whole log must count as damaged.
    Damaged {
        partition: TopicPartition,
        /// A description of the damage.
        what: String,
    },
    /// A step of the background check of a log for damage has finished.
    Scrubbed(ScrubDone),
    /// Take ownership of a partition and open its log.
    Open(Arc<SharedPartition>),
    /// The partition's settings, leadership or replicas changed.
    Configure {
        partition: TopicPartition,
        /// The new assignment.
        assignment: Arc<Assignment>,
        /// The topic's settings.
        config: Arc<TopicConfig>,
    },
    /// Another broker asks to follow a partition.
    Follow {
        /// The replication stream to the follower.
        link: Arc<Downlink>,
        /// The follower's request to replicate the partition.
        follow: Follow,
    },
    /// A follower cancels a follow request.
    Unfollow {
        /// The replication stream to the follower.
        link: Arc<Downlink>,
        /// The partition that the follower stops replicating.
        partition: TopicPartition,
        /// The number that identifies the partition on the replication stream.
        slot: u32,
    },
    /// A follower reports its progress on partitions of this shard.
    Progress {
        /// The replication stream to the follower.
        link: Arc<Downlink>,
        /// The follower's progress in each partition that it reports on.
        entries: Vec<SlotProgress>,
    },
    /// A follower reports how far it has compacted a log with transactions.
    Compacted {
        /// The replication stream to the follower.
        link: Arc<Downlink>,
        partition: TopicPartition,
        /// The number that identifies the partition on the replication stream.
        slot: u32,
        /// The end of the follower's compacted segments.
        end: Offset,
    },
    /// The stream to a leader is open.
    LinkUp { leader: BrokerId },
    /// The stream to a leader is closed.
    LinkDown { leader: BrokerId },
    /// A broker was removed from the cluster.
    BrokerRemoved(BrokerId),
    /// A message arrived from a leader.
    FromLeader {
        leader: BrokerId,
        message: LeaderMessage,
        /// The frames that came with the message.
        frames: FetchedFrames,
    },
    /// A request to change the ISR finished or timed out.
    ProposalAnswered {
        partition: TopicPartition,
        /// The leader epoch of the proposal.
        leader_epoch: LeaderEpoch,
        /// The proposal's number.
        number: u64,
        /// The proposal's outcome.
        outcome: Outcome,
    },
    /// The metadata have the event of an [`Outgoing::ReportDrop`].
    DropReported {
        partition: TopicPartition,
        /// The leader epoch of the request. The response for an earlier leader does not count.
        leader_epoch: LeaderEpoch,
    },
    /// Release a partition that was deleted or moved away.
    Remove {
        partition: TopicPartition,
        /// Notified once none of the partition's files is in use.
        done: oneshot::Sender<()>,
    },
    /// A disk I/O thread finished a task for this partition.
    Done(TopicPartition, TaskDone),
    /// Close every log and stop.
    Close {
        /// Receives the result.
        done: oneshot::Sender<Closed>,
    },
}

impl From<Request> for Event {
    fn from(request: Request) -> Event {
        match request {
            Request::Produce(partition, request) => Event::Produce(partition, request),
            Request::Copy(partition, request, reply) => Event::Copy(partition, request, reply),
            Request::Trim { partition, to } => Event::Trim { partition, to },
            Request::DescribeProducers { partition, only, reply } => {
                Event::DescribeProducers { partition, only, reply }
            }
            Request::ReadFailed { partition, error } => Event::ReadFailed { partition, error },
            Request::Damaged { partition, what } => Event::Damaged { partition, what },
        }
    }
}

/// The controller's request waits until all clones of its guard are dropped.
pub type HandoverGuard = mpsc::Sender<()>;

/// A follower's progress in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotProgress {
    /// The partition that the follower reports on.
    pub partition: TopicPartition,
    /// The number that identifies the partition on the replication stream.
    pub slot: u32,
    /// The follower's log end and durable end.
    pub ends: Progress,
}

/// Whole, fully validated frames, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FetchedFrames(pub Vec<CheckedFrame>);

impl FetchedFrames {
    /// Splits `bytes` into frames and fully validates each.
    ///
    /// # Errors
    /// If one is not a whole frame of the seed's partition.
    pub fn split(seed: FrameSeed, mut bytes: Bytes) -> Result<FetchedFrames, FrameError> {
        // A frame of one small record has about 256 bytes. Larger messages have few frames, or can afford to grow the vector.
        let mut frames = Vec::with_capacity((bytes.len() / 256).clamp(1, 16));
        while !bytes.is_empty() {
            frames.push(CheckedFrame::split_from(seed, &mut bytes)?);
        }
        Ok(FetchedFrames(frames))
    }
}

/// The outcome of a request to change the ISR.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The controller accepted the ISR change. Holds the resulting replicas and ISR.
    Accepted(Membership),
    /// The ISR change was rejected, and will never be applied.
    Refused,
    /// The ISR change may have been applied, or may still be.
    Unknown,
}

/// A shard's request that involves other brokers or the controller.
#[derive(Debug)]
pub enum Outgoing {
    /// Keep a stream open to this leader whenever the shard follows a partition there.
    Connect(Arc<Uplink>),
    /// Close the stream to this leader permanently.
    Disconnect(BrokerId),
    /// Ask another replica for the frames of a hole. [`Event::RepairResponse`] delivers the outcome.
    FetchFrames {
        partition: TopicPartition,
        /// The replica to ask.
        source: BrokerId,
        /// The offsets that are wanted.
        offsets: Range<Offset>,
    },
    /// Download a part of the archive. [`Event::Refilled`] delivers the outcome.
    Refill(RefillRequest),
    /// Ask the controller to change the ISR. [`Event::ProposalAnswered`] delivers the outcome.
    Propose {
        partition: TopicPartition,
        /// The requested change.
        proposal: IsrProposal,
    },
    /// Report to the controller that this broker's replica may lack committed records.
    ReportSuspect {
        partition: TopicPartition,
        /// The leader epoch of the replica's role when it found the fault.
        found_in: LeaderEpoch,
    },
    /// Store the event that a follower drops records which may have been acknowledged. Repeated until [`Event::DropReported`] arrives.
    ReportDrop {
        partition: TopicPartition,
        /// The leader epoch that the replica follows.
        leader_epoch: LeaderEpoch,
    },
    /// Report to the controller that the leader lacks committed records. Repeated while that is so.
    ReportSuspectLeader {
        partition: TopicPartition,
        /// The partition's leader.
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
    },
}

/// The result of closing a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Closed {
    /// Partitions that were open.
    pub partitions: usize,
    /// Partitions that were synced, checkpointed and marked clean.
    pub clean: usize,
}
