//! What operators ask: how the cluster is, who is to leave, what is to move, who may do what.

use std::iter::once;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::{join_all, select_ok};
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, ErrorCode, PartitionIndex};
use tokio::time::timeout;

use super::each_broker::{EACH_BROKER_TIME, in_time};
use super::reports::{BrokerDetails, BrokerLoad, FeatureLevel, Finding, InSyncCheck, RebalancePlan};
use super::{Admin, Broker, PartitionDescription, describe_broker, describe_partition, other_answer};
use crate::connection::Connection;
use crate::error::Error;

/// How a cluster is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Its id.
    pub cluster_id: String,
    /// The broker that decides about the cluster; `None` while there is none, or nobody asked knows it.
    pub controller: Option<BrokerId>,
    /// Counts the controllers' leaderships; 0 for a broker that is its own controller.
    pub controller_term: u64,
    /// The brokers that elect the controller.
    pub voters: Vec<BrokerId>,
    /// The brokers that only follow the metadata.
    pub learners: Vec<BrokerId>,
    /// Its brokers, by number.
    pub brokers: Vec<BrokerStatus>,
    /// How many partitions there are.
    pub partitions: u32,
    /// Of these, how many lack an in-sync replica.
    pub under_replicated: u32,
    /// How many have no leader.
    pub offline: u32,
    /// How many have a leader that may lack acknowledged records, and that nobody has followed yet.
    pub recovering: u32,
    /// How many are getting other replicas.
    pub reassigning: u32,
    /// How many are not led by their preferred leader, although it is in sync.
    pub unbalanced: u32,
    /// How many replicas may lack what was acknowledged, on the brokers that could be asked.
    pub suspect_count: u32,
    /// The first of them, of each broker.
    pub suspects: Vec<SuspectReplica>,
    /// The brokers that were not asked about their replicas, or did not answer.
    pub unasked: Vec<BrokerId>,
}

/// The status of a cluster, and the faults that its brokers report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The status.
    pub status: ClusterStatus,
    /// The brokers that cannot write records at the moment.
    pub unwritable: Vec<UnwritableBroker>,
    /// The brokers whose wall clock is wrong.
    pub wrong_clocks: Vec<WrongClock>,
    /// Version, disk, clock and certificates of each broker that answered; older versions report none.
    pub details: Vec<BrokerDetails>,
    /// Further conditions that an operator should know about.
    pub findings: Vec<Finding>,
    /// The feature level; `None` if only brokers of 0.1.1 or earlier responded.
    pub feature_level: Option<FeatureLevel>,
}

impl From<ClusterStatus> for ClusterReport {
    /// Without faults.
    fn from(status: ClusterStatus) -> ClusterReport {
        ClusterReport { status, ..ClusterReport::default() }
    }
}

/// A broker that cannot write records at the moment: others lead its partitions where they are in sync.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnwritableBroker {
    /// Which one.
    pub broker: BrokerId,
    /// Why, and on which disk.
    pub why: String,
}

/// A broker whose wall clock is wrong: it leads only partitions that no other broker can lead, and deletes no records for their
/// age.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrongClock {
    /// Which one.
    pub broker: BrokerId,
    /// How far it is ahead of the others (milliseconds); less than 0 if it is behind.
    pub ahead_ms: i64,
}

impl WrongClock {
    /// The clock of this broker, so far ahead of the others (milliseconds).
    pub fn new(broker: BrokerId, ahead_ms: i64) -> WrongClock {
        WrongClock { broker, ahead_ms }
    }
}

/// A replica that may lack what was acknowledged: it leads nothing until it caught up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuspectReplica {
    /// The broker that holds it.
    pub broker: BrokerId,
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// What happened to it.
    pub why: String,
}

/// How a broker is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerStatus {
    /// Which one.
    pub broker: Broker,
    /// Counts its starts.
    pub epoch: u64,
    /// Whether it is heard of.
    pub state: BrokerState,
    /// How many partitions it leads.
    pub leads: u32,
    /// Of how many it is the preferred leader.
    pub preferred: u32,
    /// How many replicas it holds.
    pub replicas: u32,
    /// How many of them are in sync.
    pub in_sync: u32,
}

/// Whether a broker is heard of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerState {
    /// It is, and may lead.
    Unfenced,
    /// It is, and leads only what nobody else can.
    Draining,
    /// It is not, or knows too little yet.
    Fenced,
}

/// A partition's move, planned and not begun.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionMove {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The replicas it has, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// The replicas it is to have.
    pub to: Vec<BrokerId>,
}

impl PartitionMove {
    /// Whether records have to be copied; if not, only the preferred leader changes.
    pub fn copies(&self) -> bool {
        self.to.iter().any(|id| !self.from.contains(id))
    }
}

/// A right: who may do what with which topics, or groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acl {
    /// A certificate's name, or `*` for all clients, anonymous ones included.
    pub principal: String,
    /// What it allows.
    pub operation: AclOperation,
    /// The names of topics, with [`AclOperation::Join`] of groups, begin with this; empty is all of them. At most 249 bytes
    /// for topics, 255 for groups.
    pub prefix: String,
}

/// What a right allows. All but [`AclOperation::Join`] are of topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclOperation {
    /// Append records.
    Produce,
    /// Read records.
    Consume,
    /// Join groups, commit their offsets, look at them, reset and delete them; what a group consumes takes
    /// [`AclOperation::Consume`] as well.
    Join,
    /// Create, alter and delete topics.
    Manage,
    /// Everything, including cluster operations.
    Administer,
}

impl Admin {
    /// How the cluster is. Each broker is asked for its own replicas, for at most two seconds, or 400 ms if it is fenced. The
    /// metadata are those of the broker that is closest to the active controller.
    ///
    /// # Errors
    /// If the principal is no administrator, or as every request.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        Ok(self.cluster_report().await?.status)
    }

    /// As [`Admin::cluster_status`], with the faults that the brokers report in the same answers.
    ///
    /// # Errors
    /// As [`Admin::cluster_status`].
    pub async fn cluster_report(&self) -> Result<ClusterReport, Error> {
        let (first, connection) =
            ask!(self, "cluster status", ClusterStatus, control::ClusterStatusRequest {});
        let mut answers = vec![(first, SystemTime::now())];
        let mut asked = vec![answers[0].0.answered_by];
        // A broker that is cut off may not know all of the others.
        loop {
            let known = newest(&answers).brokers.iter().filter_map(|status| Some(status.broker.as_ref()?.id));
            let others: Vec<_> = known.filter(|id| !asked.contains(id)).collect();
            if others.is_empty() {
                break;
            }
            let answered = join_all(others.iter().map(|id| self.status_at(BrokerId(*id)))).await;
            answers.extend(answered.into_iter().flatten());
            asked.extend(others);
        }
        let mut report = ClusterReport::from(cluster_of(&connection, newest(&answers))?);
        // During an upgrade, the broker with the newest metadata may report no level.
        let levels = once(newest(&answers)).chain(answers.iter().map(|(answer, _)| answer));
        report.feature_level = levels.filter_map(|it| it.feature_level.clone()).map(FeatureLevel::new).next();
        let has_answered = |id: &BrokerId| answers.iter().any(|(answer, _)| answer.answered_by == id.0);
        let brokers = report.status.brokers.iter().map(|status| status.broker.id);
        report.status.unasked = brokers.filter(|id| !has_answered(id)).collect();
        for (answer, received) in answers {
            report.take_own(BrokerId(answer.answered_by), answer, received);
        }
        Ok(report)
    }

    /// `None` if this broker does not answer.
    async fn status_at(&self, broker: BrokerId) -> Option<StatusAnswer> {
        let answer = async {
            let connection = self.client.metadata().broker(broker).await.ok()?;
            let body = request::Body::ClusterStatus(control::ClusterStatusRequest {});
            match connection.rpc("cluster status", body).await.ok()? {
                // Another broker may have taken its address.
                response::Body::ClusterStatus(answer) if answer.answered_by == broker.0 => {
                    Some((answer, SystemTime::now()))
                }
                _ => None,
            }
        };
        in_time(self.client.metadata(), broker, answer).await.ok()?
    }

    /// Whether the next broker of a rolling restart may stop: every replica is in sync, and every voter follows the controller.
    ///
    /// # Errors
    /// If the principal is not an administrator, no broker that answers has this check, or as every request.
    pub async fn check_in_sync(&self) -> Result<InSyncCheck, Error> {
        let ask = async |connection: Arc<Connection>| {
            let body = request::Body::CheckInSync(control::CheckInSyncRequest {});
            match connection.rpc("check in sync", body).await? {
                response::Body::CheckInSync(control::CheckInSyncResponse { waiting_for, warnings }) => {
                    Ok(InSyncCheck { waiting_for, warnings })
                }
                _ => Err(other_answer(&connection, "check in sync")),
            }
        };
        match ask(self.client.brokers().any().await?).await {
            Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => {}
            answered => return answered,
        }
        // During an upgrade, only some brokers have the check.
        let metadata = self.client.metadata();
        let mut is_complete = true;
        for broker in metadata.describe_cluster().await?.brokers.iter().map(|broker| BrokerId(broker.id)) {
            let Ok(Ok(connection)) = in_time(metadata, broker, metadata.broker(broker)).await else {
                is_complete = false;
                continue;
            };
            match ask(connection).await {
                Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => {}
                answered => return answered,
            }
        }
        if is_complete {
            let message =
                "every broker runs an older version without this check: use the cluster's status".to_owned();
            return Err(Error::Broker { code: ErrorCode::NotPossible, message, suggestion: None });
        }
        Ok(InSyncCheck { waiting_for: Some("a broker does not answer".to_owned()), warnings: Vec::new() })
    }

    /// Moves leaderships away from a broker; answers how many nobody else can take yet.
    ///
    /// # Errors
    /// If the principal is no administrator, there is no such broker, or as every request.
    pub async fn drain_broker(&self, broker: BrokerId) -> Result<u32, Error> {
        let request = control::DrainBrokerRequest { broker_id: broker.0, undo: false };
        let (answer, _) = ask!(self, "drain broker", DrainBroker, request);
        Ok(answer.leaderships)
    }

    /// Lets a broker that was drained lead again.
    ///
    /// # Errors
    /// As [`Admin::drain_broker`].
    pub async fn undrain_broker(&self, broker: BrokerId) -> Result<(), Error> {
        let request = control::DrainBrokerRequest { broker_id: broker.0, undo: true };
        ask!(self, "drain broker", DrainBroker, request);
        Ok(())
    }

    /// Removes a broker that holds no replica from the cluster, for good.
    ///
    /// # Errors
    /// If the principal is no administrator, the broker holds replicas, there is no such broker, or as every request.
    pub async fn remove_broker(&self, broker: BrokerId) -> Result<(), Error> {
        let body = request::Body::RemoveBroker(control::RemoveBrokerRequest { broker_id: broker.0 });
        let connection = self.other_than(broker).await?;
        let response::Body::RemoveBroker(_) = connection.rpc("remove broker", body).await? else {
            return Err(other_answer(&connection, "remove broker"));
        };
        // Until its next heartbeat the removed broker would answer the caller's next request, from old metadata.
        let sent_away = async {
            if let Some(Ok(removed)) = self.client.brokers().broker(broker).await {
                removed.closed().await;
            }
        };
        let _ = timeout(EACH_BROKER_TIME, sent_away).await;
        Ok(())
    }

    /// A broker cannot remove itself, because the cluster cuts it off before it has the answer. If no other one is reached, it is
    /// asked anyway and says so.
    async fn other_than(&self, broker: BrokerId) -> Result<Arc<Connection>, Error> {
        let (cluster, first) =
            ask!(self, "describe cluster", DescribeCluster, control::DescribeClusterRequest {});
        self.client.brokers().learn(&cluster.brokers);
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

    /// What would have to move for brokers to hold and lead equally much, those in `without` nothing. Changes nothing.
    ///
    /// # Errors
    /// If the principal is no administrator, a broker does not exist, too few brokers would remain for a topic's replicas, or as
    /// every request.
    pub async fn plan_rebalance(&self, without: &[BrokerId]) -> Result<Vec<PartitionMove>, Error> {
        Ok(self.plan_rebalance_with_loads(without).await?.moves)
    }

    /// As [`Admin::plan_rebalance`], with each broker's load before and after.
    ///
    /// # Errors
    /// As [`Admin::plan_rebalance`].
    pub async fn plan_rebalance_with_loads(&self, without: &[BrokerId]) -> Result<RebalancePlan, Error> {
        let request = control::PlanRebalanceRequest { without: without.iter().map(|id| id.0).collect() };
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

    /// Gives a partition other replicas, the preferred leader first; `None` gives up a reassignment under way. Answers
    /// the partition as it is then, without the state of its log.
    ///
    /// # Errors
    /// If the principal is no administrator, the replicas cannot be those, or as every request.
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
            answer.partition.ok_or_else(|| connection.protocol("its answer lacks the partition"))?;
        Ok(describe_partition(partition))
    }

    /// Gives a right.
    ///
    /// # Errors
    /// If the principal is no administrator, the right makes no sense, or as every request.
    pub async fn add_acl(&self, acl: Acl) -> Result<(), Error> {
        ask!(
            self,
            "add permission",
            ChangeAcl,
            control::ChangeAclRequest { acl: Some(acl.into()), remove: false }
        );
        Ok(())
    }

    /// Takes a right away.
    ///
    /// # Errors
    /// If the principal is no administrator, there is no such right, or as every request.
    pub async fn remove_acl(&self, acl: Acl) -> Result<(), Error> {
        ask!(
            self,
            "remove permission",
            ChangeAcl,
            control::ChangeAclRequest { acl: Some(acl.into()), remove: true }
        );
        Ok(())
    }

    /// Every right that was given.
    ///
    /// # Errors
    /// If the principal is no administrator, or as every request.
    pub async fn list_acls(&self) -> Result<Vec<Acl>, Error> {
        let (answer, _) = ask!(self, "list permissions", ListAcls, control::ListAclsRequest {});
        // A right that this version does not know is none that it can show.
        Ok(answer.acls.into_iter().filter_map(known_acl).collect())
    }
}

impl ClusterReport {
    fn take_own(&mut self, broker: BrokerId, answer: control::ClusterStatusResponse, received: SystemTime) {
        self.details.extend(answer.details.map(|details| BrokerDetails::new(broker, details, received)));
        self.findings.extend(answer.findings.into_iter().map(|finding| Finding::new(broker, finding)));
        self.status.suspect_count += answer.suspect_count;
        self.status.suspects.extend(answer.suspects.into_iter().map(|suspect| SuspectReplica {
            broker,
            topic: suspect.topic,
            partition: PartitionIndex(suspect.partition),
            why: suspect.why,
        }));
        if !answer.cannot_write.is_empty() {
            self.unwritable.push(UnwritableBroker { broker, why: answer.cannot_write });
        }
        let wrong = answer.clock_ahead_ms.map(|ahead_ms| WrongClock::new(broker, ahead_ms));
        self.wrong_clocks.extend(wrong);
    }
}

/// A broker's answer, and when it arrived.
type StatusAnswer = (control::ClusterStatusResponse, SystemTime);

/// The answer with the most recent metadata; the first of equals.
fn newest(answers: &[StatusAnswer]) -> &control::ClusterStatusResponse {
    let rank = |it: &&control::ClusterStatusResponse| {
        (!it.has_lost_controller, it.controller_term, it.controller_id == Some(it.answered_by))
    };
    answers.iter().rev().map(|(answer, _)| answer).max_by_key(rank).expect("one broker has answered")
}

/// The part of an answer that comes from the metadata.
fn cluster_of(
    connection: &Connection,
    answer: &control::ClusterStatusResponse,
) -> Result<ClusterStatus, Error> {
    let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId).collect();
    let brokers = answer.brokers.iter().map(|broker| status_of(connection, broker.clone()));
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

fn status_of(connection: &Connection, status: control::BrokerStatus) -> Result<BrokerStatus, Error> {
    let state = match status.state() {
        control::BrokerState::Unfenced => BrokerState::Unfenced,
        control::BrokerState::Draining => BrokerState::Draining,
        control::BrokerState::Fenced => BrokerState::Fenced,
    };
    let broker = status.broker.ok_or_else(|| connection.protocol("its answer lacks a broker"))?;
    Ok(BrokerStatus {
        broker: describe_broker(broker),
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

fn known_acl(acl: control::Acl) -> Option<Acl> {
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
