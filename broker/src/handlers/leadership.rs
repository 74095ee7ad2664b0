//! Keeps a leader that may have been replaced from reporting its log as the latest.
//!
//! Such a leader commits nothing, and its committed records stay valid. But its last record of a key and its end offset may be outdated.

use super::caller::Caller;
use crate::error::{RequestError, Result};
use crate::shard::{PartitionHandle, not_leader_error};

/// For reads of a key and conditional appends. Fails with a retriable error if another broker may lead the partition.
pub(super) fn check_confirmed(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check(caller, partition, caller.context.cluster.has_current_metadata())
}

/// For end offsets. Like [`check_confirmed`], but passes on a broker that has lost the controller, because consumers need the end offset to
/// read the records of a cluster's last broker. Clients leave such a broker if they reach another.
pub(super) fn check_confirmed_or_alone(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check(caller, partition, !caller.context.cluster.expects_newer_metadata())
}

/// The caller judges the metadata before this reads the image, so the image is at least as new as that judgement.
fn check(caller: &Caller, partition: &PartitionHandle, is_current: bool) -> Result<()> {
    let image = caller.image();
    // A partition of a deleted topic has no other leader.
    let Some(known) = image.partition(partition.id()).filter(|known| known.replicas.len() > 1) else {
        return Ok(());
    };
    if !is_current {
        return Err(RequestError::unavailable(
            "the broker has no current metadata from the controller, so the partition may have another leader",
        ));
    }
    // The shard applies an image some time after it is published.
    if known.leader != Some(caller.context.identity.broker) {
        return Err(not_leader_error(known.leader));
    }
    if known.leader_epoch > partition.leader_epoch() {
        return Err(RequestError::unavailable("the leader has not started its new leader epoch yet"));
    }
    Ok(())
}
