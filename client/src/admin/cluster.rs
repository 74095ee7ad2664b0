//! Cluster administration: status, draining and removing brokers, reassignments and ACLs.

use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::{join_all, select_ok};
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, PartitionIndex};
use tokio::time::timeout;

use super::each_broker::{PER_BROKER_TIMEOUT, with_broker_timeout};
use super::reports::{
    BrokerDetails, BrokerLoad, FeatureLevel, Finding, InSyncCheck, KafkaAddress, RebalancePlan,
};
use super::{Admin, Broker, PartitionDescription, decode_broker, decode_partition, unexpected_response};
use crate::advice;
use crate::connection::Connection;
use crate::error::Error;

/// The status of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster id.
    pub cluster_id: String,
    /// The active controller; `None` if there is none, or no queried broker knows it.
    pub controller: Option<BrokerId>,
    /// The controller's Raft term; 0 for a standalone broker.
    pub controller_term: u64,
    /// The brokers that elect the controller.
    pub voters: Vec<BrokerId>,
    /// The brokers that only follow the metadata.
    pub learners: Vec<BrokerId>,
    /// The brokers, ordered by id.
    pub brokers: Vec<BrokerStatus>,
    /// How many partitions there are.
    pub partitions: u32,
    /// The number of under-replicated partitions.
    pub under_replicated: u32,
    /// The number of partitions without a leader. Without a quorum, it includes those whose leader does not respond.
    pub offline: u32,
    /// The number of partitions whose leader may lack acknowledged records and has no follower yet.
    pub recovering: u32,
    /// The number of partitions being reassigned.
    pub reassigning: u32,
    /// The number of partitions whose preferred leader is in sync but does not lead.
    pub unbalanced: u32,
    /// The number of replicas that may lack acknowledged records, on the brokers that responded.
    pub suspect_count: u32,
    /// The first few replicas of each broker that may lack committed records.
    pub suspects: Vec<SuspectReplica>,
    /// The brokers that were not queried for their replicas, or did not respond.
    pub unasked: Vec<BrokerId>,
}

/// The status of a cluster, and the faults that its brokers report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The status of the cluster's brokers and partitions.
    pub status: ClusterStatus,
    /// The brokers that cannot write records at the moment.
    pub unwritable: Vec<UnwritableBroker>,
    /// The brokers whose wall clock is wrong.
    pub wrong_clocks: Vec<WrongClock>,
    /// Version, disk, clock and certificates of each broker that responded.
    pub details: Vec<BrokerDetails>,
    /// Further conditions that an operator should know about.
    pub findings: Vec<Finding>,
    /// The feature level; `None` only in a report that no broker has sent.
    pub feature_level: Option<FeatureLevel>,
    /// Whether this client reached no majority of the voters, but a broker did, and they have a controller. That is the case
    /// through a forwarded port.
    pub has_quorum_out_of_reach: bool,
    /// The advertised addresses of all brokers' Kafka listeners.
    pub kafka_addresses: Vec<KafkaAddress>,
}

impl From<ClusterStatus> for ClusterReport {
    /// Creates a report without faults.
    fn from(status: ClusterStatus) -> ClusterReport {
        ClusterReport { status, ..ClusterReport::default() }
    }
}

/// A broker that cannot write records at the moment. In-sync replicas take over its leaderships.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnwritableBroker {
    /// The broker's id.
    pub broker: BrokerId,
    /// Why the broker cannot write records, and on which disk.
    pub why: String,
}

/// A broker whose clock is wrong leads only partitions that no other can, and deletes no records by age.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrongClock {
    /// The broker's id.
    pub broker: BrokerId,
    /// How far its clock is ahead of the other brokers' (milliseconds); negative if it is behind.
    pub ahead_ms: i64,
}

impl WrongClock {
    /// Creates a report that the broker's clock is `ahead_ms` milliseconds ahead.
    pub fn new(broker: BrokerId, ahead_ms: i64) -> WrongClock {
        WrongClock { broker, ahead_ms }
    }
}

/// A replica that may lack acknowledged records. It cannot lead until it has caught up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuspectReplica {
    /// The broker that holds the replica.
    pub broker: BrokerId,
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// Why the replica may lack committed records.
    pub why: String,
}

/// The status of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerStatus {
    /// The broker's id and address.
    pub broker: Broker,
    /// The broker epoch, which grows with each start.
    pub epoch: u64,
    /// Whether the broker is unfenced, draining or fenced.
    pub state: BrokerState,
    /// How many partitions the broker leads.
    pub leads: u32,
    /// How many partitions have the broker as preferred leader.
    pub preferred: u32,
    /// How many replicas the broker holds.
    pub replicas: u32,
    /// How many of the broker's replicas are in sync.
    pub in_sync: u32,
}

/// A broker's state, as the controller sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerState {
    /// The broker is alive and may lead.
    Unfenced,
    /// The broker is alive, but leads only partitions that no other broker can lead.
    Draining,
    /// The broker sends no heartbeats, or has not caught up with the metadata.
    Fenced,
}

/// A planned reassignment of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionMove {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The current replicas, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// The target replicas.
    pub to: Vec<BrokerId>,
}

impl PartitionMove {
    /// Whether records have to be copied; if not, only the preferred leader changes.
    pub fn copies(&self) -> bool {
        self.to.iter().any(|id| !self.from.contains(id))
    }
}

/// A permission: allows a principal one operation on topics or groups with a name prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acl {
    /// A certificate's name, or `*` for all clients, anonymous ones included.
    pub principal: String,
    /// The allowed operation.
    pub operation: AclOperation,
    /// The prefix of topic names, or of group names for [`AclOperation::Join`]; empty matches all. At most
    /// 249 bytes for topics, 255 for groups.
    pub prefix: String,
}

/// The operation that an ACL allows. All but [`AclOperation::Join`] apply to topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclOperation {
    /// Append records.
    Produce,
    /// Read records.
    Consume,
    /// Join, describe, reset and delete groups, and commit offsets. Reading the topics also needs
    /// [`AclOperation::Consume`].
    Join,
    /// Create, alter and delete topics.
    Manage,
    /// Everything, including cluster operations.
    Administer,
}

impl Admin {
    /// Returns the cluster's status. Waits at most two seconds for each broker's replica states, or 400 ms if
    /// it is fenced. Uses the most recent metadata among the responses.
    ///
    /// # Errors
    /// If the principal is not an administrator, or the request fails.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        Ok(self.cluster_report().await?.status)
    }

    /// As [`Admin::cluster_status`], with the faults that the brokers report.
    ///
    /// # Errors
    /// As [`Admin::cluster_status`].
    pub async fn cluster_report(&self) -> Result<ClusterReport, Error> {
        let (first, connection) =
            ask!(self, "cluster status", ClusterStatus, control::ClusterStatusRequest::default());
        let mut answers = vec![(first, SystemTime::now())];
        let mut asked = vec![answers[0].0.answered_by];
        // A broker that is cut off may not know all of the others.
        loop {
            let known =
                newest_status(&answers).brokers.iter().filter_map(|status| Some(status.broker.as_ref()?.id));
            let others: Vec<_> = known.filter(|id| !asked.contains(id)).collect();
            if others.is_empty() {
                break;
            }
            let answered =
                join_all(others.iter().map(|id| self.fetch_status_from(BrokerId(*id), false))).await;
            answers.extend(answered.into_iter().flatten());
            asked.extend(others);
        }
        let newest = newest_status(&answers);
        let mut report = ClusterReport::from(decode_cluster_status(&connection, newest)?);
        report.kafka_addresses = newest.kafka_addresses.iter().map(KafkaAddress::new).collect();
        report.feature_level = newest.feature_level.clone().map(FeatureLevel::new);
        let has_answered = |id: &BrokerId| answers.iter().any(|(answer, _)| answer.answered_by == id.0);
        let brokers = report.status.brokers.iter().map(|status| status.broker.id);
        report.status.unasked = brokers.filter(|id| !has_answered(id)).collect();
        let voters = report.status.voters.len();
        if voters > 0 && 2 * report.status.voters.iter().filter(|id| has_answered(id)).count() <= voters {
            let probed = self.fetch_status_from(BrokerId(newest.answered_by), true).await;
            report.has_quorum_out_of_reach = probed.is_some_and(|(it, _)| 2 * it.live_voters.len() > voters);
            // Only a controller can record the loss of a leader in the metadata.
            if !report.has_quorum_out_of_reach {
                let silent = report.status.brokers.iter().filter(|status| !has_answered(&status.broker.id));
                report.status.offline += silent.map(|status| status.leads).sum::<u32>();
            }
        }
        for (answer, received) in answers {
            report.add_broker_report(BrokerId(answer.answered_by), answer, received);
        }
        Ok(report)
    }

    /// Requests the cluster status from one broker; `None` if that broker does not respond.
    async fn fetch_status_from(&self, broker: BrokerId, probe_voters: bool) -> Option<TimedStatus> {
        let answer = async {
            let connection = self.client.metadata().broker(broker).await.ok()?;
            let body = request::Body::ClusterStatus(control::ClusterStatusRequest { probe_voters });
            match connection.rpc("cluster status", body).await.ok()? {
                // Another broker may have taken over the address of the requested broker.
                response::Body::ClusterStatus(answer) if answer.answered_by == broker.0 => {
                    Some((answer, SystemTime::now()))
                }
                _ => None,
            }
        };
        with_broker_timeout(self.client.metadata(), broker, answer).await.ok()?
    }

    /// Whether the next broker of a rolling restart may stop: every replica is in sync, and every voter follows the controller.
    ///
    /// # Errors
    /// If the principal is not an administrator, or the request fails.
    pub async fn check_in_sync(&self) -> Result<InSyncCheck, Error> {
        let (answer, _) = ask!(self, "check in sync", CheckInSync, control::CheckInSyncRequest {});
        let waiting_for = answer.waiting_for.map(|why| advice::received(why, answer.advice.as_ref()));
        Ok(InSyncCheck { waiting_for, warnings: answer.warnings })
    }

    /// Moves leaderships away from a broker. Returns how many no other broker can take over yet. A restart of the broker ends
    /// the drain.
    ///
    /// # Errors
    /// If the principal is not an administrator, there is no such broker, or the request fails.
    pub async fn drain_broker(&self, broker: BrokerId) -> Result<u32, Error> {
        let request = control::DrainBrokerRequest { broker_id: broker.0, undo: false, is_kept: false };
        let (answer, _) = ask!(self, "drain broker", DrainBroker, request);
        Ok(answer.leaderships)
    }

    /// As [`Admin::drain_broker`], and the drain lasts until [`Admin::undrain_broker`], also across restarts.
    ///
    /// # Errors
    /// As [`Admin::drain_broker`].
    pub async fn keep_broker_drained(&self, broker: BrokerId) -> Result<u32, Error> {
        let request = control::DrainBrokerRequest { broker_id: broker.0, undo: false, is_kept: true };
        let (answer, _) = ask!(self, "drain broker", DrainBroker, request);
        Ok(answer.leaderships)
    }

    /// Removes the events with these [numbers](Finding::event_number) from the status and the metrics. Ignores unknown numbers.
    ///
    /// # Errors
    /// If the principal is not an administrator, or the request fails.
    pub async fn dismiss_events(&self, numbers: &[u64]) -> Result<(), Error> {
        ask!(
            self,
            "dismiss events",
            DismissEvents,
            control::DismissEventsRequest { numbers: numbers.to_vec() }
        );
        Ok(())
    }

    /// Lets a broker that was drained lead again, and one that a rebalance has emptied get new replicas again.
    ///
    /// # Errors
    /// As [`Admin::drain_broker`].
    pub async fn undrain_broker(&self, broker: BrokerId) -> Result<(), Error> {
        let request = control::DrainBrokerRequest { broker_id: broker.0, undo: true, is_kept: false };
        ask!(self, "drain broker", DrainBroker, request);
        Ok(())
    }

    /// Permanently removes a broker that holds no replica from the cluster.
    ///
    /// # Errors
    /// If the principal is not an administrator, the broker holds replicas, there is no such broker, or the request fails.
    pub async fn remove_broker(&self, broker: BrokerId) -> Result<(), Error> {
        let body = request::Body::RemoveBroker(control::RemoveBrokerRequest { broker_id: broker.0 });
        let connection = self.connect_to_other_broker(broker).await?;
        let response::Body::RemoveBroker(_) = connection.rpc("remove broker", body).await? else {
            return Err(unexpected_response(&connection, "remove broker"));
        };
        // Until its next heartbeat, the removed broker would serve the next request from stale metadata.
        let sent_away = async {
            if let Some(Ok(removed)) = self.client.brokers().broker(broker).await {
                removed.closed().await;
            }
        };
        let _ = timeout(PER_BROKER_TIMEOUT, sent_away).await;
        Ok(())
    }

    /// Connects to another broker: a broker cannot remove itself, because it is disconnected before it gets
    /// the response. Falls back to any broker, which then reports the error.
    async fn connect_to_other_broker(&self, broker: BrokerId) -> Result<Arc<Connection>, Error> {
        let (cluster, first) =
            ask!(self, "describe cluster", DescribeCluster, control::DescribeClusterRequest {});
        self.client.brokers().update_addresses(&cluster.brokers);
        let others = cluster
            .brokers
            .iter()
            .filter(|it| it.id != broker.0 && it.state() != control::BrokerState::Fenced);
        let attempts: Vec<_> =
            others.map(|it| Box::pin(self.client.metadata().broker(BrokerId(it.id)))).collect();
        if attempts.is_empty() {
            return Ok(first);
        }
        Ok(select_ok(attempts).await.map_or(first, |(connection, _)| connection))
    }

    /// Plans moves that balance replicas and leaders, and empty the brokers in `without`. Changes nothing.
    ///
    /// # Errors
    /// If the principal is not an administrator, a broker does not exist, too few brokers would remain for a topic's replicas, or as
    /// every request.
    pub async fn plan_rebalance(&self, without: &[BrokerId]) -> Result<Vec<PartitionMove>, Error> {
        Ok(self.plan_rebalance_with_loads(without).await?.moves)
    }

    /// As [`Admin::plan_rebalance`], with each broker's load before and after.
    ///
    /// # Errors
    /// As [`Admin::plan_rebalance`].
    pub async fn plan_rebalance_with_loads(&self, without: &[BrokerId]) -> Result<RebalancePlan, Error> {
        self.request_rebalance_plan(without, false).await
    }

    /// As [`Admin::plan_rebalance_with_loads`], for a plan that the caller carries out. From now on, exactly the brokers in `without`
    /// get no new replicas.
    ///
    /// # Errors
    /// As [`Admin::plan_rebalance`].
    pub async fn begin_rebalance(&self, without: &[BrokerId]) -> Result<RebalancePlan, Error> {
        self.request_rebalance_plan(without, true).await
    }

    async fn request_rebalance_plan(
        &self,
        without: &[BrokerId],
        is_executed: bool,
    ) -> Result<RebalancePlan, Error> {
        let request =
            control::PlanRebalanceRequest { without: without.iter().map(|id| id.0).collect(), is_executed };
        let (answer, _) = ask!(self, "plan rebalance", PlanRebalance, request);
        let ids = |ids: Vec<u32>| ids.into_iter().map(BrokerId).collect();
        let planned = |planned: control::PartitionMove| PartitionMove {
            topic: planned.topic,
            partition: PartitionIndex(planned.partition),
            from: ids(planned.from),
            to: ids(planned.to),
        };
        Ok(RebalancePlan {
            moves: answer.moves.into_iter().map(planned).collect(),
            loads: answer.loads.into_iter().map(BrokerLoad::new).collect(),
        })
    }

    /// Reassigns a partition to `replicas`, the preferred leader first; `None` cancels a reassignment.
    /// Returns the updated partition, without its log state.
    ///
    /// # Errors
    /// If the principal is not an administrator, the replicas cannot be those, or the request fails.
    pub async fn reassign(
        &self,
        topic: &str,
        partition: PartitionIndex,
        replicas: Option<&[BrokerId]>,
    ) -> Result<PartitionDescription, Error> {
        let request = control::ReassignRequest {
            topic: topic.to_owned(),
            partition: partition.0,
            replicas: replicas.into_iter().flatten().map(|id| id.0).collect(),
            give_up: replicas.is_none(),
        };
        let (answer, connection) = ask!(self, "reassign", Reassign, request);
        let partition =
            answer.partition.ok_or_else(|| connection.protocol_error("its answer lacks the partition"))?;
        Ok(decode_partition(partition))
    }

    /// Grants a permission.
    ///
    /// # Errors
    /// If the principal is not an administrator, the ACL is invalid, or the request fails.
    pub async fn add_acl(&self, acl: Acl) -> Result<(), Error> {
        let request = control::ChangeAclRequest { acl: Some(acl.into()), remove: false };
        ask!(self, "add permission", ChangeAcl, request);
        Ok(())
    }

    /// Revokes a permission.
    ///
    /// # Errors
    /// If the principal is not an administrator, there is no such ACL, or the request fails.
    pub async fn remove_acl(&self, acl: Acl) -> Result<(), Error> {
        let request = control::ChangeAclRequest { acl: Some(acl.into()), remove: true };
        ask!(self, "remove permission", ChangeAcl, request);
        Ok(())
    }
}

impl ClusterReport {
    fn add_broker_report(
        &mut self,
        broker: BrokerId,
        answer: control::ClusterStatusResponse,
        received: SystemTime,
    ) {
        self.details.extend(answer.details.map(|details| BrokerDetails::new(broker, details, received)));
        self.findings.extend(answer.findings.into_iter().map(|finding| Finding::new(broker, finding)));
        self.status.suspect_count += answer.suspect_count;
        self.status.suspects.extend(answer.suspects.into_iter().map(|suspect| SuspectReplica {
            broker,
            topic: suspect.topic,
            partition: PartitionIndex(suspect.partition),
            why: advice::received(suspect.why, suspect.advice.as_ref()),
        }));
        if !answer.cannot_write.is_empty() {
            self.unwritable.push(UnwritableBroker { broker, why: answer.cannot_write });
        }
        let wrong = answer.clock_ahead_ms.map(|ahead_ms| WrongClock::new(broker, ahead_ms));
        self.wrong_clocks.extend(wrong);
    }
}

/// A broker's response, and when the response arrived.
type TimedStatus = (control::ClusterStatusResponse, SystemTime);

/// Returns the response with the most recent metadata; the first of equals.
fn newest_status(answers: &[TimedStatus]) -> &control::ClusterStatusResponse {
    let rank = |it: &&control::ClusterStatusResponse| {
        (!it.has_lost_controller, it.controller_term, it.controller_id == Some(it.answered_by))
    };
    answers.iter().rev().map(|(answer, _)| answer).max_by_key(rank).expect("one broker has answered")
}

/// Returns the part of a response that comes from the metadata.
fn decode_cluster_status(
    connection: &Connection,
    answer: &control::ClusterStatusResponse,
) -> Result<ClusterStatus, Error> {
    let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId).collect();
    let brokers = answer.brokers.iter().map(|broker| decode_status(connection, broker.clone()));
    Ok(ClusterStatus {
        cluster_id: answer.cluster_id.clone(),
        controller: answer.controller_id.map(BrokerId),
        controller_term: answer.controller_term,
        voters: ids(&answer.voters),
        learners: ids(&answer.learners),
        brokers: brokers.collect::<Result<_, _>>()?,
        partitions: answer.partitions,
        under_replicated: answer.under_replicated,
        offline: answer.offline,
        recovering: answer.recovering,
        reassigning: answer.reassigning,
        unbalanced: answer.unbalanced,
        ..ClusterStatus::default()
    })
}

fn decode_status(connection: &Connection, status: control::BrokerStatus) -> Result<BrokerStatus, Error> {
    let state = match status.state() {
        control::BrokerState::Unfenced => BrokerState::Unfenced,
        control::BrokerState::Draining => BrokerState::Draining,
        control::BrokerState::Fenced => BrokerState::Fenced,
    };
    let broker = status.broker.ok_or_else(|| connection.protocol_error("its answer lacks a broker"))?;
    Ok(BrokerStatus {
        broker: decode_broker(broker),
        epoch: status.epoch,
        state,
        leads: status.leads,
        preferred: status.preferred,
        replicas: status.replicas,
        in_sync: status.in_sync,
    })
}

impl From<Acl> for control::Acl {
    fn from(acl: Acl) -> control::Acl {
        let operation = match acl.operation {
            AclOperation::Produce => control::AclOperation::Produce,
            AclOperation::Consume => control::AclOperation::Consume,
            AclOperation::Join => control::AclOperation::Join,
            AclOperation::Manage => control::AclOperation::Manage,
            AclOperation::Administer => control::AclOperation::Administer,
        };
        let (topic_prefix, group_prefix) = match acl.operation {
            AclOperation::Join => (String::new(), acl.prefix),
            _ => (acl.prefix, String::new()),
        };
        control::Acl { principal: acl.principal, operation: operation.into(), topic_prefix, group_prefix }
    }
}

pub(super) fn decode_acl(acl: control::Acl) -> Option<Acl> {
    let operation = match acl.operation() {
        control::AclOperation::Produce => AclOperation::Produce,
        control::AclOperation::Consume => AclOperation::Consume,
        control::AclOperation::Join => AclOperation::Join,
        control::AclOperation::Manage => AclOperation::Manage,
        control::AclOperation::Administer => AclOperation::Administer,
        control::AclOperation::None => return None,
    };
    let prefix = if operation == AclOperation::Join { acl.group_prefix } else { acl.topic_prefix };
    Some(Acl { principal: acl.principal, operation, prefix })
}
