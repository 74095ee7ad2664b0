//! Deletes a group and its committed offsets.

use std::sync::Arc;

use maud::html;
use quire_command::failure::Failure;
use quire_command::group::delete_failure;
use quire_command::group::deletion::GroupDeletion;
use quire_command::output::counted;
use serde::{Deserialize, Serialize};

use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;

#[derive(Serialize, Deserialize)]
pub struct DeleteGroup {
    #[serde(default)]
    pub name: String,
    /// The preview's [`change::encode_warnings`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warned: String,
}

impl Change for DeleteGroup {
    const PATH: &'static str = "/changes/delete-group";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let plan = GroupDeletion::plan(&context.client, &self.name, &[]).await?;
        self.warned = change::encode_warnings(&plan.needs);
        Ok(Preview {
            title: format!("Delete group {}?", self.name),
            effect: html! {
                p {
                    "The group loses its committed offsets in " (counted(plan.partitions, "partition"))
                    " of " (counted(plan.topics.len() as u64, "topic")) ". No record is deleted. "
                    "A consumer that joins under this name later starts as in a new group."
                }
                (change::render_needs(&plan.needs))
            },
            command: Some(CommandLine::new(&context.options.choice, "group delete").argument(&self.name)),
            confirmation: Confirmation::Destructive("Delete group"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let plan = GroupDeletion::plan(&context.client, &self.name, &[]).await?;
        change::check_warned(&self.warned, &plan.needs)?;

        if let Err(error) = context.client.admin().delete_group(&self.name).await {
            return Err(delete_failure(&context.client, &self.name, error).await);
        }
        Ok(Outcome::done(format!("Deleted group {}.", self.name)).at("/groups".to_owned()))
    }
}
