//! `quire mirror return`: makes a cluster the mirror of its former standby, after saving the records that the standby lacks.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quire_client::mirror::{MirrorState, StartedMirror, TopicSelection};
use quire_client::{Client, Error, Offset, PartitionIndex, Position};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette, counted, one_line};
use quire_command::private;
use quire_command::record_format::{self, RecordView};
use quire_command::retry::FOLLOW_RETRY_TIMEOUT;
use quire_command::time;
use quire_protocol::{CollectBTree, is_internal_topic};
use serde_json::json;

use super::{SelectionArgs, format_lines, format_warnings};
use crate::question;
use crate::waiting::Waiting;

/// Which topics return.
#[derive(Debug, Args)]
#[command(
    override_usage = "quire mirror return [OPTIONS] --save <DIR> <SOURCE> <TOPIC...|--prefix <PREFIX>|--all>",
    after_help = "\
Run this on the cluster that failed, once its standby has been promoted. Each topic becomes read-only, and the committed records that the
standby lacks are saved. The topic then drops them, keeps the shared history, and copies the rest. The command can be repeated.
Unless the standby used --no-follow, this cluster then creates and deletes topics whenever the standby does. It also deletes the topics
that the standby has deleted or purged since the failover.
Groups get the standby's offsets, and lose those that the standby lacks.

The files have the format of 'quire consume --json'. To cancel a return before the drop: quire mirror promote TOPIC --force

Examples:
  quire mirror return standby --all --save lost
  quire mirror return standby orders --save lost"
)]
pub struct ReturnArgs {
    /// The former standby: the name of a section under mirror.sources in every broker's configuration
    source: String,
    #[command(flatten)]
    topics: SelectionArgs,
    /// The directory for the saved records; each topic that has any gets a new file
    #[arg(long, value_name = "DIR")]
    save: PathBuf,
    /// Do not ask; required without a terminal
    #[arg(short, long)]
    yes: bool,
    /// Stop waiting for open transactions after this long, and exit with 1
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    output: JsonArg,
}

/// A topic's saved records.
#[derive(Default)]
struct Saved {
    records: u64,
    /// The offsets that the source lacks, and that retention or a trim has deleted here.
    deleted: u64,
    path: Option<PathBuf>,
}

pub(super) async fn run(client: &Client, args: &ReturnArgs) -> Result<Exit, Failure> {
    if !args.yes {
        let question = format!(
            "make the topics read-only, and then mirrors of \"{}\"? Followed topics that it has deleted are deleted here too, \
             and groups that it lacks lose their offsets.",
            args.source
        );
        question::require_confirmation(&question, "nothing changed")?;
    }
    private::create_folder(&args.save).map_err(|error| cannot_save(&args.save, &error))?;
    let (admin, selection) = (client.admin(), args.topics.selection());
    let mut topics = repeat(args, async || admin.begin_return(&args.source, &selection).await).await?;
    let mut saved = Vec::new();
    for topic in &topics {
        saved.push(save_topic(client, topic, &args.save).await?);
        warn_of_shared_records(topic);
        announce_whole_copies(topic);
    }
    let names = topics.iter().filter(|topic| !topic.returning.is_empty()).map(|topic| topic.topic.clone());
    let names = TopicSelection::Named(names.collect());
    for finished in repeat(args, async || admin.finish_return(&args.source, &names).await).await? {
        // A repeated request finds a mirror, and has no partitions.
        if let Some(topic) = topics.iter_mut().find(|topic| topic.topic == finished.topic) {
            topic.error = finished.error;
            if !finished.returning.is_empty() {
                topic.returning = finished.returning;
            }
        }
    }
    report(args, &topics, &saved)?;
    if let Err(Failure::Error { what, .. }) = warn_of_unlisted_topics(client, args, &topics).await {
        output::note(&format!("cannot check for topics that only this cluster has: {what}"));
    }
    let failed = topics.iter().filter(|topic| topic.error.is_some()).count() as u64;
    match (failed, saved.iter().map(|saved| saved.deleted).sum::<u64>()) {
        (0, 0) => Ok(Exit::Done),
        (0, lost) => Err(Failure::failed(format!(
            "the topics have returned, but {} could not be saved",
            counted(lost, "offset")
        ))),
        _ => Err(Failure::failed(format!("{} cannot be copied", counted(failed, "topic")))),
    }
}

/// Names the selected topics that the source does not list, such as one that was created just before the failover.
async fn warn_of_unlisted_topics(
    client: &Client,
    args: &ReturnArgs,
    returned: &[StartedMirror],
) -> Result<(), Failure> {
    if !args.topics.topics.is_empty() {
        return Ok(());
    }
    let admin = client.admin();
    let mut waiting = Waiting::new(Some(args.timeout));
    let local = waiting.retry(async || admin.list_topics().await).await?;
    let mirrors = waiting.retry(async || admin.describe_mirrors(&TopicSelection::All).await).await?;
    drop(waiting);

    let copying =
        mirrors.iter().filter(|mirror| mirror.state != MirrorState::Writable).map(|mirror| &mirror.name);
    let known = returned.iter().map(|topic| &topic.topic).chain(copying).collect_set();
    let prefix = args.topics.prefix.as_deref().unwrap_or_default();
    let unlisted = local
        .iter()
        .map(|topic| &topic.name)
        .filter(|name| name.starts_with(prefix) && !is_internal_topic(name) && !known.contains(name));
    let warnings = unlisted.map(|name| {
        format!("{name}: {} does not list it, so it stays writable here, without a copy", args.source)
    });
    let _ = io::stderr().write_all(format_warnings(warnings, Palette::stderr()).as_bytes());
    Ok(())
}

/// The notes of a returning topic name the saved offsets that include shared records. Those of a new topic are about its settings.
fn warn_of_shared_records(topic: &StartedMirror) {
    if !topic.returning.is_empty() {
        let warnings = topic.notes.iter().map(|note| format!("{}: {note}", topic.topic));
        let _ = io::stderr().write_all(format_warnings(warnings, Palette::stderr()).as_bytes());
    }
}

/// A trim or retention at the source may have deleted records that this cluster still has.
fn announce_whole_copies(topic: &StartedMirror) {
    let count = topic.returning.iter().filter(|partition| partition.kept_to == Offset::ZERO).count();
    if count > 0 {
        output::note(&format!(
            "{}: copying {} from the source's log start; any older records here are dropped",
            one_line(&topic.topic),
            counted(count as u64, "partition")
        ));
    }
}

/// Repeats a step until no topic waits. A topic that an earlier attempt has created still counts as new.
async fn repeat(
    args: &ReturnArgs,
    step: impl AsyncFn() -> Result<Vec<StartedMirror>, Error>,
) -> Result<Vec<StartedMirror>, Failure> {
    let mut waiting = Waiting::new(Some(args.timeout));
    let mut created = Vec::new();
    loop {
        let mut topics = waiting.retry(&step).await?;
        for deleted in topics.extract_if(.., |topic| topic.is_deleted) {
            output::note(&format!(
                "{}: deleted, as at {}, without saving records that a failover lost; {} shows how long it is kept",
                deleted.topic,
                args.source,
                advice!("topic list --deleted")
            ));
            if args.output.json {
                print_json(args, &deleted, &Saved::default())?;
            }
        }
        created.extend(topics.iter().filter(|topic| topic.is_new).map(|topic| topic.topic.clone()));
        let Some(reason) = topics.iter().find_map(|topic| topic.waiting_for.as_ref()) else {
            topics.iter_mut().for_each(|topic| topic.is_new = created.contains(&topic.topic));
            return Ok(topics);
        };
        waiting
            .pause(reason)
            .await
            .map_err(|failure| failure.hint("the topics stay read-only; repeat the command"))?;
    }
}

/// Writes the committed records that the source lacks to a new file, and syncs it.
async fn save_topic(client: &Client, topic: &StartedMirror, dir: &Path) -> Result<Saved, Failure> {
    let mut saved = Saved::default();
    let mut file = None;
    for (index, partition) in (0..).map(PartitionIndex).zip(&topic.returning) {
        let Some((first, last)) = partition.unshared.first().zip(partition.unshared.last()) else { continue };
        let log_start = client.admin().list_offsets(&topic.topic, [(index, Position::Beginning)]).await?;
        let from = log_start.iter().map(|it| it.offset).fold(first.start, Offset::max).min(last.end);
        saved.deleted +=
            partition.unshared.iter().map(|it| from.clamp(it.start, it.end).since(it.start)).sum::<u64>();
        let consumer = client.consumer().topic(&topic.topic).partitions([index]).from(Position::Offset(from));
        // A consumer that does not follow would stop early at a new leader's lower high watermark.
        let consumer =
            consumer.until(Position::Offset(last.end)).follow(true).retry_timeout(FOLLOW_RETRY_TIMEOUT);
        let mut consumer = consumer.build().await?;
        while let Some(record) = consumer.try_next().await? {
            if !contains(&partition.unshared, record.offset) {
                continue;
            }
            let (path, out) = match &mut file {
                Some(open) => open,
                None => {
                    file.insert(create_file(dir, &topic.topic).map_err(|error| cannot_save(dir, &error))?)
                }
            };
            let view = RecordView {
                topic: &record.topic,
                partition: record.partition.0,
                offset: record.offset.0,
                timestamp: record.timestamp.0,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &record.headers,
                decoded: None,
            };
            record_format::write_json(&view, false, out).map_err(|error| cannot_save(path, &error))?;
            saved.records += 1;
        }
    }
    if let Some((path, mut out)) = file {
        let synced =
            out.flush().and_then(|()| out.get_ref().sync_all()).and_then(|()| File::open(dir)?.sync_all());
        synced.map_err(|error| cannot_save(&path, &error))?;
        saved.path = Some(path);
    }
    Ok(saved)
}

fn contains(ascending: &[Range<Offset>], offset: Offset) -> bool {
    ascending
        .get(ascending.partition_point(|range| range.end <= offset))
        .is_some_and(|range| range.contains(&offset))
}

/// Creates a file with a name that is not in use, because an earlier one may hold the only copy of its records.
fn create_file(dir: &Path, topic: &str) -> io::Result<(PathBuf, BufWriter<File>)> {
    // A topic's name may be as long as a file's.
    let stem = &topic[..topic.floor_char_boundary(240)];
    let mut path = dir.join(format!("{stem}.ndjson"));
    for number in 2_u32.. {
        match private::create_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                path = dir.join(format!("{stem}~{number}.ndjson"))
            }
            created => return Ok((path, BufWriter::new(created?))),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn cannot_save(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", path.display()))
        .hint("no record was dropped; repeat the command")
}

fn report(args: &ReturnArgs, topics: &[StartedMirror], saved: &[Saved]) -> Result<(), Failure> {
    if args.output.json {
        return topics.iter().zip(saved).try_for_each(|(topic, saved)| print_json(args, topic, saved));
    }
    let lines = topics.iter().zip(saved).filter_map(|(topic, saved)| {
        let text = match &saved.path {
            Some(path) => format!("saved {} in {}", counted(saved.records, "record"), path.display()),
            None if topic.error.is_some() || saved.deleted > 0 => return None,
            None if topic.is_new => format!("created, because only {} had it", args.source),
            None if topic.returning.is_empty() => "already a mirror".to_owned(),
            None => "no record was lost".to_owned(),
        };
        Some((saved.path.is_none(), one_line(&format!("{}: {text}", topic.topic))))
    });
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    let errors =
        topics.iter().filter_map(|topic| Some(format!("{}: {}", topic.topic, topic.error.as_ref()?)));
    let losses = topics.iter().zip(saved).filter(|(_, saved)| saved.deleted > 0).map(|(topic, saved)| {
        format!(
            "{}: {} that {} lacks could not be saved, because of retention or a trim here",
            topic.topic,
            counted(saved.deleted, "offset"),
            args.source
        )
    });
    let copying = topics.iter().filter(|topic| topic.error.is_none()).count();
    output::print(&format!(
        "copying {} from {}, read-only until promoted\n{}{}",
        counted(copying as u64, "topic"),
        args.source,
        format_lines(lines.into_iter().map(|(_, line)| line).collect()),
        format_warnings(errors.chain(losses), Palette::stdout())
    ))?;
    if copying > 0 {
        output::note(&format!("next: {}", advice!("mirror status --wait")));
    }
    Ok(())
}

fn print_json(args: &ReturnArgs, topic: &StartedMirror, saved: &Saved) -> Result<(), Failure> {
    output::print_json(&json!({
        "topic": topic.topic, "source": args.source, "created": topic.is_new, "deleted": topic.is_deleted,
        "saved_records": saved.records, "deleted_offsets": saved.deleted,
        "file": saved.path.as_ref().map(|path| path.display().to_string()),
        "kept_to": Vec::from_iter(topic.returning.iter().map(|it| it.kept_to.0)), "error": topic.error,
    }))
}
