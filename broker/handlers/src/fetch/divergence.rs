//! Detects that this log has diverged from what a consumer read, after a truncation or an unclean election.

use quire_protocol::stream::Diverging;
use quire_protocol::{LeaderEpoch, Offset};
use quire_shard::error::RequestError;
use quire_shard::{PartitionHandle, not_leader_error};
use quire_storage::epochs::Divergence;

use crate::caller::Caller;
use crate::offsets;
use crate::reading::archived;

/// Returns where the log diverges from the consumer's position. `last_epoch` is the last read record's leader
/// epoch. Fails if only the leader can tell, or if the leader's high watermark is not confirmed yet.
pub(super) async fn find(
    caller: &Caller,
    partition: &PartitionHandle,
    offset: Offset,
    last_epoch: Option<LeaderEpoch>,
) -> Result<Option<Diverging>, RequestError> {
    let role = partition.role();
    let reader = partition.reader();
    let high_watermark = reader.high_watermark();
    let divergence = match last_epoch {
        Some(last) => {
            // Another broker leads now, or this one was restored from a backup. The consumer asks the others.
            if last > role.leader_epoch {
                offsets::check_end_known(partition)?;
            }
            let epochs = archived::epochs_from(caller, partition, offset, Some(last)).await?;
            epochs.divergence(last, offset, reader.end_offset())
        }
        None if !role.is_leading || offset <= high_watermark => None,
        // A log only grows while one broker leads it: it was truncated before the current leader epoch started.
        None => {
            offsets::check_end_known(partition)?;
            let latest = reader.epochs().latest();
            latest.map(|latest| {
                let end = latest.start_offset.min(high_watermark);
                Divergence { epoch: None, epoch_start: end, end }
            })
        }
    };
    match divergence {
        // A follower may simply be behind its leader.
        Some(_) if !role.is_leading => Err(not_leader_error(role.leader)),
        Some(Divergence { epoch, epoch_start, end }) => {
            let leader_epoch = role.leader_epoch;
            let log_start = partition.log_start();
            Ok(Some(Diverging { leader_epoch, epoch, epoch_start, end, log_start, high_watermark }))
        }
        None => Ok(None),
    }
}
