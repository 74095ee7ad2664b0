//! `quire topic undelete` and `quire topic list --deleted`.

use clap::Args;
use quire_client::{Client, DeletedTopic, ErrorCode};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, counted, one_line, thousands};
use quire_command::time;
use serde_json::json;

use super::{TopicJson, format_headline};
use crate::retry::retry_if_outcome_unknown;

const LIST_HINT: &str = "see what can come back: quire topic list --deleted";

/// A deleted topic.
#[derive(Debug, Args)]
#[command(after_help = "\
Records, offsets, settings and the archive return, and each group continues at its next record.

Examples:
  quire topic undelete flights
  quire topic undelete flights --as flights-old")]
pub struct UndeleteArgs {
    /// Its name; or its id, for an earlier one of several topics that had the name
    topic: String,
    /// Give it this name, if its own was taken since
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &UndeleteArgs) -> Result<(), Failure> {
    let admin = client.admin();
    let deleted = admin.list_deleted_topics().await?;
    let is_named = |topic: &&DeletedTopic| topic.name == args.topic || topic.id.to_string() == args.topic;
    let named = Vec::from_iter(deleted.topics.iter().filter(is_named));
    let Some((topic, earlier)) = named.split_last() else {
        let failure = Failure::failed(format!("no deleted topic \"{}\" is kept", one_line(&args.topic)));
        return Err(match deleted.undelete_time.is_zero() {
            true => {
                failure.hint("deletions are final here: broker.undelete_ms is 0, or a broker is not upgraded")
            }
            false => failure.hint(LIST_HINT),
        });
    };
    let name = args.new_name.as_deref().unwrap_or(&topic.name);
    let undeleted = retry_if_outcome_unknown(|| admin.undelete_topic(topic.id, name)).await;
    let undeleted = undeleted.map_err(|error| match error.code() {
        Some(ErrorCode::TopicAlreadyExists) => {
            Failure::failed(format!("another topic has the name \"{}\" now", one_line(name)))
                .hint("choose a name with --as NAME")
        }
        _ => error.into(),
    })?;
    if args.output.json {
        return output::print_json(&TopicJson::from(&admin.describe_topic(name).await.unwrap_or(undeleted)));
    }
    output::print(&format!("undeleted {}\n", format_headline(&undeleted, Palette::stdout())))?;
    if !earlier.is_empty() {
        let (at, others) = (time::show(topic.deleted_at), counted(earlier.len() as u64, "earlier topic"));
        output::note(&format!(
            "this is the topic that was deleted at {at}; {others} had its name; {LIST_HINT}"
        ));
    }
    Ok(())
}

pub(super) async fn list(client: &Client, format: &JsonArg) -> Result<(), Failure> {
    let topics = client.admin().list_deleted_topics().await?.topics;
    if format.json {
        return topics.iter().try_for_each(|topic| {
            output::print_json(&json!({
                "name": topic.name,
                "id": topic.id.to_string(),
                "partitions": topic.partitions,
                "deleted_at": topic.deleted_at.0,
                "expires_at": topic.expires_at.0,
            }))
        });
    }
    if topics.is_empty() {
        output::note("no deleted topic is kept");
        return Ok(());
    }
    let columns = [
        ("TOPIC", Align::Left),
        ("PARTITIONS", Align::Right),
        ("DELETED", Align::Left),
        ("KEPT UNTIL", Align::Left),
        ("ID", Align::Left),
    ];
    let mut table = Table::new(&columns).optional_columns(&["PARTITIONS"]);
    for topic in &topics {
        let [deleted, expires] = [topic.deleted_at, topic.expires_at].map(time::show_seconds);
        table.row(vec![
            topic.name.clone(),
            thousands(topic.partitions.into()),
            deleted,
            expires,
            topic.id.to_string(),
        ]);
    }
    let has_same_names =
        topics.iter().enumerate().any(|(at, topic)| topics[..at].iter().any(|it| it.name == topic.name));
    let table = if has_same_names || output::is_verbose() { table } else { table.without_column("ID") };
    output::print(&table.render(Palette::stdout()))
}
