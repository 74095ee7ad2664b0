//! Plans the return of topics whose mirrors the source has promoted: finds the history that both clusters share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::mirrors::StartMirror;
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::{OffsetSpec, ResponseError};
use quire_peers::peers::{failure, request_kind};
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::catalog::{PromotedPartition, Promotion};
use quire_protocol::rpc::peer::{LogPosition, ReturnSurveyRequest, ReturnSurveyResponse, request, response};
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, command, limits, sentence};
use quire_shard::error::{RequestError, Result};

use super::admin::MirrorAdmin;
use super::{Mirrors, aborted_runs};

/// The unshared ranges of all partitions in one response. Each takes at most 22 bytes.
pub(super) const RANGES_MAX: usize = 100_000;
const _: () =
    assert!(32 * RANGES_MAX <= limits::RPC_BYTES_MAX && 32 * RANGES_MAX <= limits::PEER_MESSAGE_BYTES_MAX);
const SURVEYS_AT_ONCE: usize = 16;
const SURVEY_TIME_MAX: Duration = Duration::from_secs(20);

/// A step of a return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReturnStep {
    Begin,
    Finish,
}

/// How a returning partition differs from the source's.
pub struct ReturningPartition {
    /// The committed records at these offsets are missing or aborted at the source.
    pub unshared: Vec<Range<Offset>>,
    /// The offsets that the return drops.
    pub dropped: Range<Offset>,
}

/// Returns how many unshared ranges each of these partitions may keep, so that all fit into one response.
pub fn ranges_per_partition<'a>(partitions: impl Iterator<Item = &'a ReturningPartition>) -> usize {
    let counts = Vec::from_iter(partitions.map(|partition| partition.unshared.len()));
    let fits = |limit: usize| counts.iter().map(|count| limit.min(*count)).sum::<usize>() <= RANGES_MAX;
    let mut limit = RANGES_MAX;
    while limit > 1 && !fits(limit) {
        limit /= 2;
    }
    limit
}

impl ReturningPartition {
    /// Joins the last unshared ranges so that `limit` remain, and returns the joined range. It also covers shared records.
    pub fn join_ranges(&mut self, limit: usize) -> Option<Range<Offset>> {
        let end = self.unshared.get(limit..)?.last()?.end;
        self.unshared.truncate(limit);
        let last = self.unshared.last_mut()?;
        last.end = end;
        Some(last.clone())
    }
}

impl MirrorAdmin {
    pub(super) fn serve_returns(&self) {
        let mirrors = Arc::downgrade(&self.mirrors);
        self.mirrors.cluster.peers.register(
            request_kind!(ReturnSurvey),
            mirrors,
            |mirrors, _, request| async move {
                let Some(mirrors) = mirrors.upgrade() else {
                    return failure(ErrorCode::ShuttingDown, "the broker is stopping");
                };
                let surveyed = survey_log(&mirrors, request).await;
                surveyed.map_or_else(|error| failure(error.code, error.message), response::Body::ReturnSurvey)
            },
        );
    }

    /// Returns the source's promotion of its copy of this topic, or why the topic cannot return.
    pub async fn find_promotion(&self, topic: &Topic, start: &StartMirror) -> Result<Promotion, Sentence> {
        let (name, source) = (&topic.name, &start.source);
        let new_copy = sentence!(
            "for a whole new copy, save and delete the topic, and run: {}",
            command!("mirror start {} {}", source, name)
        );
        let asked =
            self.source(source).map_err(|error| error.message)?.promotions(start.topic_id.as_slice()).await;
        let promotions = asked.map_err(|error| match error.code() {
            Some(ResponseError::UnsupportedVersion) => {
                sentence!("\"{source}\" is not a Quire cluster; {new_copy}")
            }
            _ => Sentence::new(error),
        })?;
        let promotion = promotions.into_iter().find(|it| it.source_topic_id == topic.public_id().0);
        let promotion = promotion
            .ok_or_else(|| sentence!("the topic of \"{source}\" was not copied from this one; {new_copy}"))?;
        let own = topic
            .mirror
            .as_ref()
            .filter(|it| it.state == MirrorState::Writable && it.topic_id == start.topic_id);
        let is_promoted_later =
            own.is_some_and(|it| it.has_returned && it.started_at.0 > promotion.started_at);
        if is_promoted_later {
            Err(sentence!(
                "the topic was promoted here after \"{source}\" had it: run the command on that cluster"
            ))
        } else if !promotion.is_writable {
            Err(sentence!("the topic has not been promoted at \"{source}\""))
        } else if promotion.has_diverged {
            Err(sentence!("this cluster had lost records that \"{source}\" had copied; {new_copy}"))
        } else if promotion.partitions.len() < topic.partitions.len() {
            Err(sentence!("the topic has fewer partitions at \"{source}\": add them there"))
        } else {
            Ok(promotion)
        }
    }

    /// Asks the leaders of a returning topic. An error says what to wait for.
    pub async fn survey_return(
        &self,
        topic: &Topic,
        promotion: Promotion,
    ) -> Result<Vec<ReturningPartition>, String> {
        let partitions = Vec::from_iter(topic.partitions.iter().map(|it| it.index).zip(promotion.partitions));
        let surveys =
            stream::iter(partitions).map(|(index, promoted)| self.survey_partition(topic, index, promoted));
        let mut returning: Vec<ReturningPartition> = surveys.buffered(SURVEYS_AT_ONCE).try_collect().await?;

        // A mirror follows trims. If the source has deleted all shared records and more, the copy begins at its log start.
        for (partition, source_start) in returning.iter_mut().zip(self.source_starts(topic).await?) {
            if source_start > partition.dropped.start {
                partition.dropped.start = Offset::ZERO;
            }
        }
        Ok(returning)
    }

    /// Returns the source's log start of each partition.
    async fn source_starts(&self, topic: &Topic) -> Result<Vec<Offset>, String> {
        let source = topic.mirror.as_ref().map_or("", |mirror| &mirror.source);
        let source = self.source(source).map_err(|error| error.message)?;
        let names = [topic.name.to_string()];
        let metadata = source.metadata(Some(&names)).await.map_err(|error| error.to_string())?;
        let starts = source.offsets(&metadata, &names, OffsetSpec::Earliest).await;
        starts
            .into_values()
            .flatten()
            .map(|start| start.map_err(|error| format!("{}: {error}", topic.name)))
            .collect()
    }

    async fn survey_partition(
        &self,
        topic: &Topic,
        index: PartitionIndex,
        promoted: PromotedPartition,
    ) -> Result<ReturningPartition, String> {
        let name = format!("{}-{index}", topic.name);
        let leader =
            topic.partition(index).and_then(|it| it.leader).ok_or_else(|| format!("{name} has no leader"))?;
        let position = LogPosition {
            topic_id: topic.id.0.to_vec().into(),
            partition: index.0,
            offset: promoted.copied_end,
        };
        let first_unshared = Offset(promoted.aborted.values().copied().fold(promoted.copied_end, u64::min));
        let request = request::Body::ReturnSurvey(ReturnSurveyRequest {
            common_end: Some(position),
            aborted: promoted.aborted,
        });
        let log = match self.mirrors.cluster.peers.call_for_clients(leader, request, SURVEY_TIME_MAX).await {
            Ok(response::Body::ReturnSurvey(log)) => log,
            Ok(_) => return Err(format!("broker {leader} sent the response to another request")),
            Err(error) => return Err(format!("{name}: {error}")),
        };
        if !log.is_settled {
            return Err(format!("{name} has an open transaction or uncommitted records"));
        }
        let (common_end, end) = (Offset(promoted.copied_end), Offset(log.log_end));
        let aborted = log.aborted_bounds.as_chunks().0.iter().map(|&[start, end]| Offset(start)..Offset(end));
        let unshared = aborted.chain(Some(common_end..end).filter(|tail| !tail.is_empty())).collect();
        let kept_to = if Offset(log.compacted_to) > first_unshared {
            // Compaction may have removed a shared record for one that the source lacks or has aborted, so such a log is copied whole.
            Offset::ZERO
        } else if self.mirrors.cluster.metadata.image().is_archived(topic) {
            // Objects hold the outcomes of their transactions, so they must end before those that the source has aborted.
            first_unshared
        } else {
            common_end
        };
        Ok(ReturningPartition { unshared, dropped: kept_to..end.max(kept_to) })
    }
}

async fn survey_log(mirrors: &Mirrors, request: ReturnSurveyRequest) -> Result<ReturnSurveyResponse> {
    let malformed = || RequestError::invalid("the partition is malformed");
    let position = request.common_end.ok_or_else(malformed)?;
    let topic = TopicId::from_slice(&position.topic_id).ok_or_else(malformed)?;
    let leader = mirrors
        .partitions
        .leader_replica(TopicPartition { topic, partition: PartitionIndex(position.partition) })?;
    let is_read_only = leader.mirror_state() == MirrorState::Returning && leader.role().is_settled;
    let reader = leader.reader();
    let log_end = reader.end_offset();
    let is_settled = is_read_only && reader.decided_end() == log_end;
    let compacted_to = reader.compaction_bounds().compacted_to.0;
    let aborted = if is_settled { request.aborted } else { BTreeMap::new() };
    let runs = aborted_runs::find(mirrors, &leader, aborted, Offset(position.offset)).await?;
    let aborted_bounds = runs.into_iter().flat_map(|run| [run.start.0, run.end.0]).collect();
    Ok(ReturnSurveyResponse { log_end: log_end.0, is_settled, compacted_to, aborted_bounds })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alternating(count: u64) -> ReturningPartition {
        let unshared = (0..count).map(|run| Offset(2 * run)..Offset(2 * run + 1)).collect();
        ReturningPartition { unshared, dropped: Offset::ZERO..Offset::ZERO }
    }

    #[test]
    fn ranges_are_joined_only_beyond_a_response_and_then_cover_every_lost_record() {
        for (long, expected) in [(99_000, None), (99_001, Some(Offset(99_998)..Offset(198_001)))] {
            let mut partitions = [alternating(1000), alternating(long)];
            let limit = ranges_per_partition(partitions.iter());
            assert_eq!(partitions.each_mut().map(|partition| partition.join_ranges(limit)), [None, expected]);
            assert!(partitions.iter().map(|partition| partition.unshared.len()).sum::<usize>() <= RANGES_MAX);
        }
    }
}
