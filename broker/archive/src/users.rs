//! The objects by which clusters show that they use a folder: a running controller's presence, and a restored cluster's claim.

use std::time::Duration;

use quire_protocol::Timestamp;
use quire_protocol::archive::Renewal;

use crate::{Bucket, BucketError, BucketErrorKind, names};

const WRITING: &str = "writing";
const READING: &str = "reading";

/// The users of a cluster's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FolderUsers {
    /// The names of the controllers' objects.
    pub presences: Vec<String>,
    /// The ids of the clusters that were restored from the folder.
    pub claimants: Vec<String>,
}

/// Lists the users of a cluster's folder, in one request.
pub async fn list(bucket: &dyn Bucket, cluster: &str) -> Result<FolderUsers, BucketError> {
    let mut presences = bucket.list(&names::users_prefix(cluster)).await?;
    let claimants = presences.iter().filter_map(|name| names::claimant(name)).map(str::to_owned).collect();
    presences.retain(|name| names::presence_term(name).is_some());
    Ok(FolderUsers { presences, claimants })
}

/// Writes a controller's object.
pub async fn renew(bucket: &dyn Bucket, name: &str, renewal: Renewal) -> Result<(), BucketError> {
    let role = if renewal.is_writing { WRITING } else { READING };
    bucket.put(name, vec![format!("{} {} {role}\n", renewal.at, renewal.interval.as_millis()).into()]).await
}

/// Reads controllers' objects, and leaves out those that were removed meanwhile. A malformed one counts as long expired.
pub async fn load_renewals(
    bucket: &dyn Bucket,
    names: Vec<String>,
) -> Result<Vec<(String, Renewal)>, BucketError> {
    let mut renewals = Vec::new();
    for name in names {
        match bucket.get(&name, None).await {
            Err(error) if error.kind == BucketErrorKind::NotFound => {}
            bytes => renewals.push((name, parse(&String::from_utf8_lossy(&bytes?)).unwrap_or_default())),
        }
    }
    Ok(renewals)
}

fn parse(text: &str) -> Option<Renewal> {
    let mut words = text.split_whitespace();
    Some(Renewal {
        at: Timestamp(words.next()?.parse().ok()?),
        interval: Duration::from_millis(words.next()?.parse::<u32>().ok()?.into()),
        is_writing: words.next()? != READING,
    })
}
