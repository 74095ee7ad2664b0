//! The steps of a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_archive::catalog::{Catalog, CatalogTopic};
use quire_archive::erased::drop_erased;
use quire_archive::group_rewind::rewind_groups;
use quire_archive::lost_users::{RestoredUser, add_later_revocations, list_lost_users};
use quire_archive::restore::{PartitionPlan, list_losses, list_warnings};
use quire_archive::salvage::skip_damage;
use quire_archive::select::find_whole_point;
use quire_archive::{ArchiveError, names};
use quire_base::random::random;
use quire_engine::controller::image::archive::ArchiveChange;
use quire_engine::controller::image::keys::TopicKeys;
use quire_engine::controller::image::logins::{LoginRecord, Series, User};
use quire_engine::controller::topics::restore::unplaced_partitions;
use quire_engine::controller::{ConfigNotes, Feature, Record, Request};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::advice::Sentence;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::{CollectBTree, PartitionIndex, TopicId, TopicPartition, limits, sentence};
use quire_shard::error::{RequestError, Result};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::permissions::apply_later_restrictions;
use super::{JobState, RestoreOptions, RestoreReport, not_possible, offsets};
use crate::archive::Archive;
use crate::archive::copied::copied_advice;

/// Each partition may hold one object in memory.
const PARTITIONS_AT_ONCE: usize = 8;
const REQUESTS_AT_ONCE: usize = 16;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
const EXPIRED_PERCENT_WARNED_MIN: u128 = 10;

pub(super) type Heads = Vec<(TopicPartition, ArchiveHead)>;

pub(super) struct RestoreJob {
    pub(super) archive: Arc<Archive>,
    pub(super) catalog: Catalog,
    pub(super) options: RestoreOptions,
    /// The warnings about the choice of the catalog, and about its damage.
    pub(super) warnings: Vec<Sentence>,
    pub(super) state: watch::Sender<JobState>,
}

impl RestoreJob {
    pub(super) async fn run(&mut self) -> Result<RestoreReport> {
        // Enabling the archive would take it over.
        if self.archive.is_read_only() {
            return Err(not_possible(copied_advice()));
        }
        self.archive.enable().await?;
        match self.options.topic {
            Some(_) => Box::pin(self.fall_back_to_whole_point()).await?,
            None => Box::pin(self.begin()).await?,
        }
        let erased = drop_erased(&**self.archive.bucket()?, &mut self.catalog).await.map_err(not_possible)?;
        if let (Some(_), Some(why)) = (&self.options.topic, erased.first()) {
            return Err(not_possible(why));
        }
        self.warnings.extend(erased.into_iter().map(Sentence::from));
        let rewound = rewind_groups(&**self.archive.bucket()?, &mut self.catalog).await;
        self.warnings.extend(rewound.map_err(not_possible)?.into_iter().map(Sentence::from));
        if self.archive.is_rehearsal {
            self.warnings.push(
                "this is a rehearsal: the cluster writes to archive.rehearsal_dir, and not to the bucket"
                    .into(),
            );
        }
        if self.options.skips_damage {
            self.state.send_replace(JobState::Running("the bucket is searched for damage".to_owned()));
            let skipped = skip_damage(&**self.archive.bucket()?, &mut self.catalog).await;
            self.warnings.extend(skipped.map_err(not_possible)?.into_iter().map(Sentence::from));
        }
        match self.options.topic {
            Some(_) => Box::pin(self.copy_topic()).await,
            None => {
                let newest = add_later_revocations(&**self.archive.bucket()?, &mut self.catalog).await;
                if let Some(newest) = newest.map_err(|error| not_possible(error.message))? {
                    self.warnings.extend(apply_later_restrictions(&mut self.catalog.records, &newest));
                }
                Box::pin(self.restore_cluster()).await
            }
        }
    }

    /// Settles the restore point, and claims the lost cluster's folder, so that the lost cluster deletes nothing if it ever runs again.
    async fn begin(&mut self) -> Result<()> {
        let archive = Arc::clone(&self.archive);
        let Archive { cluster_id, is_rehearsal, .. } = &*archive;
        let bucket = &**archive.bucket()?;
        let lost = self.catalog.cluster_id.clone();
        if !is_rehearsal {
            bucket
                .put(&names::claim(&lost, cluster_id), vec![cluster_id.to_string().into()])
                .await
                .map_err(not_possible)?;
        }
        if self.archive.load_origin().await?.is_some() {
            return Ok(());
        }
        self.fall_back_to_whole_point().await?;
        bucket.put(&names::origin(cluster_id), vec![self.catalog.name().into()]).await.map_err(not_possible)
    }

    /// Takes an earlier restore point if the bucket is a copy that lacks objects of the newest.
    async fn fall_back_to_whole_point(&mut self) -> Result<()> {
        if self.options.at.is_some() || self.options.skips_damage {
            return Ok(());
        }
        let found =
            find_whole_point(&**self.archive.bucket()?, &self.catalog, self.options.topic.as_deref()).await;
        if let Some((whole, warning)) = found.map_err(not_possible)? {
            self.catalog = whole;
            self.warnings.push(warning.into());
        }
        Ok(())
    }

    async fn restore_cluster(&self) -> Result<RestoreReport> {
        let RestoreJob { archive, catalog, .. } = self;
        let unmarked = archive.unmarked_topics(catalog).await?;
        let image = archive.cluster.metadata.image();
        let missing =
            Vec::from_iter(unmarked.iter().copied().filter(|topic| image.topic(topic.id).is_none()));
        // After the first topic, a repetition could bring back a permission that an administrator has removed.
        if missing.len() == catalog.topics.len() {
            self.restore_settings().await?;
        }
        let mut heads = self.store_partitions(&missing).await?;
        let refused = self.restore_groups(catalog, &missing).await?;
        // The creation of an existing topic only adds its mark.
        let creations = unmarked
            .iter()
            .map(|topic| self.create_topic(topic, heads.remove(&topic.id).unwrap_or(Ok(Vec::new()))));
        let errors = self.run_all("topics", REQUESTS_AT_ONCE, creations.collect()).await?;
        let mut report = self.count_restored(catalog);
        report.errors = errors.into_iter().flatten().collect();
        report.warnings.extend(refused.into_iter().chain(list_warnings(catalog)).map(Sentence::from));
        let logins = Arc::clone(archive.cluster.metadata.image().logins());
        report.warnings.extend(list_lost_users(catalog, |name| match logins.user(name) {
            Some(user) if user.is_revoked() => RestoredUser::Revoked,
            Some(user) if !user.is_reserved => RestoredUser::Active,
            _ => RestoredUser::Missing,
        }));
        let unmarked = unmarked.iter().map(|topic| topic.id).collect_set();
        for topic in
            catalog.topics.iter().filter(|it| !unmarked.contains(&it.id) && image.topic(it.id).is_none())
        {
            report
                .warnings
                .push(sentence!("topic \"{}\" was deleted after its restore, and stays deleted", topic.name));
        }
        Ok(report)
    }

    /// Restores the permissions, revocations, quotas, defaults and groups' settings, and skips the lost cluster's producer ids.
    async fn restore_settings(&self) -> Result<()> {
        let broker = self.archive.cluster.broker;
        let next = self.catalog.next_producer_id;
        let mut records = vec![Record::ProducerIdsAllocated { broker, next }];
        for bytes in &self.catalog.records {
            records.push(
                Record::decode(bytes)
                    .map_err(|why| not_possible(format!("a record of the catalog is unreadable: {why}")))?,
            );
        }
        records.extend(self.user_records());
        // No state between two requests may allow more than the result.
        records.sort_by_key(|record| match record {
            Record::AclBindingAdded(binding) => !binding.is_denial(),
            other => !matches!(other, Record::Login(_)),
        });
        // The settings of a group can be several times as large as a permission.
        let (groups, others): (Vec<_>, Vec<_>) =
            records.into_iter().partition(|record| matches!(record, Record::GroupConfigChanged { .. }));
        let groups = groups.chunks(limits::RAFT_APPEND_BYTES / limits::GROUP_CONFIG_BYTES_MAX);
        for records in others.chunks(limits::ACCESS_ITEMS_AT_ONCE).chain(groups) {
            self.propose(records).await?;
        }
        Ok(())
    }

    /// Returns an entry for each user, so that tokens and outside certificates get no permission that they lacked in the lost cluster.
    fn user_records(&self) -> Vec<Record> {
        let now = self.archive.clock.now().timestamp;
        let entry = |name: &Arc<str>| {
            let user = User::without_credentials(name, Series(u64::from_le_bytes(random()).max(1)), now);
            Record::Login(LoginRecord::UserSet(Arc::new(User {
                is_reserved: !self.catalog.is_revoked(name),
                ..user
            })))
        };
        self.catalog.users.iter().map(entry).collect()
    }

    /// Returns each topic's heads, or a damaged object that it needs.
    async fn store_partitions(&self, topics: &[&CatalogTopic]) -> Result<BTreeMap<TopicId, Result<Heads>>> {
        let mut ids = Vec::new();
        let mut stores = Vec::new();
        for &topic in topics {
            for partition in (0..topic.partitions.len() as u32).map(PartitionIndex) {
                ids.push(TopicPartition { topic: topic.id, partition });
                stores.push(self.retry(move || self.store_partition(topic, partition)));
            }
        }
        let stored = self.run_all("partitions", PARTITIONS_AT_ONCE, stores).await?;
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (id, head) in ids.into_iter().zip(stored) {
            by_topic.entry(id.topic).or_default().push(head.map(|head| (id, head)));
        }
        Ok(by_topic.into_iter().map(|(topic, heads)| (topic, heads.into_iter().collect())).collect_map())
    }

    /// The inner error concerns only this partition.
    async fn store_partition(
        &self,
        topic: &CatalogTopic,
        index: PartitionIndex,
    ) -> Result<Result<ArchiveHead>> {
        let bucket = &**self.archive.bucket()?;
        let now = self.archive.clock.now().timestamp;
        let stored = async {
            let plan = PartitionPlan::load(bucket, &self.catalog, topic, index).await?;
            plan.store(bucket, &self.archive.cluster_id, now, u64::from_le_bytes(random())).await
        };
        match stored.await {
            Err(ArchiveError::Bucket(error)) => Err(RequestError::unavailable(&error.message)),
            result => Ok(result.map_err(damage_error)),
        }
    }

    /// Returns warnings about the groups that lack offsets.
    pub(super) async fn restore_groups(
        &self,
        catalog: &Catalog,
        topics: &[&CatalogTopic],
    ) -> Result<BTreeSet<String>> {
        let topics = topics.iter().map(|topic| (topic.id, topic.partitions.len() as u32)).collect_map();
        let parts = catalog.cut.as_ref().map(|cut| offsets::split(cut, &topics)).unwrap_or_default();
        let mut sends = Vec::new();
        for (group, part) in &parts {
            sends.push(self.retry(move || offsets::send(&self.archive, group, part)));
        }
        let refused = self.run_all("sets of group offsets", REQUESTS_AT_ONCE, sends).await?;
        let groups = parts.iter().zip(refused).filter(|(_, refused)| *refused > 0);
        Ok(groups
            .map(|((group, _), _)| {
                format!("group {group:?} lacks offsets: they exceed the limits for groups, or a group of another type has its name")
            })
            .collect_set())
    }

    /// Returns the reason if this topic cannot be restored. The other topics do not depend on it.
    async fn create_topic(&self, topic: &CatalogTopic, heads: Result<Heads>) -> Result<Option<Sentence>> {
        let created = async { self.propose(&self.creation_records(topic, heads?)).await };
        match created.await {
            Err(error) if !error.code.is_retriable() => {
                Ok(Some(sentence!("topic \"{}\" is not restored: {}", topic.name, error.message)))
            }
            Err(error) => Err(error),
            Ok(()) => self.retry(move || self.mark_restored(topic)).await.map(|()| None),
        }
    }

    pub(super) fn creation_records(&self, topic: &CatalogTopic, heads: Heads) -> Vec<Record> {
        let CatalogTopic {
            id,
            name,
            replicas,
            settings,
            inert,
            inherited,
            created_at,
            creator,
            partitions,
            earlier_counts,
        } = topic.clone();
        let mut notes = ConfigNotes { inert, inherited, is_auto_created: false };
        if self.options.replicas.is_some() {
            notes.set_uncapped_replicas(None);
        }
        let creation = Record::TopicCreated {
            id,
            name,
            replicas: self.options.replicas.unwrap_or(replicas),
            partitions: unplaced_partitions(partitions.into_iter().map(|it| it.leader_epoch)),
            config: settings,
            notes,
            created_at,
            creator,
            origin: None,
        };
        let mut records = vec![creation, Record::Archive(ArchiveChange::Heads(heads))];

        // A controller of 0.2.0 would refuse the topic with this record.
        if !earlier_counts.is_empty() && self.archive.cluster.metadata.image().supports(Feature::KeyLayouts) {
            let layout = KeyLayout { earlier_counts: earlier_counts.into(), ..KeyLayout::default() };
            let keys = Arc::new(TopicKeys { layout, ..TopicKeys::default() });
            records.push(Record::TopicKeysChanged { cluster_id: self.archive.cluster_id.clone(), id, keys });
        }
        records
    }

    async fn mark_restored(&self, topic: &CatalogTopic) -> Result<()> {
        let name = format!("{}{}", names::restored_prefix(&self.archive.cluster_id), topic.id);
        let text = format!("{}\n{}\n", topic.name, self.archive.clock.now().timestamp.0);
        let stored = self.archive.bucket()?.put(&name, vec![text.into()]).await;
        stored.map_err(|error| RequestError::unavailable(&error.message))
    }

    pub(super) fn count_restored(&self, catalog: &Catalog) -> RestoreReport {
        let image = self.archive.cluster.metadata.image();
        let mut report = RestoreReport {
            cluster_id: catalog.cluster_id.to_string(),
            warnings: self.warnings.clone(),
            has_losses: !list_losses(catalog).is_empty(),
            ..RestoreReport::default()
        };
        let age_ms = self.archive.clock.now().timestamp.0.saturating_sub(catalog.time.0);
        let age = Duration::from_millis(age_ms.try_into().unwrap_or(0));
        for topic in catalog.topics.iter().filter_map(|topic| image.topic(topic.id)) {
            // Retention counts from the original appends, so about this part of a full topic expires at once.
            let retention = topic.config.retention.filter(|_| topic.config.cleanup.deletes());
            let percent = retention.map_or(0, |it| (100 * age.as_millis() / it.as_millis().max(1)).min(100));
            if percent >= EXPIRED_PERCENT_WARNED_MIN {
                report.warnings.push(sentence!(
                    "{percent} % of the retention time of \"{0}\" has passed since the restore point, and its expired records \
                     will be deleted; --topic {0} --as NAME keeps a copy",
                    topic.name
                ));
            }
            report.topics += 1;
            report.partitions += topic.partitions.len() as u64;
            report.bytes += topic
                .partition_ids()
                .filter_map(|id| image.archive_head(id))
                .map(|head| head.bytes)
                .sum::<u64>();
        }
        if let Some(cut) = &catalog.cut {
            let open = cut.partitions.values().flat_map(|partition| &partition.open);
            report.aborted_transactions = open.map(|it| it.producer.id).collect_set().len() as u64;
            (report.moment, report.groups) = (Some(cut.time), cut.groups.len() as u64);
        }
        report
    }

    pub(super) async fn propose(&self, records: &[Record]) -> Result<()> {
        let metadata = &self.archive.cluster.metadata;
        self.retry(
            || async move { Ok(metadata.propose(Request::Restore(records.to_vec())).await.map(drop)?) },
        )
        .await
    }

    /// Runs `at_once` steps at a time, and reports their count. The results keep their order.
    async fn run_all<T>(
        &self,
        what: &str,
        at_once: usize,
        steps: Vec<impl Future<Output = Result<T>>>,
    ) -> Result<Vec<T>> {
        let count = steps.len();
        let mut results = Vec::new();
        let mut steps = stream::iter(steps).buffered(at_once);
        loop {
            self.state
                .send_replace(JobState::Running(format!("{} of {count} {what} are restored", results.len())));
            let Some(result) = steps.next().await else { return Ok(results) };
            results.push(result?);
        }
    }

    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let began = Instant::now();
        loop {
            match Box::pin(attempt()).await {
                Err(error) if error.code.is_retriable() && began.elapsed() < RETRY_TIME_MAX => {
                    self.state.send_replace(JobState::Running(error.message.into()));
                }
                result => return result,
            }
            sleep((began.elapsed() / 4).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)).await;
        }
    }
}

pub(super) fn damage_error(damage: ArchiveError) -> RequestError {
    not_possible(format!(
        "{damage}; --skip-damaged restores the intact records; with --topic or in a new cluster, --at takes an earlier point"
    ))
}
