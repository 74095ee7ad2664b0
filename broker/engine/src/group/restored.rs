//! Stores the offsets of a restore.
//!
//! They arrive before their topics exist, so no member can read from another position. Once a topic exists, its offsets belong to the
//! groups, and a late or repeated request changes nothing.

use std::sync::Arc;

use quire_protocol::cut::{CutOffset, GroupCut};
use quire_protocol::{Timestamp, group_name, limits};

use super::error::Result;
use super::records::{CommittedOffset, Protocol, Record, ShareRecord};
use super::request::{NotCopied, Response};
use super::share::STATE_BYTES_MIN;
use super::{GroupUpdate, Groups};

impl Groups {
    pub(super) fn restore_offsets(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        cut: GroupCut,
    ) -> Result<(Vec<Record>, Response)> {
        group_name::check_len(group)?;
        if self.check_type(group, cut.is_share).is_err() {
            let refused = cut.offsets.into_keys().map(|id| (id, NotCopied::CommittedHere)).collect();
            return Ok((Vec::new(), Response::OffsetsCopied { refused }));
        }
        let (mut change, mut refused) = (GroupUpdate::of(self, group, now), Vec::new());
        for (partition, CutOffset { offset, negative, metadata, initial, given_up }) in cut.offsets {
            if change.groups.topics.has_partition(partition) {
                continue;
            }
            if cut.is_share {
                let more = if change.state().shares.contains_key(&partition) { 0 } else { STATE_BYTES_MIN };
                if change.groups.copy_fits_quota(group, more) && change.state().has_room_for(partition) {
                    // A restore lowers a start offset that lies beyond the restored log.
                    let initial = initial.map(|initial| initial.min(offset));
                    let record = ShareRecord { initial, given_up, ..ShareRecord::starting_at(offset, now) };
                    change.create_group_record_of(Protocol::Share);
                    change.put_share(partition, Some(record));
                } else {
                    refused.push((partition, NotCopied::TooMany));
                }
                continue;
            }
            let value = CommittedOffset {
                offset,
                negative: negative.filter(|number| *number < 0),
                leader_epoch: None,
                metadata,
                // The retention starts again, because no member could commit while the cluster was lost.
                committed_at: now,
                is_by_kafka_client: false,
                is_start: false,
                // The offset may lie beyond the restored log, so a member must be able to lower it.
                is_copied: true,
            };
            let known = change.state().offsets.get(&partition).map_or(0, CommittedOffset::stored_bytes);
            let fits = change.groups.copy_fits_quota(group, value.stored_bytes().saturating_sub(known));
            if value.metadata.len() > limits::COMMIT_METADATA_BYTES_MAX {
                refused.push((partition, NotCopied::MetadataTooLong));
            } else if fits && change.state().has_room_for(partition) {
                change.store_offset(partition, value);
            } else {
                refused.push((partition, NotCopied::TooMany));
            }
        }
        let mut records = change.finish();
        records.extend(self.claim_ownership(now, group, &cut.owner.unwrap_or_default()));
        Ok((records, Response::OffsetsCopied { refused }))
    }
}
