//! `quire log export`: the records of a topic, from the files of a stopped broker.

use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;

use clap::Args;
use quire_client::Position;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{PartitionRange, path_parser};
use quire_command::output::{self, counted};
use quire_command::record_format::Template;
use quire_command::{advice, time};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, PartitionIndex, TopicId};
use quire_storage::disk::{Disk, OsDisk};

use super::directory::{self, FoundLog, Logs};
use super::records::LogRecords;
use crate::consume::{OutputFormat, RecordWriter};
use quire_command::position::{PositionArg, reject_reversed, reject_time_as_offset};

/// Which records to write.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes one JSON object a line, with the fields of 'quire consume --json'; 'quire produce --input ndjson' reads them. Partitions
follow each other. The directory does not change. No broker may run in it.

Records of aborted transactions are left out. So are those of transactions without an outcome in this directory: a message
counts them.

Damage is reported on standard error, with exit code 1; intact records after the damage are written too. The last records of a
log may never have been acknowledged, or other brokers may have replaced them: a message says where that is possible.

The exit code is also 1 if some of the selected records are only in the archive.

Examples:
  quire log export /var/lib/quire flights > flights.ndjson
  quire log export /var/lib/quire flights --partition 3 --from 18422 \\
      --format '%o %k\\n'")]
pub struct ExportArgs {
    /// The data directory of a stopped broker
    #[arg(value_parser = path_parser())]
    dir: PathBuf,
    /// The topic's name, or its id if the metadata has no name for it
    topic: String,
    /// Where to start in each partition
    #[arg(long, value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    from: PositionArg,
    /// Where to stop in each partition, before the record there; a time selects all older records
    #[arg(long, value_name = "POSITION", default_value = "end", allow_hyphen_values = true)]
    until: PositionArg,
    /// Only these partitions: 3, or 0-99; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<PartitionRange>,
    /// How to write a record: a template as in 'quire consume' [default: JSON]
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with = "json", allow_hyphen_values = true)]
    format: Option<Template>,
    /// Write one JSON object a line: the default
    #[arg(long)]
    json: bool,
    /// Write values that are JSON as JSON, not as strings
    #[arg(long, conflicts_with = "format")]
    parse_json: bool,
    /// Also write the records of open and aborted transactions
    #[arg(long)]
    uncommitted: bool,
}

/// Exports the records. Exits with 1 if a selected log is damaged, missing or on other brokers, a batch is unreadable, or records are
/// only archived or deleted.
pub(super) fn run(args: &ExportArgs) -> Result<Exit, Failure> {
    reject_reversed(args.from, Some(args.until))?;
    let _held = directory::lock_data_dir(&OsDisk, &args.dir)?;
    let journal = super::read_journal(&args.dir)?;
    let disk = &*journal.disk;
    let logs = directory::find(disk, &args.dir)?;
    let id = topic_id(&logs, args)?;
    let wanted: Vec<PartitionIndex> = args.partition.iter().flat_map(PartitionRange::partitions).collect();
    let partitions = logs.catalog.partitions(id);
    if let Some(unknown) = wanted.iter().find(|index| partitions > 0 && index.0 >= partitions) {
        let (topic, count) = (output::one_line(&args.topic), counted(partitions.into(), "partition"));
        return Err(Failure::failed(format!("no partition {unknown}: topic \"{topic}\" has {count}")));
    }
    let is_wanted = |index: PartitionIndex| wanted.is_empty() || wanted.contains(&index);
    let lacks_partitions = report_missing(&logs, id, args, is_wanted);
    let is_own = |log: &&FoundLog| log.partition.is_some_and(|found| found.topic == id);
    let own: Vec<&FoundLog> = logs.found.iter().filter(is_own).collect();
    for position in [args.from.0, args.until.0] {
        reject_time_as_offset(position, |offset| own.iter().any(|log| may_hold_offset(disk, log, offset)))?;
    }
    let mut writer =
        RecordWriter::new(OutputFormat::new(args.format.as_ref(), args.format.is_none(), args.parse_json));
    let isolation =
        if args.uncommitted { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted };
    let mut exit = if journal.is_damaged || lacks_partitions { Exit::Failed } else { Exit::Done };
    for log in &logs.found {
        let Some(partition) = log.partition.filter(|found| found.topic == id && is_wanted(found.partition))
        else {
            continue;
        };
        let name = log.topic.clone().unwrap_or_else(|| id.to_string());
        let records = LogRecords { disk, log, topic: &name, partition: partition.partition, isolation };
        if !records.write(args.from.0..args.until.0, &mut writer)? {
            exit = Exit::Failed;
        }
        let archived = logs.catalog.archived_offsets(partition);
        let left_out = archived
            .map(|archived| records.wanted_in_archive(archived, args.from.0..args.until.0))
            .transpose()?;
        if let Some(left_out) = left_out.filter(|left_out| !left_out.is_empty()) {
            report_archived(log, partition.partition, left_out);
            exit = Exit::Failed;
        } else if let Position::Timestamp(from) = args.from.0
            && records.has_deleted_since(from)
        {
            output::note(&format!(
                "warning: {}: records since {} were deleted",
                log.title(),
                time::show(from)
            ));
            exit = Exit::Failed;
        }
    }
    writer.out.flush()?;
    output::note(&counted(writer.records, "record"));
    Ok(writer.skipped.exit_code(exit))
}

/// Whether a log may have this offset. After a crash its end is known only from the size of its last file.
fn may_hold_offset(disk: &dyn Disk, log: &FoundLog, offset: Offset) -> bool {
    let Ok(report) = quire_storage::inspect::inspect(disk, &log.path) else { return true };
    let closed_at = report.closed_at.map(|end| end.next_offset);
    let in_last_file = report.segments.last().map(|last| {
        last.end_offset
            .unwrap_or(Offset(last.base_offset.0.saturating_add(last.file_bytes.unwrap_or(u64::MAX))))
    });
    closed_at.or(in_last_file).is_some_and(|end| end >= offset)
}

fn topic_id(logs: &Logs, args: &ExportArgs) -> Result<TopicId, Failure> {
    let catalog = &logs.catalog;
    if let Some(id) = catalog.topic_named(&args.topic) {
        return Ok(id);
    }
    let owns =
        |id: &TopicId| logs.found.iter().any(|log| log.partition.is_some_and(|found| found.topic == *id));
    if let Some(id) = args.topic.parse().ok().filter(owns) {
        return Ok(id);
    }
    let what = format!("no topic \"{}\" in {}", output::one_line(&args.topic), args.dir.display());
    let failure = Failure::failed(what);
    Err(match catalog.nearest_name(&args.topic) {
        Some(nearest) => failure.hint(format!("did you mean \"{nearest}\"?")),
        None => failure.hint(format!("see what there is: {}", advice!("log inspect {}", args.dir.display()))),
    })
}

/// Warns of the records that were deleted from this disk, or never downloaded.
fn report_archived(log: &FoundLog, partition: PartitionIndex, offsets: Range<Offset>) {
    output::note(&format!(
        "warning: {}: offsets {} to {} are only in the archive, and are not exported; '{}' restores them, \
         and --partition {partition} --from {} exports the rest of this partition",
        log.title(),
        offsets.start,
        offsets.end.0 - 1,
        advice!("archive restore"),
        offsets.end
    ));
}

/// Warns of the wanted partitions that the directory lacks, and returns whether there are any.
fn report_missing(
    logs: &Logs,
    id: TopicId,
    args: &ExportArgs,
    is_wanted: impl Fn(PartitionIndex) -> bool,
) -> bool {
    let found = |index| {
        logs.found.iter().any(|log| log.partition.is_some_and(|f| (f.topic, f.partition) == (id, index)))
    };
    let all = (0..logs.catalog.partitions(id)).map(PartitionIndex);
    let absent: Vec<_> = all.filter(|index| is_wanted(*index) && !found(*index)).collect();
    if !absent.is_empty() {
        let noun = if absent.len() == 1 { "partition" } else { "partitions" };
        let list = output::list(&absent);
        output::note(&format!(
            "warning: {} {noun} {list}: no replica in this directory; --partition exports only the others",
            args.topic
        ));
    }
    !absent.is_empty()
}
