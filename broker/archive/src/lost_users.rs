//! The users of a lost cluster. A restore brings back their permissions, so it must also keep the names closed that were closed.

use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, command, sentence};

use crate::catalog::{self, Catalog};
use crate::{Bucket, BucketError};

/// The state of a lost cluster's user in the new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredUser {
    /// The user has no credentials, and can be created.
    Missing,
    /// Tokens and certificates with its name are refused.
    Revoked,
    /// The operator has created the user again.
    Active,
}

/// Adds the users that were revoked or deleted after this catalog as revoked, so that a restore to an earlier point admits none of them.
/// Returns the metadata records of the newest catalog, if there is one.
///
/// # Errors
/// If the bucket fails.
pub async fn add_later_revocations(
    bucket: &dyn Bucket,
    catalog: &mut Catalog,
) -> Result<Option<Vec<Vec<u8>>>, BucketError> {
    let Some(Catalog { users, revoked_users, records, .. }) =
        catalog::load_intact(bucket, &catalog.cluster_id, u64::MAX).await?
    else {
        return Ok(None);
    };
    if let Some(mut later) = revoked_users {
        let remaining = users.iter().collect_set();
        later.extend(catalog.users.iter().filter(|name| !remaining.contains(name)).cloned());
        catalog.users.extend(later.iter().cloned());
        catalog.users.sort();
        catalog.users.dedup();
        catalog.revoked_users.get_or_insert_default().extend(later);
    }
    Ok(Some(records))
}

/// Returns a warning for each user that cannot log in, or whose revocation does not hold.
pub fn list_lost_users(catalog: &Catalog, state_of: impl Fn(&str) -> RestoredUser) -> Vec<Sentence> {
    let mut warnings = Vec::new();
    for name in &catalog.users {
        warnings.push(match (catalog.is_revoked(name), state_of(name)) {
            (false, RestoredUser::Active) => continue,
            (_, RestoredUser::Revoked) => {
                sentence!("user {name:?} stays revoked, so tokens and certificates with this name are refused")
            }
            (true, _) => sentence!(
                "user {name:?} was revoked in the lost cluster, but not in this one, and its permissions are restored: {}",
                command!("user revoke {}", name)
            ),
            (false, RestoredUser::Missing) => sentence!(
                "user {name:?} cannot log in with its profiles or its password; its permissions are restored; create it again, with \
                 --password if it had one: {}",
                command!("user create {} -o {}.toml", name, name)
            ),
        });
    }
    if catalog.revoked_users.is_none() && !catalog.users.is_empty() {
        warnings.push(sentence!(
            "this restore point is from before 0.1.6, and does not say which users were revoked; their tokens work again until: {}",
            command!("user revoke NAME")
        ));
    }
    warnings
}

impl Catalog {
    /// Whether the catalog lists this user as revoked.
    pub fn is_revoked(&self, user: &str) -> bool {
        self.revoked_users.as_ref().is_some_and(|names| names.contains(user))
    }
}
