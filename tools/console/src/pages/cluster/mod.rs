//! The cluster: its brokers and the moves under way, the changes to them, and its users.

mod brokers;
mod drain;
mod local;
mod moves;
mod rebalance;
mod under_load;
mod users;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use futures_util::stream;
use maud::{Markup, html};
use quire_client::{Client, ClusterReport};
use quire_command::failure::{Exit, Failure};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::change;
use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::view::{self, Page, Section};

/// How long the page waits for the brokers. A later report arrives by the stream.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_millis(120);
/// After this time a refresh shows a failure, because the previous state may no longer be true.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(6);
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub fn routes() -> Routes {
    Routes::new()
        .route("/cluster", get(page))
        .route("/cluster/events", get(events))
        .route("/cluster/users", get(users::page))
        .merge(change::routes::<drain::Drain>())
        .merge(change::routes::<rebalance::Rebalance>())
        .merge(change::routes::<local::Stop>())
        .merge(change::routes::<local::Start>())
        .merge(change::routes::<under_load::StopUnderLoad>())
}

async fn page(State(context): State<Arc<Context>>) -> Page {
    let first = timeout(FIRST_REPORT_TIMEOUT, async {
        let report = fetch_report(&context.client).await;
        render(&context, &report).await
    });
    let state = first.await.unwrap_or_else(|_| html! { p.muted { "Waiting for the brokers…" } });
    let body = html! {
        (header("Brokers"))
        .stack.health sse-swap="brokers" { (state) }
        p.notice.when-lost { "The state of the brokers is unknown while the connection is lost." }
        .stack.health sse-swap="moves" {}
        (rebalance::form(&context))
    };
    Page::new(Section::Cluster, "Cluster", body).with_stream("/cluster/events".to_owned())
}

/// The moves have their own refresh, so that the search for them does not delay the state of the brokers.
async fn events(State(context): State<Arc<Context>>) -> Response {
    let (reassigning, for_brokers, client) = (watch::Sender::new(0), context.clone(), context.client.clone());
    let changes = reassigning.subscribe();
    let brokers = live::refresh(REFRESH_INTERVAL, move || {
        let (context, reassigning) = (for_brokers.clone(), reassigning.clone());
        async move {
            let report = fetch_report(&context.client).await;
            reassigning.send_replace(report.as_ref().map_or(0, |report| report.status.reassigning));
            vec![Update::new("brokers", render(&context, &report).await)]
        }
    });
    let moves = stream::unfold((client, changes), async |(client, mut changes)| {
        changes.changed().await.ok()?;
        let count = *changes.borrow_and_update();
        let update = Update::new("moves", moves::render(&client, count).await);
        Some((update, (client, changes)))
    });
    live::respond(&context, stream::select(brokers, live::without_repeats(moves)))
}

fn header(current_tab: &str) -> Markup {
    html! {
        (view::heading("Cluster", html! {}))
        (view::tabs(current_tab, &[("Brokers", "/cluster".to_owned()), ("Users", "/cluster/users".to_owned())]))
    }
}

async fn render(context: &Context, report: &Result<ClusterReport, Failure>) -> Markup {
    match report {
        Ok(report) => brokers::report(context, report),
        Err(failure) if failure.exit() == Exit::Refused => {
            match in_time(context.client.admin().describe_cluster()).await {
                Ok(cluster) => brokers::addresses(&cluster),
                Err(failure) => view::failure(&failure),
            }
        }
        Err(failure) => view::failure(failure),
    }
}

async fn fetch_report(client: &Client) -> Result<ClusterReport, Failure> {
    in_time(client.admin().cluster_report()).await
}

async fn in_time<T>(request: impl Future<Output = Result<T, quire_client::Error>>) -> Result<T, Failure> {
    let late = |_| {
        Failure::failed(format!("the cluster did not respond within {} s", REFRESH_TIMEOUT.as_secs()))
            .hint("check that its brokers run: quire ping")
    };
    Ok(timeout(REFRESH_TIMEOUT, request).await.map_err(late)??)
}
