//! Decides whether a planned promotion would lose anything.
//!
//! The broker surveys the source, copies the groups' offsets, and surveys it again. The topic may be promoted if the copy equals both
//! surveys: nothing was then written or consumed while the offsets were copied.

use quire_protocol::{Offset, PartitionIndex, TopicId};

use super::{CopyProgress, SourceIdentity, find_mismatch};
use crate::controller::image::Topic;

/// Why a topic is not promoted now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// It can pass without an operator.
    Wait(String),
    /// An operator must act.
    Refuse(String),
}

/// The source's responses about one topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicSurvey {
    /// The source's cluster id.
    pub cluster_id: String,
    /// The topic's id at the source.
    pub topic_id: Option<TopicId>,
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
    if let Some(other) = [later, earlier].into_iter().find(|it| it.logs.len() != copies.len()) {
        return Err(Obstacle::Wait(format!(
            "\"{name}\" has {} partitions at the source, and {} here",
            other.logs.len(),
            copies.len()
        )));
    }
    if let Some(group) = later.consuming_group.as_ref().or(earlier.consuming_group.as_ref()) {
        return Err(Obstacle::Wait(format!(
            "group {group:?} still consumes \"{name}\" at the source: stop its members; those that do not leave count until their \
             sessions expire"
        )));
    }
    let ends = copies.iter().enumerate().map(|(index, copy)| {
        let check = |survey: &TopicSurvey| check_copy(survey.logs[index].clone()?, copy.as_ref()?);
        match check(later).and_then(|_| check(earlier)) {
            Ok(end) => Ok((PartitionIndex(index as u32), end)),
            Err(why) => Err(Obstacle::Wait(format!("{name}-{index}: {why}"))),
        }
    });
    ends.collect()
}

/// Fails unless the topic is an intact mirror of the surveyed one, and can get all its partitions.
fn check_identity(topic: &Topic, survey: &TopicSurvey) -> Result<(), String> {
    let name = &topic.name;
    let mirror = topic.mirror.as_ref().ok_or_else(|| format!("\"{name}\" is not a mirror"))?;
    let found =
        SourceIdentity { cluster_id: &survey.cluster_id, topic_id: survey.topic_id, is_missing: false };
    let why = if let Some((index, halt)) = mirror.halts().next() {
        format!("{name}-{index} has halted: {}", halt.message)
    } else if let Some((_, why)) = find_mismatch(mirror, found) {
        format!("{name}: {why}")
    } else if survey.logs.len() > topic.partitions.len() && topic.config.has_key_index {
        format!(
            "\"{name}\" has more partitions at the source, which are not added while it has a key index: \
             quire topic alter {name} --config key.index.enable=false"
        )
    } else {
        return Ok(());
    };
    Err(if why.contains("--force") { why } else { format!("{why}; --force promotes the copy as it is") })
}

/// The marker that ends a stopped producer's transaction also moves the end, and is no reason to refuse.
fn check_no_producers(name: &str, earlier: &TopicSurvey, later: &TopicSurvey) -> Result<(), String> {
    for (index, logs) in earlier.logs.iter().zip(&later.logs).enumerate() {
        let (Ok(earlier), Ok(later)) = logs else { continue };
        // Each open transaction has at least one record, and gets one marker.
        let markers_max = earlier.end.since(earlier.last_stable);
        let end = later.end.max(later.last_stable);
        if end.since(earlier.end) > markers_max {
            return Err(format!(
                "{name}-{index} is still being written at the source (its end moved from {} to {end}): stop its producers, then \
                 promote again",
                earlier.end
            ));
        }
    }
    Ok(())
}

fn check_copy(source: SourceLogBounds, copy: &LocalCopy) -> Result<Offset, String> {
    let progress = &copy.progress;
    if source.last_stable < source.end {
        Err(format!(
            "a transaction is open at the source since offset {}; its producer or its timeout ends it",
            source.last_stable
        ))
    } else if let Some(error) = &progress.error {
        Err(error.clone())
    } else if progress.copied_to != source.end {
        Err(format!("the copy ends at offset {}, and the source at {}", progress.copied_to, source.end))
    } else if !progress.is_verified {
        Err("the leader has not compared its log with the source's yet".to_owned())
    } else if copy.log_start < source.start {
        Err(format!("the copy starts at offset {}, and the source at {}", copy.log_start, source.start))
    } else if copy.open_transactions > 0 {
        Err("a transaction has ended at the source, and is open here; if its marker was lost in a gap, --force aborts it".to_owned())
    } else {
        Ok(source.end)
    }
}
