//! Open transactions as their coordinators report them, and the partitions that they block. A hanging one is only among the latter.

mod abort;
mod ids;
mod partitions;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use futures_util::stream;
use maud::{Html, html};
use quire_command::failure::Failure;
use serde::{Deserialize, Serialize};

use super::cluster;
use crate::command_line::CommandLine;
use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::params::Params;
use crate::view::{self, Page, Section};
use crate::{address, change, deadline};

const PATH: &str = "/transactions";
const STREAM: &str = "/transactions/events";
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Serialize, Deserialize)]
struct Query {
    /// The only topic whose partitions are checked.
    topic: Option<String>,
    /// The page of each table.
    partitions: Option<usize>,
    ids: Option<usize>,
}

pub fn routes() -> Routes {
    Routes::new()
        .route(PATH, get(page))
        .route(STREAM, get(events))
        .route(ids::PATH, get(ids::page))
        .merge(change::routes::<abort::AbortTransaction>())
        .merge(change::routes::<abort::AbortInPartition>())
}

async fn page(State(context): State<Arc<Context>>, Params(mut query): Params<Query>) -> Page {
    query.topic = query.topic.map(|topic| topic.trim().to_owned()).filter(|topic| !topic.is_empty());
    let region = |name: &str| html! { .health.cards data-region=(name) { (view::empty_state("Waiting for the cluster…")) } };
    let command = CommandLine::new(&context.options.choice, "transaction list")
        .optional("--topic", query.topic.as_ref());
    let body = html! {
        (cluster::header("Transactions"))
        form.toolbar.list-filter role="search" action=(PATH) {
            input type="search" name="topic" value=[&query.topic] placeholder="All topics" aria-label="Topic" data-key="/";
            button { "Check the topic" }
        }
        (view::panel(partitions::TITLE, region("partitions")))
        (view::panel(html! { (ids::TITLE) @if query.topic.is_some() { " in all topics" } }, region("ids")))
        .record-command { p.label { "On the command line" } (command) }
    };
    Page::new(Section::Cluster, "Transactions", body).with_stream(address::with_query(STREAM, &query))
}

/// The tables have separate refreshes, so that thousands of topics do not delay the coordinators' list.
async fn events(State(context): State<Arc<Context>>, Params(query): Params<Query>) -> Response {
    let partitions = {
        let (context, query) = (context.clone(), query.clone());
        live::refresh_paced(REFRESH_INTERVAL, move || {
            update("partitions", partitions::render(context.clone(), query.clone()))
        })
    };
    let shared = context.clone();
    let ids = live::refresh_paced(REFRESH_INTERVAL, move || {
        update("ids", ids::render(shared.clone(), query.clone()))
    });
    live::respond(&context, stream::select(partitions, ids))
}

async fn update(name: &'static str, render: impl Future<Output = Result<Html, Failure>>) -> Update {
    let content = deadline::within(REFRESH_TIMEOUT, render).await.and_then(|content| content);
    Update::new(name, content.unwrap_or_else(|failure| html! { .padded { (view::failure(&failure)) } }))
}
