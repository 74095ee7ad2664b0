//! Restores a lost cluster, or one topic, from the archive.

use quire_protocol::Timestamp;
use quire_protocol::rpc::control::{self, request, response};

use super::{Admin, unexpected_response};
use crate::advice;
use crate::error::Error;

/// The options of [`Admin::restore_archive_with`]. The default is the newest restore point of the archive's only cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The id of the cluster whose archive is read. With `topic`, the default is this cluster.
    pub cluster_id: Option<String>,
    /// Replaces each topic's replica count.
    pub replicas: Option<u32>,
    /// Takes the last restore point up to this time.
    pub at: Option<Timestamp>,
    /// Copies only this topic, into a cluster that may have others.
    pub topic: Option<String>,
    /// The name of that copy.
    pub new_name: Option<String>,
    /// Restores the intact part of each damaged partition, and adds a warning for each gap.
    pub skips_damage: bool,
}

/// The result of a restore. The totals include the topics of an earlier attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The id of the lost cluster.
    pub cluster_id: String,
    /// The moment that is restored; `None` if the archive has no cut.
    pub moment: Option<Timestamp>,
    /// The number of restored topics.
    pub topics: u64,
    /// The number of their partitions.
    pub partitions: u64,
    /// The size of their archive.
    pub bytes: u64,
    /// The number of groups with offsets.
    pub groups: u64,
    /// The number of transactions that were open at that moment.
    pub aborted_transactions: u64,
    /// The differences from the lost cluster at that moment.
    pub warnings: Vec<String>,
    /// Whether a warning reports **lost, skipped or repeated records** from before that moment.
    pub has_losses: bool,
    /// The reason for each topic that is **not restored**.
    pub errors: Vec<String>,
}

impl Admin {
    /// Restores a lost cluster's archived topics, group offsets, permissions and quotas into this cluster, which must be new.
    ///
    /// `url` must be the brokers' `archive.url`. `cluster_id` is needed if it holds several clusters, and `replicas` replaces each
    /// topic's replica count. `on_progress` receives the current step each second. Repeat the call to continue an interrupted restore.
    ///
    /// # Errors
    /// If the cluster has other topics or too few brokers, the catalog cannot be read, the principal is not an administrator, or the
    /// request fails.
    pub async fn restore_archive(
        &self,
        url: &str,
        cluster_id: Option<&str>,
        replicas: Option<u32>,
        on_progress: impl FnMut(&str),
    ) -> Result<RestoreReport, Error> {
        let options = RestoreOptions {
            cluster_id: cluster_id.map(str::to_owned),
            replicas,
            ..RestoreOptions::default()
        };
        self.restore_archive_with(url, options, on_progress).await
    }

    /// As [`Admin::restore_archive`], from an earlier restore point, from a damaged archive, or for one topic.
    ///
    /// # Errors
    /// As [`Admin::restore_archive`]. Also if no restore point is that old, or the topic's name is taken.
    pub async fn restore_archive_with(
        &self,
        url: &str,
        options: RestoreOptions,
        mut on_progress: impl FnMut(&str),
    ) -> Result<RestoreReport, Error> {
        const WHAT: &str = "restore the archive";
        let RestoreOptions { cluster_id, replicas, at, topic, new_name, skips_damage } = options;
        let at = at.map(|time| time.0);
        let request = control::RestoreArchiveRequest {
            url: url.to_owned(),
            cluster_id,
            replicas,
            at,
            topic,
            new_name,
            skips_damage,
        };
        // Only the broker that runs the restore has its progress.
        let connection = self.client.brokers().any_connection().await?;
        let sent = loop {
            match connection.rpc(WHAT, request::Body::RestoreArchive(request.clone())).await? {
                response::Body::RestoreArchive(control::RestoreArchiveResponse {
                    waiting_for: Some(step),
                    ..
                }) => on_progress(&step),
                response::Body::RestoreArchive(sent) => break sent,
                _ => return Err(unexpected_response(&connection, WHAT)),
            }
        };
        Ok(RestoreReport {
            cluster_id: sent.cluster_id,
            moment: sent.moment.map(Timestamp),
            topics: sent.topics,
            partitions: sent.partitions,
            bytes: sent.bytes,
            groups: sent.groups,
            aborted_transactions: sent.aborted_transactions,
            warnings: advice::all_received(sent.warnings, sent.advice.as_ref()),
            has_losses: sent.has_losses,
            errors: advice::all_received(sent.errors, sent.advice.as_ref()),
        })
    }
}
