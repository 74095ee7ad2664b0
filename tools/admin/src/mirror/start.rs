//! `quire mirror start`: creates mirrors, and resumes halted ones.

use std::collections::BTreeMap;

use clap::Args;
use quire_client::Client;
use quire_client::mirror::{StartOptions, StartedMirror};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette, counted, one_line};
use serde_json::json;

use super::{SelectionArgs, format_lines, format_warnings};
use crate::retry::retry_if_outcome_unknown;

/// Which topics to copy.
#[derive(Debug, Args)]
#[command(
    override_usage = "quire mirror start [OPTIONS] <SOURCE> <TOPIC...|--prefix <PREFIX>|--all>",
    after_help = "\
The brokers copy the records with their offsets, and the groups' committed offsets. The topics are read-only until they are promoted.

The mirrors follow the source's settings. Repeat the command to resume halted partitions.

After --all or --prefix, the brokers also mirror later topics, and delete and undelete topics as a Quire source does. They never purge one.

Examples:
  quire mirror start kafka orders payments
  quire mirror start kafka --all
  quire mirror start kafka orders --accept-gap"
)]
pub struct StartArgs {
    /// The name of a section under mirror.sources in every broker's configuration
    source: String,
    #[command(flatten)]
    topics: SelectionArgs,
    /// The replicas of each new partition [default: the cluster's]
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    /// Resume halted partitions without the records that the source has removed
    #[arg(long)]
    accept_gap: bool,
    /// Follow the source's topics even if none matches yet
    #[arg(long, conflicts_with = "topics")]
    follow: bool,
    /// Mirror only the topics that exist now, and stop following the source's new and deleted topics
    #[arg(long, conflicts_with_all = ["topics", "follow"])]
    no_follow: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &StartArgs) -> Result<Exit, Failure> {
    let (mut options, selection) = (StartOptions::default(), args.topics.selection());
    (options.replicas, options.accepts_gaps) = (args.replicas, args.accept_gap);
    options.follows = (args.follow || args.no_follow).then_some(args.follow);
    let started = retry_if_outcome_unknown(async || {
        client.admin().start_mirrors(&args.source, &selection, &options).await
    })
    .await?;
    let running: Vec<_> = started.iter().filter(|it| it.error.is_none()).collect();
    if args.output.json {
        for it in &started {
            output::print_json(&json!({
                "topic": it.topic, "source": args.source, "partitions": it.partitions, "created": it.is_new,
                "resumed": it.resumed, "notes": it.notes, "error": it.error,
            }))?;
        }
    } else if !running.is_empty() || started.is_empty() {
        output::print(&format_started(&args.source, running.clone()))?;
        if args.no_follow {
            output::note("new and deleted topics are not followed");
        } else if args.topics.topics.is_empty() {
            output::note(
                "new topics get mirrors by themselves, and deletions at a Quire source are followed",
            );
        }
        output::note(&format!("next: {}", advice!("mirror status --wait")));
    }
    let errors = by_text(started.iter().filter_map(|it| Some((it.error.as_ref()?, &it.topic))));
    match (started.len() - running.len(), errors.as_slice()) {
        (0, _) => Ok(Exit::Done),
        (_, [only]) => Err(Failure::failed(only)),
        (failed, _) => Err(Failure::failed(format!(
            "{} cannot be copied\n{}",
            counted(failed as u64, "topic"),
            format_lines(errors).trim_end()
        ))),
    }
}

fn format_started(source: &str, mut topics: Vec<&StartedMirror>) -> String {
    let notes = by_text(topics.iter().flat_map(|it| it.notes.iter().map(|note| (note, &it.topic))));
    topics.sort_by_key(|it| (it.resumed == 0, !it.is_new));
    let lines = topics.iter().map(|it| match (it.is_new, it.resumed) {
        (true, _) => format!("{}: created with {}", it.topic, counted(it.partitions.into(), "partition")),
        (false, 0) => format!("{}: already a mirror", it.topic),
        (false, resumed) => format!("{}: resumed {}", it.topic, counted(resumed.into(), "partition")),
    });
    format!(
        "copying {} from {source}, read-only until promoted\n{}{}",
        counted(topics.len() as u64, "topic"),
        format_lines(lines.collect()),
        format_warnings(notes, Palette::stdout())
    )
}

/// Makes one line of each distinct text, and names the topics that have it.
fn by_text<'a>(texts: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let mut topics = BTreeMap::<_, Vec<&str>>::new();
    texts.for_each(|(text, topic)| topics.entry(text).or_default().push(topic));
    let lines = topics.into_iter().map(|(text, topics)| match topics.len() {
        count @ 4.. if !output::is_verbose() => {
            format!("{} and {}: {text}", topics[0], counted(count as u64 - 1, "more topic"))
        }
        _ => format!("{}: {text}", topics.join(", ")),
    });
    lines.map(|line| one_line(&line)).collect()
}
