//! Partition reassignment: the replica set grows first, and shrinks once all target replicas are in sync.
//!
//! A new target replaces that of a running reassignment. A cancellation restores the replicas from before the first target.

use quire_protocol::{BrokerId, limits};

use super::leadership::{ReconcileContext, partitions_record, reconcile_partition};
use crate::controller::image::records::Record;
use crate::controller::image::{BrokerState, Image, Partition, Topic};
use crate::controller::refusal::Result;
use crate::controller::{Reassign, Refusal, topics};

/// Decides a request to reassign. One that lowers a partition's replica count, or cancels its growth, is a user's choice of a count.
/// The topic then stops growing with the cluster.
pub(crate) fn decide_request(image: &Image, request: Reassign) -> Result<Vec<Record>> {
    let id = request.partition;
    let (topic, before) = topics::find_partition(image, id)?;
    let mut records = reassign(image, request)?;
    if topic.notes.uncapped_replicas().is_none() {
        return Ok(records);
    }

    let image = image.with_records(&records);
    let (topic, after) = topics::find_partition(&image, id)?;
    if after.target_replicas().count() < before.target_replicas().count() {
        let mut notes = topic.notes.clone();
        notes.set_uncapped_replicas(None);
        records.push(Record::TopicConfigChanged { id: topic.id, config: topic.overrides.clone(), notes });
    }
    Ok(records)
}

pub(crate) fn reassign(image: &Image, request: Reassign) -> Result<Vec<Record>> {
    let (topic, before) = topics::find_partition(image, request.partition)?;
    let draft = match &request.replicas {
        Some(target) => {
            check_target(image, topic, before, target)?;
            with_target_replicas(before, target)
        }
        None if !before.is_reassigning() => return Ok(Vec::new()),
        None => revert_reassignment(before),
    };
    let changed = reconcile_partition(ReconcileContext::new(image, topic), before, draft);
    if let Some(after) = &changed
        && after.leader.is_none()
        && (before.leader.is_some() || may_lose_records(before, after))
    {
        return Err(Refusal::NobodyToLead { partition: image.partition_name(request.partition) });
    }
    let mut records = Vec::from_iter(partitions_record(topic.id, changed.into_iter().collect()));

    let after = image.with_records(&records);
    if let Some(resized) = after.topic(topic.id).filter(|resized| resized.replicas != topic.replicas) {
        records.extend(topics::settings::follow_replica_count(
            &after,
            resized,
            resized.replicas > topic.replicas,
        ));
    }
    Ok(records)
}

/// Whether a partition without a leader loses a replica and keeps no eligible one. The removed log may be the most complete.
fn may_lose_records(before: &Partition, after: &Partition) -> bool {
    after.eligible.is_empty() && before.replicas.iter().any(|id| !after.replicas.contains(id))
}

pub(crate) fn complete_if_in_sync(context: ReconcileContext<'_>, partition: &mut Partition) {
    if !partition.is_reassigning() || !is_caught_up(context, partition) {
        return;
    }
    let removed = std::mem::take(&mut partition.removing);
    partition.adding.clear();
    partition.original.clear();
    partition.replicas.retain(|id| !removed.contains(id));
    partition.in_sync.retain(|id| !removed.contains(id));
}

/// Whether the target replicas can take over.
///
/// A replica that stays on a full disk cannot catch up until other moves have freed space there, so the moves would wait for
/// each other. A reassignment ends without it if the partition can commit, and no in-sync copy goes without a replacement.
fn is_caught_up(context: ReconcileContext<'_>, partition: &Partition) -> bool {
    let (in_sync, behind): (Vec<_>, Vec<_>) =
        partition.target_replicas().partition(|id| partition.in_sync.contains(id));
    if behind.is_empty() {
        return true;
    }

    let cannot_write = |id: BrokerId| {
        context
            .image
            .broker(id)
            .is_some_and(|broker| broker.state == BrokerState::Relieved && !broker.is_slow)
    };
    let in_sync_removed = partition.in_sync.len() - in_sync.len();
    behind.iter().all(|id| cannot_write(*id) && !partition.adding.contains(id))
        && in_sync.len() >= context.min_in_sync()
        && in_sync_removed <= partition.adding.len()
}

/// Returns the partition with both current and target replicas. Replicas that only an earlier target named stay until the
/// reassignment ends, because they may be in sync.
fn with_target_replicas(before: &Partition, target: &[BrokerId]) -> Partition {
    let original = original_replicas(before);
    let adding: Vec<_> = target.iter().copied().filter(|id| !original.contains(id)).collect();
    let removing: Vec<_> = before.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
    // Once a replica is no longer listed as added, only `suspects` shows that it has not caught up.
    let is_partial = |id: &&BrokerId| !before.relies_on_replica(**id) && !before.suspects.contains(id);
    let abandoned = before.adding.iter().filter(|id| !target.contains(id)).filter(is_partial);
    Partition {
        suspects: before.suspects.iter().chain(abandoned).copied().collect(),
        replicas: target.iter().chain(&removing).copied().collect(),
        // A new order of the same replicas takes effect at once.
        original: if adding.is_empty() && removing.is_empty() { Vec::new() } else { original },
        adding,
        removing,
        ..before.clone()
    }
}

fn revert_reassignment(before: &Partition) -> Partition {
    let replicas = original_replicas(before);
    Partition {
        in_sync: before.in_sync.iter().copied().filter(|id| replicas.contains(id)).collect(),
        replicas,
        adding: Vec::new(),
        removing: Vec::new(),
        original: Vec::new(),
        ..before.clone()
    }
}

/// Returns the replicas from before the running reassignment. If none are recorded, these are the ones that are not being added.
fn original_replicas(partition: &Partition) -> Vec<BrokerId> {
    match partition.original.is_empty() {
        true => partition.replicas.iter().copied().filter(|id| !partition.adding.contains(id)).collect(),
        false => partition.original.clone(),
    }
}

fn check_target(image: &Image, topic: &Topic, before: &Partition, target: &[BrokerId]) -> Result<()> {
    let (replicas, brokers) = (target.len() as u32, image.brokers().len());
    if target.is_empty() || target.len() > limits::REPLICAS_MAX {
        return Err(Refusal::ReplicaCount { given: replicas, brokers });
    }
    if topic.config.min_insync_replicas > replicas {
        return Err(Refusal::MinInsyncReplicas { given: topic.config.min_insync_replicas, replicas });
    }
    for (at, id) in target.iter().enumerate() {
        if image.broker(*id).is_none() {
            return Err(Refusal::UnknownBroker { broker: *id });
        }
        if target[..at].contains(id) {
            return Err(Refusal::ReplicaTwice { broker: *id });
        }
        let held = image.broker_totals(*id).replicas + u32::from(!before.replicas.contains(id));
        if held > limits::BROKER_PARTITIONS_MAX {
            return Err(Refusal::BrokerPartitions { given: held, max: limits::BROKER_PARTITIONS_MAX });
        }
    }
    Ok(())
}
