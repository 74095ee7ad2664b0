//! Finds out whether a source hides topics or groups from its user.

use std::collections::BTreeSet;

use quire_protocol::TopicId;
use quire_protocol::acl::Operation;
use quire_protocol::sync::lock;

use super::standby::PointResponse;
use super::{ResponseError, Source, SourceError, SourceGroup, SourceMetadata};

/// A topic and a group that do not exist. A source refuses to describe them unless the user may describe any name.
pub const PROBE_NAME: &str = "0-quire-mirror-check";

/// Whether selected topics, or groups that read them, are hidden from the source's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hidden {
    None,
    Possible,
    Certain,
}

impl Hidden {
    pub fn topics_warning(self, source: &str) -> Option<String> {
        let verb = self.verb()?;
        Some(format!(
            "\"{source}\" {verb} selected topics, and they are not mirrored: allow its user to describe and read them"
        ))
    }

    pub fn groups_warning(self, source: &str) -> Option<String> {
        let verb = self.verb()?;
        Some(format!(
            "\"{source}\" {verb} groups that read the mirrored topics, and they get no offsets here: allow its user to describe all groups"
        ))
    }

    fn verb(self) -> Option<&'static str> {
        match self {
            Hidden::None => None,
            Hidden::Possible => Some("may hide"),
            Hidden::Certain => Some("hides"),
        }
    }
}

impl Source {
    /// Checks the topics with these prefixes. `reported` is from a Quire source's report, and covers all its topics. The source may log
    /// a denial.
    pub async fn hidden_topics(
        &self,
        reported: Option<bool>,
        prefixes: &BTreeSet<&str>,
    ) -> Result<Hidden, SourceError> {
        if reported == Some(false) || prefixes.is_empty() {
            return Ok(Hidden::None);
        }
        if reported == Some(true) && prefixes.contains("") {
            return Ok(Hidden::Certain);
        }

        let probes = Vec::from_iter(prefixes.iter().map(|prefix| format!("{prefix}{PROBE_NAME}")));
        let described = self.metadata(Some(&probes)).await?;
        let is_refused = described
            .topics
            .values()
            .any(|topic| topic.error == ResponseError::TopicAuthorizationFailed.code());
        Ok(if is_refused { Hidden::Possible } else { Hidden::None })
    }

    /// Checks the groups that have offsets in these topics. A Quire source reports that with a restore point, and others are probed.
    pub async fn hidden_groups(&self, topics: &[TopicId]) -> Result<Hidden, SourceError> {
        let reported = match self.restore_point(topics).await {
            Ok(PointResponse { has_hidden_groups: Some(false), point, .. }) => {
                // A point has no groups of the topics that it lacks.
                (point.missing.is_empty() && point.mirrors.is_empty() && !topics.is_empty()).then_some(false)
            }
            Ok(response) => response.has_hidden_groups,
            Err(_) => self.has_hidden_groups().filter(|has_hidden| *has_hidden),
        };
        Ok(match reported {
            Some(true) => Hidden::Certain,
            None if self.hides_groups(&self.metadata(Some(&[])).await?).await => Hidden::Possible,
            _ => Hidden::None,
        })
    }

    /// Without Describe on the cluster, ListGroups omits the groups that the user may not describe, and reports no error.
    pub async fn hides_groups(&self, metadata: &SourceMetadata) -> bool {
        let operations = self.cluster_operations().await.ok().flatten();
        let lists_all = operations.is_some_and(|bits| bits & (1 << Operation::Describe.code()) != 0);
        !lists_all && self.refuses_some_groups(metadata).await
    }

    /// Whether the user's permission Describe does not cover every name. The source may log the request as a denial.
    pub async fn refuses_some_groups(&self, metadata: &SourceMetadata) -> bool {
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
    pub fn has_hidden_groups(&self) -> Option<bool> {
        *lock(&self.has_hidden_groups)
    }
}
