//! The fault of `--slow-disk`: one broker's syncs become slow, as on a degraded volume, and the cluster goes on without it.
//!
//! Each broker of the drill gets the path of a file in a variable, and delays its syncs while that file exists. That needs no privileges.
//! The drill times writes to a topic of their own, because the load's batches hide a single write's time.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_client::{Client, NewTopic, Producer, Record};
use quire_command::time::format_elapsed;
use quire_protocol::{BrokerId, PartitionIndex};
use quire_storage::disk::{Disk, DiskFile, Mapping, OpenMode, OsDisk};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::chaos::{FaultError, FaultOutcome, wait_for_writes};
use super::cluster::Cluster;
use super::journal::Journal;

/// How much longer each sync of the slow disk takes.
pub(crate) const SYNC_DELAY: Duration = Duration::from_millis(300);
/// How long the cluster may take to relieve the broker, and to take it back. A busy machine gets some slack.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
const SWITCH_VARIABLE: &str = "QUIRE_DRILL_SLOW_DISK";
const TIMED_TOPIC: &str = "drill-timed";
const TIMED_ROUNDS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the cluster dealt with a slow disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Relief {
    write_ms_before: u64,
    write_ms_slow: u64,
    write_ms_after: u64,
    /// The time from the fault until writes were quick again.
    quick_after_ms: u64,
    /// The time from the end of the fault until the broker was in sync again.
    back_after_ms: u64,
    /// The warning in the cluster's status.
    status: String,
}

/// A file system or a file whose syncs are delayed while the file `switch` exists.
#[derive(Debug)]
struct Delayed<T> {
    inner: T,
    switch: Arc<Path>,
}

/// Returns the file system for `quire broker`: the machine's, with a switch if a drill has started the broker.
pub fn broker_disk() -> Arc<dyn Disk> {
    match std::env::var_os(SWITCH_VARIABLE) {
        Some(switch) => Arc::new(Delayed { inner: OsDisk, switch: PathBuf::from(switch).into() }),
        None => Arc::new(OsDisk),
    }
}

/// Returns the command prefix that gives a broker its switch.
pub(crate) fn wrapper(folder: &Path, broker: BrokerId) -> Vec<String> {
    vec!["env".to_owned(), format!("{SWITCH_VARIABLE}={}", switch_path(folder, broker).display())]
}

/// Slows a broker's disk until the cluster has relieved it, and then waits for its return.
pub(crate) async fn inject(
    broker: BrokerId,
    cluster: &Cluster,
    client: &Client,
    journal: &Journal,
    what: String,
) -> Result<FaultOutcome, FaultError> {
    let partitions = cluster.brokers();
    client.admin().create_topic(NewTopic::new(TIMED_TOPIC).partitions(partitions).replicas(3)).await?;
    let producer = client.producer().build();
    let before = time_writes(&producer, partitions).await?;
    let switch = switch_path(cluster.folder(), broker);
    let file_error = |source| FaultError::Io { what: switch.display().to_string(), source };
    let at = journal.start_fault(&what);
    std::fs::write(&switch, "").map_err(file_error)?;
    let began = Instant::now();
    let slow = time_writes(&producer, partitions).await?;
    let relieved = wait_for(format!("the cluster did not go on without broker {broker}"), async || {
        let time = time_writes(&producer, partitions).await?;
        let took = began.elapsed();
        let report = client.admin().cluster_report().await?;
        let finding = report.findings.iter().find(|it| it.summary == format!("broker {broker} is slow"));
        // On a busy machine, writes take longer than the delay without any fault.
        let is_quick = time < SYNC_DELAY.max(2 * before) && report.status.under_replicated > 0;
        let is_relieved = is_quick && report.status.controller.is_some_and(|id| id != broker);
        Ok(finding.filter(|_| is_relieved).map(|it| (took, format!("{}: {}", it.summary, it.detail))))
    })
    .await;
    let after = time_writes(&producer, partitions).await;
    std::fs::remove_file(&switch).map_err(file_error)?;
    let ((quick_after, status), after) = (relieved?, after?);
    journal.note("the disk is quick again");
    let ended = Instant::now();
    wait_for(format!("broker {broker} did not return"), async || {
        Ok((client.admin().cluster_status().await?.under_replicated == 0).then_some(()))
    })
    .await?;
    let [write_ms_before, write_ms_slow, write_ms_after, quick_after_ms, back_after_ms] =
        [before, slow, after, quick_after, ended.elapsed()].map(|time| time.as_millis() as u64);
    let relief =
        Relief { write_ms_before, write_ms_slow, write_ms_after, quick_after_ms, back_after_ms, status };
    let has_resumed = wait_for_writes(journal).await;
    let unavailable = journal.end_fault().unwrap_or_default();
    Ok(FaultOutcome { at, what, unavailable, has_resumed, repairs: Vec::new(), relief: Some(relief) })
}

impl Relief {
    /// Describes the course of the fault.
    pub(crate) fn lines(&self) -> [String; 3] {
        let Relief { write_ms_before: before, write_ms_slow: slow, write_ms_after: after, .. } = self;
        let [quick, back] =
            [self.quick_after_ms, self.back_after_ms].map(|ms| format_elapsed(Duration::from_millis(ms)));
        [
            format!(
                "a write took {before} ms before, {slow} ms with the slow disk, and {after} ms after {quick}"
            ),
            format!("the status said: {}", self.status),
            format!("the broker was in sync again {back} after its disk had recovered"),
        ]
    }
}

fn switch_path(folder: &Path, broker: BrokerId) -> PathBuf {
    folder.join(format!("broker-{broker}.slow"))
}

/// Returns the median time of a write to all partitions at once.
async fn time_writes(producer: &Producer, partitions: u32) -> Result<Duration, FaultError> {
    let mut times = Vec::new();
    for _ in 0..TIMED_ROUNDS {
        let began = Instant::now();
        let write = |index| producer.send_to(TIMED_TOPIC, PartitionIndex(index), Record::new("key", "value"));
        try_join_all((0..partitions).map(write)).await?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[TIMED_ROUNDS / 2])
}

async fn wait_for<T>(
    what: String,
    mut check: impl AsyncFnMut() -> Result<Option<T>, FaultError>,
) -> Result<T, FaultError> {
    let deadline = Instant::now() + STEP_TIME_MAX;
    while Instant::now() < deadline {
        if let Some(found) = check().await? {
            return Ok(found);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(FaultError::Late { what, after: STEP_TIME_MAX })
}

impl<T> Delayed<T> {
    fn after_delay(&self) -> &T {
        if self.switch.exists() {
            std::thread::sleep(SYNC_DELAY);
        }
        &self.inner
    }
}

impl Disk for Delayed<OsDisk> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Delayed { inner: self.inner.open(path, mode)?, switch: Arc::clone(&self.switch) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.after_delay().sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.free_bytes(dir)
    }

    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.total_bytes(dir)
    }

    fn created_at(&self, path: &Path) -> io::Result<u128> {
        self.inner.created_at(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }
}

impl DiskFile for Delayed<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(position, buf)
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.inner.write_at(position, slices)
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        self.inner.allocate(end)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.after_delay().sync_data()
    }

    fn write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.inner.write_back(range)
    }

    fn will_need(&self, range: Range<u64>) {
        self.inner.will_need(range);
    }

    fn map(&self, len: u64) -> io::Result<Option<Mapping>> {
        self.inner.map(len)
    }
}
