//! Decisions about the cluster's brokers: who is in it, who may be trusted, who is about to leave.

use std::collections::BTreeSet;

use quire_protocol::{BrokerId, LeaderEpoch, TopicPartition};

use super::image::apply::is_changed;
use super::image::{Broker, BrokerState, Image, KafkaAddress, Partition};
use super::leadership::{self, Rules, settle};
use super::records::Record;
use super::{Refusal, RegisterBroker, settings, topics};
use crate::mutant::{self, Mutant};

/// Decides a registration: the cluster is created with its first broker.
///
/// A broker that registers has restarted. Until it is heard of and knows the metadata it is fenced: it leads nothing and
/// is in sync with nothing, and where it can not be trusted to hold what was acknowledged it is not eligible either.
pub(super) fn register(image: &Image, request: RegisterBroker) -> Result<(u64, Vec<Record>), Refusal> {
    let mut records = Vec::new();
    match image.cluster_id() {
        None => records.push(Record::ClusterCreated { cluster_id: request.cluster_id.as_str().into() }),
        Some(have) if have != request.cluster_id => {
            return Err(Refusal::OtherCluster { have: have.to_owned(), given: request.cluster_id });
        }
        Some(_) => {}
    }
    if image.is_removed(request.broker) {
        return Err(Refusal::BrokerRemoved { broker: request.broker });
    }
    if request.level < image.level() {
        return Err(Refusal::LevelTooLow { broker: request.broker, needed: image.level() });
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
    let is_elsewhere = known.is_some_and(|known| is_changed(known.directory, request.directory));
    let is_older = known.is_some_and(|known| is_older_copy(known, request.remembered_epoch));
    let suspects: BTreeSet<_> = request.suspects.iter().copied().collect();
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
        node: request.node,
        is_remembered: request.remembered_epoch.is_some(),
        served_epoch: known.map_or(0, |known| known.served_epoch),
    };
    let (id, epoch) = (broker.id, broker.epoch);
    records.push(Record::BrokerRegistered(broker));
    records.extend(settings::repeat_defaults(image));
    let after = image.after(&records);
    records.extend(leadership::changes(&after, |topic, partition| {
        if !partition.replicas.contains(&id) {
            return None;
        }
        let is_suspect = is_elsewhere
            || is_older
            || suspects.contains(&TopicPartition { topic: topic.id, partition: partition.index });
        let rules =
            Rules { suspect: is_suspect.then_some(id), restarted: Some(id), ..Rules::new(&after, topic) };
        settle(rules, partition, partition.clone())
    }));
    Ok((epoch, records))
}

/// Always decides a record: another broker's image may lack what this one has.
pub(super) fn advertise_kafka(
    image: &Image,
    broker: BrokerId,
    epoch: u64,
    addresses: Vec<KafkaAddress>,
) -> Result<Vec<Record>, Refusal> {
    current(image, broker, epoch)?;
    let record = |cluster_id| Record::KafkaAdvertised { cluster_id, broker, epoch, addresses };
    Ok(image.cluster_id.clone().map(record).into_iter().collect())
}

/// Whether the data directory was put back to an earlier state: the broker served in a later epoch than the last one that the
/// directory keeps. It keeps an epoch before the broker can serve in it, so that a start that was cut short is none.
fn is_older_copy(known: &Broker, remembered: Option<u64>) -> bool {
    remembered.is_some_and(|epoch| epoch < known.served_epoch) && !mutant::is_on(Mutant::RememberedEpoch)
}

/// Decides that a broker is not heard of.
pub(super) fn fence(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>, Refusal> {
    let state = current(image, broker, epoch)?.state;
    change_state(image, broker, epoch, (state, BrokerState::Fenced))
}

/// Decides that a broker is heard of: it leads what nobody else could.
///
/// A broker that registered as the only one is unfenced since then. Its record is written all the same, once: it notes in which epoch the
/// broker serves.
pub(super) fn unfence(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>, Refusal> {
    let known = current(image, broker, epoch)?;
    let (state, is_noted) = (known.state, !known.is_remembered || known.served_epoch == epoch);
    if state == BrokerState::Unfenced && !is_noted {
        return Ok(vec![Record::BrokerStateChanged { broker, epoch, state }]);
    }
    change_state(image, broker, epoch, (state, BrokerState::Unfenced))
}

fn change_state(
    image: &Image,
    broker: BrokerId,
    epoch: u64,
    (before, state): (BrokerState, BrokerState),
) -> Result<Vec<Record>, Refusal> {
    if before == state {
        return Ok(Vec::new());
    }
    let mut records = vec![Record::BrokerStateChanged { broker, epoch, state }];
    let after = image.after(&records);
    records.extend(leadership::changes(&after, |topic, partition| {
        if !partition.replicas.contains(&broker) {
            return None;
        }
        settle(Rules::new(&after, topic), partition, partition.clone())
    }));
    Ok(records)
}

/// Decides that a broker drains; also says how many leaderships nobody else can take yet.
pub(super) fn drain(image: &Image, broker: BrokerId, epoch: u64) -> Result<(u32, Vec<Record>), Refusal> {
    let state = current(image, broker, epoch)?.state;
    if state == BrokerState::Fenced {
        // It leads nothing.
        return Ok((0, Vec::new()));
    }
    let mut records = Vec::new();
    if state != BrokerState::Draining {
        records.push(Record::BrokerStateChanged { broker, epoch, state: BrokerState::Draining });
    }
    let after = image.after(&records);
    records.extend(leadership::changes(&after, |topic, partition| {
        let draft = handed_over(&after, partition, broker)?;
        settle(Rules::new(&after, topic), partition, draft)
    }));
    let drained = image.after(&records);
    let partitions = drained.topics().flat_map(|topic| &topic.partitions);
    let left = partitions.filter(|partition| partition.leader == Some(broker)).count() as u32;
    Ok((left, records))
}

/// Decides that a broker cannot write records.
///
/// An in-sync replica leads each of its partitions instead. The broker leaves the in-sync replicas of those partitions where
/// enough others are in sync, so that no commit waits for it. A relieved broker never takes over, so that brokers with full
/// disks do not hand a partition to each other.
pub(super) fn relieve(image: &Image, broker: BrokerId, epoch: u64) -> Result<Vec<Record>, Refusal> {
    let mut records = match current(image, broker, epoch)?.state {
        BrokerState::Unfenced => {
            vec![Record::BrokerStateChanged { broker, epoch, state: BrokerState::Relieved }]
        }
        BrokerState::Relieved => Vec::new(),
        // Neither leads what another can.
        BrokerState::Draining | BrokerState::Fenced => return Ok(Vec::new()),
    };
    let after = image.after(&records);
    records.extend(leadership::changes(&after, |topic, partition| {
        let mut draft = handed_over(&after, partition, broker)?;
        if draft.in_sync.len() > topic.config.min_insync_replicas as usize {
            draft.in_sync.retain(|id| *id != broker);
        }
        settle(Rules::new(&after, topic), partition, draft)
    }));
    Ok(records)
}

/// The partition as it is after another in-sync replica on an unfenced broker took over from this one. `None` if this broker
/// does not lead it, or no other can.
fn handed_over(image: &Image, partition: &Partition, from: BrokerId) -> Option<Partition> {
    if partition.leader != Some(from) {
        return None;
    }
    let successor = partition.in_sync.iter().copied().find(|id| *id != from && image.is_unfenced(*id))?;
    Some(Partition { leader: Some(successor), ..partition.clone() })
}

/// Decides that a replica can not be trusted: it is in sync again once it caught up. What a follower says of its leader counts
/// in that leadership alone: the broker may have caught up since, and lead again.
pub(super) fn report_suspect(
    image: &Image,
    (broker, epoch): (BrokerId, u64),
    id: TopicPartition,
    leader_epoch: Option<LeaderEpoch>,
) -> Result<Vec<Record>, Refusal> {
    current(image, broker, epoch)?;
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
    let rules = Rules { suspect: Some(broker), ..Rules::new(image, topic) };
    let changed = settle(rules, partition, Partition::clone(partition));
    Ok(leadership::changed_in(id.topic, changed.into_iter().collect()).into_iter().collect())
}

/// The broker, if it is registered with this epoch.
pub(super) fn current(image: &Image, broker: BrokerId, epoch: u64) -> Result<&Broker, Refusal> {
    let known = image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
    if known.epoch != epoch {
        return Err(Refusal::StaleBrokerEpoch { broker, have: known.epoch, given: epoch });
    }
    Ok(known)
}
