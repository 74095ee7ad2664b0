//! Leader election and ISR maintenance after a change to a partition or its brokers.
//!
//! [`reconcile_partition`] takes a partition and a draft of the change, and restores these invariants:
//!
//! - No fenced or suspect replica is in the ISR.
//! - A reassignment completes as soon as it can.
//! - The eligible leader replicas (KIP-966) are those that left the ISR while it was too small to commit.
//! - A replica with every committed record leads, if one is available.
//! - The epochs reflect the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::reassignment;
use super::successors::LeaderChooser;
use crate::controller::image::doubtful_epochs::DoubtfulEpochs;
use crate::controller::image::features::Feature;
use crate::controller::image::records::Record;
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::{Refusal, topics};
use crate::mutant::{self, Mutant};

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReconcileContext<'a> {
    /// The image after the change that triggers the reconciliation.
    pub image: &'a Image,
    /// The partition's topic after that change.
    pub topic: &'a Topic,
    /// A broker whose replica of this partition may lack committed records.
    pub suspect: Option<BrokerId>,
    /// A broker that has just restarted.
    pub restarted: Option<BrokerId>,
    /// The restarted broker, if it has started after a power loss or from a copy.
    pub copied: Option<BrokerId>,
}

impl<'a> ReconcileContext<'a> {
    pub fn new(image: &'a Image, topic: &'a Topic) -> ReconcileContext<'a> {
        ReconcileContext { image, topic, suspect: None, restarted: None, copied: None }
    }

    pub fn min_in_sync(&self) -> usize {
        self.topic.config.min_insync_replicas as usize
    }

    /// A sole replica is never suspect: its missing records are lost in any case, and its broker counts them.
    fn is_suspect(&self, partition: &Partition, broker: BrokerId) -> bool {
        self.suspect == Some(broker) && partition.replicas.len() > 1 && !mutant::is_on(Mutant::SuspectRule)
    }
}

/// Completes `draft` so that the invariants hold; `None` if the result equals `before`. The draft must still
/// have the epochs and eligible leader replicas of `before`.
pub(crate) fn reconcile_partition(
    context: ReconcileContext<'_>,
    before: &Partition,
    mut draft: Partition,
) -> Option<Partition> {
    let stays = |id: BrokerId| {
        draft.in_sync.contains(&id) && context.image.is_active(id) && !context.is_suspect(&draft, id)
    };
    draft.in_sync = draft.replicas.iter().copied().filter(|id| stays(*id)).collect();
    if let Some(suspect) = context.suspect.filter(|id| context.is_suspect(&draft, *id)) {
        draft.suspects.retain(|id| *id != suspect);
        draft.suspects.push(suspect);
    }
    reassignment::complete_if_in_sync(context, &mut draft);
    draft.eligible = eligible_replicas(context, before, &draft);
    if context.restarted.is_some_and(|id| draft.eligible.contains(&id)) {
        draft.witnesses =
            draft.replicas.iter().copied().filter(|id| !is_adding_replica(&draft, *id)).collect();
    }
    let is_unclean = ensure_leader(context, before, &mut draft);
    // The election may have put the last missing target replica into the ISR.
    reassignment::complete_if_in_sync(context, &mut draft);
    let is_enough = draft.in_sync.len() >= context.min_in_sync();
    let Partition { replicas, eligible, suspects, in_sync, .. } = &mut draft;
    eligible.retain(|id| !is_enough && replicas.contains(id));
    suspects.retain(|id| replicas.contains(id) && !in_sync.contains(id));
    prune_witnesses(context, &mut draft);
    draft.doubtful = match context.image.supports(Feature::DoubtfulEpochs) {
        true => DoubtfulEpochs::after(before, &draft, context.copied),
        false => DoubtfulEpochs::default(),
    };
    if draft == *before {
        return None;
    }
    draft.partition_epoch = before.partition_epoch + 1;
    // A removed replica may delete its log and be added again before the leader notices, and its old progress
    // must not count. So each removal bumps the leader epoch, as in Kafka.
    let has_lost_replicas = before.replicas.iter().any(|id| !draft.replicas.contains(id));
    if draft.leader != before.leader || has_lost_replicas {
        draft.leader_epoch.0 = before.leader_epoch.0 + 1;
    }
    if is_unclean {
        draft.unclean_epoch = Some(draft.leader_epoch);
    }
    Some(draft)
}

/// Returns the replicas that left the ISR while it was too small to commit, and so have every committed
/// record. Replicas that left while the ISR was still large enough do not qualify.
fn eligible_replicas(context: ReconcileContext<'_>, before: &Partition, after: &Partition) -> Vec<BrokerId> {
    if after.in_sync.len() >= context.min_in_sync() {
        return Vec::new();
    }
    let held = |id: BrokerId| before.in_sync.contains(&id) || before.eligible.contains(&id);
    let left = |id: BrokerId| held(id) && !after.in_sync.contains(&id) && !context.is_suspect(after, id);
    after.replicas.iter().copied().filter(|id| left(*id)).collect()
}

/// Keeps the leader if it is in sync, and otherwise elects one. Returns whether the election was unclean.
fn ensure_leader(context: ReconcileContext<'_>, before: &Partition, partition: &mut Partition) -> bool {
    if partition.leader.is_some_and(|leader| partition.in_sync.contains(&leader)) {
        return false;
    }
    // An unclean election is immediate only when the last replica with all records fails as the leader. Otherwise the whole cluster may
    // be starting, so the election waits for the other replicas (`election::partitions_to_elect`).
    let has_leader_failed = before.leader.is_some()
        && context.restarted.is_none()
        && partition.eligible.iter().all(|id| Some(*id) == before.leader);

    partition.leader = None;
    if let Some(leader) = best_live_candidate(context.image, &partition.in_sync) {
        partition.leader = Some(leader);
    } else if let Some(leader) = best_live_candidate(context.image, &partition.eligible) {
        partition.leader = Some(leader);
        partition.in_sync = vec![leader];
        partition.eligible.retain(|id| *id != leader);
    } else if context.topic.config.is_unclean_election_enabled
        && has_leader_failed
        && !election_needs_logs(context.image, partition)
    {
        return elect_any_replica(context.image, partition);
    }
    false
}

/// Whether every live replica is suspect or new, so that only their logs show which one loses least.
fn election_needs_logs(image: &Image, partition: &Partition) -> bool {
    let is_intact = |id: &BrokerId| {
        image.is_active(*id) && !partition.suspects.contains(id) && !is_adding_replica(partition, *id)
    };
    !partition.replicas.iter().any(is_intact)
}

/// Whether a reassignment adds this replica, which may have no record yet.
fn is_adding_replica(partition: &Partition, broker: BrokerId) -> bool {
    partition.adding.contains(&broker) && !partition.relies_on_replica(broker)
}

/// Drops witnesses that are suspect or no longer needed. None is needed if the leader commits alone, or
/// unclean elections are enabled.
fn prune_witnesses(context: ReconcileContext<'_>, partition: &mut Partition) {
    let is_needed = partition.in_sync.len() < context.min_in_sync()
        && context.min_in_sync() > 1
        && !context.topic.config.is_unclean_election_enabled
        && !mutant::is_on(Mutant::WitnessFirst);
    let Partition { witnesses, replicas, suspects, .. } = partition;
    witnesses.retain(|id| is_needed && replicas.contains(id) && !suspects.contains(id));
}

/// Elects a live replica even if it lacks committed records, and returns whether there is one.
///
/// Suspect replicas come last, the one with the oldest report first. A damaged replica reports itself again
/// when elected, so the next one gets its turn.
fn elect_any_replica(image: &Image, partition: &mut Partition) -> bool {
    let suspects = &partition.suspects;
    let mut trusted: Vec<_> =
        partition.replicas.iter().copied().filter(|id| !suspects.contains(id)).collect();
    trusted.sort_by_key(|id| is_adding_replica(partition, *id));
    let Some(leader) = best_live_candidate(image, &trusted).or_else(|| best_live_candidate(image, suspects))
    else {
        return false;
    };
    accept_data_loss(partition, leader);
    true
}

/// Makes this replica's log authoritative, and gives up the records that it lacks.
fn accept_data_loss(partition: &mut Partition, leader: BrokerId) {
    partition.leader = Some(leader);
    partition.in_sync = vec![leader];
    partition.eligible.clear();
    partition.witnesses.clear();
    partition.is_recovering = true;
}

/// Returns the first live candidate. Draining and relieved brokers come last.
fn best_live_candidate(image: &Image, candidates: &[BrokerId]) -> Option<BrokerId> {
    let first = |is_fit: &dyn Fn(BrokerId) -> bool| candidates.iter().copied().find(|id| is_fit(*id));
    first(&|id| image.is_fully_active(id)).or_else(|| first(&|id| image.is_active(id)))
}

/// Applies `change` to every partition, and returns one record per affected topic. Spreads new leaders over
/// the brokers. `change` must reject unaffected partitions cheaply.
pub(crate) fn change_all_partitions(
    image: &Image,
    change: impl Fn(&Topic, &Partition) -> Option<Partition>,
) -> Vec<Record> {
    let mut successors = LeaderChooser::new(image);
    let of_topic = |topic: &Arc<Topic>| {
        let mut changed: Vec<_> =
            topic.partitions.iter().filter_map(|partition| change(topic, partition)).collect();
        successors.choose_leaders(topic, &mut changed);
        partitions_record(topic.id, changed)
    };
    image.replicated_topics().filter_map(of_topic).collect()
}

pub(crate) fn partitions_record(id: TopicId, partitions: Vec<Partition>) -> Option<Record> {
    (!partitions.is_empty()).then_some(Record::PartitionsChanged { id, partitions })
}

/// Elects preferred leaders where possible. Also returns how many leaders changed.
pub(crate) fn elect_preferred(image: &Image, partitions: &[TopicPartition]) -> (u32, Vec<Record>) {
    let mut requested = BTreeMap::<&str, (&Topic, BTreeSet<PartitionIndex>)>::new();
    for (topic, index) in partitions.iter().filter_map(|id| Some((image.topic(id.topic)?, id.partition))) {
        requested.entry(&topic.name).or_insert((topic, BTreeSet::new())).1.insert(index);
    }
    if partitions.is_empty() {
        for topic in image.topics_with_displaced_leaders() {
            requested.insert(&topic.name, (topic, topic.partitions.iter().map(|it| it.index).collect_set()));
        }
    }
    let (mut elected, mut records) = (0, Vec::new());
    for (topic, indexes) in requested.into_values() {
        let elect = |index| {
            let partition = topic.partition(index)?;
            let draft = Partition {
                leader: Some(preferred_leader(image, partition)?),
                ..Partition::clone(partition)
            };
            reconcile_partition(ReconcileContext::new(image, topic), partition, draft)
        };
        let changed: Vec<_> = indexes.into_iter().filter_map(elect).collect();
        elected += changed.len() as u32;
        records.extend(partitions_record(topic.id, changed));
    }
    (elected, records)
}

/// Returns the preferred leader if it could lead but does not.
pub(crate) fn preferred_leader(image: &Image, partition: &Partition) -> Option<BrokerId> {
    let preferred = *partition.replicas.first()?;
    let is_able = partition.in_sync.contains(&preferred) && image.is_fully_active(preferred);
    (is_able && partition.leader != Some(preferred)).then_some(preferred)
}

/// Runs an unclean election if there is no leader, or lets a leader go on with all witnesses down.
///
/// # Errors
/// If the partition has any other leader, or no replica is alive.
pub(crate) fn elect_unclean(image: &Image, id: TopicPartition) -> Result<Vec<Record>, Refusal> {
    let (topic, before) = topics::find_partition(image, id)?;
    let mut draft = Partition::clone(before);
    match before.leader {
        Some(leader) if before.lacks_witness(image) => accept_data_loss(&mut draft, leader),
        Some(leader) => return Err(Refusal::HasLeader { partition: image.partition_name(id), leader }),
        None => _ = elect_any_replica(image, &mut draft),
    }
    let changed = reconcile_partition(ReconcileContext::new(image, topic), before, draft);
    let changed = changed.ok_or_else(|| Refusal::NobodyToLead { partition: image.partition_name(id) })?;
    let changed = Partition { unclean_epoch: Some(changed.leader_epoch), ..changed };
    Ok(partitions_record(id.topic, vec![changed]).into_iter().collect())
}

/// Elects this replica even if it lacks committed records. A partition's only replica gets a new leader
/// epoch, in which it discards its damaged records.
///
/// # Errors
/// If the partition has had a leader since the logs were read, or the replica's broker is down.
pub(crate) fn elect_replica(
    image: &Image,
    id: TopicPartition,
    leader: BrokerId,
    read_in: LeaderEpoch,
) -> Result<Vec<Record>, Refusal> {
    let (topic, before) = topics::find_partition(image, id)?;
    // An in-sync replica has every committed record, except in its holes. An operator elects one to give those up.
    let gives_up_holes = before.leader_epoch == read_in && before.in_sync.contains(&leader);
    if let Some(leader) = before.leader.filter(|_| before.replicas.len() > 1 && !gives_up_holes) {
        return Err(Refusal::HasLeader { partition: image.partition_name(id), leader });
    }
    if before.leader_epoch != read_in {
        return Err(Refusal::LeaderEpoch { partition: id, have: before.leader_epoch, given: read_in });
    }
    let leaderless = Partition { leader: None, ..Partition::clone(before) };
    let mut draft = leaderless.clone();
    accept_data_loss(&mut draft, leader);
    let changed = reconcile_partition(ReconcileContext::new(image, topic), &leaderless, draft)
        .filter(|it| it.leader == Some(leader));
    let changed = changed.ok_or_else(|| Refusal::NobodyToLead { partition: image.partition_name(id) })?;
    let changed = Partition { unclean_epoch: Some(changed.leader_epoch), ..changed };
    Ok(partitions_record(id.topic, vec![changed]).into_iter().collect())
}

/// Fences the work that the partitions' leaders have under way.
pub(crate) fn raise_leader_epochs(
    topic: &Topic,
    indexes: impl Iterator<Item = PartitionIndex>,
) -> Option<Record> {
    let raised = indexes.filter_map(|index| {
        let mut partition = Partition::clone(topic.partition(index)?);
        partition.leader_epoch.0 += 1;
        partition.partition_epoch += 1;
        Some(partition)
    });
    partitions_record(topic.id, raised.collect())
}
