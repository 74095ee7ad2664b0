//! Handles a leader's request to change the ISR, like Kafka's AlterPartition.

use quire_protocol::BrokerId;

use super::leadership::{ReconcileContext, partitions_record, reconcile_partition};
use crate::controller::brokers::registered_broker;
use crate::controller::image::records::Record;
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::{ChangeInSync, Refusal, topics};
use crate::mutant::{self, Mutant};

/// A retry of a successful request is rejected for its stale partition epoch; the image shows the outcome.
pub(crate) fn change_isr(image: &Image, request: ChangeInSync) -> Result<Vec<Record>, Refusal> {
    let (topic, before) = topics::find_partition(image, request.partition)?;
    check_proposer(before, &request)?;
    check_members(image, before, &request)?;
    let draft = match accepted_successor(topic, &request) {
        // The leader may lack acknowledged records, so it confirms nothing: it leaves the ISR, and the witnesses stay.
        Some(successor) => {
            Partition { leader: Some(successor), in_sync: vec![successor], ..Partition::clone(before) }
        }
        None => Partition {
            in_sync: request.in_sync.iter().map(|(id, _)| *id).collect(),
            // Recovery ends once a follower has caught up with the uncleanly elected leader.
            is_recovering: before.is_recovering && request.in_sync.len() < 2,
            ..Partition::clone(before)
        },
    };
    let changed = reconcile_partition(ReconcileContext::new(image, topic), before, draft);
    // A leader that does not know the outcome of an earlier request proposes the current ISR. Bumping the
    // partition epoch guarantees that the earlier request can no longer be applied.
    let counted = || Partition { partition_epoch: before.partition_epoch + 1, ..Partition::clone(before) };
    let changed = changed.or_else(|| Some(counted()));
    Ok(partitions_record(topic.id, changed.into_iter().collect()).into_iter().collect())
}

/// Returns the follower that takes over. Without a handover it only joins the ISR, and then truncates its log.
///
/// A mirror hands over only once the leader has a record from after the promotion. Before that, the successor's further records may be
/// copies that the promotion gave up.
fn accepted_successor(topic: &Topic, request: &ChangeInSync) -> Option<BrokerId> {
    let handover = request.handover?;
    let is_member = request.in_sync.iter().any(|(id, _)| *id == handover.successor);
    let may_have_copies = topic.mirror.as_ref().is_some_and(|mirror| {
        let promoted_at = mirror.partition(request.partition.partition).promotion_offset;
        promoted_at.is_none_or(|offset| handover.log_end <= offset)
    });
    (is_member && !may_have_copies).then_some(handover.successor)
}

/// Checks that the request comes from the current leader, with the current leader epoch and partition epoch.
fn check_proposer(before: &Partition, request: &ChangeInSync) -> Result<(), Refusal> {
    if before.leader != Some(request.leader) {
        let (partition, leader) = (request.partition, before.leader);
        return Err(Refusal::NotLeader { partition, given: request.leader, leader });
    }
    if before.leader_epoch != request.leader_epoch {
        let (have, given) = (before.leader_epoch, request.leader_epoch);
        return Err(Refusal::LeaderEpoch { partition: request.partition, have, given });
    }
    if before.partition_epoch != request.partition_epoch && !mutant::is_on(Mutant::PartitionEpochCompared) {
        let (have, given) = (before.partition_epoch, request.partition_epoch);
        return Err(Refusal::PartitionEpoch { partition: request.partition, have, given });
    }
    Ok(())
}

/// Checks that each proposed member is an unfenced replica, still in the broker epoch of its fetch.
fn check_members(image: &Image, before: &Partition, request: &ChangeInSync) -> Result<(), Refusal> {
    let refuse =
        |broker: BrokerId, why| Err(Refusal::Ineligible { partition: request.partition, broker, why });
    if !request.in_sync.iter().any(|(id, _)| *id == request.leader) {
        return refuse(request.leader, "it leads, and so has to be among them");
    }
    let has_witness =
        before.awaited_witnesses().any(|witness| request.in_sync.iter().any(|(id, _)| *id == witness));
    for (at, (id, epoch)) in request.in_sync.iter().enumerate() {
        if request.in_sync[..at].iter().any(|(earlier, _)| earlier == id) {
            return refuse(*id, "it is named twice");
        }
        if !before.replicas.contains(id) {
            return refuse(*id, "it holds no replica");
        }
        if before.awaits_witness(*id) && !has_witness {
            return refuse(*id, "a replica with a log of its own must confirm the leader first");
        }
        if mutant::is_on(Mutant::BrokerEpochInProposal) {
            continue;
        }
        if !registered_broker(image, *id, *epoch)?.is_active() {
            return refuse(*id, "it is fenced");
        }
    }
    Ok(())
}
