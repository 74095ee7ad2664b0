//! The checks of the archive after the cluster has recovered.

use std::time::Duration;

use quire_archive::catalog::Catalog;
use quire_archive::names::{self, ObjectName};
use quire_archive::verify::verify_partition;
use quire_archive::{ArchiveError, Bucket, load_manifest};
use quire_engine::restore_point::archived_start;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, TopicPartition};

use super::super::{HEALING_POLL_INTERVAL, HEALING_TIME_MAX};
use super::bucket::{Service, at_once};
use super::{World, violation};
use crate::committed_view::CommittedView;
use crate::invariants::Violation;

/// Covers the skew of correct clocks.
const CLOCK_LEAD_MAX: Duration = Duration::from_secs(1);

impl World {
    pub(in super::super) fn test_archive(&mut self) -> Result<(), Violation> {
        if self.options.archive.is_none() {
            return Ok(());
        }
        self.test_writes_without_bucket()?;
        self.archive.service = Some(Service::Healthy);
        let end = self.schedule.now() + HEALING_TIME_MAX;
        while let Some(what) = self.why_not_healed().or_else(|| self.why_archive_is_not_healed()) {
            if self.schedule.now() >= end {
                return Err(Violation::NotHealed { what });
            }
            self.run_for(HEALING_POLL_INTERVAL)?;
            self.restart_failed_brokers();
        }
        for id in self.archived_partitions() {
            self.compare_with_replicas(id)
                .and_then(|()| self.test_lost_object(id))
                .map_err(|what| violation(id, what))?;
        }
        Ok(())
    }

    fn test_writes_without_bucket(&mut self) -> Result<(), Violation> {
        let first = World::partitions_of(self.image(), 0).map(|(topic, _)| World::partition_id(topic, 0));
        let Some(id) = first.filter(|_| !self.options.has_disasters()) else { return Ok(()) };
        self.archive.service = Some(Service::Away);
        self.replace_client(0);
        for _ in 0..2 {
            let acknowledged = self.coverage.acknowledged;
            self.write_record(0, (0, 0), 0)?;
            self.wait_until("a write ends", |world| !world.invariants.has_open_writes())?;
            if self.needs_unclean_election(id) {
                break;
            }
            if self.coverage.acknowledged == acknowledged {
                return Err(violation(id, "a write fails while the bucket is away"));
            }
        }
        Ok(())
    }

    /// Every record must be archived and in a cut, every replica must have freed its space, and only referenced objects may remain.
    fn why_archive_is_not_healed(&self) -> Option<String> {
        let mut needed = self
            .partitions()
            .into_iter()
            .filter(|id| self.is_internal(*id) || self.archive.histories.contains_key(id));
        let can_cut = !needed.any(|id| self.needs_unclean_election(id));
        // A restore undoes the trims after its cut, so removals wait for the next cut.
        let mut restorable = self.archive.catalog.iter().flat_map(Catalog::heads);
        let keeps_objects =
            !can_cut && restorable.any(|(id, head)| head.start < archived_start(self.image(), id));
        self.archived_partitions().into_iter().filter(|id| !self.needs_unclean_election(*id)).find_map(|id| {
            let (head, known) = (&self.archive.histories[&id].head, self.image().partition(id)?);
            let (leader, policy) =
                (known.leader?, self.image().archive_policy(self.image().topic(id.topic)?)?);
            let handle = self.partition_handle(leader, id)?;
            let (start, stable) = (handle.reader().log_start(), handle.reader().last_stable_offset());
            let cut =
                self.archive.catalog.as_ref().and_then(|it| Some(it.cut.as_ref()?.partitions.get(&id)?.end));
            let frees_space = can_cut
                && self.coverage.clock_jumps == 0
                && policy.local_retention.is_some_and(|it| it.as_secs() == 0);
            let mut logs = known.replicas.iter().filter_map(|broker| self.partition_handle(*broker, id));
            let what = if head.end.max(start) < stable {
                let led = self.archive.leaders.get(&(self.process_id(leader), id));
                format!("is archived to {} of {stable}: {:?}", head.end, led.map(|led| &led.cause))
            } else if can_cut && cut != Some(stable) {
                format!("is cut at {cut:?} of {stable}")
            } else if let Some(log) = logs.find(|log| frees_space && log.reader().log_start() < head.end) {
                format!("is archived to {}, and a log starts at {}", head.end, log.reader().log_start())
            } else {
                // While a partition is offline, a new controller may be unable to store a catalog, and removals wait for one.
                let awaits_catalog =
                    !can_cut && self.image().archive()?.catalog_index < self.image().archive_head_index(id);
                let kept = self.find_unreferenced(id).filter(|_| !keeps_objects && !awaits_catalog)?;
                format!("keeps {kept} under {head:?}")
            };
            Some(format!("{id} {what}"))
        })
    }

    fn find_unreferenced(&self, id: TopicPartition) -> Option<String> {
        let (bucket, history) = (&self.archive.bucket.contents, &self.archive.histories[&id]);
        let manifest =
            at_once(load_manifest(bucket, history.head.manifest.as_ref()?, Offset::ZERO..Offset::ZERO))
                .ok()?;
        // The grace period of a manifest counts from the time of the clock that wrote it.
        if manifest.written_at.0 > self.true_time().0 + CLOCK_LEAD_MAX.as_millis() as i64 {
            return None;
        }
        // The objects of a job that a trim has overtaken, or that this leader may repeat, stay until the next manifest.
        let epoch = self.image().partition(id)?.leader_epoch;
        let is_due = |it: ObjectName| {
            it.generation <= manifest.generation
                || (it.generation > history.head.generation && it.leader_epoch < epoch)
        };
        let mut listed =
            at_once(bucket.list(&names::partition_prefix(&self.cluster_id(), id))).ok()?.into_iter();
        listed.find(|name| {
            !history.references(&history.head).contains(name.as_str())
                && ObjectName::parse(name).is_none_or(is_due)
        })
    }

    /// Every copy says the same: a committed read of each replica equals one of the archive.
    fn compare_with_replicas(&self, id: TopicPartition) -> Result<(), String> {
        let history = &self.archive.histories[&id];
        let replicas = &self.image().partition(id).expect("it is never deleted").replicas;
        for broker in replicas.iter().filter(|_| !self.needs_unclean_election(id)) {
            let handle = self.partition_handle(*broker, id).expect("it is healed");
            let from = handle.reader().log_start().max(history.head.start);
            // Damage is detected and repaired elsewhere.
            let Ok(view) = CommittedView::read(handle.reader(), from) else { continue };
            let checked =
                history.check_records(from..history.head.end.max(from), &view.records, self.is_compacted(id));
            checked.map_err(|what| format!("at broker {broker}, {what}"))?;
        }
        Ok(())
    }

    /// The archive must pass its verification. Without one object, that and a read must fail with the object's name.
    fn test_lost_object(&mut self, id: TopicPartition) -> Result<(), String> {
        let (bucket, history) = (&self.archive.bucket.contents, &self.archive.histories[&id]);
        let head = &history.head;
        let find_damage =
            || at_once(verify_partition(bucket, id, head)).expect("the bucket is healthy").damage.pop();
        if let Some(damage) = find_damage() {
            return Err(damage.to_string());
        }
        let has_records =
            |it: ObjectName| matches!(it.kind, names::ObjectKind::Frames(first, _) if first >= head.start);
        let objects = Vec::from_iter(
            history.references(head).iter().filter(|name| ObjectName::parse(name).is_some_and(has_records)),
        );
        let Some(lost) = self.archive.rng.pick(&objects).copied() else { return Ok(()) };
        let bytes = at_once(bucket.get(lost, None)).ok();
        bucket.set(lost, None);
        let errors =
            [find_damage(), self.read_archive(id, head, head.start, IsolationLevel::ReadCommitted).err()];
        bucket.set(lost, bytes);
        match errors
            .iter()
            .all(|error| matches!(error, Some(ArchiveError::Damaged { name, .. }) if name == lost))
        {
            true => Ok(()),
            false => Err(format!("the loss of {lost} is reported as {errors:?}")),
        }
    }
}
