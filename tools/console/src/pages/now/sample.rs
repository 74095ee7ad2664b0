//! Offers the sample flights to a cluster without topics.

use std::sync::Arc;

use maud::{Html, html};
use quire_command::failure::Failure;
use quire_command::sample::{self, PARTITIONS, TOPIC};
use serde::{Deserialize, Serialize};

use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::monitor::Traffic;

/// Creates the sample's topic and writes its records.
#[derive(Serialize, Deserialize)]
pub struct LoadSample {}

impl Change for LoadSample {
    const PATH: &'static str = "/changes/load-sample";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        context.client.admin().create_topic(sample::new_topic().validate_only(true)).await?;
        Ok(Preview {
            title: "Load the sample flights?".to_owned(),
            effect: html! {
                p { "This creates the topic " code { (TOPIC) } " with " (PARTITIONS) " partitions, and writes 11,045 records to it." }
                p { "Each record has the aircraft's tail number as its key, and the time of the departure as its timestamp." }
            },
            command: Some(CommandLine::new(&context.options.choice, "demo").flag("--load", true)),
            confirmation: Confirmation::Normal("Load"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let records = quire_command::output::thousands(sample::load(&context.client).await?);
        Ok(Outcome::done(format!("Loaded {records} departures into {TOPIC}.")).at(address::topic(TOPIC)))
    }
}

pub fn render_offer(context: &Context, traffic: Option<&Traffic>, may_create: bool) -> Html {
    html! {
        @if traffic.is_some_and(|traffic| traffic.topics.iter().all(|topic| topic.is_internal)) {
            section.panel.empty.offer {
                h2 { "Start with real data" }
                p {
                    "The sample has 11,045 departures from New York's airports in January 2013. \
                     You can search them, replay them, and consume them in a group."
                }
                @if may_create {
                    .actions {
                        (change::button(context, &LoadSample {}, "Load the sample flights"))
                        a.button href="/new-topic" { "New topic" }
                    }
                } @else {
                    (CommandLine::new(&context.options.choice, "demo").flag("--load", true))
                }
            }
        }
    }
}
