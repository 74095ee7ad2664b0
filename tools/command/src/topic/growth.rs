//! Warns before added partitions separate keys from their records, in a topic whose readers take a key's last record as its state.

use quire_client::{Admin, TopicDescription};
use quire_protocol::topic_config::KEY_INDEX;

use super::partitions::{is_count_known, total_offsets};
use super::record_loss::NewSettings;
use super::settings::{CLEANUP_POLICY_KEY, has_key_index, is_compacted};
use crate::output::one_line;

/// Returns the warning that a user must accept before the topic grows to `partitions`. `new` has the settings that change with it.
pub async fn warning(
    admin: &Admin,
    topic: &TopicDescription,
    partitions: u32,
    new: &NewSettings,
) -> Option<String> {
    let new_value = |key: &str| new.get(key).and_then(Option::as_deref);
    // The brokers refuse fewer partitions, and more partitions while the key index stays on.
    let keeps_key_index =
        has_key_index(topic) && (!new.contains_key(KEY_INDEX) || new_value(KEY_INDEX) == Some("true"));
    if partitions as usize <= topic.partitions.len() || keeps_key_index {
        return None;
    }

    let consequence = if is_compacted(topic)
        || new_value(CLEANUP_POLICY_KEY).is_some_and(|policy| policy.contains("compact"))
    {
        "new values and tombstones of those keys then no longer replace their old values"
    } else if has_key_index(topic) || new_value(KEY_INDEX) == Some("true") {
        "the history of such a key is then split, and has no order"
    } else {
        return None;
    };
    let counted = admin.describe_topic_at_leaders(&topic.name).await;
    if counted.is_ok_and(|topic| is_count_known(&topic) && total_offsets(&topic) == 0) {
        return None;
    }
    Some(format!(
        "more partitions move keys of {} away from their records, which cannot be undone: {consequence}",
        one_line(&topic.name)
    ))
}
