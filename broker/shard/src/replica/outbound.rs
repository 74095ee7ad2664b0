//! The actions that a partition leaves to its shard, apart from disk tasks.

use std::ops::Range;

use quire_engine::replication::IsrProposal;
use quire_protocol::{BrokerId, LeaderEpoch, Offset};

use crate::event::refill::RefillRequest;

/// A message from a partition to its leader or to the controller.
#[derive(Debug)]
pub(crate) enum Outbound {
    /// Asks the leader to send records from `end` on, or offers to lead with a log that starts at `offer`.
    Follow {
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        broker_epoch: u64,
        last_epoch: Option<LeaderEpoch>,
        end: Offset,
        offer: Option<Offset>,
    },
    /// Asks the leader to stop sending.
    Unfollow { leader: BrokerId, slot: u32 },
    /// Reports to the leader how far the log is compacted.
    Compacted { leader: BrokerId, slot: u32, end: Offset },
    /// Asks another replica for the frames of a hole.
    FetchFrames { source: BrokerId, offsets: Range<Offset> },
    /// Asks for a part of the archive.
    Refill(RefillRequest),
    /// Asks the controller to change the ISR.
    Propose(IsrProposal),
    /// Reports to the controller that this replica may lack committed records.
    ReportSuspect { found_in: LeaderEpoch },
    /// Reports to the controller that the leader's replica may lack committed records.
    ReportSuspectLeader { leader: BrokerId, leader_epoch: LeaderEpoch },
    /// Stores the event that this replica drops records which may have been acknowledged.
    ReportDrop { leader_epoch: LeaderEpoch },
}
