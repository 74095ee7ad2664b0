//! Dismisses a group's losses.

use std::sync::Arc;

use maud::html;
use quire_command::failure::Failure;
use quire_command::group::explain::describe_loss;
use quire_command::group::losses::open_losses;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view;

/// The most losses that the preview lists.
const LOSSES_MAX: usize = 10;

#[derive(Serialize, Deserialize)]
pub struct DismissLosses {
    #[serde(default)]
    pub name: String,
    /// The time of the latest loss that the preview has shown. Later ones stay.
    #[serde(default)]
    pub until: i64,
}

impl Change for DismissLosses {
    const PATH: &'static str = "/changes/dismiss-losses";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let losses = open_losses(&context.client, &self.name).await?;
        self.until = losses.iter().map(|loss| loss.at.0).max().unwrap_or_default();
        let effect = html! {
            @for loss in losses.iter().take(LOSSES_MAX) { p { (view::text(&describe_loss(loss))) } }
            @if losses.len() > LOSSES_MAX { p { "And " (losses.len() - LOSSES_MAX) " more." } }
            @if losses.is_empty() {
                p { "The group has no losses." }
            } @else {
                p.muted { "Dismissing removes the losses from the status and the alerts, for all users. It delivers no record." }
            }
        };
        Ok(Preview {
            title: format!("Dismiss the losses of group {}?", self.name),
            effect,
            command: Some(CommandLine::new(&context.options.choice, "group dismiss").argument(&self.name)),
            confirmation: if losses.is_empty() {
                Confirmation::NothingToDo
            } else {
                Confirmation::Normal("Dismiss")
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let mut losses = open_losses(&context.client, &self.name).await?;
        losses.retain(|loss| loss.at.0 <= self.until);
        context.client.admin().dismiss_group_losses(&self.name, &losses).await?;
        Ok(Outcome::done(format!("Dismissed the losses of group {}.", self.name)))
    }
}
