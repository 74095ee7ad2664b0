//! Applies records to the image. Consequences such as elections are not derived: they have their own records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::archive::ArchiveChange;
use super::features::Feature;
use super::mirrors::MirrorChange;
use super::origin::Origin;
use super::records::Record;
use super::{Broker, BrokerState, Conflict, DeletedTopic, Image, Partition, PartitionList, Token, Topic};

impl Image {
    /// Applies one committed record.
    ///
    /// # Errors
    /// If the record contradicts the image, which is then unchanged.
    pub fn apply(&mut self, record: &Record) -> Result<(), Conflict> {
        match record {
            Record::ClusterCreated { cluster_id } => return self.create_cluster(cluster_id),
            Record::BrokerRegistered(broker) => return self.register_broker(broker),
            Record::BrokerStateChanged { broker, epoch, state, is_slow } => {
                self.registered_broker(*broker, *epoch)?.is_slow = *is_slow;
                return self.set_broker_state(*broker, *epoch, *state);
            }
            Record::KafkaAdvertised { broker, epoch, addresses, .. } => {
                self.registered_broker(*broker, *epoch)?.kafka.clone_from(addresses);
            }
            Record::LevelAnnounced { broker, epoch, level, .. } => {
                let known = self.registered_broker(*broker, *epoch)?;
                known.level = known.level.max(*level);
            }
            Record::EventStored { event, .. } => Arc::make_mut(&mut self.events).add(event),
            Record::EventsDismissed { numbers, .. } => Arc::make_mut(&mut self.events).remove(numbers),
            Record::BrokersMarked { marks, .. } => self.marks.clone_from(marks),
            Record::LevelRaised { level } => self.level = self.level.max(*level),
            Record::TopicDefaultsChanged { defaults, .. } => self.topic_defaults = defaults.clone(),
            Record::ThrottlesChanged { broker, rates } => self.set_throttles(*broker, rates.clone()),
            Record::BrokerRemoved { broker } => self.remove_broker(*broker),
            Record::TopicCreated {
                id,
                name,
                replicas,
                partitions,
                config,
                notes,
                created_at,
                creator,
                origin,
            } => {
                let mut topic = Topic {
                    id: *id,
                    name: name.clone(),
                    replicas: *replicas,
                    partitions: PartitionList::default(),
                    overrides: config.clone(),
                    notes: notes.clone(),
                    config: Arc::new(TopicConfig::with_overrides(config)?),
                    created_at: *created_at,
                    creator: creator.clone(),
                    held: BTreeMap::new(),
                    mirror: None,
                    soft_deletion: None,
                    renamed_id: None,
                    earlier_names: BTreeMap::new(),
                    undeletion: None,
                    stored_origin: *origin,
                    keys: None,
                };
                topic.add_partitions(partitions)?;
                return self.create_topic(topic);
            }
            Record::TopicPartitionsAdded { id, partitions } => {
                return self.change_topic(*id, |topic| {
                    if let Some(keys) = topic.keys.as_mut().map(Arc::make_mut) {
                        let earlier = keys.layout.earlier_counts.iter().copied();
                        keys.layout.earlier_counts = earlier.chain([topic.partitions.len() as u32]).collect();
                    }
                    topic.add_partitions(partitions)?;
                    if !topic.may_have_key_layout() {
                        topic.forget_checked_keys();
                    }
                    Ok(())
                });
            }
            Record::TopicKeysChanged { id, keys, .. } => {
                return self.change_topic(*id, |topic| {
                    topic.keys = Some(Arc::clone(keys));
                    Ok(())
                });
            }
            Record::PartitionsChanged { id, partitions } => {
                return self.change_topic(*id, |topic| topic.change_partitions(partitions));
            }
            Record::TopicConfigChanged { id, config, notes } => {
                return self.change_topic(*id, |topic| {
                    topic.config = Arc::new(TopicConfig::with_overrides(config)?);
                    topic.overrides = config.clone();
                    topic.notes = notes.clone();
                    Ok(())
                });
            }
            Record::MirrorChanged { id, change } => {
                self.forget_promoted_standby(*id, change);
                return self.change_topic(*id, |topic| {
                    let was_checked = topic.may_have_key_layout();
                    Arc::make_mut(topic.mirror.get_or_insert_default()).apply(change);
                    if matches!(change, MirrorChange::Returned(_)) {
                        topic.replace_origin(Origin::Returned);
                    }
                    if was_checked && !topic.may_have_key_layout() {
                        topic.forget_checked_keys();
                    }
                    Ok(())
                });
            }
            Record::SelectionsChanged(all) => self.selections.clone_from(all),
            Record::CopiesNoted(note) => self.apply_copy_note(note),
            Record::Archive(change) => self.apply_archive_change(change),
            Record::TopicSoftDeleted { id, deletion } => {
                self.change_topic(*id, |topic| {
                    topic.soft_deletion = Some(*deletion);
                    Ok(())
                })?;
                self.forget_stored_cuts(*id);
            }
            Record::TopicUndeleted { id, name, undeletion } => {
                if self.topic_named(name).is_some() {
                    return Err(Conflict::TopicExists(name.clone()));
                }
                if let Some(undeletion) = undeletion {
                    // The newcomer's renaming has no time of its own.
                    self.change_topics(
                        |topic| Some(topic.id) == undeletion.set_aside,
                        |topic| _ = topic.earlier_names.insert(name.to_string(), undeletion.at),
                    );
                }
                return self.change_topic(*id, |topic| {
                    (topic.name, topic.soft_deletion) = (name.clone(), None);
                    topic.undeletion.clone_from(undeletion);
                    topic.replace_origin(Origin::Undeleted);
                    // An operator wants this topic, so it does not give way to another undeletion.
                    topic.notes.is_auto_created = false;
                    Ok(())
                });
            }
            Record::TopicRenamed { id, name, public_id } => {
                if self.topic_named(name).is_some() {
                    return Err(Conflict::TopicExists(name.clone()));
                }
                let renamed = self.replicated_topic(*id).cloned().ok_or(Conflict::NoSuchTopic(*id))?;
                self.remember_name(&renamed);
                return self.change_topic(*id, |topic| {
                    topic.earlier_names.insert(topic.name.to_string(), topic.in_use_until());
                    (topic.name, topic.renamed_id) = (name.clone(), Some(*public_id));
                    Ok(())
                });
            }
            Record::TopicDeleted { id, deleted_at } => return self.delete_topic(*id, *deleted_at),
            Record::TopicDeletionConfirmed { id, broker } => self.confirm_deletion(*id, *broker),
            Record::TopicHeld { id, broker, partitions, missing } => {
                self.record_logs_on_disk(*id, *broker, *partitions, missing);
            }
            Record::ProducerIdsAllocated { broker: _, next } => return self.allocate_producer_ids(*next),
            Record::AclAdded(acl) => Arc::make_mut(&mut self.acls).add_role(acl),
            Record::AclRemoved(acl) => Arc::make_mut(&mut self.acls).remove_role(acl),
            Record::AclBindingAdded(binding) => Arc::make_mut(&mut self.acls).add_binding(binding),
            Record::AclBindingRemoved(binding) => Arc::make_mut(&mut self.acls).remove_binding(binding),
            Record::GroupConfigChanged { group, overrides } => {
                self.replace_group_config(group, overrides.clone())
            }
            Record::QuotasChanged { entity, values } => {
                Arc::make_mut(&mut self.quotas).replace(entity.clone(), values.clone());
            }
            Record::TokenIssued { hash, expires_at, issuer } => {
                self.tokens
                    .insert(*hash, Token { expires_at: *expires_at, redeemed: None, issuer: issuer.clone() });
            }
            Record::TokenRedeemed { hash, redeemer, broker } => {
                if let Some(token) = self.tokens.get_mut(hash) {
                    token.redeemed = Some((*redeemer, *broker));
                }
                self.next_broker = self.next_broker.max(BrokerId(broker.0.saturating_add(1)));
            }
            Record::TokenRemoved { hash } => _ = self.tokens.remove(hash),
            Record::AuthoritySet { sealed } => {
                self.authority = Some(sealed.clone());
                // A rotation is tied to the authority that it started with.
                Arc::make_mut(&mut self.logins).rotation = None;
            }
            Record::Login(record) => Arc::make_mut(&mut self.logins).apply(record),
            Record::CertificateRevoked { serial } => _ = self.revoked.insert(serial.clone()),
        }
        Ok(())
    }

    fn create_cluster(&mut self, given: &Arc<str>) -> Result<(), Conflict> {
        match &self.cluster_id {
            Some(have) if have != given => {
                Err(Conflict::Cluster { have: have.clone(), given: given.clone() })
            }
            _ => {
                self.cluster_id = Some(given.clone());
                Ok(())
            }
        }
    }

    /// Registers a restarted broker. It must not lead in the same leader epoch again, because new records
    /// could get the offset and epoch of lost ones. A broker that registers fenced loses its leaderships by
    /// separate records. One that is its own controller keeps them, with a new leader epoch.
    fn register_broker(&mut self, broker: &Broker) -> Result<(), Conflict> {
        let known = self.brokers.get(&broker.id);
        let have = known.map_or(0, |known| known.epoch);
        if broker.epoch <= have {
            return Err(Conflict::BrokerEpoch { broker: broker.id, have, given: broker.epoch });
        }
        let has_new_directory =
            known.is_some_and(|known| is_new_directory(known.directory, broker.directory));
        self.brokers.insert(broker.id, broker.clone());
        self.next_broker = self.next_broker.max(BrokerId(broker.id.0.saturating_add(1)));
        if broker.level < Feature::KeyLayouts.level() {
            // A broker that was rolled back appends records without checking their keys.
            self.change_topics(|topic| topic.keys.is_some(), |topic| topic.keys = None);
        }
        if broker.level < Feature::LocalStarts.level() {
            self.forget_local_starts();
        }
        if has_new_directory {
            self.forget_reported_logs(broker.id);
        }
        if broker.state == BrokerState::Unfenced {
            self.bump_leader_epochs(broker.id);
        }
        Ok(())
    }

    fn bump_leader_epochs(&mut self, broker: BrokerId) {
        let leads = |partition: &Partition| partition.leader == Some(broker);
        let bump = |topic: &mut Topic| {
            for partition in topic.partitions.clone().iter().filter(|p| leads(p)) {
                let mut partition = Partition::clone(partition);
                partition.leader_epoch.0 += 1;
                partition.partition_epoch += 1;
                topic.partitions.set(partition);
            }
        };
        self.change_topics(|topic| topic.partitions.iter().any(|p| leads(p)), bump);
    }

    /// Forgets the logs that a broker had in its previous data directory, where other replicas exist. A sole
    /// replica stays recorded, so that it does not silently restart empty.
    fn forget_reported_logs(&mut self, broker: BrokerId) {
        self.change_topics(
            |topic| {
                topic.held.contains_key(&broker) && topic.partitions.iter().all(|it| it.replicas.len() > 1)
            },
            |topic| _ = topic.held.remove(&broker),
        );
    }

    fn registered_broker(&mut self, broker: BrokerId, epoch: u64) -> Result<&mut Broker, Conflict> {
        let known = self.brokers.get_mut(&broker).filter(|known| known.epoch == epoch);
        known.ok_or(Conflict::NoSuchBroker { broker, given: epoch })
    }

    fn set_broker_state(&mut self, broker: BrokerId, epoch: u64, state: BrokerState) -> Result<(), Conflict> {
        let known = self.registered_broker(broker, epoch)?;
        known.state = state;
        if state == BrokerState::Unfenced && known.is_remembered {
            known.served_epoch = epoch;
        }
        Ok(())
    }

    /// Removes a broker. Topic deletions no longer wait for its confirmation.
    fn remove_broker(&mut self, broker: BrokerId) {
        self.brokers.remove(&broker);
        self.removed_brokers.insert(broker);
        self.throttles.remove(&Some(broker));
        self.marks.remove(broker);
        self.change_topics(|topic| topic.held.contains_key(&broker), |topic| _ = topic.held.remove(&broker));
        for id in self.deleted.clone().keys() {
            self.confirm_deletion(*id, broker);
        }
    }

    fn change_topics(&mut self, is_affected: impl Fn(&Topic) -> bool, change: impl Fn(&mut Topic)) {
        for known in self.topics.clone().by_id().filter(|topic| is_affected(topic)) {
            let mut topic = Topic::clone(known);
            change(&mut topic);
            self.topics.insert(topic);
        }
    }

    fn create_topic(&mut self, topic: Topic) -> Result<(), Conflict> {
        let known_id = self.replicated_topic(topic.id).is_some() || self.deleted.contains_key(&topic.id);
        if known_id || self.topic_named(&topic.name).is_some() {
            return Err(Conflict::TopicExists(topic.name));
        }
        self.topics.insert(topic);
        Ok(())
    }

    fn change_topic(
        &mut self,
        id: TopicId,
        change: impl FnOnce(&mut Topic) -> Result<(), Conflict>,
    ) -> Result<(), Conflict> {
        let known = self.replicated_topic(id).ok_or(Conflict::NoSuchTopic(id))?;
        let mut topic = Topic::clone(known);
        change(&mut topic)?;
        self.topics.insert(topic);
        Ok(())
    }

    fn delete_topic(&mut self, id: TopicId, deleted_at: Timestamp) -> Result<(), Conflict> {
        if self.replicated_topic(id).is_some_and(|topic| self.is_archived(topic)) {
            self.apply_archive_change(&ArchiveChange::Dropped(id));
        }
        let topic = self.topics.remove(id).ok_or(Conflict::NoSuchTopic(id))?;
        self.remember_name(&topic);

        let holders = topic.partitions.iter().flat_map(|p| &p.replicas).chain(topic.held.keys());
        let unconfirmed = holders.copied().filter(|id| self.brokers.contains_key(id)).collect_set();
        let partitions = topic.partitions.len() as u32;
        let name = topic.name.clone();
        if !unconfirmed.is_empty() {
            self.deleted.insert(id, DeletedTopic { id, name, deleted_at, partitions, unconfirmed });
        }
        Ok(())
    }

    /// The topic may have been deleted since the broker's report.
    fn record_logs_on_disk(
        &mut self,
        id: TopicId,
        broker: BrokerId,
        partitions: u32,
        missing: &BTreeSet<PartitionIndex>,
    ) {
        let Some(mut topic) = self.replicated_topic(id).map(|known| Topic::clone(known)) else { return };
        let held = topic.held.entry(broker).or_default();
        *held = held.merge_report(partitions, missing);
        self.topics.insert(topic);
    }

    pub(in crate::controller) fn confirm_deletion(&mut self, id: TopicId, broker: BrokerId) {
        let Some(topic) = self.deleted.get_mut(&id) else { return };
        topic.unconfirmed.remove(&broker);
        if topic.unconfirmed.is_empty() {
            self.deleted.remove(&id);
        }
    }

    fn allocate_producer_ids(&mut self, next: u64) -> Result<(), Conflict> {
        if next <= self.next_producer_id {
            return Err(Conflict::ProducerIds { have: self.next_producer_id, given: next });
        }
        self.next_producer_id = next;
        Ok(())
    }
}

impl Topic {
    fn add_partitions(&mut self, added: &[Partition]) -> Result<(), Conflict> {
        for partition in added {
            let expected = self.partitions.len() as u32;
            if partition.index.0 != expected {
                let given = partition.index;
                return Err(Conflict::PartitionNumber { topic: self.id, given, expected });
            }
            self.partitions.set(partition.clone());
        }
        Ok(())
    }

    fn change_partitions(&mut self, changed: &[Partition]) -> Result<(), Conflict> {
        for after in changed {
            let partition = TopicPartition { topic: self.id, partition: after.index };
            let given = after.partition_epoch;
            let before = self.partition(after.index);
            let before = before.ok_or(Conflict::PartitionEpoch { partition, have: 0, given })?;
            // An undeletion skips the epochs of the newcomer.
            let skips_epochs = self.soft_deletion.is_some() && after.leader_epoch > before.leader_epoch;
            let is_next_leadership = after.leader_epoch.0 == before.leader_epoch.0 + 1 || skips_epochs;
            let is_same_leadership =
                after.leader_epoch == before.leader_epoch && after.leader == before.leader;
            if given != before.partition_epoch + 1 || !(is_next_leadership || is_same_leadership) {
                return Err(Conflict::PartitionEpoch { partition, have: before.partition_epoch, given });
            }
            // Records of early releases omit the unclean leader epoch once the partition has recovered.
            let unclean_epoch = before.unclean_epoch.max(after.unclean_epoch);
            self.partitions.set(Partition { unclean_epoch, ..after.clone() });
        }
        self.update_replication_factor();
        Ok(())
    }

    /// Updates the replication factor once all partitions have the same number of target replicas.
    fn update_replication_factor(&mut self) {
        let mut counts = self.partitions.iter().map(|partition| partition.target_replicas().count() as u32);
        let Some(first) = counts.next() else { return };
        if first != self.replicas && counts.all(|count| count == first) {
            self.replicas = first;
        }
    }
}

/// Whether the directory id differs from a previously known one.
pub(in crate::controller) fn is_new_directory(before: [u8; 16], after: [u8; 16]) -> bool {
    before != [0; 16] && after != before
}
