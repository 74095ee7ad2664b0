//! The first page: one sentence about the cluster, its figures and charts, and the findings that need a person.

mod attention;
mod figures;
#[cfg(test)]
pub mod fixtures;
mod sample;
mod sentence;

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use futures_util::StreamExt;
use maud::{Html, html};
use quire_command::failure::Failure;

use crate::change;
use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::monitor::{self, Charts, Health, Reading, Traffic};
use crate::pages::permissions::may_create_topics;
use crate::view::{self, Page, Section};

const STREAM: &str = "/now/events";

/// The readings that the page shows.
struct Readings {
    health: Reading<Health>,
    traffic: Reading<Traffic>,
}

impl Readings {
    /// Whether the user lacks Describe on the cluster, which the brokers' health needs.
    fn is_health_refused(&self) -> bool {
        self.health.is_refused()
    }

    fn failures(&self) -> Vec<&Failure> {
        let mut failures = Vec::new();
        if let (Reading::Failed(failure), false) = (&self.health, self.is_health_refused()) {
            failures.push(failure);
        }
        if let Reading::Failed(failure) = &self.traffic {
            failures.push(failure);
        }
        failures.dedup();
        failures
    }
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/", get(page))
        .route(STREAM, get(events))
        .merge(change::routes::<sample::LoadSample>())
}

async fn page(State(context): State<Arc<Context>>) -> Page {
    let (health, traffic) = tokio::join!(context.monitor.health.read(), context.monitor.traffic.read());
    let readings = Readings { health, traffic };
    let may_create = may_create_topics(&context).await;
    let [sentence, figures, offer, attention, disks, mirrors] =
        regions(&context, &readings, may_create).map(|(_, content)| content);
    let no_charts = Charts::default();
    let charts = readings.traffic.value().map_or(&no_charts, |traffic| &traffic.charts);
    let body = html! {
        h1.when-lost { "The state of the cluster is unknown" }
        .now-sentence.health data-region="sentence" { (sentence) }
        .health data-region="figures" { (figures) }
        .now {
            .now-side.stack {
                (view::panel("Needs attention", html! { .health data-region="attention" { (attention) } }))
                (view::panel("Disks", html! { .health data-region="disks" { (disks) } }))
            }
            .stack {
                .health data-region="offer" { (offer) }
                .health.stack data-region="mirrors" { (mirrors) }
                .now-charts {
                    (charts.written.panel("Records written per second"))
                    (charts.committed.panel("Records committed per second"))
                    (charts.lag.panel("Lag in records"))
                    (charts.behind.panel("Lag in time"))
                }
                p.muted.now-gaps { "Gaps in the charts were not measured. The console measures only while one of its tabs is visible." }
            }
        }
    };
    Page::new(Section::Now, "Now", body).with_stream(STREAM.to_owned())
}

async fn events(State(context): State<Arc<Context>>) -> Response {
    let may_create = may_create_topics(&context).await;
    let render = {
        let context = context.clone();
        move |()| {
            updates(
                &context,
                &Readings {
                    health: context.monitor.health.current(),
                    traffic: context.monitor.traffic.current(),
                },
                may_create,
            )
        }
    };
    live::respond(&context, monitor::changes(context.monitor.ticks().map(render)))
}

fn updates(context: &Context, readings: &Readings, may_create: bool) -> Vec<Update> {
    let no_charts = Charts::default();
    let Charts { written, committed, lag, behind } =
        readings.traffic.value().map_or(&no_charts, |traffic| &traffic.charts);
    let regions = regions(context, readings, may_create).map(|(name, content)| Update::new(name, content));
    regions.into_iter().chain([written, committed, lag, behind].map(view::Chart::update)).collect()
}

fn regions(context: &Context, readings: &Readings, may_create: bool) -> [(&'static str, Html); 6] {
    let findings = attention::collect(&context.options.choice, readings);
    [
        ("sentence", sentence::render(readings, findings.first().map(|finding| finding.tone))),
        ("figures", figures::render_totals(readings)),
        (
            "offer",
            sample::render_offer(
                context,
                readings.traffic.value().filter(|_| !readings.is_health_refused()),
                may_create,
            ),
        ),
        ("attention", attention::render(context, readings, &findings)),
        ("disks", figures::render_disks(readings)),
        (
            "mirrors",
            super::mirrors::render_overview(readings.traffic.value().map_or(&[], |traffic| &traffic.mirrors)),
        ),
    ]
}
