//! Finds who gains or loses access when records get another name, or when permissions change.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::CollectBTree;
use quire_protocol::acl::{AclBinding, Operation, PatternType, ResourceType};

use super::{Acl, Acls, Requester, Resource};

/// The operations on an existing topic.
const TOPIC_OPERATIONS: [Operation; 7] = [
    Operation::Read,
    Operation::Write,
    Operation::Delete,
    Operation::Alter,
    Operation::AlterConfigs,
    Operation::Describe,
    Operation::DescribeConfigs,
];

/// Changes of permissions that are not stored yet.
#[derive(Debug)]
pub struct AclPreview<'a> {
    before: &'a Acls,
    after: Acls,
    /// The added grants and the removed denials.
    widening: Vec<AclBinding>,
    /// The removed grants and the added denials, by principal.
    narrowing: BTreeMap<String, Vec<AclBinding>>,
}

/// An operation that a client loses, with one existing topic or with the resources of one entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss<'a> {
    /// The operation.
    pub operation: Operation,
    /// The kind of the resource.
    pub resource_type: ResourceType,
    /// The resource's name. An empty prefix stands for all names.
    pub name: &'a str,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
}

impl Acls {
    /// Returns the operations that are allowed on the topic `to` and refused on `from`, as grants on `to`.
    pub fn gains_by_new_name(&self, from: &str, to: &str) -> BTreeSet<AclBinding> {
        let related =
            Vec::from_iter(self.topic_entries().filter(|entry| entry.covers(from) || entry.covers(to)));
        if related.iter().all(|entry| entry.covers(from) == entry.covers(to)) {
            return BTreeSet::new();
        }

        // The result can differ only between the principals and hosts that these entries name.
        let of_all = related.iter().filter(|entry| entry.principal == AclBinding::WILDCARD);
        let shared_hosts =
            of_all.map(|entry| entry.host.as_str()).chain([AclBinding::WILDCARD]).collect_set();
        let mut clients = BTreeSet::new();
        for entry in &related {
            let hosts = shared_hosts.iter().copied().chain([entry.host.as_str()]);
            clients.extend(hosts.map(|host| (entry.principal.as_str(), host)));
        }

        let mut gains = BTreeSet::new();
        for (principal, host) in clients {
            let requester = Requester { principal, host: address_in(host) };
            for operation in TOPIC_OPERATIONS {
                let is_allowed =
                    |name| self.authorize(requester, operation, Resource::Topic(name)).is_allowed();
                if is_allowed(to) && !is_allowed(from) {
                    gains.insert(
                        AclBinding::new(principal, operation, ResourceType::Topic, to).with_host(host),
                    );
                }
            }
        }
        gains
    }

    /// Returns the denials that the topic `to` needs, so that it is open to no client to which `from` is closed.
    pub fn denials_for_new_name(&self, from: &str, to: &str) -> BTreeSet<AclBinding> {
        // The denials are copied even where no grant applies, because they must also hold against later grants.
        let left =
            self.topic_entries().filter(|entry| entry.is_denial() && entry.covers(from) && !entry.covers(to));
        let mut denials = left
            .map(|entry| {
                let denial = AclBinding::new(&entry.principal, entry.operation, ResourceType::Topic, to);
                denial.with_host(&entry.host).denied()
            })
            .collect_set();

        // A grant on a prefix can cover only the new name.
        let mut after = self.clone();
        denials.iter().for_each(|denial| after.add_binding(denial));
        denials.extend(after.gains_by_new_name(from, to).into_iter().map(AclBinding::denied));
        denials
    }

    /// The entries on topics that can apply to a client, including those of roles.
    fn topic_entries(&self) -> impl Iterator<Item = &AclBinding> {
        let entries = self.entries.keys().map(|entry| &**entry);
        entries.filter(|entry| entry.resource_type == ResourceType::Topic && is_for_clients(entry))
    }
}

impl<'a> AclPreview<'a> {
    /// Starts without changes.
    pub fn new(before: &'a Acls) -> AclPreview<'a> {
        AclPreview { before, after: before.clone(), widening: Vec::new(), narrowing: BTreeMap::new() }
    }

    /// Adds or removes a role.
    pub fn set_role(&mut self, role: &Acl, is_present: bool) {
        match is_present {
            true => self.after.add_role(role),
            false => self.after.remove_role(role),
        }
        role.bindings().for_each(|entry| self.note_change(entry, is_present));
    }

    /// Adds or removes an entry.
    pub fn set_binding(&mut self, entry: &AclBinding, is_present: bool) {
        self.after.set_stored(entry, is_present);
        self.note_change(entry.clone(), is_present);
    }

    /// Returns the operations that a client loses. `topics` are the names of the existing topics.
    pub fn losses<'b>(&'b self, requester: Requester, topics: &BTreeSet<&'b str>) -> BTreeSet<Loss<'b>> {
        let principals = [requester.principal, AclBinding::WILDCARD];
        let mut losses = BTreeSet::new();
        for entry in principals.into_iter().filter_map(|principal| self.narrowing.get(principal)).flatten() {
            let AclBinding { resource_type, operation, .. } = *entry;
            let names = match resource_type {
                ResourceType::Topic => Vec::from_iter(covered(entry, topics).map(|name| (name, false))),
                _ if entry.is_wildcard() => vec![("", true)],
                _ => vec![(entry.name.as_str(), entry.pattern_type == PatternType::Prefixed)],
            };
            let operations: &[Operation] = match (operation, resource_type) {
                (Operation::All, ResourceType::Topic) => &[Operation::Read, Operation::Write],
                (Operation::All, ResourceType::Group) => &[Operation::Read],
                (Operation::All, ResourceType::TransactionalId) => &[Operation::Write],
                (Operation::All, _) => &[Operation::Alter],
                _ => &[operation],
            };

            for (name, is_prefix) in names {
                let resource = match resource_type {
                    ResourceType::Topic => Resource::Topic(name),
                    ResourceType::Group => Resource::Group(name),
                    ResourceType::TransactionalId => Resource::TransactionalId(name),
                    ResourceType::Cluster => Resource::Cluster,
                    _ => continue,
                };
                for &operation in operations {
                    if self.is_allowed(requester, operation, resource) == (true, false) {
                        losses.insert(Loss { operation, resource_type, name, is_prefix });
                    }
                }
            }
        }
        losses
    }

    /// Returns the existing topics that each principal can newly read. A grant that names both a user and the topic is left out.
    pub fn opened_topics<'b>(&'b self, topics: &BTreeSet<&'b str>) -> BTreeMap<&'b str, BTreeSet<&'b str>> {
        let mut opened = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in &self.widening {
            if entry.resource_type != ResourceType::Topic
                || !matches!(entry.operation, Operation::Read | Operation::All)
            {
                continue;
            }
            let requester = Requester { principal: &entry.principal, host: address_in(&entry.host) };
            let is_for_one_user = !entry.is_denial() && entry.principal != AclBinding::WILDCARD;
            for name in covered(entry, topics).filter(|name| !is_for_one_user || *name != entry.name) {
                if self.is_allowed(requester, Operation::Read, Resource::Topic(name)) == (false, true) {
                    opened.entry(requester.principal).or_default().insert(name);
                }
            }
        }
        opened
    }

    /// Whether the operation is allowed before the changes, and after them.
    fn is_allowed(&self, requester: Requester, operation: Operation, resource: Resource) -> (bool, bool) {
        [self.before, &self.after]
            .map(|acls| acls.authorize(requester, operation, resource).is_allowed())
            .into()
    }

    fn note_change(&mut self, entry: AclBinding, is_present: bool) {
        if !is_for_clients(&entry) {
            return;
        }
        match is_present == entry.is_denial() {
            true => self.narrowing.entry(entry.principal.clone()).or_default().push(entry),
            false => self.widening.push(entry),
        }
    }
}

fn covered<'a>(entry: &AclBinding, topics: &BTreeSet<&'a str>) -> impl Iterator<Item = &'a str> {
    let first = if entry.is_wildcard() { "" } else { entry.name.as_str() };
    let rest = topics.range::<str, _>((core::ops::Bound::Included(first), core::ops::Bound::Unbounded));
    rest.copied().take_while(|name| entry.covers(name))
}

fn is_for_clients(entry: &AclBinding) -> bool {
    entry.principal_type == AclBinding::USER_TYPE && (!entry.has_host() || address_in(&entry.host).is_some())
}

/// Returns one address of an entry's host or subnet; `None` for all hosts.
pub fn address_in(host: &str) -> Option<IpAddr> {
    host.split(['/', '%']).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::SplitMix64;

    use super::*;

    const FROM: &str = "pay";
    const TO: &str = "pay-aside";

    fn random_entry(random: &mut SplitMix64) -> AclBinding {
        let mut pick = |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
        let (principal, name) = (pick(&["ann", "bob", "*"]), pick(&["*", "p", FROM, "pay-", TO]));
        let host = pick(&["*", "*", "*", "10.0.0.1", "10.0.0.0/24"]);
        let operation = [Operation::Read, Operation::All, Operation::Write][random.below(3) as usize];
        let entry = AclBinding::new(principal, operation, ResourceType::Topic, name).with_host(host);
        let entry = if name != "*" && random.below(2) == 0 { entry.prefixed() } else { entry };
        if random.below(3) == 0 { entry.denied() } else { entry }
    }

    #[test]
    fn a_new_name_with_its_denials_opens_nothing() {
        for seed in 0..3000 {
            let mut random = SplitMix64::new(seed);
            let mut acls = Acls::default();
            (0..random.below(7)).for_each(|_| acls.add_binding(&random_entry(&mut random)));
            let has_warning = !acls.gains_by_new_name(FROM, TO).is_empty();
            let mut after = acls.clone();
            acls.denials_for_new_name(FROM, TO).iter().for_each(|denial| after.add_binding(denial));

            for principal in ["ann", "bob", "cy"] {
                for host in ["10.0.0.1", "10.0.0.2", "10.0.1.1"] {
                    for operation in TOPIC_OPERATIONS {
                        let requester = Requester { principal, host: address_in(host) };
                        let may = |acls: &Acls, name| {
                            acls.authorize(requester, operation, Resource::Topic(name)).is_allowed()
                        };
                        let case = format_args!("seed {seed}: {requester:?}, {operation:?}");
                        assert!(may(&acls, FROM) || !may(&after, TO), "{case}");
                        assert!(may(&acls, FROM) || !may(&acls, TO) || has_warning, "{case}");
                    }
                }
            }
        }
    }
}
