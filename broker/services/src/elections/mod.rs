//! Runs unclean elections by log contents: surveys the replicas' logs, and drives the engine's [`election`].

pub mod report;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use quire_base::tasks::{join_all, spawn};
use quire_cluster::cluster::{Cluster, ClusterView};
use quire_engine::controller::image::Partition;
use quire_engine::controller::partitions::election::{self, UncleanElectionPlan};
use quire_engine::controller::{Image, Request};
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{Peers, failure, request_kind};
use quire_protocol::contents::LogContents;
use quire_protocol::rpc::peer::{SurveyRequest, SurveyResponse, request, response};
use quire_protocol::sync::lock;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, limits,
};
use quire_shard::error::RequestError;
use quire_shard::{LatePartitions, Partitions};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// A broker that has not read its log within this time responds that the survey is pending.
const SURVEY_WAIT: Duration = Duration::from_secs(1);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);
/// A survey for which no request has arrived for this long is discarded, because a failing disk loses more records as time passes.
const SURVEY_IDLE_MAX: Duration = Duration::from_secs(5);
const AUTO_ELECTION_INTERVAL: Duration = Duration::from_millis(500);
/// An automatic election among suspect or returning replicas waits this long for replicas that cannot be read. After a restart of the
/// whole cluster, the broker with the most records may be the last to start.
const OFFLINE_REPLICA_WAIT: Duration = Duration::from_secs(30);

/// The result of asking one replica's broker.
#[derive(Debug, Clone)]
pub enum ReplicaSurvey {
    Read(LogContents),
    /// Its broker is still reading the log, or has not responded.
    Pending,
    /// Its broker is down or cannot read the log, for this reason.
    Unknown(String),
}

/// The results for all replicas of a partition.
#[derive(Debug)]
pub struct Survey {
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
    pub replicas: Vec<(BrokerId, ReplicaSurvey)>,
    /// `None` while a replica is pending, or if none can lead.
    pub plan: Option<UncleanElectionPlan>,
}

type LocalSurvey = Shared<BoxFuture<'static, Result<LogContents, RequestError>>>;

/// Surveys of local logs. Each is cached while it is requested, because reading a log outlasts one request.
struct LocalSurveys {
    surveys: Mutex<HashMap<(TopicPartition, LeaderEpoch), (LocalSurvey, Instant)>>,
    readers: Arc<Semaphore>,
}

impl Survey {
    pub fn is_pending(&self) -> bool {
        self.replicas.iter().any(|(_, replica)| matches!(replica, ReplicaSurvey::Pending))
    }

    /// Returns the plan's request. The controller rejects it if the partition had a leader since the survey.
    pub fn election_request(&self) -> Option<Request> {
        let partition = self.partition;
        let leader_epoch = self.leader_epoch;
        Some(Request::ElectReplica { partition, leader: self.plan.as_ref()?.leader, leader_epoch })
    }
}

/// Serves surveys of this broker's logs, and starts the automatic elections.
pub fn start(cluster: &mut Cluster, partitions: LatePartitions) {
    let readers = Arc::new(Semaphore::new(limits::OPENERS));
    let surveys = Arc::new(LocalSurveys { surveys: Mutex::default(), readers });
    let state = (surveys, cluster.metadata.clone(), partitions);
    cluster.peers.register(
        request_kind!(Survey),
        state,
        |(surveys, metadata, late), _, request| async move {
            surveys.respond(&metadata.image(), late.get().cloned(), request).await
        },
    );
    cluster.spawn(run_unclean_elections(cluster.view.clone()));
}

/// Asks each replica's broker which records its log holds. `None` if there is no such partition.
pub async fn survey_replicas(peers: &Peers, image: &Image, id: TopicPartition) -> Option<Survey> {
    let partition = image.partition(id)?;
    let leader_epoch = partition.leader_epoch;
    let ask = async |broker: BrokerId| match image.is_active(broker) {
        true => (broker, survey_replica(peers, broker, id, leader_epoch).await),
        false => (broker, ReplicaSurvey::Unknown("the broker is down".to_owned())),
    };
    let replicas = join_all(partition.replicas.iter().copied().map(ask)).await;
    let read = |(broker, replica): &(BrokerId, ReplicaSurvey)| match replica {
        ReplicaSurvey::Read(contents) => Some((*broker, contents.clone())),
        ReplicaSurvey::Pending | ReplicaSurvey::Unknown(_) => None,
    };
    let logs = replicas.iter().filter_map(read).collect_map();
    let mut survey = Survey { partition: id, leader_epoch, replicas, plan: None };
    if !survey.is_pending() {
        survey.plan = match is_led_replicated(partition) {
            true => election::plan_giving_up_holes(partition, &logs),
            false => election::plan_unclean_election(partition, &logs),
        };
        if let Some(head) = image.archive_head(id) {
            survey.plan = survey.plan.map(|plan| plan.without_archived(head.start..head.end));
        }
    }
    Some(survey)
}

async fn survey_replica(
    peers: &Peers,
    broker: BrokerId,
    id: TopicPartition,
    epoch: LeaderEpoch,
) -> ReplicaSurvey {
    let request = SurveyRequest {
        topic_id: id.topic.0.to_vec().into(),
        partition: id.partition.0,
        leader_epoch: epoch.0,
    };
    match peers.call(broker, request::Body::Survey(request), RESPONSE_TIME_MAX).await {
        Ok(response::Body::Survey(reply)) => match (reply.contents, reply.error) {
            (Some(contents), _) => ReplicaSurvey::Read(contents.into()),
            (None, error) if error.is_empty() => ReplicaSurvey::Pending,
            (None, error) => ReplicaSurvey::Unknown(error),
        },
        // A broker that does not respond is fenced after the session timeout, and then counts as down.
        Ok(_) | Err(_) => ReplicaSurvey::Pending,
    }
}

impl LocalSurveys {
    /// Handles another broker's survey request. The first request starts the survey.
    async fn respond(
        &self,
        image: &Image,
        partitions: Option<Partitions>,
        request: SurveyRequest,
    ) -> response::Body {
        let Some(topic) = TopicId::from_slice(&request.topic_id) else {
            return failure(ErrorCode::InvalidRequest, "a topic id has 16 bytes");
        };
        let key = (
            TopicPartition { topic, partition: PartitionIndex(request.partition) },
            LeaderEpoch(request.leader_epoch),
        );
        let mut reply = SurveyResponse::default();
        if let Some(survey) = partitions.and_then(|partitions| self.find_or_start(image, partitions, key)) {
            match timeout(SURVEY_WAIT, survey).await {
                Ok(Ok(contents)) => reply.contents = Some(contents.into()),
                Ok(Err(error)) if error.code != ErrorCode::Unavailable => reply.error = error.message.into(),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        response::Body::Survey(reply)
    }

    /// `None` while this broker's metadata has another leader epoch than the request.
    fn find_or_start(
        &self,
        image: &Image,
        partitions: Partitions,
        key: (TopicPartition, LeaderEpoch),
    ) -> Option<LocalSurvey> {
        let is_current = |(id, epoch): &(TopicPartition, LeaderEpoch)| {
            image.partition(*id).is_some_and(|partition| partition.leader_epoch == *epoch)
        };
        let mut surveys = lock(&self.surveys);
        let now = Instant::now();
        surveys
            .retain(|key, (survey, used_at)| is_current(key) && is_reusable(survey.peek(), now - *used_at));
        let start = || {
            let readers = Arc::clone(&self.readers);
            let is_led = image.partition(key.0).is_some_and(|it| is_led_replicated(it));
            let read = async move {
                let _turn = readers.acquire().await;
                partitions.scan_intact_records(key.0, is_led).await
            };
            let survey = read.boxed().shared();
            spawn(survey.clone());
            (survey, now)
        };
        let (survey, used_at) = is_current(&key).then(|| surveys.entry(key).or_insert_with(start))?;
        *used_at = now;
        Some(survey.clone())
    }
}

/// Whether the partition has a leader and several replicas. An election then only gives up the offsets of its holes.
fn is_led_replicated(partition: &Partition) -> bool {
    partition.leader.is_some() && partition.replicas.len() > 1
}

/// Whether a cached survey with this result, last requested `idle` ago, may be reused.
fn is_reusable(result: Option<&Result<LogContents, RequestError>>, idle: Duration) -> bool {
    result.is_none_or(|result| result.is_ok() && idle < SURVEY_IDLE_MAX)
}

/// A partition's wait for the replicas that are down.
struct ElectionWait {
    since: Instant,
    active_replicas: usize,
}

impl ElectionWait {
    /// The wait starts again when a broker returns, because the others may be starting too.
    fn next(last: Option<&ElectionWait>, active_replicas: usize, now: Instant) -> ElectionWait {
        let last = last.filter(|last| active_replicas <= last.active_replicas);
        ElectionWait { since: last.map_or(now, |last| last.since), active_replicas }
    }
}

/// Elects among suspect or returning replicas for topics with `unclean.leader.election.enable`, while this broker is the active controller.
async fn run_unclean_elections(cluster: ClusterView) {
    let mut images = cluster.metadata.changes();
    let mut pending: HashMap<TopicPartition, ElectionWait> = HashMap::new();
    loop {
        let image = images.borrow_and_update().clone();
        let now = Instant::now();
        let wait = |id| {
            let replicas = image.partition(id).into_iter().flat_map(|partition| &partition.replicas);
            let active = replicas.filter(|id| image.is_active(**id)).count();
            (id, ElectionWait::next(pending.get(&id), active, now))
        };
        pending = election::partitions_to_elect(&image).into_iter().map(wait).collect();
        if pending.is_empty() && images.changed().await.is_err() {
            return;
        }
        if cluster.is_controller() {
            join_all(pending.iter().map(|(id, wait)| elect_unclean(&cluster, &image, *id, now - wait.since)))
                .await;
        }
        sleep(AUTO_ELECTION_INTERVAL).await;
    }
}

/// Whether these results allow an automatic election, after the partition has been leaderless for `waited`.
fn may_elect(replicas: &[(BrokerId, ReplicaSurvey)], waited: Duration) -> bool {
    let logs = Vec::from_iter(replicas.iter().filter_map(|(_, replica)| match replica {
        ReplicaSurvey::Read(log) => Some(log),
        ReplicaSurvey::Pending | ReplicaSurvey::Unknown(_) => None,
    }));
    // Only an operator may decide that a partition whose logs are all lost continues empty.
    let are_all_lost = logs.iter().all(|log| log.is_damaged && log.runs.is_empty());
    !are_all_lost && (logs.len() == replicas.len() || waited >= OFFLINE_REPLICA_WAIT)
}

async fn elect_unclean(cluster: &ClusterView, image: &Image, id: TopicPartition, waited: Duration) {
    let survey = survey_replicas(&cluster.peers, image, id).await;
    let Some(survey) = survey.filter(|survey| may_elect(&survey.replicas, waited)) else { return };
    let Some((request, plan)) = survey.election_request().zip(survey.plan) else { return };
    let partition = image.partition_name(id);
    match cluster.metadata.propose(request).await {
        Ok(_) => {
            tracing::warn!(
                partition, leader = %plan.leader, lost_offsets = plan.lost_offsets(),
                "elected a replica that may lack records, as the topic allows"
            )
        }
        Err(error) => tracing::debug!(partition, %error, "the unclean election is repeated"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_survey_expires_and_a_running_one_does_not() {
        let read = Ok(LogContents::default());
        let failed = Err(RequestError::unavailable("opening"));
        assert!(is_reusable(Some(&read), RESPONSE_TIME_MAX) && !is_reusable(Some(&read), SURVEY_IDLE_MAX));
        assert!(is_reusable(None, SURVEY_IDLE_MAX) && !is_reusable(Some(&failed), Duration::ZERO));
    }

    #[test]
    fn the_wait_starts_again_when_a_broker_returns() {
        let start = Instant::now();
        let first = ElectionWait::next(None, 2, start);
        let later = start + OFFLINE_REPLICA_WAIT;
        let since = |active_replicas| ElectionWait::next(Some(&first), active_replicas, later).since;
        assert_eq!([since(1), since(2), since(3)], [start, start, later]);
    }

    #[test]
    fn an_automatic_election_waits_for_a_replica_that_is_down_but_not_forever() {
        let empty = (BrokerId(1), ReplicaSurvey::Read(LogContents::default()));
        let lost =
            (BrokerId(2), ReplicaSurvey::Read(LogContents { is_damaged: true, ..LogContents::default() }));
        let down = (BrokerId(3), ReplicaSurvey::Unknown("the broker is down".to_owned()));
        assert!(may_elect(&[empty.clone(), lost.clone()], Duration::ZERO));
        let one_down = [empty, down.clone()];
        assert!(!may_elect(&one_down, OFFLINE_REPLICA_WAIT / 2));
        assert!(may_elect(&one_down, OFFLINE_REPLICA_WAIT));
        assert!(!may_elect(&[lost, down], OFFLINE_REPLICA_WAIT));
    }
}
