//! A leader's part of a promotion. Each step follows from the log and the metadata, so any later leader can continue.

use quire_protocol::Offset;
use quire_protocol::transaction::OpenTransaction;

use super::{CopyContext, CopyStep, CopyWrite, WriteContent};
use crate::controller::mirrors::MirrorEvent;

/// Returns the step that is due while the topic is promoting. `open` must be read after `end`.
///
/// `is_followed` says that every electable replica has followed this leader. Until then one may have a longer, uncommitted copy, which it
/// would commit beyond the promotion offset as the next leader.
pub fn next_promotion_step(
    context: &CopyContext<'_>,
    is_followed: bool,
    end: Offset,
    open: &[OpenTransaction],
) -> Option<CopyStep> {
    let stored = context.stored;
    if stored.promotion_offset.is_some() || !is_followed || context.high_watermark < end {
        return None;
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
