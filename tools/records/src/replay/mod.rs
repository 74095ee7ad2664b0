//! `quire replay`: replays records to standard output or a topic, at the original or a scaled speed.
//!
//! ```text
//! keys ──► ReplayControl ─┐
//!                      Replay ──records, when they are due──► standard output, Copy or Run (both produce)
//!                         └──position──► Status
//! ```

mod continuation;
mod dry_run;
pub mod keyboard;
pub mod status;
#[cfg(test)]
mod tests;
mod to_origin;

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use futures_util::FutureExt;
use quire_admin::question;
use quire_client::{
    Client, Compression, ConsumedRecord, DeadLetter, Extent, Position, Replay, ReplayBuilder, ReplayControl,
    SendError, Speed,
};
use quire_command::CommandFuture;
use quire_command::access_preview;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::PartitionRange;
use quire_command::interface::Interface;
use quire_command::letters::run::Run;
use quire_command::letters::topic::LetterTopic;
use quire_command::offset_list::PositionOrOffsets;
use quire_command::output::{self, counted};
use quire_command::record::filter::FilterArgs;
use quire_command::record_format::Template;
use quire_command::replay::continuation::{Between, Continuation};
use quire_command::replay::copied::{CopiedRecords, SearchStart};
use quire_command::replay::copy::{self, Copy, CopyPartitioner};
use quire_command::replay::newer_values::{NewerValues, enqueue_unless_outdated};
use quire_command::replay::speed::{parse_speed, speed_factor};
use quire_command::schema::SchemaArgs;
use quire_command::signals::StopSignals;
use quire_command::time::{self, parse_duration};
use serde::Serialize;

use crate::consume::{
    self, HeldPartitions, OutputFormat, RECORDS_PER_STOP_CHECK, ReadRange, RecordSelection, RecordWriter,
};

use continuation::RemainingReplay;
use keyboard::{Key, Keyboard};
use status::{DRAW_INTERVAL, ReplayBounds, Status};

/// The speeds that `+` and `-` step through, in each power of ten.
const SPEED_STEPS: [f64; 3] = [1.0, 2.0, 5.0];

/// Play history again: as recorded, N times faster, or flat out.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").args(["into", "to_origin"]).multiple(true))]
#[command(after_help = "\
Records of all partitions come in one stream, in the order of their timestamps, each when it is due: the first at once,
the others at their distance from it, divided by the speed. It ends at the end as it was at the start, or before.

On a terminal: space pauses and goes on, n or the right arrow steps to the next record, + and - change the speed, q stops.
If the output is piped into another command, that one gets the keys.

--into produces the records again, with their keys, values, headers and compression. Their timestamps are those of the replay,
unless --keep-timestamps is given; quire.replay.timestamp (ms), .topic, .partition and .offset are headers that say where they
come from. If it is stopped or fails, it prints the command that continues. In a compacted or key-indexed topic it leaves out
the records whose keys have newer values there, unless --overwrite-keys is given.

--to-origin sends the outstanding dead letters of a topic back to the partitions that they came from, with headers quire.retry.*,
and flat out unless --speed is given. Every group of an origin gets them again; 'quire group retry' concerns only the group that
failed. The group TOPIC@sent stores which letters are finished. The others stay outstanding, and may get new offsets.

Positions, --format and --json: as in 'quire consume', see there.

Examples:
  quire replay flights --from 2013-06-13 --until 2013-06-14 --speed 3600
  quire replay orders --from '2h ago' --max-gap 5s
  quire replay orders --key customer-7 --header region=eu --flat-out --json
  quire replay orders --into orders-test --into-profile staging --speed 10
  quire replay dlq.billing --to-origin --error timeout
  quire replay flights --from 2013-06-13 --speed 3600 --dry-run")]
pub struct ReplayArgs {
    /// The topic to replay
    topic: String,
    /// Where to start in each partition
    #[arg(long, value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    from: PositionOrOffsets,
    /// Kafka's spelling of the default, --from beginning
    #[arg(long = "from-beginning", hide = true, conflicts_with = "from")]
    _from_beginning: bool,
    /// Where to stop in each partition, before the record there; a time selects all older records [default: the end at the start]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    until: Option<PositionOrOffsets>,
    /// With lists of offsets in --from and --until: only records with timestamps in this range, e.g. 2013-06-13..2013-06-14
    #[arg(long, value_name = "TIME..TIME", requires = "until")]
    between: Option<Between>,
    /// Only these partitions: 3, or 0-99; may be repeated, or listed with commas
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<PartitionRange>,
    /// Stop after this many records
    #[arg(short = 'n', long, alias = "max-messages", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// So many times as fast as recorded: 10, or 0.5 [default: 1]
    #[arg(short, long, value_name = "N", allow_hyphen_values = true, value_parser = parse_speed)]
    speed: Option<f64>,
    /// Without pauses, as fast as it can be read and written
    #[arg(long, conflicts_with = "speed")]
    flat_out: bool,
    /// At most so many records a second; without --speed, there are no other pauses
    #[arg(long, value_name = "N", allow_hyphen_values = true, value_parser = parse_rate)]
    rate: Option<f64>,
    /// Wait no longer than this for the next record: 5s, 500ms, 2m
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    max_gap: Option<Duration>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Only dead letters whose error contains this text
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Also read the records of open and aborted transactions
    #[arg(long)]
    uncommitted: bool,
    /// Send dead letters back to the topic and partition that they came from
    #[arg(long, conflicts_with_all = ["into", "into_profile", "format", "parse_json", "uncommitted"])]
    to_origin: bool,
    /// With --into or --to-origin: let records replace newer values of their keys in compacted and key-indexed topics
    #[arg(long, requires = "destination", conflicts_with_all = ["keep_newer_keys", "format", "parse_json"])]
    overwrite_keys: bool,
    /// With --to-origin: also send letters that cannot be checked against their originals, or that differ from them
    #[arg(long, requires = "to_origin", conflicts_with_all = ["into", "format", "parse_json"])]
    trust_letters: bool,
    /// With --to-origin: mark the letters as sent without sending them, to give them up
    #[arg(long, requires = "to_origin", conflicts_with_all = ["into", "format", "parse_json", "overwrite_keys", "trust_letters"])]
    mark_sent: bool,
    /// Produce the records into this topic in place of writing them
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["format", "parse_json"])]
    into: Option<String>,
    /// The profile of the cluster that has that topic [default: the same cluster]
    #[arg(long, value_name = "NAME", requires = "into")]
    into_profile: Option<String>,
    /// With --into: how partitions are chosen [default: as that topic's keys are placed, or else the source's]
    #[arg(long, value_enum, value_name = "NAME", requires = "into", conflicts_with_all = ["to_origin", "format", "parse_json"])]
    partitioner: Option<CopyPartitioner>,
    /// With --into: skip records that are already copied; search that topic from these offsets or this time, e.g. 0=711,1=698 or 2h
    #[arg(long, value_name = "START", requires = "into", conflicts_with_all = ["to_origin", "format", "parse_json"])]
    skip_copied: Option<SearchStart>,
    /// With --skip-copied and a compacted or key-indexed topic: also skip the keys that others have written since then
    #[arg(long, requires = "skip_copied")]
    keep_newer_keys: bool,
    /// With --into: give the copies the timestamps of their originals
    #[arg(long, requires = "into", conflicts_with_all = ["to_origin", "format", "parse_json"])]
    keep_timestamps: bool,
    /// Only say how many records over what time it would be
    #[arg(long)]
    dry_run: bool,
    /// With --into: copy the records even if more users can read them there; with --to-origin: even if other groups read the origin
    #[arg(short, long, requires = "destination")]
    yes: bool,
    /// How a record is written (in 'quire produce', -f is --file)
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with = "json", allow_hyphen_values = true)]
    format: Option<Template>,
    /// Write one JSON object a line; with --into, --to-origin or --dry-run, one in all
    #[arg(long)]
    json: bool,
    /// With --json: write values that are objects, lists, numbers or booleans as JSON, not as strings
    #[arg(long, requires = "json", conflicts_with = "format")]
    parse_json: bool,
    #[command(flatten)]
    schema: SchemaArgs,
}

fn parse_rate(text: &str) -> Result<f64, &'static str> {
    let rate = quire_protocol::quantity::number(text.trim().trim_end_matches("/s"));
    rate.filter(|rate| rate.is_finite() && *rate > 0.0)
        .ok_or("write the records in a second, a number above 0: 500, or 0.5")
}

impl ReplayArgs {
    fn range(&self) -> Result<ReadRange, Failure> {
        let range = ReadRange::new(&self.from, self.until.as_ref(), &self.partition)?;
        let Some(Between(times)) = self.between else { return Ok(range) };
        if range.start_offsets.is_empty() || range.end_offsets.is_empty() {
            return Err(Failure::usage("--between needs lists of offsets in --from and --until")
                .hint("for a range of time, give its two times as --from and --until"));
        }
        let from = times.from.map_or(Position::Beginning, Position::Timestamp);
        Ok(ReadRange { from, until: times.until.map(Position::Timestamp), ..range })
    }

    pub fn has_two_clusters(&self) -> bool {
        self.into_profile.is_some()
    }

    fn speed(&self) -> Speed {
        match self.speed {
            _ if self.flat_out => Speed::FlatOut,
            _ if self.is_checking_letters() => Speed::FlatOut,
            Some(factor) => Speed::Times(factor),
            None if self.to_origin || self.rate.is_some() => Speed::FlatOut,
            None => Speed::Recorded,
        }
    }

    /// A dry run of `--to-origin` reads every letter, without pauses.
    fn is_checking_letters(&self) -> bool {
        self.to_origin && self.dry_run
    }

    /// Returns whether a filter is set.
    fn is_filtered(&self) -> bool {
        !self.filter.is_empty() || self.error.is_some()
    }

    /// Leaves the headers to the replay, which counts only the last of a dead letter's.
    async fn selection(&self, choice: &ClusterChoice) -> Result<Arc<RecordSelection>, Failure> {
        let mut filter = self.filter.clone();
        filter.header.clear();
        Ok(Arc::new(RecordSelection::new(self.schema.decoder(choice, Some(&self.topic)).await?, filter)))
    }

    /// Looks up the records that the topic of `--into` has already.
    async fn copied_records(&self, destination: &Client) -> Result<CopiedRecords, Failure> {
        let Some(into) = &self.into else { return Ok(CopiedRecords::default()) };
        let Some(since) = &self.skip_copied else {
            return Ok(CopiedRecords::at_end(destination, into).await);
        };
        // Copies with their originals' timestamps cannot be found by the time of their replay.
        let since = match since {
            SearchStart::Time(_) if self.keep_timestamps => {
                &SearchStart::beginning(destination, into).await?
            }
            since => since,
        };
        CopiedRecords::find(destination, into, since, &self.topic).await
    }

    /// Reads the values that the copies must not replace.
    async fn newer_values(&self, destination: &Client) -> Result<Option<NewerValues>, Failure> {
        let (Some(into), false) = (&self.into, self.overwrite_keys) else { return Ok(None) };
        let mut newer = NewerValues::of(destination, into, Interface::CommandLine).await?;
        if let Some(newer) = &mut newer {
            newer.read_before_replay(&self.topic).await?;
        }
        Ok(newer)
    }

    fn paced(&self, mut replay: ReplayBuilder) -> ReplayBuilder {
        if let Some(gap) = self.max_gap {
            replay = replay.max_gap(gap);
        }
        if let Some(rate) = self.rate.filter(|_| !self.is_checking_letters()) {
            replay = replay.rate(rate);
        }
        replay.speed(self.speed())
    }

    async fn builder(
        &self,
        client: &Client,
        range: &ReadRange,
        selection: &Arc<RecordSelection>,
        letters: Option<&LetterTopic>,
    ) -> ReplayBuilder {
        let from = consume::resolve_start(client, &self.topic, range).await;
        let mut replay = client.replay().topic(&self.topic).from(from);
        replay = replay.isolation_level(consume::isolation_level(self.uncommitted));
        replay = replay.start_offsets(range.start_offsets.clone()).end_offsets(range.end_offsets.clone());
        // This only saves reads. With other positions, the filter below skips the finished letters.
        if let Some(letters) = letters
            && self.from.position() == Some(Position::Beginning)
            && self.until.is_none()
        {
            let mut starts = letters.start_offsets();
            starts.retain(|partition, _| range.partitions.is_empty() || range.partitions.contains(partition));
            replay = replay.start_offsets(starts);
        }
        if let Some(until) = range.until {
            replay = replay.until(until);
        }
        if !range.partitions.is_empty() {
            replay = replay.partitions(range.partitions.iter().copied());
        }
        if let Some(count) = self.count {
            replay = replay.records_max(count);
        }
        if let Some(error) = &self.error {
            replay = replay.header_containing(DeadLetter::ERROR_HEADER, error);
        }
        if selection.has_filter() || letters.is_some() {
            let (selection, is_outstanding) = (Arc::clone(selection), letters.map(LetterTopic::filter));
            replay = replay.filter(move |record| {
                let selection = Arc::clone(&selection);
                let is_sent = is_outstanding.as_ref().is_some_and(|is_outstanding| !is_outstanding(&record));
                async move {
                    if is_sent || !selection.has_filter() {
                        return !is_sent;
                    }
                    // A record that could not be checked passes, so that `emit_record` ends the replay there.
                    selection.select(&record).await.is_some() || selection.was_registry_unavailable()
                }
            });
        }
        self.filter.header.iter().fold(replay, |replay, header| {
            replay.header(header.name.clone(), header.value.clone().into_bytes())
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    End,
    Quit,
    Interrupted,
}

/// The output of `--into --json`.
#[derive(Debug, Serialize)]
struct CopyJson<'a> {
    topic: &'a str,
    into: &'a str,
    records: u64,
    acknowledged: u64,
    first: Option<i64>,
    last: Option<i64>,
    took_ms: u64,
}

/// Runs the replay, and prints the record count.
///
/// # Errors
/// If the topic or position does not exist, a request fails, fetched data is corrupt, or a record produced
/// with `--into` is not acknowledged.
pub fn run<'a>(
    choice: &'a ClusterChoice,
    args: &'a ReplayArgs,
    command_line: fn() -> clap::Command,
) -> CommandFuture<'a> {
    Box::pin(async move {
        let range = args.range()?;
        let selection = args.selection(choice).await?;
        let mut continuation = None;
        let outcome = connect::with_client(choice, async |client| match &args.into_profile {
            Some(other) => {
                let other = ClusterChoice {
                    profile: Some(other.clone()),
                    broker_address: None,
                    transport: choice.transport,
                };
                let other = connect::open(&other, &other.load()?).await?;
                let outcome = replay(client, &other, args, &range, &selection, &mut continuation).await;
                other.close().await;
                outcome
            }
            None => replay(client, client, args, &range, &selection, &mut continuation).await,
        })
        .await
        .map(|exit| selection.exit_code(exit));

        let Some(continuation) = continuation else { return outcome };
        let exit = outcome.unwrap_or_else(|failure| {
            output::print_failure(&failure);
            failure.exit()
        });
        continuation.print(choice, &args.topic, command_line());
        Ok(exit)
    })
}

/// Sets `continuation` if `--into` ends early.
async fn replay(
    client: &Client,
    other: &Client,
    args: &ReplayArgs,
    range: &ReadRange,
    selection: &Arc<RecordSelection>,
    continuation: &mut Option<RemainingReplay>,
) -> Result<Exit, Failure> {
    let explain = |error| consume::consume_failure("replay", &args.topic, error);
    // `--skip-copied` continues a copy, or returns the records that an undeletion has set aside.
    if let Some(into) = &args.into
        && args.skip_copied.is_none()
        && client.cluster_id() == other.cluster_id()
    {
        let preview = access_preview::print(client, access_preview::copy_of(&args.topic, into), false).await;
        if !preview.warnings.is_empty() && !args.yes && !args.dry_run {
            question::require_confirmation("Copy the records anyway?", "nothing was copied")?;
        }
    }
    let mut producing = match &args.into {
        Some(into) => {
            let copy =
                Copy::start(other, into).await?.partitioned(client, &args.topic, args.partitioner).await?;
            Some(Sink::Copy(Box::new(copy.keeping_timestamps(args.keep_timestamps)?)))
        }
        None => None,
    };
    let letters = if args.to_origin { Some(to_origin::read_topic(client, args).await?) } else { None };
    let mut builder = args.builder(client, range, selection, letters.as_ref()).await;
    // The end of a replay is fixed now, and the transaction may have ended when the replay gets there.
    let held =
        HeldPartitions::find(client, &args.topic, range, consume::isolation_level(args.uncommitted)).await;
    held.note();
    if let Some(letters) = letters {
        let (run, selected) = Box::pin(to_origin::start(client, args, letters, builder)).await?;
        (producing, builder) = (Some(Sink::Origin(Box::new(run))), selected);
    }
    if args.dry_run && !args.to_origin {
        let paced = args.paced(builder.clone());
        let (replay, _) = open(&paced, args, producing.as_ref()).await?;
        let dry_run = dry_run::run(client, args, range, &paced, replay).await.map_err(explain)?;
        let unsent = dry_run::note_skipped(other, args, builder).await?;
        let printed = if args.json {
            output::print_json(&dry_run::DryRunJson { dry_run, unsent })
        } else {
            output::print(&dry_run.summary())
        };
        return printed.map(|()| Exit::Done);
    }
    let builder = args.paced(builder);
    let extent = match status::can_redraw_line() {
        true => builder.extent().await.map_err(explain)?,
        false => Extent { records_max: 0, first: None, last: None },
    };
    if let (Some(Sink::Copy(copy)), Some(_)) = (&mut producing, &args.skip_copied) {
        copy.wait_for_earlier_copies().await?;
    }
    let copied = args.copied_records(other).await?;
    if let Some(Sink::Copy(copy)) = &mut producing {
        copy.continue_search(&copied);
    }
    let newer_values = args.newer_values(other).await?;
    let (mut replay, lacks_deleted) = open(&builder, args, producing.as_ref()).await?;
    if args.into.as_ref() == Some(&args.topic) && client.cluster_id() == other.cluster_id() {
        output::note(&copy::describe_copy_into_itself(&args.topic, replay.records_max()));
    }
    let bounds = ReplayBounds {
        extent,
        records_max: replay.records_max(),
        is_counted: args.count.is_some() && !args.is_filtered(),
        has_max_gap: args.max_gap.is_some(),
    };
    let mut run = ReplayRun::start(args, selection, &replay, bounds, producing, held, copied)?;
    run.newer_values = newer_values;
    let ending = run.play(&mut replay).await;
    let has_read_all = ending == Ok(StopReason::End);
    let outcome = run.end(ending).await;

    if let Sink::Copy(copy) = &run.sink
        && (!has_read_all || copy.records_after_gap() > 0)
    {
        let count = args.count.map(|count| count - copy.progress().records);
        let rest = Continuation::after(copy, &run.copied, replay.ranges(), range.times());
        *continuation = rest.filter(|_| count != Some(0)).map(|rest| RemainingReplay {
            rest,
            count,
            found_partitioner: args.partitioner.is_none().then_some(copy.partitioner()),
        });
    }
    let lacks_history = matches!(&run.sink, Sink::Copy(copy) if copy.lacks_history());
    if lacks_history {
        output::note(&format!(
            "warning: the records that were left out are missing from their keys' history; only \"{}\" has them",
            args.topic
        ));
    }
    // With `--keep-newer-keys`, the user expects that records are left out.
    let newer_values =
        run.newer_values.as_ref().filter(|newer| !args.keep_newer_keys && newer.is_incomplete());
    let left_out = newer_values.and_then(NewerValues::describe_left_out);
    let repeats = if let Sink::Copy(copy) = &run.sink { copy.describe_repeats() } else { None };
    let problems = Vec::from_iter(left_out.into_iter().chain(repeats));
    problems.iter().for_each(|problem| output::note(&format!("warning: {problem}")));
    outcome.map(|exit| {
        run.skipped.exit_code(
            if (lacks_deleted || lacks_history || !problems.is_empty()) && exit == Exit::Done {
                Exit::Failed
            } else {
                exit
            },
        )
    })
}

/// Starts the replay, and returns whether it lacks deleted records. Only a copy that continues at offsets goes on without those, because
/// no other start would be right for it.
async fn open(
    builder: &ReplayBuilder,
    args: &ReplayArgs,
    sink: Option<&Sink>,
) -> Result<(Replay, bool), Failure> {
    let explain = |error| consume::consume_failure("replay", &args.topic, error);
    let mut replay = builder.clone().build().await.map_err(explain)?;
    if let Some(Sink::Copy(copy)) = sink {
        replay.ranges().iter().try_for_each(|(partition, _)| copy.check_source_partition(*partition))?;
    }

    let mut lacks_deleted = false;
    while let Some(error) = replay.take_start_error() {
        if args.into.is_none() || args.from.offsets().is_none() {
            return Err(explain(error));
        }
        output::note(&format!(
            "warning: {error}\n  the deleted records cannot be copied; going on with the others"
        ));
        replay.recover(error).map_err(explain)?;
        lacks_deleted = true;
    }
    Ok((replay, lacks_deleted))
}

enum Sink {
    Output(RecordWriter),
    Copy(Box<Copy>),
    Origin(Box<Run>),
}

struct ReplayRun<'a> {
    args: &'a ReplayArgs,
    selection: &'a RecordSelection,
    sink: Sink,
    control: ReplayControl,
    keyboard: Option<Keyboard>,
    status: Status,
    stop: StopSignals,
    started: Instant,
    first: Option<i64>,
    last: Option<i64>,
    skipped: consume::SkippedBatches,
    held: HeldPartitions,
    copied: CopiedRecords,
    newer_values: Option<NewerValues>,
}

/// An event that occurs while waiting for the next record.
enum Event {
    Key(Key),
    Interrupted,
    Acknowledged(Result<(), SendError>),
    /// A timer tick, to redraw the status and check for closed output.
    Tick,
}

impl<'a> ReplayRun<'a> {
    fn start(
        args: &'a ReplayArgs,
        selection: &'a RecordSelection,
        replay: &Replay,
        bounds: ReplayBounds,
        producing: Option<Sink>,
        held: HeldPartitions,
        copied: CopiedRecords,
    ) -> Result<ReplayRun<'a>, Failure> {
        // Handle signals only now, so that Ctrl-C kills the process while it waits for the broker.
        let stop = StopSignals::listen_with_hangup()?;
        let keyboard = if status::can_redraw_line() { Keyboard::open() } else { None };
        if status::can_redraw_line() && keyboard::is_piped() {
            output::note(
                "keys go to the command that reads the output, not to this replay; Ctrl-C stops both",
            );
        }
        let form = OutputFormat::new(args.format.as_ref(), args.json, args.parse_json);
        let shares_terminal = producing.is_none() && io::stdout().is_terminal();
        let has_partial_lines = shares_terminal && !form.ends_lines();
        let status = Status::new(bounds, keyboard.is_some(), shares_terminal, has_partial_lines);
        let sink = producing.unwrap_or_else(|| Sink::Output(RecordWriter::new(form)));
        let control = replay.control();
        let started = Instant::now();
        Ok(ReplayRun {
            args,
            selection,
            sink,
            control,
            keyboard,
            status,
            stop,
            started,
            first: None,
            last: None,
            skipped: consume::SkippedBatches::default(),
            held,
            copied,
            newer_values: None,
        })
    }

    /// Emits each record when it is due, until the end. Flushes whenever none is ready.
    async fn play(&mut self, replay: &mut Replay) -> Result<StopReason, Failure> {
        let mut taken = 0u64;
        loop {
            if let Sink::Origin(run) = &mut self.sink
                && run.is_due()
                && !run.advance(self.stop.stop()).await?
            {
                return Ok(StopReason::Interrupted);
            }
            let next = match replay.next().now_or_never() {
                Some(next) => next,
                None => {
                    self.flush()?;
                    self.show_status_if_due();
                    tokio::select! {
                        next = replay.next() => next,
                        event = self.next_event() => match self.apply(event)? {
                            Some(ending) => return Ok(ending),
                            None => continue,
                        },
                    }
                }
            };
            let Some(record) = next else { return Ok(StopReason::End) };
            match record {
                Ok(record) => {
                    if let Some(ending) = self.emit_record(record, replay.compression()).await? {
                        return Ok(ending);
                    }
                }
                Err(error) => {
                    self.flush()?;
                    self.status.clear();
                    self.skipped.count_or_fail(error)?;
                }
            }
            taken += 1;
            if taken.is_multiple_of(RECORDS_PER_STOP_CHECK)
                && let Some(ending) = self.poll_event()?
            {
                return Ok(ending);
            }
        }
    }

    /// Updates the status and handles a pending event, without waiting.
    fn poll_event(&mut self) -> Result<Option<StopReason>, Failure> {
        self.show_status_if_due();
        match self.next_event().now_or_never() {
            Some(event) => self.apply(event),
            None => Ok(None),
        }
    }

    /// Waits for an interrupt, a key, an acknowledgement or the redraw timer, and returns it. Cancel safe.
    async fn next_event(&mut self) -> Event {
        let ReplayRun { keyboard, stop, sink, .. } = self;
        let key = async {
            match keyboard {
                Some(keyboard) => keyboard.next_key().await,
                None => std::future::pending().await,
            }
        };
        let acknowledgement = async {
            match sink {
                Sink::Copy(copy) => copy.next_ack().await,
                Sink::Output(_) | Sink::Origin(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.stop() => Event::Interrupted,
            key = key => Event::Key(key),
            acknowledged = acknowledgement => Event::Acknowledged(acknowledged),
            () = tokio::time::sleep(DRAW_INTERVAL) => Event::Tick,
        }
    }

    fn apply(&mut self, event: Event) -> Result<Option<StopReason>, Failure> {
        match event {
            Event::Interrupted => return Ok(Some(StopReason::Interrupted)),
            Event::Key(Key::Stop) => return Ok(Some(StopReason::Quit)),
            Event::Key(key) => {
                apply_key(&self.control, key);
                self.status.show(&self.control.position());
            }
            Event::Acknowledged(acknowledged) => acknowledged?,
            // Do not wait for a write to fail: the next record may be days away.
            Event::Tick if matches!(self.sink, Sink::Output(_)) && output::is_stdout_closed() => {
                return Err(Failure::OutputClosed);
            }
            Event::Tick => {}
        }
        Ok(None)
    }

    /// Sends the record to the sink, waiting for room if necessary.
    async fn emit_record(
        &mut self,
        record: ConsumedRecord,
        compression: Compression,
    ) -> Result<Option<StopReason>, Failure> {
        if self.selection.has_filter() && self.selection.was_registry_unavailable() {
            return Err(Failure::failed(
                "the schema registry is unavailable, so the filter cannot check records",
            )
            .hint(format!(
                "the replay stopped before offset {} of partition {}",
                record.offset, record.partition
            )));
        }
        let timestamp = record.timestamp.0;
        match &mut self.sink {
            Sink::Output(writer) => {
                self.status.clear_for_output();
                // A filter has reported this record's failures already.
                let decoded = match self.selection.has_filter() {
                    true => self.selection.decoder.decode(&record).await,
                    false => self.selection.decode(&record).await,
                };
                writer.write(&record, &decoded)?;
            }
            Sink::Copy(copy) if self.args.keep_newer_keys && self.copied.has_newer_value(&record) => {
                tokio::select! {
                    biased;
                    skipped = copy.skip_outdated(&record) => skipped?,
                    () = self.stop.stop() => return Ok(Some(StopReason::Interrupted)),
                }
            }
            Sink::Copy(copy) if self.copied.should_skip(&record) => tokio::select! {
                biased;
                skipped = copy.skip(&record) => skipped?,
                () = self.stop.stop() => return Ok(Some(StopReason::Interrupted)),
            },
            Sink::Copy(copy) => tokio::select! {
                biased;
                enqueued = enqueue_unless_outdated(copy, self.newer_values.as_mut(), record, compression) => enqueued?,
                () = self.stop.stop() => return Ok(Some(StopReason::Interrupted)),
            },
            Sink::Origin(run) => run.add(record),
        }
        // A record without a timestamp has -1.
        self.first = self.first.into_iter().chain([timestamp]).min_by_key(|time| (*time == -1, *time));
        self.last = self.last.max(Some(timestamp));
        Ok(None)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.sink {
            Sink::Output(writer) => Ok(writer.out.flush()?),
            Sink::Copy(_) | Sink::Origin(_) => Ok(()),
        }
    }

    fn show_status_if_due(&mut self) {
        if self.status.is_due() {
            self.status.show(&self.control.position());
        }
    }

    /// Waits for in-flight records, and prints the summary.
    async fn end(&mut self, ending: Result<StopReason, Failure>) -> Result<Exit, Failure> {
        self.status.clear();
        // Restore the terminal before anything can fail.
        self.keyboard = None;
        let took = self.started.elapsed();
        match &mut self.sink {
            Sink::Output(writer) => {
                writer.out.flush()?;
                let records = writer.records;
                let written = counted(records, "record");
                let ending = ending.map_err(|failure| match records {
                    0 => failure,
                    _ => failure.hint(format!("before it, {written} came through")),
                })?;
                let how = describe_stop(ending, self.args, records, self.held);
                output::note(&format!("{written}, {how}{}", self.format_pace(took)));
                Ok(exit_code(ending))
            }
            Sink::Copy(_) => self.end_copy(ending, took).await,
            Sink::Origin(run) => {
                let ending = match ending {
                    Ok(ending @ (StopReason::End | StopReason::Quit)) => {
                        let advanced = run.advance(self.stop.stop()).await;
                        advanced.map(|is_done| if is_done { ending } else { StopReason::Interrupted })
                    }
                    other => other,
                };
                run.end().await;
                let how = match &ending {
                    Ok(ending) => describe_stop(*ending, self.args, run.tally().records(), self.held),
                    Err(_) => "stopped by an error",
                };
                let printed = to_origin::print(run, self.args, how);
                let exit = exit_code(ending?);
                printed.map(|outcome| if exit == Exit::Done { outcome } else { exit })
            }
        }
    }

    async fn end_copy(
        &mut self,
        ending: Result<StopReason, Failure>,
        took: Duration,
    ) -> Result<Exit, Failure> {
        let pace = self.format_pace(took);
        let ReplayRun { args, sink, stop, first, last, held, .. } = self;
        let (Sink::Copy(copy), Some(into)) = (sink, &args.into) else { return Ok(Exit::Done) };
        let finished = tokio::select! {
            finished = copy.finish() => Some(finished),
            () = stop.stop() => None,
        };
        let (acknowledged, failed, on_the_way) = (copy.acknowledged, copy.failed, copy.outstanding());
        let summary = copy.summary();
        if args.json {
            output::print_json(&CopyJson {
                topic: &args.topic,
                into,
                records: acknowledged + failed + on_the_way,
                acknowledged,
                first: *first,
                last: *last,
                took_ms: took.as_millis() as u64,
            })?;
        }
        let failure = match (ending, finished) {
            (Err(failure), _) => failure,
            (Ok(_), Some(Err(error))) => error.into(),
            (Ok(ending), finished) => {
                let ending = if finished.is_none() { StopReason::Interrupted } else { ending };
                output::note(&format!(
                    "{summary}, {}{pace}",
                    describe_stop(ending, args, copy.progress().records, *held)
                ));
                return Ok(exit_code(ending));
            }
        };
        Err(failure.hint(format!("before it, {summary}")))
    }

    /// Formats the recorded time span and how long its replay took: `; 23 h 55 min in 24 s`.
    fn format_pace(&self, took: Duration) -> String {
        match self.first.zip(self.last) {
            Some((first, last)) => {
                let recorded = Duration::from_millis(last.abs_diff(first));
                format!("; {} in {}", time::format_duration(recorded), time::format_elapsed(took))
            }
            None => String::new(),
        }
    }
}

fn apply_key(control: &ReplayControl, key: Key) {
    let position = control.position();
    match key {
        Key::Pause if position.is_paused => control.resume(),
        Key::Pause => control.pause(),
        Key::Step => control.step(1),
        Key::Faster | Key::Slower => {
            // `next_speed` returns only valid speeds.
            let _ = control.set_speed(next_speed(position.speed, key == Key::Faster));
        }
        Key::Stop => {}
    }
}

/// The next higher or lower speed: 1, 2, 5, 10, and so on either way.
fn next_speed(speed: Speed, is_faster: bool) -> Speed {
    let Some(factor) = speed_factor(speed) else {
        return if is_faster { speed } else { Speed::Times(1e6) };
    };
    let rungs = (-2..=6).flat_map(|tens| SPEED_STEPS.map(|rung| rung * 10f64.powi(tens)));
    let mut rungs: Vec<f64> = rungs.collect();
    if !is_faster {
        rungs.reverse();
    }
    // Allow for rounding: steps below 1 are not exact in floating point.
    let is_next = |rung: &f64| if is_faster { *rung > factor * 1.001 } else { *rung < factor * 0.999 };
    rungs.into_iter().find(is_next).map_or(speed, Speed::Times)
}

fn describe_stop(ending: StopReason, args: &ReplayArgs, records: u64, held: HeldPartitions) -> &'static str {
    match ending {
        StopReason::End if args.count == Some(records) => "stopped by -n",
        StopReason::End => held.describe_end(args.until.is_some()),
        StopReason::Quit => "stopped by q",
        StopReason::Interrupted => "interrupted",
    }
}

fn exit_code(ending: StopReason) -> Exit {
    if ending == StopReason::Interrupted { Exit::Interrupted } else { Exit::Done }
}
