//! Deletes a topic.

use std::sync::Arc;

use maud::{Html, html};
use quire_command::failure::Failure;
use quire_command::needs::{self, Records, Removal};
use quire_command::output::{bytes, counted};
use quire_command::topic::partitions::record_count;
use quire_command::topic::readers;
use quire_command::{connect, time};
use serde::{Deserialize, Serialize};

use super::lookup;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view;

#[derive(Serialize, Deserialize)]
pub struct DeleteTopic {
    topic: String,
    #[serde(default)]
    topic_id: String,
    /// The preview's [`change::encode_warnings`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    warned: String,
}

pub fn render_panel(context: &Context, topic: &str) -> Html {
    let fields = html! {
        input type="hidden" name="topic" value=(topic);
        p.muted { "Deletes the topic with all its records." }
        button { "Delete the topic" }
    };
    view::panel("Delete", html! { .padded { (change::form::<DeleteTopic>(context, fields)) } })
}

impl Change for DeleteTopic {
    const PATH: &'static str = "/changes/delete-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let described = context.client.admin().describe_topic_at_leaders(&self.topic).await;
        let topic = described.map_err(|error| connect::existing_topic_failure(&self.topic, error))?;
        lookup::check_unprotected(&topic)?;
        self.topic_id = topic.id.to_string();
        let command = CommandLine::new(&context.options.choice, "topic delete").argument(&self.topic);
        let kept_for = context.client.admin().list_deleted_topics().await.unwrap_or_default().undelete_time;
        let disk_bytes = topic
            .partitions
            .iter()
            .map(|partition| partition.size_bytes * partition.replicas.len() as u64)
            .sum();
        let notes = readers::before_deletion(&context.client.admin(), std::slice::from_ref(&self.topic))
            .await
            .sentences;
        let needs =
            needs::find(&context.client.admin(), Removal::Deletion, &[Records::all(&self.topic)]).await;
        self.warned = change::encode_warnings(&needs);
        Ok(Preview {
            title: format!("Delete topic {}?", self.topic),
            effect: html! {
                p {
                    "This deletes " (counted(topic.partitions.len() as u64, "partition")) " and all records ("
                    strong { (record_count(&topic)) } "). "
                    @if kept_for.is_zero() {
                        "They cannot be brought back."
                    } @else {
                        "The topic can be undeleted for " (time::format_duration(kept_for)) ", unless a disk fills up. "
                        "It keeps " (bytes(disk_bytes)) " on the disks until then; " code { "--purge" } " erases it at once."
                    }
                }
                (change::render_needs(&needs))
                @for note in &notes { p.notice { (view::text(note)) } }
            },
            command: Some(command.flag("--yes", true)),
            confirmation: Confirmation::Destructive("Delete"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let records = [Records::all(&self.topic)];
        let needs = needs::find(&context.client.admin(), Removal::Deletion, &records).await;
        change::check_warned(&self.warned, &needs)?;

        // The request names no id, so the check comes immediately before it.
        lookup::describe_same(context, &self.topic, &self.topic_id).await?;
        let deleted = context.client.admin().delete_topic(&self.topic).await;
        deleted.map_err(|error| connect::existing_topic_failure(&self.topic, error))?;
        Ok(Outcome::done(format!("Deleted topic {}.", self.topic)).at("/topics".to_owned()))
    }
}
