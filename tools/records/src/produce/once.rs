//! `quire produce --once`: gives each record an id, so that a repeated run stores no record twice.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures_util::FutureExt;
use quire_client::{
    Delivery, OnceDelivery, PartitionIndex, Producer, Record, RecordMetadata, SendError, SentOnce,
};
use quire_command::failure::Failure;
use quire_command::output::{self, counted, thousands};
use quire_command::replay::newer_values::id_in;
use quire_protocol::condition::ID_HEADER;
use serde_json::json;

use super::ProduceArgs;
use super::given::RecordDefaults;

pub(super) const SAME_HASH_ADVICE: &str = "if this repeats an earlier run, name the hash that the topic had then: \
     with another hash, --once stores the lines again";
pub(super) const REPEAT_ADVICE: &str =
    "run the command again with the same lines: --once stores no line twice";

#[derive(Debug, Args)]
pub(super) struct OnceArgs {
    /// Store each record at most once, however often the command runs: the only record gets this id, and line N of an input the id
    /// ID:N, unless it has the header quire.id. The topic needs a key index
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["partition", "keep_partitions", "if_offset", "if_key_offset"])]
    once: Option<String>,
}

/// The future result of an enqueued record, with or without an id.
pub(super) enum Pending {
    Plain(Delivery),
    Once(OnceDelivery),
}

pub(super) enum Stored {
    Now(RecordMetadata),
    /// The partition had the record's id.
    Before(SentOnce),
}

/// The records whose ids were stored before, by partition.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<u32, PartitionRepeats>);

struct PartitionRepeats {
    records: u64,
    base_offset: u64,
    last_offset: u64,
}

impl OnceArgs {
    pub(super) fn is_given(&self) -> bool {
        self.once.is_some()
    }

    /// Rejects one id for all records, because only the first of them would be stored.
    pub(super) fn check_headers(&self, given: &RecordDefaults) -> Result<(), Failure> {
        if self.is_given() && given.has_header(ID_HEADER) {
            return Err(Failure::usage(format!(
                "--once and --header {ID_HEADER} both name the records' ids"
            ))
            .hint("leave out that header"));
        }
        Ok(())
    }

    /// Returns whether a run with this id has stored the record, as one of its lines.
    pub(super) fn has_stored(&self, record: &quire_client::ConsumedRecord) -> bool {
        let line = self.once.as_ref().and_then(|once| id_in(&record.headers)?.strip_prefix(once.as_bytes()));
        line.is_some_and(|line| line.starts_with(b":"))
    }
}

/// Returns the record's id, or `None` without `--once`. A record keeps its own id, so that a repeat of its first send finds it.
pub(super) fn id_of(args: &ProduceArgs, line: u64, record: &Record) -> Option<Bytes> {
    let once = args.once.once.as_ref()?;
    Some(match id_in(&record.headers) {
        Some(own) => own.clone(),
        None if args.command_line_value().is_some() => once.clone().into(),
        None => format!("{once}:{line}").into(),
    })
}

impl Pending {
    pub(super) async fn enqueue(
        producer: &Producer,
        args: &ProduceArgs,
        line: u64,
        partition: Option<u32>,
        record: Record,
    ) -> Result<Pending, SendError> {
        let topic = &args.topic;
        match (id_of(args, line, &record), partition) {
            (Some(id), _) => producer.enqueue_once(topic, id, record).await.map(Pending::Once),
            (None, Some(partition)) => {
                producer.enqueue_to(topic, PartitionIndex(partition), record).await.map(Pending::Plain)
            }
            (None, None) => producer.enqueue(topic, record).await.map(Pending::Plain),
        }
    }
}

impl Future for Pending {
    type Output = Result<Stored, SendError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Pending::Plain(delivery) => delivery.poll_unpin(context).map_ok(Stored::Now),
            Pending::Once(delivery) => delivery.poll_unpin(context).map_ok(|sent| match sent.appended {
                Some(appended) => Stored::Now(appended),
                None => Stored::Before(sent),
            }),
        }
    }
}

impl Repeats {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, first: &SentOnce) {
        let offset = first.offset.0;
        let none = PartitionRepeats { records: 0, base_offset: offset, last_offset: offset };
        let repeats = self.0.entry(first.partition.0).or_insert(none);
        repeats.records += 1;
        repeats.base_offset = repeats.base_offset.min(offset);
        repeats.last_offset = repeats.last_offset.max(offset);
    }

    pub(super) fn print(&self, args: &ProduceArgs) -> Result<(), Failure> {
        for (partition, &PartitionRepeats { records, base_offset, last_offset }) in &self.0 {
            let topic = &args.topic;
            if args.output.json {
                output::print_json(&json!({
                    "topic": topic, "partition": partition, "repeats": records, "base_offset": base_offset, "last_offset": last_offset
                }))?;
            } else {
                let (records, first, last) =
                    (counted(records, "record"), thousands(base_offset), thousands(last_offset));
                output::print(&format!(
                    "{topic}   {records} already stored   partition {partition}, offsets {first} to {last}\n"
                ))?;
            }
        }
        Ok(())
    }
}
