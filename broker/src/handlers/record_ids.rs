//! Checks that a topic can recognize the id of a record that is sent again.

use quire_protocol::{ErrorCode, command, sentence};
use quire_shard::PartitionHandle;
use quire_shard::error::RequestError;

use super::caller::Caller;
use super::keys;

/// Fails without a key index, or if compaction may remove a record at once. A repeat would then replace its key's newer value.
pub(super) fn check_topic_keeps_ids(
    caller: &Caller,
    partition: &PartitionHandle,
) -> Result<(), RequestError> {
    keys::check_index_enabled(caller, partition)?;
    match caller.image().topic(partition.id().topic) {
        Some(topic) if topic.config.cleanup.compacts() && topic.config.compaction_lag_min.is_zero() => {
            let name = &topic.name;
            let message = sentence!(
                "compaction can remove a record of \"{name}\" and its id at once; to keep them for a day: {}",
                command!("topic alter {} --config min.compaction.lag.ms=86400000", name)
            );
            Err(RequestError::new(ErrorCode::InvalidConfig, message))
        }
        _ => Ok(()),
    }
}
