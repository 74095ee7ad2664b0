//! Plans the changes of users and permissions.

use std::collections::BTreeSet;

use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::{Acl, AclOperation};
use quire_command::advice;
use quire_command::cluster::users::{operation_name, principal_of};
use quire_protocol::CollectBTree;
use quire_protocol::acl::Subnet;

use super::{Planner, Prune, UserState};
use crate::apply::change::{Change, FieldChange, Request};
use crate::quota::notes::BUILT_IN_USERS;
use crate::user::password::STRONG_CHARS_MIN;

impl Planner<'_> {
    pub(super) fn plan_access(&mut self) {
        let (declared, cluster) = (self.declared, self.cluster);
        self.set_users();
        self.add_permissions();
        let named = declared.users.keys().map(String::as_str).chain(declared.principals()).collect_set();
        self.remove_permissions(&named);
        if self.prune.contains(&Prune::Users) {
            // Deleting a user deletes its grants, so a user stays if the file has a permission for it.
            let stays = |name: &str| {
                named.contains(name) || name == cluster.principal || BUILT_IN_USERS.contains(&name)
            };
            // A revoked user's entry also refuses tokens and external certificates with its name.
            let extra = cluster
                .users
                .keys()
                .filter(|name| !stays(name) && cluster.users[*name] != UserState::Revoked);
            self.plan.changes.extend(extra.map(|name| Change::new(name, Request::DeleteUser, Vec::new())));
        }
    }

    pub(super) fn is_known_user(&self, name: &str) -> bool {
        BUILT_IN_USERS.contains(&name)
            || self.declared.users.contains_key(name)
            || self.cluster.users.contains_key(name)
    }

    fn set_users(&mut self) {
        for (name, password) in &self.declared.users {
            let built_in = BUILT_IN_USERS.contains(&name.as_str()).then_some(UserState::Active);
            let request = match self.cluster.users.get(name).copied().or(built_in) {
                None => Request::CreateUser,
                Some(UserState::Active) if password.is_some() => Request::SetPassword,
                Some(UserState::Active | UserState::HasDeclaredPassword) => continue,
                // The next scheduled run must not restore a password that was revoked because it leaked.
                Some(UserState::Revoked) => {
                    self.plan.warnings.insert(format!(
                        "user {name} stays revoked; to admit it, replace its secret and run: {}",
                        advice!("user password {} --password-file FILE", name)
                    ));
                    continue;
                }
            };
            if password.as_ref().is_some_and(|password| password.is_weak(name)) {
                let warning = format!(
                    "the password of {name} is easy to guess; use {STRONG_CHARS_MIN} or more varied characters"
                );
                self.plan.warnings.insert(warning);
            }
            let fields = password.iter().map(|_| FieldChange::new::<&str>("password", None, None)).collect();
            self.plan.changes.push(Change::new(name, request, fields));
        }
    }

    fn add_permissions(&mut self) {
        let (declared, stored) = (&self.declared.permissions, &self.cluster.permissions);
        let roles = difference(&declared.acls, &stored.acls, role_key)
            .map(|acl| (&acl.principal, Request::AddRole(acl.clone())));
        let entries = difference(&declared.bindings, &stored.bindings, entry_key)
            .map(|entry| (&entry.principal, Request::AddEntry(entry.clone())));
        for (principal, request) in roles.chain(entries) {
            if principal != AclBinding::WILDCARD && !self.is_known_user(principal) {
                let warning = format!(
                    "no user {principal:?} is known; its permissions apply once a client logs in with this name"
                );
                self.plan.warnings.insert(warning);
            }
            self.plan.changes.push(Change::new(principal, request, Vec::new()));
        }
    }

    /// Removes the other grants of the declared users. Another principal that gets a grant may have grants from several files, so it
    /// loses only those on the file's topics and groups, and on the resources of its grants in this file.
    ///
    /// Pruning removes the other grants of all principals, and also the denials of the `named` ones. Without pruning, those lose only
    /// the denial of a removed role `member`. Other denials stay, because lifting a denial allows more.
    fn remove_permissions(&mut self, named: &BTreeSet<&str>) {
        let (declared, stored) = (&self.declared.permissions, &self.cluster.permissions);
        let prunes = self.prune.contains(&Prune::Permissions);
        let grants = declared.bindings.iter().filter(|entry| !entry.is_denial());
        let granted = grants.map(|entry| (entry.principal.as_str(), resource_of_entry(entry)));
        let granted = granted
            .chain(declared.acls.iter().map(|acl| (acl.principal.as_str(), resource_of_role(acl))))
            .collect_set();
        let grantees = granted.iter().map(|(principal, _)| *principal).collect_set();
        let topics = self.declared.topics.keys().map(|name| (ResourceType::Topic, name.as_str()));
        let resources = topics
            .chain(self.declared.groups.keys().map(|name| (ResourceType::Group, name.as_str())))
            .collect_set();

        let roles = difference(&stored.acls, &declared.acls, role_key).map(|acl| {
            (resource_of_role(acl), Change::new(&acl.principal, Request::RemoveRole(acl.clone()), Vec::new()))
        });
        let wanted = declared.bindings.iter().map(entry_key).collect_set();
        let extra =
            Vec::from_iter(stored.bindings.iter().filter(|entry| !wanted.contains(&entry_key(entry))));
        let member_denials = extra.iter().filter_map(|entry| denial_of_member(entry)).collect_set();
        let may_lift = |denial: &AclBinding| {
            named.contains(principal_of(denial).as_str()) && (prunes || member_denials.contains(denial))
        };
        let entries = extra.into_iter().filter(|entry| !entry.is_denial() || may_lift(entry)).map(|entry| {
            (
                resource_of_entry(entry),
                Change::new(&principal_of(entry), Request::RemoveEntry(entry.clone()), Vec::new()),
            )
        });

        for (resource, change) in roles.chain(entries) {
            let name = change.name.as_str();
            let is_grantee = grantees.contains(name);
            let is_owned = self.declared.users.contains_key(name)
                || granted.contains(&(name, resource))
                || is_grantee && resources.contains(&resource);
            if name != self.cluster.principal {
                if prunes || is_owned {
                    self.plan.changes.push(change);
                } else if is_grantee {
                    self.plan.notes.insert(format!(
                        "{name:?} is not a declared user, so it keeps its grants on the resources that this file does not name: {}",
                        advice!("acl list --principal {}", name)
                    ));
                }
            } else if is_owned {
                // Without its permissions, the caller could finish neither this run nor the next.
                let kept = change.describe();
                self.plan.warnings.insert(format!("the user that runs the command keeps this {kept}"));
            }
        }
    }
}

/// Returns one item for each key that `others` lack, ordered by key.
fn difference<'a, T, K: Ord>(
    items: &'a [T],
    others: &'a [T],
    key: fn(&'a T) -> K,
) -> impl Iterator<Item = &'a T> {
    let mut rest = items.iter().map(|item| (key(item), item)).collect_map();
    for other in others {
        rest.remove(&key(other));
    }
    rest.into_values()
}

/// Returns the denial that makes the role `member` out of this grant, if the grant is one to read groups.
fn denial_of_member(grant: &AclBinding) -> Option<AclBinding> {
    let reads_groups = (grant.resource_type, grant.operation) == (ResourceType::Group, Operation::Read);
    if !reads_groups || grant.is_denial() {
        return None;
    }

    let mut denial = grant.clone().denied();
    denial.operation = Operation::Alter;
    Some(denial)
}

/// A prefix counts as the resource with its name, so that a file can replace `prefix = "orders"` with `topic = "orders"`.
fn resource_of_entry(entry: &AclBinding) -> (ResourceType, &str) {
    (entry.resource_type, &entry.name)
}

fn resource_of_role(acl: &Acl) -> (ResourceType, &str) {
    let name = if acl.prefix.is_empty() { AclBinding::WILDCARD } else { &acl.prefix };
    match acl.operation {
        AclOperation::Administer => (ResourceType::Cluster, AclBinding::CLUSTER_NAME),
        AclOperation::Join => (ResourceType::Group, name),
        AclOperation::Produce | AclOperation::Consume | AclOperation::Manage => (ResourceType::Topic, name),
    }
}

fn role_key(acl: &Acl) -> (&str, &str, &str) {
    (&acl.principal, operation_name(acl.operation), &acl.prefix)
}

/// Makes the spellings of one address equal.
fn entry_key(entry: &AclBinding) -> (AclBinding, Option<Subnet>) {
    let subnet = Subnet::parse(&entry.host);
    (if subnet.is_some() { entry.clone().with_host("") } else { entry.clone() }, subnet)
}
