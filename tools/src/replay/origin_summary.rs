//! Prints the result of `--to-origin`.

use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, Align, Palette, Table, thousands};
use quire_command::replay::next_offsets::NextOffset;
use quire_command::replay::to_origin::{OriginSender, OriginSummary};
use serde::Serialize;

use super::ReplayArgs;

/// The output of `--to-origin --json`.
#[derive(Debug, Serialize)]
struct SummaryJson<'a> {
    topic: &'a str,
    dry_run: bool,
    origins: Vec<OriginJson<'a>>,
    sources: &'a [NextOffset],
    not_dead_letters: u64,
    unconfirmed: u64,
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
pub(super) fn print(
    sender: &OriginSender,
    sources: &[NextOffset],
    args: &ReplayArgs,
    how: &str,
) -> Result<Exit, Failure> {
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
    Ok(if sender.has_unsent() { Exit::Failed } else { Exit::Done })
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

fn sources_table(topic: &str, rows: &[NextOffset]) -> Table {
    let mut table = Table::new(&[
        ("SOURCE", Align::Left),
        ("PARTITION", Align::Right),
        ("NEXT OFFSET", Align::Right),
        ("SAFE TO TRIM", Align::Left),
    ]);
    for row in rows {
        let is_safe = if row.is_safe_to_trim { "yes" } else { "no" };
        table.row(vec![
            topic.to_owned(),
            row.partition.to_string(),
            thousands(row.next_offset),
            is_safe.into(),
        ]);
    }
    table
}
