//! Deletes a group and its committed offsets.

use std::sync::Arc;

use maud::html;
use quire_command::failure::Failure;
use quire_command::group::{away, delete_failure, group_failure};
use quire_command::output::counted;
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;

#[derive(Serialize, Deserialize)]
pub struct DeleteGroup {
    #[serde(default)]
    pub name: String,
}

impl Change for DeleteGroup {
    const PATH: &'static str = "/changes/delete-group";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let described = context.client.admin().describe_group(&self.name).await;
        let group = described.map_err(|error| group_failure(&self.name, error))?;
        if !group.members.is_empty() {
            return Err(away::not_empty_failure(&group, "delete it"));
        }
        let topics = group.offsets.iter().map(|offset| &offset.topic).collect_set();
        Ok(Preview {
            title: format!("Delete group {}?", self.name),
            effect: html! {
                p {
                    "The group loses its committed offsets in " (counted(group.offsets.len() as u64, "partition"))
                    " of " (counted(topics.len() as u64, "topic")) ". No record is deleted. "
                    "A consumer that joins under this name later starts as in a new group."
                }
            },
            command: Some(CommandLine::new(&context.options.choice, "group delete").argument(&self.name)),
            confirmation: Confirmation::Destructive("Delete group"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        if let Err(error) = context.client.admin().delete_group(&self.name).await {
            return Err(delete_failure(&context.client, &self.name, error).await);
        }
        Ok(Outcome::done(format!("Deleted group {}.", self.name)).at("/groups".to_owned()))
    }
}
