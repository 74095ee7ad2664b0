//! Checks all permissions of a run at once, so that its user asks an administrator only once.

use quire_client::Client;
use quire_client::acl::{Operation, ResourceType};
use quire_protocol::{retry, sent_letters};

use super::Action;
use crate::failure::{Exit, Failure};
use crate::output::{counted, one_line};

const LISTED_MAX: usize = 50;

/// The permissions that a run needs.
#[derive(Debug, Default)]
pub struct Grants {
    needed: Vec<(Operation, ResourceType, String)>,
}

impl Grants {
    /// Adds one permission.
    pub fn add(&mut self, operation: Operation, kind: ResourceType, name: &str) {
        let grant = (operation, kind, name.to_owned());
        if !self.needed.contains(&grant) {
            self.needed.push(grant);
        }
    }

    /// Adds the permissions to read a topic's letters, to append them again, and to commit the progress in a transaction.
    pub fn add_letter_topic(&mut self, topic: &str) {
        let progress = sent_letters::group_of(topic);
        self.add(Operation::Read, ResourceType::Topic, topic);
        self.add(Operation::Write, ResourceType::Topic, topic);
        self.add(Operation::Alter, ResourceType::Group, &progress);
        self.add(Operation::Write, ResourceType::TransactionalId, &progress);
    }

    /// Adds the permissions for letters of these origins.
    pub fn add_action<'a>(&mut self, action: &Action, origins: impl IntoIterator<Item = &'a str>) {
        let on_origins: &[Operation] = match action {
            Action::RetryInOwnTopic(group) => {
                self.add(Operation::Alter, ResourceType::Group, group);
                self.add(Operation::Write, ResourceType::Topic, &retry::topic_of(group));
                &[Operation::Read]
            }
            Action::RetryAtOrigin => &[Operation::Read, Operation::Write],
            Action::SendToOrigin => &[Operation::Write],
            Action::GiveUp => &[],
        };
        for origin in origins {
            on_origins.iter().for_each(|operation| self.add(*operation, ResourceType::Topic, origin));
        }
    }

    /// Asks a broker about each permission.
    ///
    /// # Errors
    /// If one is missing. The failure has the command that grants each.
    pub async fn check(&self, client: &Client) -> Result<(), Failure> {
        let (admin, user) = (client.admin(), client.principal());
        let mut hints = Vec::new();
        for (operation, kind, name) in &self.needed {
            let check = admin.check_acl(user, *operation, *kind, name).await?;
            if !check.is_allowed {
                hints.push(one_line(&format!("{name}: {}", check.reason)));
            }
            if hints.len() >= LISTED_MAX {
                break;
            }
        }
        if hints.is_empty() {
            return Ok(());
        }

        let missing = counted(hints.len() as u64, "permission");
        let what =
            format!("nothing was sent: user \"{}\" lacks {missing} for these dead letters", one_line(user));
        Err(Failure::Error { exit: Exit::Refused, what, hints })
    }
}
