//! `quire get`: prints the last record of one key, or all of its records.

use std::io::Write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use quire_client::{Client, PartitionIndex};
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};

use crate::consume::{OutputFormat, RecordWriter, held_partition_notice};
use crate::record_format::Template;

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
    /// The key
    key: String,
    /// The key is given in Base64, as "key_base64" of --json shows a key that is not text
    #[arg(long)]
    base64: bool,
    /// Write every record of the key, oldest first
    #[arg(long)]
    history: bool,
    /// Look in this partition [default: chosen by key, as Kafka's Java client does]
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// How a record is written
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with = "json", allow_hyphen_values = true)]
    format: Option<Template>,
    /// Write one JSON object a line
    #[arg(long)]
    json: bool,
    /// With --json: write values that are objects, lists, numbers or booleans as JSON, not as strings
    #[arg(long, requires = "json")]
    parse_json: bool,
}

/// Writes the key's records to standard output.
///
/// # Errors
/// If the topic has no key index, or the key has no record.
pub async fn run(choice: &ClusterChoice, args: &GetArgs) -> Result<Exit, Failure> {
    connect::with_client(choice, async |client| print_records(client, args).await).await
}

async fn print_records(client: &Client, args: &GetArgs) -> Result<Exit, Failure> {
    let key = if args.base64 { BASE64.decode(&args.key) } else { Ok(args.key.clone().into_bytes()) };
    let key = key.map_err(|error| Failure::usage(format!("the key is not Base64: {error}")))?;
    let mut reader = client.key_reader(&args.topic, key);
    if let Some(partition) = args.partition {
        reader = reader.partition(PartitionIndex(partition));
    }
    let read_failure = |error| connect::existing_topic_failure(&args.topic, error);
    let mut writer = RecordWriter::new(OutputFormat::new(args.format.as_ref(), args.json, args.parse_json));
    let mut is_deleted = false;
    if args.history {
        while let Some(page) = reader.next_page().await.map_err(read_failure)? {
            page.iter().try_for_each(|record| writer.write(record))?;
        }
    } else if let Some(record) = reader.latest().await.map_err(read_failure)? {
        writer.write(&record)?;
        is_deleted = record.value.is_none();
    }
    writer.out.flush()?;
    let held = match reader.find_partition().await {
        Ok(partition) => held_partition_notice(client, &args.topic, partition).await,
        Err(_) => None,
    };
    if writer.records == 0 {
        let what = format!("the key {:?} has no record in \"{}\"", args.key, args.topic);
        return Err(Failure::Error { exit: Exit::NoRecord, what, hints: held.into_iter().collect() });
    }
    if args.history {
        output::note(&counted(writer.records, "record"));
    } else if is_deleted {
        output::note("the last record is a tombstone");
    }
    if let Some(notice) = held {
        output::note(&notice);
    }
    Ok(Exit::Done)
}
