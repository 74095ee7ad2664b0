//! Lists the deleted topics, and brings one back.

use std::sync::Arc;

use axum::extract::State;
use maud::{Markup, html};
use quire_client::DeletedTopic;
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use serde::{Deserialize, Serialize};

use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view::{self, Page, PageError, Section};

/// The path is not under `/topics`, where it would hide the page of a topic with the same name.
pub const PATH: &str = "/deleted-topics";
const TITLE: &str = "Deleted topics";
const COLUMNS: [(&str, &str); 5] = [
    ("Topic", "wide"),
    ("Partitions", "number optional"),
    ("Deleted", "optional"),
    ("Kept until", ""),
    ("Undelete as", ""),
];

#[derive(Serialize, Deserialize)]
pub struct UndeleteTopic {
    topic_id: String,
    name: String,
}

pub async fn page(State(context): State<Arc<Context>>) -> Result<Page, PageError> {
    let deleted = context.client.admin().list_deleted_topics().await.map_err(Failure::from)?;
    let columns = &COLUMNS[..COLUMNS.len() - usize::from(!context.allows_changes())];
    let body = html! {
        (view::heading(TITLE, html! {}))
        @if deleted.topics.is_empty() {
            (view::empty_state("No deleted topic is kept, or none that you may see."))
        } @else {
            .panel { (view::table(TITLE, columns, html! { @for topic in deleted.topics.iter().rev() { (render_row(&context, topic)) } })) }
            p.muted { "A topic is removed earlier if a disk fills up, or if many more are deleted." }
        }
    };
    Ok(Page::new(Section::Topics, TITLE, body))
}

fn render_row(context: &Context, topic: &DeletedTopic) -> Markup {
    let fields = html! {
        input type="hidden" name="topic_id" value=(topic.id);
        .toolbar { input name="name" value=(topic.name) aria-label="Name" required autocomplete="off"; button { "Undelete" } }
    };
    html! {
        tr {
            td.wide { (view::text(&topic.name)) }
            td.number.optional { (thousands(topic.partitions.into())) }
            td.optional { (view::timestamp(topic.deleted_at)) }
            td { (view::timestamp(topic.expires_at)) }
            @if context.allows_changes() { td { (change::form::<UndeleteTopic>(context, fields)) } }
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
