//! Notices that a follower has dropped records which this leader may once have acknowledged.
//!
//! A replica that runs while a leader epoch ends knows that the records it lacks were never committed. One that starts later cannot
//! know that, because its directory may be an older copy. This changes no decision: it only provides evidence for the status.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;

use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::replication::FollowResponse;
use quire_protocol::replicate::Follow;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition};

use crate::handle::SharedPartition;
use crate::handle::lookup::Partitions;

/// The leader epochs from the log's last one at the start, up to the first in which this process replicated.
#[derive(Default)]
pub(crate) struct UnseenEpochs(Mutex<State>);

#[derive(Default)]
struct State {
    epochs: Option<Range<LeaderEpoch>>,
    /// The last leader epoch and the end of each follower's diverging log. It may still refuse to truncate, or offer to lead.
    diverging: BTreeMap<BrokerId, (LeaderEpoch, Offset)>,
    dropped: Option<Range<Offset>>,
}

impl UnseenEpochs {
    pub(crate) fn on_opened(&self, last_epoch: LeaderEpoch) {
        lock(&self.0).epochs.get_or_insert(last_epoch..LeaderEpoch(u32::MAX));
    }

    /// Notes that the replica leads or fetches in this epoch.
    pub(crate) fn on_replicating(&self, epoch: LeaderEpoch) {
        let mut state = lock(&self.0);
        state.diverging.clear();
        if let Some(epochs) = &mut state.epochs {
            epochs.end = epochs.end.min(epoch);
        }
    }

    pub(crate) fn take_dropped(&self) -> Option<Range<Offset>> {
        lock(&self.0).dropped.take()
    }
}

impl SharedPartition {
    pub(crate) fn on_follow_response(&self, follower: BrokerId, request: &Follow, response: &FollowResponse) {
        if matches!(response, FollowResponse::Refused(_)) {
            return;
        }
        let mut state = lock(&self.unseen_epochs.0);
        let unseen = state.epochs.clone().unwrap_or_default();
        if let Some(epoch) = request.last_epoch.filter(|epoch| unseen.contains(epoch)) {
            state.diverging.entry(follower).or_insert((epoch, request.end));
        }

        // A follower that is accepted elsewhere than at its log end has dropped nothing yet. It asks again after its reset.
        let from = request.end;
        if *response != (FollowResponse::Accepted { from }) {
            return;
        }
        let Some((epoch, end)) = state.diverging.remove(&follower) else { return };
        // Elections and promotions report what they give up, and a mirror copies its records again.
        let assignment = self.assignment();
        let given_up_before = assignment
            .unclean_epoch
            .max(assignment.truncation.as_ref().map(|truncation| truncation.leader_epoch));
        if from < end && Some(epoch) >= given_up_before && assignment.mirror == MirrorState::Writable {
            state.dropped = Some(from..end);
        }
    }
}

impl Partitions {
    /// Returns the offsets that followers have dropped since the last call, of leader epochs that ended before this process replicated.
    pub fn take_dropped_by_followers(&self) -> Vec<(TopicPartition, Range<Offset>)> {
        let all = self.local_replicas();
        all.values().filter_map(|shared| Some((shared.id, shared.unseen_epochs.take_dropped()?))).collect()
    }
}

impl fmt::Debug for UnseenEpochs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", lock(&self.0).epochs)
    }
}
