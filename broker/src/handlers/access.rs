//! Authorization. Every request and every stream passes [`authorize`] before any work is done for it.
//!
//! Permissions are stored in the metadata; the administrator created with the cluster has all of them. Any
//! permission on a topic allows describing it. Group operations need `join` on the group and `consume` on its
//! topics. Only administrators may read internal topics, because they hold every group's offsets.

use std::borrow::Cow;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Operation;
use quire_protocol::{ErrorCode, TopicPartition, is_internal_topic};
use tokio::sync::watch;

use super::caller::Caller;
use crate::error::{RequestError, Result};

/// The permission of an open stream. It is checked again whenever permissions change.
pub(crate) struct StreamPermission<'a> {
    caller: &'a Caller,
    operation: Operation,
    partition: TopicPartition,
    changes: watch::Receiver<Arc<Image>>,
}

impl<'a> StreamPermission<'a> {
    pub(super) fn acquire(
        caller: &'a Caller,
        operation: Operation,
        partition: TopicPartition,
    ) -> Result<StreamPermission<'a>> {
        let changes = caller.permission_changes();
        check_partition(caller, operation, partition)?;
        Ok(StreamPermission { caller, operation, partition, changes })
    }

    /// Fails if the permission was revoked. Costs one atomic load while nothing has changed.
    pub(crate) fn check(&mut self) -> Result<()> {
        if self.changes.has_changed().unwrap_or(false) {
            *self = StreamPermission::acquire(self.caller, self.operation, self.partition)?;
        }
        Ok(())
    }

    /// Waits until the permission is revoked, and returns the error to send. Cancel-safe.
    pub(crate) async fn wait_until_revoked(&mut self) -> RequestError {
        while self.changes.changed().await.is_ok() {
            if let Err(error) = check_partition(self.caller, self.operation, self.partition) {
                return error;
            }
        }
        // The broker is stopping; streams detect that separately.
        std::future::pending().await
    }
}

/// Fails unless the caller may perform the operation on the topic or group. An empty name means the cluster.
pub(super) fn authorize(caller: &Caller, operation: Operation, topic: &str) -> Result<()> {
    check_topic(&caller.image(), &caller.principal, operation, topic)
}

fn check_topic(image: &Image, principal: &str, operation: Operation, name: &str) -> Result<()> {
    if is_allowed(image, principal, operation, name) {
        return Ok(());
    }
    let what = match operation {
        Operation::Produce => format!("produce to topic {name:?}"),
        Operation::Consume => format!("consume topic {name:?}"),
        Operation::Join => format!("join group {name:?}"),
        Operation::Manage => format!("create, alter or delete topic {name:?}"),
        Operation::Administer => "administer the cluster".to_owned(),
    };
    Err(denied_error(principal, &what, operation, name))
}

pub(super) fn is_allowed(image: &Image, principal: &str, operation: Operation, name: &str) -> bool {
    image.is_allowed(principal, required_permission(operation, name), name)
}

/// Returns the permission that an operation needs. A permission on all topics does not cover internal topics.
fn required_permission(operation: Operation, name: &str) -> Operation {
    match operation {
        Operation::Join => Operation::Join,
        _ if is_internal_topic(name) => Operation::Administer,
        other => other,
    }
}

/// Fails unless the caller may join the group. `what` is the verb for the error message, such as "look at".
pub(super) fn check_group(caller: &Caller, what: &str, group: &str) -> Result<()> {
    authorize(caller, Operation::Join, group).map_err(|_| {
        denied_error(&caller.principal, &format!("{what} group {group:?}"), Operation::Join, group)
    })
}

/// Whether a principal may join a group, which also lets it see the group.
pub(super) fn may_join(image: &Image, principal: &str, group: &str) -> bool {
    is_allowed(image, principal, Operation::Join, group)
}

/// Authorizes an operation on a partition's topic. An unknown topic id passes here and is rejected later.
pub(super) fn check_partition(caller: &Caller, operation: Operation, id: TopicPartition) -> Result<()> {
    let image = caller.image();
    match image.topic(id.topic) {
        Some(topic) if operation == Operation::Produce && is_internal_topic(&topic.name) => {
            let message = format!("only brokers write to \"{}\"", topic.name);
            Err(RequestError::new(ErrorCode::NotAuthorized, message))
        }
        Some(topic) => authorize(caller, operation, &topic.name),
        // A client that knows the id may learn that the topic was deleted.
        None => Ok(()),
    }
}

/// Whether a principal may describe a topic. Any permission on the topic is enough.
pub(super) fn may_describe(image: &Image, principal: &str, topic: &str) -> bool {
    [Operation::Produce, Operation::Consume, Operation::Manage]
        .into_iter()
        .any(|operation| is_allowed(image, principal, operation, topic))
}

/// Returns the same error whether or not the topic exists.
pub(super) fn describe_denied(principal: &str, topic: &str) -> RequestError {
    denied_error(principal, &format!("look at topic {topic:?}"), Operation::Consume, topic)
}

/// Builds the error, including the command that grants the narrowest sufficient permission.
fn denied_error(principal: &str, what: &str, operation: Operation, name: &str) -> RequestError {
    let (permission, flag) = match required_permission(operation, name) {
        Operation::Produce => ("produce", "--prefix"),
        Operation::Consume => ("consume", "--prefix"),
        Operation::Join => ("join", "--group"),
        Operation::Manage => ("manage", "--prefix"),
        Operation::Administer => {
            let message = format!("{principal:?} may not {what}; that takes an administrator");
            return RequestError::new(ErrorCode::NotAuthorized, message);
        }
    };
    // Permission prefixes contain no control characters, and the advice never uses the empty prefix, which
    // matches everything.
    let prefix = name.split(char::is_control).next().unwrap_or_default();
    let advice = match prefix {
        "" => "no such name exists".to_owned(),
        prefix => {
            let (principal, prefix) = (shell_quote(principal), shell_quote(prefix));
            format!(
                "an administrator grants the permission with: quire acl add {principal} {permission} {flag} {prefix}"
            )
        }
    };
    RequestError::new(ErrorCode::NotAuthorized, format!("{principal:?} may not {what}; {advice}"))
}

fn shell_quote(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+=".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into(),
        false => format!("'{}'", text.replace('\'', "'\\''")).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_engine::controller::image::Acl;
    use quire_engine::controller::records::Record;

    #[test]
    fn denial_names_principal_operation_and_fix() {
        let mut image = Image::default();
        let acl = Acl { principal: "billing".into(), operation: Operation::Consume, prefix: "bill.".into() };
        image.apply(&Record::AclAdded(acl)).expect("an ACL applies to any image");
        assert!(check_topic(&image, "billing", Operation::Consume, "bill.eu").is_ok());
        assert!(may_describe(&image, "billing", "bill.eu") && !may_describe(&image, "billing", "flights"));
        let error =
            check_topic(&image, "billing", Operation::Produce, "bill.eu").expect_err("no such permission");
        assert_eq!(error.code, ErrorCode::NotAuthorized);
        assert_eq!(
            error.message,
            "\"billing\" may not produce to topic \"bill.eu\"; an administrator grants the permission with: \
             quire acl add billing produce --prefix bill.eu"
        );
        assert!(check_topic(&image, "admin", Operation::Administer, "").is_ok());
        assert!(check_topic(&image, "billing", Operation::Administer, "").is_err());
    }

    #[test]
    fn denial_never_suggests_the_empty_prefix() {
        let message_of = |operation, name: &str| {
            check_topic(&Image::default(), "ops", operation, name).expect_err("no permission").message
        };
        let message = message_of(Operation::Administer, "");
        assert_eq!(message, "\"ops\" may not administer the cluster; that takes an administrator");
        let message = message_of(Operation::Consume, "\n");
        assert_eq!(message, "\"ops\" may not consume topic \"\\n\"; no such name exists");
    }

    /// Regression: permission to consume all topics allowed reading every group's offsets.
    #[test]
    fn only_administrators_read_internal_topics() {
        let mut image = Image::default();
        for (principal, operation) in [
            ("all", Operation::Consume),
            ("all", Operation::Manage),
            ("all", Operation::Join),
            ("ops", Operation::Administer),
        ] {
            let acl = Acl { principal: principal.into(), operation, prefix: "".into() };
            image.apply(&Record::AclAdded(acl)).expect("an ACL applies to any image");
        }
        let own = quire_protocol::OFFSETS_TOPIC;
        assert!(check_topic(&image, "all", Operation::Consume, "flights").is_ok());
        assert!(!may_describe(&image, "all", own) && may_describe(&image, "ops", own));
        assert!(may_join(&image, "all", own), "a group is no topic");
        let denied = check_topic(&image, "all", Operation::Consume, own).expect_err("not an administrator");
        assert_eq!(
            denied.message,
            "\"all\" may not consume topic \"__consumer_offsets\"; that takes an administrator"
        );
        assert!(check_topic(&image, "ops", Operation::Consume, own).is_ok());
    }

    #[test]
    fn suggested_acl_command_is_shell_quoted() {
        let message_of = |principal: &str, operation, name: &str| {
            let denied =
                check_topic(&Image::default(), principal, operation, name).expect_err("no permission");
            let (what, command) =
                denied.message.split_once("; an administrator grants the permission with: ")?;
            Some((what.to_owned(), command.to_owned()))
        };
        let expected = |what: &str, command: &str| Some((what.to_owned(), command.to_owned()));
        assert_eq!(
            message_of("billing", Operation::Join, "billing"),
            expected(
                "\"billing\" may not join group \"billing\"",
                "quire acl add billing join --group billing"
            )
        );
        assert_eq!(
            message_of("it's", Operation::Join, "two words"),
            expected(
                "\"it's\" may not join group \"two words\"",
                "quire acl add 'it'\\''s' join --group 'two words'"
            )
        );
        assert_eq!(
            message_of("billing", Operation::Join, "two\nlines"),
            expected(
                "\"billing\" may not join group \"two\\nlines\"",
                "quire acl add billing join --group two"
            )
        );
    }
}
