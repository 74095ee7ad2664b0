//! `quire produce`: produces lines as records, pipelined, and reports what was acknowledged.
//!
//! ```text
//! reading thread ──chunks of records──► enqueue ──► deliveries, awaited in the order of the lines ──► summary
//! ```

mod conditional;
mod doubling;
mod dump;
mod dump_layout;
mod encoding;
mod given;
mod once;
mod placement;
mod read_ahead;
mod survey;
mod trace;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::FutureExt;
use quire_client::{
    Client, Compression, PartitionIndex, Producer, ProducerBuilder, Record, RecordMetadata, SendError,
};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::input_kind::Invocation;
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::partitioner::HashArg;
use quire_command::progress::Progress;
use quire_command::schema::{RecordPart, SchemaArgs};
use quire_command::signals::StopSignals;
use quire_command::time;
use quire_protocol::limits;
use serde::Serialize;

use crate::obstacles;
use quire_command::input_source::InputSource;
use quire_command::record_input::{CsvArgs, CsvInput, InputError, InputRecord, LineFormat, RecordInput};

use conditional::ConditionArgs;
use doubling::Doubling;
use dump::DumpGuard;
use encoding::RecordEncoder;
use given::RecordDefaults;
use once::{OnceArgs, Pending, Repeats, Stored};
use placement::KeyPlacement;
use read_ahead::{Parsed, ReadAhead, record_size};
use trace::Trace;
use window::Window;

/// The longest time from enqueueing a record to its acknowledgement.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The linger for input from a file, where latency does not matter. Without it, keyed records are sent in many small batches.
const FILE_LINGER: Duration = Duration::from_millis(500);
/// How long an aborted run waits for in-flight records before it prints a notice.
const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(500);

/// Write one record, or those of standard input or a file.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire produce greetings hello
  quire produce users '{\"name\": \"Ann\"}' --key ann --header source=signup
  quire produce users --key ann --tombstone
  echo hello | quire produce greetings
  quire produce flights --file flights.ndjson.gz --input ndjson
  quire produce users --key-separator : < users.txt
  quire produce users --file users.csv --input csv --key-column id
  quire produce orders --file orders.json --value-schema registry
  quire produce orders paid --key order-7 --if-key-offset 41
  quire produce payments --file monday.txt --once monday
  quire consume flights --no-follow --json | quire produce copy --input ndjson

ndjson is one object a line: {\"key\", \"value\", \"timestamp\", \"headers\"}. A value is a string, or any JSON, which is
stored as its text; null is a tombstone. A timestamp is in milliseconds or RFC 3339. Bytes that are not text stand
under \"key_base64\" and \"value_base64\". The output of kcat -J is read too.
csv begins with a header. Each row becomes a JSON object of strings, or gets the types of --value-schema.
With a schema, keys and values are given as JSON. 'registry' is the latest version of TOPIC-key or TOPIC-value.
It is the default if the registry has that subject; 'none' writes the given bytes.
A line ends with a line feed, or with a carriage return and a line feed, as on Windows (see --keep-cr).")]
pub struct ProduceArgs {
    /// The topic to write to
    topic: String,
    /// The value of the only record ['-' or nothing: records are read from standard input or --file]
    value: Option<String>,
    #[command(flatten)]
    given: RecordDefaults,
    /// Read this file, plain, gzip or zstd (in 'quire consume', -f is --format) ['-' or nothing: standard input]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    file: Option<PathBuf>,
    /// What a line is
    #[arg(short, long, value_enum, default_value_t = Input::Lines)]
    input: Input,
    /// The separator between key and value in a line; '\t' is a tab. --key gives all records the same key (in 'quire consume',
    /// -k is --key)
    #[arg(short, long, value_name = "TEXT", value_parser = parse_separator)]
    key_separator: Option<String>,
    #[command(flatten)]
    csv: CsvArgs,
    /// Keep the carriage return of lines that end with one, as part of the value
    #[arg(long)]
    keep_cr: bool,
    /// Begin at this line of the input; a run that fails prints the line to resume at
    #[arg(long, value_name = "LINE", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    from_line: u64,
    /// Write to this partition [default: chosen by key]
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// How a key's partition is chosen [default: as the topic's keys are placed; murmur2 if it has none]
    #[arg(long, value_enum, value_name = "NAME", conflicts_with_all = ["partition", "keep_partitions"])]
    partitioner: Option<HashArg>,
    /// Write each line of ndjson to the partition in its field "partition"
    #[arg(long, conflicts_with_all = ["partition", "if_offset", "if_key_offset"])]
    keep_partitions: bool,
    /// Let the records of a dump replace newer values of their keys in a compacted or key-indexed topic
    #[arg(long)]
    overwrite_keys: bool,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    once: OnceArgs,
    /// How batches are compressed
    #[arg(short = 'z', long, alias = "compression-codec", value_enum, default_value_t = CompressionArg::None)]
    compression: CompressionArg,
    /// Give records a traceparent header, of the trace in TRACEPARENT or of a new one; OTEL_ variables say where its span goes
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    output: JsonArg,
    #[command(flatten)]
    schema: SchemaArgs,
    /// Put the id of a registered schema into a header, not before the key or value
    #[arg(long, help_heading = "Schemas")]
    schema_id_in_header: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Input {
    /// A record's value, or its key and value around --key-separator
    Lines,
    /// A JSON object
    Ndjson,
    /// A row of a table with a header
    Csv,
}

#[derive(Debug, PartialEq, Eq)]
enum InputFormat {
    Lines(LineFormat),
    Csv(CsvArgs),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CompressionArg {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<CompressionArg> for Compression {
    fn from(arg: CompressionArg) -> Compression {
        match arg {
            CompressionArg::None => Compression::None,
            CompressionArg::Gzip => Compression::Gzip,
            CompressionArg::Snappy => Compression::Snappy,
            CompressionArg::Lz4 => Compression::Lz4,
            CompressionArg::Zstd => Compression::Zstd,
        }
    }
}

/// Parses a non-empty separator. Only `\t` and `\0` are escapes; other backslashes are literal.
fn parse_separator(text: &str) -> Result<String, String> {
    match text {
        "" => Err("write what stands between key and value, e.g. : or '\\t'".to_owned()),
        text => Ok(text.replace("\\t", "\t").replace("\\0", "\0")),
    }
}

impl ProduceArgs {
    /// Returns the record value given on the command line, if any. That of `--tombstone` is empty.
    fn command_line_value(&self) -> Option<&str> {
        self.value.as_deref().filter(|value| *value != "-").or(self.given.tombstone.then_some(""))
    }

    fn format(&self) -> Result<InputFormat, Failure> {
        let reads_lines = self.file.is_some()
            || self.input != Input::Lines
            || self.key_separator.is_some()
            || self.keep_cr
            || self.from_line != 1;
        if reads_lines && self.command_line_value().is_some() {
            let what = "a value on the command line is the only record, and no input is read";
            return Err(Failure::usage(what).hint(match &self.key_separator {
                Some(key) => format!(
                    "-k is --key-separator; for a record with this key: --key {}",
                    output::shell_quote(key)
                ),
                None => "leave out the value, or --file and the other input options".to_owned(),
            }));
        }
        match (self.input, &self.key_separator) {
            (Input::Lines | Input::Csv, _) if self.keep_partitions => {
                Err(Failure::usage("--keep-partitions needs --input ndjson"))
            }
            (Input::Csv, None) if !self.keep_cr => Ok(InputFormat::Csv(self.csv.clone())),
            (Input::Csv, _) => Err(Failure::usage(
                "--key-separator and --keep-cr do not go with --input csv",
            )
            .hint(
                "name the key's column with --key-column, and the character between cells with --delimiter",
            )),
            _ if self.csv != CsvArgs::default() => {
                Err(Failure::usage("--key-column and --delimiter need --input csv"))
            }
            (Input::Lines, key_separator) => {
                Ok(InputFormat::Lines(LineFormat::Lines { key_separator: key_separator.clone() }))
            }
            (Input::Ndjson, None) if self.keep_partitions => {
                Ok(InputFormat::Lines(LineFormat::NdjsonWithPartitions))
            }
            (Input::Ndjson, None) => Ok(InputFormat::Lines(LineFormat::Ndjson)),
            (Input::Ndjson, Some(_)) => Err(Failure::usage("--key-separator goes with --input lines only")
                .hint("in ndjson the key is the field \"key\"")),
        }
    }
}

/// Produces every record of the input, and prints what was acknowledged.
///
/// # Errors
/// If a line is invalid or a record is not acknowledged. The error names the line to resume from.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a ProduceArgs) -> CommandFuture<'a> {
    Box::pin(async move {
        let format = args.format()?;
        args.once.check_headers(&args.given)?;
        let encoder = RecordEncoder::load(choice, args).await?;
        connect::with_client(choice, async |client| produce(client, args, format, encoder).await).await
    })
}

async fn produce(
    client: &Client,
    args: &ProduceArgs,
    format: InputFormat,
    encoder: RecordEncoder,
) -> Result<Exit, Failure> {
    let partitions = check_topic(client, args).await?;
    if args.command_line_value().is_none() && args.file.is_none() && io::stdin().is_terminal() {
        output::note("one record a line; Ctrl-D ends");
    }
    let producer = client.producer().compression(args.compression.into()).delivery_timeout(DELIVERY_TIMEOUT);
    let placement = KeyPlacement::find(client, args).await?;
    let mut run = ProduceRun::start(args, format, encoder, producer, placement, partitions).await?;
    if args.condition.is_given() {
        return run.send_conditionally(client).await;
    }
    run.dump_guard = DumpGuard::new(client, args).await?;
    // Handle signals only now, so that Ctrl-C kills the process while it waits for the broker or first input.
    let mut stop = StopSignals::listen()?;
    let (watched, progress) = (run.producer.clone(), run.progress.clone());
    let mut watch = pin!(obstacles::watch(&watched, |text| progress.note(text)));
    let outcome = tokio::select! {
        outcome = run.send_input() => outcome,
        () = stop.stop() => Err(StopReason::Interrupted),
        never = &mut watch => match never {},
    };
    let given_up = tokio::select! {
        () = run.finish(outcome.is_err()) => false,
        () = stop.stop() => true,
        never = &mut watch => match never {},
    };
    stop.exit_on_next_ctrl_c();
    run.collect_completed();
    run.progress.clear();
    let had_input = outcome.is_err() || run.next_line != args.from_line;
    run.account.print(args, run.started.elapsed(), had_input)?;
    let exit = run.dump_guard.report();
    let stopped = match given_up {
        true => Some(StopReason::Interrupted),
        false => run.account.failed.take().map(StopReason::NotDelivered).or(outcome.err()),
    };
    if let Some(trace) = run.trace.take() {
        trace.end(stopped.is_some()).await;
    }
    match stopped {
        None => {
            if let Some(file) = args.command_line_value().filter(|value| Path::new(value).is_file()) {
                let file = output::shell_quote(file);
                output::note(&format!(
                    "the value is the name {file}; for what is in that file: --file {file}"
                ));
            }
            Ok(exit)
        }
        Some(StopReason::Interrupted) => {
            output::note(&run.interruption_message());
            Ok(Exit::Interrupted)
        }
        Some(stopped) => Err(run.account.resume.explain(stopped, args)),
    }
}

/// Checks the topic and partition before reading, so that typed input is not wasted. Returns the number of partitions.
async fn check_topic(client: &Client, args: &ProduceArgs) -> Result<u32, Failure> {
    let described = client.admin().describe_topic_metadata(&args.topic).await;
    let topic = described.map_err(|error| connect::topic_failure(&args.topic, error))?;
    let partitions = topic.partitions.len() as u32;
    args.condition.check_partition(args, partitions)?;
    match args.partition.filter(|partition| *partition >= partitions) {
        Some(partition) => {
            let partition = PartitionIndex(partition);
            Err(SendError::UnknownPartition { topic: topic.name, partition, partitions }.into())
        }
        None => Ok(partitions),
    }
}

enum StopReason {
    BadInput(InputError),
    /// The topic could not be searched for a newer value of the line's key.
    Unchecked(u64, Failure),
    NotDelivered(DeliveryFailure),
    /// The line has a key, and the topic's partitioner is unknown or contradicts the dump's.
    UnknownPartition {
        line: u64,
        failure: Failure,
    },
    Interrupted,
}

struct DeliveryFailure {
    line: u64,
    error: SendError,
}

impl DeliveryFailure {
    /// Returns whether the record exceeds a limit, so that a retry would fail too.
    fn exceeds_limit(&self) -> bool {
        matches!(self.error, SendError::RecordTooLarge { .. } | SendError::TooManyHeaders { .. })
    }

    fn into_failure(self, args: &ProduceArgs) -> Failure {
        match self.error {
            SendError::Broker(error) => connect::topic_failure(&args.topic, error),
            SendError::RecordTooLarge { bytes, .. } if bytes > limits::BATCH_BYTES_MAX => {
                Failure::from(self.error).replace_hints(format!(
                    "no topic takes records of more than {}; split it",
                    output::bytes(limits::BATCH_BYTES_MAX as u64)
                ))
            }
            SendError::RecordTooLarge { bytes, .. } => {
                let topic = output::shell_quote(&args.topic);
                Failure::from(self.error).replace_hints(format!(
                    "to raise the topic's limit: {}",
                    advice!(
                        "topic alter {} --config max.message.bytes={}",
                        topic,
                        bytes.next_multiple_of(1024)
                    )
                ))
            }
            error => error.into(),
        }
    }
}

/// The state of one `quire produce`: in-flight and acknowledged records.
struct ProduceRun<'a> {
    args: &'a ProduceArgs,
    producer: Producer,
    placement: KeyPlacement,
    trace: Option<Trace>,
    dump_guard: DumpGuard,
    records: ReadAhead,
    outstanding: VecDeque<(u64, Pending)>,
    window: Window,
    /// The line after the last one enqueued.
    next_line: u64,
    account: Summary,
    progress: Progress,
    stored_bytes_read: Arc<AtomicU64>,
    started: Instant,
}

impl<'a> ProduceRun<'a> {
    async fn start(
        args: &'a ProduceArgs,
        format: InputFormat,
        encoder: RecordEncoder,
        mut producer: ProducerBuilder,
        mut placement: KeyPlacement,
        partitions: u32,
    ) -> Result<ProduceRun<'a>, Failure> {
        let (records, progress, stored_bytes_read) = match args.command_line_value() {
            Some(value) => {
                let only = std::iter::once(Ok(given::record_from_value(value)));
                let complete = completion("command line".to_owned(), args, encoder);
                let records = ReadAhead::start(Box::new(io::empty()), |_| only.filter_map(complete));
                (records, Progress::for_input(None), Arc::default())
            }
            None => {
                let invocation = Invocation::from_words(args.file.as_deref(), std::env::args());
                let source = InputSource::open(&invocation)?;
                if source.stored_bytes.is_some() && !args.condition.is_given() {
                    producer = producer.linger(FILE_LINGER);
                }
                // A dump's partitions say nothing about keys that are encoded again.
                let follows_dump =
                    placement.depends_on_dump(args) && !encoder.parts().contains(&RecordPart::Key);
                let name = source.name;
                let parts = encoder.parts();
                let keep_cr = args.keep_cr;
                let complete = completion(name.clone(), args, encoder);
                let mut records = match format {
                    InputFormat::Lines(format) => ReadAhead::start(source.reader, move |reader| {
                        RecordInput::new(name, format, reader)
                            .with_invocation(invocation)
                            .with_encoded_parts(parts)
                            .keep_cr(keep_cr)
                            .filter_map(complete)
                    }),
                    InputFormat::Csv(csv) => ReadAhead::start(source.reader, |reader| {
                        CsvInput::new(name, invocation, csv, reader).filter_map(complete)
                    }),
                };
                if follows_dump {
                    let layout = match source.stored_bytes {
                        Some(_) => survey::of_file(args).await?,
                        None => survey::of_pipe(&mut records).await,
                    };
                    placement.follow_dump(layout, args)?;
                }
                (records, Progress::for_input(source.stored_bytes), source.stored_bytes_read)
            }
        };
        Ok(ProduceRun {
            args,
            producer: producer.partitioner(placement.partitioner()).build(),
            placement,
            window: Window::new(partitions as usize),
            records,
            trace: args.trace.then(|| Trace::start(&args.topic)),
            dump_guard: DumpGuard::default(),
            outstanding: VecDeque::new(),
            next_line: args.from_line,
            account: Summary::default(),
            progress,
            stored_bytes_read,
            started: Instant::now(),
        })
    }

    /// Enqueues records and collects acks until the input ends or fails. Cancelling keeps those in flight.
    async fn send_input(&mut self) -> Result<(), StopReason> {
        loop {
            let has_room = self.window.has_room(self.outstanding.len());
            tokio::select! {
                biased;
                arrived = next_delivery(&mut self.outstanding) => {
                    self.on_deliveries(arrived);
                    if let Some(failed) = self.account.failed.take() {
                        return Err(StopReason::NotDelivered(failed));
                    }
                }
                () = self.records.wait(), if has_room => match self.records.pop() {
                    Some(read) => self.enqueue(read.map_err(StopReason::BadInput)?).await?,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Adds the trace's headers. Returns the line number and the record.
    fn complete_record(&self, input: InputRecord) -> (u64, Record) {
        let InputRecord { line, mut record, note, .. } = input;
        if let Some(trace) = &self.trace {
            trace.add_headers(&mut record);
        }
        if let Some(note) = note {
            self.progress.note(&note);
        }
        (line, record)
    }

    async fn enqueue(&mut self, input: InputRecord) -> Result<(), StopReason> {
        let left_out = self.dump_guard.leaves_out(&input, self.args).await;
        if left_out.map_err(|failure| StopReason::Unchecked(input.line, failure))? {
            self.next_line = input.line + 1;
            return Ok(());
        }
        let partition = self.placement.place(&input, self.args);
        let (line, record) = self.complete_record(input);
        let bytes = record_size(&record);
        let partition = partition.map_err(|failure| StopReason::UnknownPartition { line, failure })?;
        match Pending::enqueue(&self.producer, self.args, line, partition, record).await {
            Ok(delivery) => {
                self.outstanding.push_back((line, delivery));
                self.next_line = line + 1;
                if self.window.add(bytes) {
                    self.send_open_batches();
                    self.window.on_sent(self.account.records, self.started.elapsed());
                }
                Ok(())
            }
            Err(error) => Err(StopReason::NotDelivered(DeliveryFailure { line, error })),
        }
    }

    /// Starts a flush and does not wait for it. Each record's delivery reports its outcome.
    fn send_open_batches(&self) {
        let _ = self.producer.flush().now_or_never();
    }

    /// Waits for all in-flight records, with a notice if an aborted run takes long. Cancel safe.
    async fn finish(&mut self, ended_early: bool) {
        self.send_open_batches();
        if ended_early && tokio::time::timeout(WAIT_NOTICE_DELAY, self.drain()).await.is_err() {
            self.progress.note(&in_flight_notice(self.outstanding.len() as u64));
        }
        self.drain().await;
    }

    /// Collects the completed deliveries, in any order, without waiting.
    fn collect_completed(&mut self) {
        for (line, mut delivery) in std::mem::take(&mut self.outstanding) {
            match (&mut delivery).now_or_never() {
                Some(arrived) => {
                    self.account.resume.doubling.is_past_resume_line |= !self.outstanding.is_empty();
                    self.on_delivery(line, arrived);
                }
                None => self.outstanding.push_back((line, delivery)),
            }
        }
    }

    /// Returns the message for an interrupted run, with the first unacknowledged line to resume from.
    fn interruption_message(&self) -> String {
        let unknown = match self.outstanding.len() as u64 {
            0 => String::new(),
            records => format!("; {} in flight, with unknown outcome", counted(records, "record")),
        };
        let oldest = self.outstanding.front().map(|(line, _)| *line);
        let line = oldest.into_iter().chain(self.account.resume.failed_line).min().unwrap_or(self.next_line);
        let resume = self.args.file.is_some().then(|| format!("; resume with --from-line {line}"));
        let warnings = self
            .account
            .resume
            .doubling
            .warnings(self.args.once.is_given())
            .map(|warning| format!("; {warning}"));
        format!("interrupted{unknown}{}{}", resume.unwrap_or_default(), warnings.collect::<String>())
    }

    /// Waits until every in-flight record is acknowledged or has failed. Cancel safe.
    async fn drain(&mut self) {
        while !self.outstanding.is_empty() {
            let arrived = next_delivery(&mut self.outstanding).await;
            self.on_deliveries(arrived);
        }
    }

    /// Counts a delivery and the completed ones that follow it, up to a failure. Then shows the progress once.
    fn on_deliveries(&mut self, (line, arrived): (u64, Result<Stored, SendError>)) {
        self.on_delivery(line, arrived);
        while self.account.failed.is_none()
            && let Some((line, arrived)) = next_delivery(&mut self.outstanding).now_or_never()
        {
            self.on_delivery(line, arrived);
        }

        let records = self.account.records;
        self.progress.set_position_with(self.stored_bytes_read.load(Ordering::Relaxed), || {
            let per_second = records as f64 / self.started.elapsed().as_secs_f64();
            format!("{} acknowledged, {}/s", counted(records, "record"), thousands(per_second as u64))
        });
    }

    fn on_delivery(&mut self, line: u64, arrived: Result<Stored, SendError>) {
        match arrived {
            Ok(Stored::Now(metadata)) => self.account.record_ack(&metadata),
            Ok(Stored::Before(first)) => self.account.repeats.add(&first),
            Err(error) => self.account.record_failure(DeliveryFailure { line, error }),
        }
    }
}

fn in_flight_notice(records: u64) -> String {
    let records = counted(records, "record");
    format!("waiting up to {DELIVERY_TIMEOUT:?} for {records} on the way; Ctrl-C again gives up")
}

/// Waits for the oldest delivery, or forever if there is none. Cancel safe.
async fn next_delivery(outstanding: &mut VecDeque<(u64, Pending)>) -> (u64, Result<Stored, SendError>) {
    let Some((line, delivery)) = outstanding.front_mut() else { return std::future::pending().await };
    let arrived = (*line, delivery.await);
    outstanding.pop_front();
    arrived
}

/// Returns the step that leaves out the lines before `--from-line`, and completes and encodes the other records.
fn completion(
    source_name: String,
    args: &ProduceArgs,
    mut encoder: RecordEncoder,
) -> impl FnMut(Parsed) -> Option<Parsed> + Send + use<> {
    let (from_line, given) = (args.from_line, args.given.clone());
    move |parsed| match parsed {
        Ok(input) if input.line < from_line => None,
        Ok(mut input) => {
            given.apply(&mut input.record);
            Some(encoder.encode(&source_name, &mut input).map(|()| input))
        }
        Err(error) => Some(Err(error)),
    }
}

/// Acknowledged records per partition, and the first failure.
#[derive(Default)]
struct Summary {
    records: u64,
    partitions: BTreeMap<u32, PartitionSummary>,
    repeats: Repeats,
    resume: ResumePoint,
    failed: Option<DeliveryFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct PartitionSummary {
    topic: String,
    partition: u32,
    records: u64,
    base_offset: u64,
    last_offset: u64,
    replicas_on_disk: u32,
}

/// Where to resume an aborted run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct ResumePoint {
    acknowledged: u64,
    doubling: Doubling,
    failed_line: Option<u64>,
}

impl Summary {
    fn record_ack(&mut self, metadata: &RecordMetadata) {
        self.records += 1;
        self.resume.acknowledged += 1;
        self.resume.doubling.on_ack();
        let offset = metadata.offset.0;
        let partition = self.partitions.entry(metadata.partition.0).or_insert_with(|| PartitionSummary {
            topic: metadata.topic.to_string(),
            partition: metadata.partition.0,
            records: 0,
            base_offset: offset,
            last_offset: offset,
            replicas_on_disk: metadata.replicas_on_disk,
        });
        partition.records += 1;
        partition.base_offset = partition.base_offset.min(offset);
        partition.last_offset = partition.last_offset.max(offset);
        partition.replicas_on_disk = partition.replicas_on_disk.min(metadata.replicas_on_disk);
    }

    /// Records the first failure only: later ones are past the resume line.
    fn record_failure(&mut self, failed: DeliveryFailure) {
        self.resume.doubling.on_failure(failed.error.is_outcome_unknown());
        if self.resume.failed_line.is_none() {
            self.resume.failed_line = Some(failed.line);
            self.failed = Some(failed);
        }
    }

    /// Prints the summary. `had_input` is false if the input had no records.
    fn print(&self, args: &ProduceArgs, took: Duration, had_input: bool) -> Result<(), Failure> {
        self.repeats.print(args)?;
        if args.output.json || (self.records == 0 && !self.repeats.is_empty()) {
            return self.partitions.values().try_for_each(output::print_json);
        }
        if self.records == 0 {
            output::note(if had_input { "nothing acknowledged" } else { "no records in the input" });
            return Ok(());
        }
        output::print(&self.render(&args.topic, took, Palette::stdout()))
    }

    fn render(&self, topic: &str, took: Duration, palette: Palette) -> String {
        let mut table = Table::new(&[
            ("PART", Align::Right),
            ("RECORDS", Align::Right),
            ("OFFSETS", Align::Left),
            ("ON DISK", Align::Left),
        ]);
        for partition in self.partitions.values() {
            table.row(vec![
                partition.partition.to_string(),
                thousands(partition.records),
                format!("{} to {}", thousands(partition.base_offset), thousands(partition.last_offset)),
                describe_durability(partition.replicas_on_disk),
            ]);
        }
        let rate = (self.records as f64 / took.as_secs_f64().max(0.001)) as u64;
        let (name, acknowledged) = (palette.bold(topic), counted(self.records, "record"));
        let summary = format!("{name}   {acknowledged} acknowledged   {}", time::format_elapsed(took));
        let rate =
            if self.records > 1000 { format!("   {} records/s", thousands(rate)) } else { String::new() };
        format!("{summary}{rate}\n{}", table.render(palette))
    }
}

fn describe_durability(replicas: u32) -> String {
    match replicas {
        0 => "not yet (sync = interval)".to_owned(),
        replicas => counted(replicas.into(), "replica"),
    }
}

impl ResumePoint {
    fn explain(self, stopped: StopReason, args: &ProduceArgs) -> Failure {
        let mut skipping = String::new();
        let (line, failure) = match stopped {
            StopReason::BadInput(error) => {
                (error.line, Failure::failed(error.to_string()).hint(error.advice))
            }
            StopReason::Unchecked(line, failure) => (line, failure),
            StopReason::NotDelivered(failed) => {
                let what = match args.command_line_value() {
                    Some(_) => "the record was not acknowledged".to_owned(),
                    None => format!("line {} was not acknowledged", failed.line),
                };
                let line = failed.line;
                if failed.exceeds_limit() {
                    skipping = format!(", or without it with --from-line {}", line + 1);
                }
                let failure = failed.into_failure(args).context(&what);
                if args.command_line_value().is_some() {
                    return failure;
                }
                (line, failure)
            }
            StopReason::UnknownPartition { failure, .. } if args.once.is_given() => {
                return failure.hint(once::SAME_HASH_ADVICE);
            }
            StopReason::UnknownPartition { line, failure } => (line, failure),
            StopReason::Interrupted => return Failure::failed("interrupted"),
        };
        if args.once.is_given() && skipping.is_empty() {
            return failure.hint(once::REPEAT_ADVICE);
        }
        let failure = if line == 1 && self.acknowledged == 0 && skipping.is_empty() {
            failure
        } else {
            let acknowledged = counted(self.acknowledged - self.doubling.acknowledged, "record");
            failure.hint(format!(
                "{acknowledged} before it acknowledged; resume with --from-line {line}{skipping}"
            ))
        };
        self.doubling.warnings(args.once.is_given()).fold(failure, Failure::hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_client::{Chain, LeaderEpoch, Offset, Timestamp};

    fn test_metadata(partition: u32, offset: u64, replicas_on_disk: u32) -> RecordMetadata {
        RecordMetadata {
            topic: "flights".into(),
            partition: PartitionIndex(partition),
            offset: Offset(offset),
            timestamp: Timestamp(0),
            append_time: Timestamp(0),
            leader_epoch: LeaderEpoch(0),
            chain: Chain([0; 32]),
            replicas_on_disk,
        }
    }

    #[test]
    fn summary_has_offsets_and_minimum_durability() {
        let mut account = Summary::default();
        for (partition, offset, replicas) in [(1, 7, 2), (0, 0, 1), (1, 8, 1)] {
            account.record_ack(&test_metadata(partition, offset, replicas));
        }
        assert_eq!(
            account.render("flights", Duration::from_millis(210), Palette::PLAIN),
            "flights   3 records acknowledged   0.21 s\n \
             PART  RECORDS  OFFSETS  ON DISK\n    \
             0        1  0 to 0   1 replica\n    \
             1        2  7 to 8   1 replica\n"
        );
        assert_eq!(describe_durability(0), "not yet (sync = interval)");
    }

    fn args(line: &str) -> ProduceArgs {
        #[derive(clap::Parser)]
        struct Wrapper {
            #[command(flatten)]
            args: ProduceArgs,
        }
        <Wrapper as clap::Parser>::parse_from(line.split(' ')).args
    }

    #[test]
    fn a_failure_names_the_line_to_resume_from() {
        let mut account = Summary::default();
        account.record_ack(&test_metadata(0, 0, 1));
        account.record_failure(DeliveryFailure { line: 2, error: SendError::Closed });
        account.record_ack(&test_metadata(1, 0, 1));
        account.record_failure(DeliveryFailure { line: 4, error: SendError::Closed });
        let failed = account.failed.take().expect("line 2 failed");
        let failure = account.resume.explain(StopReason::NotDelivered(failed), &args("produce flights"));
        let text = failure.to_string();
        assert!(text.starts_with("error: line 2 was not acknowledged: the producer was closed"), "{text}");
        assert!(text.contains("\n  1 record before it acknowledged; resume with --from-line 2"), "{text}");
        assert!(
            text.ends_with("\n  1 record after it acknowledged too: resuming writes them twice"),
            "{text}"
        );
        assert_eq!(failure.exit(), Exit::Failed);
    }

    #[test]
    fn input_error_keeps_line_number_and_hint() {
        let error =
            InputError { source_name: "in".into(), line: 9, what: "odd".into(), advice: "fix it".into() };
        let failure = ResumePoint::default().explain(StopReason::BadInput(error), &args("produce flights"));
        assert_eq!(
            failure.to_string(),
            "error: in:9: odd\n  fix it\n  0 records before it acknowledged; resume with --from-line 9"
        );
    }

    #[test]
    fn a_key_separator_makes_no_sense_in_ndjson() {
        assert!(args("produce t --input ndjson --key-separator :").format().is_err());
        for (typed, separator) in [(r"\t", "\t"), (r"\0", "\0"), (r"\", r"\"), (r"\|", r"\|")] {
            let parted = args(&format!("produce t --key-separator {typed}")).key_separator;
            assert_eq!(parted.as_deref(), Some(separator));
        }
        let lines = args("produce t --key-separator :").format();
        assert_eq!(lines, Ok(InputFormat::Lines(LineFormat::Lines { key_separator: Some(":".into()) })));
    }
}
