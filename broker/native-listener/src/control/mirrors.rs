//! Translates the requests about mirrors.

use std::ops::Range;
use std::time::Duration;

use quire_engine::controller::image::mirrors::{MirrorState, TopicMirror};
use quire_handlers::caller::Caller;
use quire_handlers::mirrors::{self, StartedMirror};
use quire_protocol::advice::Advice;
use quire_protocol::rpc::control as sent;
use quire_protocol::{CollectBTree, Offset, PartitionIndex};
use quire_services::mirror::admin::TopicSelection;
use quire_services::mirror::promote::PromotionMode;
use quire_services::mirror::returning::ReturnStep;
use quire_services::mirror::start::StartRequest;
use quire_services::mirror::status::{PartitionStatus, TopicStatus};
use quire_shard::error::Result;

pub(super) async fn start(
    caller: &Caller,
    request: sent::StartMirrorsRequest,
) -> Result<sent::StartMirrorsResponse> {
    let return_step = match request.return_step() {
        sent::ReturnStep::None => None,
        sent::ReturnStep::Begin => Some(ReturnStep::Begin),
        sent::ReturnStep::Finish => Some(ReturnStep::Finish),
    };
    let sent::StartMirrorsRequest {
        topics,
        prefix,
        source,
        replicas,
        accepts_gaps,
        first_topic,
        follows,
        ..
    } = request;
    let topics = selection(topics, prefix);
    let request = StartRequest { source, topics, first_topic, replicas, accepts_gaps, return_step, follows };
    let (started, next_topic) = mirrors::start(caller, request).await?;
    let encode = |StartedMirror {
                      topic,
                      partitions,
                      is_new,
                      resumed,
                      notes,
                      error,
                      waiting_for,
                      returning,
                      is_deleted,
                  }| {
        let returning = returning.iter().map(|it| sent::ReturningPartition {
            unshared: it.unshared.iter().map(encode_range).collect(),
            kept_to: it.dropped.start.0,
        });
        let mut advice = Advice::default();
        sent::StartedMirror {
            topic,
            partitions,
            is_new,
            resumed,
            notes,
            error: error.map(|error| advice.add(error)),
            advice: Some(advice),
            waiting_for,
            returning: returning.collect(),
            is_deleted,
        }
    };
    Ok(sent::StartMirrorsResponse { topics: started.into_iter().map(encode).collect(), next_topic })
}

pub(super) async fn describe(
    caller: &Caller,
    request: sent::DescribeMirrorsRequest,
) -> Result<sent::DescribeMirrorsResponse> {
    let first = (request.first_topic.as_str(), PartitionIndex(request.first_partition));
    let page = mirrors::describe(caller, &selection(request.topics, request.prefix), first).await?;
    let group_offsets = page.group_offsets.into_iter().map(|(source, it)| {
        (
            source.to_string(),
            sent::CopiedGroupOffsets { age_ms: it.age.map(millis), error: it.error, warnings: it.warnings },
        )
    });
    let mut advice = Advice::default();
    let source_warnings = page.source_warnings.into_iter();
    Ok(sent::DescribeMirrorsResponse {
        source_warnings: source_warnings
            .map(|(source, sentences)| {
                (source.to_string(), sent::SourceWarnings { sentences: advice.add_all(sentences) })
            })
            .collect_map(),
        topics: page.topics.into_iter().map(|topic| encode_topic(topic, &mut advice)).collect(),
        next_partition: page.next.as_ref().map_or(0, |(_, index)| index.0),
        next_topic: page.next.map(|(name, _)| name.to_string()),
        group_offsets: group_offsets.collect_map(),
        advice: Some(advice),
    })
}

pub(super) async fn promote(
    caller: &Caller,
    request: sent::PromoteMirrorsRequest,
) -> Result<sent::PromoteMirrorsResponse> {
    let mode = match (request.is_forced, request.keeps_all) {
        (false, _) if request.accepts_losses => PromotionMode::PlannedAcceptingLosses,
        (false, _) => PromotionMode::Planned,
        (true, false) => PromotionMode::Forced,
        (true, true) => PromotionMode::ForcedKeepingAll,
    };
    let plan = mirrors::promote(caller, &selection(request.topics, request.prefix), mode).await?;
    let mut advice = Advice::default();
    let (waiting_for, warnings) = (advice.add_all(plan.waiting_for), advice.add_all(plan.warnings));
    Ok(sent::PromoteMirrorsResponse { waiting_for, warnings, advice: Some(advice) })
}

fn selection(names: Vec<String>, prefix: String) -> TopicSelection {
    if names.is_empty() {
        TopicSelection::Prefix(prefix)
    } else {
        TopicSelection::Named(names.into_iter().collect_set())
    }
}

fn encode_topic(status: TopicStatus, advice: &mut Advice) -> sent::MirroredTopic {
    let TopicStatus { name, mirror, warning, partitions, failover_loss, point_delay, is_followed } = status;
    let state = match mirror.state {
        MirrorState::Returning => sent::MirrorState::Returning,
        MirrorState::Copying => sent::MirrorState::Copying,
        MirrorState::Promoting => sent::MirrorState::Promoting,
        MirrorState::Writable => sent::MirrorState::Writable,
    };
    sent::MirroredTopic {
        name: name.to_string(),
        source: mirror.source.to_string(),
        source_cluster_id: mirror.cluster_id.to_string(),
        source_topic_id: mirror.topic_id.map(|id| id.0.to_vec()),
        state: state.into(),
        is_forced: mirror.is_forced,
        started_at: mirror.started_at.0,
        warning: warning.map(|warning| advice.add(warning)),
        partitions: partitions.into_iter().map(|it| encode_partition(&name, &mirror, it, advice)).collect(),
        restore_point: mirror.point.as_ref().map(|point| sent::MirrorRestorePoint {
            time: point.time.map(|time| time.0),
            set: point.set.0.to_vec(),
            has_transactions: point.has_transactions,
            delay: point_delay,
        }),
        failover_loss_ms: failover_loss.map(millis),
        is_followed,
    }
}

fn encode_partition(
    topic: &str,
    mirror: &TopicMirror,
    status: PartitionStatus,
    advice: &mut Advice,
) -> sent::MirroredPartition {
    let stored = mirror.partition(status.index);
    let lag_ms = status.copy.as_ref().map(|copy| millis(copy.progress.lag));
    let copy = status.copy.unwrap_or_default();
    sent::MirroredPartition {
        partition: status.index.0,
        leader: status.leader.map(|broker| broker.0),
        source_start: copy.progress.source_start.map(|offset| offset.0),
        source_end: status.source_end.map(|offset| offset.0),
        copied_to: status.copied_to.map(|offset| offset.0),
        lag_ms,
        time_left_ms: copy.progress.time_left.map(millis),
        is_caught_up: status.is_caught_up,
        open_transactions: copy.open_transactions,
        error: status.error.map(|error| advice.add(error)),
        warning: copy.progress.warning,
        halt: stored.halt.as_ref().map(|it| sent::MirrorHalt {
            kind: it.kind.name().to_owned(),
            offset: it.offset.0,
            message: advice.add(it.sentence(&mirror.source, topic)),
        }),
        gaps: stored.gaps.iter().map(|gap| encode_range(&gap.offsets)).collect(),
        restore_offset: mirror.copied_point().map(|point| point.partition(status.index).end.0),
        dropped: mirror.dropped_by_promotion(status.index).map(encode_range),
        promotion_offset: stored.promotion_offset.map(|offset| offset.0),
        aborted: stored.aborted.iter().map(|(producer, first)| (producer.0, first.0)).collect_map(),
    }
}

fn encode_range(offsets: &Range<Offset>) -> sent::OffsetRange {
    sent::OffsetRange { from: offsets.start.0, to: offsets.end.0 }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}
