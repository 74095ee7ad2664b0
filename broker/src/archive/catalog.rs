//! Keeps the catalog in the bucket current, during one term of the active controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_archive::catalog::{self, Catalog, CatalogPartition, CatalogTopic};
use quire_archive::{ArchiveError, Bucket, names};
use quire_engine::archive::cut::{archived_start, carry_forward};
use quire_engine::controller::archive::OUTDATED_CUT_TIME;
use quire_engine::controller::recovery::EPOCHS_SKIPPED;
use quire_engine::controller::{Image, Record, Request};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::cut::Cut;
use quire_protocol::{Offset, PartitionIndex, Timestamp, TopicPartition, is_internal_topic, limits};
use quire_shard::clock::Clock;
use quire_shard::metadata_log::Metadata;

use super::Archive;

pub(super) const OUTDATED: &str = "this cluster runs on older copies of its data directories, and keeps the bucket's newer catalog; \
    stop it, and run 'quire archive restore' in a new cluster, or 'quire cluster recover' to go on with this one";

/// The controller that writes the catalog. The simulator has its own.
pub trait CatalogHost {
    /// Returns the cluster's id.
    fn cluster_id(&self) -> &str;
    /// Returns the bucket, if the broker has one.
    fn bucket(&self) -> Result<&dyn Bucket, String>;
    /// Returns a position in the metadata log, and an image that covers at least that.
    fn metadata(&self) -> (u64, Arc<Image>);
    /// Returns the time that an append would get.
    fn now(&self) -> Timestamp;
    /// Fails unless this is still the controller of `term`.
    fn confirm_controller(&self, term: u64) -> impl Future<Output = Result<(), String>> + Send;
    /// Changes the metadata.
    fn propose(&self, request: Request) -> impl Future<Output = Result<(), String>> + Send;
}

/// Writes the catalogs of one term.
pub struct CatalogWriter {
    term: u64,
    /// The newest catalog in the bucket.
    pub(super) stored: Option<Catalog>,
    /// The highest index that a catalog has had; 0 if there has been none.
    last_index: u64,
    /// A catalog whose put has failed. It is repeated unchanged, because that put may still take effect.
    unconfirmed: Option<Catalog>,
    /// The newest cut that is wholly uploaded.
    cut: Option<Cut>,
    /// The newest heads that still have all records of that cut. Catalogs keep them, so that a restore undoes later trims.
    heads: BTreeMap<TopicPartition, ArchiveHead>,
    /// None of those heads was replaced up to this revision. Reporting a later one would allow the removal of their objects.
    revision: u64,
    /// Whether the loaded catalog is ahead of the metadata. It is then the better backup, and is not replaced.
    pub(super) is_outdated: bool,
}

impl CatalogWriter {
    /// Continues from the catalog of the previous controller.
    pub async fn load(host: &impl CatalogHost, term: u64) -> Result<CatalogWriter, String> {
        host.confirm_controller(term).await?;
        let (last_index, stored) = match catalog::load_newest(host.bucket()?, host.cluster_id()).await {
            Ok(newest) => (newest.as_ref().map_or(0, |it| it.index), newest),
            Err(ArchiveError::Bucket(error)) => return Err(error.message),
            Err(ArchiveError::Damaged { name, why, .. }) => {
                tracing::warn!(%name, why, "the archive's catalog is damaged; the next cut replaces it");
                (names::catalog_index(&name).unwrap_or_default(), None)
            }
        };
        let (_, image) = host.metadata();
        // A stale list shows an earlier catalog. Its cut must not replace the one that the metadata reports.
        let reported = image.archive().and_then(|state| state.cut_time);
        let cut = stored.as_ref().and_then(|it| it.cut.clone()).filter(|cut| Some(cut.time) >= reported);
        let revision = image.archive().map_or(0, |state| state.catalog_index);
        let heads = stored.as_ref().map(heads_in_cut).unwrap_or_default();
        let is_outdated =
            image.is_behind_archive() || stored.as_ref().is_some_and(|stored| is_ahead(stored, &image));
        if is_outdated {
            // The catalog may be that of this controller's successor.
            host.confirm_controller(term).await?;
            // The metadata keeps the verdict, because trims and deletions of topics would hide the difference.
            host.propose(Request::CatalogStored {
                index: revision,
                cuts: Vec::new(),
                cut_time: Some(OUTDATED_CUT_TIME),
            })
            .await?;
        }
        Ok(CatalogWriter { term, stored, last_index, unconfirmed: None, cut, heads, revision, is_outdated })
    }

    /// Takes an uploaded cut. Unless it `is_requested`, one that differs only in its time is dropped, so an idle cluster writes nothing.
    pub fn set_cut(&mut self, cut: Cut, image: &Image, is_requested: bool) {
        if is_requested
            || self.heads.iter().any(|(id, head)| head.start < archived_start(image, *id))
            || self.cut.as_ref().is_none_or(|it| it.partitions != cut.partitions || it.groups != cut.groups)
        {
            let catalog = build_catalog(image, Some(cut));
            (self.heads, self.cut) = (heads_in_cut(&catalog), catalog.cut);
            self.revision = image.archive().map_or(0, |state| state.revision);
        }
    }

    /// Whether a topic existed at the cut, and was archived only later.
    pub(super) fn lacks_topic(&self, image: &Image) -> bool {
        self.cut.as_ref().is_some_and(|cut| {
            let older = image.archived_topics().filter(|topic| topic.created_at < cut.time);
            older.filter_map(|topic| topic.partition_ids().next()).any(|id| !cut.partitions.contains_key(&id))
        })
    }

    /// Stores a catalog if anything in it has changed, and then allows the removal of the objects that only older ones needed.
    pub async fn update(&mut self, host: &impl CatalogHost) -> Result<(), String> {
        if self.is_outdated {
            return Err(OUTDATED.to_owned());
        }
        self.put(host).await?;
        let (index, image) = host.metadata();
        check_ready(&image)?;
        let Some(state) = image.archive() else { return Ok(()) };
        let mut next = build_catalog(&image, self.cut.take());
        self.cut.clone_from(&next.cut);
        self.undo_trims(&mut next, state.revision);
        let revision = self.revision.max(state.catalog_index);
        // After a damaged catalog or a stale list, this controller has no cut, or one that compaction may have passed.
        let is_lost = state.cut_time.is_some() && next.cut.is_none();
        let is_behind = |id| {
            is_lost
                || image.stored_cut(id)
                    > next.cut.as_ref().and_then(|cut| Some(cut.partitions.get(&id)?.stable_end()))
        };
        if image.archived_topics().flat_map(|topic| topic.partition_ids()).any(is_behind) {
            return Err("the bucket lacks the last cut, so the catalog waits for a new one".to_owned());
        }
        let cuts = risen_cuts(&image, &next);
        let cut_time = next.cut.as_ref().map(|cut| cut.time);
        if let Some(stored) = &self.stored {
            (next.index, next.written_at) = (stored.index, stored.written_at);
        }
        // A cluster that waits for a restore must not look like one that can be restored.
        if self.stored.as_ref() != Some(&next) && (self.last_index > 0 || !next.topics.is_empty()) {
            self.last_index = index.max(self.last_index.saturating_add(1));
            self.unconfirmed = Some(Catalog { index: self.last_index, written_at: host.now(), ..next });
            self.put(host).await?;
        } else if cuts.is_empty() && state.catalog_index == revision && state.cut_time >= cut_time {
            return Ok(());
        }
        // The put has then ended before the next controller's term, which therefore starts from this catalog.
        host.confirm_controller(self.term).await?;
        for first in (0..cuts.len().max(1)).step_by(limits::ARCHIVE_CUTS_MAX) {
            let cuts = cuts[first..].iter().take(limits::ARCHIVE_CUTS_MAX).copied().collect();
            host.propose(Request::CatalogStored { index: revision, cuts, cut_time }).await?;
        }
        Ok(())
    }

    /// Replaces the heads that have lost records since the cut. `next` is the catalog of `revision`.
    fn undo_trims(&mut self, next: &mut Catalog, mut revision: u64) {
        self.heads.retain(|id, _| next.cut.as_ref().is_some_and(|cut| cut.partitions.contains_key(id)));
        for topic in &mut next.topics {
            for (partition, it) in (0..).map(PartitionIndex).zip(&mut topic.partitions) {
                match (self.heads.get_mut(&TopicPartition { topic: topic.id, partition }), &mut it.head) {
                    (Some(kept), Some(head)) if kept.start < head.start => {
                        (*head, revision) = (kept.clone(), self.revision)
                    }
                    (Some(kept), Some(head)) => kept.clone_from(head),
                    _ => {}
                }
            }
        }
        self.revision = revision;
    }

    async fn put(&mut self, host: &impl CatalogHost) -> Result<(), String> {
        let Some(next) = &self.unconfirmed else { return Ok(()) };
        catalog::store(host.bucket()?, next).await.map_err(|error| error.message)?;
        self.stored = self.unconfirmed.take();
        Ok(())
    }
}

impl CatalogHost for Archive {
    fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    fn bucket(&self) -> Result<&dyn Bucket, String> {
        Ok(&**Archive::bucket(self).map_err(|error| error.message)?)
    }

    fn metadata(&self) -> (u64, Arc<Image>) {
        // The image is published before its position.
        (self.cluster.metadata.quorum().applied, self.cluster.metadata.image())
    }

    fn now(&self) -> Timestamp {
        self.clock.now().timestamp
    }

    async fn confirm_controller(&self, term: u64) -> Result<(), String> {
        Archive::confirm_controller(self, term).await
    }

    async fn propose(&self, request: Request) -> Result<(), String> {
        self.cluster.metadata.propose(request).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Returns the catalog of an image, without an index and a time. The image's heads must have reached the cut.
pub fn build_catalog(image: &Image, mut cut: Option<Cut>) -> Catalog {
    let cluster_id = image.cluster_id().unwrap_or_default();
    let topics = image.archived_topics().map(|topic| {
        let partitions =
            topic.partition_ids().zip(topic.partitions.iter()).map(|(id, partition)| CatalogPartition {
                head: image.archive_head(id).map(|head| (**head).clone()),
                leader_epoch: partition.leader_epoch,
            });
        CatalogTopic {
            id: topic.id,
            name: topic.name.clone(),
            replicas: topic.replicas,
            settings: topic.overrides.clone(),
            inert: topic.notes.inert.clone(),
            inherited: topic.notes.inherited.clone(),
            created_at: topic.created_at,
            creator: topic.creator.clone(),
            partitions: partitions.collect(),
        }
    });
    let unarchived =
        image.topics().filter(|topic| !image.is_archived(topic) && !is_internal_topic(&topic.name));
    let roles = image.acls().roles().cloned().map(Record::AclAdded);
    let bindings = image.acls().bindings().cloned().map(Record::AclBindingAdded);
    let quotas = image
        .quotas()
        .entries()
        .map(|(entity, values)| Record::QuotasChanged { entity: entity.clone(), values: values.clone() });
    let groups = image
        .configured_groups()
        .map(|(group, set)| Record::GroupConfigChanged { group: group.to_owned(), overrides: set.clone() });
    let defaults = Record::TopicDefaultsChanged {
        cluster_id: cluster_id.into(),
        defaults: image.topic_defaults().clone(),
    };
    if let Some(cut) = &mut cut {
        carry_forward(cut, image);
    }
    Catalog {
        cluster_id: cluster_id.into(),
        topics: topics.collect(),
        unarchived: unarchived.map(|topic| topic.name.clone()).collect(),
        records: roles
            .chain(bindings)
            .chain(quotas)
            .chain(groups)
            .chain([defaults])
            .map(|record| record.encode())
            .collect(),
        next_producer_id: image.next_producer_id(),
        cut,
        ..Catalog::default()
    }
}

/// Returns the heads of the cut's partitions.
fn heads_in_cut(catalog: &Catalog) -> BTreeMap<TopicPartition, ArchiveHead> {
    let topics = BTreeMap::from_iter(catalog.topics.iter().map(|topic| (topic.id, topic)));
    let ids = catalog.cut.iter().flat_map(|cut| cut.partitions.keys());
    ids.filter_map(|id| {
        Some((*id, topics.get(&id.topic)?.partitions.get(id.partition.0 as usize)?.head.clone()?))
    })
    .collect()
}

/// Fails while the metadata does not describe the whole archive.
pub(super) fn check_ready(image: &Image) -> Result<(), String> {
    match image.archived_topics().flat_map(|topic| topic.partition_ids()).find(|id| image.must_adopt(*id)) {
        Some(id) => Err(format!(
            "partition {} has not found its newest manifest since the recovery",
            image.partition_name(id)
        )),
        None => Ok(()),
    }
}

/// Whether the catalog has a head that the metadata never had, and no recovery since then makes the leaders adopt it.
pub(super) fn is_ahead(catalog: &Catalog, image: &Image) -> bool {
    // A recovery skips leader epochs and producer ids.
    let skipped = EPOCHS_SKIPPED / 2;
    let mut is_recovered = image.next_producer_id().saturating_sub(catalog.next_producer_id)
        >= u64::from(skipped) * limits::PRODUCER_ID_BLOCK;
    // A stale list can show an earlier catalog, with topics that have been removed since.
    let cut_order =
        catalog.cut.as_ref().map(|cut| cut.time).cmp(&image.archive().and_then(|state| state.cut_time));
    let mut has_unknown_head = false;
    for topic in catalog.topics.iter().filter(|topic| !image.awaits_archive_removal(topic.id)) {
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            let id = TopicPartition { topic: topic.id, partition: index };
            is_recovered |= image
                .partition(id)
                .is_some_and(|own| own.leader_epoch.0.saturating_sub(partition.leader_epoch.0) >= skipped);
            has_unknown_head |= partition.head.as_ref().is_some_and(|head| {
                image.archive_head(id).map_or(cut_order.is_gt(), |own| {
                    own.end < head.end || own.generation <= head.generation && **own != *head
                })
            });
        }
    }
    cut_order.is_ge() && has_unknown_head && !is_recovered
}

/// Returns the new limits of compaction. A record of an open transaction must replace no other, because a restore aborts it.
fn risen_cuts(image: &Image, catalog: &Catalog) -> Vec<(TopicPartition, Offset)> {
    let ends = catalog.cut.iter().flat_map(|cut| &cut.partitions).map(|(id, it)| (*id, it.stable_end()));
    let is_compacted =
        |id: &TopicPartition| image.topic(id.topic).is_some_and(|topic| topic.config.cleanup.compacts());
    ends.filter(|(id, end)| is_compacted(id) && image.stored_cut(*id) < Some(*end)).collect()
}
