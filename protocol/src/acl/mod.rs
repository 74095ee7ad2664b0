//! Access control entries in Kafka's model: a principal is allowed or denied an operation on the resources that match a name.
//!
//! Every enum has Kafka's numbers, on the wire and in the metadata log.

mod subnet;

use crate::rpc::{control, metadata};
pub use subnet::Subnet;

/// Defines an enum with Kafka's number and the command line's name for each variant.
macro_rules! numbered {
    ($(#[$doc:meta])* $kind:ident { $($(#[$variant_doc:meta])* $variant:ident = $code:literal, $name:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum $kind {
            $($(#[$variant_doc])* $variant = $code,)+
        }

        impl $kind {
            /// Every variant, in the order of their numbers.
            pub const VARIANTS: &[$kind] = &[$($kind::$variant),+];

            /// Returns Kafka's number.
            pub fn code(self) -> i8 {
                self as i8
            }

            /// Returns the variant with Kafka's number, if there is one.
            pub fn from_code(code: i8) -> Option<$kind> {
                $kind::VARIANTS.iter().copied().find(|variant| variant.code() == code)
            }

            /// Returns the name that `quire acl` uses.
            pub fn name(self) -> &'static str {
                match self {
                    $($kind::$variant => $name,)+
                }
            }
        }
    };
}

numbered! {
    /// The kind of resource that an entry covers. Only topics, groups, transactional ids and the cluster have an effect.
    ResourceType {
        /// Topics.
        Topic = 2, "topic";
        /// Groups.
        Group = 3, "group";
        /// The cluster, whose name is [`AclBinding::CLUSTER_NAME`].
        Cluster = 4, "cluster";
        /// Transactional ids.
        TransactionalId = 5, "transactional-id";
        /// Kafka's delegation tokens.
        DelegationToken = 6, "delegation-token";
        /// Kafka's users, as owners of delegation tokens.
        User = 7, "user";
    }
}

numbered! {
    /// How an entry's name is compared with the name of a resource.
    PatternType {
        /// The names are equal, or the entry's is [`AclBinding::WILDCARD`].
        Literal = 3, "literal";
        /// The resource's name begins with the entry's.
        Prefixed = 4, "prefixed";
    }
}

numbered! {
    /// An operation on a resource.
    Operation {
        /// Every operation.
        All = 2, "all";
        /// Read a topic's records; join a group and commit its offsets.
        Read = 3, "read";
        /// Append records; run and abort the transactions of a transactional id.
        Write = 4, "write";
        /// Create a topic; on the cluster, any topic.
        Create = 5, "create";
        /// Delete a topic or its records; delete a group or its offsets.
        Delete = 6, "delete";
        /// Add partitions; administer the cluster. A denial on a group excludes resets of its offsets.
        Alter = 7, "alter";
        /// See a topic, a group, a transactional id, or the cluster's status.
        Describe = 8, "describe";
        /// Kafka's operation for requests between brokers. It has no effect.
        ClusterAction = 9, "cluster-action";
        /// See settings.
        DescribeConfigs = 10, "describe-configs";
        /// Change settings.
        AlterConfigs = 11, "alter-configs";
        /// Get a producer id without a permission to write.
        IdempotentWrite = 12, "idempotent-write";
        /// Kafka's operation for creating delegation tokens. It has no effect.
        CreateTokens = 13, "create-tokens";
        /// Kafka's operation for listing delegation tokens. It has no effect.
        DescribeTokens = 14, "describe-tokens";
        /// Kafka's operation for two-phase commits. It has no effect.
        TwoPhaseCommit = 15, "two-phase-commit";
    }
}

numbered! {
    /// Whether an entry allows or denies. A denial wins over every entry that allows.
    PermissionType {
        /// The operation is denied.
        Deny = 2, "deny";
        /// The operation is allowed.
        Allow = 3, "allow";
    }
}

/// An entry that allows or denies a principal one operation on the resources that match a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct AclBinding {
    /// A user's name, or [`AclBinding::WILDCARD`] for all clients.
    pub principal: String,
    /// The part of Kafka's principal before the colon. Only [`AclBinding::USER_TYPE`] has an effect.
    pub principal_type: String,
    /// The kind of resource.
    pub resource_type: ResourceType,
    /// How `name` is compared.
    pub pattern_type: PatternType,
    /// The resource's name, or the beginning of names.
    pub name: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: PermissionType,
    /// The client's IP address, a subnet such as `10.1.0.0/16`, or [`AclBinding::WILDCARD`]. As in Kafka, a host name matches no client.
    pub host: String,
}

/// An entry with a number that this version does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the entry has an unknown resource type, pattern type, operation or permission type")]
#[non_exhaustive]
pub struct UnknownAclCode;

impl AclBinding {
    /// The principal and the host that match all clients, and the literal name that matches all resources.
    pub const WILDCARD: &'static str = "*";
    /// The name of the cluster as a resource.
    pub const CLUSTER_NAME: &'static str = "kafka-cluster";
    /// The principal type of every client.
    pub const USER_TYPE: &'static str = "User";

    /// Returns an entry that allows the operation on the resource with exactly this name.
    pub fn new(
        principal: impl Into<String>,
        operation: Operation,
        resource_type: ResourceType,
        name: impl Into<String>,
    ) -> AclBinding {
        AclBinding {
            principal: principal.into(),
            principal_type: AclBinding::USER_TYPE.to_owned(),
            resource_type,
            pattern_type: PatternType::Literal,
            name: name.into(),
            operation,
            permission: PermissionType::Allow,
            host: AclBinding::WILDCARD.to_owned(),
        }
    }

    /// Makes the entry cover all names that begin with its name.
    #[must_use]
    pub fn prefixed(self) -> AclBinding {
        AclBinding { pattern_type: PatternType::Prefixed, ..self }
    }

    /// Makes the entry a denial.
    #[must_use]
    pub fn denied(self) -> AclBinding {
        AclBinding { permission: PermissionType::Deny, ..self }
    }

    /// Limits the entry to the clients with this IP address, or in this subnet.
    #[must_use]
    pub fn with_host(self, host: impl Into<String>) -> AclBinding {
        AclBinding { host: host.into(), ..self }
    }

    /// Whether the entry depends on the client's address.
    pub fn has_host(&self) -> bool {
        self.host != AclBinding::WILDCARD
    }

    /// Whether the entry is a denial.
    pub fn is_denial(&self) -> bool {
        self.permission == PermissionType::Deny
    }

    /// Whether the entry belongs to the user with this name. An entry for all clients belongs only to `*`.
    pub fn is_of_user(&self, name: &str) -> bool {
        self.principal == name && self.principal_type == AclBinding::USER_TYPE
    }

    /// Whether the entry covers every resource of its type.
    pub fn is_wildcard(&self) -> bool {
        self.pattern_type == PatternType::Literal && self.name == AclBinding::WILDCARD
    }

    /// Whether the entry covers the resource of its type with this name.
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.is_wildcard(),
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }
}

/// Converts between an entry and its message, which clients and the metadata log each have.
macro_rules! conversions {
    ($message:ty) => {
        impl From<&AclBinding> for $message {
            fn from(binding: &AclBinding) -> Self {
                Self {
                    principal: binding.principal.clone(),
                    principal_type: binding.principal_type.clone(),
                    resource_type: binding.resource_type.code().into(),
                    pattern_type: binding.pattern_type.code().into(),
                    name: binding.name.clone(),
                    operation: binding.operation.code().into(),
                    permission: binding.permission.code().into(),
                    host: binding.has_host().then(|| binding.host.clone()),
                }
            }
        }

        impl TryFrom<$message> for AclBinding {
            type Error = UnknownAclCode;

            fn try_from(message: $message) -> Result<AclBinding, UnknownAclCode> {
                Ok(AclBinding {
                    principal: message.principal,
                    principal_type: message.principal_type,
                    resource_type: decode(message.resource_type, ResourceType::from_code)?,
                    pattern_type: decode(message.pattern_type, PatternType::from_code)?,
                    name: message.name,
                    operation: decode(message.operation, Operation::from_code)?,
                    permission: decode(message.permission, PermissionType::from_code)?,
                    host: message.host.unwrap_or_else(|| AclBinding::WILDCARD.to_owned()),
                })
            }
        }
    };
}

conversions!(control::AclBinding);
conversions!(metadata::AclBinding);

/// Decodes a number of a message with the `from_code` of its enum.
///
/// # Errors
/// If the enum has no such number.
pub fn decode<T>(number: i32, from_code: fn(i8) -> Option<T>) -> Result<T, UnknownAclCode> {
    i8::try_from(number).ok().and_then(from_code).ok_or(UnknownAclCode)
}
