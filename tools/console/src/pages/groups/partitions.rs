//! The table of a group's partitions.

use std::cmp::Reverse;

use maud::{Html, html};
use quire_client::{GroupProgress, ShareProgress};
use quire_command::group::explain::{
    RETENTION_WARNING_TIME, Snapshot, is_beyond_end, member_name, share_problem, short_member_id,
};
use quire_command::group::offset_problem;
use quire_command::output::thousands;
use quire_command::time::format_duration;

use super::members::NAME_CHARS_MAX;
use super::page::{Query, Sort};
use crate::address;
use crate::view::{self, Paging, Tone};

const COLUMNS: [(&str, &str); 8] = [
    ("Topic", ""),
    ("Partition", "number"),
    ("Owner", "optional"),
    ("Committed", "number"),
    ("End", "number optional"),
    ("Lag", "number"),
    ("Time behind", "number"),
    ("Retention of unprocessed records", ""),
];

const SHARE_LAG_NOTE: &str = "The start offset is that of the oldest unfinished record. Lag counts the unfinished offsets from there on, \
    so it can include transaction markers, aborted records and compacted records. \
    “In flight” counts only records after the start offset. A rejected record counts as finished once it has its dead letter, \
    or at once if the group has no dead-letter topic.";

pub fn render_table(snapshot: &Snapshot, query: &Query) -> Html {
    let mut sorted: Vec<_> = snapshot.all_partitions().collect();
    if sorted.is_empty() {
        return view::empty_state("The group has committed no offset and reads no partition.");
    }
    if query.sort == Some(Sort::Lag) {
        // A partition with an unknown lag comes first, because it may be the worst.
        sorted.sort_by_key(|progress| {
            Reverse(
                progress
                    .log
                    .as_ref()
                    .ok()
                    .filter(|_| !is_beyond_end(progress))
                    .map_or(u64::MAX, |log| log.lag),
            )
        });
    }
    let paging = Paging::new(query.page, sorted.len());
    let rows = html! { @for progress in &sorted[paging.range()] { (render_row(snapshot, progress)) } };
    let (mut columns, mut note) = (COLUMNS, super::LAG_NOTE);
    if snapshot.share.is_some() {
        (columns[2].0, columns[3].0, note) = ("In flight", "Start offset", SHARE_LAG_NOTE);
    }
    html! {
        (view::table("Partitions", &columns, rows))
        (paging.links(|page| Query { page: Some(page), ..query.clone() }.address() + "#partitions"))
        p.footnote {
            (note)
            @if !snapshot.left.is_empty() { " The group's lag omits the topics to which no member subscribes." }
        }
    }
}

fn render_row(snapshot: &Snapshot, progress: &GroupProgress) -> Html {
    let owner = progress.member.and_then(|index| snapshot.group.members.get(index));
    let owner = owner.map(|owner| view::line(member_name(owner).as_bytes(), NAME_CHARS_MAX));
    let none = || html! { span.muted { "–" } };
    html! {
        tr {
            td.clip { a href=(address::topic(&progress.topic)) { (view::text(&progress.topic)) } }
            td.number { (progress.id.partition.0) }
            @match snapshot.in_flight(progress) {
                Some(in_flight) => td.optional { (render_in_flight(in_flight)) },
                None => td.clip.mono.optional { (owner.unwrap_or_else(|| view::absent("none"))) },
            }
            td.number {
                @match (progress.committed, next_record(progress)) {
                    (Some(committed), Some(address)) => a href=(address) title="The next record to process" { (thousands(committed.0)) },
                    (Some(committed), None) => (thousands(committed.0)),
                    (None, _) => (view::absent(if snapshot.share.is_some() { "not started" } else { "no commit" })),
                }
            }
            @match &progress.log {
                Ok(log) => {
                    td.number.optional { (thousands(log.end.0)) }
                    td.number { @if is_beyond_end(progress) { (view::unknown()) } @else { (thousands(log.lag)) } }
                    td.number {
                        @match log.behind {
                            Some(behind) => (format_duration(behind)),
                            None if log.lag == 0 && !is_beyond_end(progress) => "0 s",
                            None => (view::unknown()),
                        }
                    }
                    @match (offset_problem(progress), log.retention_in) {
                        (Some(problem), _) => td.bad { (problem) },
                        (None, Some(left)) if left.is_zero() => td.warning { "can be removed now" },
                        (None, Some(left)) => td.warning[left < RETENTION_WARNING_TIME] { (format_duration(left)) " left" },
                        (None, None) if log.behind.is_some() => td { (view::absent("no time limit")) },
                        (None, None) => td { (none()) },
                    }
                }
                Err(error) => { td.optional {} td.wrap.bad colspan="3" { (view::text(&error.to_string())) } }
            }
        }
    }
}

fn render_in_flight(in_flight: &ShareProgress) -> Html {
    html! {
        @if let Some(acquired) = in_flight.acquired { (thousands(acquired)) " acquired, " }
        @if in_flight.rejected > 0 { (thousands(in_flight.rejected)) " rejected, " }
        (thousands(in_flight.finished)) " finished"
        @if in_flight.given_up > 0 { .muted { (thousands(in_flight.given_up)) " given up since the start or the last reset" } }
        @if let Some(problem) = share_problem(in_flight) { " " (view::badge(Tone::Warning, problem)) }
        @if let Some(held) = &in_flight.oldest {
            .muted {
                span.mono { (view::text(&short_member_id(&held.member))) }
                " has held offset " (thousands(held.offset.0)) " for " (format_duration(held.held_for))
            }
        }
    }
}

/// Returns the address of the record at the committed offset, if the log has that offset.
fn next_record(progress: &GroupProgress) -> Option<String> {
    let (committed, log) = (progress.committed?, progress.log.as_ref().ok()?);
    (log.log_start..log.end)
        .contains(&committed)
        .then(|| address::record(&progress.topic, progress.id.partition.0, committed.0))
}

#[cfg(test)]
mod tests {
    use quire_command::group::sample;

    use super::*;

    #[test]
    fn a_committed_offset_links_only_to_a_record_that_exists() {
        let link = |committed| next_record(&sample::progress(2, 10, committed, 0, None));
        assert_eq!((link(9).as_deref(), link(10)), (Some("/topics/flights/records/2/9"), None));
    }

    #[test]
    fn a_share_partition_counts_the_records_that_were_given_up() {
        let mut in_flight = ShareProgress::default();
        in_flight.given_up = 3;
        assert!(render_in_flight(&in_flight).into_string().contains("3 given up"));
    }
}
