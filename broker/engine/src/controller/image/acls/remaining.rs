//! Finds the access that a principal keeps through other grants when it loses a grant.

use std::collections::BTreeMap;

use quire_protocol::acl::{AclBinding, Operation, ResourceType, Subnet};

use super::effects::{address_in, pattern_of};
use super::{AclPreview, Authorization, Entry, Requester};

/// The operations that [`Operation::All`] stands for.
const SINGLE_OPERATIONS: [Operation; 8] = [
    Operation::Read,
    Operation::Write,
    Operation::Alter,
    Operation::Create,
    Operation::Delete,
    Operation::AlterConfigs,
    Operation::DescribeConfigs,
    Operation::Describe,
];

/// An operation of a removed grant that is still allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemainingAccess<'a> {
    /// The entry that allows it; `None` for the built-in administrator.
    pub grant: Option<&'a Entry>,
    pub operation: Operation,
    /// The kind of the resource.
    pub resource_type: ResourceType,
    /// The resource's name. An empty prefix stands for all names.
    pub name: &'a str,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
    /// Whether a removed entry's access remains for all its names, hosts and operations.
    pub is_whole: bool,
}

impl AclPreview<'_> {
    /// Returns one item for each entry that still allows something that the removed grants of this principal have allowed.
    /// If several entries allow the same, only the narrowest is returned.
    pub fn remaining_access<'b>(&'b self, principal: &str) -> Vec<RemainingAccess<'b>> {
        let mut found = BTreeMap::<_, RemainingAccess>::new();
        let narrowing = self.narrowing.get(principal).into_iter().flatten();
        for removed in narrowing.filter(|entry| !entry.is_denial()) {
            let resource_type = removed.resource_type;
            let operations: &[Operation] = match (removed.operation, resource_type) {
                // This operation makes an administrator, who can grant itself all others.
                (Operation::All, ResourceType::Cluster) => &[Operation::Alter],
                (Operation::All, _) => &SINGLE_OPERATIONS,
                _ => &[removed.operation],
            };

            // The result can differ only between the names and hosts of the removed entry and those of narrower grants.
            let own = (pattern_of(removed), removed.host.as_str());
            let grants =
                [principal, AclBinding::WILDCARD].into_iter().flat_map(|name| self.after.grants_of(name));
            let parts = grants.filter_map(|grant| common_part(removed, grant));
            for part in std::iter::once(own).chain(parts) {
                let ((name, is_prefix), host) = part;
                let requester = Requester { principal, host: address_in(host) };
                let allowed = Vec::from_iter(operations.iter().filter_map(|&operation| {
                    match self.after.authorize_pattern(requester, operation, resource_type, (name, is_prefix))
                    {
                        Authorization::Allowed(entry) => Some((operation, Some(entry))),
                        Authorization::Administrator => Some((operation, None)),
                        _ => None,
                    }
                }));

                let is_whole = part == own && allowed.len() == operations.len();
                for (operation, grant) in allowed {
                    let access =
                        RemainingAccess { grant, operation, resource_type, name, is_prefix, is_whole };
                    found.entry(grant).or_insert(access).is_whole |= is_whole;
                }
            }
        }
        found.into_values().collect()
    }
}

/// Returns the names and the host that both entries cover, if there are any.
fn common_part<'a>(a: &'a AclBinding, b: &'a AclBinding) -> Option<((&'a str, bool), &'a str)> {
    if a.resource_type != b.resource_type {
        return None;
    }

    let has_names_of = |wide: &AclBinding, narrow: &AclBinding| match (pattern_of(wide), pattern_of(narrow)) {
        ((prefix, true), (name, _)) => name.starts_with(prefix),
        (exact, other) => exact == other,
    };
    let has_hosts_of = |wide: &AclBinding, narrow: &AclBinding| {
        let subnets = Subnet::parse(&wide.host).zip(Subnet::parse(&narrow.host));
        !wide.has_host() || subnets.is_some_and(|(wide, narrow)| wide.enclosing(narrow) == Some(wide))
    };
    let (_, named) = [(a, b), (b, a)].into_iter().find(|(wide, narrow)| has_names_of(wide, narrow))?;
    let (_, hosted) = [(a, b), (b, a)].into_iter().find(|(wide, narrow)| has_hosts_of(wide, narrow))?;
    Some((pattern_of(named), hosted.host.as_str()))
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::SplitMix64;

    use super::super::effects::tests::random_entry;
    use super::super::{Acls, Resource};
    use super::*;

    #[test]
    fn access_remains_exactly_if_some_client_can_still_use_the_removed_grant() {
        let mut outcomes = [0; 3];
        for seed in 0..3000 {
            let mut random = SplitMix64::new(seed);
            let removed = random_entry(&mut random);
            if removed.is_denial() || removed.operation == Operation::All {
                continue;
            }
            let mut acls = Acls::default();
            acls.add_binding(&removed);
            (0..random.below(7)).for_each(|_| acls.add_binding(&random_entry(&mut random)));
            let mut preview = AclPreview::new(&acls);
            preview.set_binding(&removed, false);

            let mut only_removed = Acls::default();
            only_removed.add_binding(&removed);
            let mut is_still_used = false;
            for name in ["p", "px", "pay", "payx", "pay-", "pay-x", "pay-aside", "pay-asidex", "other"] {
                for host in ["10.0.0.1", "10.0.0.2", "10.0.1.1"] {
                    let requester = Requester { principal: &removed.principal, host: address_in(host) };
                    is_still_used |= [&only_removed, &preview.after].iter().all(|acls| {
                        acls.authorize(requester, removed.operation, Resource::Topic(name)).is_allowed()
                    });
                }
            }

            let remaining = preview.remaining_access(&removed.principal);
            assert_eq!(!remaining.is_empty(), is_still_used, "seed {seed}: {remaining:?}");
            outcomes
                [usize::from(is_still_used) + usize::from(remaining.iter().any(|access| access.is_whole))] +=
                1;
        }
        assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
    }
}
