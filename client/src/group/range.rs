//! A member that processes a range of its topics, and then ends.
//!
//! The member looks up each partition's end before it joins, and reads no further. It ends once the *group* has committed every partition
//! up to its end. The member's own partitions would not do: another member may crash, or a partition may be on its way to this member.
//!
//! An end such as `Position::End` moves with the log, so two members can find different ends. Each could then wait forever for an offset
//! that the other does not read. To prevent that, a member looks up the ends twice:
//!
//! - The first lookup gives the member's *goals*: the offsets that the group must commit before the member ends.
//! - The second lookup gives the member's *bounds*: the offsets at which the member stops reading.
//!
//! The first member to finish its first lookup does so before any member starts its second. Every member therefore reads at least to that
//! member's goals, so that member ends, and the others get its partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quire_protocol::{ErrorCode, Offset, TopicPartition, retry};
use tokio::task::JoinSet;

use crate::consumer::{ConsumeError, ConsumerOptions, ReadPlan, StopBound};
use crate::error::Error;
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;

use super::GroupConsumer;
use super::coordinator::Coordinator;
use super::preparing::{CommittedOffsets, fetch_committed};
use super::task::Command;

/// The pause between two checks of the group's offsets, once the member has read its partitions.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the end of a `Stream` waits for its last records to be dropped. An adapter such as `collect` drops them only after the end.
const DROP_WAIT_MAX: Duration = Duration::from_secs(10);

/// The offsets of a range.
#[derive(Debug, Clone, Default)]
pub(super) struct RangeEnds {
    /// Where partitions without a committed offset start. A later lookup of `from` could find a later offset, and skip records.
    pub starts: BTreeMap<TopicPartition, Offset>,
    /// Where the member stops reading. It reads no other partitions.
    pub bounds: BTreeMap<TopicPartition, StopBound>,
    /// The offsets that the group must commit. Empty ranges have none.
    pub goals: BTreeMap<TopicPartition, Offset>,
}

/// Finds out when the group has committed its goals.
#[derive(Debug)]
pub(super) struct RangeProgress {
    /// The goals that no check has confirmed yet.
    goals: BTreeMap<TopicPartition, Offset>,
    check: JoinSet<Result<CommittedOffsets, Error>>,
    retry_timeout: Duration,
    /// Since when the member has had nothing to read.
    idle_since: Option<Instant>,
}

/// Looks up the range that `options` has for each of these topics.
pub(super) async fn resolve(
    coordinator: &Coordinator,
    topics: Vec<String>,
    mut options: ConsumerOptions,
) -> Result<RangeEnds, ConsumeError> {
    // Another member's commit cannot pass an end that is looked up after it.
    let committed = fetch_committed(coordinator, options.retry_timeout, Vec::new()).await?;

    let mut ends = RangeEnds::default();
    for name in &topics {
        options.topic.clone_from(name);
        let (topic, plans) = options.plan(coordinator.client()).await?;
        for plan in plans {
            let id = topic.partition(plan.partition);
            // A group that was reset to the log start begins at `from`, as a new group does.
            let committed = committed.get(&id).filter(|stored| !stored.is_log_start);
            check_start(
                coordinator.group(),
                &topic,
                &plan,
                options.from,
                committed.map(|it| it.reached.offset),
            )?;
            // `Beginning` follows retention, as it does without a group.
            if options.from != Position::Beginning {
                ends.starts.insert(id, plan.position);
            }
            if plan.position < end_of(&plan) {
                ends.goals.insert(id, end_of(&plan));
            }
        }
    }
    for name in topics {
        options.topic = name;
        let (topic, plans) = options.plan(coordinator.client()).await?;
        ends.bounds.extend(plans.iter().map(|plan| (topic.partition(plan.partition), plan.bound)));
    }

    // A leader that does not find the end of a time quickly names the end of its log instead.
    for (id, goal) in &mut ends.goals {
        *goal = ends.bounds.get(id).and_then(|bound| bound.end).map_or(*goal, |end| end.min(*goal));
    }
    Ok(ends)
}

impl RangeEnds {
    /// Adds the retries that the group has now, so that a run of a finished range processes them.
    pub(super) async fn add_retries(
        &mut self,
        coordinator: &Coordinator,
        range: ConsumerOptions,
    ) -> Result<(), ConsumeError> {
        let whole = ConsumerOptions {
            partitions: None,
            from: Position::Beginning,
            until: Some(Position::End),
            start_offsets: BTreeMap::new(),
            end_offsets: BTreeMap::new(),
            ..range
        };
        match resolve(coordinator, vec![retry::topic_of(coordinator.group())], whole).await {
            Ok(retries) => {
                self.bounds.extend(retries.bounds);
                self.goals.extend(retries.goals);
                Ok(())
            }
            Err(error)
                if matches!(error.code(), Some(ErrorCode::UnknownTopic | ErrorCode::NotAuthorized)) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

fn end_of(plan: &ReadPlan) -> Offset {
    plan.bound.end.expect("a range that does not follow has an end").max(plan.position)
}

/// Fails unless the group can process all that is left of the partition's range, and nothing else.
fn check_start(
    group: &str,
    topic: &TopicMetadata,
    plan: &ReadPlan,
    from: Position,
    committed: Option<Offset>,
) -> Result<(), ConsumeError> {
    let Some(committed) = committed else { return plan.start_error(&topic.name).map_or(Ok(()), Err) };

    // The other starts move with the log.
    let has_fixed_start = matches!(from, Position::Offset(_) | Position::Timestamp(_));
    let (side, offset) = match committed {
        _ if committed > end_of(plan) => ("after `until`", end_of(plan)),
        // A member whose committed offset was deleted continues at the log start.
        _ if has_fixed_start && committed.max(plan.log_start) < plan.position => {
            ("before `from`", plan.position)
        }
        _ => return Ok(()),
    };
    let (partition, topic) = (plan.partition, &topic.name);
    Err(ConsumeError::InvalidSettings(format!(
        "group \"{group}\" is at offset {committed} in partition {partition} of \"{topic}\", {side} (offset {offset}); \
         use a new group for each range"
    )))
}

impl RangeProgress {
    pub(super) fn new(goals: BTreeMap<TopicPartition, Offset>, retry_timeout: Duration) -> RangeProgress {
        RangeProgress { goals, check: JoinSet::new(), retry_timeout, idle_since: None }
    }
}

impl GroupConsumer {
    /// Returns whether the member has a range, and has read its partitions to their ends.
    pub(super) fn has_read_range(&self) -> bool {
        self.range.is_some() && self.assigned.are_at_ends()
    }

    pub(super) fn note_fetched(&mut self) {
        if let Some(range) = &mut self.range {
            range.idle_since = None;
        }
    }

    /// For a caller without a record: commits the processed records, and is ready with [`ConsumeError::EndOfRange`] once the group has
    /// committed the range.
    pub(super) fn poll_end_of_range(&mut self, context: &mut Context<'_>) -> Poll<ConsumeError> {
        if !self.has_read_range() {
            return Poll::Pending;
        }

        let offsets = self.take_auto_commit();
        if !offsets.is_empty() {
            self.send_command(Command::Commit(offsets, None));
        }
        self.poll_range_committed(context)
    }

    /// As [`GroupConsumer::poll_end_of_range`], for a caller that commits by itself. It is also ready with the error of a failed check.
    pub(super) fn poll_range_committed(&mut self, context: &mut Context<'_>) -> Poll<ConsumeError> {
        let Some(range) = &mut self.range else { return Poll::Pending };
        loop {
            let waits_for_drops = range.idle_since.get_or_insert_with(Instant::now).elapsed() < DROP_WAIT_MAX;
            if range.goals.keys().all(|id| !waits_for_drops && self.held.holds(*id)) {
                return Poll::Ready(ConsumeError::EndOfRange);
            }

            if range.check.is_empty() {
                let (coordinator, time_max) = (Arc::clone(&self.coordinator), range.retry_timeout);
                let partitions = range.goals.keys().copied().collect();
                range.check.spawn(async move {
                    tokio::time::sleep(CHECK_INTERVAL).await;
                    fetch_committed(&coordinator, time_max, partitions).await
                });
            }
            let checked = ready!(range.check.poll_join_next(context)).expect("a check runs");
            let stopped =
                |error| Error::System { what: "the check of the group's range", why: format!("{error}") };
            match checked.map_err(stopped).flatten() {
                Ok(committed) => range
                    .goals
                    .retain(|id, goal| committed.get(id).is_none_or(|stored| stored.reached.offset < *goal)),
                Err(error) => return Poll::Ready(error.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::fixtures::{partition_to_read, test_partition};
    use crate::group::tests::test_consumer;

    #[test]
    fn group_that_would_continue_before_the_range_is_refused() {
        let topic = crate::metadata::tests::led_by(7, &[None]);
        let is_accepted = |log_start, committed| {
            let plan = ReadPlan {
                partition: test_partition(0).partition,
                start: None,
                position: Offset(100),
                bound: StopBound { end: Some(Offset(200)), ..StopBound::default() },
                log_start: Offset(log_start),
                high_watermark: Offset(300),
                deleted: None,
            };
            check_start("g", &topic, &plan, Position::Offset(Offset(100)), Some(Offset(committed))).is_ok()
        };

        let accepted = [10, 50, 99, 100, 200, 201].map(|committed| is_accepted(50, committed));
        assert_eq!(accepted, [false, false, false, true, true, false]);
        assert!(is_accepted(100, 10), "the log has no record before the range");
    }

    #[tokio::test]
    async fn stream_ends_without_committing_the_records_that_are_not_dropped_in_time() {
        let (mut consumer, id) = (test_consumer(false), test_partition(0));
        let topic = Arc::clone(consumer.assigned.topic_of(id).expect("it is assigned"));
        [0, 1].into_iter().for_each(|partition| consumer.assigned.remove(test_partition(partition)));
        consumer.assigned.limit_to([(id, StopBound { end: Some(Offset(1)), ..StopBound::default() })].into());
        consumer.assigned.add(&[partition_to_read(&topic, 0, 0)]);
        consumer.range = Some(RangeProgress::new([(id, Offset(1))].into(), Duration::MAX));
        consumer.assigned.receive(id, 0, 1, |_| true);

        let _kept = StreamExt::next(&mut consumer).await;
        assert_eq!(StreamExt::next(&mut consumer).now_or_never(), None, "a handler may have the record");
        consumer.range.as_mut().expect("it has a range").idle_since = Some(Instant::now() - DROP_WAIT_MAX);
        assert_eq!(StreamExt::next(&mut consumer).now_or_never(), Some(None));
        assert_eq!(consumer.take_auto_commit()[&id].offset, Offset::ZERO);
    }
}
