//! Prints the result of a run on the command line.

use quire_protocol::sent_letters;
use serde::Serialize;

use super::run::Run;
use super::tally::{OriginSummary, Tally};
use super::topic::SourceSummary;
use crate::advice;
use crate::failure::Failure;
use crate::output::{self, Align, Palette, Table, thousands};

/// The result of a run, for `--json`.
#[derive(Debug, Serialize)]
pub struct RunJson<'a> {
    topic: &'a str,
    dry_run: bool,
    origins: Vec<OriginJson<'a>>,
    sources: Vec<SourceSummary>,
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

/// Returns the result of a run that has ended.
pub fn to_json(run: &Run) -> RunJson<'_> {
    let tally = run.tally();
    let origins = tally.origins().map(|(topic, partition, summary)| OriginJson { topic, partition, summary });
    RunJson {
        topic: run.topic().name(),
        dry_run: tally.is_dry_run(),
        origins: origins.collect(),
        sources: sources(run),
        not_dead_letters: tally.not_dead_letters,
        unconfirmed: tally.unconfirmed,
        marked_sent: tally.given_up,
    }
}

/// Prints a row for each origin and for each partition of the dead-letter topic.
///
/// # Errors
/// If the output cannot be written.
pub fn print_tables(run: &Run) -> Result<(), Failure> {
    if run.tally().origins().next().is_none() {
        return Ok(());
    }
    output::print(&origins_table(run.tally()).render(Palette::stdout()))?;
    match sources(run).as_slice() {
        [] => Ok(()),
        rows => {
            output::print(&format!("\n{}", sources_table(run.topic().name(), rows).render(Palette::stdout())))
        }
    }
}

/// Prints the totals, followed by `ending`, with the warnings and the advice.
pub fn print_notes(tally: &Tally, ending: &str) {
    tally.describe_skipped().iter().for_each(|skipped| output::note(&format!("warning: {skipped}")));
    output::note(&format!("{}{ending}", tally.summary()));
    if let Some(unconfirmed) = tally.describe_unconfirmed() {
        output::note(&format!("warning: {unconfirmed}"));
    }
    for note in tally.describe_untrusted_repeats().into_iter().chain(tally.describe_unsent()) {
        output::note(&format!("note: {note}"));
    }
}

/// Explains a run that has found nothing, although the topic has letters.
pub fn describe_all_finished(run: &Run) -> Option<String> {
    let topic = run.topic();
    (run.tally().records() == 0 && topic.outstanding() == 0 && topic.has_finished_letters()).then(|| {
        let group = sent_letters::group_of(topic.name());
        format!(
            "no letter is outstanding; to send the remaining letters a second time, first reset their group: {}",
            advice!("group reset {} --topic {} --to beginning --dry-run", group, topic.name())
        )
    })
}

fn sources(run: &Run) -> Vec<SourceSummary> {
    if run.tally().is_dry_run() { Vec::new() } else { run.topic().sources() }
}

fn origins_table(tally: &Tally) -> Table {
    let sent = if tally.is_dry_run() { "TO SEND" } else { "SENT" };
    let mut table = Table::new(&[
        ("ORIGIN", Align::Left),
        ("PARTITION", Align::Right),
        (sent, Align::Right),
        ("FAILED", Align::Right),
    ]);
    for (topic, partition, summary) in tally.origins() {
        let (sent, failed) = (thousands(summary.sent()), thousands(summary.failed));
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
