//! The actions that a broker requests from the world.

use quire_engine::controller::{Request, Response};
use quire_engine::coordination::RequestId;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use quire_shard::feed::ColdRead;
use quire_shard::{RefillRequest, ScrubStep, Task};

use super::super::coordinator::GroupResult;
use super::super::network::{StreamEnd, StreamId};
use super::{Message, TransactionEffect};

/// An action that a broker requests from the world.
#[derive(Debug)]
pub enum Effect {
    /// Open a stream to a leader.
    Connect(BrokerId),
    /// Close a stream.
    Disconnect(StreamId, StreamEnd),
    /// Send to the other end of a stream.
    Send(StreamId, StreamEnd, Message),
    /// Run a disk task.
    Run(TopicPartition, Task),
    /// Read frames for a follower from the disk.
    Read(StreamId, ColdRead),
    /// Check a part of a log for damage.
    Scrub(ScrubStep),
    /// Ask another replica for the frames of a hole.
    FetchFrames(BrokerId, TopicPartition, std::ops::Range<Offset>),
    /// Download a part of the archive.
    Refill(RefillRequest),
    /// Send a request to the controller.
    Call(CallPurpose, Request),
    /// The leader responded that this replica's log diverges.
    Diverges(TopicPartition),
    /// The shard reports that its own replica may lack committed records.
    ReportsItself(TopicPartition),
    /// Schedule a shard round for the pending events.
    Round,
    /// Schedule a run of the coordinators.
    Coordinate,
    /// Send a coordinator's response.
    GroupResponse(RequestId, GroupResult),
    /// A coordinator finished loading and is active.
    Coordinates(TopicPartition, LeaderEpoch),
    /// A coordinator's loaded state differs from its log.
    GroupsDiffer(TopicPartition),
    /// A coordinator removed a member.
    MemberRemoved,
    /// Continue a request of a transaction.
    Transaction(TransactionEffect),
    /// The broker shut down cleanly.
    Stopped,
}

/// The purpose of a request to the controller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallPurpose {
    Register,
    /// An ISR change: partition, leader epoch and proposal number.
    Propose(TopicPartition, LeaderEpoch, u64),
    /// Reports that the broker's own replica may lack committed records.
    ReportSuspect(TopicPartition),
    /// Reports that the leader lacks committed records.
    ReportSuspectLeader(TopicPartition),
    /// Reports that a topic's logs are on disk, with its partition count.
    Hold(TopicId, usize),
    /// Confirms that a deleted topic's logs are removed.
    Confirm(TopicId),
    /// Requests a block of producer ids.
    ProducerIds,
    /// Reports an event of a mirrored partition.
    Mirror(TopicPartition),
    /// Proposes the next head of an archive.
    ArchiveHead(TopicPartition, LeaderEpoch),
}

/// The outcome of a request to the controller.
#[derive(Debug, Clone, PartialEq)]
pub enum CallResult {
    /// The change was applied.
    Applied(Response),
    /// The change will never be applied.
    Refused,
    /// The registration must replace the one with this broker epoch.
    OtherRegistration(u64),
    /// The change may have been applied, or may still be.
    Unknown,
}
