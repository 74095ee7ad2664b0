//! Stops and starts the brokers of `quire dev`.

use std::sync::Arc;

use maud::{Html, html};
use quire_client::{BrokerId, ClusterStatus};
use quire_command::failure::Failure;
use quire_command::output::counted;
use serde::{Deserialize, Serialize};

use super::under_load::StopUnderLoad;
use crate::LocalBrokers;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::context::Context;
use crate::view;

const NO_COMMAND: &str = "No command does this, because the broker runs inside the process of 'quire dev'.";

#[derive(Serialize, Deserialize)]
pub struct Stop {
    broker: u32,
}

#[derive(Serialize, Deserialize)]
pub struct Start {
    broker: u32,
}

/// Returns `None` for a broker that the console cannot stop or start.
pub fn is_running(context: &Context, broker: BrokerId) -> Option<bool> {
    let states = context.options.local_brokers.as_ref()?.states();
    states.into_iter().find_map(|(id, is_running)| (id == broker).then_some(is_running))
}

pub fn render_buttons(context: &Context, BrokerId(broker): BrokerId, is_running: bool) -> Html {
    html! {
        @if is_running {
            (change::button(context, &Stop { broker }, "Stop"))
            (change::button(context, &StopUnderLoad { broker }, "Stop under load"))
        } @else {
            (change::button(context, &Start { broker }, "Start"))
        }
    }
}

/// Returns the cluster's status, if the broker may stop.
pub async fn check_stop(context: &Context, broker: BrokerId) -> Result<ClusterStatus, Failure> {
    let brokers = local_brokers(context)?;
    let status = super::fetch_report(&context.client).await?.status;
    brokers.check_stop(broker, &status)?;
    Ok(status)
}

pub async fn stop(context: &Context, broker: BrokerId) -> Result<(), Failure> {
    let status = check_stop(context, broker).await?;
    local_brokers(context)?.stop(broker, &status).await
}

/// Renders the warnings of `quire cluster ready`, such as topics with one replica.
pub async fn stop_warnings(context: &Context) -> Result<Html, Failure> {
    let check = super::in_time(context.client.admin().check_in_sync()).await?;
    Ok(html! {
        @if let Some(why) = &check.waiting_for { p.notice.warning { "A stop now may take partitions offline: " (view::text(why)) } }
        @for warning in &check.warnings { p.notice.warning { (view::text(warning)) } }
    })
}

fn local_brokers(context: &Context) -> Result<&dyn LocalBrokers, Failure> {
    context.options.local_brokers.as_deref().ok_or_else(|| {
        Failure::usage("this console cannot stop or start brokers")
            .hint("use the console of: quire dev --brokers 3")
    })
}

impl Change for Stop {
    const PATH: &'static str = "/changes/stop-broker";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let broker = BrokerId(self.broker);
        let status = check_stop(context, broker).await?;
        let leads = status.brokers.iter().find(|it| it.broker.id == broker).map_or(0, |it| it.leads);
        let warnings = stop_warnings(context).await?;
        let effect = html! {
            p {
                "Broker " (broker.0) " leads " (counted(leads.into(), "partition"))
                ". It shuts down cleanly, as on SIGTERM: \
                 it hands its leaderships to replicas that are in sync, and keeps its data."
            }
            (warnings)
            p.muted { (NO_COMMAND) }
        };
        let title = format!("Stop broker {broker}?");
        Ok(Preview { title, effect, command: None, confirmation: Confirmation::Normal("Stop") })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        stop(context, BrokerId(self.broker)).await?;
        Ok(Outcome::done(format!("Broker {} has stopped.", self.broker)))
    }
}

impl Change for Start {
    const PATH: &'static str = "/changes/start-broker";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        local_brokers(context)?;
        let effect = html! {
            p {
                "The broker starts on its former addresses and fetches the records that it has missed. \
                 The controller returns its leaderships later; a rebalance does so at once."
            }
            p.muted { (NO_COMMAND) }
        };
        let title = format!("Start broker {}?", self.broker);
        Ok(Preview { title, effect, command: None, confirmation: Confirmation::Normal("Start") })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        local_brokers(context)?.start(BrokerId(self.broker)).await?;
        Ok(Outcome::done(format!("Broker {} has started.", self.broker)))
    }
}
