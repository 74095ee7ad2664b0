//! The file's entries, checked with the parsers of the other commands and the controller's own rules.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use clap::ValueEnum;
use quire_client::acl::ResourceType;
use quire_client::quota::{QuotaChange, QuotaEntity, QuotaName};
use quire_client::{AclOperation, Permissions};
use quire_command::flags::JsonArg;
use quire_command::topic::settings::missing_unit_warning;
use quire_engine::controller::access::quotas;
use quire_engine::controller::image::acls;
use quire_engine::{controller, group_config};
use quire_protocol::quantity::Unit;
use quire_protocol::topic_config::{TopicConfig, TopicConfigError, find_noted, in_plain_numbers};
use quire_protocol::{CollectBTree, group_name, is_internal_topic, limits};

use super::document::{self, Node, Problem, Value};
use super::fields::{Fields, plain_number};
use crate::acl::{Permission, PermissionArgs, PermissionOperation, spelling};
use crate::quota::Kind;
use crate::user::parse_permission;
use crate::user::password::{Password, validate_password};

const SECTIONS: &[&str] = &["topics", "users", "permissions", "quotas", "groups"];
const GROUP_KEYS: &[&str] = &["name", "config"];
const TOPIC_KEYS: &[&str] = &["name", "partitions", "replicas", "config"];
const USER_KEYS: &[&str] = &["name", "password_file", "password_env", "may"];
const PERMISSION_KEYS: &[&str] = &[
    "principal",
    "operation",
    "topic",
    "prefix",
    "all_topics",
    "exact_group",
    "group",
    "all_groups",
    "transactional_id",
    "cluster",
    "resource",
    "host",
    "deny",
];
pub(super) const QUOTA_KEYS: &[&str] = &[
    "user",
    "default_user",
    "client_id",
    "default_client_id",
    "produce",
    "consume",
    "connections",
    "partitions",
];
/// Longer than the name of any setting. Nested tables repeat their key, so a bound keeps the cost linear.
const SETTING_NAME_CHARS_MAX: usize = 64;

/// The state that a file asks for.
#[derive(Default)]
pub(super) struct Declaration {
    /// The lists that the file has, even if they are empty.
    pub(super) sections: Vec<&'static str>,
    pub(super) topics: BTreeMap<String, DeclaredTopic>,
    pub(super) users: BTreeMap<String, Option<Password>>,
    pub(super) permissions: Permissions,
    pub(super) quotas: BTreeMap<QuotaEntity, QuotaChange>,
    pub(super) groups: BTreeMap<String, DeclaredGroup>,
}

pub(super) struct DeclaredGroup {
    pub(super) at: usize,
    /// The values as a broker stores them.
    pub(super) config: BTreeMap<String, String>,
}

pub(super) struct DeclaredTopic {
    pub(super) at: usize,
    pub(super) partitions: Option<u32>,
    pub(super) replicas: Option<u32>,
    /// The values as a broker describes them.
    pub(super) config: BTreeMap<String, String>,
    /// The warning for each setting that probably lacks its unit. Only the value as it was written shows that.
    pub(super) unit_warnings: BTreeMap<String, String>,
}

pub(super) enum SecretSource<'a> {
    File(&'a str),
    Variable(&'a str),
}

/// Returns a secret, or why it cannot be read.
pub(super) type ReadSecret<'a> = &'a dyn Fn(SecretSource) -> Result<Vec<u8>, String>;

impl Declaration {
    /// Fails with the first problem of each entry.
    pub(super) fn parse(text: &str, read_secret: ReadSecret) -> Result<Declaration, Vec<Problem>> {
        let root = document::parse(text).map_err(|problem| vec![problem])?;
        let root = Fields::new(&root, String::new(), SECTIONS).map_err(|problem| vec![problem])?;
        let sections = SECTIONS.iter().copied().filter(|section| root.node(section).is_some()).collect();
        let mut declared = Declaration { sections, ..Declaration::default() };
        let mut problems = read_list(&root, "topics", TOPIC_KEYS, |entry| declared.add_topic(entry));
        problems.extend(read_list(&root, "users", USER_KEYS, |entry| declared.add_user(entry, read_secret)));
        problems
            .extend(read_list(&root, "permissions", PERMISSION_KEYS, |entry| declared.add_permission(entry)));
        problems.extend(read_list(&root, "quotas", QUOTA_KEYS, |entry| declared.add_quota(entry)));
        problems.extend(read_list(&root, "groups", GROUP_KEYS, |entry| declared.add_group(entry)));
        for (section, count, max) in [
            ("groups", declared.groups.len(), limits::GROUP_CONFIGS_MAX),
            ("users", declared.users.len(), limits::USERS_MAX),
            ("permissions", declared.principals().count(), limits::ACLS_MAX),
            ("quotas", declared.quotas.len(), limits::QUOTA_ENTITIES_MAX),
        ] {
            if count > max {
                problems.push(
                    root.problem(
                        section,
                        format!("the file has {count}, and a cluster stores at most {max}"),
                    ),
                );
            }
        }
        if problems.is_empty() { Ok(declared) } else { Err(problems) }
    }

    /// Returns the principal of each permission.
    pub(super) fn principals(&self) -> impl Iterator<Item = &str> {
        let of_roles = self.permissions.acls.iter().map(|acl| acl.principal.as_str());
        of_roles.chain(self.permissions.bindings.iter().map(|entry| entry.principal.as_str()))
    }

    fn add_topic(&mut self, entry: &Fields) -> Result<(), Problem> {
        let name = entry.required("name")?;
        controller::check_topic_name(name).map_err(|why| entry.problem("name", why))?;
        if is_internal_topic(name) {
            return Err(entry.problem("name", format!("{name} is internal, and the brokers create it")));
        }
        let mut topic = DeclaredTopic {
            at: entry.at,
            partitions: entry.count("partitions", limits::TOPIC_PARTITIONS_MAX)?,
            replicas: entry.count("replicas", limits::REPLICAS_MAX as u32)?,
            config: BTreeMap::new(),
            unit_warnings: BTreeMap::new(),
        };
        if let Some(config) = entry.node("config") {
            let mut read_value = |name: &str, given: &str| {
                if let Some(warning) = missing_unit_warning(name, &plain_number(given)) {
                    topic.unit_warnings.insert(name.to_owned(), warning);
                }
                described_value(name, given).map_err(|why| why.to_string())
            };
            read_settings(entry, "", config, &mut read_value, &mut topic.config)?;
        }
        insert_once(&mut self.topics, name.to_owned(), topic, entry)
    }

    fn add_group(&mut self, entry: &Fields) -> Result<(), Problem> {
        let name = entry.required("name")?;
        group_name::check(name).map_err(|why| entry.problem("name", why))?;
        let mut group = DeclaredGroup { at: entry.at, config: BTreeMap::new() };
        if let Some(config) = entry.node("config") {
            read_settings(entry, "", config, &mut stored_group_value, &mut group.config)?;
        }
        insert_once(&mut self.groups, name.to_owned(), group, entry)
    }

    fn add_user(&mut self, entry: &Fields, read_secret: ReadSecret) -> Result<(), Problem> {
        let name = entry.required("name")?;
        spelling::check_plain_name(name).map_err(|failure| entry.refusal("name", &failure))?;
        controller::check_user_name(name).map_err(|why| entry.problem("name", why))?;
        for given in entry.texts("may")? {
            let permission = parse_permission(name, given).map_err(|failure| entry.refusal("", &failure));
            let at = entry.node("may").map_or(entry.at, |node| node.at);
            self.store(permission.map_err(|problem| Problem { at, ..problem })?)
                .map_err(|why| entry.problem("may", why))?;
        }
        let read = |key, source| {
            let text = read_secret(source).and_then(|bytes| validate_password(&bytes));
            let text = text.map_err(|why| entry.problem(key, format!("for {name}, {why}")))?;
            Ok(Some(Password { text, is_generated: false }))
        };
        let password = match (entry.text("password_file")?, entry.text("password_env")?) {
            (None, None) => Ok(None),
            (Some(path), None) => read("password_file", SecretSource::File(path)),
            (None, Some(variable)) => read("password_env", SecretSource::Variable(variable)),
            (Some(_), Some(_)) => Err(entry.problem("", "give password_file or password_env, not both")),
        };
        insert_once(&mut self.users, name.to_owned(), password?, entry)
    }

    fn add_permission(&mut self, entry: &Fields) -> Result<(), Problem> {
        entry.refuse_nulls()?;
        let words = entry.texts("operation")?;
        if words.is_empty() {
            return Err(entry.problem("operation", "the operation is missing"));
        }
        for word in words {
            let permission =
                read_permission(entry, word)?.permission().map_err(|failure| entry.refusal("", &failure))?;
            self.store(permission).map_err(|why| entry.problem("", why))?;
        }
        Ok(())
    }

    fn store(&mut self, permission: Permission) -> Result<(), String> {
        // Brokers store a permission on "orders, invoices", although it can match no topic.
        topic_or_prefix(&permission)
            .map_or(Ok(()), controller::check_topic_name)
            .map_err(|why| why.to_string())?;
        match permission {
            Permission::Role(acl) => {
                let operation = match acl.operation {
                    AclOperation::Produce => acls::Role::Produce,
                    AclOperation::Consume => acls::Role::Consume,
                    AclOperation::Join => acls::Role::Join,
                    AclOperation::Manage => acls::Role::Manage,
                    AclOperation::Administer => acls::Role::Administer,
                };
                let stored =
                    acls::Acl { principal: acl.principal.clone(), operation, prefix: acl.prefix.clone() };
                controller::check_acl(&stored).map(|()| self.permissions.acls.push(acl))
            }
            Permission::Entries(entries) => entries
                .iter()
                .try_for_each(controller::check_acl_binding)
                .map(|()| self.permissions.bindings.extend(entries)),
        }
        .map_err(|why| why.to_string())
    }

    fn add_quota(&mut self, entry: &Fields) -> Result<(), Problem> {
        let part = |named, default| match (entry.text(named)?, entry.flag(default)?) {
            (Some(_), true) => Err(entry.problem("", format!("give {named} or {default}, not both"))),
            (name, is_default) => Ok(name.map(QuotaName::from).or(is_default.then_some(QuotaName::Default))),
        };
        let entity = QuotaEntity::new(part("user", "default_user")?, part("client_id", "default_client_id")?);
        if entity == QuotaEntity::default() {
            return Err(entry.problem("", "a quota needs user, default_user, client_id or default_client_id"));
        }
        let mut change = QuotaChange::new(entity.clone());
        for kind in Kind::ALL {
            if let Some(text) = entry.text(kind.name())? {
                let limit = kind.parse(&plain_number(text)).map_err(|why| entry.problem(kind.name(), why))?;
                change = change.set(kind.quota(), limit);
            }
        }
        if change.set.is_empty() {
            return Err(entry.problem("", "a quota needs produce, consume, connections or partitions"));
        }
        quotas::check_change(&change).map_err(|why| entry.problem("", why))?;
        insert_once(&mut self.quotas, entity, change, entry)
    }
}

fn read_list(
    root: &Fields,
    section: &str,
    keys: &'static [&'static str],
    mut add: impl FnMut(&Fields) -> Result<(), Problem>,
) -> Vec<Problem> {
    let items = match root.node(section).map(|node| &node.value) {
        None => return Vec::new(),
        Some(Value::List(items)) => items,
        Some(_) => {
            return vec![root.problem(
                section,
                format!("expected a list; in TOML, each entry begins with [[{section}]]"),
            )];
        }
    };
    let read = |(index, item)| {
        Fields::new(item, format!("{section}[{index}]"), keys).and_then(|entry| add(&entry)).err()
    };
    items.iter().enumerate().filter_map(read).collect()
}

fn insert_once<K: Ord + std::fmt::Display, V>(
    map: &mut BTreeMap<K, V>,
    key: K,
    value: V,
    entry: &Fields,
) -> Result<(), Problem> {
    match map.entry(key) {
        Entry::Occupied(first) => return Err(entry.problem("", format!("{} is declared twice", first.key()))),
        Entry::Vacant(free) => free.insert(value),
    };
    Ok(())
}

/// Joins the keys of nested tables with dots, because TOML reads an unquoted `retention.ms` as a table in a table.
fn read_settings(
    entry: &Fields,
    name: &str,
    node: &Node,
    read_value: &mut dyn FnMut(&str, &str) -> Result<String, String>,
    config: &mut BTreeMap<String, String>,
) -> Result<(), Problem> {
    let refuse = |why: String| Err(Problem { at: node.at, ..entry.problem("config", why) });
    match &node.value {
        Value::Null => Ok(()),
        Value::Table(members) => members.iter().try_for_each(|(key, node)| {
            let joined = if name.is_empty() { key.clone() } else { format!("{name}.{key}") };
            read_settings(
                entry,
                &String::from_iter(joined.chars().take(SETTING_NAME_CHARS_MAX)),
                node,
                read_value,
                config,
            )
        }),
        _ if name.is_empty() => refuse("expected a table of settings".to_owned()),
        Value::List(_) => {
            refuse(format!("{name} takes a single value; write a list with commas, as in \"compact,delete\""))
        }
        Value::Text(text) => {
            match read_value(name, text).map(|value| config.insert(name.to_owned(), value)) {
                Ok(None) => Ok(()),
                Ok(Some(_)) => refuse(format!("{name} is given twice")),
                Err(why) => refuse(why),
            }
        }
    }
}

/// Returns a setting's value as a broker describes it, so that `7d` equals `604800000`.
fn described_value(name: &str, given: &str) -> Result<String, TopicConfigError> {
    if let Some(key) = find_noted(name) {
        return key.read(given).or_else(|_| key.read(&plain_number(given)));
    }
    let config = TopicConfig::with_overrides(&in_plain_numbers(
        [(name.to_owned(), plain_number(given))].collect_map(),
    ))?;
    Ok(config.entries().find(|(key, _)| *key == name).expect("the setting was parsed").1)
}

/// Returns the value of a group's setting as a broker stores it, so that `2m` equals `120000`.
fn stored_group_value(name: &str, given: &str) -> Result<String, String> {
    let key = group_config::keys::find(name)?;
    key.normalize(given).or_else(|_| {
        let given = plain_number(given);
        let count = Unit::of(name).and_then(|unit| unit.count(&given));
        key.normalize(&count.map_or(given, |count| count.to_string()))
    })
}

fn topic_or_prefix(permission: &Permission) -> Option<&str> {
    match permission {
        Permission::Role(acl) => {
            (acl.operation != AclOperation::Join && !acl.prefix.is_empty()).then_some(acl.prefix.as_str())
        }
        Permission::Entries(entries) => entries
            .iter()
            .find(|it| it.resource_type == ResourceType::Topic && !it.is_wildcard())
            .map(|it| it.name.as_str()),
    }
}

/// Returns the arguments of `quire acl add` that an entry stands for.
fn read_permission(entry: &Fields, word: &str) -> Result<PermissionArgs, Problem> {
    let operation = PermissionOperation::from_str(word, true).map_err(|_| {
        let known = PermissionOperation::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let known = Vec::from_iter(known.filter(|it| !it.is_hide_set()).map(|it| it.get_name().to_owned()));
        entry.problem("operation", format!("expected one of {}", known.join(", ")))
    })?;
    let text = |key| entry.text(key).map(|text| text.map(str::to_owned));
    let args = PermissionArgs {
        principal: entry.required("principal")?.to_owned(),
        operation,
        topic: text("topic")?,
        prefix: text("prefix")?,
        exact_group: text("exact_group")?,
        group: text("group")?,
        all_topics: entry.flag("all_topics")?,
        all_groups: entry.flag("all_groups")?,
        cluster: entry.flag("cluster")?,
        transactional_id: text("transactional_id")?,
        resource: text("resource")?,
        host: text("host")?,
        deny: entry.flag("deny")?,
        output: JsonArg { json: false },
    };
    let named =
        [&args.topic, &args.prefix, &args.exact_group, &args.group, &args.transactional_id, &args.resource];
    let resources =
        named.map(Option::is_some).into_iter().chain([args.all_topics, args.all_groups, args.cluster]);
    // Unlike on the command line, a role has no default resource: a forgotten line must not grant all topics.
    match (resources.filter(|is_given| *is_given).count(), operation) {
        (1, _) | (0, PermissionOperation::View | PermissionOperation::Administer) => Ok(args),
        _ => Err(entry.problem(
            "",
            "give exactly one of topic, prefix, all_topics, exact_group, group, all_groups, transactional_id, cluster and resource",
        )),
    }
}
