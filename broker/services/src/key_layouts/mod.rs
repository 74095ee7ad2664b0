//! Keeps the stored [layout](KeyLayout) of each topic true of all its records.
//!
//! A leader checks the keys of a batch while it validates the batch. If they rule out a hash, the controller stores that before the leader
//! appends the batch. That happens for the first key, and up to three more times. If a reader may rely on the hash, the leader also waits
//! until the other brokers have the change (`retiring`). `scan` checks the records that are older than the layout.

mod retiring;
mod scan;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quire_base::tasks::blocking;
use quire_base::threads::spawn_task;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::keys::TopicKeys;
use quire_engine::controller::topics::keys::{self, FoundKeys, KeysReport, KeysRequest};
use quire_engine::controller::{Feature, Image, Request};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::batch::{self, BatchHeader};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::{KeyCheck, KeyLayout};
use quire_protocol::sync::lock;
use quire_protocol::{PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::{Partitions, Permit};
use tokio::time::{sleep, timeout};

use crate::archive::reader::ArchiveReader;

/// A batch waits this long for the controller, which outlasts its failover.
const STORE_TIME_MAX: Duration = Duration::from_secs(15);
const STORE_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A request does not fail for lack of a layout, so it waits only briefly for the controller.
const OPTIONAL_PROPOSAL_TIME_MAX: Duration = Duration::from_secs(3);

pub struct KeyLayouts {
    cluster: ClusterView,
    /// The brokers' session timeout.
    session: Duration,
    /// Each batch of a topic without a layout holds a clone until it is written. A scan replaces it, and waits for those batches.
    unchecked: Mutex<Arc<()>>,
}

/// The check that a leader runs on the keys of one batch.
#[derive(Debug, Default)]
pub enum KeyWatch {
    /// No key can change the layout.
    #[default]
    Nothing,
    /// The topic has no layout yet.
    Unchecked(Arc<()>),
    /// The validation adds the batch's keys to `check`. `known` includes the retiring hashes.
    Checked { check: KeyCheck, known: KeyLayout },
}

impl KeyWatch {
    pub fn check_mut(&mut self) -> Option<&mut KeyCheck> {
        match self {
            KeyWatch::Checked { check, .. } => Some(check),
            KeyWatch::Nothing | KeyWatch::Unchecked(_) => None,
        }
    }

    /// Whether the batch needs [`KeyLayouts::store`] before its append.
    pub fn changes_layout(&self) -> bool {
        matches!(self, KeyWatch::Checked { check, known } if !known.covers(&check.layout))
    }

    /// Returns the hashes that the batch has not ruled out.
    pub fn fitting_hashes(&self) -> KeyHashes {
        match self {
            KeyWatch::Checked { check, .. } => check.layout.hashes,
            KeyWatch::Nothing | KeyWatch::Unchecked(_) => KeyHashes::ALL,
        }
    }

    /// Returns the permit for the batch's append. A scan waits for the permits of unchecked batches.
    pub fn attach_to(self, permit: Permit) -> Permit {
        match self {
            KeyWatch::Unchecked(token) => permit.holding(token),
            KeyWatch::Nothing | KeyWatch::Checked { .. } => permit,
        }
    }
}

impl KeyLayouts {
    pub fn start(
        cluster: &ClusterView,
        session: Duration,
        partitions: Partitions,
        archive: Arc<ArchiveReader>,
        stopping: &Stopping,
    ) -> Arc<KeyLayouts> {
        let layouts = Arc::new(KeyLayouts { cluster: cluster.clone(), session, unchecked: Mutex::default() });
        retiring::serve(cluster);
        spawn_task("key scans", scan::run(Arc::clone(&layouts), partitions, archive, stopping.clone()));
        layouts
    }

    /// Prepares the check of a batch for this partition.
    pub fn watch(&self, id: TopicPartition) -> KeyWatch {
        watch_in(&self.cluster.metadata.image(), id).unwrap_or_else(|| {
            // A scan that has replaced the token has seen the layout, so the image is read again.
            let token = Arc::clone(&lock(&self.unchecked));
            watch_in(&self.cluster.metadata.image(), id).unwrap_or(KeyWatch::Unchecked(token))
        })
    }

    /// Returns once the stored layout covers the keys of this batch, and no broker relies on a hash that they break.
    /// Fails if no controller responds.
    pub async fn store(
        &self,
        id: TopicPartition,
        header: BatchHeader,
        bytes: Bytes,
        are_dead_letters: bool,
    ) -> Result<()> {
        let storing = async {
            while let KeyWatch::Checked { mut check, known } = self.watch(id) {
                let bytes = bytes.clone();
                let check = blocking(move || {
                    batch::check_keys(&header, &bytes, &mut check);
                    check
                });
                let check = check.await;
                if known.covers(&check.layout) {
                    return None;
                }

                let is_missing =
                    || self.keys_of(id.topic).is_some_and(|keys| !keys.layout.covers(&check.layout));
                if is_missing() {
                    let found = FoundKeys { are_dead_letters, ..found_by(&check, BTreeSet::new()) };
                    self.report(id.topic, KeysReport::Found(found)).await;
                }
                if !is_missing() {
                    return Some(check.layout.hashes);
                }
                sleep(STORE_RETRY_PAUSE).await;
            }
            None
        };
        let fitting = timeout(STORE_TIME_MAX, storing).await.map_err(|_| {
            RequestError::unavailable("no controller has stored which partitioners fit the topic's keys")
        })?;

        if let Some((fitting, keys)) = fitting.zip(self.keys_of(id.topic))
            && !fitting.contains(keys.retiring)
        {
            retiring::wait_for_brokers(&self.cluster, self.session, id.topic, keys.retiring).await;
            // Without this report, the next such batch only asks the brokers again.
            let _ = timeout(
                OPTIONAL_PROPOSAL_TIME_MAX,
                self.report(id.topic, KeysReport::Retired(keys.retiring)),
            )
            .await;
        }
        Ok(())
    }

    /// Stores the hash of a producer, if that can decide the topic's.
    pub async fn name_hash(&self, id: TopicId, hash: KeyHash) {
        let request = KeysRequest { id, report: KeysReport::Named(hash) };
        if keys::decide(&self.cluster.metadata.image(), Timestamp::NONE, &request).is_some() {
            let _ = timeout(OPTIONAL_PROPOSAL_TIME_MAX, self.report(id, request.report)).await;
        }
    }

    /// Returns once the topic's layout is known, or cannot be known.
    pub async fn wait_for_scan(&self, id: TopicId) {
        let is_scanning = |topic: &Arc<Topic>| topic.may_have_key_layout() && topic.key_layout().is_none();
        let has_ended = |image: &Arc<Image>| {
            !image.supports(Feature::KeyLayouts) || !image.topic(id).is_some_and(is_scanning)
        };
        let _ = self.cluster.metadata.changes().wait_for(has_ended).await;
    }

    fn keys_of(&self, id: TopicId) -> Option<Arc<TopicKeys>> {
        self.cluster.metadata.image().topic(id)?.keys.clone()
    }

    /// Returns whether the controller has accepted the report.
    async fn report(&self, id: TopicId, report: KeysReport) -> bool {
        self.cluster.metadata.propose(Request::Keys(KeysRequest { id, report })).await.is_ok()
    }
}

/// Returns `None` if the topic can get a layout later.
fn watch_in(image: &Image, id: TopicPartition) -> Option<KeyWatch> {
    let Some(topic) = image.topic(id.topic).filter(|topic| topic.partitions.len() > 1) else {
        return Some(KeyWatch::Nothing);
    };
    // The controller stores no report about a mirror, so a batch must not wait for one before it is refused.
    if !topic.may_have_key_layout() {
        return None;
    }

    let mut check = start_check(topic, id.partition)?;
    check.layout.hashes = check.layout.hashes.union(topic.keys.as_ref()?.retiring);
    Some(match check.layout.hashes.is_empty() {
        true => KeyWatch::Nothing,
        false => KeyWatch::Checked { known: check.layout.clone(), check },
    })
}

fn start_check(topic: &Topic, partition: PartitionIndex) -> Option<KeyCheck> {
    Some(KeyCheck::new(topic.keys.as_ref()?.layout.clone(), partition, topic.partitions.len() as u32))
}

fn found_by(check: &KeyCheck, scanned: BTreeSet<PartitionIndex>) -> FoundKeys {
    let KeyLayout { hashes, has_keys, .. } = check.layout;
    FoundKeys { partitions: check.partitions, hashes, has_keys, scanned, are_dead_letters: false }
}
