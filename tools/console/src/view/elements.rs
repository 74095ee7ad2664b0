//! Small elements of pages.

use maud::{Html, ToHtml, html};
use quire_client::{ErrorCode, Timestamp};
use quire_command::connect::format_hint;
use quire_command::failure::Failure;
use quire_command::group::explain::Severity;
use quire_command::time;

use super::text;

/// The meaning of a colour. A label always states it too, so that colour is never the only sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Neutral,
    Good,
    Warning,
    Bad,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Neutral => "neutral",
            Tone::Good => "good",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
        }
    }
}

impl From<Severity> for Tone {
    fn from(severity: Severity) -> Tone {
        match severity {
            Severity::Stuck => Tone::Bad,
            Severity::Slow | Severity::Failed => Tone::Warning,
            Severity::Note => Tone::Neutral,
        }
    }
}

/// A page's title, with its actions on the right.
pub fn heading(title: impl ToHtml, actions: Html) -> Html {
    html! { .heading { h1 { (title) } .actions { (actions) } } }
}

/// Links to the views of one page: each a label and an address.
pub fn tabs(current: &str, tabs: &[(&str, String)]) -> Html {
    html! {
        nav.tabs aria-label="Views" {
            @for (label, address) in tabs { a href=(address) aria-current=[(*label == current).then_some("page")] { (label) } }
        }
    }
}

/// A titled box. Tables fill it; other content goes into `.padded`.
pub fn panel(title: impl ToHtml, content: Html) -> Html {
    html! { section.panel { header { h2 { (title) } } (content) } }
}

/// A figure with its label. Several go into `dl.stats`.
pub fn stat(label: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

pub fn badge(tone: Tone, label: impl ToHtml) -> Html {
    html! { span.badge.(tone.class()) { (label) } }
}

/// Words in place of a value, such as "no commit". They look different from a name with the same letters.
pub fn absent(words: &str) -> Html {
    html! { span.absent { (words) } }
}

/// Stands for a value that the cluster did not report.
pub fn unknown() -> Html {
    absent("unknown")
}

/// A name that a client chose, which may be empty.
pub fn name(name: &str) -> Html {
    if name.is_empty() { absent("empty name") } else { text(name) }
}

/// An input with its label.
pub fn field(label: &str, input: Html) -> Html {
    html! { label.field { span { (label) } (input) } }
}

/// Replaces a table without rows.
pub fn empty_state(content: impl ToHtml) -> Html {
    html! { .empty { (content) } }
}

/// A failure with its hints.
pub fn failure(failure: &Failure) -> Html {
    let Failure::Error { what, hints, .. } = failure else { return html! {} };
    // A browser's user cannot choose a profile.
    let for_profiles = format_hint(ErrorCode::NotAuthorized.advice());
    let hints = hints.iter().map(|hint| {
        if *hint == for_profiles { "ask an administrator for this permission" } else { hint.as_str() }
    });
    html! {
        .notice.bad.failure role="alert" {
            p { strong { (text(what)) } }
            @for hint in hints { p { (text(hint)) } }
        }
    }
}

/// A time in UTC with milliseconds. All times have the same width, so they align in a column.
pub fn timestamp(at: Timestamp) -> Html {
    if at == Timestamp::NONE {
        return absent("no timestamp");
    }
    let exact = time::show(at);
    let Some((date, clock)) = exact.strip_suffix('Z').and_then(|it| it.split_once('T')) else {
        return html! { (exact) };
    };
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    html! { time datetime=(exact) { span.date { (date) " " } (clock) span.fraction { (format!(".{fraction:0<3}")) } } }
}
