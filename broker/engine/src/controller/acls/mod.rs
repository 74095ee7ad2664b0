//! The cluster's permissions, and their evaluation.
//!
//! There is one model, Kafka's, and two stored forms. An [`AclBinding`] is one entry. An [`Acl`] grants a [`Role`] on a prefix, and
//! stands for the entries that [`Acl::bindings`] lists; every release can read it. Both go into one index, which alone decides.

mod index;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::{AUDIT_TOPIC, is_internal_topic};

pub use index::Entry;
use index::Index;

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
    /// Every client may do this unless an entry denies it.
    Public,
    /// This entry allows it, and none denies it.
    Allowed(Entry<'a>),
    /// This entry denies it.
    Denied(Entry<'a>),
    /// No entry allows it.
    NotGranted,
    /// The topic is internal, and the principal may not alter the cluster.
    InternalTopic,
}

/// Changes of permissions that take effect together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclChange {
    /// The entries to store.
    pub add: BTreeSet<AclBinding>,
    /// The stored entries to remove.
    pub remove: BTreeSet<AclBinding>,
    /// The roles to revoke.
    pub remove_roles: BTreeSet<Acl>,
}

/// All permissions of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    roles: BTreeSet<Acl>,
    bindings: BTreeSet<AclBinding>,
    index: Index,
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
        matches!(self, Authorization::Administrator | Authorization::Public | Authorization::Allowed(_))
    }
}

impl Acls {
    /// Decides whether a principal may perform an operation. The time depends on the resource's name, and only logarithmically on
    /// the number of entries.
    pub fn authorize<'a>(
        &'a self,
        principal: &str,
        operation: Operation,
        resource: Resource,
    ) -> Authorization<'a> {
        if principal == Acl::ADMINISTRATOR {
            return Authorization::Administrator;
        }
        let find =
            |operation, resource| self.index.find(&[principal, AclBinding::WILDCARD], operation, resource);
        // Internal topics hold every group's offsets, and every user's actions.
        if matches!(resource, Resource::Topic(name) if is_internal_topic(name))
            && !find(Operation::Alter, Resource::Cluster).is_allowed()
            && !self.is_audit_reader(principal, operation, resource)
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
            (Operation::DescribeConfigs, Resource::Cluster, Authorization::NotGranted) => {
                Authorization::Public
            }
            (_, _, found) => found,
        }
    }

    /// Whether the operation only reads the audit topic, and an entry names both the principal and that topic. Wildcards and prefixes
    /// do not count.
    fn is_audit_reader(&self, principal: &str, operation: Operation, resource: Resource) -> bool {
        let has_entry = |granted| {
            self.bindings.contains(&AclBinding::new(principal, granted, ResourceType::Topic, AUDIT_TOPIC))
        };
        resource == Resource::Topic(AUDIT_TOPIC)
            && matches!(operation, Operation::Read | Operation::Describe | Operation::DescribeConfigs)
            && (has_entry(Operation::Read) || has_entry(Operation::All))
    }

    /// Whether a principal administers the cluster by an entry of its own, rather than by one for all clients.
    pub fn is_named_administrator(&self, principal: &str) -> bool {
        let (operation, resource) = (Operation::Alter, Resource::Cluster);
        principal == Acl::ADMINISTRATOR
            || (self.authorize(principal, operation, resource).is_allowed()
                && self.index.find(&[principal], operation, resource).is_allowed())
    }

    /// Whether an entry lets a principal write to some topic, and none denies it all topics. Narrower denials are ignored, because
    /// every produce request asks this.
    pub fn may_write_some_topic(&self, principal: &str) -> bool {
        let principals = [principal, AclBinding::WILDCARD];
        // Only an entry for all topics matches the empty name.
        let on_all = || self.index.find(&principals, Operation::Write, Resource::Topic(""));
        principal == Acl::ADMINISTRATOR
            || (principals.iter().any(|principal| self.index.has_write_grant(principal))
                && !matches!(on_all(), Authorization::Denied(_)))
    }

    /// The granted roles, ordered by principal, role and prefix.
    pub fn roles(&self) -> &BTreeSet<Acl> {
        &self.roles
    }

    /// The entries that are stored as such, ordered by principal.
    pub fn bindings(&self) -> &BTreeSet<AclBinding> {
        &self.bindings
    }

    /// Returns the stored entries together with those that roles stand for. Kafka's tools see these.
    pub fn all_bindings(&self) -> BTreeSet<AclBinding> {
        self.roles.iter().flat_map(Acl::bindings).chain(self.bindings.iter().cloned()).collect()
    }

    /// Returns the change that removes exactly `deleted` from [`Acls::all_bindings`]. A role that loses some of its entries is
    /// replaced by the others.
    pub fn plan_deletion(&self, deleted: &BTreeSet<AclBinding>) -> AclChange {
        let is_affected = |role: &&Acl| role.bindings().any(|binding| deleted.contains(&binding));
        let remove_roles: BTreeSet<Acl> = self.roles.iter().filter(is_affected).cloned().collect();
        AclChange {
            add: remove_roles.iter().flat_map(Acl::bindings).filter(|kept| !deleted.contains(kept)).collect(),
            remove: self.bindings.intersection(deleted).cloned().collect(),
            remove_roles,
        }
    }

    /// Counts roles and stored entries.
    pub(super) fn count(&self) -> usize {
        self.roles.len() + self.bindings.len()
    }

    pub(super) fn add_role(&mut self, acl: &Acl) {
        if self.roles.insert(acl.clone()) {
            acl.bindings().for_each(|binding| self.index.insert(&binding, Some(acl.operation)));
        }
    }

    pub(super) fn remove_role(&mut self, acl: &Acl) {
        if self.roles.remove(acl) {
            acl.bindings().for_each(|binding| self.index.remove(&binding, Some(acl.operation)));
        }
    }

    pub(super) fn add_binding(&mut self, binding: &AclBinding) {
        if self.bindings.insert(binding.clone()) {
            self.index.insert(binding, None);
        }
    }

    pub(super) fn remove_binding(&mut self, binding: &AclBinding) {
        if self.bindings.remove(binding) {
            self.index.remove(binding, None);
        }
    }
}
