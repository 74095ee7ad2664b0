//! Applies the metadata to the shards: opens assigned partitions, forwards changes, and removes deleted ones.
//!
//! Files are removed only after a grace period, and only for a committed record: the topic id's deletion, or
//! a replica list without this broker. A directory or partition unknown to the metadata is left alone.

pub(crate) mod image_change;
pub(crate) mod missing;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_base::tasks::spawn_blocking;
use quire_engine::controller::image::{DeletedTopic, Partition, Topic};
use quire_engine::controller::{Image, Request};
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposalThrottle, ProposeError};
use quire_protocol::{BrokerId, PartitionIndex, TopicId, TopicPartition};
use quire_storage::{Journal, SpaceFloor, remove_log};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

use crate::assigner::image_change::AppliedImage;
use crate::assignment::Assignment;
use crate::event::Event;
use crate::event::router::{ShardSender, shard_of};
use crate::handle::SharedPartition;
use crate::lookup::{PartitionMap, Partitions};
use crate::store::Store;

/// Minimum time before a replica that moved away is removed.
const REMOVAL_DELAY_MIN: Duration = Duration::from_millis(100);
const FLOOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the erasure of a deleted topic checks whether all logs have left the journal.
const ERASURE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the shards' partitions in line with the metadata.
#[derive(Debug)]
pub(crate) struct Assigner {
    pub(crate) broker: BrokerId,
    pub(crate) store: Store,
    pub(crate) journal: Option<Journal>,
    pub(crate) senders: Vec<ShardSender>,
    pub(crate) partitions: Partitions,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) deletion_grace: Duration,
    pub(crate) floor: Option<SpaceFloor>,
    /// The pause after a removal or a proposal failed.
    pub(crate) retry_interval: Duration,
    /// The broker epoch, once the broker has registered.
    pub(crate) registration: watch::Receiver<Option<u64>>,
    /// Limits concurrent reports of opened and removed topics.
    pub(crate) reports: ProposalThrottle,
}

/// The work that the assigner has started for earlier images.
#[derive(Default)]
struct StartedWork {
    /// Dropping the set aborts its tasks.
    tasks: JoinSet<TaskResult>,
    leaving: MovedReplicas,
    /// Each topic's partition count when the last report of its logs started.
    reported: HashMap<TopicId, usize>,
}

/// Local replicas that the metadata has moved to other brokers.
#[derive(Default)]
struct MovedReplicas {
    /// Directories that were found at startup, or could not be removed.
    found: HashSet<TopicPartition>,
    /// Replicas that moved away and whose files are kept for the deletion grace period.
    waiting: HashSet<TopicPartition>,
    /// Replicas that moved away and are being closed and removed.
    removing: HashSet<TopicPartition>,
    /// Replicas whose last removal failed; the failure was logged.
    failed: HashSet<TopicPartition>,
}

/// The effects of one image on the local replicas.
struct ReplicaChanges {
    opened: Vec<Arc<SharedPartition>>,
    has_lost_leaderships: bool,
}

enum TaskResult {
    /// Directories of replicas that have moved away.
    Found(Vec<TopicPartition>),
    /// A replica's grace period is over.
    Waited(TopicPartition),
    /// A replica's files were removed, or the broker is stopping.
    Left(TopicPartition),
    /// A replica's files could not be removed.
    Stayed(TopicPartition),
    /// The result needs no action.
    Other,
}

impl Assigner {
    /// Applies metadata changes until the metadata log stops.
    pub(crate) async fn follow_metadata(self) {
        let assigner = Arc::new(self);
        let mut changes = assigner.metadata.changes();
        let mut registration = assigner.registration.clone();
        let mut before = AppliedImage::default();
        let mut work = StartedWork::default();
        let mut due = Vec::new();
        work.tasks.spawn(assigner.clone().find_moved_dirs().boxed());
        loop {
            let image = changes.borrow_and_update().clone();
            let now = before.next(assigner.broker, image, *registration.borrow_and_update());
            due.extend(now.changed_partitions(assigner.broker, &before));
            if now.concerns_all_replicas(&before) {
                due.extend(assigner.partitions.local_replicas().keys());
            }
            let ReplicaChanges { opened, has_lost_leaderships } =
                assigner.open_and_configure(&now, &before.image, &due, &work.leaving).await;
            if has_lost_leaderships {
                work.tasks.spawn(assigner.clone().end_requests_task().boxed());
            }
            if !opened.is_empty() {
                work.tasks.spawn(assigner.clone().report_missing(opened).boxed());
            }
            assigner.forget_removed(&before.image, &now.image);
            assigner.start_topic_removals(&before.image, &now.image, &mut work);
            for id in std::mem::take(&mut due) {
                assigner.start_replica_tasks(&now.image, id, &mut work);
                consume_budget().await;
            }
            before = now;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                // If the sender is gone, the last registration stays valid.
                Ok(()) = registration.changed() => {}
                Some(done) = next_outcome(&mut work.tasks) => due = assigner.on_task_done(&before, done, &mut work),
            }
        }
    }

    /// Opens, reconfigures or drops the `due` partitions. Opening waits for a partition's pending removal. Yields to other tasks,
    /// because a change of a broker concerns every replica.
    async fn open_and_configure(
        &self,
        now: &AppliedImage,
        before: &Image,
        due: &[TopicPartition],
        leaving: &MovedReplicas,
    ) -> ReplicaChanges {
        let mut held = PartitionMap::clone(&self.partitions.local_replicas());
        let mut opened = Vec::new();
        let mut has_lost_leaderships = false;
        for id in due.iter().copied() {
            consume_budget().await;
            let known = now
                .image
                .replicated_topic(id.topic)
                .and_then(|topic| Some((topic, topic.partition(id.partition)?)));
            let Some((topic, partition)) = known.filter(|_| !leaving.removing.contains(&id)) else {
                held.remove(&id);
                continue;
            };
            // A replica that moved away stays open, and idle, until its grace period is over.
            if let Some(shared) = held.get(&id) {
                let assignment = self.build_assignment(now, topic, partition);
                let has_new_config =
                    before.replicated_topic(id.topic).is_some_and(|before| before.config != topic.config);
                if has_new_config || *shared.sent_assignment() != assignment {
                    has_lost_leaderships |= self.configure(shared, topic, assignment);
                }
            } else if partition.replicas.contains(&self.broker) {
                let shared = self.new_shared_partition(now, id, topic, partition);
                held.insert(id, shared.clone());
                opened.push(shared);
            }
        }
        self.partitions.replace(held);
        for shared in &opened {
            self.shard_sender(shared.id).direct.send(Event::Open(shared.clone()));
        }
        ReplicaChanges { opened, has_lost_leaderships }
    }

    async fn end_requests_task(self: Arc<Self>) -> TaskResult {
        self.partitions.end_requests_of_lost_leaderships().await;
        TaskResult::Other
    }

    fn start_topic_removals(self: &Arc<Self>, before: &Image, image: &Image, work: &mut StartedWork) {
        let deleted =
            image.deletion_changes(before).filter(|it| it.before.is_none()).filter_map(|it| it.after);
        for topic in deleted.filter(|topic| topic.unconfirmed.contains(&self.broker)) {
            work.tasks.spawn(self.clone().remove_topic_task(topic.clone()).boxed());
        }

        // The journal can also have records of replicas that moved away before the deletion.
        let is_held = |id| image.deleted_topic(id).is_some_and(|it| it.unconfirmed.contains(&self.broker));
        let gone = image.topic_changes(before).filter(|it| it.after.is_none()).filter_map(|it| it.before);
        for topic in gone.filter(|topic| !is_held(topic.id)) {
            work.tasks.spawn(self.clone().erase_from_journal_task(topic.clone()).boxed());
        }
    }

    /// Starts the report of a new replica's log, or the grace period of a replica that has moved away.
    fn start_replica_tasks(self: &Arc<Self>, image: &Image, id: TopicPartition, work: &mut StartedWork) {
        let StartedWork { tasks, leaving, reported } = work;
        let Some(topic) = image.replicated_topic(id.topic) else {
            reported.remove(&id.topic);
            leaving.found.remove(&id);
            return;
        };
        let Some(partition) = topic.partition(id.partition) else { return };
        let is_held = self.partitions.local_replicas().contains_key(&id);
        let count = topic.partitions.len();
        let is_assigned = partition.replicas.contains(&self.broker);
        // A report covers all partitions, so it is also due if only other brokers hold the added ones.
        let is_last = id.partition.0 as usize + 1 == count;
        let has_logs = || is_assigned || (is_last && self.local_partitions(topic).next().is_some());
        if reported.get(&topic.id) != Some(&count) && !topic.has_all_logs(self.broker) && has_logs() {
            reported.insert(topic.id, count);
            tasks.spawn(self.clone().record_logs_task(topic.clone()).boxed());
        }
        let has_moved = !is_assigned && (is_held || leaving.found.contains(&id));
        if has_moved && !leaving.removing.contains(&id) && leaving.waiting.insert(id) {
            tasks.spawn(self.clone().wait_before_removal(id).boxed());
        }
    }

    /// Returns the partitions that the result concerns.
    fn on_task_done(
        self: &Arc<Self>,
        now: &AppliedImage,
        done: TaskResult,
        work: &mut StartedWork,
    ) -> Vec<TopicPartition> {
        let leaving = &mut work.leaving;
        match done {
            TaskResult::Found(found) => {
                leaving.found.extend(&found);
                found
            }
            TaskResult::Waited(id) => {
                leaving.waiting.remove(&id);
                if may_remove_replica(self.broker, &now.image, now.registration, id) {
                    leaving.found.remove(&id);
                    leaving.removing.insert(id);
                    work.tasks
                        .spawn(self.clone().remove_moved_replica(id, leaving.failed.remove(&id)).boxed());
                }
                vec![id]
            }
            TaskResult::Left(id) => {
                leaving.removing.remove(&id);
                vec![id]
            }
            TaskResult::Stayed(id) => {
                leaving.removing.remove(&id);
                leaving.found.insert(id);
                leaving.failed.insert(id);
                vec![id]
            }
            TaskResult::Other => Vec::new(),
        }
    }

    fn forget_removed(&self, before: &Image, image: &Image) {
        for broker in before.brokers().filter(|broker| image.is_broker_removed(broker.id)) {
            self.senders.iter().for_each(|sender| sender.direct.send(Event::BrokerRemoved(broker.id)));
        }
    }

    async fn report_missing(self: Arc<Self>, opened: Vec<Arc<SharedPartition>>) -> TaskResult {
        missing::report_missing_logs(self.partitions.clone(), opened).await;
        TaskResult::Other
    }

    fn new_shared_partition(
        &self,
        now: &AppliedImage,
        id: TopicPartition,
        topic: &Topic,
        partition: &Partition,
    ) -> Arc<SharedPartition> {
        let requests = self.shard_sender(id).requests.clone();
        let is_held = topic.expects_log_on_disk(id.partition, self.broker);
        let assignment = Arc::new(self.build_assignment(now, topic, partition));
        Arc::new(
            SharedPartition::new(id, is_held, requests, assignment, topic.config.clone())
                .with_topic_name(&topic.name),
        )
    }

    fn build_assignment(&self, now: &AppliedImage, topic: &Topic, partition: &Partition) -> Assignment {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        let assignment = Assignment::of(&now.image, partition, self.broker, now.registration);
        Assignment {
            throttle: now.throttles.get(&id).copied(),
            ..assignment.in_topic(&now.image, topic, partition.index)
        }
    }

    fn local_partitions<'a>(&self, topic: &'a Topic) -> impl Iterator<Item = &'a Partition> {
        let broker = self.broker;
        let partitions = topic.partitions.iter().map(|partition| &**partition);
        partitions.filter(move |partition| partition.replicas.contains(&broker))
    }

    /// Sends an assignment to the shard. Returns whether it ends a leadership of this broker.
    fn configure(&self, shared: &SharedPartition, topic: &Topic, assignment: Assignment) -> bool {
        let assignment = Arc::new(assignment);
        shared.set_topic_name(&topic.name);
        let has_leadership_ended = shared.set_sent_assignment(self.broker, assignment.clone());
        self.shard_sender(shared.id).direct.send(Event::Configure {
            partition: shared.id,
            assignment,
            config: topic.config.clone(),
        });
        has_leadership_ended
    }

    fn shard_sender(&self, id: TopicPartition) -> &ShardSender {
        &self.senders[shard_of(id, self.senders.len())]
    }

    /// Records in the metadata that the topic's logs are on disk. From then on a missing log counts as lost
    /// and is not recreated. A log that cannot be opened delays no other, and is recorded once it opens.
    async fn record_logs_task(self: Arc<Self>, topic: Arc<Topic>) -> TaskResult {
        self.record_all_logs(&topic).await;
        TaskResult::Other
    }

    async fn record_all_logs(&self, topic: &Arc<Topic>) {
        let replicated = self.local_partitions(topic);
        let own: Vec<_> = replicated
            .map(|partition| TopicPartition { topic: topic.id, partition: partition.index })
            .collect();
        loop {
            let mut missing = BTreeSet::new();
            for id in &own {
                if !self.partitions.wait_open_attempt(*id).await {
                    missing.insert(id.partition);
                }
            }
            let absent = |id: &&TopicPartition| missing.contains(&id.partition);
            let absent = own.iter().filter(absent).map(|id| self.partitions.wait_until_on_disk(*id));
            let mut on_disk: FuturesUnordered<_> = absent.collect();
            if !self.record_logs_on_disk(topic, missing).await {
                return;
            }
            // Stop if no log is missing or all missing ones are closed.
            while !on_disk.next().await.is_some_and(|is_on_disk| is_on_disk) {
                if on_disk.is_empty() {
                    return;
                }
            }
        }
    }

    /// Records in the metadata that this broker has the topic's logs on disk, except those missing. Returns whether it is recorded.
    async fn record_logs_on_disk(&self, topic: &Topic, missing: BTreeSet<PartitionIndex>) -> bool {
        let partitions = topic.partitions.len() as u32;
        let request = Request::HoldTopic { id: topic.id, broker: self.broker, partitions, missing };
        self.propose_with_retries(&topic.name, "this broker has the topic's logs on disk", request).await
    }

    /// Proposes a fact about a topic until it is recorded, or can never be. Returns whether it is recorded.
    async fn propose_with_retries(&self, topic: &str, fact: &str, request: Request) -> bool {
        loop {
            let error = match self.reports.propose(&*self.metadata, request.clone()).await {
                Ok(_) => return true,
                Err(error) => error,
            };
            tracing::warn!(%topic, %error, "could not record in the metadata that {fact}");
            if matches!(error, ProposeError::Refused(_) | ProposeError::Failed { .. } | ProposeError::Stopped)
            {
                return false;
            }
            tokio::time::sleep(self.retry_interval).await;
        }
    }

    /// Removes this broker's replicas of a deleted topic, and confirms that to the controller.
    async fn remove_topic_task(self: Arc<Self>, topic: DeletedTopic) -> TaskResult {
        self.remove_deleted(&topic).await;
        TaskResult::Other
    }

    async fn remove_deleted(&self, topic: &DeletedTopic) {
        // Closing the logs frees their preallocated space, which can end the shortage for a moment.
        let grace = if self.is_disk_full() { Duration::ZERO } else { self.deletion_grace };
        if !self.close_deleted_topic(topic).await {
            return;
        }
        let now = self.clock.now();
        let age_ms = now.timestamp.0.saturating_sub(topic.deleted_at.0).max(0) as u64;
        // A wrong wall clock could skip the grace period.
        let age = if now.is_trusted { Duration::from_millis(age_ms) } else { Duration::ZERO };
        // A full disk ends the grace period, because all writes wait for this space.
        let _ = tokio::time::timeout(grace.saturating_sub(age), self.wait_for_full_disk()).await;

        let id = topic.id;
        let mut has_failed = false;
        loop {
            let store = self.store.clone();
            let Ok(removed) = spawn_blocking(move || remove_topic(&store, id)).await else {
                return;
            };
            let Err(error) = removed else { break };
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!(topic = %topic.name, %error, "cannot remove the files of a deleted topic; trying again");
            }
            tokio::time::sleep(self.retry_interval).await;
        }
        if !self.erase_from_journal(id, &topic.name).await {
            return;
        }

        let confirmation = Request::ConfirmTopicDeletion { id, broker: self.broker };
        if self
            .propose_with_retries(&topic.name, "the files of the deleted topic are removed", confirmation)
            .await
        {
            tracing::info!(topic = %topic.name, "removed the files of a deleted topic");
        }
    }

    async fn erase_from_journal_task(self: Arc<Self>, topic: Arc<Topic>) -> TaskResult {
        self.erase_from_journal(topic.id, &topic.name).await;
        TaskResult::Other
    }

    /// Waits until the journal has no records of a deleted topic. Returns `false` if the broker stops first.
    async fn erase_from_journal(&self, id: TopicId, topic: &str) -> bool {
        let mut has_failed = false;
        while let Some(journal) = self.journal.clone() {
            match spawn_blocking(move || journal.erase(id)).await {
                Ok(Ok(true)) => break,
                Ok(Ok(false)) => tokio::time::sleep(ERASURE_CHECK_INTERVAL).await,
                Ok(Err(error)) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::error!(%topic, %error, "cannot erase a deleted topic from the journal; trying again");
                    }
                    tokio::time::sleep(self.retry_interval).await;
                }
                Err(_) => return false,
            }
        }
        true
    }

    fn is_disk_full(&self) -> bool {
        self.floor.as_ref().is_some_and(SpaceFloor::is_reached)
    }

    async fn wait_for_full_disk(&self) {
        while !self.is_disk_full() {
            tokio::time::sleep(FLOOR_CHECK_INTERVAL).await;
        }
    }

    /// Finds the directories of partitions whose replicas are all on other brokers.
    async fn find_moved_dirs(self: Arc<Self>) -> TaskResult {
        let image = self.metadata.image();
        let found = spawn_blocking(move || {
            let mut found = Vec::new();
            for topic in image.replicated_topics() {
                // If the directory is missing or unreadable, nothing is removed.
                let names = self.store.disk.list(&self.store.topic_dir(topic.id)).unwrap_or_default();
                let numbers = names.iter().filter_map(|name| name.parse().ok().map(PartitionIndex));
                let is_left = |index: &PartitionIndex| {
                    topic
                        .partition(*index)
                        .is_some_and(|partition| !partition.replicas.contains(&self.broker))
                };
                let left = numbers.filter(is_left);
                found.extend(left.map(|partition| TopicPartition { topic: topic.id, partition }));
            }
            found
        });
        TaskResult::Found(found.await.unwrap_or_default())
    }

    async fn wait_before_removal(self: Arc<Self>, id: TopicPartition) -> TaskResult {
        tokio::time::sleep(self.deletion_grace.max(REMOVAL_DELAY_MIN)).await;
        TaskResult::Waited(id)
    }

    async fn remove_moved_replica(self: Arc<Self>, id: TopicPartition, has_failed: bool) -> TaskResult {
        let (done, is_done) = oneshot::channel();
        self.shard_sender(id).direct.send(Event::Remove { partition: id, done });
        // A closing shard does not confirm. The next start finds the directory.
        if is_done.await.is_err() {
            return TaskResult::Left(id);
        }
        let store = self.store.clone();
        let removed = spawn_blocking(move || remove_log(&*store.disk, &store.partition_dir(id))).await;
        match removed {
            Ok(Ok(())) => {
                let partition = self.metadata.image().partition_name(id);
                tracing::info!(partition, "removed the files of a partition that other brokers hold now");
            }
            Ok(Err(error)) => {
                let partition = self.metadata.image().partition_name(id);
                if !has_failed {
                    tracing::error!(partition, %error, "cannot remove the files of a partition that other brokers hold now; trying again");
                }
                tokio::time::sleep(self.retry_interval).await;
                return TaskResult::Stayed(id);
            }
            Err(_) => {}
        }
        TaskResult::Left(id)
    }

    /// Waits until no shard uses a file of the topic. Returns `false` if a shard is closing.
    async fn close_deleted_topic(&self, topic: &DeletedTopic) -> bool {
        let mut release = Vec::new();
        for index in 0..topic.partitions {
            let partition = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
            let (done, is_done) = oneshot::channel();
            self.shard_sender(partition).direct.send(Event::Remove { partition, done });
            release.push(is_done);
        }
        for is_done in release {
            if is_done.await.is_err() {
                return false;
            }
        }
        true
    }
}

/// Waits for a result that needs action.
async fn next_outcome(tasks: &mut JoinSet<TaskResult>) -> Option<TaskResult> {
    loop {
        match tasks.join_next().await? {
            Ok(TaskResult::Other) | Err(_) => {}
            Ok(done) => return Some(done),
        }
    }
}

/// For this broker's replica to be removed, the metadata must show the broker's current registration as
/// active, which proves it recent, and list only other replicas, with a leader that lost no records.
pub fn may_remove_replica(
    broker: BrokerId,
    image: &Image,
    registration: Option<u64>,
    id: TopicPartition,
) -> bool {
    let own = image.broker(broker);
    let is_current = own.is_some_and(|own| Some(own.epoch) == registration && own.is_active());
    let partition = image.partition(id);
    is_current
        && partition.is_some_and(|partition| {
            !partition.replicas.contains(&broker)
                && !partition.is_recovering
                && partition.leader.is_some_and(|leader| partition.in_sync.contains(&leader))
        })
}

/// Removes every partition's log and then the topic's directory. Safe to interrupt and repeat.
///
/// # Errors
/// If the disk fails, or a log's directory holds something that is not a file.
pub fn remove_topic(store: &Store, id: TopicId) -> io::Result<()> {
    let dir = store.topic_dir(id);
    let partitions = match store.disk.list(&dir) {
        Ok(partitions) => partitions,
        // An earlier attempt may have failed at its last step.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return match store.disk.sync_dir(&store.dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                synced => synced,
            };
        }
        Err(error) => return Err(error),
    };
    for partition in partitions {
        remove_log(&*store.disk, &dir.join(partition))?;
    }
    store.disk.remove_dir(&dir)?;
    store.disk.sync_dir(&store.dir)
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::{CreateTopic, Reassign, RegisterBroker};
    use quire_protocol::BrokerId;

    use super::*;
    use crate::testing::SharedMetadata;

    /// Nothing is removed while the broker's metadata may be stale or the partition has no leader.
    #[test]
    fn replica_is_removed_only_with_current_metadata_and_another_leader() {
        let metadata = SharedMetadata::new();
        let ask = |request| metadata.apply_request(request).expect("the request is accepted");
        for broker in [0, 1, 2].map(BrokerId) {
            let registration = RegisterBroker {
                cluster_id: "c".to_owned(),
                broker,
                incarnation: [1; 16],
                level: quire_engine::controller::Level::CURRENT,
                ..RegisterBroker::default()
            };
            ask(Request::RegisterBroker(registration));
            ask(Request::UnfenceBroker { broker, epoch: 1 });
        }
        let create =
            CreateTopic { name: "t".into(), partitions: 1, replicas: Some(1), ..CreateTopic::default() };
        ask(Request::CreateTopic(create));
        let topic = metadata.image().topic_named("t").expect("created").clone();
        let id = TopicPartition { topic: topic.id, partition: PartitionIndex(0) };
        let holder = topic.partitions[0].replicas[0];
        let other = [0, 1, 2].map(BrokerId).into_iter().find(|id| *id != holder).expect("three are there");
        let over = |broker, registration| may_remove_replica(broker, &metadata.image(), registration, id);
        assert!(over(other, Some(1)));
        assert!(!over(holder, Some(1)), "it holds it");
        assert!(!over(other, None) && !over(other, Some(2)), "the image may predate its start");
        ask(Request::FenceBroker { broker: other, epoch: 1 });
        assert!(!over(other, Some(1)), "a fenced broker's metadata may be stale");
        ask(Request::UnfenceBroker { broker: other, epoch: 1 });
        ask(Request::FenceBroker { broker: holder, epoch: 1 });
        assert!(!over(other, Some(1)), "there is no leader");
        ask(Request::UnfenceBroker { broker: holder, epoch: 1 });
        assert!(over(other, Some(1)));
        ask(Request::Reassign(Reassign { partition: id, replicas: Some(vec![other]) }));
        assert!(!over(other, Some(1)), "it is a target replica");
        let unknown = TopicPartition { partition: PartitionIndex(1), ..id };
        assert!(
            !may_remove_replica(other, &metadata.image(), Some(1), unknown),
            "what the metadata does not mention is left alone"
        );
    }
}
