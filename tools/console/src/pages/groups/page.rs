//! The page of one group, and its stream.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use quire_client::GroupDescription;
use quire_client::acl::{Operation, ResourceType};
use quire_command::failure::Failure;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::delete::DeleteGroup;
use super::dismiss::DismissLosses;
use super::pause::PauseGroup;
use super::watch::{Status, Watch};
use super::{figures, findings, members, partitions, reset};
use crate::change::Change;
use crate::context::Context;
use crate::live::{self, Update};
use crate::pages::permissions::may_change;
use crate::pages::replay::RetryGroup;
use crate::params::Params;
use crate::view::{self, Page, PageError, Section};
use crate::{address, change};

pub const STREAM_PATH: &str = "/group/stream";
/// If the first sample takes longer, the page appears without it and the stream brings it.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_millis(120);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The parameters of the page and of its stream.
#[derive(Clone, Serialize, Deserialize)]
pub struct Query {
    /// Kafka's clients may use the empty name.
    #[serde(default)]
    pub name: String,
    /// The order of the partitions. `None` is by topic and partition.
    pub sort: Option<Sort>,
    /// The page of the partitions.
    pub page: Option<usize>,
    pub members_page: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    /// The highest lag first.
    Lag,
}

impl Query {
    pub fn address(&self) -> String {
        address::with_query("/group", self)
    }
}

/// The parts of the page that the stream replaces, apart from the charts.
#[derive(Default)]
struct Regions {
    pause_button: Html,
    facts: Html,
    figures: Html,
    findings: Html,
    members: Html,
    partitions: Html,
    topics: Html,
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Page, PageError> {
    let mut watch = Watch::new(&context, &query.name);
    let regions = match timeout(FIRST_SAMPLE_TIMEOUT, watch.sample(&context.client, &query.name)).await {
        Ok(Err(failure)) if is_final(&failure) => return Err(failure.into()),
        Ok(status) => Regions::new(&context, &status, &query),
        Err(_) => Regions::without_status(html! {}, "Loading…"),
    };
    let [lag_records, lag_time] = watch.history.charts();
    let (other_sort, other_sort_label) = match query.sort {
        None => (Some(Sort::Lag), "Sort by lag"),
        Some(Sort::Lag) => (None, "Sort by partition"),
    };
    let may = |operation| may_change(&context, operation, ResourceType::Group, &query.name);
    let (may_reset, may_delete) = tokio::join!(may(Operation::Read), may(Operation::Delete));
    let delete = change::button(
        &context,
        &DeleteGroup { name: query.name.clone(), warned: String::new() },
        "Delete group",
    );
    let actions = html! {
        @if may_reset { div data-region="pause" { (regions.pause_button) } }
        @if may_delete { (delete) }
    };
    let body = html! {
        (view::heading(view::name(&query.name), actions))
        .group-facts.health data-region="facts" { (regions.facts) }
        .stack.health data-region="figures" { (regions.figures) }
        (view::panel("Explain", html! { .health data-region="findings" { (regions.findings) } }))
        .columns { (lag_records.panel("Lag in records")) (lag_time.panel("Lag in time")) }
        #members { (view::panel("Members", html! { .health data-region="members" { (regions.members) } })) }
        @if may_reset { (reset::render_panel(&context, &query.name, regions.topics)) }
        section.panel #partitions {
            header.heading {
                h2 { "Partitions" }
                a href={ (Query { sort: other_sort, page: None, ..query.clone() }.address()) "#partitions" } { (other_sort_label) }
            }
            .health data-region="partitions" { (regions.partitions) }
        }
    };
    Ok(Page::new(Section::Groups, &query.name, body).with_stream(address::with_query(STREAM_PATH, &query)))
}

/// The message of a reset has such a button too, but the next change replaces that message.
fn render_undo_button(context: &Context, group: &GroupDescription) -> Html {
    let live = if group.members.is_empty() { "" } else { "true" };
    let fields = [("name", group.summary.name.as_str()), ("to", "undo"), ("live", live)];
    let address = address::with_query(reset::ResetGroup::PATH, &fields);
    html! { @if context.allows_changes() { button type="button" hx-post=(address) hx-target="#dialog-body" { "Undo last reset" } } }
}

/// Whether the failure replaces the page. After any other failure, the stream tries again.
fn is_final(failure: &Failure) -> bool {
    matches!(PageError::from(failure.clone()).status(), StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)
}

pub async fn stream(State(context): State<Arc<Context>>, Params(query): Params<Query>) -> Response {
    let watch = Mutex::new(Watch::new(&context, &query.name));
    let state = Arc::new((context.clone(), query, watch));
    let render = move || {
        let state = state.clone();
        async move {
            let (context, query, watch) = &*state;
            let mut watch = watch.lock().await;
            let status = watch.sample(&context.client, &query.name).await;
            let mut updates = Regions::new(context, &status, query).into_updates();
            updates.extend(watch.history.charts().map(|chart| chart.update()));
            updates
        }
    };
    live::respond(&context, live::refresh(SAMPLE_INTERVAL, render))
}

impl Regions {
    fn new(context: &Context, status: &Result<Status, Failure>, query: &Query) -> Regions {
        match status {
            Ok(status) => Regions {
                pause_button: {
                    let resume = status.snapshot.pause.is_some();
                    let pause = PauseGroup { name: query.name.clone(), resume };
                    let dismiss = DismissLosses { name: query.name.clone(), until: 0 };
                    let retry = RetryGroup::new(&query.name);
                    html! {
                        @if !status.snapshot.outstanding_letters.is_empty() { (change::button(context, &retry, "Retry dead letters")) " " }
                        @if !status.snapshot.losses.is_empty() { (change::button(context, &dismiss, "Dismiss losses")) " " }
                        @if status.has_reset_to_undo { (render_undo_button(context, &status.snapshot.group)) " " }
                        (change::button(context, &pause, if resume { "Resume" } else { "Pause" }))
                    }
                },
                facts: figures::render_facts(&status.snapshot),
                figures: figures::render_lag(
                    &status.lag,
                    status.outlook,
                    &status.snapshot.outstanding_letters,
                ),
                findings: findings::render_list(status),
                members: members::render_table(&status.snapshot, query),
                partitions: partitions::render_table(&status.snapshot, query),
                topics: html! { @for topic in &status.topics { option value=(topic) {} } },
            },
            Err(failure) => {
                Regions::without_status(view::failure(failure), "Unknown, because the group cannot be read.")
            }
        }
    }

    fn without_status(figures: Html, sentence: &str) -> Regions {
        let empty = || view::empty_state(sentence);
        Regions { figures, findings: empty(), members: empty(), partitions: empty(), ..Regions::default() }
    }

    fn into_updates(self) -> Vec<Update> {
        vec![
            Update::new("pause", self.pause_button),
            Update::new("facts", self.facts),
            Update::new("figures", self.figures),
            Update::new("findings", self.findings),
            Update::new("members", self.members),
            Update::new("partitions", self.partitions),
            Update::new("topics", self.topics),
        ]
    }
}
