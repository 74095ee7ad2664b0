//! Authorization. Every request and every stream passes [`authorize`] before any work is done for it.
//!
//! Permissions are stored in the metadata, and the engine's `acls` evaluates them. Each handler asks for the operation that Kafka
//! asks for. Principals that may alter the cluster are its administrators.
//!
//! The functions that fail record the refusal in the audit log. Those that return a `bool` do not: they filter lists.

mod advice;
pub(super) mod group_topics;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::acls::{Authorization, Role};
use quire_engine::group::ShareRequest;
use quire_engine::group::request::{Commit, Request};
use quire_protocol::advice::Sentence;
use quire_protocol::{ErrorCode, TopicId, TopicPartition, command, is_internal_topic, sentence};
use quire_services::audit::Protocol;
use quire_shard::error::{RequestError, Result};
use tokio::sync::watch;

use super::audit::record_refusal;
use super::caller::Caller;
pub(super) use advice::{arguments_of, explain};
pub(super) use quire_engine::controller::image::acls::{Requester, Resource};
pub(super) use quire_protocol::acl::Operation;

/// The purpose for which a caller uses a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupAction {
    /// Finding the coordinator, which every other action starts with.
    Locate,
    Join,
    /// A member's commit.
    Commit,
    /// A commit without a membership. Kafka's tools reset offsets this way.
    CommitFromOutside,
    Describe,
    Reset,
    /// Deleting the group, or some of its offsets.
    Delete,
}

/// The permission of an open stream. It is checked again whenever permissions change.
pub struct StreamPermission<'a> {
    caller: &'a Caller,
    operation: Operation,
    partition: TopicPartition,
    /// The topic's name when the stream was authorized.
    name: Option<Arc<str>>,
    changes: watch::Receiver<Arc<Image>>,
}

impl<'a> StreamPermission<'a> {
    pub(super) fn acquire(
        caller: &'a Caller,
        operation: Operation,
        partition: TopicPartition,
    ) -> Result<StreamPermission<'a>> {
        let changes = caller.permission_changes();
        let name = caller.image().topic(partition.topic).map(|topic| Arc::clone(&topic.name));
        check_partition(caller, operation, partition)?;
        Ok(StreamPermission { caller, operation, partition, name, changes })
    }

    /// Fails if the permission was revoked. Costs one atomic load while nothing has changed.
    pub fn check(&mut self) -> Result<()> {
        if self.changes.has_changed().unwrap_or(false) {
            let changes = self.caller.permission_changes();
            self.check_again()?;
            self.changes = changes;
        }
        Ok(())
    }

    /// Waits until the permission is revoked, and returns the error to send. Cancel-safe.
    pub async fn wait_until_revoked(&mut self) -> RequestError {
        while self.changes.changed().await.is_ok() {
            if let Err(error) = self.check_again() {
                return error;
            }
        }
        // The broker is stopping; streams detect that separately.
        std::future::pending().await
    }

    /// The client knows the name under which it opened the stream, so the error can have that name and its advice.
    fn check_again(&self) -> Result<()> {
        let image = self.caller.image();
        match image.topic(self.partition.topic).filter(|topic| self.name.as_ref() == Some(&topic.name)) {
            Some(topic) => authorize_in(self.caller, &image, self.operation, Resource::Topic(&topic.name)),
            None => check_partition(self.caller, self.operation, self.partition),
        }
    }
}

impl GroupAction {
    pub fn of(request: &Request) -> GroupAction {
        match request {
            Request::Heartbeat(_) | Request::Disconnected(_) | Request::Classic(_) | Request::Rematch(_) => {
                GroupAction::Join
            }
            Request::Commit(commit) if commit.sender.is_some() => GroupAction::Commit,
            Request::Commit(_) => GroupAction::CommitFromOutside,
            Request::CommitInTransaction(request) => GroupAction::of_transactional(&request.commit),
            Request::Share(ShareRequest::Offsets { .. }) => GroupAction::Describe,
            Request::Share(ShareRequest::Reset { .. }) => GroupAction::Reset,
            Request::Share(ShareRequest::DeleteOffsets { .. }) => GroupAction::Delete,
            Request::Share(_) => GroupAction::Join,
            Request::WriteMarker { .. } => GroupAction::CommitFromOutside,
            Request::FetchOffsets(_)
            | Request::FetchStableOffsets(_)
            | Request::CheckMember { .. }
            | Request::Describe { .. }
            | Request::List => GroupAction::Describe,
            Request::ResetOffsets(_)
            | Request::Hold(_)
            | Request::Report { .. }
            | Request::DismissLosses { .. }
            | Request::CopyOffsets(_)
            | Request::RestoreOffsets { .. } => GroupAction::Reset,
            Request::DeleteOffsets(_) | Request::DeleteGroup { .. } => GroupAction::Delete,
        }
    }

    /// Returns the action of a commit in a transaction. The coordinator may ignore a member without a generation.
    pub fn of_transactional(commit: &Commit) -> GroupAction {
        match &commit.sender {
            Some(sender) if sender.epoch.0 >= 0 => GroupAction::Commit,
            _ => GroupAction::CommitFromOutside,
        }
    }

    fn operation(self) -> Operation {
        match self {
            GroupAction::Locate | GroupAction::Describe => Operation::Describe,
            GroupAction::Join | GroupAction::Commit => Operation::Read,
            GroupAction::CommitFromOutside | GroupAction::Reset => Operation::Alter,
            GroupAction::Delete => Operation::Delete,
        }
    }
}

/// Fails unless the caller may perform the operation.
pub(super) fn authorize(caller: &Caller, operation: Operation, resource: Resource) -> Result<()> {
    authorize_in(caller, &caller.image(), operation, resource)
}

/// Like [`authorize`], by the permissions of this image.
pub(super) fn authorize_in(
    caller: &Caller,
    image: &Image,
    operation: Operation,
    resource: Resource,
) -> Result<()> {
    check(image, caller.requester(), operation, resource)
        .inspect_err(|_| record_refusal(caller, operation, resource))
}

pub(super) fn is_allowed(
    image: &Image,
    requester: Requester,
    operation: Operation,
    resource: Resource,
) -> bool {
    if !image.acls().authorize(requester, operation, resource).is_allowed() {
        return image.is_granted_by_group(requester, operation, resource);
    }
    image.origin_barring(requester, operation, resource).is_none()
        && image.group_barring(requester, operation, resource).is_none()
}

/// Fails unless the caller may use the group for this purpose.
pub(super) fn check_group(caller: &Caller, action: GroupAction, group: &str) -> Result<()> {
    let image = caller.image();
    let requester = caller.requester();
    let resource = Resource::Group(group);
    let found = image.acls().authorize(requester, action.operation(), resource);
    if found.is_allowed() {
        return Ok(());
    }
    // Most clients that look for a coordinator are members.
    let wanted = if action == GroupAction::Locate { Operation::Read } else { action.operation() };
    record_refusal(caller, wanted, resource);
    let what = match action {
        GroupAction::Commit | GroupAction::CommitFromOutside => format!("commit offsets of group {group:?}"),
        _ => describe_operation(wanted, resource),
    };
    let mut advice = explain(&image, requester, wanted, resource, found);
    // Kafka's request does not say why the client needs the coordinator.
    if action == GroupAction::Locate
        && matches!(found, Authorization::NotGranted)
        && caller.protocol == Protocol::Kafka
    {
        advice = sentence!(
            "a client that only describes the group needs just 'describe'; for a consumer, {advice}"
        );
    }
    Err(refusal(requester, &what, &advice))
}

/// Whether only the role `join` allows an operation on a group. That role is limited to groups whose topics its holder may use.
pub(super) fn is_granted_by_join(caller: &Caller, operation: Operation, group: &str) -> bool {
    let image = caller.image();
    let found = image.acls().authorize(caller.requester(), operation, Resource::Group(group));
    matches!(found, Authorization::Allowed(entry) if entry.role() == Some(Role::Join))
}

/// Authorizes an operation on a partition's topic. An unknown topic id passes here and is rejected later, because it has no log.
pub(super) fn check_partition(caller: &Caller, operation: Operation, id: TopicPartition) -> Result<()> {
    let image = caller.image();
    match image.topic(id.topic) {
        Some(topic) if operation == Operation::Write && is_internal_topic(&topic.name) => {
            record_refusal(caller, operation, Resource::Topic(&topic.name));
            let message = format!("only brokers write to \"{}\"", topic.name);
            Err(RequestError::new(ErrorCode::NotAuthorized, message))
        }
        Some(topic) => authorize_by_id(caller, &image, operation, topic),
        // A client that knows the id may learn that the topic was deleted.
        None => check_not_deleted(&image, id.topic),
    }
}

/// Like [`authorize`], for a topic that the request names by its id. The error has the name only if the caller may describe the topic.
pub(super) fn authorize_by_id(
    caller: &Caller,
    image: &Image,
    operation: Operation,
    topic: &Topic,
) -> Result<()> {
    authorize_in(caller, image, operation, Resource::Topic(&topic.name)).map_err(|named| {
        if may_describe(image, caller.requester(), &topic.name) {
            return named;
        }
        let what = format!("{} the topic with the id {}", verb_of(operation, Resource::Topic("")), topic.id);
        let advice = sentence!("'{}' shows the permissions", command!("user describe {}", caller.principal));
        refusal(caller.requester(), &what, &advice)
    })
}

/// Fails for a soft-deleted topic. Its logs are still open, and no permission is checked for an id without a topic.
pub(super) fn check_not_deleted(image: &Image, topic: TopicId) -> Result<()> {
    match image.is_soft_deleted(topic) {
        true => Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {topic}"))),
        false => Ok(()),
    }
}

/// Whether a principal may describe a topic.
pub(super) fn may_describe(image: &Image, requester: Requester, topic: &str) -> bool {
    is_allowed(image, requester, Operation::Describe, Resource::Topic(topic))
}

/// Fails unless the principal may perform the operation. The error is the same whether or not the resource exists.
fn check(image: &Image, requester: Requester, operation: Operation, resource: Resource) -> Result<()> {
    let found = image.acls().authorize(requester, operation, resource);
    let advice = match found.is_allowed() {
        true => explain_guard(image, requester, operation, resource),
        false if image.is_granted_by_group(requester, operation, resource) => None,
        false => Some(explain(image, requester, operation, resource, found)),
    };
    advice.map_or(Ok(()), |advice| Err(refusal(requester, &describe_operation(operation, resource), &advice)))
}

/// Says why a permission on a dead-letter topic or a retry topic is not enough, if it is not.
pub(super) fn explain_guard(
    image: &Image,
    requester: Requester,
    operation: Operation,
    resource: Resource,
) -> Option<Sentence> {
    if let Some(group) = image.group_barring(requester, operation, resource) {
        let found = image.acls().authorize(requester, Operation::Alter, Resource::Group(group));
        let advice = explain(image, requester, Operation::Alter, Resource::Group(group), found);
        return Some(sentence!(
            "it has the retries of group {group:?}, which the user may not reset; {advice}"
        ));
    }

    let origin = image.origin_barring(requester, operation, resource)?;
    let found = image.acls().authorize(requester, operation, Resource::Topic(origin));
    let advice = explain(image, requester, operation, Resource::Topic(origin), found);
    Some(sentence!("its dead letters have records of {origin:?}, which the user may not consume; {advice}"))
}

fn refusal(requester: Requester, what: &str, advice: &Sentence) -> RequestError {
    RequestError::new(
        ErrorCode::NotAuthorized,
        sentence!("{:?} may not {what}; {advice}", requester.principal),
    )
}

/// Returns the words that follow "may not".
fn describe_operation(operation: Operation, resource: Resource) -> String {
    let verb = verb_of(operation, resource);
    match resource {
        Resource::Cluster => format!("{verb} the cluster"),
        Resource::Topic(name) => format!("{verb} topic {name:?}"),
        Resource::Group(name) => format!("{verb} group {name:?}"),
        Resource::TransactionalId(name) => format!("{verb} transactional id {name:?}"),
    }
}

/// Returns the operation as the verb of a sentence.
pub(super) fn verb_of(operation: Operation, resource: Resource) -> &'static str {
    match (operation, resource) {
        (Operation::Alter, Resource::Cluster) => "administer",
        (Operation::Alter, Resource::Group(_)) => "reset",
        (Operation::Read, Resource::Group(_)) => "join",
        (Operation::Read, _) => "consume",
        (Operation::Write, _) => "produce to",
        (Operation::Describe, _) => "look at",
        (Operation::DescribeConfigs, _) => "look at the settings of",
        (Operation::AlterConfigs, _) => "change the settings of",
        _ => operation.name(),
    }
}
