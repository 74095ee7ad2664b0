//! Plans changes of permissions, and divides those that are too large for one decision.

use std::collections::BTreeSet;

use quire_protocol::CollectBTree;
use quire_protocol::acl::AclBinding;

use super::{Acl, Acls};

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

impl AclChange {
    /// Counts entries and roles.
    pub fn count(&self) -> usize {
        self.add.len() + self.remove.len() + self.remove_roles.len()
    }

    /// Divides the change into slices of at most `max` items. Denials are added first and removed last, so that no grant is in force
    /// without its denial. A role goes together with the entries that replace it.
    pub fn into_slices(self, max: usize) -> Vec<AclChange> {
        let AclChange { mut add, remove, remove_roles } = self;
        let mut remainder = |role: &Acl| Vec::from_iter(role.bindings().filter(|entry| add.remove(entry)));
        let roles: Vec<_> = remove_roles.into_iter().map(|role| (remainder(&role), role)).collect();
        let mut slices = Vec::new();
        let (denials, grants): (Vec<_>, Vec<_>) = add.into_iter().partition(AclBinding::is_denial);
        for entry in denials.into_iter().chain(grants) {
            last_with_room(&mut slices, 1, max).add.insert(entry);
        }
        for (remainder, role) in roles {
            let slice = last_with_room(&mut slices, 1 + remainder.len(), max);
            slice.add.extend(remainder);
            slice.remove_roles.insert(role);
        }
        let (denials, grants): (Vec<_>, Vec<_>) = remove.into_iter().partition(AclBinding::is_denial);
        for entry in grants.into_iter().chain(denials) {
            last_with_room(&mut slices, 1, max).remove.insert(entry);
        }
        slices
    }
}

impl Acls {
    /// Returns the change that removes exactly these entries. A role that loses some of its entries is replaced by the others.
    pub fn plan_deletion(&self, deleted: &BTreeSet<AclBinding>) -> AclChange {
        let roles = deleted.iter().filter_map(|entry| self.entries.get(entry)?.role.as_deref());
        let remove_roles: BTreeSet<Acl> = roles.cloned().collect_set();
        AclChange {
            add: remove_roles
                .iter()
                .flat_map(Acl::bindings)
                .filter(|kept| !deleted.contains(kept))
                .collect_set(),
            remove: deleted.iter().filter(|entry| self.has_binding(entry)).cloned().collect_set(),
            remove_roles,
        }
    }

    /// Returns the change that goes with the deletion of a user. Its denials stay, because a token or an external certificate with
    /// its name would otherwise get every permission of `*`.
    pub fn plan_removal_of_grants(&self, user: &str) -> AclChange {
        let grants =
            self.bindings_from(Some(user), None).filter(|entry| entry.is_of_user(user) && !entry.is_denial());
        AclChange {
            add: BTreeSet::new(),
            remove: grants.cloned().collect_set(),
            remove_roles: self.roles_from(Some(user), None).cloned().collect_set(),
        }
    }
}

fn last_with_room(slices: &mut Vec<AclChange>, items: usize, max: usize) -> &mut AclChange {
    if slices.last().is_none_or(|last| last.count() + items > max) {
        slices.push(AclChange::default());
    }
    slices.last_mut().expect("there is a slice")
}
