//! A group's state, and the figures of its lag.

use maud::{Markup, html};
use quire_client::{GroupDescription, GroupState};
use quire_command::group::{TotalLag, state_name};
use quire_command::output::{counted, thousands};
use quire_command::time::format_duration;

use super::history::Outlook;
use super::members::NAME_CHARS_MAX;
use crate::view::{self, Tone};

const NO_VALUE: &str = "–";

pub fn render_facts(group: &GroupDescription) -> Markup {
    let tone = match group.summary.state {
        GroupState::Stable => Tone::Good,
        GroupState::Reconciling => Tone::Warning,
        GroupState::Empty => Tone::Neutral,
    };
    let name = |text: &str| view::line(text.as_bytes(), NAME_CHARS_MAX);
    html! {
        (view::badge(tone, state_name(group.summary.state)))
        span { (counted(group.members.len() as u64, "member")) }
        span { "protocol " (name(&group.protocol)) @if ["classic", "consumer"].contains(&group.protocol.as_str()) { " (Kafka)" } }
        @if !group.assignor.is_empty() { span { "assignor " (name(&group.assignor)) } }
        span { "generation " (group.summary.generation) }
        span { "coordinator " a href="/cluster" { "broker " (group.coordinator.0) } }
    }
}

/// `lag` is the total, or the reason why it is unknown.
pub fn render_lag(lag: &Result<TotalLag, String>, outlook: Outlook) -> Markup {
    let (records, behind) = match lag {
        Ok(lag) => {
            (format!("{}{}", lag.bound, counted(lag.records, "record")), lag.behind.map(format_duration))
        }
        Err(_) => ("unknown".to_owned(), None),
    };
    let (direction, change, done) = match outlook {
        Outlook::Unknown => (html! { "unknown" }, None, None),
        Outlook::Measuring => (html! { span.muted { "measuring…" } }, None, None),
        Outlook::CaughtUp => (html! { span.good { "caught up" } }, None, None),
        Outlook::Steady => (html! { "steady" }, None, None),
        Outlook::CatchingUp { rate, done_in } => (
            html! { span.good { "catching up" } },
            Some(format_rate('−', rate)),
            Some(format_duration(done_in)),
        ),
        Outlook::FallingBehind { rate } => {
            (html! { span.warning { "falling behind" } }, Some(format_rate('+', rate)), None)
        }
    };
    let optional = |value: Option<String>| html! { @if let Some(value) = value { (value) } @else { span.muted { (NO_VALUE) } } };
    html! {
        dl.stats {
            (view::stat("Lag", records))
            (view::stat("Time behind", optional(behind)))
            (view::stat("Trend", direction))
            (view::stat("Change of the lag", optional(change)))
            (view::stat("Catches up in", optional(done)))
        }
        @if let Err(reason) = lag { p.notice { "The group's lag is unknown: " (reason) "." } }
    }
}

fn format_rate(sign: char, rate: f64) -> String {
    let number = if rate < 10.0 { format!("{rate:.2}") } else { thousands(rate.round() as u64) };
    format!("{sign}{number} records/s")
}
