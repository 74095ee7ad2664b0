//! Adapts the metadata records of a lost cluster to this one. A request can be repeated.
//!
//! The lost cluster went on after its last catalog, and its clients may still run. Leader epochs and producer ids therefore skip a range.

use std::sync::Arc;

use quire_protocol::{LeaderEpoch, PartitionIndex, is_internal_topic, limits};

use crate::Random;
use crate::controller::image::archive::ArchiveChange;
use crate::controller::image::keys::TopicKeys;
use crate::controller::image::logins::LoginRecord;
use crate::controller::image::origin::{EPOCHS_SKIPPED, Origin};
use crate::controller::image::settings::{MIN_ISR_KEY, requested_value_key};
use crate::controller::image::{Image, Partition};
use crate::controller::partitions::placement::new_partition;
use crate::controller::refusal::Result;
use crate::controller::{Feature, Record, Refusal, archive, topics};

/// A restore skips this many producer ids. A broker drops a block that lies this far behind.
pub const PRODUCER_IDS_SKIPPED: u64 = 1 << 32;

/// Returns the partitions of a lost topic with these leader epochs, for [`crate::controller::Request::Restore`].
pub fn unplaced_partitions(epochs: impl IntoIterator<Item = LeaderEpoch>) -> Vec<Partition> {
    let empty = new_partition(&Image::default(), PartitionIndex(0), Vec::new());
    epochs
        .into_iter()
        .zip(0..)
        .map(|(leader_epoch, index)| Partition {
            index: PartitionIndex(index),
            leader_epoch,
            ..empty.clone()
        })
        .collect()
}

pub(crate) fn decide(image: &Image, random: &mut dyn Random, given: Vec<Record>) -> Result<Vec<Record>> {
    if given.len() > limits::ACCESS_ITEMS_AT_ONCE {
        return Err(Refusal::TooMany {
            what: "restored records from one request",
            max: limits::ACCESS_ITEMS_AT_ONCE,
        });
    }
    let mut records = archive::enable(image);
    let mut after = image.with_records(&records);
    for record in given {
        let Some(record) = adapt(image, &after, random, record)? else { continue };
        let raise = match &record {
            Record::TopicDefaultsChanged { defaults, .. } => {
                topics::settings::raise_level_for(&after, defaults)?
            }
            _ => Vec::new(),
        };
        for record in raise.into_iter().chain([record]) {
            after.apply(&record).map_err(refusal)?;
            records.push(record);
        }
    }
    Ok(records)
}

/// Returns the record to store; `None` if the cluster has its effect already. `image` includes the request's earlier records.
fn adapt(
    before: &Image,
    image: &Image,
    random: &mut dyn Random,
    mut record: Record,
) -> Result<Option<Record>> {
    let is_new = match &mut record {
        Record::TopicCreated { id, .. } if image.topic(*id).is_some() => false,
        Record::TopicCreated { id, name, replicas, partitions, config, notes, origin, .. } => {
            topics::check_name(name)?;
            if is_internal_topic(name) || image.topic_named(name).is_some() {
                return Err(Refusal::TopicExists { name: name.to_string() });
            }
            let is_deleted = image.replicated_topic(*id).is_some() || image.deleted_topic(*id).is_some();
            if is_deleted || image.awaits_archive_removal(*id) {
                return Err(refusal(format!("topic \"{name}\" is being deleted")));
            }
            let count = partitions.len() as u32;
            topics::check_partitions(count, 1)?;
            topics::check_replicas(image, *replicas)?;
            for (partition, mut placed) in partitions.iter_mut().zip(topics::assign_replicas(
                image,
                random,
                None,
                0..count,
                *replicas,
                None,
            )?) {
                placed.leader_epoch = LeaderEpoch(partition.leader_epoch.0.saturating_add(EPOCHS_SKIPPED));
                i32::try_from(placed.leader_epoch.0)
                    .map_err(|_| refusal(format!("topic \"{name}\" has no leader epochs left")))?;
                *partition = placed;
            }
            topics::inherit_leader_epochs(image, name, partitions);
            *origin = Some(Origin::Restored);
            if let Some(min) =
                config.get_mut(MIN_ISR_KEY).filter(|min| min.parse().is_ok_and(|min: u32| min > *replicas))
            {
                let requested = std::mem::replace(min, replicas.to_string());
                notes.inert.entry(requested_value_key(MIN_ISR_KEY)).or_insert(requested);
            }
            true
        }
        // A head comes with its topic, because a leader must not accept a record without it.
        Record::Archive(ArchiveChange::Heads(heads)) => {
            heads.retain(|(id, _)| before.topic(id.topic).is_none() && image.partition(*id).is_some());
            !heads.is_empty()
        }
        // Only the earlier counts hold for the restored records. The leaders scan those for the rest.
        Record::TopicKeysChanged { cluster_id, id, keys } => {
            let Some(topic) = image.topic(*id) else { return Ok(None) };
            *cluster_id = image.cluster_id.clone().unwrap_or_default();
            *keys = Arc::new(TopicKeys::before_scan(topic, &keys.layout.earlier_counts));
            before.topic(*id).is_none() && image.supports(Feature::KeyLayouts)
        }
        Record::ProducerIdsAllocated { next, .. } => {
            *next = image.next_producer_id().max(*next).saturating_add(PRODUCER_IDS_SKIPPED);
            i64::try_from(*next).map_err(|_| Refusal::ProducerIdsExhausted)?;
            true
        }
        // The operator set this cluster's defaults later, so they win.
        Record::TopicDefaultsChanged { cluster_id, defaults } => {
            *cluster_id = image.cluster_id.clone().unwrap_or_default();
            defaults.0.extend(image.topic_defaults().0.clone());
            defaults != image.topic_defaults()
        }
        // A group's settings are valid only together, so those of the two clusters are not merged.
        Record::GroupConfigChanged { group, .. } => image.group_overrides(group).is_empty(),
        Record::AclAdded(acl) => !image.acls.has_role(acl),
        Record::AclBindingAdded(binding) => !image.acls.has_binding(binding),
        Record::QuotasChanged { .. } => true,
        // A catalog has no credentials. A user that the operator has created here is newer, so it wins.
        Record::Login(LoginRecord::UserSet(user)) if user.is_revoked() || user.is_reserved => {
            image.logins().user(&user.name).is_none_or(|known| known.is_reserved && user.is_revoked())
        }
        _ => return Err(refusal("the catalog has a kind of record that does not belong there")),
    };
    Ok(is_new.then_some(record))
}

fn refusal(why: impl ToString) -> Refusal {
    Refusal::Restore { why: why.to_string() }
}
