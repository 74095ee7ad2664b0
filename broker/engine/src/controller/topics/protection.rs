//! The setting `deletion.protection.enable`: a protected topic refuses the requests that would delete its records.

use quire_protocol::topic_config::DELETION_PROTECTION;

use crate::controller::image::Topic;
use crate::controller::refusal::Result;
use crate::controller::{AlterTopic, Refusal};

impl Topic {
    /// Checks a request that deletes records.
    ///
    /// # Errors
    /// If the topic is protected.
    pub fn check_trim(&self) -> Result<()> {
        refuse_if(self, true, "be trimmed")
    }
}

pub(crate) fn check_deletion(topic: &Topic) -> Result<()> {
    refuse_if(topic, true, "be deleted")
}

/// Only an explicit `false` ends the protection, because tools reset the settings that their files lack.
pub(crate) fn check_reset(topic: &Topic, request: &AlterTopic) -> Result<()> {
    let is_reset = request.unset_config.iter().any(|name| name == DELETION_PROTECTION);
    let has_value = request.set_config.contains_key(DELETION_PROTECTION);
    refuse_if(topic, is_reset && !has_value, "have that setting reset")
}

/// Refuses settings that keep fewer records. The protection must be removed by an earlier request, so that one mistake is not enough.
pub(crate) fn check_settings(before: &Topic, after: &Topic) -> Result<()> {
    let (old, new) = (&before.config, &after.config);
    let has_lower_limit = new.cleanup.deletes()
        && (is_lower(new.retention, old.retention) || is_lower(new.retention_bytes, old.retention_bytes));
    refuse_if(before, has_lower_limit, "get a lower retention")?;
    let compacts_sooner = new.cleanup.compacts()
        && (new.compaction_lag_min < old.compaction_lag_min || new.delete_retention < old.delete_retention);
    refuse_if(before, compacts_sooner, "keep replaced records or tombstones for a shorter time")?;
    let has_new_policy = (new.cleanup.deletes() && !old.cleanup.deletes())
        || (new.cleanup.compacts() && !old.cleanup.compacts());
    refuse_if(before, has_new_policy, "get a cleanup policy that deletes more")?;
    refuse_if(before, before.requests_archive() && !after.requests_archive(), "lose its archive")
}

/// `None` is no limit.
fn is_lower<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

fn refuse_if(topic: &Topic, deletes_records: bool, what: &'static str) -> Result<()> {
    match deletes_records && topic.is_protected() {
        true => Err(Refusal::Protected { topic: topic.name.clone(), what }),
        false => Ok(()),
    }
}
