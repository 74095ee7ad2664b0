//! Finds out how the directory's last broker ended, and warns if its logs cannot prove that they are complete.
//!
//! A running broker keeps an empty file that is named after the machine's boot and the directory's volume. If only the process dies,
//! the next one finds the same name, and the page cache has every write. Another name means a power loss, or a snapshot of a running
//! broker. The logs cannot show which: lost records look like records that were never written.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_engine::controller::{Feature, Image};
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, TRANSACTIONS_TOPIC};
use quire_storage::disk::{Disk, OpenMode};

use crate::cluster::ClusterView;
use crate::findings::{Finding, PARTITION_LIST_START, list_partitions};
use crate::health_checks::Check;
use crate::process;

const PREFIX: &str = "running-";

/// How the previous broker on a data directory ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastRun {
    /// It stopped in order, or left no mark.
    Stopped,
    /// Its process died, or a snapshot was rolled back in place.
    Killed,
    PowerLossOrCopy,
}

/// The file of a running broker. Its methods block, and never fail, because a broker must start and stop on a full disk too.
pub(super) struct RunMark {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    pub(super) last_run: LastRun,
}

impl RunMark {
    /// Replaces the previous broker's mark. `is_copy` says whether the directory is already known to be a copy.
    pub(super) fn create(disk: Arc<dyn Disk>, dir: &Path, is_copy: bool) -> RunMark {
        let id = process::page_cache_id(dir);
        let name = format!("{PREFIX}{}", id.as_deref().unwrap_or("unknown"));
        let mut mark = RunMark { disk, dir: dir.to_owned(), last_run: LastRun::Stopped };
        mark.last_run = match &mark.names()[..] {
            [] => LastRun::Stopped,
            [found] if *found == name && id.is_some() && !is_copy => LastRun::Killed,
            _ => LastRun::PowerLossOrCopy,
        };

        if let Err(error) = mark.store(&name) {
            tracing::warn!(%error, "the next start may not report a power loss");
        }
        mark
    }

    pub(super) fn remove(self) {
        if let Err(error) = self.remove_all_except(None) {
            tracing::debug!(%error, "the next start may report a power loss");
        }
    }

    /// Raises the event. Call it when the broker has just been unfenced, and so leads only where no replica was in sync.
    pub(super) fn report(&self, cluster: &ClusterView) {
        if self.last_run != LastRun::PowerLossOrCopy {
            return;
        }
        if let Some(finding) = describe(&Metadata::image(&cluster.metadata), cluster.broker) {
            cluster.findings.raise(finding.into_event(cluster.broker));
        }
    }

    fn store(&self, name: &str) -> io::Result<()> {
        match self.disk.open(&self.dir.join(name), OpenMode::CreateNew) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => self.remove_all_except(Some(name)),
        }
    }

    fn remove_all_except(&self, kept: Option<&str>) -> io::Result<()> {
        for name in self.names().iter().filter(|name| Some(name.as_str()) != kept) {
            self.disk.remove(&self.dir.join(name))?;
        }
        self.disk.sync_dir(&self.dir)
    }

    fn names(&self) -> Vec<String> {
        let mut names = self.disk.list(&self.dir).unwrap_or_default();
        names.retain(|name| name.starts_with(PREFIX));
        names
    }
}

/// `None` if the broker catches up with other leaders in all its partitions.
fn describe(image: &Image, broker: BrokerId) -> Option<Finding> {
    let mut affected = Vec::new();
    for topic in image.replicated_topics() {
        let led = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(broker) || partition.replicas == [broker]);
        affected.extend(led.map(|partition| (&*topic.name, partition.index)));
    }
    let count = affected.len();
    if count == 0 {
        return None;
    }

    let mut detail = format!(
        "no other replica was in sync in {count} of its partitions; their last acknowledged records can be missing if the disk damaged \
         its last writes, or if this is an older copy"
    );
    if image.topic_named(TRANSACTIONS_TOPIC).is_some() {
        detail += "; in a copy, transactions can be partial";
    }
    if image.archive().is_some() {
        detail += "; if this is a snapshot of a cluster that still exists, stop it and remove its [archive] section";
    }
    if image.supports(Feature::EventPartitions) {
        detail += &format!("{PARTITION_LIST_START}{}", list_partitions(affected));
    }
    Some(Finding {
        summary: format!("broker {broker} has started after a power loss or from a copy"),
        detail: detail.into(),
        check: Check::PowerLossOrCopy,
    })
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::{CreateTopic, RegisterBroker, Request};
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[test]
    fn only_a_broker_that_leads_without_catching_up_warns() {
        let metadata = SharedMetadata::new();
        let apply = |request| metadata.apply_request(request).expect("the request is accepted");
        let start = |broker, epoch: u8| {
            let registration = RegisterBroker {
                cluster_id: "c".into(),
                broker,
                incarnation: [epoch; 16],
                level: quire_engine::controller::Level::CURRENT,
                ..RegisterBroker::default()
            };
            apply(Request::RegisterBroker(registration));
            apply(Request::UnfenceBroker { broker, epoch: epoch.into() });
            describe(&metadata.image(), broker).is_some()
        };
        assert!(!start(BrokerId(1), 1) && !start(BrokerId(2), 1));
        apply(Request::CreateTopic(CreateTopic {
            name: "t".into(),
            partitions: 2,
            replicas: Some(2),
            ..CreateTopic::default()
        }));

        assert!(!start(BrokerId(1), 2), "the other broker is in sync");
        assert!(start(BrokerId(2), 2));
    }
}
