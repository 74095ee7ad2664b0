//! Decides whether a dead letter may name its origin.
//!
//! Any writer of a dead-letter topic chooses the headers of its records, and a run writes with the operator's permissions. So
//! the headers alone count only if all those writers could write to the origin themselves. Earlier writers and those of a mirror's
//! source are unknown, so the run still warns of each letter that matches no original.
//!
//! The headers of a letter that a pool has sent to a broker are the broker's, but any member of the group can have chosen its content.
//! So that content counts only for a retry in the group's own topic.
//!
//! Otherwise a letter must have the key and value of its original. Without a copy or an original, its group must read the origin's
//! partition, and send its letters to this topic.

use std::collections::{BTreeSet, HashMap};

use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::{AclOperation, Client, DeadLetter, Error, GroupProgress, Permissions};
use quire_protocol::CollectBTree;

use super::topic::{configured_topic, topics_of_group};

/// Headers name the groups, so their number has no other bound.
const GROUPS_MAX: usize = 64;

/// The evidence about the letters of one dead-letter topic. Every method is cancel safe, and returns only retriable errors.
#[derive(Default)]
pub(super) struct LetterTrust {
    /// `None` before the first letter.
    writers: Option<Writers>,
    /// Whether all writers may write to each origin.
    origins: HashMap<String, bool>,
    /// The partitions that each group reads; none unless the group sends its letters to this topic. The key says whether the
    /// letters are those of a share group.
    groups: HashMap<(String, bool), Vec<GroupProgress>>,
}

enum Writers {
    Known(BTreeSet<String>),
    /// The operator may not list the permissions.
    Unknown,
}

impl LetterTrust {
    /// Whether every user that may write to the topic `letters` may also write to `origin`.
    pub(super) async fn writers_may_write(
        &mut self,
        client: &Client,
        letters: &str,
        origin: &str,
    ) -> Result<bool, Error> {
        if let Some(known) = self.origins.get(origin) {
            return Ok(*known);
        }
        let admin = client.admin();
        if self.writers.is_none() {
            let permissions = unless_refused(admin.list_permissions().await)?;
            self.writers = Some(
                permissions.map_or(Writers::Unknown, |it| Writers::Known(possible_writers(&it, letters))),
            );
        }
        let Some(Writers::Known(writers)) = &self.writers else { return Ok(false) };
        let mut may_write = true;
        for writer in writers {
            let check = admin.check_acl(writer, Operation::Write, ResourceType::Topic, origin).await;
            if !unless_refused(check)?.is_some_and(|check| check.is_allowed) {
                may_write = false;
                break;
            }
        }
        self.origins.insert(origin.to_owned(), may_write);
        Ok(may_write)
    }

    /// Whether the letter's group sends its letters to the topic `letters`, and reads a partition that has had the letter's offset.
    pub(super) async fn group_confirms(
        &mut self,
        client: &Client,
        letters: &str,
        letter: &DeadLetter,
    ) -> Result<bool, Error> {
        let key = (letter.group.clone(), letter.is_from_share_group);
        if !self.groups.contains_key(&key) {
            let partitions = unless_refused(partitions_of(client, letter, letters).await)?;
            if self.groups.len() >= GROUPS_MAX {
                self.groups.clear();
            }
            self.groups.insert(key.clone(), partitions.unwrap_or_default());
        }
        Ok(self.groups[&key].iter().any(|progress| {
            progress.topic == letter.topic
                && progress.id.partition == letter.partition
                && progress.committed.is_some()
                && progress.log.as_ref().is_ok_and(|log| letter.offset < log.end)
        }))
    }
}

async fn partitions_of(
    client: &Client,
    letter: &DeadLetter,
    letters: &str,
) -> Result<Vec<GroupProgress>, Error> {
    let report = client.admin().group_report(&letter.group).await?;
    let configured = configured_topic(&client.admin(), &letter.group, report.share.as_ref()).await;
    let is_its_topic = report.share.is_some() == letter.is_from_share_group
        && topics_of_group(&letter.group, configured).iter().any(|topic| topic == letters);
    if is_its_topic { client.admin().group_progress(&report.description).await } else { Ok(Vec::new()) }
}

/// Returns the principals with a grant to write to `topic`. A grant to all clients also adds those that have a denial of writes,
/// because they can differ from the others.
fn possible_writers(permissions: &Permissions, topic: &str) -> BTreeSet<String> {
    let roles = permissions.acls.iter().filter(|acl| {
        matches!(acl.operation, AclOperation::Produce | AclOperation::Administer)
            && topic.starts_with(&acl.prefix)
    });
    let on_writes = permissions.bindings.iter().filter(|entry| {
        entry.resource_type == ResourceType::Topic
            && matches!(entry.operation, Operation::Write | Operation::All)
    });
    let (denials, grants): (Vec<_>, Vec<_>) = on_writes.partition(|entry| entry.is_denial());
    let mut writers = roles.map(|acl| acl.principal.clone()).collect_set();
    writers.extend(grants.iter().filter(|entry| entry.covers(topic)).map(|entry| entry.principal.clone()));
    if writers.contains(AclBinding::WILDCARD) {
        writers.extend(denials.iter().map(|entry| entry.principal.clone()));
    }
    writers
}

/// Turns an error that a retry cannot fix into a lack of evidence.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_retriable() => Err(error),
        result => Ok(result.ok()),
    }
}
