//! `quire produce --if-offset` and `--if-key-offset`: sends the whole input as one conditional batch.

use clap::Args;
use quire_client::{
    Client, Condition, Offset, PartitionIndex, Record, RecordMetadata, SendError, SendIfError,
};
use quire_command::failure::{Exit, Failure};
use quire_command::output;
use quire_protocol::limits;
use serde_json::json;

use super::{DeliveryFailure, ProduceArgs, ProduceRun};

/// The condition under which the input is appended.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(super) struct ConditionArgs {
    /// Write all records together, and only if the partition ends at this offset; else exit code 6
    #[arg(long, value_name = "OFFSET")]
    if_offset: Option<u64>,
    /// Write all records together, and only if their key's last record has this offset, or with 'none' if it has no record;
    /// else exit code 6
    #[arg(long, value_name = "OFFSET|none", allow_negative_numbers = true)]
    if_key_offset: Option<KeyOffset>,
}

/// The offset of a key's last record, or `none`.
#[derive(Debug, Clone, Copy)]
struct KeyOffset(Option<Offset>);

impl std::str::FromStr for KeyOffset {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyOffset, Self::Err> {
        match (text, text.parse()) {
            ("none", _) => Ok(KeyOffset(None)),
            (_, Ok(offset)) => Ok(KeyOffset(Some(Offset(offset)))),
            _ => Err("write the offset of the key's last record, or none"),
        }
    }
}

impl ConditionArgs {
    pub(super) fn is_given(&self) -> bool {
        self.if_offset.is_some() || self.if_key_offset.is_some()
    }

    /// Rejects `--if-offset` if it could mean several partitions.
    pub(super) fn check_partition(&self, args: &ProduceArgs, partitions: u32) -> Result<(), Failure> {
        if self.if_offset.is_some() && args.partition.is_none() && partitions > 1 {
            let what =
                format!("--if-offset is the end of one partition, and \"{}\" has {partitions}", args.topic);
            return Err(Failure::usage(what).hint("name it with --partition N, or use --if-key-offset"));
        }
        Ok(())
    }

    fn to_condition(
        &self,
        partition: Option<PartitionIndex>,
        records: &[Record],
    ) -> Result<Condition, Failure> {
        if let Some(offset) = self.if_offset {
            return Ok(Condition::end_offset(partition.unwrap_or(PartitionIndex(0)), Offset(offset)));
        }
        let key = records.first().and_then(|first| first.key.as_ref());
        let Some(key) = key.filter(|key| records.iter().all(|record| record.key.as_ref() == Some(*key)))
        else {
            let what = "--if-key-offset needs records that all have the same key";
            return Err(Failure::usage(what).hint("give it with --key KEY"));
        };
        let condition = Condition::last_offset(key, self.if_key_offset.and_then(|offset| offset.0));
        Ok(match partition {
            Some(partition) => condition.in_partition(partition),
            None => condition,
        })
    }

    /// Describes a conflict, with the option that would hold now.
    fn conflict_failure(&self, current: Option<Offset>) -> Failure {
        let (state, option) = match (self.if_offset, current) {
            (Some(_), Some(end)) => {
                (format!("the partition ends at offset {end}"), format!("--if-offset {end}"))
            }
            (None, Some(last)) => {
                (format!("the key's last record has offset {last}"), format!("--if-key-offset {last}"))
            }
            (_, None) => ("the key has no record".to_owned(), "--if-key-offset none".to_owned()),
        };
        let hints = vec![format!("read the current records, and decide again; then: {option}")];
        Failure::Error { exit: Exit::Conflict, what: format!("nothing written: {state}"), hints }
    }
}

impl ProduceRun<'_> {
    /// Reads the whole input, appends it under the condition, and prints the outcome.
    pub(super) async fn send_conditionally(mut self, client: &Client) -> Result<Exit, Failure> {
        let outcome = self.send_as_one_batch(client).await;
        if let Some(trace) = self.trace.take() {
            trace.end(outcome.is_err()).await;
        }
        outcome?;
        self.account.print(self.args, self.started.elapsed(), true)?;
        Ok(Exit::Done)
    }

    async fn send_as_one_batch(&mut self, client: &Client) -> Result<(), Failure> {
        let (args, records) = (self.args, self.read_whole_input().await?);
        let count = records.len() as u64;
        let partition = match (args.partition, &records[0].key) {
            (None, Some(key)) => {
                // A mistake in the input is reported before any lookup.
                args.condition.to_condition(None, &records)?;
                self.placement.for_condition(client, &args.topic, key).await?
            }
            (partition, _) => partition.map(PartitionIndex),
        };
        let condition = args.condition.to_condition(partition, &records)?;
        match self.producer.send_if(&args.topic, records, condition).await {
            Ok(last) => {
                for before_last in 0..count {
                    let offset = Offset(last.offset.0.saturating_sub(before_last));
                    self.account.record_ack(&RecordMetadata { offset, ..last.clone() });
                }
                Ok(())
            }
            Err(SendIfError::Conflict { current, .. }) => {
                if args.output.json {
                    let current = current.map(|offset| offset.0);
                    // The exit code must report the conflict also if standard output is closed.
                    let _ = output::print_json(
                        &json!({ "topic": args.topic, "conflict": true, "current_offset": current }),
                    );
                }
                Err(args.condition.conflict_failure(current))
            }
            Err(SendIfError::Send(SendError::RecordTooLarge { bytes, limit })) if count > 1 => {
                let what = format!(
                    "nothing written: as one batch the input takes {bytes} bytes, and the limit is {limit}"
                );
                Err(Failure::failed(what).hint("split the input, or raise the topic's max.message.bytes"))
            }
            Err(SendIfError::Send(error)) => {
                let failure = DeliveryFailure { line: 1, error }.into_failure(args);
                Err(advise_flags(failure, args).context("nothing written"))
            }
            Err(error) => Err(Failure::failed(error.to_string()).hint(error.advice())),
        }
    }

    async fn read_whole_input(&mut self) -> Result<Vec<Record>, Failure> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(read) = self.records.next().await {
            let read = read
                .map_err(|error| Failure::failed(format!("nothing written: {error}")).hint(error.advice))?;
            let (_, record) = self.complete_record(read);
            bytes += encoded_len_min(&record);
            if bytes > limits::BATCH_BYTES_MAX {
                let limit = output::bytes(limits::BATCH_BYTES_MAX as u64);
                let what =
                    format!("nothing written: under a condition the input is one batch, of at most {limit}");
                return Err(Failure::failed(what).hint("split the input"));
            }
            records.push(record);
        }
        match records.is_empty() {
            true => Err(Failure::failed("no records in the input, so the condition was not checked")),
            false => Ok(records),
        }
    }
}

/// The producer refuses a condition outside the key's partition, with advice for programs after the reason. This names flags instead.
fn advise_flags(failure: Failure, args: &ProduceArgs) -> Failure {
    let Failure::Error { what, .. } = &failure else { return failure };
    let Some((reason, advice)) = what.rsplit_once("; ") else { return failure };
    let hint = match (advice.contains("Condition::"), advice.contains("Partitioner::")) {
        (true, _) if args.partitioner.is_some() => {
            "name the partition that counts with --partition N, in place of --partitioner"
        }
        (true, _) => "name the partition that counts with --partition N",
        (_, true) => "leave out --partitioner, or name the partition with --partition N",
        _ => return failure,
    };
    Failure::failed(reason).hint(hint)
}

/// Returns a lower bound of the bytes that a record takes in a batch.
fn encoded_len_min(record: &Record) -> usize {
    const FIELDS_BYTES_MIN: usize = 7;
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers = record.headers.iter().map(|header| 2 + header.key.len() + length(&header.value));
    FIELDS_BYTES_MIN + length(&record.key) + length(&record.value) + headers.sum::<usize>()
}
