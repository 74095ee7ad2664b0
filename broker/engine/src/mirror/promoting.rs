//! A leader's part of a promotion. Each step follows from the log and the metadata, so any later leader can continue.

use quire_protocol::transaction::OpenTransaction;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex};

use super::{CopyContext, CopyStep, CopyWrite, WriteContent};
use crate::controller::image::mirrors::{MirrorEvent, Truncation};
use crate::mutant::{self, Mutant};

/// A leader's log during a promotion.
#[derive(Debug, Clone, Copy)]
pub struct PromotedLog<'a> {
    pub index: PartitionIndex,
    /// The local leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Whether every electable replica has followed this leader. Until then one may have a longer, uncommitted copy, which it would commit
    /// beyond the promotion offset as the next leader.
    pub is_followed: bool,
    /// The log end.
    pub end: Offset,
    /// The open transactions, which must be read after `end`.
    pub open: &'a [OpenTransaction],
    /// The result of [`CopyStep::FindTransaction`] in this leader epoch: the frame's offset, or the log end.
    pub first_transaction: Option<Offset>,
}

/// Returns the step that is due while the topic is promoting.
///
/// A log that goes back to a restore point is truncated at the first frame of a transaction after the point. The records before that
/// frame belong to no transaction, so they stay, and a topic without transactions keeps everything.
pub fn next_promotion_step(context: &CopyContext<'_>, log: PromotedLog<'_>) -> Option<CopyStep> {
    let (stored, PromotedLog { end, open, .. }) = (context.stored, log);
    if stored.promotion_offset.is_some() || !log.is_followed || context.high_watermark < end {
        return None;
    }
    // The markers of the aborted transactions are frames after the point too.
    let point = context.mirror.point.as_ref().filter(|_| stored.aborted.is_empty());
    let point_end = point.map(|point| point.partition(log.index).end);
    if let Some(from) = point_end.filter(|from| *from < end && !mutant::is_on(Mutant::PromotionTruncates)) {
        let Some(first) = log.first_transaction else { return Some(CopyStep::FindTransaction(from)) };
        if first < end {
            let leader_epoch = LeaderEpoch(log.leader_epoch.0 + 1);
            let truncation = Truncation { leader_epoch, offsets: first..end, is_by_promotion: true };
            return Some(CopyStep::Report(MirrorEvent::Truncated(truncation)));
        }
    }
    let write = |content| CopyStep::Write(CopyWrite { expected_end: end, content });
    Some(match stored.source_end.filter(|to| *to > end && !context.mirror.is_forced) {
        Some(to) => write(WriteContent::Bridge(to)),
        None if open.is_empty() => CopyStep::Report(MirrorEvent::Promoted(end)),
        // A planned promotion gets here too if a producer started at the source after the last check.
        None if stored.aborted.is_empty() => CopyStep::Report(MirrorEvent::Aborting(
            open.iter().map(|it| (it.producer.id, it.first_offset)).collect(),
        )),
        None => write(WriteContent::AbortOpenTransactions),
    })
}
