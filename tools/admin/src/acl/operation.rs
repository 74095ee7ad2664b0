//! The operations that `quire acl` takes: roles, and Kafka's single operations.

use clap::ValueEnum;
use quire_client::AclOperation;
use quire_client::acl::{Operation, ResourceType};

/// A role or an operation that a permission allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PermissionOperation {
    /// Append records
    Produce,
    /// Read records
    Consume,
    /// Join groups, commit their offsets, describe, reset and delete them; members also need 'consume' on the topics
    Join,
    /// Like 'join', without resetting and deleting
    Member,
    /// Create, alter and delete topics
    Manage,
    /// See topics, their settings, groups and the cluster's status; no records and no changes
    View,
    /// Everything, including cluster operations
    Administer,
    /// Kafka's Read, on topics or groups
    Read,
    /// Kafka's Write, on topics or transactional ids
    Write,
    /// Kafka's Create, on topics or the cluster
    Create,
    /// Kafka's Delete, on topics or groups
    Delete,
    /// Kafka's Alter: add partitions, administer the cluster; on groups also 'reset', which can only be denied
    #[value(alias = "reset")]
    Alter,
    /// Kafka's Describe
    Describe,
    /// Kafka's DescribeConfigs
    DescribeConfigs,
    /// Kafka's AlterConfigs
    AlterConfigs,
    /// Kafka's All: every operation on the named resources
    All,
    /// Kafka's IdempotentWrite
    #[value(hide = true)]
    IdempotentWrite,
    /// Kafka's ClusterAction
    #[value(hide = true)]
    ClusterAction,
    /// Kafka's CreateTokens
    #[value(hide = true)]
    CreateTokens,
    /// Kafka's DescribeTokens
    #[value(hide = true)]
    DescribeTokens,
    /// Kafka's TwoPhaseCommit
    #[value(hide = true)]
    TwoPhaseCommit,
}

impl PermissionOperation {
    /// Returns the role, if it is one that is granted on a prefix.
    pub fn prefix_role(self) -> Option<AclOperation> {
        match self {
            PermissionOperation::Produce => Some(AclOperation::Produce),
            PermissionOperation::Consume => Some(AclOperation::Consume),
            PermissionOperation::Join => Some(AclOperation::Join),
            PermissionOperation::Manage => Some(AclOperation::Manage),
            PermissionOperation::Administer => Some(AclOperation::Administer),
            _ => None,
        }
    }

    /// Returns the operations that a role consists of, or Kafka's operation on the given type. Empty if the two do not fit.
    pub(super) fn operations(self, on: Option<ResourceType>) -> Vec<(ResourceType, Operation)> {
        use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let of_role: &[(ResourceType, Operation)] = match self {
            PermissionOperation::Produce => &[(Topic, Write)],
            PermissionOperation::Consume => &[(Topic, Read)],
            PermissionOperation::Join => &[(Group, Read), (Group, Delete)],
            PermissionOperation::Member => &[(Group, Read)],
            PermissionOperation::Manage => {
                &[(Topic, Create), (Topic, Delete), (Topic, Alter), (Topic, AlterConfigs)]
            }
            PermissionOperation::View => {
                &[(Topic, Describe), (Topic, DescribeConfigs), (Group, Describe), (Cluster, Describe)]
            }
            PermissionOperation::Administer if on.is_some() => &[],
            PermissionOperation::Administer => {
                &[(Topic, All), (Group, All), (Cluster, All), (TransactionalId, All)]
            }
            _ => {
                let single = Operation::VARIANTS.iter().copied().find(|single| single.name() == self.name());
                return on.zip(single).into_iter().collect();
            }
        };
        of_role.iter().copied().filter(|(kind, _)| on.is_none_or(|on| on == *kind)).collect()
    }

    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}
