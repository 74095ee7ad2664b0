//! Keeps the catalog in the bucket current, during one term of the active controller.
//!
//! No shard runs this code. It is in this crate because it needs both the engine and the archive, and the simulator drives it
//! without the broker.

mod transaction_facts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_archive::catalog::{self, Catalog, CatalogPartition, CatalogTopic};
use quire_archive::{ArchiveError, Bucket, BucketError, names};
use quire_engine::controller::image::archive::OUTDATED_CUT_TIME;
use quire_engine::controller::image::origin::EPOCHS_SKIPPED;
use quire_engine::controller::image::{Acl, Topic};
use quire_engine::controller::{Image, Record, Request};
use quire_engine::restore_point::{archived_start, carry_forward};
use quire_protocol::advice::Sentence;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::UploadLimits;
use quire_protocol::cut::Cut;
use quire_protocol::{
    CollectBTree, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, command, is_internal_topic,
    limits, sentence,
};

use crate::metadata_log::ProposeError;
pub use transaction_facts::TransactionFacts;

/// Why a cluster whose metadata is behind the bucket's catalog cannot use the archive.
pub const OUTDATED: &str =
    "this cluster runs on older copies of its data directories, or a copy has taken its archive over";

/// Returns [`OUTDATED`] with the remedy.
pub fn outdated_advice() -> Sentence {
    sentence!(
        "{OUTDATED}; stop it, and run '{}' in a new cluster, or '{}' to go on with this one",
        command!("archive restore"),
        command!("cluster recover")
    )
}

/// Operators select the archive's log messages by the broker's module.
const LOG_TARGET: &str = "quire_broker::archive::catalog";

/// A catalog whose heads were outdated for longer than this holds back the removal of all objects while it is kept.
const CATALOG_LAG_MAX: Duration = Duration::from_secs(30 * 60);

/// The controller that writes the catalog. The simulator has its own.
pub trait CatalogHost {
    fn cluster_id(&self) -> &str;
    /// Returns the bucket, if the broker has one.
    fn bucket(&self) -> Result<&dyn Bucket, CatalogError>;
    /// Returns a position in the metadata log, and an image that covers at least that.
    fn metadata(&self) -> (u64, Arc<Image>);
    /// Returns the time that an append would get.
    fn now(&self) -> Timestamp;
    /// Returns how long earlier restore points are kept; `None` while the clock cannot be trusted with that.
    fn restore_window(&self) -> Option<Duration>;
    /// Fails unless this is still the controller of `term`.
    fn confirm_controller(&self, term: u64) -> impl Future<Output = Result<(), CatalogError>> + Send;
    /// Changes the metadata.
    fn propose(&self, request: Request) -> impl Future<Output = Result<(), CatalogError>> + Send;
}

/// Why the catalog was not loaded or updated.
#[derive(Debug, thiserror::Error)]
pub enum CatalogError {
    /// Holds the reason why this broker has no bucket.
    #[error("{0}")]
    NoBucket(String),
    /// A request to the bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// Another controller may have been elected.
    #[error("no majority has confirmed the controller")]
    Unconfirmed,
    /// The metadata did not record the catalog.
    #[error(transparent)]
    Propose(ProposeError),
    /// The bucket's catalog is ahead of the metadata. A retry does not help.
    #[error("{OUTDATED}; the archive's status has the remedy")]
    Outdated,
    /// The metadata reports a later point than this controller has.
    #[error("the bucket lacks the last cut, so the catalog waits for a new one")]
    PointLost,
    /// Holds the partition's name.
    #[error("partition {0} has not found its newest manifest since the recovery")]
    NotAdopted(String),
}

/// Writes the catalogs of one term.
pub struct CatalogWriter {
    term: u64,
    /// The newest intact catalog in the bucket.
    pub stored: Option<Catalog>,
    /// The highest index that a catalog has had; 0 if there has been none.
    last_index: u64,
    /// The previous controller's last put may still arrive, under an index below this one.
    index_min: u64,
    /// A catalog whose put has failed. It is repeated unchanged, because that put may still take effect.
    unconfirmed: Option<Catalog>,
    /// Each topic's newest point that is wholly uploaded.
    latest: Option<Cut>,
    /// The same point with the times of its last change, so that an idle cluster writes nothing.
    cut: Option<Cut>,
    /// Whether an operator has asked for that point, and no catalog has it yet.
    is_checkpoint: bool,
    /// The newest heads that still have all records of that point. Catalogs keep them, so that a restore undoes later trims.
    heads: BTreeMap<TopicPartition, KeptHead>,
    /// Until when the stored catalog had only current heads.
    currency: Currency,
    /// The image that was last compared, and when an archived topic last changed.
    topics: (Arc<Image>, Timestamp),
    /// Whether the loaded catalog is ahead of the metadata. It is then the better backup, and is not replaced.
    pub is_outdated: bool,
    /// The facts about transactions that the next catalog gets.
    pub transactions: TransactionFacts,
}

struct KeptHead {
    head: ArchiveHead,
    currency: Currency,
}

/// Until when heads were current. Reporting a later revision allows the removal of their objects.
#[derive(Clone, Copy)]
struct Currency {
    revision: u64,
    at: Timestamp,
}

/// Returns how long a leader keeps the objects of a replaced manifest. The last restore point that names them is replaced a little later
/// than the manifest.
pub fn object_grace(window: Duration) -> Duration {
    window.max(UploadLimits::default().grace) + 2 * CATALOG_LAG_MAX
}

impl CatalogWriter {
    /// Continues from the catalog of the previous controller.
    pub async fn load(host: &impl CatalogHost, term: u64) -> Result<CatalogWriter, CatalogError> {
        host.confirm_controller(term).await?;
        let (bucket, cluster) = (host.bucket()?, host.cluster_id());
        let (last_index, stored) = match catalog::load_newest(bucket, cluster).await {
            Ok(newest) => (newest.as_ref().map_or(0, |it| it.index), newest),
            Err(ArchiveError::Bucket(error)) => return Err(error.into()),
            Err(ArchiveError::Damaged { name, why, .. }) => {
                tracing::warn!(target: LOG_TARGET, %name, why, "the archive's catalog is damaged; the next cut replaces it");
                let index = names::catalog_index(&name).unwrap_or_default();
                (index, catalog::load_intact(bucket, cluster, index).await?)
            }
        };
        let (position, image) = host.metadata();
        let newest = stored.as_ref().filter(|it| it.index == last_index);
        // A stale list shows an earlier catalog. Its point must not replace the one that the metadata reports, and leaders may already
        // remove the objects of its heads.
        let reported = image.archive().and_then(|state| state.cut_time);
        let revision = image.archive().map_or(0, |state| state.catalog_index);
        let current = newest.filter(|it| it.revision.is_none_or(|it| it >= revision));
        let cut = current.and_then(|it| it.cut.clone()).filter(|cut| Some(cut.newest_time()) >= reported);
        let currency = Currency { revision, at: stored.as_ref().map_or(host.now(), |it| it.written_at) };
        let heads = current.into_iter().flat_map(Catalog::heads);
        let heads = heads.map(|(id, head)| (id, KeptHead { head: head.clone(), currency })).collect_map();
        let is_outdated = image.is_behind_archive() || newest.is_some_and(|stored| is_ahead(stored, &image));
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
        Ok(CatalogWriter {
            term,
            transactions: stored.as_ref().map(TransactionFacts::of).unwrap_or_default(),
            stored,
            last_index,
            index_min: position.max(last_index.saturating_add(1)).saturating_add(1),
            unconfirmed: None,
            latest: cut.clone(),
            cut,
            is_checkpoint: false,
            heads,
            currency,
            topics: (image, host.now()),
            is_outdated,
        })
    }

    /// Whether the catalog that was just loaded has changes that this cluster never made, although it has no newer records.
    pub fn has_foreign_catalog(&self) -> bool {
        let Some(stored) = &self.stored else { return false };
        let image = &self.topics.0;
        !self.is_outdated
            && stored.revision > image.archive().map(|state| state.revision)
            && !is_recovered(stored, image)
    }

    /// Returns each topic's newest uploaded point. After [`CatalogWriter::update`], the bucket restores the same records.
    pub fn latest_point(&self) -> Option<&Cut> {
        self.latest.as_ref()
    }

    /// Takes the uploaded point of some topics. Unless it `is_checkpoint`, one that differs only in its times causes no catalog.
    pub fn add_point(&mut self, part: Cut, host: &impl CatalogHost, is_checkpoint: bool) {
        let (_, image) = host.metadata();
        let currency =
            Currency { revision: image.archive().map_or(0, |state| state.revision), at: host.now() };
        let mut has_later_start = false;
        for id in part.partitions.keys() {
            has_later_start |=
                self.heads.remove(id).is_some_and(|kept| kept.head.start < archived_start(&image, *id));
            self.heads.extend(
                image.archive_head(*id).map(|head| (*id, KeptHead { head: (**head).clone(), currency })),
            );
        }
        let latest = self.latest.get_or_insert_default();
        carry_forward(latest, &image);
        latest.merge(part);
        let is_same = |cut: &Cut| (&cut.partitions, &cut.groups) == (&latest.partitions, &latest.groups);
        if is_checkpoint || has_later_start || !self.cut.as_ref().is_some_and(is_same) {
            self.cut = Some(latest.clone());
        }
        self.is_checkpoint |= is_checkpoint;
    }

    /// Notes when an archived topic was deleted or got other settings. Returns whether one was since the last call.
    pub fn observe_topics(&mut self, host: &impl CatalogHost) -> bool {
        let (_, image) = host.metadata();
        let before = std::mem::replace(&mut self.topics.0, image.clone());
        let definition = |topic: &Topic| {
            (topic.name.clone(), topic.overrides.clone(), topic.notes.clone(), topic.soft_deletion)
        };
        let has_changed = image.topic_changes(&before).any(|change| {
            let old = change.before.filter(|topic| before.is_archived(topic));
            old.is_some_and(|old| change.after.is_none_or(|new| definition(old) != definition(new)))
        });
        if has_changed {
            self.topics.1 = host.now();
        }
        has_changed
    }

    /// Returns the dropped topics that no catalog needs. It is valid after a successful [`CatalogWriter::update`].
    pub fn removable_topics(&self) -> BTreeSet<TopicId> {
        let image = &self.topics.0;
        let newest = self.stored.iter().flat_map(|it| &it.topics).map(|topic| topic.id).collect_set();
        let earlier = self.stored.iter().flat_map(Catalog::dropped_topics).map(|(id, _)| *id).collect_set();
        let is_needed = |id: &TopicId| {
            newest.contains(id) || (earlier.contains(id) && image.keeps_for_restore_points(*id))
        };
        image.archive_removals().filter(|id| !is_needed(id)).collect_set()
    }

    /// Stores a catalog if anything in it has changed, and then allows the removal of the objects that only older ones needed.
    pub async fn update(&mut self, host: &impl CatalogHost) -> Result<(), CatalogError> {
        if self.is_outdated {
            return Err(CatalogError::Outdated);
        }
        self.put(host).await?;
        self.observe_topics(host);
        let (index, image) = host.metadata();
        check_ready(&image)?;
        let Some(state) = image.archive() else { return Ok(()) };
        let mut next = build_catalog(&image, self.cut.take());
        self.cut.clone_from(&next.cut);
        self.transactions.fill(&mut next);
        self.latest.iter_mut().for_each(|latest| carry_forward(latest, &image));
        let currency =
            self.undo_trims(&image, &mut next, Currency { revision: state.revision, at: host.now() });
        next.revision = Some(currency.revision);
        // After a damaged catalog or a stale list, this controller has no point, or one that compaction may have passed.
        let is_lost = state.cut_time.is_some() && next.cut.is_none();
        let is_behind = |id| {
            is_lost
                || image.stored_cut(id)
                    > next.cut.as_ref().and_then(|cut| Some(cut.partitions.get(&id)?.stable_end()))
        };
        if image.archived_topics().flat_map(|topic| topic.partition_ids()).any(is_behind) {
            return Err(CatalogError::PointLost);
        }
        let cuts = risen_cuts(&image, &next);
        let cut_time = next.cut.as_ref().map(Cut::newest_time);
        // A cluster that waits for a restore must not look like one that can be restored.
        let is_due = self.must_replace(&mut next, host) && (self.last_index > 0 || !next.topics.is_empty());
        if is_due {
            host.confirm_controller(self.term).await?;
            self.last_index = index.max(self.last_index.saturating_add(1)).max(self.index_min);
            self.unconfirmed = Some(self.succeed(next, host));
            self.put(host).await?;
        }
        self.currency = currency;
        let held = self.stored.iter().flat_map(|it| &it.earlier).filter_map(|point| point.held_revision);
        let revision = held.fold(currency.revision, Ord::min).max(state.catalog_index);
        if !is_due && cuts.is_empty() && state.catalog_index == revision && state.cut_time >= cut_time {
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

    /// Whether `next` has other contents than the stored catalog, or one of that catalog's points has expired.
    fn must_replace(&self, next: &mut Catalog, host: &impl CatalogHost) -> bool {
        let Some(stored) = self.stored.as_ref().filter(|it| it.index == self.last_index) else { return true };
        (next.index, next.written_at, next.time) = (stored.index, stored.written_at, stored.time);
        (next.is_checkpoint, next.earlier) = (stored.is_checkpoint, stored.earlier.clone());
        let oldest = stored.earlier.first().zip(host.restore_window());
        next != stored || oldest.is_some_and(|(point, window)| point.has_expired(host.now(), window))
    }

    /// Completes the catalog that replaces the stored one.
    fn succeed(&mut self, next: Catalog, host: &impl CatalogHost) -> Catalog {
        let is_checkpoint = std::mem::take(&mut self.is_checkpoint);
        let mut next = Catalog {
            index: self.last_index,
            written_at: host.now(),
            is_checkpoint,
            earlier: Vec::new(),
            ..next
        };
        let window = host.restore_window();
        let lag = Duration::from_millis(next.written_at.0.saturating_sub(self.currency.at.0).max(0) as u64);
        let held_revision =
            (lag > CATALOG_LAG_MAX.min(window.unwrap_or_default())).then_some(self.currency.revision);
        next.succeed(self.stored.as_ref(), self.topics.1, held_revision);
        window.into_iter().for_each(|window| next.thin_points(window));
        next
    }

    /// Replaces the heads that have lost records since their point. The heads of `next` are `current`; returns until when all were.
    fn undo_trims(&mut self, image: &Image, next: &mut Catalog, current: Currency) -> Currency {
        self.heads.retain(|id, _| next.cut.as_ref().is_some_and(|cut| cut.partitions.contains_key(id)));
        let mut all = current;
        for topic in &mut next.topics {
            for (partition, it) in (0..).map(PartitionIndex).zip(&mut topic.partitions) {
                let id = TopicPartition { topic: topic.id, partition };
                match (self.heads.get_mut(&id), &mut it.head) {
                    (Some(kept), Some(head))
                        if kept.head.start < head.start || image.was_rewound(id, &kept.head) =>
                    {
                        head.clone_from(&kept.head);
                        all.revision = all.revision.min(kept.currency.revision);
                        all.at = all.at.min(kept.currency.at);
                    }
                    (Some(kept), Some(head)) => *kept = KeptHead { head: head.clone(), currency: current },
                    _ => {}
                }
            }
        }
        all
    }

    async fn put(&mut self, host: &impl CatalogHost) -> Result<(), CatalogError> {
        let Some(next) = &self.unconfirmed else { return Ok(()) };
        catalog::store(host.bucket()?, next).await?;
        if let Err(error) = catalog::remove_others(host.bucket()?, next).await {
            tracing::debug!(target: LOG_TARGET, %error, "old catalogs stay until the next one is stored");
        }
        self.stored = self.unconfirmed.take();
        Ok(())
    }
}

/// Returns the catalog of an image, without an index and a time. The image's heads must have reached the point.
fn build_catalog(image: &Image, mut cut: Option<Cut>) -> Catalog {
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
            earlier_counts: topic.earlier_counts().to_vec(),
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
    let users = || image.logins().users().filter(|user| *user.name != *Acl::ADMINISTRATOR);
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
        users: users().map(|user| Arc::clone(&user.name)).collect(),
        revoked_users: Some(
            users().filter(|user| user.is_revoked()).map(|user| Arc::clone(&user.name)).collect_set(),
        ),
        cut,
        ..Catalog::default()
    }
}

/// Fails while the metadata does not describe the whole archive.
pub fn check_ready(image: &Image) -> Result<(), CatalogError> {
    match image.archived_topics().flat_map(|topic| topic.partition_ids()).find(|id| image.must_adopt(*id)) {
        Some(id) => Err(CatalogError::NotAdopted(image.partition_name(id))),
        None => Ok(()),
    }
}

/// Whether the catalog has a head that the metadata never had, and no recovery since then makes the leaders adopt it.
pub fn is_ahead(catalog: &Catalog, image: &Image) -> bool {
    // A stale list can show an earlier catalog, with topics that have been removed since.
    let cut_order =
        catalog.cut.as_ref().map(Cut::newest_time).cmp(&image.archive().and_then(|state| state.cut_time));
    let mut has_unknown_head = false;
    for topic in catalog.topics.iter().filter(|topic| !image.awaits_archive_removal(topic.id)) {
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            let id = TopicPartition { topic: topic.id, partition: index };
            has_unknown_head |= partition.head.as_ref().is_some_and(|head| {
                image.archive_head(id).map_or(cut_order.is_gt(), |own| {
                    own.end < head.end && !image.was_rewound(id, head)
                        || own.generation <= head.generation && **own != *head
                })
            });
        }
    }
    cut_order.is_ge() && has_unknown_head && !is_recovered(catalog, image)
}

/// Whether the metadata was recovered after the catalog was written. A recovery skips leader epochs and producer ids.
fn is_recovered(catalog: &Catalog, image: &Image) -> bool {
    let skipped = EPOCHS_SKIPPED / 2;
    if image.next_producer_id().saturating_sub(catalog.next_producer_id)
        >= u64::from(skipped) * limits::PRODUCER_ID_BLOCK
    {
        return true;
    }

    catalog.topics.iter().filter(|topic| !image.awaits_archive_removal(topic.id)).any(|topic| {
        (0..).map(PartitionIndex).zip(&topic.partitions).any(|(index, partition)| {
            let own = image.partition(TopicPartition { topic: topic.id, partition: index });
            own.is_some_and(|own| own.leader_epoch.0.saturating_sub(partition.leader_epoch.0) >= skipped)
        })
    })
}

/// Returns the new limits of compaction. A record of an open transaction must replace no other, because a restore aborts it.
fn risen_cuts(image: &Image, catalog: &Catalog) -> Vec<(TopicPartition, Offset)> {
    let ends = catalog.cut.iter().flat_map(|cut| &cut.partitions).map(|(id, it)| (*id, it.stable_end()));
    let is_compacted =
        |id: &TopicPartition| image.topic(id.topic).is_some_and(|topic| topic.config.cleanup.compacts());
    // The point of such a head says nothing about the records that have its offsets now.
    let rewound = catalog.heads().filter(|(id, head)| image.was_rewound(*id, head)).collect_map();
    ends.filter(|(id, end)| {
        is_compacted(id) && !rewound.contains_key(id) && image.stored_cut(*id) < Some(*end)
    })
    .collect()
}
