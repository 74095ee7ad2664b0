//! Finds who gains or loses access when records get another name, or when permissions change.

use core::cell::LazyCell;
use core::net::IpAddr;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::CollectBTree;
use quire_protocol::acl::{AclBinding, Operation, PatternType, ResourceType};

use super::{Acl, Acls, Authorization, Requester, Resource, lowest_binding};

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
    pub(super) after: Acls,
    /// The added grants and the removed denials.
    widening: Vec<AclBinding>,
    /// The removed grants and the added denials, by principal.
    pub(super) narrowing: BTreeMap<String, Vec<AclBinding>>,
}

/// An operation that a client loses, with one existing topic or with the resources of one entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss<'a> {
    pub operation: Operation,
    /// The kind of the resource.
    pub resource_type: ResourceType,
    /// The resource's name. An empty prefix stands for all names.
    pub name: &'a str,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
    /// Whether another permission still allows the operation for some names with this prefix.
    pub is_partial: bool,
}

/// The existing topics that each principal can newly read. A grant that names both a user and the topic is left out.
#[derive(Debug, Default)]
pub struct OpenedTopics<'a> {
    /// The topics of a user's grant that plainly covers several: one on all topics, or on a prefix such as `shop.`.
    pub evident: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The topics that are opened by a prefix that looks like one topic's name, by a grant to all clients, or by a lifted denial.
    pub unnamed: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

/// How explicitly a change opens a topic to a principal, the most explicit first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Opening {
    Named,
    Evident,
    Unnamed,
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

    /// Like [`Acls::authorize`], for a name or for the names with a prefix that no narrower entry covers.
    pub(super) fn authorize_pattern(
        &self,
        requester: Requester,
        operation: Operation,
        resource_type: ResourceType,
        (name, is_prefix): (&str, bool),
    ) -> Authorization<'_> {
        let name = if is_prefix { Cow::Owned(format!("{name}{}", char::MAX)) } else { Cow::Borrowed(name) };
        let resource = match resource_type {
            ResourceType::Topic => Resource::Topic(&name),
            ResourceType::Group => Resource::Group(&name),
            ResourceType::TransactionalId => Resource::TransactionalId(&name),
            ResourceType::Cluster => Resource::Cluster,
            _ => return Authorization::NotGranted,
        };
        self.authorize(requester, operation, resource)
    }

    /// The grants that name this principal, including those of roles.
    pub(super) fn grants_of<'a>(&'a self, principal: &str) -> impl Iterator<Item = &'a AclBinding> {
        let entries = self.entries.iter_from(&lowest_binding(principal)).map(|(entry, _)| &**entry);
        entries
            .take_while(move |entry| entry.principal == principal)
            .filter(|entry| !entry.is_denial() && is_for_clients(entry))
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
        let grants = LazyCell::new(|| {
            Vec::from_iter(principals.into_iter().flat_map(|name| self.before.grants_of(name)))
        });
        let mut losses = BTreeSet::new();
        for entry in principals.into_iter().filter_map(|principal| self.narrowing.get(principal)).flatten() {
            let AclBinding { resource_type, operation, .. } = *entry;
            // Groups and transactional ids are not listed here. The entry can affect its own names, and those of the grants that it covers.
            let patterns = match resource_type {
                ResourceType::Topic => Vec::from_iter(covered(entry, topics).map(|name| (name, false))),
                _ => {
                    let narrower = grants
                        .iter()
                        .copied()
                        .filter(|grant| grant.resource_type == resource_type && entry.covers(&grant.name));
                    Vec::from_iter(narrower.chain([entry]).map(pattern_of))
                }
            };
            let operations: &[Operation] = match (operation, resource_type) {
                (Operation::All, ResourceType::Topic) => &[Operation::Read, Operation::Write],
                (Operation::All, ResourceType::Group) => &[Operation::Read],
                (Operation::All, ResourceType::TransactionalId) => &[Operation::Write],
                (Operation::All, _) => &[Operation::Alter],
                _ => &[operation],
            };

            for &operation in operations {
                let outcomes = Vec::from_iter(patterns.iter().map(|pattern| {
                    (*pattern, self.is_allowed_for(requester, operation, resource_type, *pattern))
                }));
                let kept = outcomes
                    .iter()
                    .filter(|(_, (_, after))| *after)
                    .map(|((name, _), _)| *name)
                    .collect_set();
                for &((name, is_prefix), _) in
                    outcomes.iter().filter(|(_, outcome)| *outcome == (true, false))
                {
                    let is_partial =
                        is_prefix && kept.range(name..).next().is_some_and(|kept| kept.starts_with(name));
                    losses.insert(Loss { operation, resource_type, name, is_prefix, is_partial });
                }
            }
        }
        losses
    }

    /// Returns the existing topics that each principal can newly read.
    pub fn opened_topics<'b>(&'b self, topics: &BTreeSet<&'b str>) -> OpenedTopics<'b> {
        // If several changes open a topic, the most explicit one counts.
        let mut openings = BTreeMap::<_, Opening>::new();
        let mut check = |requester: Requester<'b>, name: &'b str, opening: Opening| {
            // A client describes a topic before it reads.
            let [read, describe] = [Operation::Read, Operation::Describe]
                .map(|operation| self.is_allowed(requester, operation, Resource::Topic(name)));
            if read.1 && describe.1 && !(read.0 && describe.0) {
                let known = openings.entry((requester.principal, name)).or_insert(opening);
                *known = opening.min(*known);
            }
        };
        for entry in self.widening.iter().filter(|entry| is_about_reading_topics(entry)) {
            let requester = Requester { principal: &entry.principal, host: address_in(&entry.host) };
            let is_for_all = entry.principal == AclBinding::WILDCARD;
            if !entry.is_denial() {
                let is_evident = !looks_like_one_topic(entry, topics);
                for name in covered(entry, topics) {
                    let opening = match is_for_all {
                        false if name == entry.name => Opening::Named,
                        false if is_evident => Opening::Evident,
                        _ => Opening::Unnamed,
                    };
                    check(requester, name, opening);
                }
                continue;
            }

            // A lifted denial opens a topic to the principals and hosts of the grants that it has overruled.
            let undenied = covered(entry, topics).collect_set();
            let grants = match is_for_all {
                true => Vec::from_iter(self.after.topic_entries().filter(|grant| !grant.is_denial())),
                false => Vec::from_iter(
                    self.after.grants_of(&entry.principal).chain(self.after.grants_of(AclBinding::WILDCARD)),
                ),
            };
            for grant in grants.into_iter().filter(|grant| is_about_reading_topics(grant)) {
                let principal = if is_for_all { &grant.principal } else { &entry.principal };
                for host in [requester.host, address_in(&grant.host)].into_iter().collect_set() {
                    covered(grant, &undenied)
                        .for_each(|name| check(Requester { principal, host }, name, Opening::Unnamed));
                }
            }
        }

        let mut opened = OpenedTopics::default();
        for ((principal, name), opening) in openings {
            let list = match opening {
                Opening::Named => continue,
                Opening::Evident => &mut opened.evident,
                Opening::Unnamed => &mut opened.unnamed,
            };
            list.entry(principal).or_default().insert(name);
        }
        opened
    }

    /// Returns the principals that can newly alter the cluster, by a grant or by a lifted denial.
    pub fn new_administrators(&self) -> BTreeSet<&str> {
        let entries = self.after.entries.keys().map(|entry| &**entry).chain(&self.widening);
        let on_cluster =
            entries.filter(|entry| entry.resource_type == ResourceType::Cluster && is_for_clients(entry));
        let requesters =
            on_cluster.map(|entry| Requester { principal: &entry.principal, host: address_in(&entry.host) });
        let promoted = requesters.filter(|requester| {
            self.is_allowed(*requester, Operation::Alter, Resource::Cluster) == (false, true)
        });
        promoted.map(|requester| requester.principal).collect_set()
    }

    /// Like [`AclPreview::is_allowed`], for a name or for the names with a prefix that no narrower entry covers.
    fn is_allowed_for(
        &self,
        requester: Requester,
        operation: Operation,
        resource_type: ResourceType,
        pattern: (&str, bool),
    ) -> (bool, bool) {
        [self.before, &self.after]
            .map(|acls| acls.authorize_pattern(requester, operation, resource_type, pattern).is_allowed())
            .into()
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

/// Whether the entry's prefix is a topic's name, or whole words of one: `orders` is that for `orders-private`, and `orders-` is not.
/// The words count because a deployment often grants a permission before it creates the topic.
fn looks_like_one_topic(entry: &AclBinding, topics: &BTreeSet<&str>) -> bool {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let ends_word =
        |name: &str| name.strip_prefix(&entry.name).is_some_and(|rest| rest.starts_with(is_separator));
    entry.pattern_type == PatternType::Prefixed
        && (topics.contains(entry.name.as_str())
            || !entry.name.ends_with(is_separator) && covered(entry, topics).any(ends_word))
}

/// Returns the entry's name, and whether that is a prefix. An empty prefix stands for all names.
pub(super) fn pattern_of(entry: &AclBinding) -> (&str, bool) {
    if entry.is_wildcard() { ("", true) } else { (&entry.name, entry.pattern_type == PatternType::Prefixed) }
}

fn is_about_reading_topics(entry: &AclBinding) -> bool {
    let denies_describe = entry.is_denial() && entry.operation == Operation::Describe;
    entry.resource_type == ResourceType::Topic
        && (denies_describe || matches!(entry.operation, Operation::Read | Operation::All))
}

fn is_for_clients(entry: &AclBinding) -> bool {
    entry.principal_type == AclBinding::USER_TYPE && (!entry.has_host() || address_in(&entry.host).is_some())
}

/// Returns one address of an entry's host or subnet; `None` for all hosts.
pub fn address_in(host: &str) -> Option<IpAddr> {
    host.split(['/', '%']).next()?.parse().ok()
}

#[cfg(test)]
pub(super) mod tests {
    use quire_protocol::rng::SplitMix64;

    use super::*;

    const FROM: &str = "pay";
    const TO: &str = "pay-aside";

    pub(crate) fn random_entry(random: &mut SplitMix64) -> AclBinding {
        let mut pick = |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
        let principal = pick(&["ann", "bob", "*"]);
        let name = pick(&["*", "p", FROM, "pay-", TO]);
        let host = pick(&["*", "*", "*", "10.0.0.1", "10.0.0.0/24"]);
        let operation = [Operation::Read, Operation::All, Operation::Write][random.below(3) as usize];
        let entry = AclBinding::new(principal, operation, ResourceType::Topic, name).with_host(host);
        let entry = if name != "*" && random.below(2) == 0 { entry.prefixed() } else { entry };
        if random.below(3) == 0 { entry.denied() } else { entry }
    }

    #[test]
    fn a_new_name_with_its_denials_opens_nothing() {
        let mut opened = 0;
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
                        opened += u32::from(!may(&acls, FROM) && may(&acls, TO));
                    }
                }
            }
        }
        assert!(opened > 100, "{opened}");
    }

    #[test]
    fn a_prefix_opens_unnamed_topics_if_it_looks_like_the_name_of_one_topic() {
        let topics = ["orders", "orders2", "shop.eu"].into_iter().collect_set();
        for (principal, prefixes, unnamed) in [
            ("ann", &["orders"][..], &["orders2"][..]),
            ("ann", &["orders", "orders2"], &[]),
            ("ann", &["orders", "ord"], &[]),
            ("ann", &["shop"], &["shop.eu"]),
            ("ann", &["shop."], &[]),
            ("*", &["shop."], &["shop.eu"]),
        ] {
            let acls = Acls::default();
            let mut preview = AclPreview::new(&acls);
            for prefix in prefixes {
                let grant = AclBinding::new(principal, Operation::Read, ResourceType::Topic, *prefix);
                preview.set_binding(&grant.prefixed(), true);
            }
            let found = Vec::from_iter(preview.opened_topics(&topics).unnamed.into_values().flatten());
            assert_eq!(found, unnamed, "{principal} {prefixes:?}");
        }
    }

    #[test]
    fn a_preview_names_every_client_that_loses_a_group_or_gains_a_topic() {
        let topics = [FROM, TO, "other"].into_iter().collect_set();
        let (mut lost, mut gained) = (0, 0);
        for seed in 0..3000 {
            let mut random = SplitMix64::new(seed);
            let resource_type = [ResourceType::Group, ResourceType::Topic][seed as usize % 2];
            let entries = Vec::from_iter((0..1 + random.below(5)).map(|_| {
                let mut entry = random_entry(&mut random).with_host(AclBinding::WILDCARD);
                entry.resource_type = resource_type;
                entry
            }));
            let is_added = random.below(2) == 0;
            let mut acls = Acls::default();
            entries[usize::from(is_added)..].iter().for_each(|entry| acls.add_binding(entry));
            let mut preview = AclPreview::new(&acls);
            preview.set_binding(&entries[0], is_added);

            let opened = preview.opened_topics(&topics);
            for principal in ["ann", "bob", "cy"] {
                let requester = Requester::without_host(principal);
                let losses = preview.losses(requester, &topics);
                for name in [FROM, TO, "p", "pay-x", "other"] {
                    let is_lost = preview.is_allowed(requester, Operation::Read, Resource::Group(name))
                        == (true, false);
                    let covers =
                        |loss: &Loss| loss.name == name || loss.is_prefix && name.starts_with(loss.name);
                    assert!(!is_lost || losses.iter().any(covers), "seed {seed}: {principal} loses {name}");
                    lost += u32::from(is_lost);
                }
                for name in &topics {
                    let is_gained = preview.is_allowed(requester, Operation::Read, Resource::Topic(name))
                        == (false, true);
                    let is_granted_by_name =
                        is_added && entries[0].principal == principal && entries[0].name == *name;
                    let is_named = [
                        opened.evident.get(principal),
                        opened.unnamed.get(principal),
                        opened.unnamed.get("*"),
                    ]
                    .iter()
                    .flatten()
                    .any(|names| names.contains(name));
                    assert!(
                        !is_gained || is_granted_by_name || is_named,
                        "seed {seed}: {principal} gains {name}"
                    );
                    gained += u32::from(is_gained && !is_granted_by_name);
                }
            }
        }
        assert!(lost > 20 && gained > 20, "{lost} {gained}");
    }
}
