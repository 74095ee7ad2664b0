//! `quire archive status`: the size and lag of each topic's archive, and the causes of a lag.

use std::time::Duration;

use clap::Args;
use quire_client::Client;
use quire_client::archive::{ArchiveStatus, ArchivedTopic};
use quire_command::advice;
use quire_command::archive::{ArchiveTotals, cluster_text, list_problems, local_text};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::Align::{Left, Right};
use quire_command::output::{self, Palette, Table, thousands};
use quire_command::time;
use serde::Serialize;
use serde_json::{Value, json};

use crate::mirror::format_warnings;

/// Which topics to show.
#[derive(Debug, Args)]
#[command(after_help = "\
LAG counts the committed offsets that are not uploaded, and WAITING is the age of the oldest. Records normally wait up to the
topic's archive.interval.ms. The command exits with 1 if it reports a problem.

Examples:
  quire archive status
  quire archive status orders")]
pub struct StatusArgs {
    /// Show each partition of these topics [default: a line for each archived topic]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// The summary that other commands include too.
#[derive(Serialize)]
pub(crate) struct ArchiveJson {
    #[serde(flatten)]
    totals: ArchiveTotals,
    cut_time: Option<i64>,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct StatusJson<'a> {
    is_enabled: bool,
    url: Option<&'a str>,
    #[serde(flatten)]
    summary: ArchiveJson,
    topics: Vec<Value>,
}

impl ArchiveJson {
    pub(crate) fn new(status: &ArchiveStatus) -> ArchiveJson {
        ArchiveJson {
            totals: ArchiveTotals::of_status(status),
            cut_time: status.cut_time.map(|it| it.0),
            problems: list_problems(status),
        }
    }
}

pub(super) async fn run(client: &Client, args: &StatusArgs) -> Result<Exit, Failure> {
    let names = Vec::from_iter(args.topics.iter().map(String::as_str));
    let status = client.admin().describe_archive(&names).await?;
    if let Some(name) =
        names.iter().find(|name| status.topics.binary_search_by(|it| it.name.as_str().cmp(name)).is_err())
    {
        let hint = match status.is_enabled {
            true => advice!("topic alter {} --config remote.storage.enable=true", name),
            false => format!(
                "the cluster's archive is off; once the brokers have archive.url: {}",
                advice!("archive enable")
            ),
        };
        return Err(Failure::failed(format!("topic \"{name}\" is not archived")).hint(hint));
    }
    let (summary, palette) = (ArchiveJson::new(&status), Palette::stdout());
    let exit = if summary.problems.is_empty() { Exit::Done } else { Exit::Failed };
    if args.output.json {
        let topics = status.topics.iter().map(topic_json).collect();
        output::print_json(&StatusJson {
            is_enabled: status.is_enabled,
            url: status.url.as_deref(),
            summary,
            topics,
        })?;
    } else if status.is_enabled {
        let place =
            status.url.as_ref().map(|url| format!(" in {}", output::one_line(url))).unwrap_or_default();
        let table =
            if names.is_empty() { topic_table(&status.topics) } else { partition_table(&status.topics) };
        let table = if status.topics.is_empty() { String::new() } else { table.render(palette) };
        output::print(&format!(
            "archive{place}: {}\n{table}{}",
            cluster_text(&status),
            format_warnings(summary.problems, palette)
        ))?;
    } else {
        output::note(&format!(
            "the archive is not enabled   next: {}   after the loss of a cluster: {}",
            advice!("archive enable"),
            advice!("archive restore URL")
        ));
    }
    Ok(exit)
}

fn topic_table(topics: &[ArchivedTopic]) -> Table {
    let mut table = Table::new(&[
        ("TOPIC", Left),
        ("SIZE", Right),
        ("LAG", Right),
        ("WAITING", Right),
        ("ON DISK", Left),
    ]);
    for topic in topics {
        let [size, lag, waiting] = cells(&ArchiveTotals::of(&topic.partitions));
        table.row(vec![topic.name.clone(), size, lag, waiting, local_text(topic)]);
    }
    table
}

fn partition_table(topics: &[ArchivedTopic]) -> Table {
    let figures = ["START", "END", "ON DISK FROM", "SIZE", "LAG", "WAITING"].map(|name| (name, Right));
    let mut table = Table::new(&[&[("PARTITION", Left)], &figures[..]].concat());
    for topic in topics {
        for it in &topic.partitions {
            let [start, end, local] = [Some(it.offsets.start), Some(it.offsets.end), it.local_start]
                .map(|at| figure(at.map(|at| at.0)));
            let [size, lag, waiting] = cells(&ArchiveTotals::of([it]));
            table.row(vec![
                format!("{}-{}", topic.name, it.partition),
                start,
                end,
                local,
                size,
                lag,
                waiting,
            ]);
        }
    }
    table
}

fn cells(totals: &ArchiveTotals) -> [String; 3] {
    let waiting =
        totals.waiting_ms.map_or("-".to_owned(), |ms| time::format_duration(Duration::from_millis(ms)));
    [output::bytes(totals.bytes), figure(totals.lag_records), waiting]
}

fn figure(number: Option<u64>) -> String {
    number.map_or("-".to_owned(), thousands)
}

fn topic_json(topic: &ArchivedTopic) -> Value {
    let millis = |time: Option<Duration>| time.map(|time| time.as_millis() as u64);
    let partitions = topic.partitions.iter().map(|it| {
        json!({
            "partition": it.partition.0,
            "start": it.offsets.start.0,
            "end": it.offsets.end.0,
            "bytes": it.bytes,
            "local_start": it.local_start.map(|start| start.0),
            "lag_records": it.lag_records,
            "waiting_ms": millis(it.waiting),
            "problem": it.problem,
        })
    });
    json!({
        "topic": topic.name,
        "is_copying": topic.is_copying,
        "local_retention_ms": millis(topic.local_retention),
        "local_retention_bytes": topic.local_retention_bytes,
        "partitions": Vec::from_iter(partitions),
    })
}
