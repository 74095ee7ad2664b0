//! Finds out whether a source hides groups from its user.

use quire_protocol::acl::Operation;
use quire_protocol::sync::lock;

use super::{ResponseError, Source, SourceError, SourceGroup, SourceMetadata};

/// A topic and a group that do not exist. A source refuses to describe them unless the user may describe any name.
pub const PROBE_NAME: &str = "0-quire-mirror-check";

impl Source {
    /// Without Describe on the cluster, ListGroups omits the groups that the user may not describe, and reports no error.
    pub async fn hides_groups(&self, metadata: &SourceMetadata) -> bool {
        let operations = self.cluster_operations().await.ok().flatten();
        let lists_all = operations.is_some_and(|bits| bits & (1 << Operation::Describe.code()) != 0);
        !lists_all && self.refuses_some_groups(metadata).await
    }

    /// Whether the user's permission Describe does not cover every name. The source may log the request as a denial.
    pub(crate) async fn refuses_some_groups(&self, metadata: &SourceMetadata) -> bool {
        let Some(coordinator) = metadata.brokers.values().next().cloned() else { return false };
        // A broker checks the permission before it checks that it is the coordinator.
        let probe = SourceGroup {
            name: PROBE_NAME.to_owned(),
            coordinator,
            protocol_type: String::new(),
            state: None,
            kind: None,
        };
        let is_refusal = |error: &SourceError| error.code() == Some(ResponseError::GroupAuthorizationFailed);
        self.group_offsets(&[probe]).await.iter().any(|offsets| offsets.as_ref().is_err_and(is_refusal))
    }

    /// Whether hidden groups had offsets in the topics of the last restore point; `None` if the source does not say.
    pub(crate) fn has_hidden_groups(&self) -> Option<bool> {
        *lock(&self.has_hidden_groups)
    }
}
