//! Decides whether a planned promotion would lose anything.
//!
//! The broker surveys the source, copies the groups' offsets, and surveys it again. The topic may be promoted if the copy equals both
//! surveys: nothing was then written or consumed while the offsets were copied.

use std::collections::BTreeMap;

use quire_protocol::advice::{Command, Sentence};
use quire_protocol::{Offset, PartitionIndex, TopicId, command, sentence};

use super::halts::promote_command;
use super::settings::{find_differences, find_size_excess};
use super::{CopyProgress, SourceIdentity, find_mismatch};
use crate::controller::image::Topic;

/// Why a topic is not promoted now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// It can pass without an operator.
    Wait(Sentence),
    /// An operator must act.
    Refuse(Sentence),
}

/// The source's responses about one topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicSurvey {
    /// The source's cluster id.
    pub cluster_id: String,
    /// The topic's id at the source.
    pub topic_id: Option<TopicId>,
    /// Whether the source says that the topic does not exist.
    pub is_missing: bool,
    /// The topic's settings, as a mirror copies them.
    pub settings: BTreeMap<String, String>,
    /// Each partition's offsets, or why they are not known.
    pub logs: Vec<Result<SourceLogBounds, String>>,
    /// A group whose members consume the topic at the source.
    pub consuming_group: Option<String>,
}

/// The offsets of a partition at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceLogBounds {
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset. It is read after `end`, so a lower one always means an open transaction.
    pub last_stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

/// A local leader's report about its copy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LocalCopy {
    /// How far the copy has come.
    pub progress: CopyProgress,
    /// The local log start offset.
    pub log_start: Offset,
    /// The transactions that are open in the local log.
    pub open_transactions: u32,
    /// The bytes that count against `retention.bytes`.
    pub size_bytes: u64,
    /// Those of them that stay when retention deletes the oldest segment.
    pub bytes_after_first_segment: u64,
}

/// Returns the source's end of each partition, if the topic may be promoted. `copies` has an entry for each partition.
///
/// # Errors
/// The first obstacle. Those that need an operator come first.
pub fn check_promotion(
    topic: &Topic,
    earlier: &TopicSurvey,
    later: &TopicSurvey,
    copies: &[Result<LocalCopy, String>],
) -> Result<Vec<(PartitionIndex, Offset)>, Obstacle> {
    assert_eq!(copies.len(), topic.partitions.len());
    let name = &topic.name;
    check_identity(topic, later)
        .and_then(|()| check_no_producers(name, earlier, later))
        .map_err(Obstacle::Refuse)?;
    check_retention(topic, later, copies)?;
    if let Some(other) = [later, earlier].into_iter().find(|it| it.logs.len() != copies.len()) {
        return Err(Obstacle::Wait(sentence!(
            "\"{name}\" has {} partitions at the source, and {} here",
            other.logs.len(),
            copies.len()
        )));
    }
    if let Some(group) = later.consuming_group.as_ref().or(earlier.consuming_group.as_ref()) {
        return Err(Obstacle::Wait(sentence!(
            "group {group:?} still consumes \"{name}\" at the source: stop its members; those that do not leave count until their \
             sessions expire"
        )));
    }
    let ends = copies.iter().enumerate().map(|(index, copy)| {
        let check = |survey: &TopicSurvey| {
            check_copy(survey.logs[index].clone()?, copy.as_ref().map_err(String::as_str)?)
        };
        match check(later).and_then(|_| check(earlier)) {
            Ok(end) => Ok((PartitionIndex(index as u32), end)),
            Err(why) => Err(Obstacle::Wait(sentence!("{name}-{index}: {why}"))),
        }
    });
    ends.collect()
}

/// Fails unless the topic is an intact mirror of the surveyed one, and can get all its partitions.
fn check_identity(topic: &Topic, survey: &TopicSurvey) -> Result<(), Sentence> {
    let name = &topic.name;
    let mirror = topic.mirror.as_ref().ok_or_else(|| format!("\"{name}\" is not a mirror"))?;
    let found = SourceIdentity {
        cluster_id: &survey.cluster_id,
        topic_id: survey.topic_id,
        is_missing: survey.is_missing,
    };
    let why = if let Some((index, halt)) = mirror.halts().next() {
        sentence!("{name}-{index} has halted: {}", halt.sentence(&mirror.source, name))
    } else if let Some((_, why)) = find_mismatch(mirror, found) {
        sentence!("{name}: {why}")
    } else if survey.logs.len() > topic.partitions.len() && topic.config.has_key_index {
        sentence!(
            "\"{name}\" has more partitions at the source, which are not added while it has a key index: {}",
            command!("topic alter {} --config key.index.enable=false", name)
        )
    } else {
        return Ok(());
    };
    // Forcing a whole selection would skip the checks of its other topics.
    let force = promote_command(name);
    let is_promotion = |command: &Command| command.starts_with("mirror promote");
    Err(if why.commands().any(is_promotion) {
        why.map_commands(|command| if is_promotion(command) { &force } else { command }.clone())
    } else {
        sentence!("{why}; '{force}' promotes this copy as it is")
    })
}

/// Fails if the topic's settings would delete records that the source keeps.
fn check_retention(
    topic: &Topic,
    survey: &TopicSurvey,
    copies: &[Result<LocalCopy, String>],
) -> Result<(), Obstacle> {
    let name = &topic.name;
    let tracking = topic.mirror.as_ref().and_then(|mirror| mirror.tracking.as_ref());
    let differences = find_differences(&topic.config, &survey.settings);
    let unfollowed = differences
        .iter()
        .find(|it| tracking.is_some_and(|tracking| tracking.settings.get(it.name) != Some(&it.source)));
    if let Some(it) = unfollowed {
        return Err(Obstacle::Wait(sentence!(
            "{name}: the source has changed {} to {}, and the mirror has not followed yet",
            it.name,
            it.source
        )));
    }

    let loss = differences.iter().find(|it| it.keeps_less).map(|it| it.describe(name));
    match loss.or_else(|| find_size_excess(topic, copies.iter().flatten())) {
        Some(why) => Err(Obstacle::Refuse(sentence!("{name}: {why}"))),
        None => Ok(()),
    }
}

/// The marker that ends a stopped producer's transaction also moves the end, and is no reason to refuse.
fn check_no_producers(name: &str, earlier: &TopicSurvey, later: &TopicSurvey) -> Result<(), Sentence> {
    for (index, logs) in earlier.logs.iter().zip(&later.logs).enumerate() {
        let (Ok(earlier), Ok(later)) = logs else { continue };
        // Each open transaction has at least one record, and gets one marker.
        let markers_max = earlier.end.since(earlier.last_stable);
        let end = later.end.max(later.last_stable);
        if end.since(earlier.end) > markers_max {
            return Err(sentence!(
                "{name}-{index} is still being written at the source (its end moved from {} to {end}): stop its producers, then \
                 promote again",
                earlier.end
            ));
        }
    }
    Ok(())
}

fn check_copy(source: SourceLogBounds, copy: &LocalCopy) -> Result<Offset, Sentence> {
    let progress = &copy.progress;
    if source.last_stable < source.end {
        Err(sentence!(
            "a transaction is open at the source since offset {}; its producer or its timeout ends it",
            source.last_stable
        ))
    } else if let Some(error) = &progress.error {
        Err(error.clone())
    } else if progress.copied_to != source.end {
        let cause = progress.warning.as_ref().map(|warning| format!(": {warning}")).unwrap_or_default();
        Err(sentence!(
            "the copy ends at offset {}, and the source at {}{cause}",
            progress.copied_to,
            source.end
        ))
    } else if !progress.is_verified {
        Err("the leader has not compared its log with the source's yet".into())
    } else if copy.log_start < source.start {
        Err(sentence!("the copy starts at offset {}, and the source at {}", copy.log_start, source.start))
    } else if copy.open_transactions > 0 {
        Err("a transaction has ended at the source, and is open here; if its marker was lost in a gap, --force on this topic \
             aborts it".into())
    } else {
        Ok(source.end)
    }
}
