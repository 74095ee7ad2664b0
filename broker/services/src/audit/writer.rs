//! The task that creates `__quire_audit` and writes this broker's audit records to it.
//!
//! The task is an idempotent producer with one batch in flight. It retries a batch until it is committed, so a change of leader
//! neither loses nor repeats a record.

use std::sync::Arc;
use std::time::Duration;

use quire_base::log_throttle::LogThrottle;
use quire_base::threads;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::{CreateTopic, Request};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::StopBudget;
use quire_peers::producer_ids::ProducerIds;
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use quire_protocol::{AUDIT_TOPIC, CollectBTree, ErrorCode, ProducerEpoch, Sequence, limits};
use quire_shard::error::{RequestError, Result};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{AuditLog, QueuedRecord, peer};

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(10), longest: Duration::from_millis(250) };
/// Failed writes are logged only after this time, so that an ordinary failover causes no warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// The last brokers of a stopping cluster cannot commit, so this delays their stop.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);
/// How many unwritten records a stopping broker copies to its own log.
const LOGGED_RECORDS_MAX: usize = 1000;

/// The running task. Dropping it ends the task, and loses the queue as a crash does.
pub struct AuditWriter {
    log: AuditLog,
    task: JoinHandle<()>,
}

pub struct Producer {
    pub cluster: ClusterView,
    pub ids: Arc<ProducerIds>,
    /// The identity and the next sequence number, once an id is allocated.
    pub next: Option<(ProducerIdentity, Sequence)>,
    pub warnings: LogThrottle,
}

impl AuditWriter {
    pub fn start(log: AuditLog, cluster: ClusterView, ids: Arc<ProducerIds>) -> AuditWriter {
        let producer = Producer { cluster, ids, next: None, warnings: LogThrottle::default() };
        AuditWriter { task: threads::spawn_task("audit", producer.run(log.clone())), log }
    }

    /// Records the stop and writes the queue. Records that are not committed in time go to the broker's log, changes first.
    pub async fn finish(mut self, budget: StopBudget) {
        self.log.stop();
        let time_max = budget.response_time_left().clamp(budget.closing_message_timeout(), FLUSH_TIME_MAX);
        if timeout(time_max, &mut self.task).await.is_err() {
            self.task.abort();
            let _ = (&mut self.task).await;
        }
        let mut left = self.log.unconfirmed();
        if !left.is_empty() {
            tracing::warn!(
                records = left.len(),
                "the topic __quire_audit has not confirmed the last audit records"
            );
        }
        left.sort_by_key(|record| !record.is_change);
        for record in left.iter().take(LOGGED_RECORDS_MAX) {
            tracing::warn!(record = %String::from_utf8_lossy(&record.json), "unconfirmed audit record");
        }
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Producer {
    async fn run(mut self, log: AuditLog) {
        while let Some(records) = log.next_batch().await {
            let started = Instant::now();
            let mut delay = BACKOFF.first;
            while let Err(error) = self.write(&records).await {
                if started.elapsed() > WARN_AFTER && self.warnings.try_log().is_some() {
                    tracing::warn!(%error, "audit records wait in memory, because the topic __quire_audit cannot be written");
                }
                sleep(delay).await;
                delay = BACKOFF.after(delay);
            }
            log.confirm(records.len());
        }
    }

    /// Makes one attempt. A repeated attempt sends the same bytes.
    pub async fn write(&mut self, records: &[QueuedRecord]) -> Result<()> {
        create_topic_if_missing(&self.cluster.metadata).await?;
        let (producer, sequence) = match self.next {
            Some(known) => known,
            None => {
                let id = self.ids.allocate().await?;
                *self.next.insert((ProducerIdentity { id, epoch: ProducerEpoch(0) }, Sequence::ZERO))
            }
        };
        let mut builder = BatchBuilder::new(Compression::None);
        for queued in records {
            let record = Record { value: Some(queued.json.clone()), ..Record::default() };
            builder.push(&record, queued.timestamp).expect("an audit record is far smaller than a batch");
        }
        let batch = builder.finish_numbered(Some((producer, sequence))).expect("nothing is compressed");
        match peer::send_to_leader(&self.cluster, batch).await {
            Ok(()) | Err(RequestError { code: ErrorCode::DuplicateSequence, .. }) => {
                self.next = Some((producer, sequence.plus(records.len() as u32)));
                Ok(())
            }
            Err(error) => {
                // After an unclean election the log may lack earlier batches. It then accepts only a new producer.
                if error.code == ErrorCode::OutOfOrderSequence {
                    self.next = None;
                }
                Err(error)
            }
        }
    }
}

/// Also fails if another broker creates the topic at the same time. The next attempt then finds it.
pub async fn create_topic_if_missing(metadata: &dyn Metadata) -> Result<()> {
    if metadata.image().topic_named(AUDIT_TOPIC).is_none() {
        let retention_ms = limits::AUDIT_RETENTION_DEFAULT.as_millis().to_string();
        let topic = CreateTopic {
            name: AUDIT_TOPIC.to_owned(),
            partitions: 1,
            config: [("retention.ms".to_owned(), retention_ms)].collect_map(),
            ..CreateTopic::default()
        };
        metadata.propose(Request::CreateTopic(topic)).await?;
        tracing::info!(topic = AUDIT_TOPIC, "created for the audit log");
    }
    Ok(())
}
