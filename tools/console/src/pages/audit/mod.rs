//! The audit log, newest first, with the filters of `quire audit`.

mod search;

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use maud::{Html, html};
use quire_client::Position;
use quire_client::acl::{Operation, ResourceType};
use quire_command::advice;
use quire_command::audit::{AuditFilter, AuditRecord, RESULTS, missing_log_failure};
use quire_command::failure::Failure;
use quire_command::output::counted;
use quire_command::position::{PositionArg, reject_reversed};
use quire_protocol::AUDIT_TOPIC;
use serde::{Deserialize, Serialize};

use super::cluster;
use super::permissions::may;
use crate::address;
use crate::command_line::CommandLine;
use crate::context::{Context, Routes};
use crate::params::Params;
use crate::view::{self, Page, PageError, Section, Tone};
use search::{Found, ROWS_PER_PAGE, search};

const PATH: &str = "/audit";
const TITLE: &str = "Audit log";
/// The record's own page has the rest.
const DETAIL_CHARS_MAX: usize = 400;
const COLUMNS: [(&str, &str); 7] = [
    ("Time (UTC)", ""),
    ("User", ""),
    ("Action", ""),
    ("Result", ""),
    ("Resource and details", "wide"),
    ("From", "detail"),
    ("Broker", "number detail"),
];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Query {
    user: Option<String>,
    /// Actions, separated by commas.
    action: Option<String>,
    resource: Option<String>,
    result: Option<String>,
    from: Option<String>,
    until: Option<String>,
    /// The page starts before this offset, so new records do not shift it.
    before: Option<u64>,
}

pub fn routes() -> Routes {
    Routes::new().route(PATH, get(page))
}

async fn page(State(context): State<Arc<Context>>, Params(mut query): Params<Query>) -> (StatusCode, Page) {
    // A field with only white space looks empty.
    for field in [&mut query.user, &mut query.action, &mut query.resource] {
        field.take_if(|text| text.trim().is_empty());
    }
    let (status, content) = match render(&context, &query).await {
        Ok(content) => (StatusCode::OK, content),
        Err(failure) if failure == missing_log_failure() => (StatusCode::OK, render_disabled()),
        Err(failure) => (
            PageError::from(failure.clone()).status(),
            html! { (render_form(&query)) (view::failure(&failure)) },
        ),
    };
    (status, Page::new(Section::Cluster, TITLE, html! { (cluster::header(TITLE)) (content) }))
}

async fn render(context: &Context, query: &Query) -> Result<Html, Failure> {
    if !may(context, Operation::Read, ResourceType::Topic, AUDIT_TOPIC).await {
        let grant = advice!("acl add {} consume --topic {}", context.client.principal(), AUDIT_TOPIC);
        return Ok(
            html! { p.notice { "You may not read the audit log. An administrator can allow it: " code { (grant) } } },
        );
    }
    let filter = query.parse()?;
    let found = search(&context.client, &filter, query.before.unwrap_or(u64::MAX)).await?;
    let command = CommandLine::new(&context.options.choice, "audit")
        .optional("--user", query.user.as_ref())
        .optional("--action", Some(filter.action.join(",")).filter(|actions| !actions.is_empty()))
        .optional("--resource", query.resource.as_ref())
        .optional("--result", query.result.as_ref())
        .optional("--from", query.from.as_ref())
        .optional("--until", query.until.as_ref());
    Ok(html! {
        (render_form(query))
        @for note in filter.list_notes(!found.records.is_empty()) { p.notice { (note) } }
        (render_results(&found, query))
        .record-command { p.label { "On the command line, oldest first" } (command) }
    })
}

impl Query {
    fn parse(&self) -> Result<AuditFilter, Failure> {
        let position = |label: &str, text: &Option<String>| {
            let parsed = text.as_deref().map(str::parse::<PositionArg>).transpose();
            parsed.map_err(|error| Failure::usage(error.to_string()).context(label))
        };
        let from = position("From", &self.from)?.unwrap_or(PositionArg(Position::Beginning));
        let until = position("Until", &self.until)?;
        reject_reversed(from, until).map_err(|_| Failure::usage("Until lies before From"))?;
        if let Some(result) = self.result.as_deref().filter(|result| !RESULTS.contains(result)) {
            return Err(Failure::usage(format!("\"{result}\" is not a result"))
                .hint(format!("use one of: {}", RESULTS.join(", "))));
        }
        let actions =
            self.action.iter().flat_map(|actions| actions.split(|c: char| c == ',' || c.is_whitespace()));
        let action = actions.filter(|action| !action.is_empty()).map(str::to_owned).collect();
        let [user, resource, result] =
            [&self.user, &self.resource, &self.result].map(|it| Vec::from_iter(it.clone()));
        let filter = AuditFilter { from, until, user, action, resource, result };
        filter.check_actions()?;
        Ok(filter)
    }
}

fn render_disabled() -> Html {
    html! {
        p.notice {
            "The cluster has no audit log. To record changes, logins and refusals, restart every broker with "
            code { "QUIRE_AUDIT_ENABLED=true" } "."
        }
    }
}

fn render_form(query: &Query) -> Html {
    let input = |label, name, value: &Option<String>, placeholder| {
        let key = (name == "user").then_some("/");
        let input = html! { input name=(name) value=[value] placeholder=(placeholder) data-key=[key] autocapitalize="off"; };
        view::field(label, input)
    };
    let results = html! {
        select name="result" {
            option value="" { "All" }
            @for result in RESULTS { option selected[query.result.as_deref() == Some(result)] { (result) } }
        }
    };
    html! {
        form.toolbar role="search" action=(PATH) autocomplete="off" spellcheck="false" {
            (input("User", "user", &query.user, "the whole name"))
            (input("Action", "action", &query.action, "login, acl, topic.delete"))
            (input("Resource", "resource", &query.resource, "the whole name"))
            (view::field("Result", results))
            (input("From", "from", &query.from, "2h, 2026-12-01T08:00"))
            (input("Until", "until", &query.until, "end"))
            .actions {
                button.primary { "Search" }
                @if *query != Query::default() { a.button href=(PATH) { "Clear" } }
            }
        }
    }
}

fn render_results(found: &Found, query: &Query) -> Html {
    let address = |before| address::with_query(PATH, &Query { before, ..query.clone() });
    let unread = found.unread.end.saturating_sub(found.unread.start);
    html! {
        @if found.has_skipped {
            p.notice.warning { "The search skipped " a href=(address::topic(AUDIT_TOPIC)) { "records of another format" } "." }
        }
        @if unread > 0 && found.records.len() < ROWS_PER_PAGE {
            p.notice.warning { "The search stopped at its time limit, with " (counted(unread, "record")) " left. “Older” continues it." }
        }
        section.panel.cards {
            @if found.records.is_empty() {
                (view::empty_state(if unread == 0 && query.before.is_none() { "No record matches." } else { "This page has no match." }))
            } @else {
                (view::table(TITLE, &COLUMNS, html! { @for record in &found.records { (render_row(record)) } }))
            }
            .pager {
                span { (counted(found.records.len() as u64, "record")) ", newest first." @if unread == 0 { " The search is complete." } }
                @if query.before.is_some() { a.button href=(address(None)) { "Newest" } }
                @if unread > 0 { a.button href=(address(Some(found.unread.end))) rel="next" data-key="n" { "Older" } }
            }
        }
    }
}

fn render_row(record: &AuditRecord) -> Html {
    let [action, result] = ["action", "result"].map(|field| record.text(field).unwrap_or_default());
    let tone = match result {
        "ok" => Tone::Neutral,
        "refused" => Tone::Bad,
        _ => Tone::Warning,
    };
    let address = record.number("offset").map(|offset| address::record(AUDIT_TOPIC, 0, offset));
    html! {
        tr {
            td { a href=[address] { (record.time("time").map_or_else(view::unknown, view::timestamp)) } }
            td.clip {
                @match record.text("principal") {
                    Some(user) => (view::name(user)),
                    None if action.starts_with("audit.") => (view::absent("the broker")),
                    None => (view::unknown()),
                }
            }
            td { (view::text(action)) @if action == "audit.drop" { " " (view::badge(Tone::Bad, "events lost")) } }
            td { (view::badge(tone, view::text(result))) }
            td.wrap.mono { (view::line(record.describe().as_bytes(), DETAIL_CHARS_MAX)) }
            td.detail { (view::text(&record.origin().unwrap_or_default())) }
            td.number.detail { @if let Some(broker) = record.number("broker") { (broker) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_ran_out_of_time_does_not_claim_that_nothing_matches() {
        let page =
            render_results(&Found { unread: 5..905, ..Found::default() }, &Query::default()).into_string();
        let claims = ["900 records left", "/audit?before=905", "complete", "No record matches"];
        assert_eq!(claims.map(|claim| page.contains(claim)), [true, true, false, false]);
    }
}
