//! Sends a pool's failed records to a broker, which writes their dead letters.
//!
//! One task sends the requests. Records that fail during a request share the next one, and so share a batch and a sync.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_protocol::dead_letter::{self, ERROR_BYTES_MAX};
use quire_protocol::rpc::control::{FailedRecord, RecordHeader, WriteDeadLettersRequest, request, response};
use quire_protocol::{ErrorCode, PartitionIndex, limits, retry};
use tokio::sync::{mpsc, oneshot};

use super::{PoolHandle, record_bytes};
use crate::client::Client;
use crate::consumer::ConsumedRecord;
use crate::error::Error;
use crate::telemetry::warning_limit::WarningLimit;

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A request takes further records while it has fewer bytes.
const REQUEST_BYTES: usize = 256 * 1024;
/// The letter of a larger record has no copy. The rest of a request is for earlier records and for the encoding.
const RECORD_BYTES_MAX: usize = limits::RPC_BYTES_MAX - 2 * REQUEST_BYTES;
/// A broker also limits the records and headers of a request. A request takes further records while it has fewer than this, and the
/// letter of a record with more headers has no copy.
const ITEMS_MAX: usize = limits::RPC_REQUEST_ITEMS_MAX / 3;
const REQUESTS_AT_ONCE: usize = 4;

/// The group of a pool, and the dead-letter topic that its program has chosen.
#[derive(Debug, Clone)]
pub(super) struct LetterTarget {
    pub client: Client,
    pub group: String,
    pub topic: Option<String>,
}

/// Writes dead letters. Clones share their task.
#[derive(Debug, Clone)]
pub(super) struct DeadLetterWriter {
    /// The topic's name for messages. The brokers may choose another.
    pub topic: Arc<str>,
    retry_topic: Arc<str>,
    waiting: mpsc::UnboundedSender<WaitingLetter>,
    warnings: Arc<WarningLimit>,
}

#[derive(Debug)]
struct WaitingLetter {
    record: ConsumedRecord,
    attempts: u32,
    error: String,
    reply: oneshot::Sender<Result<(), Error>>,
}

impl LetterTarget {
    /// Stores the chosen topic in the group's settings. Fails if the topic can take no letters.
    pub(super) async fn check(&self) -> Result<(), Error> {
        self.send(WriteDeadLettersRequest::default()).await.map(drop)
    }

    /// Returns the number of letters that are committed.
    async fn send(&self, records: WriteDeadLettersRequest) -> Result<usize, Error> {
        let (group, dead_letter_topic) = (self.group.clone(), self.topic.clone().unwrap_or_default());
        let request =
            request::Body::WriteDeadLetters(WriteDeadLettersRequest { group, dead_letter_topic, ..records });

        // A request to several brokers would repeat the letters.
        let connection = self.client.brokers().any_connection().await?;
        match connection.rpc("write dead letters", request).await? {
            response::Body::WriteDeadLetters(response) => Ok(response.written as usize),
            _ => Err(connection.protocol_error("unexpected response to write dead letters")),
        }
    }

    async fn run(self, mut waiting: mpsc::UnboundedReceiver<WaitingLetter>) {
        let mut letters = Vec::new();
        while waiting.recv_many(&mut letters, usize::MAX).await > 0 {
            let mut by_partition = BTreeMap::<(Arc<str>, PartitionIndex), Vec<_>>::new();
            for letter in letters.drain(..) {
                let origin = (Arc::clone(&letter.record.topic), letter.record.partition);
                by_partition.entry(origin).or_default().push(letter);
            }
            let writes = stream::iter(by_partition.into_values());
            writes.for_each_concurrent(REQUESTS_AT_ONCE, |letters| self.write_all(letters)).await;
        }
    }

    /// Writes the letters of one partition. An error goes to all that are left.
    async fn write_all(&self, mut letters: Vec<WaitingLetter>) {
        loop {
            // The pool has lost the partition of such a letter.
            letters.retain(|letter| !letter.reply.is_closed());
            let Some(first) = letters.first() else { return };

            let (topic, partition) = (first.record.topic.to_string(), first.record.partition.0);
            let (mut records, mut bytes, mut items) = (Vec::new(), 0, 0);
            for letter in &letters {
                if bytes >= REQUEST_BYTES || items >= ITEMS_MAX {
                    break;
                }
                bytes += record_bytes(&letter.record) + ERROR_BYTES_MAX.min(letter.error.len());
                items += 1 + letter.record.headers.len();
                records.push(letter.encode());
            }

            let sent = records.len();
            match self.send(WriteDeadLettersRequest { topic, partition, records, ..Default::default() }).await
            {
                Ok(written) => {
                    letters.drain(..written.min(sent)).for_each(|letter| _ = letter.reply.send(Ok(())))
                }
                Err(error) => letters.drain(..).for_each(|letter| _ = letter.reply.send(Err(error.clone()))),
            }
        }
    }
}

impl WaitingLetter {
    fn encode(&self) -> FailedRecord {
        let WaitingLetter { record, attempts, error, .. } = self;
        let is_too_large = record_bytes(record) > RECORD_BYTES_MAX || record.headers.len() > ITEMS_MAX;
        let content = |bytes: &Option<bytes::Bytes>| {
            if is_too_large { None } else { bytes.as_deref().map(<[u8]>::to_vec) }
        };
        let headers = record
            .headers
            .iter()
            .filter(|header| !is_too_large || header.key.starts_with(retry::HEADER_PREFIX));
        FailedRecord {
            offset: record.offset.0,
            attempts: *attempts,
            error: error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned(),
            timestamp: record.timestamp.0,
            key: content(&record.key),
            value: content(&record.value),
            headers: headers
                .map(|header| RecordHeader {
                    name: header.key.clone(),
                    value: header.value.as_deref().map(<[u8]>::to_vec),
                })
                .collect(),
            is_too_large,
        }
    }
}

impl DeadLetterWriter {
    /// Starts the task, which ends with the last clone.
    pub(super) fn start(target: LetterTarget) -> DeadLetterWriter {
        let topic = target.topic.clone().unwrap_or_else(|| dead_letter::default_topic(&target.group));
        let retry_topic = retry::topic_of(&target.group).into();
        let (waiting, received) = mpsc::unbounded_channel();
        tokio::spawn(target.run(received));
        DeadLetterWriter { topic: topic.into(), retry_topic, waiting, warnings: Arc::default() }
    }

    /// Returns once the letter is stored, or the user lacks a permission. An operator can end any other cause while the pool runs, so the
    /// record waits, and the log and the pool's statistics have the error.
    pub(super) async fn write(
        self,
        record: ConsumedRecord,
        (attempts, error): (u32, String),
        pool: PoolHandle,
    ) -> Result<(), Error> {
        let mut has_failed = false;
        loop {
            let (reply, replied) = oneshot::channel();
            let _ = self.waiting.send(WaitingLetter {
                record: record.clone(),
                attempts,
                error: error.clone(),
                reply,
            });
            let result =
                replied.await.unwrap_or_else(|_| Err(crate::client::background::runtime_ended_error()));

            // The first append to a new topic fails while its leader opens the log.
            let is_reported = std::mem::replace(&mut has_failed, true);
            let cause = match result {
                Err(cause) if cause.code() != Some(ErrorCode::NotAuthorized) => cause,
                // The permission on a retry topic ends with that topic, and the group then revokes its partition.
                Err(cause) if record.topic == self.retry_topic => cause,
                result => {
                    pool.update_stats(|stats| stats.dead_letter_error = result.clone().err().map(Into::into));
                    return result;
                }
            };
            if is_reported {
                if self.warnings.allow(std::time::Instant::now()).is_some() {
                    tracing::warn!(topic = %self.topic, error = %cause, "a dead letter was not written; its key waits");
                }
                pool.update_stats(|stats| stats.dead_letter_error = Some(cause.into()));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
