//! Lists the deleted topics, and brings one back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use maud::{Markup, html};
use quire_client::DeletedTopic;
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::time;
use serde::{Deserialize, Serialize};

use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view::{self, Page, PageError, Section};

/// The path is not under `/topics`, where it would hide the page of a topic with the same name.
pub const PATH: &str = "/deleted-topics";
const TITLE: &str = "Deleted topics";
const COLUMNS: [(&str, &str); 4] =
    [("Topic", "wide"), ("Partitions", "number optional"), ("Deleted (UTC)", "optional"), ("Kept for", "")];

#[derive(Serialize, Deserialize)]
pub struct UndeleteTopic {
    topic_id: String,
    name: String,
}

pub async fn page(State(context): State<Arc<Context>>) -> Result<Page, PageError> {
    let admin = context.client.admin();
    let deleted = admin.list_deleted_topics().await.map_err(Failure::from)?;
    let taken = BTreeSet::from_iter(
        admin.list_topics().await.map_err(Failure::from)?.into_iter().map(|topic| topic.name),
    );
    let rows = html! { @for topic in deleted.topics.iter().rev() { (render_row(&context, topic, taken.contains(&topic.name))) } };
    let body = html! {
        (view::heading(TITLE, html! {}))
        @if deleted.topics.is_empty() {
            (view::empty_state("No deleted topic is kept, or none that you may see."))
        } @else {
            .panel { (view::table(TITLE, &COLUMNS, rows)) }
            p.muted { "A topic is removed earlier if a disk fills up, or if many more are deleted." }
        }
    };
    Ok(Page::new(Section::Topics, TITLE, body))
}

fn render_row(context: &Context, topic: &DeletedTopic, is_name_taken: bool) -> Markup {
    let left = Duration::from_millis(topic.expires_at.0.saturating_sub(time::now().0).max(0) as u64);
    let fields = html! {
        input type="hidden" name="topic_id" value=(topic.id);
        @if is_name_taken {
            (view::field("Its name is taken; new name", html! { input name="name" required autocomplete="off"; }))
        } @else {
            input type="hidden" name="name" value=(topic.name);
        }
        button { "Undelete" }
    };
    html! {
        tr {
            td.wide { (view::text(&topic.name)) (change::form::<UndeleteTopic>(context, fields)) }
            td.number.optional { (thousands(topic.partitions.into())) }
            td.optional { (view::timestamp(topic.deleted_at)) }
            td title={ "until " (time::show_seconds(topic.expires_at)) } { (time::format_duration(left)) }
        }
    }
}

impl UndeleteTopic {
    async fn find(&self, context: &Context) -> Result<DeletedTopic, Failure> {
        let mut deleted = context.client.admin().list_deleted_topics().await?.topics.into_iter();
        deleted
            .find(|topic| topic.id.to_string() == self.topic_id)
            .ok_or_else(|| Failure::failed("this deleted topic is no longer kept"))
    }
}

impl Change for UndeleteTopic {
    const PATH: &'static str = "/changes/undelete-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = self.find(context).await?;
        self.name = self.name.trim().to_owned();
        let mut command =
            CommandLine::new(&context.options.choice, "topic undelete").argument(&self.topic_id);
        if self.name != topic.name {
            command = command.option("--as", &self.name);
        }
        Ok(Preview {
            title: format!("Undelete topic {}?", topic.name),
            effect: html! {
                p {
                    "This brings back " (counted(topic.partitions.into(), "partition")) " as " strong { (view::text(&self.name)) }
                    ", with their records and settings. Each group continues at its next record."
                }
            },
            command: Some(command),
            confirmation: Confirmation::Normal("Undelete"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let id = self.find(context).await?.id;
        context.client.admin().undelete_topic(id, &self.name).await?;
        Ok(Outcome {
            message: format!("Undeleted topic {}.", self.name),
            address: Some(address::topic(&self.name)),
        })
    }
}
