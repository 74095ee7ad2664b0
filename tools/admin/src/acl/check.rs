//! `quire acl check`: asks a broker why an operation is allowed or refused.

use std::net::IpAddr;

use clap::Args;
use quire_client::Client;
use quire_client::acl::{AclBinding, Operation, ResourceType};
use quire_command::cluster::users::describe_binding;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output;
use serde::Serialize;

use super::{PermissionOperation, spelling};

/// An operation of a principal on one resource.
#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 1 if the operation, or a part of the role, is refused.

Examples:
  quire acl check billing consume --topic flights
  quire acl check billing reset --group billing")]
pub struct CheckArgs {
    /// A user's name
    principal: String,
    /// The operation to check
    operation: PermissionOperation,
    /// With the topic of this name
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, group = "resource")]
    topic: Option<String>,
    /// With the group of this name
    #[arg(long, alias = "exact-group", value_name = "NAME", allow_hyphen_values = true, group = "resource")]
    group: Option<String>,
    /// With this transactional id
    #[arg(long, value_name = "ID", allow_hyphen_values = true, group = "resource")]
    transactional_id: Option<String>,
    /// With the cluster [default for 'administer' and 'view']
    #[arg(long, group = "resource")]
    cluster: bool,
    /// For a client with this IP address [default: your own if you check yourself, otherwise every address]
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct CheckJson<'a> {
    principal: &'a str,
    operation: &'static str,
    resource_type: &'static str,
    name: &'a str,
    allowed: bool,
    reason: &'a str,
}

impl CheckArgs {
    /// Returns the single operations to ask about.
    pub(super) fn operations(&self) -> Result<Vec<Operation>, Failure> {
        spelling::check_principal(&self.principal)?;
        self.reject_pattern()?;
        let (resource_type, name) = (self.resource().0, self.operation.name());
        let is_on_cluster = resource_type == ResourceType::Cluster;
        let operations = match self.operation {
            PermissionOperation::All => {
                return Err(Failure::usage("'all' is not one operation").hint("check each, such as 'read'"));
            }
            PermissionOperation::Administer if is_on_cluster => vec![Operation::Alter],
            PermissionOperation::Join if resource_type == ResourceType::Group => {
                vec![Operation::Read, Operation::Alter, Operation::Delete]
            }
            other if is_on_cluster && !self.cluster && other != PermissionOperation::View => Vec::new(),
            other => other.operations(Some(resource_type)).into_iter().map(|(_, single)| single).collect(),
        };
        if operations.is_empty() {
            return Err(Failure::usage(format!("'{name}' needs a resource that it applies to"))
                .hint("use --topic NAME, --group NAME, --transactional-id ID or --cluster"));
        }
        Ok(operations)
    }

    /// `acl add` reads a final `*` of an id as a prefix, and a check of that literal name would say nothing about the real ids.
    fn reject_pattern(&self) -> Result<(), Failure> {
        let Some(prefix) = self.transactional_id.as_deref().and_then(|id| id.strip_suffix('*')) else {
            return Ok(());
        };
        let example = output::shell_option("--transactional-id", &format!("{prefix}1"));
        Err(Failure::usage("a check takes one transactional id, not a pattern")
            .hint(format!("name an id that a producer uses, such as: {example}")))
    }

    fn resource(&self) -> (ResourceType, &str) {
        match (&self.topic, &self.group, &self.transactional_id) {
            (Some(name), ..) => (ResourceType::Topic, name),
            (_, Some(name), _) => (ResourceType::Group, name),
            (.., Some(id)) => (ResourceType::TransactionalId, id),
            (None, None, None) => (ResourceType::Cluster, AclBinding::CLUSTER_NAME),
        }
    }
}

/// Prints one line for each operation.
pub(super) async fn run(
    client: &Client,
    args: &CheckArgs,
    operations: &[Operation],
) -> Result<Exit, Failure> {
    let (principal, (resource_type, name)) = (args.principal.as_str(), args.resource());
    let mut exit = Exit::Done;
    // A client describes its topic or group when it starts. These roles include that, so only a denial is worth a line.
    let needs_describe = matches!(
        args.operation,
        PermissionOperation::Produce
            | PermissionOperation::Consume
            | PermissionOperation::Join
            | PermissionOperation::Member
    );
    for &operation in operations.iter().chain(needs_describe.then_some(&Operation::Describe)) {
        let is_implied = needs_describe && operation == Operation::Describe;
        let check =
            client.admin().check_acl_from(principal, args.host, operation, resource_type, name).await?;
        let (allowed, reason) = (check.is_allowed, check.reason.as_str());
        if is_implied && (allowed || exit == Exit::Failed) {
            continue;
        }
        if !allowed {
            exit = Exit::Failed;
        }
        if args.output.json {
            let (operation, resource_type) = (operation.name(), resource_type.name());
            output::print_json(&CheckJson { principal, operation, resource_type, name, allowed, reason })?;
        } else {
            let asked = AclBinding::new(principal, operation, resource_type, name);
            let asked = if allowed { asked } else { asked.denied() };
            let what = describe_binding(&asked);
            output::print(&format!("{principal} may {what}; {reason}\n"))?;
        }
    }
    Ok(exit)
}
