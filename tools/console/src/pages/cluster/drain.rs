//! Moves the leaderships away from a broker, or lets it lead again.

use std::sync::Arc;

use maud::html;
use quire_client::{BrokerId, BrokerState};
use quire_command::cluster::brokers::incomplete_drain;
use quire_command::failure::Failure;
use quire_command::output::counted;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;

#[derive(Serialize, Deserialize)]
pub struct Drain {
    pub broker: u32,
    #[serde(default)]
    pub undo: bool,
}

impl Change for Drain {
    const PATH: &'static str = "/changes/drain-broker";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let (id, report) = (self.broker, super::fetch_report(&context.client).await?);
        let status = report.status.brokers.iter().find(|status| status.broker.id.0 == id);
        let status = status.ok_or_else(|| Failure::usage(format!("the cluster has no broker {id}")))?;
        let command = CommandLine::new(&context.options.choice, "cluster drain").argument(id);
        let partitions = |count: u32| counted(count.into(), "partition");
        let (title, effect, confirmation) = match (self.undo, status.state) {
            (false, _) => (
                format!("Drain broker {id}?"),
                format!(
                    "Broker {id} leads {}. Each moves to another replica that is in sync, if it has one. The broker keeps its replicas.",
                    partitions(status.leads)
                ),
                Confirmation::Normal("Drain"),
            ),
            (true, BrokerState::Draining) => (
                format!("Let broker {id} lead again?"),
                format!("Broker {id} is the preferred leader of {}.", partitions(status.preferred)),
                Confirmation::Normal("Undo drain"),
            ),
            (true, _) => (
                format!("Let broker {id} lead again?"),
                format!("Broker {id} is not draining."),
                Confirmation::NothingToDo,
            ),
        };
        let command = Some(command.flag("--undo", self.undo));
        Ok(Preview { title, effect: html! { p { (effect) } }, command, confirmation })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let (admin, broker) = (context.client.admin(), BrokerId(self.broker));
        if self.undo {
            admin.undrain_broker(broker).await?;
            return Ok(Outcome::done(format!("Broker {broker} may lead again.")));
        }
        match admin.drain_broker(broker).await? {
            0 => Ok(Outcome::done(format!("Broker {broker} no longer leads any partition."))),
            left => Err(incomplete_drain(broker)
                .context(&format!("broker {broker} still leads {}", counted(left.into(), "partition")))),
        }
    }
}
