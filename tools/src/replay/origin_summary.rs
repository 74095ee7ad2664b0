//! Prints the result of `--to-origin`.

use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, Align, Palette, Table, thousands};
use quire_command::replay::progress::SourceSummary;
use quire_command::replay::to_origin::{OriginSender, OriginSummary};
use quire_protocol::sent_letters;
use serde::Serialize;

use super::ReplayArgs;

/// The output of `--to-origin --json`.
#[derive(Debug, Serialize)]
struct SummaryJson<'a> {
    topic: &'a str,
    dry_run: bool,
    origins: Vec<OriginJson<'a>>,
    sources: &'a [SourceSummary],
    not_dead_letters: u64,
    unconfirmed: u64,
    marked_sent: u64,
}

#[derive(Debug, Serialize)]
struct OriginJson<'a> {
    topic: &'a str,
    partition: u32,
    #[serde(flatten)]
    summary: &'a OriginSummary,
}

/// Prints a row for each origin and each source partition, then the totals with `how`, the reason why the replay stopped.
/// Returns a failing exit code if a record could not go back.
pub(super) fn print(sender: &OriginSender, args: &ReplayArgs, how: &str) -> Result<Exit, Failure> {
    let sources = &if sender.is_dry_run() { Vec::new() } else { sender.progress().sources() };
    if args.json {
        let origins =
            sender.origins().map(|(topic, partition, summary)| OriginJson { topic, partition, summary });
        output::print_json(&SummaryJson {
            topic: &args.topic,
            dry_run: sender.is_dry_run(),
            origins: origins.collect(),
            sources,
            not_dead_letters: sender.not_dead_letters(),
            unconfirmed: sender.unconfirmed(),
            marked_sent: sender.marked(),
        })?;
    } else if sender.origins().next().is_some() {
        output::print(&origins_table(sender).render(Palette::stdout()))?;
        if !sources.is_empty() {
            output::print(&format!("\n{}", sources_table(&args.topic, sources).render(Palette::stdout())))?;
        }
    }
    if let Some(skipped) = sender.describe_skipped() {
        output::note(&format!("warning: {skipped}"));
    }
    output::note(&format!("{}, {how}", sender.summary()));
    if let Some(unconfirmed) = sender.describe_unconfirmed() {
        output::note(&format!("warning: {unconfirmed}"));
    }
    if let Some(repeats) = sender.describe_untrusted_repeats() {
        output::note(&format!("note: {repeats}"));
    }
    if let Some(advice) = sender.describe_unsent().or_else(|| describe_all_sent(sender, &args.topic)) {
        output::note(&format!("note: {advice}"));
    }
    Ok(if sender.has_unsent() { Exit::Failed } else { Exit::Done })
}

/// Explains a run that has found nothing, although the topic has letters.
fn describe_all_sent(sender: &OriginSender, topic: &str) -> Option<String> {
    let progress = sender.progress();
    (sender.records() == 0 && progress.outstanding() == 0 && progress.retained() > 0).then(|| {
        format!(
            "no letter is outstanding; to send letters a second time, first reset their group: {}",
            advice!(
                "group reset {} --topic {} --to beginning --dry-run",
                sent_letters::group_of(topic),
                topic
            )
        )
    })
}

fn origins_table(sender: &OriginSender) -> Table {
    let sent = if sender.is_dry_run() { "TO SEND" } else { "SENT" };
    let mut table = Table::new(&[
        ("ORIGIN", Align::Left),
        ("PARTITION", Align::Right),
        (sent, Align::Right),
        ("FAILED", Align::Right),
    ]);
    for (topic, partition, summary) in sender.origins() {
        let (sent, failed) = (thousands(summary.sent(sender.is_dry_run())), thousands(summary.failed));
        let mut cells = vec![topic.to_owned(), partition.to_string(), sent, failed];
        cells.extend(summary.describe_failure());
        table.row(cells);
    }
    table
}

fn sources_table(topic: &str, rows: &[SourceSummary]) -> Table {
    let mut table = Table::new(&[
        ("SOURCE", Align::Left),
        ("PARTITION", Align::Right),
        ("NEXT OFFSET", Align::Right),
        ("OUTSTANDING", Align::Right),
    ]);
    for row in rows {
        table.row(vec![
            topic.to_owned(),
            row.partition.to_string(),
            thousands(row.next_offset),
            thousands(row.outstanding),
        ]);
    }
    table
}
