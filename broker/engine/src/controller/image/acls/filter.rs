//! Selects entries as Kafka's tools do. They see the stored entries, and those that roles stand for.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};
use quire_protocol::{CollectBTree, limits};

use super::{Acls, lowest_binding};

/// Selects entries. `None` matches every value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The principal with its type, such as `User:billing`.
    pub principal: Option<String>,
    /// The kind of resource.
    pub resource_type: Option<ResourceType>,
    /// How the entry's name is compared.
    pub pattern_type: Option<PatternType>,
    /// The resource's name.
    pub name: Option<String>,
    /// Whether `name` selects the entries that cover it, and not those that have it.
    pub is_by_coverage: bool,
    pub operation: Option<Operation>,
    /// Whether the entry allows or denies.
    pub permission: Option<PermissionType>,
    /// The host, as it is written in the entry.
    pub host: Option<String>,
}

impl Acls {
    /// Returns the entries that match a filter. A filter with a principal reads only the entries of that principal.
    pub fn matching(&self, filter: &AclFilter) -> impl Iterator<Item = &AclBinding> {
        let principal = filter.typed_principal();
        let mut first = lowest_binding(principal.map_or("", |(_, name)| name));
        let pattern = principal.zip(filter.pattern()).map(
            |((principal_type, _), (resource_type, pattern_type, name))| {
                (first.principal_type, first.name) = (principal_type.to_owned(), name.to_owned());
                (first.resource_type, first.pattern_type) = (resource_type, pattern_type);
                name
            },
        );
        let rest = self.entries.iter_from(&first).map(|(entry, _)| &**entry);
        rest.take_while(move |entry| {
            principal.is_none_or(|(_, name)| entry.principal == name)
                && pattern.is_none_or(|name| entry.name == name)
        })
        .filter(|entry| filter.matches(entry))
    }

    /// Returns the matches of each filter, or `None` if there are more than `max` in all.
    pub fn matching_each(&self, filters: &[&AclFilter], max: usize) -> Option<Vec<Vec<&AclBinding>>> {
        let (mut all, mut room, mut by_name) = (Vec::new(), max, None);
        for filter in filters {
            let is_direct = filters.len() == 1 || (filter.principal.is_some() && filter.pattern().is_some());
            let matches: Vec<_> = match filter.name.as_deref().filter(|_| !is_direct) {
                None => self.matching(filter).collect(),
                // The entries are not ordered by name, so these filters share one pass over them.
                Some(name) => {
                    let by_name = &*by_name.get_or_insert_with(|| self.by_name());
                    let named = filter.entry_names(name).into_iter().filter_map(|name| by_name.get(name));
                    named.flatten().copied().filter(|entry| filter.matches(entry)).collect()
                }
            };
            room = room.checked_sub(matches.len())?;
            all.push(matches);
        }
        Some(all)
    }

    fn by_name(&self) -> BTreeMap<&str, Vec<&AclBinding>> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for entry in self.entries.keys() {
            by_name.entry(entry.name.as_str()).or_default().push(&**entry);
        }
        by_name
    }
}

impl AclFilter {
    pub(crate) fn matches(&self, entry: &AclBinding) -> bool {
        let has_name = |name: &str| if self.is_by_coverage { entry.covers(name) } else { entry.name == name };
        self.resource_type.is_none_or(|wanted| wanted == entry.resource_type)
            && self.pattern_type.is_none_or(|wanted| wanted == entry.pattern_type)
            && self.operation.is_none_or(|wanted| wanted == entry.operation)
            && self.permission.is_none_or(|wanted| wanted == entry.permission)
            && self.host.as_ref().is_none_or(|host| *host == entry.host)
            && self.name.as_deref().is_none_or(has_name)
            && (self.principal.is_none()
                || self.typed_principal() == Some((entry.principal_type.as_str(), entry.principal.as_str())))
    }

    fn typed_principal(&self) -> Option<(&str, &str)> {
        self.principal.as_ref()?.split_once(':')
    }

    /// Returns the resource pattern of all matches, if they have only one.
    fn pattern(&self) -> Option<(ResourceType, PatternType, &str)> {
        Some((
            self.resource_type?,
            self.pattern_type?,
            self.name.as_deref().filter(|_| !self.is_by_coverage)?,
        ))
    }

    /// Returns the names that matching entries can have.
    fn entry_names<'a>(&self, name: &'a str) -> BTreeSet<&'a str> {
        if !self.is_by_coverage {
            return [name].collect_set();
        }
        (1..=limits::ACL_NAME_BYTES_MAX)
            .filter_map(|end| name.get(..end))
            .chain([AclBinding::WILDCARD])
            .collect_set()
    }
}
