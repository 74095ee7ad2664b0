//! `quire log`: inspects or verifies the data directory of a stopped broker, or writes its records.

mod directory;
mod export;
mod inspect;
mod records;
mod verify;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output;
use quire_protocol::frame::Chain;
use quire_storage::disk::OsDisk;
use quire_storage::inspect::InspectError;
use quire_storage::{Journal, JournalView};

/// What to do with logs on this machine's disk. The broker need not run.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Show the manifest, segments, indexes and positions of each log, or its records
    Inspect(InspectArgs),
    /// Read every frame of each log: checksums, offsets, chain; says the first bad byte and what it means
    Verify(LogArgs),
    /// Write the records of a topic from the directory of a stopped broker, as 'quire consume --json' does
    Export(export::ExportArgs),
}

/// What to show.
#[derive(Debug, Args)]
#[command(after_help = "\
Nothing is changed. Exit code 1 if a log is damaged. Stop the broker first: the end that a running one is just writing looks
torn.

Examples:
  quire log inspect /var/lib/quire
  quire log inspect /var/lib/quire/topics/TOPIC/0/SEGMENT.log --records")]
pub struct InspectArgs {
    /// A broker's data directory, the directory of one partition in it, or one segment: a file that ends with .log
    #[arg(value_parser = path_parser())]
    path: PathBuf,
    /// Write the records instead, also those of open and aborted transactions, one JSON object a line as 'quire consume --json' does
    #[arg(long)]
    records: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Where the logs are.
#[derive(Debug, Args)]
#[command(after_help = "\
Nothing is changed. Exit code 1 if a log is damaged; a torn tail is not proven to be damage, and may be.
Stop the broker first: the end that a running one is just writing looks torn.")]
pub struct LogArgs {
    /// A broker's data directory, or the directory of one partition in it
    #[arg(value_parser = path_parser())]
    dir: PathBuf,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs a `log` subcommand.
///
/// # Errors
/// If there is no log, or it cannot be read. Damage is not an error, but gives exit code 1.
pub fn run(command: &LogCommand) -> Result<Exit, Failure> {
    match command {
        LogCommand::Inspect(args) => {
            let segment = args.path.file_name().and_then(|name| name.to_str());
            let segment = segment.filter(|name| name.ends_with(".log") && args.path.is_file());
            let dir = match segment {
                Some(_) => args.path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new(".")),
                None => &args.path,
            };
            let (logs, journal) = find_logs(dir)?;
            match args.records {
                true if journal.is_damaged => {
                    records::run(&*journal.disk, &logs, segment).map(|_| Exit::Failed)
                }
                true => records::run(&*journal.disk, &logs, segment),
                false => inspect::run(&*journal.disk, &logs, segment, args.output.json),
            }
        }
        LogCommand::Verify(args) => {
            let (logs, journal) = find_logs(&args.dir)?;
            let exit = verify::run(&*journal.disk, &logs, args.output.json)?;
            let has_earlier_loss = report_earlier_loss(&args.dir);
            Ok(if journal.is_damaged || has_earlier_loss { Exit::Failed } else { exit })
        }
        LogCommand::Export(args) => export::run(args),
    }
}

/// Finds the logs in a directory and reads their journal. Warns if a broker is using them.
fn find_logs(dir: &Path) -> Result<(Vec<directory::FoundLog>, JournalView), Failure> {
    let logs = directory::find(&OsDisk, dir)?;
    if logs.in_use {
        output::note("a broker has this directory open: what it is just writing may look torn");
        // The page cache has all frames, and a ring that is being written could look damaged.
        return Ok((logs.found, JournalView { disk: Arc::new(OsDisk), is_damaged: false }));
    }
    Ok((logs.found, read_journal(dir)?))
}

fn read_journal(dir: &Path) -> Result<JournalView, Failure> {
    let journal = directory::with_journal(dir)?;
    if journal.is_damaged {
        output::note(
            "the broker's journal is damaged or missing: logs that were not closed cleanly may lack their last acknowledged records",
        );
    }
    Ok(journal)
}

/// Reports whether a start has found the journal damaged. The logs no longer show that.
fn report_earlier_loss(dir: &Path) -> bool {
    let note = Journal::loss_note_path(dir);
    let exists = note.exists();
    if exists {
        output::note(&format!(
            "the journal was damaged or missing at an earlier start, so partitions with one replica may lack acknowledged records; \
             to accept that, delete {}",
            note.display()
        ));
    }
    exists
}

fn never_written_note(name: &str) -> String {
    format!("{name}: no log yet: it was made and never written\n")
}

fn is_absent(error: &InspectError) -> bool {
    match error {
        InspectError::NoLog(_) => true,
        InspectError::Io { source, .. } => source.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Describes a missing log that the metadata records as stored on this broker.
fn describe_missing_log(log: &directory::FoundLog) -> String {
    format!(
        "{}: its log is missing\n  The broker noted that it has this partition on disk, and {} holds no log. The broker \
         does not serve the partition rather than begin it again: restore the directory from a replica or a backup.\n",
        log.title(),
        log.path.display()
    )
}

/// Describes a log directory whose topic is not in the metadata.
fn describe_orphan_log(log: &directory::FoundLog) -> String {
    format!(
        "{}: no topic owns this directory: its topic was deleted, or the metadata is not that of this data\n",
        log.name
    )
}

fn hex(chain: &Chain) -> String {
    chain.0.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn short_hex(chain: &Chain) -> String {
    hex(chain).chars().take(12).collect()
}

fn read_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!("{}: {}", path.display(), describe_io(error)))
        .hint("give a broker's data directory, or the directory of one partition in it")
}
