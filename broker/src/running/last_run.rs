//! Finds out how the directory's last broker ended, and warns if its logs cannot prove that they are complete.
//!
//! A running broker keeps an empty file that is named after the machine's boot and the directory's volume. If only the process dies,
//! the next one finds the same name, and the page cache has every write. Another name means a power loss, or a snapshot of a running
//! broker. The logs cannot show which: lost records look like records that were never written.
//!
//! A second empty file stays until the metadata have the event, so that a broker which ends before that reports it at its next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_base::tasks::blocking;
use quire_cluster::cluster::Cluster;
use quire_engine::controller::Image;
use quire_node::findings::{Finding, PARTITION_LIST_START, list_partitions};
use quire_node::health_checks::Check;
use quire_node::process;
use quire_protocol::{BrokerId, PartitionIndex, TRANSACTIONS_TOPIC};
use quire_storage::disk::{Disk, OpenMode};

const PREFIX: &str = "running-";
const UNREPORTED: &str = "running-unreported";

/// The file of a running broker. Its methods block, and never fail, because a broker must start and stop on a full disk too.
#[derive(Clone)]
pub(super) struct RunMark {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The name of this process's file.
    name: String,
    /// Whether the previous broker ended in a power loss, or this is a copy that was made while it ran. A snapshot that was rolled back in
    /// place looks like a killed process.
    pub(super) may_be_copy: bool,
    /// Whether this start, or one that ended too early, must raise the event.
    is_unreported: bool,
}

impl RunMark {
    /// Reads the previous broker's mark. `is_copy` says that the directory is already known to be a copy.
    pub(super) fn read(disk: Arc<dyn Disk>, dir: &Path, is_copy: bool) -> RunMark {
        let id = process::page_cache_id(dir);
        let name = format!("{PREFIX}{}", id.as_deref().unwrap_or("unknown"));
        let mut mark = RunMark { disk, dir: dir.to_owned(), name, may_be_copy: false, is_unreported: false };

        let mut names = mark.names();
        mark.is_unreported = names.iter().any(|name| name == UNREPORTED);
        names.retain(|name| name != UNREPORTED);
        mark.may_be_copy = match &names[..] {
            [] => false,
            [found] => *found != mark.name || id.is_none() || is_copy,
            _ => true,
        };
        mark
    }

    /// Replaces the previous broker's mark. See [`leads_at_once`] for the argument.
    pub(super) fn replace(mut self, leads_at_once: bool) -> RunMark {
        self.is_unreported |= self.may_be_copy && leads_at_once;
        if let Err(error) = self.store(&self.name) {
            tracing::warn!(%error, "the next start may not report a power loss");
        }
        self
    }

    pub(super) fn remove(self) {
        if let Err(error) = self.remove_where(|name| name != UNREPORTED) {
            tracing::debug!(%error, "the next start may report a power loss");
        }
    }

    /// Raises the event if one is due. `image` is the one from which the start was judged.
    pub(super) fn report(&self, cluster: &mut Cluster, image: &Image) {
        if !self.is_unreported {
            return;
        }

        let broker = cluster.view.broker;
        let findings = cluster.view.findings.clone();
        findings.raise(describe(image, broker).into_event(broker));
        let mark = self.clone();
        cluster.spawn(async move {
            findings.wait_until_stored().await;
            blocking(move || mark.on_reported()).await;
        });
    }

    fn on_reported(&self) {
        if let Err(error) = self.remove_where(|name| name == UNREPORTED) {
            tracing::debug!(%error, "the next start may report a power loss again");
        }
    }

    fn store(&self, own: &str) -> io::Result<()> {
        if self.is_unreported {
            self.create_file(UNREPORTED)?;
        }
        self.create_file(own)?;
        self.remove_where(|name| name != own && name != UNREPORTED)
    }

    fn create_file(&self, name: &str) -> io::Result<()> {
        match self.disk.open(&self.dir.join(name), OpenMode::CreateNew) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    fn remove_where(&self, is_removed: impl Fn(&str) -> bool) -> io::Result<()> {
        for name in self.names().iter().filter(|name| is_removed(name)) {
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

/// Returns whether the broker has a partition in which it does not catch up with another leader. The broker must just have been
/// unfenced, so that it leads only where no replica was in sync.
pub(super) fn leads_at_once(image: &Image, broker: BrokerId) -> bool {
    !affected_partitions(image, broker).is_empty()
}

fn affected_partitions(image: &Image, broker: BrokerId) -> Vec<(&str, PartitionIndex)> {
    let mut affected = Vec::new();
    for topic in image.replicated_topics() {
        let led = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(broker) || partition.replicas == [broker]);
        affected.extend(led.map(|partition| (&*topic.name, partition.index)));
    }
    affected
}

fn describe(image: &Image, broker: BrokerId) -> Finding {
    // If an earlier start has not stored the event, other brokers may lead its partitions by now.
    let affected = affected_partitions(image, broker);
    let count = if affected.is_empty() { "some".to_owned() } else { affected.len().to_string() };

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
    if !affected.is_empty() {
        detail += &format!("{PARTITION_LIST_START}{}", list_partitions(affected));
    }
    Finding {
        summary: format!("broker {broker} has started after a power loss or from a copy"),
        detail: detail.into(),
        check: Check::PowerLossOrCopy,
    }
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::{CreateTopic, RegisterBroker, Request};
    use quire_host::metadata_log::Metadata;
    use quire_shard::testing::SharedMetadata;
    use quire_storage::disk::OsDisk;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn every_start_finds_a_power_loss_until_its_event_is_stored() {
        let dir = tempfile::tempdir().expect("a folder");
        let start = |leads_at_once| RunMark::read(Arc::new(OsDisk), dir.path(), false).replace(leads_at_once);
        let lose_power =
            || std::fs::write(dir.path().join("running-in-an-earlier-boot"), "").expect("it is written");
        lose_power();
        assert!(!start(false).is_unreported && !start(true).is_unreported, "the first start has caught up");

        lose_power();
        assert!(start(true).is_unreported);
        let after_a_crash = start(false);
        assert!(after_a_crash.is_unreported);
        after_a_crash.remove();
        let after_a_stop = start(false);
        assert!(after_a_stop.is_unreported);

        after_a_stop.on_reported();
        assert!(!start(true).is_unreported);
    }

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
            leads_at_once(&metadata.image(), broker)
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
