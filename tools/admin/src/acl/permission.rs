//! Turns the arguments of `quire acl add` and `remove` into a permission.

use clap::Args;
use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_client::{Acl, AclOperation, Client, Error, Permissions};
use quire_command::advice;
use quire_command::cluster::users::{
    describe_acl, describe_binding, operation_name, principal_of, resource_kind,
};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::shell_quote;
use quire_protocol::acl::Subnet;

use super::{PermissionOperation, spelling};

/// The flags that select resources by prefix or all at once.
const PREFIX_FLAGS: [&str; 4] = ["prefix", "group", "all_topics", "all_groups"];

/// A permission.
#[derive(Debug, Args)]
pub struct PermissionArgs {
    /// A user's name, or '*' for all clients, anonymous ones included
    pub(crate) principal: String,
    /// The role or operation
    pub(crate) operation: PermissionOperation,
    /// With the topic of exactly this name
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, group = "named", conflicts_with_all = PREFIX_FLAGS)]
    pub(crate) topic: Option<String>,
    /// With topics whose names begin with this [default: all topics]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) prefix: Option<String>,
    /// With the group of exactly this name
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, group = "named", conflicts_with_all = PREFIX_FLAGS)]
    pub(crate) exact_group: Option<String>,
    /// With groups whose names begin with this [default: all groups]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) group: Option<String>,
    /// With all topics
    #[arg(long, conflicts_with_all = ["prefix", "group", "all_groups"])]
    pub(crate) all_topics: bool,
    /// With all groups
    #[arg(long, conflicts_with_all = ["prefix", "group"])]
    pub(crate) all_groups: bool,
    /// With the cluster
    #[arg(long, group = "named", conflicts_with_all = PREFIX_FLAGS)]
    pub(crate) cluster: bool,
    /// With this transactional id; a final * makes it a prefix, and '*' selects all
    #[arg(long, value_name = "ID", allow_hyphen_values = true, group = "named", conflicts_with_all = PREFIX_FLAGS)]
    pub(crate) transactional_id: Option<String>,
    /// With another of Kafka's resources, such as delegation-token:NAME; a final * makes the name a prefix
    #[arg(long, value_name = "TYPE:NAME", group = "named", conflicts_with_all = PREFIX_FLAGS)]
    pub(crate) resource: Option<String>,
    /// Only for clients with this IP address, or in a subnet such as 10.1.0.0/16 [default: all hosts]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
    /// Deny the operation, whatever other permissions allow
    #[arg(long)]
    pub(crate) deny: bool,
    #[command(flatten)]
    pub(crate) output: JsonArg,
}

/// A permission in the form in which brokers store it.
#[derive(Debug, PartialEq, Eq)]
pub enum Permission {
    /// A role on a prefix.
    Role(Acl),
    /// Entries in Kafka's form.
    Entries(Vec<AclBinding>),
}

/// The resources that the flags select.
#[derive(Clone, Copy)]
struct Scope<'a> {
    resource_type: ResourceType,
    name: &'a str,
    is_prefix: bool,
}

impl Permission {
    /// Returns `view` on everything, or `member` on the groups with a prefix. An empty prefix selects all.
    pub fn of_role(principal: &str, role: PermissionOperation, prefix: &str) -> Permission {
        let scope = Scope { resource_type: ResourceType::Group, name: prefix, is_prefix: true };
        Permission::Entries(build_entries(principal, role, (!prefix.is_empty()).then_some(scope)))
    }

    /// Stores the permission.
    ///
    /// # Errors
    /// If the broker refuses it, or the request fails.
    pub async fn grant(&self, client: &Client) -> Result<(), Error> {
        match self {
            Permission::Role(acl) => client.admin().add_acl(acl.clone()).await,
            Permission::Entries(entries) => client.admin().add_acl_bindings(entries).await,
        }
    }

    /// Adds the permission to a list.
    pub(crate) fn add_to(&self, permissions: &mut Permissions) {
        match self {
            Permission::Role(acl) => permissions.acls.push(acl.clone()),
            Permission::Entries(entries) => permissions.bindings.extend_from_slice(entries),
        }
    }

    /// Returns one sentence for each entry, such as `billing may consume all topics`.
    pub fn sentences(&self) -> Vec<String> {
        match self {
            Permission::Role(acl) => vec![format!("{} may {}", acl.principal, describe_acl(acl))],
            Permission::Entries(entries) => entries
                .iter()
                .map(|entry| format!("{} may {}", principal_of(entry), describe_binding(entry)))
                .collect(),
        }
    }
}

impl PermissionArgs {
    /// Returns the permission to add.
    pub(crate) fn permission(&self) -> Result<Permission, Failure> {
        if let Some(role) = self.prefix_role() {
            return self.build_acl(role).map(Permission::Role);
        }
        let entries = self.build_entries()?;
        if self.deny && self.operation == PermissionOperation::Administer {
            return Err(Failure::usage("a denial of 'administer' would deny every operation")
                .hint("deny only administration with: alter --cluster --deny"));
        }
        let is_reset = |entry: &AclBinding| {
            (entry.resource_type, entry.operation) == (ResourceType::Group, Operation::Alter)
        };
        if !self.deny && entries.iter().all(is_reset) {
            return Err(Failure::usage("resetting groups is not granted by itself")
                .hint("grant 'read' or 'join', which include it; or exclude it with --deny"));
        }
        Ok(Permission::Entries(entries))
    }

    /// Fails if the flags do not fit the operation.
    pub(super) fn check_flags(&self) -> Result<(), Failure> {
        match self.prefix_role() {
            Some(role) => self.verbatim_acl(role).map(drop),
            None => self.verbatim_entries().map(drop),
        }
    }

    /// Returns the permission to remove. A misspelled one, added through the API or an older version, matches verbatim. A role
    /// that is not stored as such matches the entries that it stands for, which Kafka's tools may have added.
    pub(super) fn find_existing(&self, stored: &Permissions) -> Result<Permission, Failure> {
        let is_empty = self.prefix.as_ref().or(self.group.as_ref()).is_some_and(String::is_empty);
        if let Some(role) = self.prefix_role() {
            let spellings = [self.verbatim_acl(role).ok().filter(|_| !is_empty), self.build_acl(role).ok()];
            if let Some(acl) = spellings.into_iter().flatten().find(|acl| stored.acls.contains(acl)) {
                return Ok(Permission::Role(acl));
            }
        }
        for wanted in [self.verbatim_entries(), self.build_entries()].into_iter().flatten() {
            let is_wanted = |entry: &&AclBinding| wanted.iter().any(|wanted| is_same_entry(wanted, entry));
            let found: Vec<_> = stored.bindings.iter().filter(is_wanted).cloned().collect();
            if !found.is_empty() {
                return Ok(Permission::Entries(found));
            }
        }
        // No stored entry matches. The permission is sent as given, so that the broker reports that it does not exist.
        self.permission()
    }

    fn prefix_role(&self) -> Option<AclOperation> {
        let names = [&self.topic, &self.exact_group, &self.transactional_id, &self.resource];
        let is_named = self.cluster || names.iter().any(|name| name.is_some());
        self.operation.prefix_role().filter(|_| !is_named && !self.deny && self.host().is_none())
    }

    fn host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| *host != AclBinding::WILDCARD)
    }

    /// Returns the entries with their principal validated and their name normalized.
    fn build_entries(&self) -> Result<Vec<AclBinding>, Failure> {
        spelling::check_principal(&self.principal)?;
        if let Some(host) = self.host().filter(|host| Subnet::parse(host).is_none()) {
            return Err(Failure::usage(format!(
                "--host {} is not an IP address or a subnet",
                shell_quote(host)
            ))
            .hint("brokers resolve no names; write 10.1.2.3 or 10.1.0.0/16"));
        }
        let name = match (&self.prefix, &self.group, &self.topic, &self.exact_group) {
            (Some(given), ..) => Some(spelling::parse_prefix(given, "--prefix", "--all-topics")?),
            (_, Some(given), ..) => Some(spelling::parse_prefix(given, "--group", "--all-groups")?),
            (_, _, Some(given), _) => {
                Some(spelling::parse_name(given, "--topic", "--prefix or --all-topics")?)
            }
            (.., Some(given)) => {
                Some(spelling::parse_name(given, "--exact-group", "--group or --all-groups")?)
            }
            _ => None,
        };
        self.entries_in(
            self.verbatim_scope()?.map(|scope| Scope { name: name.unwrap_or(scope.name), ..scope }),
        )
    }

    fn verbatim_entries(&self) -> Result<Vec<AclBinding>, Failure> {
        self.entries_in(self.verbatim_scope()?)
    }

    fn entries_in(&self, scope: Option<Scope>) -> Result<Vec<AclBinding>, Failure> {
        if self.deny && self.operation == PermissionOperation::Member {
            return Err(
                Failure::usage("'member' cannot be denied, because it contains a denial").hint("deny 'join'")
            );
        }
        let (entries, operation) =
            (build_entries(&self.principal, self.operation, scope), self.operation.name());
        let host = self.host().unwrap_or(AclBinding::WILDCARD);
        let entries: Vec<_> = entries.into_iter().map(|entry| entry.with_host(host)).collect();
        match (entries.is_empty(), scope) {
            (false, _) if self.deny => Ok(entries.into_iter().map(AclBinding::denied).collect()),
            (false, _) => Ok(entries),
            (true, None) => Err(Failure::usage(format!("'{operation}' needs a resource")).hint(
                "add --topic, --prefix, --all-topics, --exact-group, --group, --all-groups, --transactional-id or --cluster",
            )),
            (true, Some(scope)) => Err(Failure::usage(format!(
                "'{operation}' is not a permission on a {}",
                scope.resource_type.name()
            ))
            .hint(format!("see the operations: {}", advice!("acl add --help")))),
        }
    }

    fn verbatim_scope(&self) -> Result<Option<Scope<'_>>, Failure> {
        use ResourceType::{Cluster, Group, Topic};
        let flags = [
            (Topic, self.topic.as_deref(), false),
            (Topic, self.prefix.as_deref(), true),
            (Topic, self.all_topics.then_some(AclBinding::WILDCARD), false),
            (Group, self.exact_group.as_deref(), false),
            (Group, self.group.as_deref(), true),
            (Group, self.all_groups.then_some(AclBinding::WILDCARD), false),
            (Cluster, self.cluster.then_some(AclBinding::CLUSTER_NAME), false),
        ];
        let mut given = flags.into_iter().filter_map(|(resource_type, name, is_prefix)| {
            Some(Scope { resource_type, name: name?, is_prefix })
        });
        match (given.next(), given.next()) {
            (_, Some(_)) => {
                Err(Failure::usage("a permission is on topics or on groups").hint("run one command for each"))
            }
            (None, None) => {
                match self.transactional_id.as_deref() {
                    Some("") => Err(Failure::usage("--transactional-id is empty")
                        .hint("for all ids: --transactional-id '*'")),
                    Some(id) => Ok(Some(name_or_prefix(ResourceType::TransactionalId, id))),
                    None => self.resource.as_deref().map(parse_resource).transpose(),
                }
            }
            (scope, None) => Ok(scope),
        }
    }

    /// Returns the permission with its principal validated and its prefix normalized.
    fn build_acl(&self, role: AclOperation) -> Result<Acl, Failure> {
        let typed = self.verbatim_acl(role)?;
        spelling::check_principal(&typed.principal)?;
        let prefix = match (&self.prefix, &self.group) {
            (Some(given), _) => spelling::parse_prefix(given, "--prefix", "--all-topics")?,
            (_, Some(given)) => spelling::parse_prefix(given, "--group", "--all-groups")?,
            (None, None) => "",
        };
        Ok(Acl { prefix: prefix.to_owned(), ..typed })
    }

    fn verbatim_acl(&self, operation: AclOperation) -> Result<Acl, Failure> {
        let is_all_of_other = if operation == AclOperation::Join { self.all_topics } else { self.all_groups };
        if is_all_of_other {
            let (operation, names) = (operation_name(operation), resource_kind(operation));
            return Err(Failure::usage(format!("'{operation}' is a permission on {names}"))
                .hint(format!("use --all-{names}")));
        }
        let (prefix, other) = match operation {
            AclOperation::Join => (&self.group, &self.prefix),
            _ => (&self.prefix, &self.group),
        };
        match other {
            Some(other) => Err(self.wrong_prefix_flag(operation, other)),
            None => Ok(Acl {
                principal: self.principal.clone(),
                operation,
                prefix: prefix.clone().unwrap_or_default(),
            }),
        }
    }

    /// Returns the error for `--group` on a topic permission, or `--prefix` on a group permission.
    fn wrong_prefix_flag(&self, operation: AclOperation, prefix: &str) -> Failure {
        let (given, permission) = (shell_quote(prefix), operation_name(operation));
        match operation {
            AclOperation::Join => {
                Failure::usage("'join' is a permission on groups, and --prefix selects topics")
                    .hint(format!("name the groups: --group {given}"))
            }
            AclOperation::Administer => {
                Failure::usage("'administer' is a permission on everything, and --group selects groups")
                    .hint("leave out --group, or grant 'join'")
            }
            _ => Failure::usage(format!(
                "'{permission}' is a permission on topics, and --group selects groups"
            ))
            .hint(format!("name the topics: --prefix {given}   or grant 'join'")),
        }
    }
}

/// Returns the entries of a role or an operation. Without a scope, they cover all resources.
fn build_entries(principal: &str, role: PermissionOperation, scope: Option<Scope>) -> Vec<AclBinding> {
    let entry = |(resource_type, operation)| {
        let all = if resource_type == ResourceType::Cluster {
            AclBinding::CLUSTER_NAME
        } else {
            AclBinding::WILDCARD
        };
        let entry =
            AclBinding::new(principal, operation, resource_type, scope.map_or(all, |scope| scope.name));
        if scope.is_some_and(|scope| scope.is_prefix) { entry.prefixed() } else { entry }
    };
    let mut entries: Vec<_> =
        role.operations(scope.map(|scope| scope.resource_type)).into_iter().map(entry).collect();
    // Read on a group includes resets, as in Kafka.
    if role == PermissionOperation::Member && !entries.is_empty() {
        entries.push(entry((ResourceType::Group, Operation::Alter)).denied());
    }
    entries
}

/// Compares entries as `quire acl list` shows them, where a principal of another type is `TYPE:NAME`. A host can have several spellings.
fn is_same_entry(a: &AclBinding, b: &AclBinding) -> bool {
    (principal_of(a), a.resource_type, a.pattern_type, &a.name, a.operation, a.permission)
        == (principal_of(b), b.resource_type, b.pattern_type, &b.name, b.operation, b.permission)
        && (a.host == b.host || Subnet::parse(&a.host).is_some_and(|it| Subnet::parse(&b.host) == Some(it)))
}

fn parse_resource(given: &str) -> Result<Scope<'_>, Failure> {
    let (kind, name) = given.split_once(':').unwrap_or((given, ""));
    let resource_type = ResourceType::VARIANTS.iter().copied().find(|known| known.name() == kind);
    let Some(resource_type) = resource_type.filter(|_| !name.is_empty()) else {
        return Err(Failure::usage(format!("--resource {} is not TYPE:NAME", shell_quote(given)))
            .hint("the type is transactional-id, delegation-token or user"));
    };
    Ok(name_or_prefix(resource_type, name))
}

/// Reads a final `*` as the mark of a prefix. A `*` alone is the wildcard.
fn name_or_prefix(resource_type: ResourceType, name: &str) -> Scope<'_> {
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Scope { resource_type, name: prefix.unwrap_or(name), is_prefix: prefix.is_some() }
}
