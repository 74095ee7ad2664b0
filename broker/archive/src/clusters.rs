//! Describes the clusters of an archive, so that an operator can tell an original from the clusters that were restored from it.

use std::fmt;

use quire_protocol::Timestamp;

use crate::points::show_time;
use crate::{ArchiveError, Bucket, BucketError, BucketErrorKind, catalog, names, users};

/// A controller of 0.1.3 counts as running for this long after its last catalog.
const OLDER_RELEASE_QUIET_MS: i64 = 3_600_000;

/// A cluster that has a folder in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSummary {
    /// The cluster's id.
    pub id: String,
    /// The name of the catalog from which it was restored.
    pub origin: Option<String>,
    /// When it last wrote a catalog, or renewed its presence; `None` if neither is readable.
    pub active_at: Option<Timestamp>,
    /// Until when its controller must renew its presence; `None` after a clean stop.
    pub running_until: Option<Timestamp>,
    /// Whether its last controller was of 0.1.3. It may then run whatever `running_until` says.
    pub is_older_release: bool,
}

impl ClusterSummary {
    /// Reads the summary from the cluster's folder.
    pub async fn load(bucket: &dyn Bucket, id: String) -> Result<ClusterSummary, BucketError> {
        let newest = match catalog::load_newest(bucket, &id).await {
            Ok(newest) => newest,
            Err(ArchiveError::Damaged { .. }) => None,
            Err(ArchiveError::Bucket(error)) => return Err(error),
        };
        let written_at = newest.as_ref().map(|it| it.written_at);
        let is_older_release = newest.is_some_and(|it| it.is_from_older_release);
        let quiet_until = written_at
            .filter(|_| is_older_release)
            .map(|at| Timestamp(at.0.saturating_add(OLDER_RELEASE_QUIET_MS)));
        let renewals = users::load_renewals(bucket, users::list(bucket, &id).await?.presences).await?;
        let renewals = || renewals.iter().map(|(_, renewal)| renewal);
        let deadlines =
            renewals().map(|it| Timestamp(it.at.0.saturating_add(2 * it.interval.as_millis() as i64)));
        Ok(ClusterSummary {
            origin: load_origin(bucket, &id).await?,
            active_at: renewals().map(|it| it.at).chain(written_at).max(),
            running_until: deadlines.chain(quiet_until).max(),
            is_older_release,
            id,
        })
    }

    /// Returns the id of the cluster from which it was restored.
    pub fn restored_from(&self) -> Option<&str> {
        self.origin.as_deref()?.split('/').next()
    }
}

impl fmt::Display for ClusterSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin =
            self.restored_from().map_or("an original".to_owned(), |id| format!("restored from {id}"));
        match self.active_at {
            Some(time) => write!(f, "{} ({origin}, last active {})", self.id, show_time(time)),
            None => write!(f, "{} ({origin}, without a readable catalog)", self.id),
        }
    }
}

/// Describes these clusters, the one with the latest activity first.
pub async fn summarize(bucket: &dyn Bucket, ids: Vec<String>) -> Result<Vec<ClusterSummary>, BucketError> {
    let mut summaries = Vec::new();
    for id in ids {
        summaries.push(ClusterSummary::load(bucket, id).await?);
    }
    summaries.sort_by_key(|summary| std::cmp::Reverse(summary.active_at));
    Ok(summaries)
}

/// Returns the name of the catalog from which a cluster was restored.
pub async fn load_origin(bucket: &dyn Bucket, cluster: &str) -> Result<Option<String>, BucketError> {
    match bucket.get(&names::origin(cluster), None).await {
        Err(error) if error.kind == BucketErrorKind::NotFound => Ok(None),
        name => Ok(Some(String::from_utf8_lossy(&name?).into_owned())),
    }
}
