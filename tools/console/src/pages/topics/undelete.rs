//! Lists the deleted topics, and brings one back.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use maud::{Html, html};
use quire_client::{DeletedTopic, ErrorCode, UndeletedTopic};
use quire_command::access_preview;
use quire_command::advice;
use quire_command::failure::Failure;
use quire_command::output::{bytes, counted, thousands};
use quire_command::time;
use quire_command::topic::partitions::record_count;
use quire_command::topic::undeletion;
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use super::purge::PurgeTopic;
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view::{self, Page, PageError, Section};

/// The path is not under `/topics`, where it would hide the page of a topic with the same name.
pub const PATH: &str = "/deleted-topics";
const TITLE: &str = "Deleted topics";
/// A read-only console leaves out the last one.
const COLUMNS: [(&str, &str); 7] = [
    ("Topic", "wide"),
    ("Partitions", "number optional"),
    ("Records", "number optional"),
    ("On disks", "number"),
    ("Deleted (UTC)", "optional"),
    ("Kept for", "optional"),
    ("Actions", ""),
];

#[derive(Default, Serialize, Deserialize)]
pub struct UndeleteTopic {
    topic_id: String,
    /// Empty for the topic's own name.
    #[serde(default)]
    name: String,
    /// Whether the preview has shown the newer topic that has the name.
    #[serde(default)]
    sets_aside: bool,
}

pub async fn page(State(context): State<Arc<Context>>) -> Result<Page, PageError> {
    let admin = context.client.admin();
    let deleted = admin.list_deleted_topics().await.map_err(Failure::from)?;
    let taken =
        admin.list_topics().await.map_err(Failure::from)?.into_iter().map(|topic| topic.name).collect_set();

    let columns = &COLUMNS[..COLUMNS.len() - usize::from(!context.allows_changes())];
    let rows = html! { @for topic in deleted.topics.iter().rev() { (render_row(&context, topic, taken.contains(&topic.name))) } };
    let total = deleted.topics.iter().filter_map(|topic| topic.size_bytes).sum();
    let body = html! {
        (view::heading(TITLE, html! {}))
        @for topic in &deleted.undeleted { (render_newcomer(&context, topic)) }
        @if deleted.topics.is_empty() {
            (view::empty_state("No deleted topic is kept, or none that you may see."))
        } @else {
            .panel { (view::table(TITLE, columns, rows)) }
            p.muted {
                "These topics keep " (bytes(total)) " on the disks. " code { (advice!("topic delete ID --purge")) } " erases one at once. "
                "A topic is also removed early if a disk fills up, or if many more are deleted."
            }
            @if context.allows_changes() { (render_renaming(&context, &deleted.topics)) }
        }
    };
    Ok(Page::new(Section::Topics, TITLE, body))
}

/// Returns the page for any address of a topic that does not exist, if a deleted one had that name.
pub async fn offer(context: &Context, uri: &Uri) -> Option<Page> {
    let name: &str = &address::topic_of(uri)?;
    // A newer topic can have the name, and lack only the requested record.
    if context.client.admin().describe_topic_metadata(name).await.err()?.code()
        != Some(ErrorCode::UnknownTopic)
    {
        return None;
    }

    let deleted = context.client.admin().list_deleted_topics().await.ok()?;
    let topic =
        deleted.topics.iter().filter(|topic| topic.name == name).max_by_key(|topic| topic.deleted_at)?;
    let body = html! {
        (view::heading(view::text(name), html! {}))
        section.panel.padded {
            p {
                "This topic was deleted at " (view::timestamp(topic.deleted_at)) " UTC. It is among the "
                a href=(PATH) { "deleted topics" } " until " (view::timestamp(topic.expires_at)) "."
            }
            (change::button(context, &UndeleteTopic { topic_id: topic.id.to_string(), ..Default::default() }, "Undelete"))
        }
    };
    Some(Page::new(Section::Topics, name, body))
}

pub(super) async fn find_deleted(context: &Context, id: &str) -> Result<DeletedTopic, Failure> {
    let mut deleted = context.client.admin().list_deleted_topics().await?.topics.into_iter();
    deleted
        .find(|topic| topic.id.to_string() == id)
        .ok_or_else(|| Failure::failed("this deleted topic is no longer kept"))
}

fn render_row(context: &Context, topic: &DeletedTopic, is_name_taken: bool) -> Html {
    let left = Duration::from_millis(topic.expires_at.0.saturating_sub(time::now().0).max(0) as u64);
    let figure = |text: Option<String>| text.map_or_else(|| view::absent("unknown"), |text| html! { (text) });
    html! {
        tr {
            td.wide title={ "id " (topic.id) } { (view::text(&topic.name)) @if is_name_taken { " " (view::absent("name in use")) } }
            td.number.optional { (thousands(topic.partitions.into())) }
            td.number.optional { (figure(topic.records.map(thousands))) }
            td.number { (figure(topic.size_bytes.map(bytes))) }
            td.optional { (view::timestamp(topic.deleted_at)) }
            td.optional title={ "until " (time::show_seconds(topic.expires_at)) } { (time::format_duration(left)) }
            @if context.allows_changes() {
                td {
                    (change::button(context, &UndeleteTopic { topic_id: topic.id.to_string(), ..Default::default() }, "Undelete")) " "
                    (change::button(context, &PurgeTopic { topic_id: topic.id.to_string() }, "Purge"))
                }
            }
        }
    }
}

fn render_renaming(context: &Context, topics: &[DeletedTopic]) -> Html {
    let choice = html! {
        select name="topic_id" {
            @for topic in topics.iter().rev() {
                option value=(topic.id) { (topic.name) ", " (time::show_seconds(topic.deleted_at)) }
            }
        }
    };
    let fields = html! {
        (view::field("Deleted topic", choice))
        (view::field("New name", html! { input name="name" required autocomplete="off"; }))
        button { "Undelete under this name" }
    };
    view::panel(
        "Undelete under another name",
        html! { .padded { (change::form::<UndeleteTopic>(context, fields)) } },
    )
}

fn render_newcomer(context: &Context, topic: &UndeletedTopic) -> Html {
    let Some(newcomer) = &topic.set_aside else { return html! {} };
    let command =
        CommandLine::new(&context.options.choice, "replay").argument(newcomer).option("--into", &topic.name);
    let command = command
        .flag("--flat-out", true)
        .flag("--keep-newer-keys", true)
        .option("--skip-copied", undeletion::replay_offsets(topic));
    let body = html! {
        .padded {
            p {
                a href=(address::topic(newcomer)) { (view::text(newcomer)) } " has the records that were sent while "
                a href=(address::topic(&topic.name)) { (view::text(&topic.name)) } " was deleted. Append them, and then delete it."
            }
            (command)
        }
    };
    view::panel("Set aside", body)
}

impl Change for UndeleteTopic {
    const PATH: &'static str = "/changes/undelete-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = find_deleted(context, &self.topic_id).await?;
        self.name = self.name.trim().to_owned();
        let new_name = Some(&self.name).filter(|name| !name.is_empty());
        let newcomer = match new_name {
            Some(_) => None,
            None => context.client.admin().describe_topic_at_leaders(&topic.name).await.ok(),
        };
        self.sets_aside = newcomer.is_some();
        let copy = access_preview::copy_of(&topic.name, new_name.unwrap_or(&topic.name));
        let opened = context.client.admin().preview_access(copy).await.unwrap_or_default().warnings;
        let command = CommandLine::new(&context.options.choice, "topic undelete").argument(topic.id);
        Ok(Preview {
            title: format!("Undelete topic {}?", topic.name),
            effect: html! {
                p {
                    "This brings back " (counted(topic.partitions.into(), "partition"))
                    @if let Some(name) = new_name { " as " strong { (view::text(name)) } }
                    ", with the records and settings. Each group continues at its committed offsets."
                }
                @for warning in &opened { p.notice.warning { (view::text(warning)) } }
                @if let Some(newcomer) = &newcomer {
                    p {
                        "A newer topic has this name (" (record_count(newcomer)) "). It becomes "
                        strong { (view::text(&undeletion::set_aside_name(&topic))) } ", and its clients move to the undeleted topic."
                    }
                }
            },
            command: Some(command.flag("--set-aside", self.sets_aside).optional("--as", new_name)),
            confirmation: Confirmation::Normal("Undelete"),
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let admin = context.client.admin();
        let deleted = find_deleted(context, &self.topic_id).await?;
        let aside = undeletion::set_aside_name(&deleted);
        let topic = match self.name.as_str() {
            "" => admin.undelete_topic_in_place(&deleted, &aside, self.sets_aside).await?,
            name => admin.undelete_topic(deleted.id, name).await?,
        };

        let topic = admin.describe_topic_at_leaders(&topic.name).await.unwrap_or(topic);
        let undeleted = admin
            .list_deleted_topics()
            .await?
            .undeleted
            .into_iter()
            .find(|undeleted| undeleted.id == topic.id);
        let mut sentences = vec![format!("Undeleted topic {}", topic.name)];
        sentences.extend(undeletion::list_topic_warnings(&topic, undeleted.as_ref()));
        sentences
            .extend(undeletion::move_sent_letters(&admin, &deleted.name, &topic, undeleted.as_ref()).await);
        sentences.extend(undeletion::wait_for_groups(&admin, &topic).await.sentences);

        // This page shows the replay of the newer topic.
        let has_newcomer = undeleted.is_some_and(|undeleted| undeleted.set_aside.is_some());
        let address = if has_newcomer { PATH.to_owned() } else { address::topic(&topic.name) };
        let message = sentences.join("; ") + ".";
        Ok(if sentences.len() == 1 { Outcome::done(message) } else { Outcome::warning(message) }.at(address))
    }
}
