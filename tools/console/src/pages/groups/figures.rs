//! A group's state, and the figures of its lag.

use maud::{Html, html};
use quire_client::GroupState;
use quire_command::group::explain::{Snapshot, share_settings};
use quire_command::group::outstanding::OutstandingLetters;
use quire_command::group::running::describe_pause;
use quire_command::group::{TotalLag, state_name};
use quire_command::output::{counted, thousands};
use quire_command::time::format_duration;

use super::history::Outlook;
use super::members::NAME_CHARS_MAX;
use crate::pages::list::figure;
use crate::view::{self, Tone};

const NO_VALUE: &str = "–";

pub fn render_facts(snapshot: &Snapshot) -> Html {
    let group = &snapshot.group;
    let tone = match group.summary.state {
        GroupState::Stable => Tone::Good,
        GroupState::Reconciling => Tone::Warning,
        GroupState::Empty => Tone::Neutral,
    };
    let name = |text: &str| view::line(text.as_bytes(), NAME_CHARS_MAX);
    html! {
        @match &snapshot.pause {
            Some(pause) => {
                (view::badge(Tone::Warning, "paused"))
                span { (view::text(describe_pause(pause).trim_start_matches("paused "))) }
            }
            None => (view::badge(tone, state_name(group.summary.state))),
        }
        span { (counted(group.members.len() as u64, "member")) }
        span { "protocol " (name(&group.protocol)) @if ["classic", "consumer", "share"].contains(&group.protocol.as_str()) { " (Kafka)" } }
        @if !group.assignor.is_empty() { span { "assignor " (name(&group.assignor)) } }
        span { "generation " (group.summary.generation) }
        span { "coordinator " a href="/cluster" { "broker " (group.coordinator.0) } }
        @for setting in snapshot.share.iter().flat_map(share_settings) { span { (view::text(&setting)) } }
    }
}

/// `lag` is the total, or the reason why it is unknown. The lag omits rejected records, so their dead letters stand beside it.
pub fn render_lag(lag: &Result<TotalLag, String>, outlook: Outlook, letters: &[OutstandingLetters]) -> Html {
    let records = lag.as_ref().ok().map(|lag| format!("{}{}", lag.bound, counted(lag.records, "record")));
    let behind = lag.as_ref().ok().and_then(|lag| match lag.behind {
        // The outlook is unknown if partitions are missing.
        Some(behind) if outlook == Outlook::Unknown => Some(format!("at least {}", format_duration(behind))),
        Some(behind) => Some(format_duration(behind)),
        None => (lag.records == 0).then(|| "0 s".to_owned()),
    });
    let (direction, change, done) = match outlook {
        Outlook::Unknown => (view::unknown(), None, None),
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
    let outstanding: Option<u64> = letters.iter().map(|letters| letters.count.as_ref().ok()).sum();
    html! {
        dl.stats {
            (view::stat("Lag", figure(records)))
            @if !letters.is_empty() { (view::stat("Outstanding dead letters", figure(outstanding.map(thousands)))) }
            (view::stat("Time behind", figure(behind)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_are_counted_beside_the_lag() {
        let shown = |counts: &[Result<u64, String>]| {
            let letters = counts.iter().map(|count| OutstandingLetters {
                topic: "dlq".into(),
                group: None,
                count: count.clone(),
            });
            render_lag(&Err(String::new()), Outlook::Unknown, &Vec::from_iter(letters)).into_string()
        };
        assert!(shown(&[Ok(1000), Ok(234)]).contains("1,234"));
        assert!(!shown(&[Ok(1234), Err("refused".into())]).contains("1,234"));
        assert!(!shown(&[]).contains("dead letters"));
    }
}
