//! A machine that keeps its state in a partition: its inputs and actions.

use bytes::Bytes;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};

use crate::{Random, Time};

/// A machine that decides while its node leads a partition, and stores its decisions there.
pub trait Coordinating {
    /// What it can be asked.
    type Request;
    /// What it answers.
    type Answer;
    /// What it needs to know of the cluster's topics.
    type Topics;
    /// What it reports to people.
    type Notice;

    /// The key of records that it skips when it loads.
    const MARK_KEY: &'static [u8];

    /// Handles an event, and appends the resulting actions to `actions`.
    fn handle(
        &mut self,
        now: Now,
        input: Input<Self::Request, Self::Topics>,
        random: &mut dyn Random,
        actions: &mut Vec<Action<Self::Answer, Self::Notice>>,
    );
}

/// A record as it is stored: its key, and its value unless it is a tombstone.
pub type KeyValue = (Bytes, Option<Bytes>);

/// Identifies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Numbers the appends and confirmations of one coordinator, from 1 on. No number is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Serial(pub u64);

/// The present, on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// For sessions.
    pub time: Time,
    /// For what is stored.
    pub wall: Timestamp,
    /// Whether entries that are old by the wall clock may be deleted.
    pub is_trusted: bool,
    /// Whether some broker of the cluster cannot read the newest kinds of records: then none are written.
    pub has_older_brokers: bool,
}

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input<Request, Topics> {
    /// This node leads the partition. Repeated or late events have no effect.
    Leads(LeaderEpoch),
    /// The next records of the log, in answer to [`Action::Load`].
    Loaded {
        /// The load that it belongs to.
        load: Load,
        /// In the order of the log.
        records: Vec<KeyValue>,
    },
    /// The log contains something else than records. An answer to [`Action::Load`].
    Unreadable {
        /// The load that found it.
        load: Load,
        /// The offset of the batch.
        at: Offset,
    },
    /// The log has no more records.
    LoadEnd(Load),
    /// This node does not lead the partition any more.
    Follows,
    /// A request.
    Asked {
        /// Identifies it in the answer.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// An append is committed, or the leadership is confirmed.
    Committed(Serial),
    /// The outcome of an append is unknown, or the leadership could not be confirmed.
    Failed(Serial),
    /// An append was refused: none of its records is in the log, or ever will be.
    Refused {
        /// Which one.
        serial: Serial,
        /// Why.
        code: ErrorCode,
    },
    /// Whether enough replicas are in sync for a commit. Assumed until the first such event. Cheap to repeat.
    Replicas {
        /// Whether they are enough.
        are_enough: bool,
    },
    /// The topics of the cluster. Cheap to repeat.
    Topics(Topics),
    /// The deadline has come.
    TimePassed,
}

/// What the driver has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action<Answer, Notice> {
    /// Read the partition from its start.
    Load(Load),
    /// Append these records to the partition, in one batch.
    Append {
        /// The leader epoch in which they were decided.
        leader_epoch: LeaderEpoch,
        /// Identifies the append.
        serial: Serial,
        /// Never empty.
        records: Vec<KeyValue>,
    },
    /// Confirm that this node still leads. The answer is
    /// [`Input::Committed`] or [`Input::Failed`].
    Confirm {
        /// The leadership.
        leader_epoch: LeaderEpoch,
        /// Identifies it like an append.
        serial: Serial,
    },
    /// Answer a request.
    Answer {
        /// Which one.
        id: RequestId,
        /// With what.
        result: Answer,
    },
    /// Report something to people.
    Notice(Notice),
}

/// Identifies one reading of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load {
    /// The leader epoch that it is for.
    pub leader_epoch: LeaderEpoch,
    /// The last append before it. No append up to this one enters the log after the reading started.
    pub after: Serial,
}
