//! The cluster's defaults for new topics.

use std::collections::BTreeMap;

use quire_protocol::CollectBTree;
use quire_protocol::rpc::control::{TopicDefaultsRequest, request, response};

use super::{Admin, unexpected_response};
use crate::error::Error;

/// Defaults for new topics: topic settings, `partitions` and `replicas`.
///
/// The partition count applies to [`NewTopic::with_defaults`](super::NewTopic::with_defaults).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDefaults {
    /// The defaults that were set for the cluster.
    pub overrides: BTreeMap<String, String>,
    /// All effective defaults.
    pub values: BTreeMap<String, String>,
}

impl Admin {
    /// Returns the defaults for new topics.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn topic_defaults(&self) -> Result<TopicDefaults, Error> {
        self.change_topic_defaults([], []).await
    }

    /// Sets some defaults, and returns others to the built-in ones. Topics that exist stay as they are.
    ///
    /// # Errors
    /// If a name or a value is wrong, the client is not an administrator, or the request fails.
    pub async fn change_topic_defaults(
        &self,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<TopicDefaults, Error> {
        let asked =
            TopicDefaultsRequest { set: set.into_iter().collect_map(), unset: unset.into_iter().collect() };
        let (answer, _) = ask!(self, "topic defaults", TopicDefaults, asked);
        Ok(TopicDefaults { overrides: answer.overrides, values: answer.values })
    }

    /// Returns the default partition count. The client resolves it, because a request to create a topic must have a count.
    pub(super) async fn default_partitions(&self) -> Result<u32, Error> {
        let defaults = self.topic_defaults().await?;
        Ok(defaults.values.get("partitions").and_then(|count| count.parse().ok()).unwrap_or(1))
    }
}
