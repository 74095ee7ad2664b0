//! Preferred and unclean leader elections.

use std::ops::Range;
use std::time::Duration;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, ErrorCode, Offset, PartitionIndex};

use super::{Admin, unexpected_response};
use crate::error::Error;

/// The pause before brokers that still read their logs are asked again.
const PLAN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The outcome that an unclean election of one partition would have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionPlan {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The replica with the most intact records, which would lead.
    pub leader: BrokerId,
    /// Offsets that it lacks, and that another replica holds or knows to be committed. Replicas that were not read may hold more.
    pub lost: Vec<Range<Offset>>,
    /// The intact records of every replica of the partition.
    pub replicas: Vec<ElectionCandidate>,
}

/// The intact records of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionCandidate {
    /// The replica's broker.
    pub broker: BrokerId,
    /// The offsets whose records are intact.
    pub intact: Vec<Range<Offset>>,
    /// Whether the replica's log is damaged or missing.
    pub is_damaged: bool,
    /// Why its log could not be read, if it could not.
    pub error: Option<String>,
}

impl Admin {
    /// Elects the preferred leaders that are in sync, for one topic or all. Returns how many leaders changed.
    ///
    /// # Errors
    /// If the principal is not an administrator, there is no such topic, or the request fails.
    pub async fn elect_preferred_leaders(&self, topic: Option<&str>) -> Result<u32, Error> {
        let topic = topic.unwrap_or_default().to_owned();
        let request = control::ElectLeadersRequest { topic, ..Default::default() };
        let (answer, _) = ask!(self, "elect leaders", ElectLeaders, request);
        Ok(answer.elected)
    }

    /// Asks the brokers to read the logs of a partition that has no leader, or whose only replica is damaged. Changes nothing, and takes as
    /// long as reading those logs does.
    ///
    /// Returns `None` if the logs do not decide the election: the partition has a leader that
    /// only waits for another replica to confirm it.
    ///
    /// # Errors
    /// If the principal is not an administrator, the partition needs no election, no replica can lead, or the request fails.
    pub async fn plan_unclean_election(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Option<ElectionPlan>, Error> {
        loop {
            let answer = self.request_plan(topic, partition).await?;
            if !answer.is_pending {
                return Ok(answer.leader.map(|leader| ElectionPlan {
                    topic: topic.to_owned(),
                    partition,
                    leader: BrokerId(leader),
                    lost: decode_ranges(answer.lost),
                    replicas: answer.replicas.into_iter().map(decode_candidate).collect(),
                }));
            }
            tokio::time::sleep(PLAN_RETRY_INTERVAL).await;
        }
    }

    /// Carries out a plan, after the logs were read again. **The records that it names as lost are lost.**
    ///
    /// # Errors
    /// If another replica would be chosen by now or other records would be lost, or as [`Admin::plan_unclean_election`].
    pub async fn elect_as_planned(&self, plan: &ElectionPlan) -> Result<(), Error> {
        let current = self.plan_unclean_election(&plan.topic, plan.partition).await?;
        if current.is_none_or(|current| (current.leader, &current.lost) != (plan.leader, &plan.lost)) {
            let message = format!(
                "the logs of {}-{} have changed since the election was planned: plan it again",
                plan.topic, plan.partition
            );
            return Err(Error::broker(ErrorCode::PartitionChanged, message));
        }
        self.elect_unclean(&plan.topic, plan.partition, Some(plan.leader)).await
    }

    /// Elects the replica with the most intact records, where none can lead without a possible loss. **Acknowledged records may be
    /// lost**; [`Admin::plan_unclean_election`] says which.
    ///
    /// # Errors
    /// As [`Admin::plan_unclean_election`].
    pub async fn elect_unclean_leader(&self, topic: &str, partition: PartitionIndex) -> Result<(), Error> {
        self.plan_unclean_election(topic, partition).await?;
        self.elect_unclean(topic, partition, None).await
    }

    async fn request_plan(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<control::PlanElectionResponse, Error> {
        let request = control::PlanElectionRequest { topic: topic.to_owned(), partition: partition.0 };
        Ok(ask!(self, "plan election", PlanElection, request).0)
    }

    async fn elect_unclean(
        &self,
        topic: &str,
        partition: PartitionIndex,
        expected: Option<BrokerId>,
    ) -> Result<(), Error> {
        let request = control::ElectLeadersRequest {
            topic: topic.to_owned(),
            unclean_partition: Some(partition.0),
            expected_leader: expected.map(|broker| broker.0),
        };
        ask!(self, "elect leaders", ElectLeaders, request);
        Ok(())
    }
}

fn decode_candidate(sent: control::ElectionCandidate) -> ElectionCandidate {
    ElectionCandidate {
        broker: BrokerId(sent.broker_id),
        intact: decode_ranges(sent.intact),
        is_damaged: sent.is_damaged,
        error: Some(sent.error).filter(|error| !error.is_empty()),
    }
}

fn decode_ranges(sent: Vec<control::OffsetRange>) -> Vec<Range<Offset>> {
    sent.into_iter().map(|range| Offset(range.from)..Offset(range.to)).collect()
}
