//! `quire get`: prints the last record of one key, or all of its records.

use std::io::Write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::Args;
use quire_client::{Client, PartitionIndex};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};
use quire_command::record::filter::FilterArgs;
use quire_command::record_format::Template;
use quire_command::schema::{RecordPart, SchemaArgs};

use crate::consume::{OutputFormat, RecordSelection, RecordWriter, held_partition_notice};

/// Read the last record of one key, or its history.
#[derive(Debug, Args)]
#[command(after_help = "\
The topic needs --config key.index.enable=true. Exit code 7: the key has no record. A tombstone is a record.
--format and --json are those of 'quire consume'.

Examples:
  quire get orders order-7
  quire get orders order-7 --format '%o\\n'  # the offset for 'quire produce --if-key-offset'
  quire get orders order-7 --history --json")]
pub struct GetArgs {
    /// The topic to read
    topic: String,
    /// The key; --key-schema encodes it
    key: String,
    /// The key is given in Base64, as "key_base64" of --json shows a key that is not text
    #[arg(long)]
    base64: bool,
    /// Write every record of the key, oldest first
    #[arg(long)]
    history: bool,
    /// Look in this partition [default: every partition that can have the key]
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// How a record is written
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with = "json", allow_hyphen_values = true)]
    format: Option<Template>,
    /// Write one JSON object a line
    #[arg(long)]
    json: bool,
    /// With --json: write values that are objects, lists, numbers or booleans as JSON, not as strings
    #[arg(long, requires = "json", conflicts_with = "format")]
    parse_json: bool,
    #[command(flatten)]
    schema: SchemaArgs,
    /// The stored key does not begin with its schema's id
    #[arg(long, requires = "key_schema", help_heading = "Schemas")]
    schema_id_in_header: bool,
}

/// Writes the key's records to standard output.
///
/// # Errors
/// If the topic has no key index, or the key has no record.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a GetArgs) -> CommandFuture<'a> {
    Box::pin(async move {
        let key = stored_key(choice, args).await?;
        let selection = RecordSelection::new(
            args.schema.decoder(choice, Some(&args.topic)).await?,
            FilterArgs::default(),
        );
        connect::with_client(choice, async |client| print_records(client, args, key, &selection).await).await
    })
}

async fn stored_key(choice: &ClusterChoice, args: &GetArgs) -> Result<Bytes, Failure> {
    if args.base64 {
        return BASE64
            .decode(&args.key)
            .map(Bytes::from)
            .map_err(|error| Failure::usage(format!("the key is not Base64: {error}")));
    }
    match args.schema.encoder(choice, &args.topic, RecordPart::Key, args.schema_id_in_header).await? {
        Some(encoder) => encoder
            .encode(&args.key)
            .map_err(|error| Failure::usage(format!("the key does not fit its schema: {error}"))),
        None => Ok(args.key.clone().into()),
    }
}

async fn print_records(
    client: &Client,
    args: &GetArgs,
    key: Bytes,
    selection: &RecordSelection,
) -> Result<Exit, Failure> {
    let read_failure = |error| connect::existing_topic_failure(&args.topic, error);
    let mut reader = client.key_reader(&args.topic, &key);
    if let Some(partition) = args.partition {
        reader = reader.partition(PartitionIndex(partition));
    }
    let last_records = reader.last_records().await.map_err(read_failure)?;

    let mut writer = RecordWriter::new(OutputFormat::new(args.format.as_ref(), args.json, args.parse_json));
    let mut is_deleted = false;
    if args.history && last_records.len() > 1 {
        for record in &client.history(&args.topic, &key).await.map_err(read_failure)? {
            writer.write(record, &selection.decode(record).await)?;
        }
    } else if args.history {
        while let Some(page) = reader.next_page().await.map_err(read_failure)? {
            for record in &page {
                writer.write(record, &selection.decode(record).await)?;
            }
        }
    } else if let Some(record) = last_records.last() {
        writer.write(record, &selection.decode(record).await)?;
        is_deleted = record.value.is_none();
    }
    writer.out.flush()?;

    if last_records.len() > 1 {
        let partitions = Vec::from_iter(last_records.iter().map(|record| record.partition));
        output::note(&format!(
            "the key has records in the partitions {}, because the topic has grown or its producers disagree; \
             the newest timestamp comes last",
            output::list(&partitions)
        ));
    }
    let partition = match last_records.last() {
        Some(last) => last.partition,
        None => reader.find_partition().await.map_err(read_failure)?,
    };
    let held = held_partition_notice(client, &args.topic, partition).await;
    if writer.records == 0 {
        let what = format!("the key {:?} has no record in \"{}\"", args.key, args.topic);
        let advice = "an encoded key needs the --key-schema that it was written with, such as id:7";
        let encoding = selection.decoder.is_active().then(|| advice.to_owned());
        return Err(Failure::Error {
            exit: Exit::NoRecord,
            what,
            hints: held.into_iter().chain(encoding).collect(),
        });
    }
    if args.history {
        output::note(&counted(writer.records, "record"));
    } else if is_deleted {
        output::note("the last record is a tombstone");
    }
    if let Some(notice) = held {
        output::note(&notice);
    }
    Ok(selection.exit_code(Exit::Done))
}
