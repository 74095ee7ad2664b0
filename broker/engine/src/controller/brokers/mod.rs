//! Handles broker registration, fencing and draining, and reports of suspect replicas.
//!
//! - On the active controller only: [`liveness`] (broker sessions), [`presence`] (duplicate processes), [`clocks`] (wrong wall clocks),
//!   [`slowness`] (slow brokers).
//! - Operations: [`voters`], [`removal`], [`rolling`] (restarts), [`recovery`] (from one surviving broker).

pub mod clocks;
pub mod liveness;
pub(super) mod marks;
pub mod presence;
pub(super) mod producers;
pub mod recovery;
pub mod removal;
pub mod rolling;
pub mod slowness;
pub mod usage;
pub mod voters;

use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, TopicPartition};

use super::image::apply::is_new_directory;
use super::image::records::Record;
use super::image::{Broker, BrokerState, Image, Partition, Topic};
use super::partitions::leadership::{self, ReconcileContext, reconcile_partition};
use super::refusal::Result;
use super::topics;
use super::{Level, Refusal, RegisterBroker, features};
use crate::mutant::{self, Mutant};

/// The fields of [`Request::ReportSuspect`](super::Request::ReportSuspect).
pub(super) struct SuspectReport {
    pub broker: BrokerId,
    pub epoch: u64,
    pub partition: TopicPartition,
    pub leader_epoch: Option<LeaderEpoch>,
    pub found_in: Option<LeaderEpoch>,
}

/// Registers a broker and returns its new epoch. The first registration creates the cluster. A registration also raises
/// the cluster's feature level to [`Level::FLOOR`], if the level is lower.
///
/// A registering broker has restarted. It stays fenced, without leaderships and outside every ISR, until it
/// heartbeats and has current metadata. Replicas that may lack acked records stop being eligible leaders.
pub(super) fn register(image: &Image, request: RegisterBroker) -> Result<(u64, Vec<Record>)> {
    let mut records = Vec::new();
    match image.cluster_id() {
        None => records.push(Record::ClusterCreated { cluster_id: request.cluster_id.as_str().into() }),
        Some(have) if have != request.cluster_id => {
            return Err(Refusal::OtherCluster { have: have.to_owned(), given: request.cluster_id });
        }
        Some(_) => {}
    }
    if image.is_broker_removed(request.broker) {
        return Err(Refusal::BrokerRemoved { broker: request.broker });
    }
    records.extend(features::raise_level(image, Level::FLOOR)?);
    let needed = image.level().max(Level::FLOOR);
    if request.level < needed {
        return Err(Refusal::LevelTooLow { broker: request.broker, needed });
    }
    let known = image.broker(request.broker);
    if let Some(known) = known.filter(|known| known.incarnation == request.incarnation) {
        return Ok((known.epoch, Vec::new()));
    }
    if request.incarnation == [0; 16] {
        return Err(Refusal::NoIncarnation { broker: request.broker });
    }
    if let Some((known, replaces)) = known.zip(request.replaces)
        && known.epoch != replaces
        && !mutant::is_on(Mutant::RegistrationCompared)
    {
        return Err(Refusal::OtherRegistration { broker: known.id, epoch: known.epoch });
    }
    let has_new_directory = known.is_some_and(|known| is_new_directory(known.directory, request.directory));
    let is_older = known.is_some_and(|known| is_stale_data_dir(known, request.remembered_epoch));
    let suspects = request.suspects.iter().copied().collect_set();
    let broker = Broker {
        id: request.broker,
        epoch: known.map_or(0, |known| known.epoch) + 1,
        incarnation: request.incarnation,
        directory: request.directory,
        host: request.host,
        port: request.port,
        peer_host: request.peer_host,
        peer_port: request.peer_port,
        rack: request.rack,
        kafka: request.kafka,
        level: request.level,
        state: if request.is_alone { BrokerState::Unfenced } else { BrokerState::Fenced },
        is_slow: false,
        node: request.node,
        is_remembered: request.remembered_epoch.is_some(),
        served_epoch: known.map_or(0, |known| known.served_epoch),
    };
    let (id, epoch) = (broker.id, broker.epoch);
    records.push(Record::BrokerRegistered(broker));
    let after = image.with_records(&records);
    records.extend(leadership::change_all_partitions(&after, |topic, partition| {
        if !partition.replicas.contains(&id) {
            return None;
        }
        let is_suspect = has_new_directory
            || is_older
            || suspects.contains(&TopicPartition { topic: topic.id, partition: partition.index });
        let context = ReconcileContext {
            suspect: is_suspect.then_some(id),
            restarted: Some(id),
            copied: request.may_be_copy.then_some(id),
            ..ReconcileContext::new(&after, topic)
        };
        reconcile_partition(context, partition, partition.clone())
    }));
    Ok((epoch, records))
}

/// Whether the data directory is an older copy: the broker has served in a later epoch than the stored one. A
/// broker stores its epoch before it serves, so an interrupted start is not mistaken for a copy.
fn is_stale_data_dir(known: &Broker, remembered: Option<u64>) -> bool {
    remembered.is_some_and(|epoch| epoch < known.served_epoch) && !mutant::is_on(Mutant::RememberedEpoch)
}

pub(super) fn fence(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>> {
    change_state(image, registered_broker(image, broker, epoch)?, BrokerState::Fenced)
}

/// Unfences a broker, which then leads the leaderless partitions that it is eligible for. A drain that is kept begins again.
///
/// A cluster's only broker registers unfenced. It still gets one record, with its serving epoch.
pub(super) fn unfence(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>> {
    let known = registered_broker(image, broker, epoch)?;
    let (state, is_noted) = (known.state, !known.is_remembered || known.served_epoch == epoch);
    let mut records = match state == BrokerState::Unfenced && !is_noted {
        true => vec![state_record(known, state)],
        false => change_state(image, known, BrokerState::Unfenced)?,
    };
    if image.marks().drained.contains(&broker) {
        let (_, drained) = drain(&image.with_records(&records), broker, epoch)?;
        records.extend(drained);
    }
    Ok(records)
}

fn state_record(known: &Broker, state: BrokerState) -> Record {
    Record::BrokerStateChanged { broker: known.id, epoch: known.epoch, state, is_slow: known.is_slow }
}

fn change_state(image: &Image, known: &Broker, state: BrokerState) -> Result<Vec<Record>> {
    if known.state == state {
        return Ok(Vec::new());
    }
    let mut records = vec![state_record(known, state)];
    let after = image.with_records(&records);
    records.extend(leadership::change_all_partitions(&after, |topic, partition| {
        if !partition.replicas.contains(&known.id) {
            return None;
        }
        reconcile_partition(ReconcileContext::new(&after, topic), partition, partition.clone())
    }));
    Ok(records)
}

/// Moves leaderships off a broker. Also returns how many cannot move yet.
pub(super) fn drain(image: &Image, broker: BrokerId, epoch: u64) -> Result<(u32, Vec<Record>)> {
    let known = registered_broker(image, broker, epoch)?;
    if known.state == BrokerState::Fenced {
        // A fenced broker leads nothing.
        return Ok((0, Vec::new()));
    }
    let mut records = Vec::new();
    if known.state != BrokerState::Draining {
        records.push(state_record(known, BrokerState::Draining));
    }
    let after = image.with_records(&records);
    records.extend(leadership::change_all_partitions(&after, |topic, partition| {
        let draft = transfer_leadership(&after, partition, broker)?;
        reconcile_partition(ReconcileContext::new(&after, topic), partition, draft)
    }));
    let drained = image.with_records(&records);
    let partitions = drained.topics().flat_map(|topic| &topic.partitions);
    let left = partitions.filter(|partition| partition.leader == Some(broker)).count() as u32;
    Ok((left, records))
}

/// Sets or clears a broker's flag `is_slow`. Leaders change their ISRs by it, and its next heartbeat starts or ends its relief.
pub(super) fn mark_slow(image: &Image, broker: BrokerId, epoch: u64, is_slow: bool) -> Result<Vec<Record>> {
    let known = registered_broker(image, broker, epoch)?;
    // The proposal may be based on an image that lacks another broker's flag.
    if known.is_slow == is_slow || is_slow && !slowness::may_relieve(image, broker) {
        return Ok(Vec::new());
    }
    Ok(vec![Record::BrokerStateChanged { broker, epoch, state: known.state, is_slow }])
}

/// Moves leaderships off a broker that is slow or cannot write records.
///
/// The broker also leaves their ISRs if enough replicas remain, so that commits do not wait for it. A
/// relieved broker is never the new leader, so full brokers do not pass a partition back and forth.
pub(super) fn demote_broker(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>> {
    let known = registered_broker(image, broker, epoch)?;
    let mut records = match known.state {
        BrokerState::Unfenced => vec![state_record(known, BrokerState::Relieved)],
        BrokerState::Relieved => Vec::new(),
        // A broker that stays drained leads the partitions that had no other replica when it returned.
        BrokerState::Draining if image.marks().drained.contains(&broker) => {
            return Ok(drain(image, broker, epoch)?.1);
        }
        // These brokers have already given up every leadership that can move.
        BrokerState::Draining | BrokerState::Fenced => return Ok(Vec::new()),
    };
    let after = image.with_records(&records);
    records.extend(leadership::change_all_partitions(&after, |topic, partition| {
        let context = ReconcileContext::new(&after, topic);
        let mut draft = match transfer_leadership(&after, partition, broker) {
            Some(draft) => draft,
            // A reassignment may have waited only for this broker's replica.
            None if partition.is_reassigning() => {
                return reconcile_partition(context, partition, partition.clone());
            }
            None => return None,
        };
        if draft.in_sync.len() > topic.config.min_insync_replicas as usize {
            draft.in_sync.retain(|id| *id != broker);
        }
        reconcile_partition(context, partition, draft)
    }));
    Ok(records)
}

/// Relieves a broker that its followers cannot reach.
///
/// The broker may have dropped them from its ISRs already. Where it can then commit nothing, the followers are eligible leader replicas:
/// they have every committed record, so one of them takes over.
pub(super) fn replace_unreachable(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>> {
    let mut records = demote_broker(image, broker, epoch)?;
    let after = image.with_records(&records);
    records.extend(leadership::change_all_partitions(&after, |topic, partition| {
        let is_stranded = partition.leader == Some(broker) && partition.in_sync == [broker];
        if !is_stranded || !partition.eligible.iter().any(|id| after.is_fully_active(*id)) {
            return None;
        }
        let draft = Partition { in_sync: Vec::new(), ..partition.clone() };
        reconcile_partition(ReconcileContext::new(&after, topic), partition, draft)
    }));
    Ok(records)
}

/// Returns the partition led by another in-sync, unfenced replica, if `from` leads it and there is one.
fn transfer_leadership(image: &Image, partition: &Partition, from: BrokerId) -> Option<Partition> {
    if partition.leader != Some(from) {
        return None;
    }
    let successor = partition.in_sync.iter().copied().find(|id| *id != from && image.is_fully_active(*id))?;
    Some(Partition { leader: Some(successor), ..partition.clone() })
}

/// Marks a replica as suspect until it has caught up. A follower's report about its leader is valid only in
/// that leader epoch, because the broker may since have caught up and been elected again.
///
/// A replica's own report does not undo an operator's later election of that replica. When the replica applies the election, it
/// either repairs the fault or reports it again in the new leader epoch.
pub(super) fn report_suspect(image: &Image, report: SuspectReport) -> Result<Vec<Record>> {
    let SuspectReport { broker, epoch, partition: id, leader_epoch, found_in } = report;
    registered_broker(image, broker, epoch)?;
    let (topic, partition) = topics::find_partition(image, id)?;
    if let Some(given) = leader_epoch {
        let have = partition.leader_epoch;
        if partition.leader != Some(broker) {
            return Err(Refusal::NotLeader { partition: id, given: broker, leader: partition.leader });
        }
        if have != given {
            return Err(Refusal::LeaderEpoch { partition: id, have, given });
        }
    }
    if let Some(given) = found_in
        && given < partition.leader_epoch
        && leads_by_operator_election(topic, partition, broker)
    {
        return Err(Refusal::LeaderEpoch { partition: id, have: partition.leader_epoch, given });
    }
    let context = ReconcileContext { suspect: Some(broker), ..ReconcileContext::new(image, topic) };
    let changed = reconcile_partition(context, partition, Partition::clone(partition));
    Ok(leadership::partitions_record(id.topic, changed.into_iter().collect()).into_iter().collect())
}

/// Whether an operator elected this broker uncleanly, in the current leader epoch. Automatic elections do not count,
/// because they may choose a replica without reading its log.
fn leads_by_operator_election(topic: &Topic, partition: &Partition, broker: BrokerId) -> bool {
    partition.leader == Some(broker)
        && partition.unclean_epoch == Some(partition.leader_epoch)
        && !topic.config.is_unclean_election_enabled
}

/// Returns the broker if it is registered with this epoch.
pub(super) fn registered_broker(image: &Image, broker: BrokerId, epoch: u64) -> Result<&Broker> {
    let known = image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
    if known.epoch != epoch {
        return Err(Refusal::StaleBrokerEpoch { broker, have: known.epoch, given: epoch });
    }
    Ok(known)
}
