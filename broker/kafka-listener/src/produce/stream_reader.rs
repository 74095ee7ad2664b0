//! Parses a long Produce request from its socket, one topic or batch at a time.

use std::io;

use kafka_protocol::messages::TopicName;
use quire_base::budget::{Account, Reservation, StallDetector, Upload};
use quire_handlers::produce::check_batch_len;
use quire_handlers::producer_ids::is_producer;
use quire_protocol::limits;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Take};
use tokio::time::timeout;
use uuid::Uuid;

use super::rejection::Rejection;
use super::request::{ParsedProduce, PartitionWrite, ProduceTarget, TOPIC_ID_VERSION};
use crate::api::RequestHeader;
use crate::client::Client;
use crate::errors;
use crate::frames::CloseReason;

/// The memory that a topic or a batch takes until the response, without the topic's name (bytes).
const RESULT_BYTES: usize = 256;
const _: () = assert!(size_of::<PartitionWrite>() <= RESULT_BYTES);
/// Results up to this size need no budget (bytes).
const UNCOUNTED_RESULTS_BYTES: usize = 1024 * RESULT_BYTES;
/// The most memory for the results of one request (bytes). It suffices for each partition of a broker in a topic of its own.
const RESULTS_BYTES_MAX: usize = limits::KAFKA_REQUEST_ITEMS_MAX * RESULT_BYTES;

pub(super) enum Element {
    Topic(ProduceTarget),
    /// A batch for the latest topic.
    Batch(PartitionWrite),
}

/// None of its methods is cancel-safe.
pub(super) struct StreamReader<'a, R> {
    client: &'a Client,
    head: RequestHeader,
    /// Ends with the request, so the buffer never has bytes of the next one.
    from: BufReader<Take<R>>,
    may_produce: bool,
    topics_left: usize,
    /// `None` between topics.
    batches_left: Option<usize>,
    is_after_batch: bool,
    results_bytes: usize,
    results_memory: Option<Reservation>,
    timer: ReadTimer,
}

/// Ends a request that stops arriving, and sooner if others wait for the memory of its results.
struct ReadTimer {
    results: Account,
    pace: StallDetector,
}

impl<'a, R: AsyncRead + Unpin> StreamReader<'a, R> {
    /// The request has `len` more bytes, which follow its client id.
    pub(super) fn new(client: &'a Client, head: RequestHeader, from: R, len: usize) -> Self {
        StreamReader {
            client,
            head,
            from: BufReader::new(from.take(len as u64)),
            may_produce: is_producer(&client.caller),
            topics_left: 0,
            batches_left: None,
            is_after_batch: false,
            results_bytes: 0,
            results_memory: None,
            timer: ReadTimer {
                results: client.listener.produce_results.open_account(&client.caller.principal),
                pace: StallDetector::new(len),
            },
        }
    }

    /// Reads the fields before the first topic.
    pub(super) async fn read_start(&mut self) -> Result<ParsedProduce, CloseReason> {
        self.skip_tags().await?;
        let transactional_id = self.read_text().await?.filter(|id| !id.is_empty()).map(Into::into);
        let acks = i16::from_be_bytes(self.read_array().await?);
        let timeout_ms = i32::from_be_bytes(self.read_array().await?);
        self.topics_left = self.read_length().await?.ok_or_else(malformed)?;
        Ok(ParsedProduce { transactional_id, acks, timeout_ms, topics: Vec::new() })
    }

    /// Returns `None` once the whole request is read.
    pub(super) async fn next_element(&mut self) -> Result<Option<Element>, CloseReason> {
        // The previous batch's tags are read only now, so that a client that stalls in them holds no batch's memory.
        if std::mem::take(&mut self.is_after_batch) {
            self.skip_tags().await?;
        }

        match self.batches_left.take() {
            None => {}
            Some(0) => self.skip_tags().await?,
            Some(count) => {
                self.batches_left = Some(count - 1);
                self.is_after_batch = true;
                return Ok(Some(Element::Batch(self.read_batch().await?)));
            }
        }
        if self.topics_left > 0 {
            self.topics_left -= 1;
            return Ok(Some(Element::Topic(self.read_topic().await?)));
        }

        // Kafka ignores bytes after the last field.
        self.skip_tags().await?;
        self.skip(self.unread()).await?;
        Ok(None)
    }

    async fn read_topic(&mut self) -> Result<ProduceTarget, CloseReason> {
        let mut target = ProduceTarget::default();
        if self.head.version >= TOPIC_ID_VERSION {
            target.id = Uuid::from_bytes(self.read_array().await?);
        } else {
            target.name = TopicName(self.read_text().await?.ok_or_else(malformed)?.into());
        }
        self.count_result(RESULT_BYTES + target.name.len()).await?;
        self.batches_left = Some(self.read_length().await?.ok_or_else(malformed)?);
        Ok(target)
    }

    async fn read_batch(&mut self) -> Result<PartitionWrite, CloseReason> {
        self.count_result(RESULT_BYTES).await?;
        let index = i32::from_be_bytes(self.read_array().await?);
        let len = self.read_length().await?.unwrap_or(0);
        self.check_unread(len)?;

        // A client that may not produce gets none of the memory that producers share.
        let rejection: Option<Rejection> = match self.may_produce {
            true => check_batch_len(len, limits::BATCH_BYTES_MAX).err().map(Into::into),
            false => Some(errors::TOPIC_AUTHORIZATION_FAILED.into()),
        };
        if rejection.is_some() {
            self.skip(len).await?;
            return Ok(PartitionWrite { index, rejection, ..PartitionWrite::default() });
        }

        let mut upload = Upload::new(&self.client.caller.produce, len, None);
        upload.receive(&mut self.from).await?;
        self.timer.pace.record_progress(len);
        let (bytes, memory) = upload.finish();
        Ok(PartitionWrite { index, bytes, memory: memory.into(), ..PartitionWrite::default() })
    }

    /// Limits the requests that keep many results. Each reserves only once, so that they cannot deadlock.
    async fn count_result(&mut self, bytes: usize) -> Result<(), CloseReason> {
        self.results_bytes += bytes;
        if self.results_bytes > RESULTS_BYTES_MAX {
            return Err(CloseReason::rejected(
                "a Produce request names more partitions than a broker can have",
            ));
        }
        if self.results_bytes > UNCOUNTED_RESULTS_BYTES && self.results_memory.is_none() {
            if !self.may_produce {
                return Err(CloseReason::rejected("a client that may not produce names too many partitions"));
            }
            self.results_memory = Some(self.timer.results.reserve(limits::RPC_BYTES_MAX).await);
        }
        Ok(())
    }

    /// Returns `None` for null. Replaces invalid UTF-8, as Kafka does.
    async fn read_text(&mut self) -> Result<Option<String>, CloseReason> {
        let len = match self.head.is_flexible() {
            true => self.read_length().await?,
            false => i16::from_be_bytes(self.read_array().await?).try_into().ok(),
        };
        let Some(len) = len else { return Ok(None) };
        if len > i16::MAX as usize {
            return Err(malformed());
        }

        self.check_unread(len)?;
        let mut bytes = vec![0; len];
        self.timer.run(self.from.read_exact(&mut bytes)).await?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Reads the length of a list or of bytes; `None` for null.
    async fn read_length(&mut self) -> Result<Option<usize>, CloseReason> {
        match self.head.is_flexible() {
            true => Ok(self.read_varint().await?.checked_sub(1)),
            false => Ok(i32::from_be_bytes(self.read_array().await?).try_into().ok()),
        }
    }

    async fn read_varint(&mut self) -> Result<usize, CloseReason> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.read_array().await?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(malformed())
    }

    async fn read_array<const N: usize>(&mut self) -> Result<[u8; N], CloseReason> {
        self.check_unread(N)?;
        let mut bytes = [0; N];
        self.timer.run(self.from.read_exact(&mut bytes)).await?;
        Ok(bytes)
    }

    async fn skip_tags(&mut self) -> Result<(), CloseReason> {
        if !self.head.is_flexible() {
            return Ok(());
        }
        for _ in 0..self.read_varint().await? {
            // Reads from the buffer never yield, and a request can have millions of tags.
            tokio::task::coop::consume_budget().await;
            let _tag = self.read_varint().await?;
            let len = self.read_varint().await?;
            self.skip(len).await?;
        }
        Ok(())
    }

    async fn skip(&mut self, mut len: usize) -> Result<(), CloseReason> {
        self.check_unread(len)?;
        while len > 0 {
            let skipped = self.timer.run(self.from.fill_buf()).await?.len().min(len);
            if skipped == 0 {
                return Err(CloseReason::Gone);
            }
            self.from.consume(skipped);
            len -= skipped;
        }
        Ok(())
    }

    fn check_unread(&self, len: usize) -> Result<(), CloseReason> {
        if len <= self.unread() { Ok(()) } else { Err(malformed()) }
    }

    fn unread(&self) -> usize {
        self.from.buffer().len() + self.from.get_ref().limit() as usize
    }
}

impl ReadTimer {
    async fn run<T>(&self, reading: impl Future<Output = io::Result<T>>) -> Result<T, CloseReason> {
        let read = self.pace.run_io(&[&self.results], timeout(limits::MESSAGE_TIME_MAX, reading)).await?;
        Ok(read.map_err(|_| CloseReason::rejected("a request took too long to arrive"))??)
    }
}

fn malformed() -> CloseReason {
    CloseReason::rejected("malformed Produce request")
}
