//! Looks up the group's lag before a member joins. The member reports it until it has partitions, so that a backlog never reads as 0.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, PartitionIndex};
use tokio::time::timeout;

use crate::consumer::PartitionProgress;
use crate::error::Error;
use crate::lookup::offsets::{self, OffsetError};
use crate::lookup::position::Position;

use super::coordinator::Coordinator;
use super::preparing::{CommittedOffsets, fetch_committed};

/// How long an unavailable coordinator or leader may delay a member's start.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns the group's position in each partition of these topics. Unavailable partitions are left out: the member reports their errors.
pub(super) async fn look_up(
    coordinator: &Coordinator,
    topics: &[String],
    from: Position,
    isolation: IsolationLevel,
) -> Vec<PartitionProgress> {
    let lookup = async {
        let committed = fetch_committed(coordinator, LOOKUP_TIME_MAX, Vec::new()).await.ok()?;
        let of_topic =
            topics.iter().map(|topic| look_up_topic(coordinator, topic, &committed, from, isolation));
        Some(join_all(of_topic).await.into_iter().flatten().flatten().collect())
    };
    timeout(LOOKUP_TIME_MAX, lookup).await.ok().flatten().unwrap_or_default()
}

async fn look_up_topic(
    coordinator: &Coordinator,
    name: &str,
    committed: &CommittedOffsets,
    from: Position,
    isolation: IsolationLevel,
) -> Result<Vec<PartitionProgress>, Error> {
    let client = coordinator.client();
    let known = offsets::current_topic(client, name, Duration::ZERO).await?;
    // A lookup of the end also returns the log start, and only it waits for a confirmed high watermark.
    let position = |partition| match from {
        _ if committed.contains_key(&known.partition(partition)) => (partition, Position::End),
        Position::Beginning => (partition, Position::End),
        from => (partition, from),
    };
    let asked = Vec::from_iter((0..known.partitions()).map(PartitionIndex).map(position));
    let (topic, answers) = offsets::list_when_confirmed(client, name, &asked, isolation).await?;

    let mut progress = Vec::new();
    for answer in answers {
        let (partition, start, log_start, high_watermark) = match answer {
            Ok(found) if from == Position::Beginning => {
                (found.partition, Offset::ZERO, found.log_start, found.readable_end)
            }
            Ok(found) => (found.partition, found.offset, found.log_start, found.readable_end),
            Err(OffsetError::OutOfRange { partition, offset, log_start, high_watermark }) => {
                (partition, offset, log_start, high_watermark)
            }
            Err(_) => continue,
        };
        let id = topic.partition(partition);
        let position = committed.get(&id).map_or(start, |stored| stored.reached.offset).max(log_start);
        progress.push(PartitionProgress {
            id,
            topic: Arc::clone(&topic.name),
            position,
            high_watermark,
            is_paused: false,
        });
    }
    Ok(progress)
}
