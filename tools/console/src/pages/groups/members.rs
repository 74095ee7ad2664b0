//! The table of a group's members.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use quire_client::{GroupMember, MemberPartition};
use quire_command::group::away::session_remaining;
use quire_command::group::explain::{Snapshot, is_heartbeat_overdue, member_name};
use quire_command::output::counted;
use quire_command::time::format_duration;

use super::page::Query;
use crate::pages::ranges;
use crate::view::{self, Paging, Tone};

/// The most topics, and ranges of a topic, in one assignment. The table of partitions names every owner.
const TOPICS_MAX: usize = 8;
const RANGES_MAX: usize = 16;
pub const NAME_CHARS_MAX: usize = 80;

const COLUMNS: [(&str, &str); 5] =
    [("Member", ""), ("Client", "optional"), ("Host", "optional"), ("Status", ""), ("Assignment", "wide")];

pub fn render_table(snapshot: &Snapshot, query: &Query) -> Html {
    let group = &snapshot.group;
    if group.members.is_empty() {
        return view::empty_state("The group has no members.");
    }
    let paging = Paging::new(query.members_page, group.members.len());
    let rows = html! { @for member in &group.members[paging.range()] { (render_row(snapshot, member)) } };
    html! {
        (view::table("Members", &COLUMNS, rows))
        (paging.links(|page| Query { members_page: Some(page), ..query.clone() }.address() + "#members"))
    }
}

fn render_row(snapshot: &Snapshot, member: &GroupMember) -> Html {
    let name = |text: &str| view::line(text.as_bytes(), NAME_CHARS_MAX);
    let awaited: Vec<_> = member.awaited.iter().map(|(partition, _)| partition.clone()).collect();
    html! {
        tr {
            td.clip {
                span.mono { (name(&member_name(member))) }
                @if member.instance_id.is_some() { " " (view::badge(Tone::Neutral, "static")) }
                @if snapshot.group.protocol == "mixed" { " " (view::badge(Tone::Neutral, snapshot.protocol_of(member))) }
            }
            td.clip.optional { (name(&member.client_name)) }
            td.clip.optional {
                (name(&member.host))
                @if let Some(rack) = &member.rack { span.muted { " in rack " (name(rack)) } }
            }
            td { (render_status(member)) }
            td.wrap {
                @if member.assigned.is_empty() { span.muted { "no partition" } } @else { (render_assignment(&member.assigned)) }
                @if !member.revoking.is_empty() { .muted { "gives up " (render_assignment(&member.revoking)) } }
                @if !awaited.is_empty() { .muted { "waits for " (render_assignment(&awaited)) } }
                @if let Some(pattern) = snapshot.pattern_of(member) { .muted { "pattern " span.mono { (name(pattern)) } } }
            }
        }
    }
}

fn render_status(member: &GroupMember) -> Html {
    if member.is_away {
        view::badge(Tone::Warning, format!("away, {} left", format_duration(session_remaining(member))))
    } else if is_heartbeat_overdue(member) {
        view::badge(
            Tone::Bad,
            format!("no heartbeat for {}", format_duration(member.silent_for.unwrap_or_default())),
        )
    } else {
        view::badge(Tone::Good, "alive")
    }
}

fn render_assignment(partitions: &[MemberPartition]) -> Html {
    let mut topics: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(&partition.topic).or_default().insert(partition.id.partition.0);
    }
    html! {
        @for (topic, partitions) in topics.iter().take(TOPICS_MAX) {
            span.group-assignment { span.muted { (view::text(topic)) } " " (ranges::format(partitions, RANGES_MAX)) } " "
        }
        @if topics.len() > TOPICS_MAX { span.muted { "and " (counted((topics.len() - TOPICS_MAX) as u64, "more topic")) } }
    }
}
