//! The groups' positions, for metrics. They are read from memory: a request would wait for a write to the log.

use std::time::Duration;

use futures_util::future::join_all;
use quire_engine::group::description::GroupPosition;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Ask, Coordinators};

/// A coordinator that is stuck must not hold back the metrics that show why.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

impl Coordinators {
    /// Of the groups that this broker coordinates, by name. Commits that are still being replicated may be included.
    pub(crate) async fn positions(&self) -> Vec<GroupPosition> {
        let mut answers = Vec::new();
        for queue in self.running().values() {
            let (answer, answered) = oneshot::channel();
            if queue.asks.try_send(Ask::Positions(answer)).is_ok() {
                answers.push(timeout(ANSWER_TIME_MAX, answered));
            }
        }
        let mut groups: Vec<_> =
            join_all(answers).await.into_iter().filter_map(|it| it.ok()?.ok()).flatten().collect();
        groups.sort_unstable_by(|a, b| a.group.cmp(&b.group));
        groups
    }
}
