//! The tab Produce: writes one record.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use bytes::Bytes;
use maud::html;
use quire_client::TopicDescription;
use quire_client::acl::{Operation, ResourceType};
use quire_client::{PartitionIndex, Position, Record, SendError};
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::flags::HeaderArg;
use quire_command::output;
use quire_command::partitioner;
use quire_command::schema::RecordPart;
use quire_command::time;
use quire_command::topic::settings::{is_compacted, setting_of};
use quire_protocol::batch::{BatchBuilder, Compression, Header};
use quire_protocol::is_internal_topic;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{header, lookup};
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::mirrors;
use crate::pages::permissions::may_change;
use crate::view::{self, Page, PageError, Section};

/// A larger record reaches the command through a pipe, because Linux limits an argument to 128 KiB.
const ARGUMENT_BYTES_MAX: usize = 64 * 1024;
const PREVIEW_CHARS_MAX: usize = 600;
const PLAIN_LABEL: &str = "Write the text as it is, without the topic's schema";
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProduceRecord {
    topic: String,
    key: Option<String>,
    value: String,
    /// One `NAME=VALUE` a line.
    headers: String,
    partition: Option<u32>,
    tombstone: bool,
    /// Whether the topic's schemas are ignored.
    plain: bool,
    /// The key's partition, as the preview has found it.
    key_partition: Option<u32>,
}

pub async fn page(State(context): State<Arc<Context>>, Path(name): Path<String>) -> Result<Page, PageError> {
    let topic = lookup::describe(&context, &name).await?;
    let last = topic.partitions.len().saturating_sub(1);
    let partition_label = if last == 0 { "Partition".to_owned() } else { format!("Partition, 0 to {last}") };
    let fields = html! {
        input type="hidden" name="topic" value=(name);
        .toolbar {
            (view::field("Key", html! { input name="key" placeholder="none" autocomplete="off" spellcheck="false"; }))
            (view::field(&partition_label, html! {
                input type="number" name="partition" min="0" max=(last) placeholder="chosen by the key";
            }))
        }
        (view::field("Value", html! { textarea name="value" rows="12" spellcheck="false" autofocus {} }))
        label.check { input type="checkbox" name="tombstone" value="true"; "Tombstone: a record without a value" }
        (view::field("Headers, one NAME=VALUE a line", html! { textarea name="headers" rows="3" spellcheck="false" {} }))
        @if context.options.decoder.has_registry() {
            label.check { input type="checkbox" name="plain" value="true"; (PLAIN_LABEL) }
        }
        button.primary { "Preview" }
    };
    let body = html! {
        (header(&context, &name, "Produce").await)
        @if is_internal_topic(&name) {
            p.notice { "Only brokers write to an internal topic." }
        } @else if mirrors::source_of(&context, &name).await.is_some() {
            (mirrors::read_only_notice())
        } @else if may_change(&context, Operation::Write, ResourceType::Topic, &name).await {
            section.panel.padded.produce { (change::form::<ProduceRecord>(&context, fields)) }
        } @else if context.allows_changes() {
            p.notice { "You have no permission to produce to this topic." }
        } @else {
            p.notice { "This console is read-only, so it cannot produce a record." }
        }
    };
    Ok(Page::new(Section::Topics, &format!("Produce to {name}"), body))
}

impl ProduceRecord {
    /// Returns the value as it was typed. A text area holds only line feeds, but a browser may send each as CR LF.
    fn typed_value(&self) -> Result<Option<String>, Failure> {
        if self.tombstone && !self.value.is_empty() {
            return Err(
                Failure::usage("a tombstone has no value").hint("clear the value, or uncheck Tombstone")
            );
        }
        if self.tombstone && self.key.is_none() {
            return Err(
                Failure::usage("a tombstone needs a key").hint("enter the key whose records it deletes")
            );
        }
        Ok((!self.tombstone).then(|| self.value.replace("\r\n", "\n")))
    }

    fn parsed_headers(&self) -> Result<Vec<HeaderArg>, Failure> {
        let parse = |(index, line): (usize, &str)| {
            line.parse().map_err(|why: String| {
                Failure::usage(why).context(&format!("line {} of the headers", index + 1))
            })
        };
        self.headers.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()).map(parse).collect()
    }

    fn record(&self) -> Result<Record, Failure> {
        let header = |it: HeaderArg| Header { key: it.name, value: Some(it.value.into()) };
        Ok(Record {
            key: self.key.clone().map(Bytes::from),
            value: self.typed_value()?.map(Bytes::from),
            timestamp: None,
            headers: self.parsed_headers()?.into_iter().map(header).collect(),
        })
    }

    /// Encodes the key and the value with the topic's registered schemas, as `quire produce` does. Also returns the encoded parts.
    async fn encoded_record(&self, context: &Context) -> Result<(Record, Vec<RecordPart>), Failure> {
        let (mut record, mut parts) = (self.record()?, Vec::new());
        let advice = format!("to write it anyway, check “{PLAIN_LABEL}”");
        for (part, bytes) in [(RecordPart::Key, &mut record.key), (RecordPart::Value, &mut record.value)] {
            let Some(bytes) = bytes else { continue };
            if self.plain || part.has_schema_id(bytes, &record.headers) {
                continue;
            }

            let name = part.name();
            let found = context.options.decoder.default_encoder(&self.topic, part).await;
            let found = found.map_err(|failure| {
                failure.context(&format!("the {name} may need the topic's schema")).hint(&advice)
            })?;
            let Some(encoder) = found else { continue };
            let encoded = encoder.encode(str::from_utf8(bytes).expect("a form has only text"));
            *bytes = encoded.map_err(|error| {
                Failure::usage(format!("the {name} does not fit its schema: {error}")).hint(&advice)
            })?;
            parts.push(part);
        }
        Ok((record, parts))
    }

    fn command(&self, choice: &ClusterChoice) -> Result<CommandLine, Failure> {
        let (value, headers) = (self.typed_value()?, self.parsed_headers()?);
        let command = CommandLine::new(choice, "produce").argument(&self.topic);
        let texts = [self.key.as_deref().unwrap_or_default(), &self.value, &self.headers];
        let fits_arguments =
            texts.iter().all(|text| text.len() <= ARGUMENT_BYTES_MAX && !text.contains('\0'));
        let command = match value {
            // The argument `-` means standard input.
            Some(value) if fits_arguments && value != "-" => headers
                .iter()
                .fold(command.argument(value).optional("--key", self.key.as_ref()), |line, it| {
                    line.option("--header", format!("{}={}", it.name, it.value))
                }),
            value => {
                let headers: Vec<_> =
                    headers.iter().map(|it| json!({ "key": it.name, "value": it.value })).collect();
                let line = json!({ "key": self.key, "value": value, "headers": headers });
                command.with_input(&line.to_string()).option("--input", "ndjson")
            }
        };
        Ok(command.optional("--partition", self.partition))
    }
}

impl Change for ProduceRecord {
    const PATH: &'static str = "/changes/produce-record";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let typed = self.record()?;
        let topic = lookup::describe(context, &self.topic).await?;
        let (record, encoded_parts) = self.encoded_record(context).await?;
        check_size(&topic, &record)?;
        let partitions = topic.partitions.len() as u32;
        if let Some(partition) =
            self.partition.filter(|partition| *partition >= partitions).map(PartitionIndex)
        {
            return Err(
                SendError::UnknownPartition { topic: self.topic.clone(), partition, partitions }.into()
            );
        }
        let hash = match (self.partition, &record.key) {
            (None, Some(_)) => {
                let found = partitioner::find(&context.client, &self.topic).await?;
                Some(found.hash().ok_or_else(|| {
                    partitioner::unknown_failure(
                        &self.topic,
                        &found,
                        "enter the partition; a search for the key shows where its records are",
                    )
                })?)
            }
            _ => None,
        };
        self.key_partition =
            hash.zip(record.key.as_ref()).map(|(hash, key)| hash.partition(key, partitions).0);
        let effect = html! {
            @for part in &encoded_parts {
                p.muted { "The " (part.name()) " is encoded with the registry's schema " (view::text(&part.subject(&self.topic))) "." }
            }
            dl.draft {
                dt { "Partition" }
                dd { @match (self.partition.or(self.key_partition), hash) {
                    (Some(partition), Some(hash)) => { (partition) " " span.muted { "chosen by the key: " (partitioner::describe(hash)) } },
                    (Some(partition), None) => (partition),
                    (None, _) => span.muted { "any" },
                } }
                dt { "Key" }
                dd { @match &typed.key { Some(key) => code { (view::line(key, PREVIEW_CHARS_MAX)) }, None => span.muted { "none" } } }
                dt { "Value" }
                dd { @match &typed.value {
                    Some(value) if value.is_empty() => span.muted { "empty, which is not a tombstone" },
                    Some(value) => {
                        pre { code { (view::lines(value, PREVIEW_CHARS_MAX)) } }
                        span.muted { (output::bytes(value.len() as u64)) }
                    }
                    None if is_compacted(&topic) => span.muted { "none: a tombstone. Compaction deletes the earlier records of its key." },
                    None => span.muted { "none: a tombstone. The topic is not compacted, so the earlier records of its key stay." },
                } }
                @if !record.headers.is_empty() {
                    dt { "Headers" }
                    dd { pre { (view::lines(self.headers.replace("\r\n", "\n").as_bytes(), PREVIEW_CHARS_MAX)) } }
                }
            }
        };
        let decoder = &context.options.decoder;
        let registry = match encoded_parts.is_empty() {
            true => decoder.has_registry().then_some("none"),
            false => decoder
                .flags()
                .iter()
                .find(|(flag, _)| *flag == "--schema-registry")
                .map(|(_, url)| url.as_str()),
        };
        Ok(Preview {
            title: format!("Produce a record to {}?", self.topic),
            effect,
            command: Some(self.command(&context.options.choice)?.optional("--schema-registry", registry)),
            confirmation: if self.tombstone {
                Confirmation::Destructive("Produce")
            } else {
                Confirmation::Normal("Produce")
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let (record, _) = self.encoded_record(context).await?;
        refresh_cached_topic(context, &self.topic).await?;
        let producer = context.client.producer().delivery_timeout(DELIVERY_TIMEOUT).build();
        let sent = match self.partition.or(self.key_partition) {
            Some(partition) => producer.send_to(&self.topic, PartitionIndex(partition), record).await,
            None => producer.send(&self.topic, record).await,
        };
        // `sent` has the result of the only record.
        drop(producer.close().await);
        let sent = sent.map_err(|error| Failure::from(error).context("the record was not acknowledged"))?;
        Ok(Outcome::done(format!(
            "Produced offset {} of partition {}.",
            output::thousands(sent.offset.0),
            sent.partition
        ))
        .at(address::record(&self.topic, sent.partition.0, sent.offset.0)))
    }
}

/// Fails if the producer would refuse the record.
fn check_size(topic: &TopicDescription, record: &Record) -> Result<(), SendError> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.push(record, time::now())?;
    match setting_of(topic, "max.message.bytes").parse() {
        Ok(limit) if batch.encoded_len() > limit => {
            Err(SendError::RecordTooLarge { bytes: batch.encoded_len(), limit })
        }
        _ => Ok(()),
    }
}

/// The client caches a topic for minutes, and would not know a partition that was added since.
/// Listing an offset of the last partition replaces a cached topic that has grown or was created again.
async fn refresh_cached_topic(context: &Context, name: &str) -> Result<(), Failure> {
    let last =
        lookup::describe(context, name).await?.partitions.pop().map(|last| (last.partition, Position::End));
    let admin = context.client.admin();
    drop(tokio::time::timeout(METADATA_TIMEOUT, admin.list_offsets(name, last)).await);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(encoded: &str) -> ProduceRecord {
        crate::params::parse(&format!("topic=t&{encoded}")).expect("a form")
    }

    #[test]
    fn the_line_ends_of_a_browser_become_line_feeds() {
        let record =
            form("value=%0D%0Aa%0D%0A+b%0D%0A&headers=x%3D1%3D2%0D%0A%0D%0Ax%3D").record().expect("a record");
        assert_eq!((record.key, record.value), (None, Some("\na\n b\n".into())));
        let header = |value: &'static str| Header { key: "x".into(), value: Some(value.into()) };
        assert_eq!(record.headers, [header("1=2"), header("")]);
    }

    #[test]
    fn a_tombstone_with_a_value_and_a_header_without_a_name_are_refused() {
        let refusal = |encoded| form(encoded).record().expect_err("invalid").to_string();
        assert!(refusal("value=v&tombstone=true").starts_with("error: a tombstone has no value"));
        assert!(refusal("headers=a%3Db%0A%3Dc").starts_with("error: line 2 of the headers"));
    }

    #[test]
    fn a_tombstone_needs_a_key() {
        let refusal = form("key=&tombstone=true").record().expect_err("invalid").to_string();
        assert!(refusal.starts_with("error: a tombstone needs a key"), "{refusal}");
        assert_eq!(form("key=k&tombstone=true").record().expect("a record").value, None);
    }
}
