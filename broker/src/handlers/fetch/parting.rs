//! Compares what a reader has read with this log. They diverge after a log was truncated, or after an unclean election.

use quire_protocol::stream::Diverging;
use quire_protocol::{LeaderEpoch, Offset};
use quire_storage::epochs::Parting;

use crate::error::RequestError;
use crate::handlers::offsets;
use crate::handlers::reading::readable_end;
use crate::shard::{PartitionHandle, not_leader};

/// Where the log diverges from what the reader has read; `None` if it does not. `last_epoch` is the leader epoch of the last
/// record that was read.
///
/// # Errors
/// If another broker leads, or if the leader does not know yet where its log ends.
pub(super) fn find(
    partition: &PartitionHandle,
    offset: Offset,
    last_epoch: Option<LeaderEpoch>,
) -> Result<Option<Diverging>, RequestError> {
    let (standing, reader) = (partition.standing(), partition.reader());
    let high_watermark = readable_end(partition);
    let parting = match last_epoch {
        Some(last) => {
            // Another broker leads by now, or this one was restored from a backup. The reader finds out which, by asking others.
            if last > standing.leader_epoch {
                offsets::end_is_known(partition)?;
            }
            reader.epochs().parting(last, offset, reader.end_offset())
        }
        None if !standing.is_leading || offset <= high_watermark => None,
        // A log only grows while one broker leads it: it was truncated before the current leader epoch started.
        None => {
            offsets::end_is_known(partition)?;
            let latest = reader.epochs().latest();
            latest.map(|latest| {
                let end = latest.start_offset.min(high_watermark);
                Parting { epoch: None, epoch_start: end, end }
            })
        }
    };
    match parting {
        // A follower's log may lack what its leader has.
        Some(_) if !standing.is_leading => Err(not_leader(standing.leader)),
        Some(Parting { epoch, epoch_start, end }) => {
            let (leader_epoch, log_start) = (standing.leader_epoch, reader.log_start());
            Ok(Some(Diverging { leader_epoch, epoch, epoch_start, end, log_start, high_watermark }))
        }
        None => Ok(None),
    }
}
