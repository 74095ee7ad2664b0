//! The panels about mirrors, on the first page and on a topic's page.

use std::cmp::Reverse;

use maud::{Html, html};
use quire_client::mirror::MirroredTopic;
use quire_command::advice;
use quire_command::mirror::losses::list_losses;
use quire_command::mirror::{
    self, CopyState, CopySummary, by_source, failover_text, format_age, list_problems, source_text,
};
use quire_command::output::{counted, thousands};

use super::list::figure;
use crate::address;
use crate::context::Context;
use crate::view::{self, Tone};

const ROWS_MAX: usize = 8;
const COLUMNS: [(&str, &str); 4] =
    [("Topic", "wide"), ("Lag", "number"), ("Behind", "number optional"), ("State", "")];

/// Returns the name of the topic's source, if the topic is a read-only mirror.
pub async fn source_of(context: &Context, topic: &str) -> Option<String> {
    Some(mirror::find_one(&context.client.admin(), topic).await?.source)
}

pub fn read_only_notice() -> Html {
    html! {
        p.notice {
            "This topic is a mirror. Producing, trimming and adding partitions are possible after " code { (advice!("mirror promote")) } "."
        }
    }
}

/// Renders a panel for each source, with the topics that need attention most.
pub fn render_overview(topics: &[MirroredTopic]) -> Html {
    html! {
        @for (source, topics) in by_source(topics) {
            (view::panel(html! { "Mirror of " (view::text(source)) }, html! {
                p.padded {
                    (source_text(&topics))
                    @if let Some(text) = failover_text(&topics) { "; " strong { (text) } }
                }
                (view::table(&format!("Topics from {source}"), &COLUMNS, render_rows(&topics)))
                @if topics.len() > ROWS_MAX {
                    @let more = counted((topics.len() - ROWS_MAX) as u64, "more topic");
                    .padded { p.muted { code { (advice!("mirror status -v")) } " lists " (more) "." } }
                }
            }))
        }
    }
}

pub fn render_topic(topic: &MirroredTopic) -> Html {
    let (summary, topics) = (CopySummary::of([topic]), std::slice::from_ref(topic));
    let problems = [list_problems(topics), list_losses(topics)].concat();
    html! {
        .notice.health.(tone(summary.state).class()) {
            p {
                strong { "Mirror of " (view::text(&topic.source)) ": " } (summary.text())
                @if let Some(text) = failover_text(&[topic]) { "; " (text) }
            }
            @if let (CopyState::Copying, Some(percent)) = (summary.state, summary.percent) {
                progress max="100" value=(percent) aria-label="Copied" {}
            }
            @for problem in problems.iter().take(ROWS_MAX) { p { (view::text(problem)) } }
            @if problems.len() > ROWS_MAX { p { code { (advice!("mirror status -v")) } " lists more." } }
        }
    }
}

fn render_rows(topics: &[&MirroredTopic]) -> Html {
    let mut rows: Vec<_> = topics.iter().map(|topic| (&topic.name, CopySummary::of([*topic]))).collect();
    rows.sort_by_key(|(_, summary)| Reverse(summary.state));
    html! {
        @for (name, summary) in rows.iter().take(ROWS_MAX) {
            tr {
                td.wide { a href={ (address::topic(name)) "/partitions" } { (view::text(name)) } }
                td.number { (figure(summary.lag_records.map(thousands))) }
                td.number.optional { (figure(summary.lag.map(format_age))) }
                td { (view::badge(tone(summary.state), summary.state_text())) }
            }
        }
    }
}

fn tone(state: CopyState) -> Tone {
    match state {
        CopyState::Halted => Tone::Bad,
        CopyState::Retrying | CopyState::Returning => Tone::Warning,
        CopyState::CaughtUp => Tone::Good,
        CopyState::Copying | CopyState::Promoting | CopyState::Promoted => Tone::Neutral,
    }
}
