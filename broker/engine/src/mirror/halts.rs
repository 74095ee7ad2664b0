//! The reasons for which a copy halts or may soon halt, as sentences for operators.

use std::ops::Range;
use std::time::Duration;

use quire_protocol::advice::{Command, Sentence};
use quire_protocol::batch::BatchHeader;
use quire_protocol::{Offset, Timestamp, TopicId, command, sentence};

use super::{CopyContext, SourceBounds};
use crate::controller::image::mirrors::{Halt, HaltKind, MirrorEvent, TopicMirror};

/// A topic as the source's metadata describe it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceIdentity<'a> {
    /// The source's cluster id.
    pub cluster_id: &'a str,
    /// `None` before Kafka 2.8, and if the topic has an error.
    pub topic_id: Option<TopicId>,
    /// Whether the source says that the topic or the partition does not exist.
    pub is_missing: bool,
}

/// Returns why the source's topic is not the one that was mirrored.
pub fn find_mismatch(mirror: &TopicMirror, found: SourceIdentity<'_>) -> Option<(HaltKind, Sentence)> {
    if found.cluster_id != &*mirror.cluster_id {
        let message = sentence!(
            "the source is now the cluster {}, and the topic was copied from {}. Correct mirror.sources.{}, and repeat '{}'",
            found.cluster_id,
            mirror.cluster_id,
            mirror.source,
            command!("mirror start")
        );
        Some((HaltKind::OtherCluster, message))
    } else if found.topic_id.zip(mirror.topic_id).is_some_and(|(found, copied)| found != copied) {
        Some((
            HaltKind::TopicReplaced,
            sentence!("the source's topic was deleted and created again. {}", start_over()),
        ))
    } else {
        let message = sentence!(
            "the source's topic was deleted. Delete it here too, or keep this copy with '{}'",
            promote_command("TOPIC")
        );
        found.is_missing.then_some((HaltKind::TopicDeleted, message))
    }
}

pub(super) fn truncated(end: Offset, source_end: Offset) -> MirrorEvent {
    diverged(
        end,
        &format!("the source no longer has the records that were copied from offset {source_end} on"),
    )
}

pub(super) fn other_batch(end: Offset, at: Offset) -> MirrorEvent {
    diverged(end, &format!("the source's batch at offset {at} does not match the copy"))
}

fn diverged(end: Offset, finding: &str) -> MirrorEvent {
    let message =
        format!("{finding}: it had an unclean election, or its topic was created again. {}", start_over());
    halt(HaltKind::Diverged, end, message)
}

pub(super) fn trimmed(context: &CopyContext<'_>, lost: Range<Offset>) -> MirrorEvent {
    let message = format!(
        "the source deleted offsets {} to {} before they were copied. To continue at its log start, and delete the earlier records \
         here too: {}",
        lost.start,
        lost.end.0 - 1,
        accept_command(&context.mirror.source, context.topic)
    );
    halt(HaltKind::Trimmed, lost.start, message)
}

pub(super) fn compacted(context: &CopyContext<'_>, end: Offset) -> MirrorEvent {
    let message = format!(
        "the copy fell behind for longer than delete.retention.ms ({}), so the source may have removed tombstones or markers from \
         offset {end} on. Raise that setting at the source, delete the topic here and mirror it again. To continue, although \
         deleted keys may stay: {}",
        context.config.delete_retention.as_millis(),
        accept_command(&context.mirror.source, context.topic)
    );
    halt(HaltKind::Compacted, end, message)
}

pub(super) fn compacted_in_transaction(context: &CopyContext<'_>, end: Offset) -> MirrorEvent {
    let message = format!(
        "the gap from offset {end} on cannot be accepted: the source may have removed the marker of the transaction at offset {}, \
         so its outcome is unknown. {}",
        context.last_stable,
        start_over()
    );
    halt(HaltKind::Compacted, end, message)
}

pub(super) fn compaction_ended(context: &CopyContext<'_>, end: Offset) -> MirrorEvent {
    let message = format!(
        "the source's cleanup.policy no longer has compact, and this copy may have removed records that the source keeps. \
         {}. If the source compacts again: {}",
        start_over(),
        resume_command(&context.mirror.source, context.topic)
    );
    halt(HaltKind::CompactionEnded, end, message)
}

pub(super) fn invalid_batch(
    context: &CopyContext<'_>,
    end: Offset,
    at: Offset,
    problem: &str,
) -> MirrorEvent {
    let message = format!(
        "the source's batch at offset {at} {problem}. Once the source has deleted or repaired it: {}",
        resume_command(&context.mirror.source, context.topic)
    );
    halt(HaltKind::InvalidBatch, end, message)
}

/// Explains why a copy waits at an offset for which the source returns no records.
pub(super) fn empty_fetch_warning(from: Offset) -> String {
    format!(
        "the source returns no records from offset {from} on, although its log continues. The copy waits, because tiered storage may \
         be slow. If compaction has removed those records, write a new one to this partition at the source"
    )
}

/// Warns when half of the time in which tombstones are safe has passed.
pub(super) fn compaction_warning(context: &CopyContext<'_>, complete_at: Timestamp) -> Option<String> {
    let is_near = time_between(complete_at, context.wall) >= context.config.delete_retention / 2;
    let warning = "the source may remove tombstones before they are copied; raise delete.retention.ms there";
    (is_near && context.config.cleanup.compacts()).then(|| warning.to_owned())
}

/// Warns when the next record to copy is among the first that the source's retention deletes.
pub(super) fn retention_warning(
    context: &CopyContext<'_>,
    source: SourceBounds,
    last_batch: Option<&BatchHeader>,
    lag: Duration,
) -> Option<String> {
    let (config, next) = (context.config, context.high_watermark);
    let is_oldest = next.since(source.start) < source.end.since(source.start) / 10;
    let age =
        last_batch.filter(|_| next < source.end).map(|last| time_between(last.max_timestamp, context.wall));
    let is_old = |retention: Duration| lag >= retention / 2 || age >= Some(retention - retention / 10);
    let is_near = config.retention.is_some_and(is_old) || (config.retention_bytes.is_some() && is_oldest);
    let warning = "the source's retention may delete records before they are copied; raise it there until the copy has caught up";
    (is_near && config.cleanup.deletes()).then(|| warning.to_owned())
}

/// Warns when the source has deleted the start of a transaction that is still open, because trims stop there.
pub(super) fn hanging_warning(context: &CopyContext<'_>, source: SourceBounds) -> Option<String> {
    (context.last_stable < source.start.min(context.high_watermark)).then(|| {
        format!(
            "the transaction at offset {} is still open, so records that the source has deleted stay here; look for it at the source \
             with 'kafka-transactions find-hanging'",
            context.last_stable
        )
    })
}

pub(super) fn time_between(earlier: Timestamp, later: Timestamp) -> Duration {
    Duration::from_millis(later.0.saturating_sub(earlier.0).max(0) as u64)
}

impl Halt {
    /// Returns the stored message with its commands, which follow from the halt's kind.
    pub fn sentence(&self, source: &str, topic: &str) -> Sentence {
        Sentence::restore(&self.message, advised_commands(self.kind, source, topic))
    }
}

fn advised_commands(kind: HaltKind, source: &str, topic: &str) -> Vec<Command> {
    match kind {
        HaltKind::OtherCluster => vec![command!("mirror start")],
        HaltKind::Trimmed | HaltKind::Compacted => {
            vec![accept_command(source, topic), promote_command("TOPIC")]
        }
        HaltKind::InvalidBatch | HaltKind::CompactionEnded => {
            vec![resume_command(source, topic), promote_command("TOPIC")]
        }
        HaltKind::Diverged
        | HaltKind::TopicReplaced
        | HaltKind::TopicDeleted
        | HaltKind::DeletionFollowed => vec![promote_command("TOPIC")],
    }
}

fn start_over() -> Sentence {
    sentence!(
        "Delete the topic here and mirror it again, or keep this copy with '{}'",
        promote_command("TOPIC")
    )
}

pub(super) fn promote_command(topic: &str) -> Command {
    command!("mirror promote {} --force", topic)
}

fn resume_command(source: &str, topic: &str) -> Command {
    command!("mirror start {} {}", source, topic)
}

fn accept_command(source: &str, topic: &str) -> Command {
    resume_command(source, topic).flags("--accept-gap")
}

fn halt(kind: HaltKind, offset: Offset, message: String) -> MirrorEvent {
    MirrorEvent::Halted(Halt { kind, offset, message })
}
