//! The cluster: its brokers and the moves under way, the changes to them, its users and their quotas.

mod brokers;
mod drain;
pub mod findings;
mod local;
mod moves;
mod quota_entries;
mod quotas;
mod rebalance;
mod under_load;
mod users;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use futures_util::{StreamExt, stream};
use maud::{Html, html};
use quire_client::{Client, ClusterReport};
use quire_command::failure::{Exit, Failure};
use tokio::time::{Instant, sleep, timeout};

use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::monitor::{Health, Reading};
use crate::view::{self, Page, Section};
use crate::{change, deadline};

/// How long the page waits for the brokers. A later report arrives by the stream.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_millis(120);
/// After this time a refresh shows a failure, because the previous state may no longer be true.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(6);

/// Follows a verdict that counts under-replicated partitions, which a new user could read as a loss.
pub const UNDER_REPLICATED_NOTE: &str = "an under-replicated partition has fewer copies in sync than \
    planned; if it has a leader, it can be read, and it can be written while it meets min.insync.replicas";

pub fn routes() -> Routes {
    Routes::new()
        .route("/cluster", get(page))
        .route("/cluster/events", get(events))
        .route("/cluster/quotas", get(quotas::page))
        .route("/cluster/quotas/events", get(quotas::events))
        .route("/cluster/users", get(users::page))
        .merge(change::routes::<drain::Drain>())
        .merge(change::routes::<findings::DismissEvent>())
        .merge(change::routes::<rebalance::Rebalance>())
        .merge(change::routes::<local::Stop>())
        .merge(change::routes::<local::Start>())
        .merge(change::routes::<under_load::StopUnderLoad>())
}

async fn page(State(context): State<Arc<Context>>) -> Page {
    let first =
        timeout(FIRST_REPORT_TIMEOUT, async { render(&context, context.monitor.health.read().await).await });
    let state = first.await.unwrap_or_else(|_| waiting());
    let body = html! {
        (header("Brokers"))
        .stack.health data-region="brokers" { (state) }
        p.notice.when-lost { "The state of the brokers is unknown while the connection is lost." }
        .stack.health data-region="moves" {}
        (rebalance::render_form(&context))
    };
    Page::new(Section::Cluster, "Cluster", body).with_stream("/cluster/events".to_owned())
}

/// The moves have their own refresh, so that the search for them does not delay the state of the brokers.
async fn events(State(context): State<Arc<Context>>) -> Response {
    let (health, shared) = (&context.monitor.health, context.clone());
    let brokers = health.watch().then(move |reading| {
        let context = shared.clone();
        async move { Update::new("brokers", render(&context, reading).await) }
    });
    let start = (context.client.clone(), health.watch().boxed(), Duration::ZERO);
    let moves = stream::unfold(start, |(client, mut readings, pause)| async move {
        sleep(pause).await;
        let count = readings.next().await?.value().map_or(0, |health| health.report.status.reassigning);
        let started = Instant::now();
        let update = Update::new("moves", moves::render(&client, count).await);
        // The search may describe every topic, so it runs for at most a fifth of the time.
        Some((update, (client, readings, 4 * started.elapsed())))
    });
    live::respond(&context, live::without_repeats(stream::select(brokers, moves)))
}

/// Renders the title and the tabs of all pages about the cluster.
pub fn header(current_tab: &str) -> Html {
    let tabs = [
        ("Brokers", "/cluster"),
        ("Transactions", "/transactions"),
        ("Users", "/cluster/users"),
        ("Quotas", "/cluster/quotas"),
        ("Audit log", "/audit"),
    ];
    html! {
        (view::heading("Cluster", html! {}))
        (view::tabs(current_tab, &tabs.map(|(title, path)| (title, path.to_owned()))))
    }
}

async fn render(context: &Context, reading: Reading<Health>) -> Html {
    match reading {
        Reading::Pending => waiting(),
        Reading::Current(health) => {
            brokers::report(context, &health, context.allows_changes() && health.may_administer)
        }
        Reading::Failed(failure) if failure.exit() == Exit::Refused => {
            match in_time(context.client.admin().describe_cluster()).await {
                Ok(cluster) => brokers::render_addresses(&cluster),
                Err(failure) => view::failure(&failure),
            }
        }
        Reading::Failed(failure) => view::failure(&failure),
    }
}

fn waiting() -> Html {
    html! { p.muted { "Waiting for the brokers…" } }
}

/// Returns a new report. A change must not rely on a sample.
async fn fetch_report(client: &Client) -> Result<ClusterReport, Failure> {
    in_time(client.admin().cluster_report()).await
}

async fn in_time<T>(request: impl Future<Output = Result<T, quire_client::Error>>) -> Result<T, Failure> {
    Ok(deadline::within(REFRESH_TIMEOUT, request).await??)
}
