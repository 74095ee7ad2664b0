//! Finds the entries that apply to a request, by principal, host and name, without allocating.

use core::net::IpAddr;
use std::sync::Arc;

use quire_protocol::acl::{AclBinding, Operation, PatternType, ResourceType, Subnet};

use super::{Acl, Authorization, Resource, Role};
use crate::shared_map::SharedMap;

/// An entry that can decide a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    role: Option<Role>,
    binding: Arc<AclBinding>,
}

/// The entries that can have an effect, by principal. No map or list in it is empty, so that equal entries give equal indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Index(SharedMap<Arc<str>, ByHost>);

/// The entries of one principal. `None` has those for all hosts.
type ByHost = SharedMap<Option<Subnet>, HostEntries>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct HostEntries {
    patterns: SharedMap<(ResourceType, PatternType), ByName>,
    /// The number of entries that allow writing to a topic.
    write_grants: usize,
}

/// Each list is sorted.
type ByName = SharedMap<Arc<str>, Vec<Entry>>;

impl Index {
    /// Returns a denial if one applies, or else an entry that allows. `join` is the last choice, because handlers also
    /// check the topics of a group for it.
    pub(crate) fn find<'a>(
        &'a self,
        principals: &[&str],
        host: Option<IpAddr>,
        operation: Operation,
        resource: Resource,
    ) -> Authorization<'a> {
        let (resource_type, name) = match resource {
            Resource::Cluster => (ResourceType::Cluster, AclBinding::CLUSTER_NAME),
            Resource::Topic(name) => (ResourceType::Topic, name),
            Resource::Group(name) => (ResourceType::Group, name),
            Resource::TransactionalId(name) => (ResourceType::TransactionalId, name),
        };
        let mut allowing: Option<&Entry> = None;
        for entries in principals.iter().flat_map(|principal| self.of_client(principal, host)) {
            for entry in entries.covering(resource_type, name).filter(|entry| entry.applies_to(operation)) {
                if entry.binding.is_denial() {
                    return Authorization::Denied(entry);
                }
                if allowing.is_none_or(|first| first.role == Some(Role::Join)) {
                    allowing = Some(entry);
                }
            }
        }
        allowing.map_or(Authorization::NotGranted, Authorization::Allowed)
    }

    /// Returns the entries of a principal that have exactly this topic's name.
    pub(crate) fn naming_topic(
        &self,
        principal: &str,
        host: Option<IpAddr>,
        name: &str,
    ) -> impl Iterator<Item = &Entry> {
        self.of_client(principal, host)
            .filter_map(move |entries| entries.literal(ResourceType::Topic, name))
            .flatten()
    }

    pub(crate) fn has_write_grant(&self, principal: &str, host: Option<IpAddr>) -> bool {
        self.of_client(principal, host).any(|entries| entries.write_grants > 0)
    }

    pub(crate) fn has_hosts(&self, principal: &str) -> bool {
        self.0.get(principal).is_some_and(|hosts| hosts.keys().any(Option::is_some))
    }

    /// Adds an entry, or removes it.
    pub(crate) fn set(&mut self, binding: &Arc<AclBinding>, role: Option<Role>, is_present: bool) {
        let subnet = Subnet::parse(&binding.host);
        // No client has another type of principal, or a host name as its address.
        if binding.principal_type != AclBinding::USER_TYPE || (binding.has_host() && subnet.is_none()) {
            return;
        }
        let entry = Entry { role, binding: Arc::clone(binding) };
        update(&mut self.0, binding.principal.as_str().into(), |hosts| {
            update(hosts, subnet, |entries| entries.set(entry, is_present));
        });
    }

    /// Returns a principal's entries for each subnet that contains the address, and those for all hosts.
    fn of_client(&self, principal: &str, host: Option<IpAddr>) -> impl Iterator<Item = &HostEntries> {
        self.0
            .get(principal)
            .into_iter()
            .flat_map(move |hosts| subnets_of(hosts, host).chain(hosts.get(&None)))
    }
}

impl HostEntries {
    /// Returns the entries whose names cover a resource, the narrowest first.
    fn covering(&self, resource_type: ResourceType, name: &str) -> impl Iterator<Item = &Entry> {
        let prefixed = self.patterns.get(&(resource_type, PatternType::Prefixed));
        let prefixed = prefixed.into_iter().flat_map(move |names| prefixes_of(names, name));
        let [exact, wildcard] = [name, AclBinding::WILDCARD].map(|name| self.literal(resource_type, name));
        exact.into_iter().chain(prefixed).chain(wildcard).flatten()
    }

    fn literal(&self, resource_type: ResourceType, name: &str) -> Option<&Vec<Entry>> {
        self.patterns.get(&(resource_type, PatternType::Literal))?.get(name)
    }

    fn set(&mut self, entry: Entry, is_present: bool) {
        let writes = usize::from(entry.grants_write());
        update(&mut self.patterns, (entry.binding.resource_type, entry.binding.pattern_type), |names| {
            update(names, entry.binding.name.as_str().into(), |entries| {
                match (entries.binary_search(&entry), is_present) {
                    (Err(at), true) => {
                        entries.reserve_exact(1);
                        entries.insert(at, entry);
                        self.write_grants += writes;
                    }
                    (Ok(at), false) => {
                        entries.remove(at);
                        self.write_grants -= writes;
                    }
                    _ => {}
                }
            });
        });
    }
}

/// Changes the value of a key. A missing value counts as the default, and the default is not stored.
pub(crate) fn update<K: Ord + Clone, V: Clone + Default + PartialEq>(
    map: &mut SharedMap<K, V>,
    key: K,
    change: impl FnOnce(&mut V),
) {
    if let Some(value) = map.get_mut(&key) {
        change(value);
        if *value == V::default() {
            map.remove(&key);
        }
        return;
    }
    let mut value = V::default();
    change(&mut value);
    if value != V::default() {
        map.insert(key, value);
    }
}

/// Returns the values of the subnets that contain the address, the smallest first. This is [`prefixes_of`] for bits.
fn subnets_of(hosts: &ByHost, address: Option<IpAddr>) -> impl Iterator<Item = &HostEntries> {
    let mut rest = address.map(Subnet::from);
    std::iter::from_fn(move || {
        loop {
            let (&key, entries) = hosts.last_up_to(&rest)?;
            rest = key?.enclosing(rest?);
            if rest == key {
                rest = key?.parent();
                return Some(entries);
            }
        }
    })
}

/// Returns the values of the keys that `name` begins with, the longest first.
///
/// The last key up to `rest` is either a prefix of it, or differs at some byte. No longer prefix than their common part can be a
/// key, because it would sort between the two. So each lookup shortens `rest`.
fn prefixes_of<'a>(names: &'a ByName, name: &str) -> impl Iterator<Item = &'a Vec<Entry>> {
    let mut rest = name;
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (key, entries) = names.last_up_to(rest)?;
            let common = key.chars().zip(rest.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8());
            rest = &rest[..common.sum::<usize>()];
            if rest.len() == key.len() {
                rest = &rest[..rest.char_indices().next_back().map_or(0, |(at, _)| at)];
                return Some(entries);
            }
        }
        None
    })
}

impl Entry {
    /// The role that the entry is part of; `None` if it is stored as an entry.
    pub fn role(&self) -> Option<Role> {
        self.role
    }

    /// The granted role that the entry is part of; `None` if it is stored as an entry.
    pub fn acl(&self) -> Option<Acl> {
        let is_prefix = self.binding.pattern_type == PatternType::Prefixed;
        let prefix = if is_prefix { self.binding.name.clone() } else { String::new() };
        Some(Acl { principal: self.binding.principal.clone(), operation: self.role?, prefix })
    }

    /// The entry in Kafka's form.
    pub fn binding(&self) -> &AclBinding {
        &self.binding
    }

    /// An entry that allows also covers the operations that its own implies. A denial covers only its own.
    pub(crate) fn applies_to(&self, wanted: Operation) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let is_implied = match wanted {
            Describe => matches!(self.binding.operation, Read | Write | Delete | Alter),
            DescribeConfigs => {
                self.binding.operation == AlterConfigs
                    || matches!(self.role, Some(Role::Produce | Role::Consume))
            }
            _ => false,
        };
        [wanted, All].contains(&self.binding.operation) || (is_implied && !self.binding.is_denial())
    }

    fn grants_write(&self) -> bool {
        self.binding.resource_type == ResourceType::Topic
            && !self.binding.is_denial()
            && self.applies_to(Operation::Write)
    }
}
