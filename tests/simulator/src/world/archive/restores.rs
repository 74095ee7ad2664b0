//! The cluster may be lost at any moment, so each new catalog is restored, and no object that it needs may be removed.

use std::collections::BTreeMap;

use quire_archive::catalog::{self, Catalog};
use quire_archive::restore::PartitionPlan;
use quire_archive::{ArchiveError, names};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::cut::{Cut, PartitionCut};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{CollectBTree, Offset, TopicPartition};

use super::bucket::{Change, at_once};
use super::{World, violation};
use crate::committed_view::CommittedView;
use crate::invariants::Violation;
use crate::transactions::batches::{decode_batches, visible_records};
use crate::transactions::{LOOP_GROUP, RestoredLog};

const NEW_CLUSTER: &str = "restored";

impl World {
    pub(super) fn check_bucket_changes(&mut self, changes: &[Change]) -> Result<(), Violation> {
        for Change { name, bytes, .. } in changes {
            self.log(format_args!("bucket: {} {name}", if bytes.is_some() { "stores" } else { "removes" }));
        }
        if changes.iter().any(|change| names::catalog_index(&change.name).is_some()) {
            self.check_newest_catalog()?;
        }
        for Change { name, .. } in changes.iter().filter(|change| change.bytes.is_none()) {
            self.coverage.objects_removed += 1;
            let histories = &self.archive.histories;
            let current = histories.iter().map(|(id, history)| (*id, &history.head));
            let mut heads = current.chain(self.archive.catalog.iter().flat_map(Catalog::heads));
            if let Some((id, head)) =
                heads.find(|(id, head)| histories[id].references(head).contains(name.as_str()))
            {
                let user = if *head == histories[&id].head { "the head" } else { "the newest catalog" };
                return Err(violation(id, format!("{name} is removed, and {user} needs it")));
            }
        }
        Ok(())
    }

    fn check_newest_catalog(&mut self) -> Result<(), Violation> {
        let wrong = |what: String| Err(Violation::Archive { what });
        let catalog = match at_once(catalog::load_newest(&self.archive.bucket.contents, &self.cluster_id())) {
            Ok(newest) if newest == self.archive.catalog => return Ok(()),
            Ok(Some(newest)) => newest,
            other => return wrong(format!("the newest catalog is {other:?}")),
        };
        let (time, reported) =
            (catalog.cut.as_ref().map(Cut::newest_time), self.image().archive().and_then(|it| it.cut_time));
        if time < reported {
            return wrong(format!(
                "catalog {} has the cut of {time:?}, after that of {reported:?} was stored",
                catalog.index
            ));
        }
        // Later heads change a restore too, but rarely.
        let has_new_cut = self.archive.catalog.as_ref().is_none_or(|before| before.cut != catalog.cut);
        let earlier =
            self.archive.catalog.iter().filter(|_| !has_new_cut).flat_map(Catalog::heads).collect_map();
        for (id, head) in catalog.heads() {
            let end = catalog
                .cut
                .as_ref()
                .and_then(|cut| cut.partitions.get(&id))
                .map_or(Offset::ZERO, |it| it.end);
            if earlier.get(&id).is_some_and(|earlier| earlier.start < head.start.min(end)) {
                return Err(violation(
                    id,
                    format!("catalog {} lacks records that its cut had", catalog.index),
                ));
            }
        }
        if let Some(cut) = catalog.cut.as_ref().filter(|_| has_new_cut || self.archive.rng.chance(300)) {
            self.log(format_args!("catalog {} is restored to {cut:?}", catalog.index));
            self.check_restore(&catalog, cut)?;
        }
        self.archive.catalog = Some(catalog);
        Ok(())
    }

    fn check_restore(&mut self, catalog: &Catalog, cut: &Cut) -> Result<(), Violation> {
        self.coverage.restores += 1;
        let mut logs = BTreeMap::new();
        for (&id, at) in &cut.partitions {
            let head = self.restore_partition(catalog, id).map_err(|error| violation(id, error))?;
            self.coverage.aborted_by_restore += at.open.len() as u64;
            self.check_restored_end(id, at, &head)
                .map_err(|what| violation(id, format!("the restore of {at:?}: {what}")))?;
            let mut offsets = cut.groups.values().filter_map(|group| group.offsets.get(&id));
            if self.has_one_history(id) && offsets.any(|it| it.offset > at.end) {
                return Err(violation(id, format!("a group is ahead of its input in {cut:?}")));
            }
            if self.checks_transactions_in(id) {
                let read = self.read_archive(id, &head, head.start, IsolationLevel::ReadCommitted);
                let records =
                    visible_records(decode_batches(read.map_err(|error| violation(id, error))?), &[]);
                logs.insert(
                    id,
                    RestoredLog { offsets: head.start..at.end, records, is_compacted: self.is_compacted(id) },
                );
            }
        }
        let Some(input) = self.transactions.partitions.first().filter(|id| logs.contains_key(*id)) else {
            return Ok(());
        };
        let position = cut.groups.get(LOOP_GROUP).and_then(|group| group.offsets.get(input));
        self.transactions.ledger.check_restore(&logs, position.map_or(Offset::ZERO, |it| it.offset))
    }

    fn restore_partition(&self, catalog: &Catalog, id: TopicPartition) -> Result<ArchiveHead, ArchiveError> {
        let bucket = &self.archive.bucket.contents;
        let topic =
            catalog.topics.iter().find(|topic| topic.id == id.topic).expect("a cut has only archived topics");
        let plan = at_once(PartitionPlan::load(bucket, catalog, topic, id.partition))?;
        at_once(plan.store(bucket, NEW_CLUSTER, self.true_time(), 0))
    }

    /// A restored partition is a prefix of the lost one, with a marker for each open transaction.
    fn check_restored_end(
        &self,
        id: TopicPartition,
        cut: &PartitionCut,
        head: &ArchiveHead,
    ) -> Result<(), String> {
        let (history, is_compacted) = (&self.archive.histories[&id], self.is_compacted(id));
        if head.start >= cut.end && head.start <= history.head.start {
            return Ok(());
        }
        let has_other_chain =
            cut.open.is_empty() && history.chains.get(&cut.end).is_some_and(|it| Some(*it) != head.chain);
        if head.end.0 != cut.end.0 + cut.open.len() as u64
            || head.start > history.head.start
            || has_other_chain
        {
            return Err(format!("its head is {head:?}"));
        }
        // The ledger checks the other topics with transactions.
        if self.fragile_partition() != Some(id) || !cut.open.is_empty() {
            return Ok(());
        }
        let read = self
            .read_archive(id, head, head.start, IsolationLevel::ReadCommitted)
            .map_err(|error| error.to_string())?;
        history.check_records(head.start..cut.end, &CommittedView::of_archive(&read).records, is_compacted)
    }
}
