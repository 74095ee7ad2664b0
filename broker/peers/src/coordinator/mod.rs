//! This broker's coordinators: one per local replica of an internal topic, active where this broker leads.
//!
//! `quire_engine` makes the decisions; this module does the I/O. `hosted`, `run`, `queue` and `log` work for
//! any state machine. `groups` and `transactions` plug in the two machines, and `topic` creates the internal topics.

mod backlog;
pub mod groups;
mod hosted;
mod log;
pub mod queue;
mod recent;
pub mod run;
pub mod topic;
mod topic_cache;
pub mod transactions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_base::threads;
use quire_engine::Time;
use quire_engine::controller::{self, Feature};
use quire_engine::group::coordinator::GroupMachine;
use quire_engine::group::description::GroupOffsets;
use quire_engine::group::readers::ReaderPosition;
use quire_engine::group::records::CommittedOffset;
use quire_engine::group::request::{ConnectionId, FetchOffsets};
use quire_engine::group::{CoordinatorError, GroupSettings, Groups, Request, Response, UnstableOffset};
use quire_engine::transaction::request::TransactionalProducer;
use quire_host::clock::{Clock, SystemClock};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::batch::Marker;
use quire_protocol::cut::GroupCut;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, OFFSETS_TOPIC, PartitionIndex, TopicPartition, limits,
};
use quire_shard::Partitions;
use quire_shard::error::{RequestError, Result};
use tokio::sync::mpsc;
use tokio::time::timeout;

use groups::GroupContext;
pub use hosted::{CoordinatorLocation, HostedCoordinator, Runners};
use recent::RecentEvents;
pub use recent::{MemberTimeout, OffsetRewind};

/// A member waits while the cluster's level is raised.
const RAISE_TIME_MAX: Duration = Duration::from_secs(2);

/// A handle to this broker's group coordinators.
#[derive(Clone)]
pub struct Coordinators {
    groups: Arc<Runners<GroupMachine>>,
    rewinds: Arc<Mutex<RecentEvents<OffsetRewind>>>,
}

impl Coordinators {
    /// Starts the coordinators, which run until shutdown.
    pub fn start(
        metadata: Arc<dyn Metadata>,
        broker: BrokerId,
        settings: GroupSettings,
        clock: SystemClock,
        partitions: Partitions,
        stopping: Stopping,
    ) -> Coordinators {
        let context = GroupContext { settings, clock: clock.clone(), ..GroupContext::default() };
        let groups = Runners::new(metadata, broker, context);
        threads::spawn_task("coordinators", groups.clone().supervise(clock, partitions, stopping));
        Coordinators { groups, rewinds: Arc::default() }
    }

    /// Returns the location of the group's coordinator according to this broker's metadata. Fails if the
    /// partition has no leader, or the metadata lacks the internal topic. The first lookup of a coordinator
    /// creates the topic, so other brokers may have it already.
    pub fn locate(&self, group: &str) -> Result<CoordinatorLocation> {
        self.groups.locate(group)
    }

    /// Sends a request to the group's coordinator on this broker. Fails if another broker coordinates the
    /// group, or the coordinator rejects the request.
    pub async fn send(&self, principal: &str, group: &str, request: Request) -> Result<Response> {
        let location = self.locate(group)?;
        // Followers have a coordinator too, but it is not active.
        if location.leader != self.groups.broker {
            let message = format!("broker {} coordinates group \"{group}\"", location.leader);
            return Err(RequestError::new(ErrorCode::NotCoordinator, message));
        }
        Ok(self.groups.send_to(principal, location.partition, request).await?)
    }

    /// Like [`Self::send`], but returns the coordinator's own error type. A classic member's response can take
    /// minutes; drop the future to stop waiting.
    pub async fn send_raw(
        &self,
        principal: &str,
        group: &str,
        request: Request,
    ) -> Result<Response, CoordinatorError> {
        let location = self.locate(group).ok().filter(|location| location.leader == self.groups.broker);
        self.groups
            .send_to(principal, location.ok_or(CoordinatorError::NotCoordinator)?.partition, request)
            .await
    }

    /// Sends a request to all coordinators that this broker leads, concurrently. Returns the responses, and
    /// the partitions whose coordinator failed or timed out.
    pub async fn send_to_all(
        &self,
        principal: &str,
        request: &Request,
    ) -> (Vec<Response>, Vec<PartitionIndex>) {
        let image = self.groups.metadata.image();
        let is_leading = |id: &TopicPartition| {
            image.partition(*id).is_some_and(|partition| partition.leader == Some(self.groups.broker))
        };
        let running: Vec<_> =
            self.groups.lock_queues().iter().map(|(id, messages)| (*id, messages.clone())).collect();
        let leading = running.into_iter().filter(|(id, _)| is_leading(id));
        let queries = leading.map(async |(id, messages)| {
            let result =
                timeout(limits::GROUP_LIST_TIME_MAX, messages.send(principal, request.clone())).await;
            result.ok().and_then(Result::ok).ok_or(id.partition)
        });
        let mut responses = Vec::new();
        let mut unavailable = Vec::new();
        for result in join_all(queries).await {
            match result {
                Ok(response) => responses.push(response),
                Err(partition) => unavailable.push(partition),
            }
        }
        unavailable.sort_unstable();
        (responses, unavailable)
    }

    /// Starts the grace of a closed connection's members. A coordinator that misses the report waits for their sessions.
    pub async fn report_disconnected(&self, principal: &str, connection: ConnectionId) {
        self.send_to_all(principal, &Request::Disconnected(connection)).await;
    }

    /// Ends a transaction in a group that this broker coordinates, and waits until that is committed. It can always be repeated.
    pub async fn write_group_marker(&self, group: &str, marker: Marker) -> Result<()> {
        // No user has an empty name, so markers do not wait behind a user's share of the queue.
        self.send("", group, Request::WriteMarker { group: group.into(), marker }).await.map(|_| ())
    }

    /// Returns whether this broker coordinates the group, according to its metadata.
    pub fn is_group_coordinator(&self, group: &str) -> bool {
        self.locate(group).is_ok_and(|location| location.leader == self.groups.broker)
    }

    /// Returns the time on the group coordinators' monotonic clock.
    pub fn steady_time(&self) -> Time {
        self.groups.context.clock.now().time
    }

    /// Returns the transactions of the members that the coordinators remove as dead from now on. It can be called once.
    pub fn abandoned_transactions(&self) -> mpsc::UnboundedReceiver<TransactionalProducer> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.groups.context.abandoned.set(sender).expect("transactions start once");
        receiver
    }

    /// Returns the members of a group that timed out recently, oldest first.
    pub fn recent_departures(&self, group: &str) -> Vec<MemberTimeout> {
        self.groups.context.departures.lock().expect("the lock is not poisoned").of_group(group)
    }

    /// Returns the offsets of a group that members moved back recently, oldest first.
    pub fn recent_rewinds(&self, group: &str) -> Vec<OffsetRewind> {
        self.rewinds.lock().expect("the lock is not poisoned").of_group(group)
    }

    pub fn add_rewind(&self, group: Arc<str>, rewind: OffsetRewind) {
        self.rewinds.lock().expect("the lock is not poisoned").add(group, rewind);
    }

    /// Returns the committed offsets of the groups that this broker coordinates, sorted by group id, for metrics. They are read
    /// from memory, because a request would wait for a commit, and may include uncommitted changes. Each coordinator
    /// returns at most `limit` groups and offsets.
    pub async fn committed_offsets(&self, limit: usize) -> Vec<GroupOffsets> {
        let mut groups = self.inspect_all(move |groups| groups.committed_offsets(limit)).await;
        // Sent dead letters have their own metric. As a group's lag, the outstanding letters would raise the wrong alerts.
        groups.retain(|it| quire_protocol::sent_letters::topic_of(&it.group).is_none());
        groups.sort_unstable_by(|a, b| a.group.cmp(&b.group));
        groups
    }

    /// Returns one group's commits, for metrics. Returns `None` unless this broker's coordinator has loaded the group's partition.
    pub async fn offsets_of(&self, group: &str) -> Option<Vec<(TopicPartition, CommittedOffset)>> {
        let request =
            Request::FetchOffsets(FetchOffsets { group: group.into(), partitions: None, fetcher: None });
        match timeout(limits::GROUP_LIST_TIME_MAX, self.send("", group, request)).await {
            Ok(Ok(Response::Offsets(offsets))) => Some(offsets),
            _ => None,
        }
    }

    /// Returns all groups of these coordinators, for a cut.
    pub async fn offsets_for_point(
        &self,
        coordinators: &[(TopicPartition, LeaderEpoch)],
    ) -> Result<Vec<(Arc<str>, GroupCut)>> {
        let found = self.groups.inspect_each(coordinators, |it| it.groups().offsets_for_point()).await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Returns the readers of these partitions among the groups of some coordinators. Returns `None` unless all of those are active here.
    pub async fn reader_positions(
        &self,
        coordinators: &[u32],
        partitions: Arc<[TopicPartition]>,
    ) -> Option<Vec<ReaderPosition>> {
        let is_wanted = |id: &TopicPartition| coordinators.contains(&id.partition.0);
        let found = self
            .groups
            .inspect_where(is_wanted, move |_, it| it.groups().reader_positions(&partitions))
            .await;
        (found.len() == coordinators.len()).then(|| found.concat())
    }

    /// Returns the offsets of open transactions in the groups that this broker coordinates.
    pub async fn unstable_offsets(&self) -> Vec<UnstableOffset> {
        self.inspect_all(Groups::unstable_offsets).await
    }

    /// Whether all brokers can read a group's starts and losses, and the cluster's level does not admit them yet.
    pub fn can_enable_losses(&self) -> bool {
        let image = self.groups.metadata.image();
        image.supports(Feature::GroupLosses) && image.level() < Feature::GroupLosses.level()
    }

    /// Raises the cluster's level before a group's first start or loss is stored. Without a controller, the groups go on without them.
    pub async fn enable_losses(&self) {
        if self.can_enable_losses() {
            let raise = controller::Request::RaiseLevel { level: Feature::GroupLosses.level() };
            let _ = timeout(RAISE_TIME_MAX, self.groups.metadata.propose(raise)).await;
        }
    }

    /// Reads the memory of a group's coordinator. Returns `None` unless it is active on this broker.
    pub async fn inspect_group<T: Send + 'static>(
        &self,
        group: &str,
        read: impl Fn(&Groups) -> T + Clone + Send + 'static,
    ) -> Option<T> {
        let partition = self.locate(group).ok()?.partition;
        self.groups
            .inspect_where(|id| *id == partition, move |_, coordinator| read(coordinator.groups()))
            .await
            .pop()
    }

    /// Like [`Self::inspect_all`]. Also returns whether every coordinator that this broker leads has responded.
    pub async fn inspect_led<T: Send + 'static>(
        &self,
        read: impl Fn(&Groups) -> Vec<T> + Clone + Send + 'static,
    ) -> (Vec<T>, bool) {
        let image = self.groups.metadata.image();
        let partitions =
            image.topic_named(OFFSETS_TOPIC).into_iter().flat_map(|topic| topic.partitions.iter());
        let led = partitions.filter(|partition| partition.leader == Some(self.groups.broker));
        let led = led.map(|partition| partition.index).collect_set();

        let is_led = |id: &TopicPartition| led.contains(&id.partition);
        let found = self.groups.inspect_where(is_led, move |_, coordinator| read(coordinator.groups())).await;
        let is_complete = found.len() == led.len();
        (found.into_iter().flatten().collect(), is_complete)
    }

    /// Reads the memory of the active coordinators that respond in time. It may hold uncommitted changes.
    pub async fn inspect_all<T: Send + 'static>(
        &self,
        read: impl Fn(&Groups) -> Vec<T> + Clone + Send + 'static,
    ) -> Vec<T> {
        let found = self.groups.inspect_all(move |_, coordinator| read(coordinator.groups())).await;
        found.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use quire_shard::testing::{SharedMetadata, test_broker};

    use super::*;

    /// The error must be retriable: `UnknownGroup` from a broker with stale metadata would stop the member.
    #[tokio::test]
    async fn missing_offsets_topic_is_a_retriable_error() {
        let metadata = SharedMetadata::new();
        metadata.register(test_broker(0, 1));
        let id = test_broker(0, 1).broker;
        let groups = Runners::new(metadata.clone(), id, GroupContext::default());
        let coordinators = Coordinators { groups, rewinds: Arc::default() };
        let error = coordinators.locate("billing").expect_err("there is no topic");
        assert!(error.code == ErrorCode::NotCoordinator && error.code.is_retriable(), "{error:?}");
        topic::ensure_offsets_topic(&*metadata).await.expect("the topic can be created");
        assert_eq!(coordinators.locate("billing").expect("the member exists").leader, id);
    }
}
