//! `quire consume`: writes a range of records to standard output.

mod at_end;
mod availability;
mod ends;
mod group;
mod losses;
mod range;
mod selection;
mod share;
mod skipped;
mod sources;

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, ErrorCode, IsolationLevel, Offset, Position,
};
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::PartitionRange;
use quire_command::output::{self, counted};
use quire_command::printable;
use quire_command::record::filter::FilterArgs;
use quire_command::record_format::{self, RecordView, Template};
use quire_command::retry::FOLLOW_RETRY_TIMEOUT;
use quire_command::schema::{DecodedRecord, SchemaArgs};
use quire_command::signals::StopSignals;
use quire_command::time;
use quire_protocol::command;
use quire_protocol::limits;
use tokio::time::timeout;

pub(crate) use ends::{HeldPartitions, held_partition_notice};
use quire_command::offset_list::PositionOrOffsets;

use at_end::CaughtUpNotice;
pub(crate) use range::ReadRange;
pub(crate) use selection::RecordSelection;
pub(crate) use skipped::SkippedBatches;
use sources::RecordSource;

/// How long to wait for log start offsets, which are only used for a notice.
const LIST_OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
const OUTPUT_BUFFER_BYTES: usize = 64 * 1024;
/// The number of records between checks for Ctrl-C while records keep arriving.
pub(crate) const RECORDS_PER_STOP_CHECK: u64 = 256;

/// The flags that exclude `--group`. A flag that requires `--group` must exclude them too, because clap waives the requirement otherwise.
const NOT_WITH_GROUP: [&str; 4] = ["partition", "until", "merge_by_time", "share_group"];

/// Read records from any offset or time.
#[derive(Debug, Args)]
#[command(after_help = "\
Positions: beginning, end, an offset (18422), -100 (the last hundred records of each partition),
a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13), an age (2h).
A list of offsets (0=711,1=698) reads only those partitions.
Two times select exactly the records with timestamps between them, also those that arrived late.

--format: %t topic, %p partition, %o offset, %T timestamp (ms), %k key, %s value, %h headers, %% percent;
\\n \\t \\r \\0 \\\\. --json: one object a line with topic, partition, offset, timestamp (ms), key, value, headers
(key_base64, value_base64 where the bytes are not UTF-8).

With a registry or a schema, %k and %s are decoded to JSON, and %I and %i are their schema ids. --json keeps the
stored bytes, and adds key_decoded and value_decoded.

Examples:
  quire consume flights
  quire consume flights --from 2013-06-13 --until 2013-06-14
  quire consume flights -n 2 --format '%T %p:%o %k %s\\n'
  quire consume flights --from -10 --no-follow --json
  quire consume orders --schema-registry http://localhost:8081
  quire consume flights --group billing  # in several terminals, too
  quire consume mails --share-group mailers")]
pub struct ConsumeArgs {
    /// The topic to read
    topic: String,
    /// Where to start in each partition
    #[arg(long, value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    pub from: PositionOrOffsets,
    /// Kafka's spelling of the default, --from beginning
    #[arg(long = "from-beginning", hide = true, conflicts_with = "from")]
    _from_beginning: bool,
    /// Where to stop in each partition, before the record there; a time selects all older records
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    until: Option<PositionOrOffsets>,
    /// Only these partitions: 3, or 0-99; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<PartitionRange>,
    /// Read as a member of this group: it assigns the partitions and stores committed offsets. --from applies to partitions
    /// without a committed offset
    #[arg(
        short, long, value_name = "GROUP", value_parser = quire_command::group::parse_group_name,
        conflicts_with_all = NOT_WITH_GROUP
    )]
    group: Option<String>,
    /// Read as a member of this share group, whose members share partitions. A record is accepted once it is written. A new group
    /// starts at the beginning, unless you have set its share.auto.offset.reset
    #[arg(
        long, value_name = "GROUP", value_parser = quire_command::group::parse_group_name,
        conflicts_with_all = ["group", "from", "_from_beginning", "partition", "until", "merge_by_time"],
        conflicts_with_all = ["no_follow", "uncommitted", "rack"],
        // A filter would accept the jobs that it does not print, and no other member would get them.
        conflicts_with_all = ["key", "header", "contains", "field"]
    )]
    share_group: Option<String>,
    /// With --group: the member's name across restarts, under which it gets its partitions back; after a crash once the
    /// session from before is over
    #[arg(long, value_name = "NAME", requires = "group", conflicts_with_all = NOT_WITH_GROUP)]
    instance_id: Option<String>,
    /// With --group: after this time without a heartbeat the member is removed and others take over; after a crash,
    /// a quarter of it. Default 8s, or 45s with --instance-id
    #[arg(
        long, value_name = "TIME", requires = "group", conflicts_with_all = NOT_WITH_GROUP,
        value_parser = parse_session_timeout
    )]
    session_timeout: Option<Duration>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Stop after this many records
    #[arg(short = 'n', long, alias = "max-messages", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Wait for records to come, for partitions that are added, and for brokers that are gone [default: on a terminal without
    /// --until and -n; with --group and --share-group always]
    #[arg(short = 'F', long, conflicts_with_all = ["no_follow", "until"])]
    follow: bool,
    /// Stop at the end as it was at the start; with --group once the group has processed everything up to there
    #[arg(long)]
    no_follow: bool,
    /// Order records of all partitions by their timestamps
    #[arg(long)]
    merge_by_time: bool,
    /// Also read the records of open and aborted transactions
    #[arg(long)]
    uncommitted: bool,
    /// Read from in-sync replicas in this rack where there are any, otherwise from the leaders
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,
    /// How a record is written (in 'quire produce', -f is --file)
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
}

/// Parses a session timeout: `45s`, `2m`, or a number of seconds.
fn parse_session_timeout(text: &str) -> Result<Duration, String> {
    let (min, max) = (limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX);
    let time = time::parse_duration_or_seconds(text).ok_or("write a time such as 45s or 2m")?;
    match (min..=max).contains(&time) {
        true => Ok(time),
        false => {
            Err(format!("a session takes from {} to {}", time::format_exact(min), time::format_exact(max)))
        }
    }
}

impl ConsumeArgs {
    fn range(&self) -> Result<ReadRange, Failure> {
        if let (Some(group), Some(offsets)) = (&self.group, self.from.offsets()) {
            let flags = format!("{} --to {offsets}", output::shell_option("--topic", &self.topic));
            let reset = output::advise(command!("group reset {}", group).flags(&flags));
            return Err(Failure::usage("a group starts at its committed offsets, not at a list in --from")
                .hint(format!("leave out --from, and move the group first: {reset}")));
        }
        ReadRange::new(&self.from, self.until.as_ref(), &self.partition)
    }

    fn isolation(&self) -> IsolationLevel {
        isolation_level(self.uncommitted)
    }

    fn should_follow(&self, on_terminal: bool) -> bool {
        let bounded = self.until.is_some() || self.count.is_some();
        self.follow || (!self.no_follow && !bounded && on_terminal)
    }
}

/// Returns the isolation level for the flag `--uncommitted`.
pub(crate) fn isolation_level(is_uncommitted: bool) -> IsolationLevel {
    if is_uncommitted { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    Count,
    End,
    Interrupted,
}

/// Writes records to standard output, then their count to standard error.
///
/// # Errors
/// If the topic or position does not exist, a request fails, or the fetched data is corrupt.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a ConsumeArgs) -> CommandFuture<'a> {
    Box::pin(async move {
        let range = args.range()?;
        let selection =
            RecordSelection::new(args.schema.decoder(choice, Some(&args.topic)).await?, args.filter.clone());
        connect::with_client(choice, async |client| consume(client, args, &range, &selection).await).await
    })
}

async fn consume(
    client: &Client,
    args: &ConsumeArgs,
    range: &ReadRange,
    selection: &RecordSelection,
) -> Result<Exit, Failure> {
    if let Some(group) = &args.group {
        return group::consume(client, args, range, selection, group).await;
    }
    if let Some(group) = &args.share_group {
        return share::consume(client, args, range, selection, group).await;
    }
    let follows = args.should_follow(io::stdout().is_terminal());
    let started = start_consumer(client, args, range, follows).await;
    let consumer = started.map_err(|error| consume_failure("consume", &args.topic, error))?;
    let mut source = RecordSource::new(consumer);
    if follows {
        source.report_changes(client, &args.topic, &range.partitions);
    }
    // Handle signals only now, so that Ctrl-C kills the process while it waits for the broker.
    let mut stop = StopSignals::listen()?;
    let mut writer = RecordWriter::new(OutputFormat::new(args.format.as_ref(), args.json, args.parse_json));
    let ending = write_records(&mut source, &mut writer, args, selection, &mut stop).await;
    writer.out.flush()?;
    let written = counted(writer.records, "record");
    let ending = ending.map_err(|failure| match writer.records {
        0 => failure,
        _ => failure.hint(format!("before it, {written} came through")),
    })?;
    note_stop(client, &written, ending, args, range).await;
    let exit = if ending == StopReason::Interrupted { Exit::Interrupted } else { Exit::Done };
    Ok(writer.skipped.exit_code(selection.exit_code(exit)))
}

async fn start_consumer(
    client: &Client,
    args: &ConsumeArgs,
    range: &ReadRange,
    follows: bool,
) -> Result<Consumer, ConsumeError> {
    let mut consumer = client
        .consumer()
        .topic(&args.topic)
        .from(resolve_start(client, &args.topic, range).await)
        .start_offsets(range.start_offsets.clone())
        .end_offsets(range.end_offsets.clone())
        .follow(follows)
        .isolation_level(args.isolation())
        .merge_by_time(args.merge_by_time);
    if !range.partitions.is_empty() {
        consumer = consumer.partitions(range.partitions.iter().copied());
    }
    if let Some(rack) = &args.rack {
        consumer = consumer.rack(rack);
    }
    consumer = match follows {
        true => consumer.retry_timeout(FOLLOW_RETRY_TIMEOUT),
        false => consumer.until(range.until.unwrap_or(Position::End)),
    };
    let mut consumer = consumer.build().await?;
    consumer.take_start_error().map_or(Ok(consumer), Err)
}

/// Resolves the start position. Offset 0 means the log start; if that is later, prints a notice.
pub(crate) async fn resolve_start(client: &Client, topic: &str, range: &ReadRange) -> Position {
    if range.from != Position::Offset(Offset::ZERO) {
        return range.from;
    }
    let is_wanted = |index| range.partitions.is_empty() || range.partitions.contains(&index);
    // Ignore an error here: the consumer will report it.
    if let Ok(described) = client.admin().describe_topic_metadata(topic).await {
        let wanted =
            described.partitions.iter().map(|partition| partition.partition).filter(|of| is_wanted(*of));
        let at = wanted.map(|partition| (partition, Position::Beginning));
        // Do not wait for leaderless partitions here: the consumer does that.
        let begins = timeout(LIST_OFFSETS_TIMEOUT, client.admin().list_offsets(topic, at)).await;
        let begins = begins.ok().and_then(Result::ok).unwrap_or_default();
        let later: Vec<_> = begins.iter().filter(|at| at.log_start > Offset::ZERO).collect();
        if let Some(first) = later.first() {
            let others = match later.len() - 1 {
                0 => String::new(),
                1 => ", and 1 other partition begins later too".to_owned(),
                others => format!(", and {} begin later too", counted(others as u64, "other partition")),
            };
            output::note(&format!(
                "the oldest records were deleted: partition {} begins at offset {}{others}",
                first.partition, first.log_start
            ));
        }
    }
    Position::Beginning
}

/// Converts a consume error into a failure with a hint for `quire COMMAND TOPIC`.
pub(crate) fn consume_failure(command: &str, topic: &str, error: ConsumeError) -> Failure {
    match error {
        ConsumeError::Broker(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
            connect::topic_failure(topic, error)
        }
        ConsumeError::TooManyPartitions { limit, partitions } => Failure::failed(format!(
            "one {command} reads at most {limit} partitions, not {partitions}"
        ))
        .hint(format!(
            "read some at a time: quire {command} {topic} --partition 0-{}",
            limit.saturating_sub(1)
        )),
        ConsumeError::OffsetOutOfRange { offset, log_start, partition, .. } if offset < log_start => {
            Failure::from(error).replace_hints(format!(
                "older records were deleted: --from beginning reads what there is; partition {partition} begins at {log_start}"
            ))
        }
        ConsumeError::TimeOutOfRange { .. } => {
            Failure::from(error).replace_hints("--from beginning reads what there is, or choose a later time")
        }
        other => other.into(),
    }
}

/// Prints the number of records, and why the read has stopped.
async fn note_stop(
    client: &Client,
    written: &str,
    ending: StopReason,
    args: &ConsumeArgs,
    range: &ReadRange,
) {
    let mut held = HeldPartitions::default();
    let how = match ending {
        StopReason::Count => "stopped by -n",
        StopReason::End => {
            held = HeldPartitions::find(client, &args.topic, range, args.isolation()).await;
            held.describe_end(args.until.is_some())
        }
        StopReason::Interrupted => "interrupted",
    };
    output::note(&format!("{written}, {how}"));
    held.note();
}

/// Writes records as they arrive. Flushes only when none is ready, so that pipes see records promptly and
/// busy streams get large writes.
async fn write_records(
    source: &mut RecordSource,
    writer: &mut RecordWriter,
    args: &ConsumeArgs,
    selection: &RecordSelection,
    stop: &mut StopSignals,
) -> Result<StopReason, Failure> {
    let mut read = 0_u64;
    let mut at_end = CaughtUpNotice::new(source.is_following());
    loop {
        let ready = match source.next().now_or_never() {
            Some(next) => Some(next),
            None => {
                writer.out.flush()?;
                tokio::select! {
                    next = source.next() => Some(next),
                    () = stop.stop() => None,
                    () = output::stdout_closed() => return Err(Failure::OutputClosed),
                    () = at_end.tick() => {
                        at_end.notify_if(source.is_at_end());
                        continue;
                    }
                }
            }
        };
        let Some(next) = ready else { return Ok(StopReason::Interrupted) };
        let Some(record) = next else { return Ok(StopReason::End) };
        let record = match record {
            Ok(record) => record,
            Err(error) => {
                writer.out.flush()?;
                writer.skipped.count_or_fail(error)?;
                continue;
            }
        };
        read += 1;
        let selected = tokio::select! {
            biased;
            selected = selection.select(&record) => selected,
            () = stop.stop() => return Ok(StopReason::Interrupted),
        };
        if let Some(decoded) = selected {
            writer.write(&record, &decoded)?;
        }
        if args.count == Some(writer.records) {
            return Ok(StopReason::Count);
        }
        if read.is_multiple_of(RECORDS_PER_STOP_CHECK) && stop.stop().now_or_never().is_some() {
            return Ok(StopReason::Interrupted);
        }
    }
}

pub(crate) struct RecordWriter<W = BufWriter<StdoutLock<'static>>> {
    pub(crate) out: W,
    form: OutputFormat,
    /// Control characters are escaped on a terminal. Pipes and files get the bytes.
    is_terminal: bool,
    pub(crate) records: u64,
    pub(crate) skipped: SkippedBatches,
}

pub(crate) enum OutputFormat {
    Json { parse: bool },
    Template(Template),
}

impl OutputFormat {
    /// Chooses the format from `--format`, `--json` and `--parse-json`.
    pub(crate) fn new(format: Option<&Template>, json: bool, parse: bool) -> OutputFormat {
        match format {
            _ if json => OutputFormat::Json { parse },
            Some(template) => OutputFormat::Template(template.clone()),
            None => OutputFormat::Template(Template::value_lines()),
        }
    }

    pub(crate) fn ends_lines(&self) -> bool {
        match self {
            OutputFormat::Json { .. } => true,
            OutputFormat::Template(template) => template.ends_lines(),
        }
    }
}

impl RecordWriter {
    pub(crate) fn new(form: OutputFormat) -> RecordWriter {
        RecordWriter::with_output(form, BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, io::stdout().lock()))
    }
}

impl<W: Write> RecordWriter<W> {
    /// Creates a writer over `out`, which must lead to standard output.
    pub(crate) fn with_output(form: OutputFormat, out: W) -> RecordWriter<W> {
        let is_terminal = io::stdout().is_terminal();
        RecordWriter { out, form, is_terminal, records: 0, skipped: SkippedBatches::default() }
    }

    pub(crate) fn write(&mut self, record: &ConsumedRecord, decoded: &DecodedRecord) -> Result<(), Failure> {
        self.write_view(&RecordView {
            topic: &record.topic,
            partition: record.partition.0,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
            decoded: Some(decoded),
        })
    }

    /// Writes a record from any source, such as a log file.
    pub(crate) fn write_view(&mut self, record: &RecordView<'_>) -> Result<(), Failure> {
        match &self.form {
            OutputFormat::Json { parse } if self.is_terminal => {
                let mut line = Vec::new();
                record_format::write_json(record, *parse, &mut line)?;
                self.out.write_all(printable::escape_json(&String::from_utf8_lossy(&line)).as_bytes())?;
            }
            OutputFormat::Template(template) if self.is_terminal => {
                template.write_printable(record, &mut self.out)?
            }
            OutputFormat::Json { parse } => record_format::write_json(record, *parse, &mut self.out)?,
            OutputFormat::Template(template) => template.write(record, &mut self.out)?,
        }
        self.records += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_args(line: &str) -> Result<ConsumeArgs, clap::Error> {
        #[derive(clap::Parser)]
        struct Wrapper {
            #[command(flatten)]
            args: ConsumeArgs,
        }
        <Wrapper as clap::Parser>::try_parse_from(line.split(' ')).map(|wrapper| wrapper.args)
    }

    #[test]
    fn terminal_follows_by_default_unless_bounded() {
        for (line, on_terminal, follows) in [
            ("consume t", true, true),
            ("consume t", false, false),
            ("consume t --follow", false, true),
            ("consume t --no-follow", true, false),
            ("consume t -n 5", true, false),
            ("consume t -n 5 --follow", false, true),
            ("consume t --until end", true, false),
        ] {
            assert_eq!(parse_args(line).expect("valid").should_follow(on_terminal), follows, "{line}");
        }
    }

    #[test]
    fn contradictions_are_usage_errors() {
        for line in [
            "consume t --follow --until end",
            "consume t --follow --no-follow",
            "consume t --group g --until end",
            "consume t --share-group g --group g",
            "consume t --share-group g --contains bob",
            "consume t --share-group g --from beginning",
            "consume t --json --format %s",
            "consume t --parse-json",
            "consume t -n 0",
            "consume t --format %x",
        ] {
            assert!(parse_args(line).is_err(), "{line}");
        }
    }

    #[test]
    fn reversed_range_is_rejected() {
        let is_range = |line| parse_args(line).expect("valid").range().is_ok();
        for line in [
            "consume t --from 5 --until 2",
            "consume t --from -5 --until -10",
            "consume t --from 1h --until 2h",
        ] {
            assert!(!is_range(line), "{line}");
        }
        for line in [
            "consume t --from 5 --until 5",
            "consume t --from -5 --until end",
            "consume t --from 2h --until 1h",
        ] {
            assert!(is_range(line), "{line}");
        }
    }

    #[test]
    fn several_partitions_may_be_listed() {
        let read: Vec<u32> = parse_args("consume t -p 1,2 -p 5-7")
            .expect("valid")
            .partition
            .iter()
            .flat_map(PartitionRange::partitions)
            .map(|partition| partition.0)
            .collect();
        assert_eq!(read, [1, 2, 5, 6, 7]);
        for wrong in ["5-3", "-", "x", "1-", "0-4294967295"] {
            assert!(wrong.parse::<PartitionRange>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn too_many_partitions_suggests_a_range() {
        let error = ConsumeError::TooManyPartitions { partitions: 10_000, limit: 736 };
        assert_eq!(
            consume_failure("consume", "t", error).to_string(),
            "error: one consume reads at most 736 partitions, not 10000\n  \
             read some at a time: quire consume t --partition 0-735"
        );
    }
}
