//! Purges a topic, and names the copies of its records that remain.

use quire_client::mirror::TopicSelection;
use quire_client::{Admin, Error};
use quire_protocol::{SET_ASIDE_INFIX, command};

use crate::advice;
use crate::archive;
use crate::output::one_line;

const COPIES_NOTE: &str = "mirrors, dead-letter topics that list no origins, \
     and topics that were replayed or restored from it keep their copies";
const STANDBY_NAMES_NOTE: &str = "if the topic had a former name, or its name is in use again, \
     find its copies among the standby's deleted topics, and purge them by their ids";
const VERSIONS_NOTE: &str = "a bucket with versioning keeps old versions";
const UNCHECKED_NOTE: &str =
    "the bucket could not be checked: restored records may stay in the lost cluster's folder";

/// Purges the topics of a name, or a deleted topic by its id. Returns a sentence for each remaining copy, and for the erased letters.
///
/// # Errors
/// If the purge fails.
pub async fn purge(admin: &Admin, name: &str) -> Result<Vec<String>, Error> {
    let before = admin.list_deleted_topics().await.unwrap_or_default().topics;
    let mirrors =
        admin.describe_mirrors(&TopicSelection::Named(vec![name.to_owned()])).await.unwrap_or_default();
    let remains = admin.purge_topic_with_remains(name).await?;
    let by_id = before.iter().find(|topic| topic.id.to_string() == name);
    let name = by_id.map_or(name, |topic| &topic.name);

    let erased = remains.letter_topics.iter();
    let mut notes = Vec::from_iter(
        erased.map(|topic| format!("topic {topic} had its dead letters or retries, and was erased too")),
    );
    let absent = remains.absent_brokers.iter();
    notes.extend(absent.map(|id| format!("broker {id} is down, and keeps its files until it returns")));

    // A purge by name would also erase a newer topic of that name.
    let remedy = match by_id {
        Some(_) => {
            format!("purge it there by its id, from: {}", command!("topic list --deleted --profile STANDBY"))
        }
        None => format!(
            "with that cluster's profile, run: {}",
            command!("topic delete {} --purge --profile STANDBY", name)
        ),
    };
    for (id, client) in &remains.standbys {
        let user = if client.is_empty() { String::new() } else { format!(" (user {client})") };
        notes.push(one_line(&format!(
            "the standby cluster {id}{user} keeps its copy; unless it was promoted, {remedy}"
        )));
    }
    if !remains.standbys.is_empty() {
        notes.push(STANDBY_NAMES_NOTE.to_owned());
    }
    for mirror in mirrors.iter().filter(|mirror| !remains.standbys.contains_key(&mirror.source_cluster_id)) {
        notes.push(format!(
            "the topic was mirrored from \"{}\", which this purge does not change",
            mirror.source
        ));
    }

    let prefix = format!("{name}{SET_ASIDE_INFIX}");
    let live = admin.list_topics().await.unwrap_or_default().into_iter().map(|topic| topic.name);
    let deleted =
        admin.list_deleted_topics().await.unwrap_or_default().topics.into_iter().map(|topic| topic.name);
    let set_aside = live.chain(deleted).filter(|other| other.starts_with(&prefix));
    notes.extend(
        set_aside
            .map(|other| format!("topic {other} keeps the records that were sent while {name} was deleted")),
    );

    let status = archive::find_enabled(admin).await;
    let url = status.as_ref().and_then(|status| status.url.as_deref());
    notes.extend(remains.archive_clusters.iter().flatten().map(|cluster| describe_folder(url, cluster)));
    if let Some(status) = status {
        if remains.archive_clusters.is_none() {
            notes.push(UNCHECKED_NOTE.to_owned());
        }
        notes.extend(
            status
                .problems
                .iter()
                .map(|problem| format!("the bucket's objects may stay: {}", one_line(problem))),
        );
        notes.push(VERSIONS_NOTE.to_owned());
    }
    notes.push(COPIES_NOTE.to_owned());
    Ok(notes)
}

/// The command is a dry run, because a prune also removes that cluster's backup.
fn describe_folder(url: Option<&str>, cluster: &str) -> String {
    let fact = format!(
        "records stay in the archive's folder of cluster {}, until that folder is pruned",
        one_line(cluster)
    );
    // Only administrators get the URL.
    let Some(url) = url else { return fact };
    format!("{fact}; see: {}", advice!("archive prune {} --cluster {} --dry-run", url, cluster))
}
