//! The trait of a coordinator's state machine, and the coordinator's inputs and actions.

use std::fmt::{Debug, Display};

use bytes::Bytes;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};

use super::output::Output;
use crate::{Random, Time};

/// State that is stored as keyed records in one partition of a compacted topic.
///
/// The machine applies its own records as it decides them. If they are not committed, it is reset and the log is replayed.
pub trait StateMachine: Debug + Sized {
    /// A client's request.
    type Request;
    /// The response to a successful request.
    type Response: Debug;
    /// The response to a failed request.
    type Error: Debug + Clone + From<Rejection> + From<Self::DecodeError>;
    /// Why the log cannot be decoded.
    type DecodeError: Debug + Display + Clone;
    /// The topic metadata that decisions depend on.
    type Topics;
    /// An event that is reported to the operator.
    type Notice: Debug;

    /// The key of the no-op record that confirms leadership. It is not replayed.
    const NO_OP_KEY: &'static [u8];

    /// Returns the maximum number of appends in flight.
    fn appends_max(&self) -> usize;

    /// Applies a committed record during a load. Records may be replayed twice.
    ///
    /// # Errors
    /// If the record cannot be decoded.
    fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Self::DecodeError>;

    /// Returns the error for an intact batch whose records cannot be parsed.
    fn unreadable_batch(at: Offset) -> Self::DecodeError;

    /// Discards all timers and all state that the log contains.
    fn reset(&mut self);

    /// Restarts the timers, after a load or when the ISR is large enough again. The topics are set before.
    fn resume(&mut self, now: Now, output: &mut Output<Self>);

    /// Stores the cluster's topics. `output` is `None` while no records can be committed.
    fn set_topics(&mut self, now: Now, topics: Self::Topics, output: Option<&mut Output<Self>>);

    /// Decides a request. The machine responds through `output`, or parks the request and responds in a later call.
    fn decide(
        &mut self,
        now: Now,
        id: RequestId,
        request: Self::Request,
        random: &mut dyn Random,
        output: &mut Output<Self>,
    );

    /// Returns when the next timer fires.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Fires the timers that are due. Called after every input while records can be committed.
    fn tick(&mut self, _now: Now, _output: &mut Output<Self>) {}

    /// Removes and returns the parked requests, which the coordinator then rejects.
    fn take_parked(&mut self) -> Vec<RequestId> {
        Vec::new()
    }

    /// Returns notices about the state that an input has left. Called last for every input.
    fn take_notices(&mut self) -> Vec<Self::Notice> {
        Vec::new()
    }
}

/// The response to a request, or its error.
pub type Reply<M> = Result<<M as StateMachine>::Response, <M as StateMachine>::Error>;

/// Why a coordinator fails a request, whichever machine it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// This broker does not lead the partition.
    NotCoordinator,
    /// The log is still being loaded.
    Loading,
    /// Too many requests wait for a commit.
    Busy,
    /// The partition rejected the append. Nothing has changed.
    NotAppended {
        /// The partition's error.
        code: ErrorCode,
    },
    /// The request's records may or may not be committed.
    Unknown,
    /// A request that changes nothing has timed out, because the broker could not confirm that it still leads.
    Unconfirmed,
}

/// A record as it is stored: its key, and its value unless it is a tombstone.
pub type KeyValue = (Bytes, Option<Bytes>);

/// Identifies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Numbers the appends and confirmations of one coordinator, from 1 on. No number is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct AppendSerial(pub u64);

/// The current time on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time, for timers.
    pub time: Time,
    /// The wall-clock time, for stored timestamps.
    pub wall: Timestamp,
    /// Whether the wall clock is reliable enough to delete entries by age.
    pub is_trusted: bool,
}

/// An input of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input<Request, Topics> {
    /// This broker leads the partition. Repeated or stale events have no effect.
    BecameLeader(LeaderEpoch),
    /// The next records of the log, after [`Action::Load`].
    Loaded {
        /// Identifies the load attempt that read these records from the log.
        load: LoadId,
        /// The records, in log order.
        records: Vec<KeyValue>,
    },
    /// A load found a batch whose records cannot be parsed.
    Unreadable {
        /// Identifies the load attempt that found the batch in the log.
        load: LoadId,
        /// The offset of the batch.
        at: Offset,
    },
    /// A load has reached the end of the log.
    LoadEnd(LoadId),
    /// This broker no longer leads the partition.
    BecameFollower,
    /// A client's request.
    Request {
        /// Identifies the request in the response.
        id: RequestId,
        request: Request,
    },
    /// An append is committed, or the leadership is confirmed.
    Committed(AppendSerial),
    /// The outcome of an append is unknown, or the leadership could not be confirmed.
    Failed(AppendSerial),
    /// The partition rejected an append: none of its records is in the log, or ever will be.
    Rejected {
        /// Identifies the append that failed.
        serial: AppendSerial,
        /// The partition's error.
        code: ErrorCode,
    },
    /// The ISR has changed. It is assumed to be large enough until the first such event. Cheap to repeat.
    Replicas {
        /// Whether enough replicas are in sync for a commit.
        are_enough: bool,
    },
    /// The topics of the cluster. Sending the same topics again is cheap.
    Topics(Topics),
    /// The coordinator's deadline has passed.
    TimePassed,
}

/// An action that a coordinator requests from its driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action<Response, Notice> {
    /// Read the partition from its start.
    Load(LoadId),
    /// Append these records to the partition, in one batch.
    Append {
        /// The leader epoch in which the coordinator decided on these records.
        leader_epoch: LeaderEpoch,
        /// Identifies the append.
        serial: AppendSerial,
        /// The records to append; never empty.
        records: Vec<KeyValue>,
    },
    /// Confirm that this broker still leads. The result is [`Input::Committed`] or [`Input::Failed`].
    Confirm {
        /// The leader epoch to confirm.
        leader_epoch: LeaderEpoch,
        /// Identifies the confirmation, like an append.
        serial: AppendSerial,
    },
    /// Send the response to a request.
    Respond {
        /// Identifies the request that this response answers.
        id: RequestId,
        /// The response or error.
        result: Response,
    },
    /// Report an event to the operator.
    Notice(Notice),
}

/// Identifies one attempt to load the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadId {
    /// The leader epoch in which the load started.
    pub leader_epoch: LeaderEpoch,
    /// The last append before the load. No append up to this one enters the log after reading has started.
    pub after: AppendSerial,
}
