//! Restores one topic into a running cluster, as a copy with a new id. The topic is created last, with all its records.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_archive::ArchiveError;
use quire_archive::catalog::{self, Catalog, CatalogTopic};
use quire_archive::copy::{CopyTarget, copy_partition};
use quire_archive::points::show_time;
use quire_archive::restore::{PartitionPlan, list_warnings};
use quire_archive::select::{select_cluster, select_point};
use quire_base::budget::{Account, Budget};
use quire_base::offload::offload;
use quire_base::random::random;
use quire_engine::controller::check_topic_name;
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::advice::Sentence;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::{
    CollectBTree, ErrorCode, TopicId, TopicPartition, command, is_internal_topic, sentence,
};
use quire_shard::error::{RequestError, Result};

use super::job::{Heads, RestoreJob, damage_error};
use super::{JobState, RestoreOptions, RestoreReport, not_possible};
use crate::archive::Archive;

/// Each partition holds one object twice in memory, and hashes it on a thread.
const PARTITIONS_AT_ONCE: usize = 2;
const RETENTION_MS: &str = "retention.ms";

impl Archive {
    /// Returns the catalog with only this topic, if it can be restored here. It changes nothing.
    pub(super) async fn check_topic_restore(&self, options: &RestoreOptions, name: &str) -> Result<Catalog> {
        let new_name = options.new_name.as_deref().unwrap_or(name);
        check_topic_name(new_name).map_err(ProposeError::Refused)?;
        if is_internal_topic(new_name) || self.cluster.metadata.image().topic_named(new_name).is_some() {
            let message =
                format!("topic \"{new_name}\" exists; give the restored topic another name with --as");
            return Err(RequestError::new(ErrorCode::TopicAlreadyExists, message));
        }
        let bucket = &**self.bucket()?;
        let clusters = catalog::clusters(bucket).await.map_err(not_possible)?;
        let own = Some(&*self.cluster_id).filter(|own| clusters.iter().any(|id| id == own));
        let cluster =
            select_cluster(bucket, options.cluster.as_deref().or(own), None).await.map_err(not_possible)?;
        let mut catalog = select_point(bucket, &cluster, options.at).await.map_err(not_possible)?;
        if !catalog.keep_only(name) {
            return Err(not_possible(sentence!(
                "the restore point of {} has no topic \"{name}\"; '{}' lists the others, and --at takes one",
                show_time(catalog.time),
                command!("archive points")
            )));
        }
        self.check_replicas(options, catalog.topics.iter())?;
        Ok(catalog)
    }
}

impl RestoreJob {
    pub(super) async fn copy_topic(&self) -> Result<RestoreReport> {
        let id = TopicId(random());
        let copy = self.catalog_of_copy(id);
        self.retry(move || self.archive.mark_copy(id)).await?;
        let created = async {
            let heads = self.copy_partitions(id).await?;
            let refused = self.restore_groups(&copy, &[&copy.topics[0]]).await?;
            self.propose(&self.creation_records(&self.as_created_now(&copy.topics[0]), heads))
                .await
                .map(|()| refused)
        };
        let created = created.await;
        // After a timeout, the topic may still be created.
        if !created.as_ref().is_err_and(|error| error.code.is_retriable()) {
            // After a failure, the broker's next start finds the mark.
            let _ = self.archive.end_copy(id).await;
        }
        let refused = created?;

        let mut report = self.count_restored(&copy);
        // A topic that was created after the cut gets its own warning.
        let has_existed = copy.cut.as_ref().is_none_or(|cut| copy.topics[0].created_at < cut.time);
        if report.bytes == 0 && has_existed {
            report
                .warnings
                .push("the topic has no records at this restore point; --at takes an earlier one".into());
        }
        if copy.topics[0].settings != self.catalog.topics[0].settings {
            report.warnings.push(sentence!("the copy has {RETENTION_MS}=-1, so its records do not expire"));
        }
        report.warnings.extend(refused.into_iter().chain(list_warnings(&copy)).map(Sentence::from));
        Ok(report)
    }

    /// Gives the topic its new id and name. Groups get offsets only for their own topic's name, because a copy would show as their lag.
    fn catalog_of_copy(&self, id: TopicId) -> Catalog {
        let mut copy = self.catalog.clone();
        let topic = &mut copy.topics[0];
        let new_name = self.options.new_name.as_deref().filter(|name| **name != *topic.name);
        topic.id = id;
        if let Some(name) = new_name {
            topic.name = name.into();
            // Retention counts from the original appends, and could delete the records as soon as they are restored.
            topic.settings.insert(RETENTION_MS.to_owned(), "-1".to_owned());
            topic.inherited.remove(RETENTION_MS);
        }
        if let Some(cut) = &mut copy.cut {
            cut.groups.retain(|_, _| new_name.is_none());
            change_topic(&mut cut.partitions, id);
            cut.groups.values_mut().for_each(|group| change_topic(&mut group.offsets, id));
        }
        copy
    }

    /// A copy under another name is a new topic. With its original's age, it would count as missing from the earlier restore points.
    fn as_created_now(&self, copy: &CatalogTopic) -> CatalogTopic {
        if copy.name == self.catalog.topics[0].name {
            return copy.clone();
        }
        CatalogTopic { created_at: self.archive.clock.now().timestamp, ..copy.clone() }
    }

    async fn copy_partitions(&self, id: TopicId) -> Result<Heads> {
        let total: u64 = self.catalog.heads().map(|(_, head)| head.bytes).sum();
        let copied = AtomicU64::new(0);
        let on_progress = |bytes| {
            let percent = 100 * (copied.fetch_add(bytes, Ordering::Relaxed) + bytes) / total.max(1);
            self.state
                .send_replace(JobState::Running(format!("{} % of the records are copied", percent.min(100))));
        };
        let threads = Budget::new(2 * PARTITIONS_AT_ONCE, PARTITIONS_AT_ONCE).open_account("restore");
        let mut copies = Vec::new();
        for (source, _) in self.catalog.topics[0].heads() {
            let (target, threads, on_progress) =
                (TopicPartition { topic: id, ..source }, &threads, &on_progress);
            // A repeated attempt writes the same names, and so leaves no other objects behind.
            let random = u64::from_le_bytes(random());
            copies.push(self.retry(move || self.copy_partition((target, random), threads, on_progress)));
        }
        stream::iter(copies).buffered(PARTITIONS_AT_ONCE).try_collect().await
    }

    async fn copy_partition(
        &self,
        (partition, random): (TopicPartition, u64),
        threads: &Account,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(TopicPartition, ArchiveHead)> {
        let (archive, catalog) = (&self.archive, &self.catalog);
        let bucket = archive.bucket()?;
        let copied = async {
            let plan =
                PartitionPlan::load(&**bucket, catalog, &catalog.topics[0], partition.partition).await?;
            let now = archive.clock.now().timestamp;
            copy_partition(
                bucket,
                plan,
                CopyTarget { cluster: &archive.cluster_id, partition, now, random, on_progress },
            )
            .await
        };
        match offload(Some(threads), pin!(copied)).await {
            Ok(head) => Ok((partition, head)),
            Err(ArchiveError::Bucket(error)) => Err(RequestError::unavailable(&error.message)),
            Err(damage) => Err(damage_error(damage)),
        }
    }
}

fn change_topic<T>(partitions: &mut BTreeMap<TopicPartition, T>, topic: TopicId) {
    let changed =
        std::mem::take(partitions).into_iter().map(|(id, value)| (TopicPartition { topic, ..id }, value));
    *partitions = changed.collect_map();
}
