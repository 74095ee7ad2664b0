//! Erases a deleted topic.

use std::sync::Arc;

use maud::html;
use quire_command::failure::Failure;
use quire_command::needs;
use quire_command::output::bytes;
use quire_command::time;
use quire_command::topic::remains;
use serde::{Deserialize, Serialize};

use super::undelete::find_deleted;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;

#[derive(Serialize, Deserialize)]
pub struct PurgeTopic {
    pub topic_id: String,
}

impl Change for PurgeTopic {
    const PATH: &'static str = "/changes/purge-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = find_deleted(context, &self.topic_id).await?;
        let needs = needs::find_for_purge(&context.client.admin(), &[topic.id.to_string()]).await;
        let command = CommandLine::new(&context.options.choice, "topic delete").argument(topic.id);
        Ok(Preview {
            title: format!("Purge the deleted topic {}?", topic.name),
            effect: html! {
                p {
                    "This erases the topic that was deleted at " (time::show_seconds(topic.deleted_at)) " from the disks and the archive"
                    @if let Some(size) = topic.size_bytes { ", and frees " strong { (bytes(size)) } }
                    ". It cannot be brought back. Other topics of this name stay."
                }
                (change::render_needs(&needs))
            },
            command: Some(command.flag("--purge", true).flag("--if-exists", true)),
            confirmation: Confirmation::Destructive("Purge"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let topic = find_deleted(context, &self.topic_id).await?;
        let remains = remains::purge(&context.client.admin(), &self.topic_id).await?;
        Ok(Outcome::done(format!(
            "Purged the deleted topic {}. Note that {}.",
            topic.name,
            remains.join("; ")
        )))
    }
}
