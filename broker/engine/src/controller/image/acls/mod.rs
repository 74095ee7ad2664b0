//! The cluster's permissions, and their evaluation.
//!
//! There is one model, Kafka's, and two stored forms. An [`AclBinding`] is one entry. An [`Acl`] grants a [`Role`] on a prefix, and
//! stands for the entries that [`Acl::bindings`] lists; every release can read it. Both go into one index, which alone decides.
//!
//! Images share all maps, so a change copies only the paths to its entries.

mod change;
mod effects;
mod filter;
mod index;
mod remaining;
#[cfg(test)]
mod tests;

use core::net::IpAddr;
use std::sync::Arc;

use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::{AUDIT_TOPIC, is_internal_topic};

use crate::shared_map::SharedMap;
pub use change::AclChange;
pub use effects::{AclPreview, Loss, OpenedTopics, address_in};
pub use filter::AclFilter;
pub use index::Entry;
use index::{Index, update};
pub use remaining::RemainingAccess;

/// A role that a principal has on the topics or groups with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The name in the client's certificate, or `*` for every client.
    pub principal: String,
    /// The granted role.
    pub operation: Role,
    /// The prefix of the topic names, or with [`Role::Join`] of the group names. Empty matches all.
    pub prefix: String,
}

/// A set of operations that an [`Acl`] grants together. The roles on topics also allow describing their settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Append records.
    Produce,
    /// Read records.
    Consume,
    /// Join, describe, reset and delete groups, and commit offsets. Reading topics also needs [`Role::Consume`].
    Join,
    /// Create, alter and delete topics.
    Manage,
    /// Every operation, including those on the cluster.
    Administer,
}

/// The client that performs an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requester<'a> {
    /// The name that it has logged in with.
    pub principal: &'a str,
    /// Its address. With `None`, only the entries for all hosts apply.
    pub host: Option<IpAddr>,
}

/// The object of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The cluster.
    Cluster,
    /// The topic with this name, whether it exists or not.
    Topic(&'a str),
    /// The group with this name, whether it exists or not.
    Group(&'a str),
    /// The transactional id, whether it exists or not.
    TransactionalId(&'a str),
}

/// Why an operation is allowed or refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authorization<'a> {
    /// The principal is the built-in administrator, to which no entry applies.
    Administrator,
    /// This entry allows it, and none denies it.
    Allowed(&'a Entry),
    /// This entry denies it.
    Denied(&'a Entry),
    /// No entry allows it.
    NotGranted,
    /// The topic is internal, and the principal may not alter the cluster.
    InternalTopic,
}

/// All permissions of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    roles: SharedMap<Arc<Acl>, ()>,
    /// The stored entries, and those that roles stand for.
    entries: SharedMap<Arc<AclBinding>, Sources>,
    /// The number of stored entries.
    stored: usize,
    index: Index,
}

/// Why an entry exists. No two roles stand for the same entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Sources {
    is_stored: bool,
    role: Option<Arc<Acl>>,
}

impl<'a> Requester<'a> {
    /// A client whose address is not known.
    pub fn without_host(principal: &'a str) -> Requester<'a> {
        Requester { principal, host: None }
    }
}

impl Acl {
    /// The superuser principal, whose profile is created with the cluster.
    pub const ADMINISTRATOR: &'static str = "admin";

    /// Returns the entries that the role stands for.
    pub fn bindings(&self) -> impl Iterator<Item = AclBinding> {
        use Operation::{All, Alter, AlterConfigs, Create, Delete, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let operations: &[(ResourceType, Operation)] = match self.operation {
            Role::Produce => &[(Topic, Write)],
            Role::Consume => &[(Topic, Read)],
            Role::Join => &[(Group, Read), (Group, Delete)],
            Role::Manage => &[(Topic, Create), (Topic, Delete), (Topic, Alter), (Topic, AlterConfigs)],
            Role::Administer => &[(Topic, All), (Group, All), (Cluster, All), (TransactionalId, All)],
        };
        operations.iter().map(|&(resource_type, operation)| {
            let named = |name| AclBinding::new(&self.principal, operation, resource_type, name);
            match (resource_type, self.prefix.as_str()) {
                (Cluster, _) => named(AclBinding::CLUSTER_NAME),
                (_, "") => named(AclBinding::WILDCARD),
                (_, prefix) => named(prefix).prefixed(),
            }
        })
    }
}

impl Authorization<'_> {
    /// Whether the operation is allowed.
    pub fn is_allowed(self) -> bool {
        matches!(self, Authorization::Administrator | Authorization::Allowed(_))
    }
}

impl Acls {
    /// Decides whether a principal may perform an operation. The time depends on the resource's name, and only logarithmically on
    /// the number of entries.
    pub fn authorize<'a>(
        &'a self,
        requester: Requester,
        operation: Operation,
        resource: Resource,
    ) -> Authorization<'a> {
        let Requester { principal, host } = requester;
        if principal == Acl::ADMINISTRATOR {
            return Authorization::Administrator;
        }
        let find = |operation, resource| {
            self.index.find(&[principal, AclBinding::WILDCARD], host, operation, resource)
        };
        // Internal topics hold every group's offsets, and every user's actions.
        if matches!(resource, Resource::Topic(name) if is_internal_topic(name))
            && !find(Operation::Alter, Resource::Cluster).is_allowed()
            && !self.is_audit_reader(requester, operation, resource)
        {
            return Authorization::InternalTopic;
        }
        match (operation, resource, find(operation, resource)) {
            // As in Kafka, Create on the cluster is enough, even beside a denial on the topic.
            (Operation::Create, Resource::Topic(_), on_topic) if !on_topic.is_allowed() => {
                Some(find(operation, Resource::Cluster))
                    .filter(|found| found.is_allowed())
                    .unwrap_or(on_topic)
            }
            // Alter on a group is a change of its offsets from outside. Kafka asks for Read, because consumers that assign
            // partitions themselves commit that way. So Read allows it, and only a denial of Alter excludes it.
            (Operation::Alter, Resource::Group(_), Authorization::Allowed(_) | Authorization::NotGranted) => {
                find(Operation::Read, resource)
            }
            (_, _, found) => found,
        }
    }

    /// Whether the operation only reads the audit topic, and an entry names both the principal and that topic. Wildcards and prefixes
    /// do not count.
    fn is_audit_reader(&self, requester: Requester, operation: Operation, resource: Resource) -> bool {
        let grants_read = |entry: &Entry| !entry.binding().is_denial() && entry.applies_to(Operation::Read);
        resource == Resource::Topic(AUDIT_TOPIC)
            && matches!(operation, Operation::Read | Operation::Describe | Operation::DescribeConfigs)
            && self.index.naming_topic(requester.principal, requester.host, AUDIT_TOPIC).any(grants_read)
    }

    /// Whether a principal administers the cluster by an entry of its own, rather than by one for all clients.
    pub fn is_named_administrator(&self, requester: Requester) -> bool {
        let (operation, resource) = (Operation::Alter, Resource::Cluster);
        requester.principal == Acl::ADMINISTRATOR
            || (self.authorize(requester, operation, resource).is_allowed()
                && self.index.find(&[requester.principal], requester.host, operation, resource).is_allowed())
    }

    /// Whether an entry lets a principal write to some topic, and none denies it all topics. Narrower denials are ignored, because
    /// every produce request asks this.
    pub fn may_write_some_topic(&self, requester: Requester) -> bool {
        let principals = [requester.principal, AclBinding::WILDCARD];
        // Only an entry for all topics matches the empty name.
        let on_all = || self.index.find(&principals, requester.host, Operation::Write, Resource::Topic(""));
        requester.principal == Acl::ADMINISTRATOR
            || (principals.iter().any(|principal| self.index.has_write_grant(principal, requester.host))
                && !matches!(on_all(), Authorization::Denied(_)))
    }

    /// Whether an entry for a host can apply to this principal.
    pub fn depends_on_host(&self, principal: &str) -> bool {
        principal != Acl::ADMINISTRATOR
            && (self.index.has_hosts(principal) || self.index.has_hosts(AclBinding::WILDCARD))
    }

    /// The granted roles, ordered by principal, role and prefix.
    pub fn roles(&self) -> impl Iterator<Item = &Acl> {
        self.roles_from(None, None)
    }

    /// The entries that are stored as such, ordered by principal.
    pub fn bindings(&self) -> impl Iterator<Item = &AclBinding> {
        self.bindings_from(None, None)
    }

    /// Returns the roles of one principal or of all, from `first` on.
    pub fn roles_from(&self, principal: Option<&str>, first: Option<Acl>) -> impl Iterator<Item = &Acl> {
        let lowest = || Acl {
            principal: principal.unwrap_or_default().to_owned(),
            operation: Role::Produce,
            prefix: String::new(),
        };
        let rest = self.roles.iter_from(&first.unwrap_or_else(lowest)).map(|(acl, ())| &**acl);
        rest.take_while(move |acl| principal.is_none_or(|name| acl.principal == name))
    }

    /// Returns the stored entries of one principal or of all, from `first` on.
    pub fn bindings_from(
        &self,
        principal: Option<&str>,
        first: Option<AclBinding>,
    ) -> impl Iterator<Item = &AclBinding> {
        let rest =
            self.entries.iter_from(&first.unwrap_or_else(|| lowest_binding(principal.unwrap_or_default())));
        rest.take_while(move |(entry, _)| principal.is_none_or(|name| entry.principal == name))
            .filter_map(|(entry, sources)| sources.is_stored.then_some(&**entry))
    }

    /// Whether the entry is stored as such.
    pub fn has_binding(&self, binding: &AclBinding) -> bool {
        self.entries.get(binding).is_some_and(|sources| sources.is_stored)
    }

    /// Counts roles and stored entries.
    pub fn count(&self) -> usize {
        self.roles.len() + self.stored
    }

    pub(crate) fn has_role(&self, acl: &Acl) -> bool {
        self.roles.contains_key(acl)
    }

    /// Whether a role or an entry belongs to this user.
    pub(crate) fn names_user(&self, user: &str) -> bool {
        self.roles_from(Some(user), None).next().is_some()
            || self.bindings_from(Some(user), None).any(|entry| entry.is_of_user(user))
    }

    pub(crate) fn add_role(&mut self, acl: &Acl) {
        let role = Arc::new(acl.clone());
        self.roles.insert(Arc::clone(&role), ());
        self.set_entries_of_role(acl, Some(&role));
    }

    pub(crate) fn remove_role(&mut self, acl: &Acl) {
        if self.roles.remove(acl).is_some() {
            self.set_entries_of_role(acl, None);
        }
    }

    pub(crate) fn add_binding(&mut self, binding: &AclBinding) {
        self.set_stored(binding, true);
    }

    pub(crate) fn remove_binding(&mut self, binding: &AclBinding) {
        self.set_stored(binding, false);
    }

    fn set_entries_of_role(&mut self, acl: &Acl, source: Option<&Arc<Acl>>) {
        for binding in acl.bindings().map(Arc::new) {
            self.index.set(&binding, Some(acl.operation), source.is_some());
            update(&mut self.entries, binding, |sources| sources.role = source.cloned());
        }
    }

    fn set_stored(&mut self, binding: &AclBinding, is_stored: bool) {
        let binding = Arc::new(binding.clone());
        self.index.set(&binding, None, is_stored);
        update(&mut self.entries, binding, |sources| {
            self.stored = self.stored + usize::from(is_stored) - usize::from(sources.is_stored);
            sources.is_stored = is_stored;
        });
    }
}

/// Returns an entry that sorts before all others of a principal.
fn lowest_binding(principal: &str) -> AclBinding {
    let mut lowest =
        AclBinding::new(principal, Operation::All, ResourceType::Topic, "").denied().with_host("");
    lowest.principal_type.clear();
    lowest
}
