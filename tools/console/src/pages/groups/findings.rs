//! The findings of `quire group explain`.

use maud::{Html, html};
use quire_command::advice;
use quire_command::group::explain::{Finding, Severity};
use quire_command::output::counted;

use super::watch::Status;
use crate::address;
use crate::view::{self, Tone};

/// A stopped broker causes a finding for each of its partitions. Four stalled members and their records need 12.
const FINDINGS_MAX: usize = 16;

pub fn render_list(status: &Status) -> Html {
    let (findings, is_measuring) = (&status.findings, status.is_measuring);
    html! {
        ul.findings {
            @if findings.is_empty() && is_measuring { li { span {} p.muted { "Measuring…" } } }
            @else if findings.is_empty() { li { (view::badge(Tone::Good, "well")) p { "nothing is wrong" } } }
            @for finding in findings.iter().take(FINDINGS_MAX) {
                @let (advice, command) = split_command(&finding.todo);
                li {
                    (render_badge(finding, !status.snapshot.group.members.is_empty()))
                    p {
                        (view::text(&finding.what))
                        @if let Some(letters) = status.snapshot.outstanding_letters.iter().find(|it| it.finding() == *finding) {
                            " · " a href=(address::dead_letters(&letters.topic)) { "Retry" }
                        }
                    }
                    p.group-remedy { (view::text(advice)) @if !command.is_empty() { code { (view::text(command)) } } }
                }
            }
            @if findings.len() > FINDINGS_MAX {
                li {
                    span {}
                    p.group-remedy {
                        code { (advice!("group explain")) } " lists "
                        (counted((findings.len() - FINDINGS_MAX) as u64, "more finding")) "."
                    }
                }
            }
        }
    }
}

/// Renders a finding's severity. A group without members is not called slow.
pub fn render_badge(finding: &Finding, has_members: bool) -> Html {
    let is_idle = finding.weight == Severity::Slow && !has_members;
    view::badge(finding.weight.into(), if is_idle { "idle" } else { finding.weight.name() })
}

/// Splits a remedy before its command, which is always its end. The words before the command contain no user's text.
fn split_command(remedy: &str) -> (&str, &str) {
    let starts_word = |at: &usize| *at == 0 || remedy[..*at].ends_with(' ');
    remedy
        .split_at(remedy.match_indices("quire ").map(|(at, _)| at).find(starts_word).unwrap_or(remedy.len()))
}
