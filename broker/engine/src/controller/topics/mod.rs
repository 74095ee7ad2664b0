//! Handles requests to create, alter and delete topics.
//!
//! [`soft_deletion`] keeps deleted topics for a while, [`deleted_replicas`] keeps their replicas, and [`undeletion`] brings them back.
//! `protection` refuses to delete the records of protected topics, and [`restore`] takes topics from the archive.
//! [`keys`] decides which hashes fit a topic's keys.

pub(super) mod dead_letters;
pub mod deleted_replicas;
pub mod keys;
mod protection;
pub mod restore;
pub(super) mod settings;
pub mod soft_deletion;
pub mod undeletion;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::topic_config::KEY_INDEX;
use quire_protocol::{
    BrokerId, PartitionIndex, Timestamp, TopicId, TopicPartition, is_internal_topic, limits,
};

use super::access::quotas;
use super::image::records::Record;
use super::image::settings::ConfigNotes;
use super::image::{Image, Partition, Topic};
use super::partitions::balance::BrokerCounts;
use super::partitions::leadership::{self, ReconcileContext, reconcile_partition};
use super::partitions::placement::{Placement, new_partition};
use super::partitions::throttles;
use super::refusal::Result;
use super::{AlterTopic, CreateTopic, Refusal, archive, mirrors};
use crate::Random;
use crate::controller::image::origin::Origin;
use settings::SettingsBuilder;

/// Creates a topic. `chosen` is a manual replica assignment.
pub(super) fn create(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    request: CreateTopic,
    chosen: Option<&[Vec<BrokerId>]>,
) -> Result<(TopicId, Vec<Record>)> {
    check_name(&request.name)?;
    if image.topic_named(&request.name).is_some() {
        return Err(Refusal::TopicExists { name: request.name });
    }
    check_partitions(request.partitions, 1)?;
    let defaults = settings::defaults_for(image, &request.name);
    let replicas = request.replicas.unwrap_or_else(|| defaults.replicas(image.remaining_brokers()));
    check_replicas(image, replicas)?;
    let mut settings = SettingsBuilder::of_new_topic(image, &request.name, replicas);
    settings.set(request.config)?;
    let (config, mut notes) = settings.finish()?;
    notes.is_auto_created = request.is_automatic;
    // Internal topics always grow.
    let uncapped = defaults.replicas(limits::REPLICAS_MAX);
    if request.replicas.is_none()
        && chosen.is_none()
        && replicas < uncapped
        && !is_internal_topic(&request.name)
    {
        notes.set_uncapped_replicas(Some(uncapped));
    }
    throttles::check_lists(&notes, request.partitions)?;
    quotas::check_partitions(image, request.creator.as_deref(), request.partitions)?;
    let id = random_topic_id(image, random);
    let mut partitions = assign_replicas(image, random, None, 0..request.partitions, replicas, chosen)?;
    inherit_leader_epochs(image, &request.name, &mut partitions);
    let origin = Some(origin_of_new_topic(image, &request.name));
    let keys = keys::of_new_topic(image, id, &request.name);
    let name = request.name.into();
    let mut records = vec![Record::TopicCreated {
        id,
        name,
        replicas,
        partitions,
        config,
        notes,
        created_at: now,
        creator: request.creator,
        origin,
    }];
    records.extend(keys);
    if image.archive().is_some() {
        archive::check_settings(
            image,
            image.with_records(&records).topic(id).expect("the topic was created"),
        )?;
    }
    Ok((id, records))
}

/// Alters a topic; returns no records if nothing changes. `chosen` assigns the added partitions' replicas.
pub(super) fn alter(
    image: &Image,
    random: &mut dyn Random,
    request: AlterTopic,
    chosen: Option<&[Vec<BrokerId>]>,
) -> Result<(TopicId, Vec<Record>)> {
    let topic = find_topic(image, &request.name)?;
    protection::check_reset(topic, &request)?;
    let mut settings = SettingsBuilder::of(topic);
    settings.unset(image, topic, &request.unset_config)?;
    settings.set(request.set_config)?;
    settings.mark_inherited(request.inherited);
    let (config, notes) = settings.finish()?;
    throttles::check_lists(&notes, topic.partitions.len() as u32)?;
    dead_letters::check_guard_kept(topic, &notes)?;
    mirrors::check_alteration(topic, &config, request.partitions)?;
    let keeps_key_index = topic.config.has_key_index && config.contains_key(KEY_INDEX);
    let mut records = change_settings(image, topic, config, notes, request.is_archive_on_disk)?;
    if topic.is_protected() {
        protection::check_settings(topic, find_topic(&image.with_records(&records), &topic.name)?)?;
    }
    let have = topic.partitions.len() as u32;
    if let Some(wanted) = request.partitions.filter(|wanted| *wanted != have) {
        check_partitions(wanted, have)?;
        if keeps_key_index {
            return Err(Refusal::PartitionsWithKeyIndex { topic: topic.name.clone() });
        }
        records.push(add_partitions(image, random, topic, wanted, chosen)?);
    }
    Ok((topic.id, records))
}

/// Returns the records that replace a topic's settings; none if they are the same. See [`AlterTopic::is_archive_on_disk`].
pub(super) fn change_settings(
    image: &Image,
    topic: &Topic,
    config: BTreeMap<String, String>,
    notes: ConfigNotes,
    is_archive_on_disk: bool,
) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    if (&config, &notes) != (&topic.overrides, &topic.notes) {
        records.push(Record::TopicConfigChanged { id: topic.id, config, notes });
        let after = image.with_records(&records);
        records.extend(reconcile_topic(&after, topic.id));
        if image.archive().is_some() {
            let after = image.with_records(&records);
            records.extend(archive::alter(
                image,
                topic,
                find_topic(&after, &topic.name)?,
                is_archive_on_disk,
            )?);
        }
    }
    Ok(records)
}

pub(super) fn add_partitions(
    image: &Image,
    random: &mut dyn Random,
    topic: &Topic,
    wanted: u32,
    chosen: Option<&[Vec<BrokerId>]>,
) -> Result<Record> {
    let have = topic.partitions.len() as u32;
    check_partitions(wanted, have)?;
    quotas::check_partitions(image, topic.creator.as_deref(), wanted - have)?;
    let mut partitions = assign_replicas(image, random, Some(topic), have..wanted, topic.replicas, chosen)?;
    inherit_leader_epochs(image, &topic.name, &mut partitions);
    Ok(Record::TopicPartitionsAdded { id: topic.id, partitions })
}

fn origin_of_new_topic(image: &Image, name: &str) -> Origin {
    let was_used =
        image.former_name(name).is_some() || image.soft_deleted_topics().any(|topic| *topic.name == *name);
    if was_used { Origin::Successor } else { Origin::New }
}

/// Starts new partitions at the leader epochs of the earlier topics with this name. librdkafka ignores a leader with a lower epoch
/// than it has seen for the name, so its running clients would stall.
fn inherit_leader_epochs(image: &Image, name: &str, partitions: &mut [Partition]) {
    let deleted = Vec::from_iter(image.soft_deleted_topics().filter(|topic| *topic.name == *name));
    let former = image.former_name(name).map(|former| former.leader_epoch);

    for partition in partitions {
        let earlier = deleted.iter().filter_map(|topic| topic.partition(partition.index));
        let epochs = earlier.map(|earlier| earlier.leader_epoch).chain(former);
        partition.leader_epoch = epochs.fold(partition.leader_epoch, Ord::max);
    }
}

pub(super) fn delete(image: &Image, now: Timestamp, name: &str) -> Result<(TopicId, Record)> {
    let topic = find_topic(image, name)?;
    protection::check_deletion(topic)?;
    Ok((topic.id, Record::TopicDeleted { id: topic.id, deleted_at: now }))
}

/// Records that a broker has removed a deleted topic, unless that is already known.
pub(super) fn confirm_deletion(image: &Image, id: TopicId, broker: BrokerId) -> Option<Record> {
    let is_open = image.deleted_topic(id).is_some_and(|topic| topic.unconfirmed.contains(&broker));
    is_open.then_some(Record::TopicDeletionConfirmed { id, broker })
}

/// Records which partition logs a broker has on disk, unless that is already known or the topic was deleted.
pub(super) fn record_logs_on_disk(
    image: &Image,
    id: TopicId,
    broker: BrokerId,
    partitions: u32,
    missing: BTreeSet<PartitionIndex>,
) -> Option<Record> {
    let known = image.replicated_topic(id)?.held.get(&broker).cloned().unwrap_or_default();
    (known.merge_report(partitions, &missing) != known).then_some(Record::TopicHeld {
        id,
        broker,
        partitions,
        missing,
    })
}

/// Reconciles a topic's partitions with its new settings. A lower `min.insync.replicas` may clear the
/// eligible replicas, and enabling unclean elections may elect a leader.
fn reconcile_topic(after: &Image, id: TopicId) -> Option<Record> {
    let topic = after.topic(id)?;
    let settled = |partition: &Arc<Partition>| {
        reconcile_partition(ReconcileContext::new(after, topic), partition, Partition::clone(partition))
    };
    leadership::partitions_record(id, topic.partitions.iter().filter_map(settled).collect())
}

pub(super) fn find_partition(image: &Image, id: TopicPartition) -> Result<(&Arc<Topic>, &Arc<Partition>)> {
    let topic = image.replicated_topic(id.topic).ok_or(Refusal::UnknownTopicId(id.topic))?;
    let partition = topic.partition(id.partition).ok_or_else(|| Refusal::UnknownPartition {
        topic: topic.name.clone(),
        last: topic.partitions.len().saturating_sub(1) as u32,
        given: id.partition,
    })?;
    Ok((topic, partition))
}

pub(super) fn find_topic<'a>(image: &'a Image, name: &str) -> Result<&'a Arc<Topic>> {
    image.topic_named(name).ok_or_else(|| Refusal::UnknownTopic {
        name: name.chars().take(limits::TOPIC_NAME_BYTES_MAX).collect(),
        nearest: image.closest_topic_name(name),
    })
}

/// Validates a topic name by Kafka's rules, so that Kafka's clients can use every topic.
///
/// # Errors
/// If the name is invalid.
pub fn check_name(name: &str) -> Result<()> {
    let refuse = |why| {
        let name = name.chars().take(limits::TOPIC_NAME_BYTES_MAX).collect();
        Err(Refusal::InvalidTopicName { name, why })
    };
    if name.is_empty() {
        return refuse("it is empty".to_owned());
    }
    if name.len() > limits::TOPIC_NAME_BYTES_MAX {
        let max = limits::TOPIC_NAME_BYTES_MAX;
        return refuse(format!("it has {} bytes, at most {max} are allowed", name.len()));
    }
    if name == "." || name == ".." {
        return refuse("\".\" and \"..\" are directories".to_owned());
    }
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    match name.chars().find(|c| !is_legal(*c)) {
        Some(illegal) => refuse(format!("{illegal:?} is not a letter, a digit, '.', '_' or '-'")),
        None => Ok(()),
    }
}

pub(super) fn check_partitions(given: u32, min: u32) -> Result<()> {
    if !(min..=limits::TOPIC_PARTITIONS_MAX).contains(&given) {
        return Err(Refusal::PartitionCount { given, min, max: limits::TOPIC_PARTITIONS_MAX });
    }
    Ok(())
}

pub(super) fn check_replicas(image: &Image, replicas: u32) -> Result<u32> {
    let brokers = image.brokers().len();
    if replicas == 0 || replicas as usize > brokers.min(limits::REPLICAS_MAX) {
        return Err(Refusal::ReplicaCount { given: replicas, brokers });
    }
    Ok(replicas)
}

fn check_manual_assignment(
    image: &Image,
    chosen: &[Vec<BrokerId>],
    partitions: usize,
    replicas: u32,
) -> Result<()> {
    if chosen.len() != partitions || chosen.iter().any(|brokers| brokers.len() != replicas as usize) {
        return Err(Refusal::ChosenReplicas { partitions, replicas });
    }
    for brokers in chosen {
        for (at, broker) in brokers.iter().copied().enumerate() {
            image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
            if brokers[..at].contains(&broker) {
                return Err(Refusal::ReplicaTwice { broker });
            }
        }
        if !brokers.iter().any(|broker| image.is_active(*broker)) {
            return Err(Refusal::ChosenAway);
        }
    }
    Ok(())
}

pub(super) fn assign_replicas(
    image: &Image,
    random: &mut dyn Random,
    topic: Option<&Topic>,
    partitions: std::ops::Range<u32>,
    replicas: u32,
    chosen: Option<&[Vec<BrokerId>]>,
) -> Result<Vec<Partition>> {
    let placed = match chosen {
        Some(chosen) => {
            check_manual_assignment(image, chosen, partitions.len(), replicas)?;
            chosen.to_vec()
        }
        None => Placement::new(image, topic, random)
            .place(partitions.len(), replicas)
            .ok_or(Refusal::ReplicaCount { given: replicas, brokers: image.brokers().len() })?,
    };
    let added = BrokerCounts::count(placed.iter().flatten().copied());
    let most = image.brokers().map(|it| image.broker_totals(it.id).replicas + added.for_broker(it.id)).max();
    if let Some(given) = most.filter(|most| *most > limits::BROKER_PARTITIONS_MAX) {
        return Err(Refusal::BrokerPartitions { given, max: limits::BROKER_PARTITIONS_MAX });
    }
    Ok(partitions
        .zip(placed)
        .map(|(index, replicas)| new_partition(image, PartitionIndex(index), replicas))
        .collect())
}

/// Returns a random id, neither of an existing or recently deleted topic nor reserved for broker logs.
pub(super) fn random_topic_id(image: &Image, random: &mut dyn Random) -> TopicId {
    loop {
        let id = TopicId(random.next_id());
        let is_reserved = id.0[..8] == [0; 8];
        if !is_reserved
            && image.replicated_topic(image.stored_id(id)).is_none()
            && image.deleted_topic(id).is_none()
        {
            return id;
        }
    }
}
