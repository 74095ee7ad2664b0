//! Finds the entries that apply to a request, by principal and name, without allocating.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quire_protocol::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};

use super::{Authorization, Resource, Role};

/// The entry that decided a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    principal: &'a str,
    resource_type: ResourceType,
    pattern_type: PatternType,
    name: &'a str,
    rule: Rule,
}

/// The entries that can have an effect, by principal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Index(BTreeMap<String, PrincipalEntries>);

/// The entries of one principal. No map or set in it is empty, so that equal entries give equal indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct PrincipalEntries {
    patterns: BTreeMap<(ResourceType, PatternType), RulesByName>,
    /// The number of entries that allow writing to a topic.
    write_grants: usize,
}

type RulesByName = BTreeMap<String, BTreeSet<Rule>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    /// The role that the entry is part of.
    role: Option<Role>,
    permission: PermissionType,
    operation: Operation,
}

impl Entry<'_> {
    /// The role that the entry is part of; `None` if it is stored as an entry.
    pub fn role(self) -> Option<Role> {
        self.rule.role
    }

    /// Returns a copy of the entry.
    pub fn to_binding(self) -> AclBinding {
        let mut binding = AclBinding::new(self.principal, self.rule.operation, self.resource_type, self.name);
        (binding.pattern_type, binding.permission) = (self.pattern_type, self.rule.permission);
        binding
    }
}

impl Index {
    /// Returns a denial if one applies, or else an entry that allows. `join` is the last choice, because handlers also
    /// check the topics of a group for it.
    pub(super) fn find<'a>(
        &'a self,
        principals: &[&str],
        operation: Operation,
        resource: Resource,
    ) -> Authorization<'a> {
        let (resource_type, name) = match resource {
            Resource::Cluster => (ResourceType::Cluster, AclBinding::CLUSTER_NAME),
            Resource::Topic(name) => (ResourceType::Topic, name),
            Resource::Group(name) => (ResourceType::Group, name),
            Resource::TransactionalId(name) => (ResourceType::TransactionalId, name),
        };
        let mut allowing: Option<Entry> = None;
        for (principal, entries) in principals.iter().filter_map(|principal| self.0.get_key_value(*principal))
        {
            for (pattern_type, (name, rules)) in entries.covering(resource_type, name) {
                for &rule in rules.iter().filter(|rule| rule.applies_to(operation)) {
                    let entry = Entry { principal, resource_type, pattern_type, name, rule };
                    if rule.permission == PermissionType::Deny {
                        return Authorization::Denied(entry);
                    }
                    if allowing.is_none_or(|first| first.role() == Some(Role::Join)) {
                        allowing = Some(entry);
                    }
                }
            }
        }
        allowing.map_or(Authorization::NotGranted, Authorization::Allowed)
    }

    pub(super) fn has_write_grant(&self, principal: &str) -> bool {
        self.0.get(principal).is_some_and(|entries| entries.write_grants > 0)
    }

    /// Adds an entry that the index does not have.
    pub(super) fn insert(&mut self, binding: &AclBinding, role: Option<Role>) {
        let Some(rule) = Rule::of(binding, role) else { return };
        let entries = self.0.entry(binding.principal.clone()).or_default();
        let names = entries.patterns.entry((binding.resource_type, binding.pattern_type)).or_default();
        names.entry(binding.name.clone()).or_default().insert(rule);
        entries.write_grants += usize::from(rule.grants_write(binding.resource_type));
    }

    /// Removes an entry that the index has.
    pub(super) fn remove(&mut self, binding: &AclBinding, role: Option<Role>) {
        let pattern = (binding.resource_type, binding.pattern_type);
        let Some(rule) = Rule::of(binding, role) else { return };
        let Some(entries) = self.0.get_mut(&binding.principal) else { return };
        let Some(names) = entries.patterns.get_mut(&pattern) else { return };
        let Some(rules) = names.get_mut(&binding.name) else { return };
        rules.remove(&rule);
        entries.write_grants -= usize::from(rule.grants_write(binding.resource_type));
        if rules.is_empty() {
            names.remove(&binding.name);
        }
        if names.is_empty() {
            entries.patterns.remove(&pattern);
        }
        if entries.patterns.is_empty() {
            self.0.remove(&binding.principal);
        }
    }
}

impl PrincipalEntries {
    /// Returns the rules whose names cover a resource, the narrowest first.
    fn covering<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = (PatternType, (&'a String, &'a BTreeSet<Rule>))> {
        let names = move |pattern_type| self.patterns.get(&(resource_type, pattern_type));
        let literal =
            move |name: &str| Some((PatternType::Literal, names(PatternType::Literal)?.get_key_value(name)?));
        let prefixed =
            names(PatternType::Prefixed).into_iter().flat_map(move |names| prefixes_of(names, name));
        let prefixed = prefixed.map(|found| (PatternType::Prefixed, found));
        literal(name).into_iter().chain(prefixed).chain(literal(AclBinding::WILDCARD))
    }
}

/// Returns the keys that `name` begins with, the longest first.
///
/// The last key up to `rest` is either a prefix of it, or differs at some byte. No longer prefix than their common part can be a
/// key, because it would sort between the two. So each lookup shortens `rest`.
fn prefixes_of<'a>(
    names: &'a RulesByName,
    name: &str,
) -> impl Iterator<Item = (&'a String, &'a BTreeSet<Rule>)> {
    let mut rest = name;
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (key, rules) =
                names.range::<str, _>((Bound::Unbounded, Bound::Included(rest))).next_back()?;
            let common = key.chars().zip(rest.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8());
            rest = &rest[..common.sum::<usize>()];
            if rest.len() == key.len() {
                rest = &rest[..rest.char_indices().next_back().map_or(0, |(at, _)| at)];
                return Some((key, rules));
            }
        }
        None
    })
}

impl Rule {
    /// Returns `None` for a principal type that no client has.
    fn of(binding: &AclBinding, role: Option<Role>) -> Option<Rule> {
        let rule = Rule { role, permission: binding.permission, operation: binding.operation };
        (binding.principal_type == AclBinding::USER_TYPE).then_some(rule)
    }

    /// An entry that allows also covers the operations that its own implies. A denial covers only its own.
    fn applies_to(self, wanted: Operation) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let is_implied = match wanted {
            Describe => matches!(self.operation, Read | Write | Delete | Alter),
            DescribeConfigs => {
                self.operation == AlterConfigs || matches!(self.role, Some(Role::Produce | Role::Consume))
            }
            _ => false,
        };
        [wanted, All].contains(&self.operation) || (is_implied && self.permission == PermissionType::Allow)
    }

    fn grants_write(self, resource_type: ResourceType) -> bool {
        resource_type == ResourceType::Topic
            && self.permission == PermissionType::Allow
            && self.applies_to(Operation::Write)
    }
}
