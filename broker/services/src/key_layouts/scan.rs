//! Checks the keys that a topic had before its layout: those of an older topic, a promoted mirror or a restored topic.
//!
//! Each leader reads its partitions once, with the records that only the archive has. All scans of a broker take turns, so a small topic
//! does not wait for a large one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_base::budget::Account;
use quire_base::tasks::blocking;
use quire_engine::controller::image::Topic;
use quire_engine::controller::topics::keys::KeysReport;
use quire_engine::controller::{Feature, Image};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::batch::{self, BatchHeader};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::key_layout::KeyCheck;
use quire_protocol::sync::lock;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_shard::{PartitionHandle, Partitions};
use quire_storage::{Residency, Slice};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{KeyLayouts, found_by, start_check};
use crate::archive::reader::{ArchiveReader, ArchivedLog};

const READ_BYTES: usize = 1024 * 1024;
/// After a whole read, the scans pause for this many times its duration.
const PAUSE_FACTOR: u32 = 3;
const UNCHECKED_POLL_PAUSE: Duration = Duration::from_millis(10);
/// The pause after a failure doubles up to its maximum, because a damaged log fails each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

struct Scanner {
    layouts: Arc<KeyLayouts>,
    partitions: Partitions,
    archive: Arc<ArchiveReader>,
    archive_blocks: Account,
    /// The lock is fair.
    turn: Mutex<()>,
    /// The tokens of unchecked batches that a scan has replaced, until those batches are written.
    replaced: std::sync::Mutex<Vec<Arc<()>>>,
}

/// Scans the partitions that this broker leads, until it stops.
pub(super) async fn run(
    layouts: Arc<KeyLayouts>,
    partitions: Partitions,
    archive: Arc<ArchiveReader>,
    mut stopping: Stopping,
) {
    let mut images = layouts.cluster.metadata.changes();
    let archive_blocks = archive.open_account("key scans");
    let scanner = Scanner {
        layouts,
        partitions,
        archive,
        archive_blocks,
        turn: Mutex::default(),
        replaced: Default::default(),
    };
    let mut scans = FuturesUnordered::new();
    // Whether each topic that is being scanned has changed meanwhile.
    let mut running = BTreeMap::<TopicId, bool>::new();
    let mut before = Arc::<Image>::default();

    loop {
        let image = images.borrow_and_update().clone();
        if image.supports(Feature::KeyLayouts) {
            let changed = image.topic_changes(&before).filter_map(|change| change.after);
            for topic in changed.filter(|topic| !scanner.unscanned(topic).is_empty()) {
                if running.insert(topic.id, running.contains_key(&topic.id)).is_none() {
                    scans.push(scanner.scan_topic(topic.id));
                }
            }
            before = image;
        } else {
            // Every topic needs a scan once the last broker is upgraded.
            before = Arc::default();
        }

        tokio::select! {
            Ok(()) = images.changed() => {}
            Some(id) = scans.next() => {
                if running.remove(&id) == Some(true) {
                    running.insert(id, false);
                    scans.push(scanner.scan_topic(id));
                }
            }
            () = stopping.wait_for_stop() => return,
        }
    }
}

impl Scanner {
    /// Returns the partitions that this broker leads, and whose older records are not checked yet.
    fn unscanned(&self, topic: &Topic) -> BTreeSet<PartitionIndex> {
        if !topic.may_have_key_layout() || topic.key_layout().is_some() || topic.soft_deletion.is_some() {
            return BTreeSet::new();
        }
        let led =
            topic.partitions.iter().filter(|partition| partition.leader == Some(self.layouts.cluster.broker));
        let is_unscanned =
            |index: &PartitionIndex| topic.keys.as_ref().is_none_or(|keys| keys.unscanned.contains(index));
        led.map(|partition| partition.index).filter(is_unscanned).collect_set()
    }

    async fn scan_topic(&self, id: TopicId) -> TopicId {
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let image = self.layouts.cluster.metadata.image();
            let is_supported = image.supports(Feature::KeyLayouts);
            let Some(topic) = image.topic(id).cloned() else { return id };
            drop(image);
            let unscanned = self.unscanned(&topic);
            if unscanned.is_empty() || !is_supported {
                return id;
            }

            let report = match topic.keys {
                None => Some(KeysReport::BeginScan),
                Some(_) => self.scan_partitions(&topic, unscanned).await,
            };
            if let Some(report) = report {
                let _turn = self.turn.lock().await;
                self.layouts.report(id, report).await;
            }

            if self.layouts.cluster.metadata.image().topic(id).is_some_and(|after| after.keys == topic.keys) {
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
            }
        }
    }

    /// Returns `None` if no partition could be read.
    async fn scan_partitions(
        &self,
        topic: &Topic,
        unscanned: BTreeSet<PartitionIndex>,
    ) -> Option<KeysReport> {
        self.wait_for_unchecked_batches().await;

        let mut found = start_check(topic, PartitionIndex(0))?;
        let mut scanned = BTreeSet::new();
        for partition in unscanned {
            let check = KeyCheck::new(found.layout.clone(), partition, found.partitions);
            let Ok(log) = self.partitions.leader_replica(TopicPartition { topic: topic.id, partition })
            else {
                continue;
            };
            if let Some(check) = self.scan_log(&log, check).await {
                found = check;
                scanned.insert(partition);
            }
        }
        (!scanned.is_empty()).then(|| KeysReport::Found(found_by(&found, scanned)))
    }

    /// Returns once the batches that were admitted without a check are in their logs.
    async fn wait_for_unchecked_batches(&self) {
        let token = std::mem::take(&mut *lock(&self.layouts.unchecked));
        lock(&self.replaced).push(token);
        let earlier = Vec::from_iter(lock(&self.replaced).iter().map(Arc::downgrade));
        loop {
            lock(&self.replaced).retain(|token| Arc::strong_count(token) > 1);
            if earlier.iter().all(|token| token.strong_count() == 0) {
                return;
            }
            sleep(UNCHECKED_POLL_PAUSE).await;
        }
    }

    /// Returns `None` if the log cannot be read now.
    async fn scan_log(&self, log: &PartitionHandle, mut check: KeyCheck) -> Option<KeyCheck> {
        // Every hash fits the keys of a single partition.
        if check.partitions == 1 {
            return Some(check);
        }
        // After a restore or a recovery, the log's end is known only once the log continues the archive.
        if self.layouts.cluster.metadata.image().must_adopt(log.id()) || !log.is_continuing_archive() {
            return None;
        }

        let (mut next, end) = (Offset::ZERO, log.reader().end_offset());
        while next.max(log.log_start()) < end && !check.layout.hashes.is_empty() {
            let _turn = self.turn.lock().await;
            let started = Instant::now();
            let slice;
            (slice, next) = self.read(log, next.max(log.log_start()), end).await?;
            let checking = blocking(move || {
                check_frames(&slice, &mut check);
                check
            });
            check = checking.await;
            if next < end {
                sleep(started.elapsed() * PAUSE_FACTOR).await;
            }
        }
        Some(check)
    }

    /// Returns the next frames from the archive or the disk, and the offset after them.
    async fn read(&self, log: &PartitionHandle, from: Offset, end: Offset) -> Option<(Slice, Offset)> {
        // Loaded first, so that the local read fails if records move to the archive meanwhile.
        let local_start = log.reader().log_start();
        if from < local_start
            && let Some(archived) = ArchivedLog::new(&self.archive, &self.archive_blocks, log)
        {
            let (block, _held) = archived.find_block(from, None).await.ok()??;
            let offsets = from..block.offsets().end.min(archived.end);
            return Some((
                block.read(offsets.clone(), usize::MAX, IsolationLevel::ReadUncommitted),
                offsets.end,
            ));
        }

        let reader = log.reader().clone();
        let slice =
            blocking(move || reader.read(from.max(local_start), READ_BYTES, end, Residency::Any).ok())
                .await?;
        let next = if slice.bytes == 0 { end } else { slice.next_offset };
        Some((slice, next))
    }
}

fn check_frames(slice: &Slice, check: &mut KeyCheck) {
    for frames in &slice.frames {
        let mut rest = &frames[..];
        while !rest.is_empty() {
            let header = FrameHeader::parse(rest).expect("it was checked when it was read");
            let bytes;
            (bytes, rest) = rest.split_at(header.frame_len());
            let bytes = &bytes[frame::HEADER_LEN..];
            batch::check_keys(
                &BatchHeader::parse(bytes).expect("it was checked when it was read"),
                bytes,
                check,
            );
        }
    }
}
