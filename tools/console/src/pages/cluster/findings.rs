//! The page and the command that deal with a finding, and the dismissal of an event.

use std::sync::Arc;

use maud::html;
use quire_client::Finding;
use quire_command::cluster::brokers::stored_events;
use quire_command::failure::Failure;
use quire_protocol::advice::Command;
use quire_protocol::command;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view;

#[derive(Serialize, Deserialize)]
pub struct DismissEvent {
    pub number: u64,
}

/// Returns the title and the address of the page that deals with a finding, unless that page is the list of brokers.
pub fn page_of(finding: &Finding) -> Option<(&'static str, &'static str)> {
    // Only a reset ends a transaction that hangs in a group's offsets.
    let is_about_group = finding.command.as_ref().is_some_and(|command| command.starts_with("group"));
    match finding.check.as_str() {
        _ if is_about_group => Some(("Groups", "/groups")),
        "transaction-hanging" | "transactions-copied" => Some(("Transactions", "/transactions")),
        "records-skipped" | "dead-letters-unchecked" | "dead-letters-without-copies" => {
            Some(("Groups", "/groups"))
        }
        "partitions-below-minimum"
        | "single-replica"
        | "partitioners-disagree"
        | "mirror-failing"
        | "mirror-lagging" => Some(("Topics", "/topics?sort=-health")),
        "users-expiring" => Some(("Users", "/cluster/users")),
        _ => None,
    }
}

/// Returns the command that dismisses an event, or that a condition advises.
pub fn command_of(finding: &Finding) -> Command {
    match (finding.event_number, &finding.command) {
        (Some(number), _) => DismissEvent { number }.command(),
        (None, Some(command)) => command.clone(),
        (None, None) => command!("cluster status"),
    }
}

impl DismissEvent {
    fn command(&self) -> Command {
        command!("cluster dismiss {}", self.number)
    }
}

impl Change for DismissEvent {
    const PATH: &'static str = "/changes/dismiss-event";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let report = super::fetch_report(&context.client).await?;
        let event = stored_events(&report)?.into_iter().find(|(number, _)| *number == self.number);
        let effect = html! {
            @if let Some((_, event)) = event {
                p { strong { (view::text(&event.summary)) } }
                p { (view::text(&event.detail)) }
                p.muted { "Dismissing removes the event from the status and the alerts, for all users. It repairs nothing." }
            } @else {
                p { "The event was dismissed, or a repetition has replaced it." }
            }
        };
        Ok(Preview {
            title: format!("Dismiss event {}?", self.number),
            effect,
            command: Some(CommandLine::of(&context.options.choice, self.command())),
            confirmation: event.map_or(Confirmation::NothingToDo, |_| Confirmation::Normal("Dismiss")),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        context.client.admin().dismiss_events(&[self.number]).await?;
        Ok(Outcome::done(format!("Dismissed event {}.", self.number)))
    }
}
