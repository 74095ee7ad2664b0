//! `quire topic delete`: deletes topics, or erases them at once.

use clap::Args;
use quire_client::{Client, DeletedTopic, Error, ErrorCode};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::needs::{self, Records, Removal};
use quire_command::output::{self, one_line};
use quire_command::topic::partitions::record_count;
use quire_command::topic::{readers, remains, undeletion};
use quire_command::{advice, connect, time};
use serde::Serialize;

use crate::question;

/// Topics to delete.
#[derive(Debug, Args)]
#[command(after_help = "\
'quire topic undelete' brings a topic back, by default for 24 hours.

Examples:
  quire topic delete flights
  quire topic delete customers --purge --yes")]
pub struct DeleteArgs {
    /// Their names
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Succeed if a topic is not there
    #[arg(long)]
    if_exists: bool,
    /// Erase them at once from the disks and the archive, with their dead letters and deleted namesakes; an id erases only that topic
    #[arg(long)]
    purge: bool,
    /// Do not ask; a script needs this only if a reader still needs the records, or a running group could then skip some
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct DeletedJson<'a> {
    name: &'a str,
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remains: Vec<String>,
}

pub(super) async fn run(client: &Client, args: &DeleteArgs) -> Result<(), Failure> {
    let earlier = find_purged_earlier(client, args).await;
    let readers::ReaderNotes { sentences: mut reader_notes, may_skip } =
        readers::before_deletion(&client.admin(), &args.topics).await;
    let records = Vec::from_iter(args.topics.iter().map(|topic| Records::all(topic)));
    let needs = match args.purge {
        true => needs::find_for_purge(&client.admin(), &args.topics).await,
        false => needs::find(&client.admin(), Removal::Deletion, &records).await,
    };
    needs.lines().iter().for_each(|line| output::note(line));
    let is_asked = !args.yes && (may_skip || !needs.warnings.is_empty() || question::is_interactive());

    // Check all names first, so that a typo in one deletes nothing.
    if is_asked || args.topics.len() > 1 {
        let mut found = describe_all(client, args).await?;
        found.extend(earlier.iter().map(describe_deleted));
        let found = found.join(", ");
        let question =
            if args.purge { format!("erase {found} permanently?") } else { format!("delete {found}?") };
        if is_asked && !found.is_empty() {
            reader_notes.drain(..).for_each(|note| output::note(&note));
            question::require_confirmation(&question, "nothing deleted")?;
        }
    }

    let mut remains = Vec::new();
    for name in &args.topics {
        let mut result = delete_one(client, args, name).await?;
        let mut notes = Vec::new();
        if result.deleted && !args.purge {
            (result.kept_bytes, notes) = describe_way_back(client, name).await;
        }
        if args.output.json {
            output::print_json(&result)?;
        } else if result.deleted {
            output::print(&format!("{} {name}\n", if args.purge { "purged" } else { "deleted" }))?;
            for topic in earlier.iter().filter(|topic| topic.name == *name) {
                output::print(&format!("purged {}\n", describe_deleted(topic)))?;
            }
            result.remains.retain(|note| !remains.contains(note));
            notes.iter().chain(&result.remains).for_each(|note| output::note(note));
            remains.extend(result.remains);
        } else {
            output::note(&format!("there is no topic \"{}\"", one_line(name)));
        }
        if result.deleted {
            reader_notes.drain(..).for_each(|note| output::note(&note));
        }
    }
    Ok(())
}

/// Returns the deleted topics that a purge takes with a live one of the same name.
async fn find_purged_earlier(client: &Client, args: &DeleteArgs) -> Vec<DeletedTopic> {
    if !args.purge {
        return Vec::new();
    }
    let admin = client.admin();
    let (deleted, live) = (
        admin.list_deleted_topics().await.unwrap_or_default(),
        admin.list_topics().await.unwrap_or_default(),
    );
    let is_taken = |topic: &DeletedTopic| {
        args.topics.contains(&topic.name) && live.iter().any(|it| it.name == topic.name)
    };
    deleted.topics.into_iter().filter(is_taken).collect()
}

fn describe_deleted(topic: &DeletedTopic) -> String {
    format!("the earlier {} that was deleted at {}", topic.name, time::show_seconds(topic.deleted_at))
}

async fn describe_all(client: &Client, args: &DeleteArgs) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for name in &args.topics {
        match client.admin().describe_topic_at_leaders(name).await {
            Ok(topic) => found.push(format!("{} ({})", topic.name, record_count(&topic))),
            // Only a broker can check whether a restore point still has the topic.
            Err(error) if args.purge && is_unknown_topic(&error) => {
                found.push(format!("the deleted topics of {}", one_line(name)))
            }
            Err(error) if args.if_exists && is_unknown_topic(&error) => {}
            Err(error) => return Err(connect::existing_topic_failure(name, error)),
        }
    }
    Ok(found)
}

async fn delete_one<'a>(
    client: &Client,
    args: &DeleteArgs,
    name: &'a str,
) -> Result<DeletedJson<'a>, Failure> {
    let admin = client.admin();
    let result = if args.purge {
        remains::purge(&admin, name).await
    } else {
        admin.delete_topic(name).await.map(|()| Vec::new())
    };
    let (deleted, remains) = match result {
        Ok(remains) => (true, remains),
        Err(error) if args.if_exists && is_unknown_topic(&error) => (false, Vec::new()),
        // The error of a describe request suggests the nearest name.
        Err(error) if is_unknown_topic(&error) => {
            let described = admin.describe_topic_metadata(name).await;
            return Err(connect::existing_topic_failure(name, described.err().unwrap_or(error)));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(DeletedJson { name, deleted, kept_bytes: None, remains })
}

/// Returns the bytes that the deleted topic keeps, and the notes about it.
async fn describe_way_back(client: &Client, name: &str) -> (Option<u64>, Vec<String>) {
    let Ok(deleted) = client.admin().list_deleted_topics().await else { return (None, Vec::new()) };
    let named = Vec::from_iter(deleted.topics.iter().filter(|topic| topic.name == name));
    let (Some(topic), false) = (named.last(), deleted.undelete_time.is_zero()) else {
        return (
            None,
            vec!["its files are removed after the broker's grace period, 60 s by default".to_owned()],
        );
    };

    let selector = if named.len() == 1 { name.to_owned() } else { topic.id.to_string() };
    let mut notes = vec![format!(
        "unless a disk is nearly full, you can bring it back within {}: {}",
        time::format_duration(deleted.undelete_time),
        advice!("topic undelete {}", selector)
    )];
    if topic.size_bytes != Some(0) {
        notes.push(format!(
            "it keeps {} on the disks until then; to erase it now, without a way back: {}",
            topic.size_bytes.map_or("its files".to_owned(), output::bytes),
            undeletion::purge_command(topic)
        ));
    }
    (topic.size_bytes, notes)
}

fn is_unknown_topic(error: &Error) -> bool {
    error.code() == Some(ErrorCode::UnknownTopic)
}
