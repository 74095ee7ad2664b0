//! The settings of a group's consumer.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryFutureExt, stream};
use quire_protocol::limits;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, TopicPartition};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::client::background::watch_runtime;
use crate::connection::streams::consume_streams_max;
use crate::consumer::{
    AssignedPartitions, ConsumeError, ConsumerBuilder, ConsumerOptions, PartitionProgress, ReadOptions,
};
use crate::lookup::position::Position;
use crate::retry::{Jitter, with_retries};
use crate::time::cooperation::TimeSlice;

use super::coordinator::Coordinator;
use super::held::HeldRecords;
use super::membership::{Membership, Settings};
use super::missing_topics::MissingTopics;
use super::pattern::{OwnLetters, TopicPattern};
use super::polls::PollTracker;
use super::preparing::StartOffsetLookup;
use super::range::{self, RangeEnds, RangeProgress};
use super::session::LatestSession;
use super::stored_offsets::{OffsetSource, StoredOffsets};
use super::task::{ConsumerLink, Options, Task};
use super::transactional::TransactionalState;
use super::{GroupConsumer, GroupPartition, Interval, RecordAcks, backlog};

/// A year. Longer intervals make no difference, and could overflow a clock.
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

const COMMIT_INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

/// How a group's partitions are spread over its members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Assignor {
    /// Loads differ by at most one partition, overall and in each topic, and members keep their partitions if possible. Replicas in the
    /// member's rack are preferred if that keeps the balance.
    #[default]
    Sticky,
    /// Ranges of neighbouring partitions, separately for each topic. Partition n of two topics goes to the same member.
    Range,
    /// All partitions of all topics in turn.
    RoundRobin,
}

impl Assignor {
    /// Every assignor.
    pub const ALL: [Assignor; 3] = [Assignor::Sticky, Assignor::Range, Assignor::RoundRobin];

    /// Returns the name that the protocol and the command line use.
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Sticky => "sticky",
            Assignor::Range => "range",
            Assignor::RoundRobin => "round-robin",
        }
    }
}

/// Called with the partitions that were assigned or taken away.
pub(super) type RebalanceListener = Arc<dyn Fn(&[GroupPartition]) + Send + Sync>;

/// A group consumer's settings. Created by [`crate::ConsumerBuilder::group`].
#[derive(Clone)]
pub struct GroupConsumerBuilder {
    client: Client,
    settings: Settings,
    pattern: Option<TopicPattern>,
    options: Options,
    reading: ReadOptions,
    commit_interval: Duration,
    is_manual: bool,
    /// The plain builder's topic.
    topic: Option<String>,
    /// Why a setting cannot take effect. The start fails with this message.
    conflict: Option<&'static str>,
    /// The plain builder's settings, if they have an end.
    range: Option<ConsumerOptions>,
    /// The results of the lookups before the start.
    range_ends: Option<RangeEnds>,
    backlog: Vec<PartitionProgress>,
    acks: Option<RecordAcks>,
    drain_timeout: Option<Duration>,
    start_offsets: Option<OffsetSource>,
    on_assigned: Option<RebalanceListener>,
    on_revoked: Option<RebalanceListener>,
}

impl fmt::Debug for GroupConsumerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupConsumerBuilder")
            .field("settings", &self.settings)
            .field("options", &self.options)
            .field("reading", &self.reading)
            .field("commit_interval", &self.commit_interval)
            .finish_non_exhaustive()
    }
}

impl ConsumerBuilder {
    /// Consumes as a member of this group, which assigns the partitions. The other settings still apply, or the start fails.
    ///
    /// # A range
    /// With [`ConsumerBuilder::until`], [`ConsumerBuilder::end_offsets`] or `follow(false)`, the member processes the records that a
    /// consumer without a group would return, optionally of some [`ConsumerBuilder::partitions`]. It ends once the group has committed
    /// them all, and so do a worker pool and a transform. Give all members the same range.
    ///
    /// A restarted member continues at the group's offsets. The start fails if one of them is outside the range, so use a new group for
    /// each range.
    ///
    /// The `Stream` waits ten seconds for its last records to be dropped, and then ends without committing those that are left. If your
    /// handlers can take longer, or an adapter such as `chunks` keeps records, call [`GroupConsumer::commit_sync`] after the end.
    ///
    /// ```no_run
    /// # use quire_client::{Position, Timestamp};
    /// # async fn run(client: quire_client::Client, from: Timestamp, until: Timestamp) -> Result<(), quire_client::ConsumeError> {
    /// let hour = client.consumer().topic("orders").from(Position::Timestamp(from)).until(Position::Timestamp(until));
    /// let mut member = hour.group("repair-17").start().await?;
    /// while let Some(order) = member.try_next().await? {
    ///     println!("{:?}", order.value_str());
    /// }
    /// member.leave().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn group(self, name: impl Into<String>) -> GroupConsumerBuilder {
        // This pattern has no `..`, so that a new setting cannot be forgotten here.
        let ConsumerOptions {
            topic,
            partitions,
            from,
            until,
            start_offsets,
            end_offsets,
            follow,
            merge_by_time,
            is_replay,
            memory_bytes,
            retry_timeout,
            rack,
            isolation,
        } = self.options.clone();
        assert!(!is_replay, "a replay does not expose its consumer's builder");

        let has_range = until.is_some() || !end_offsets.is_empty() || follow == Some(false);
        let conflict = if !start_offsets.is_empty() {
            Some("a group takes no list in start_offsets; call start_offsets with a function after group")
        } else if merge_by_time {
            Some("a group cannot merge partitions that different members read; remove merge_by_time")
        } else if has_range && follow == Some(true) {
            Some(
                "a group's range ends at the latest where the topic ends at the start; remove follow, or until and end_offsets",
            )
        } else if partitions.is_some() && !has_range {
            Some("a group without an end reads all partitions; remove partitions, or add until")
        } else {
            None
        };

        let builder = GroupConsumerBuilder::new(self.client, name.into())
            .from(from)
            .isolation_level(isolation)
            .memory_bytes(memory_bytes)
            .retry_timeout(retry_timeout)
            .rack(rack.unwrap_or_default());
        let topic = Some(topic).filter(|topic| !topic.is_empty());
        let builder = builder.topics(topic.clone());
        GroupConsumerBuilder { topic, conflict, range: has_range.then_some(self.options), ..builder }
    }
}

impl GroupConsumerBuilder {
    pub(crate) fn new(client: Client, group: String) -> GroupConsumerBuilder {
        let retry_timeout = Duration::from_secs(60);
        let reads_max = consume_streams_max(client.brokers().config());
        GroupConsumerBuilder {
            client,
            settings: Settings {
                group,
                topics: Vec::new(),
                assignor: Assignor::Sticky.name().to_owned(),
                instance_id: String::new(),
                rack: String::new(),
                client_name: format!("quire-client/{}", env!("CARGO_PKG_VERSION")),
                session_timeout: None,
                rebalance_timeout: Duration::from_secs(60),
                reads_max,
                has_own_offsets: false,
                reads_retries: false,
            },
            pattern: None,
            options: Options {
                from: Position::Beginning,
                isolation: IsolationLevel::ReadCommitted,
                retry_timeout,
                poll_interval: Duration::from_secs(300),
            },
            reading: ReadOptions {
                memory_bytes: limits::CONSUMER_MEMORY_BYTES_DEFAULT,
                retry_timeout,
                rack: None,
                isolation: IsolationLevel::ReadCommitted,
            },
            commit_interval: COMMIT_INTERVAL_DEFAULT,
            is_manual: false,
            topic: None,
            conflict: None,
            range: None,
            range_ends: None,
            backlog: Vec::new(),
            acks: None,
            drain_timeout: None,
            start_offsets: None,
            on_assigned: None,
            on_revoked: None,
        }
    }

    /// The topics to consume; at least one, unless there is a pattern. A topic that does not exist yet is consumed as soon as it does.
    #[must_use]
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> GroupConsumerBuilder {
        self.settings.topics = topics.into_iter().map(Into::into).collect();
        self.settings.topics.sort();
        self.settings.topics.dedup();
        self
    }

    /// Also consumes the topics whose whole name matches this regular expression, in RE2's syntax as with Kafka's clients. Internal
    /// topics, topics that the user may not consume, and a pool's own dead-letter topic never match. A member has at most 256 topics.
    ///
    /// A new topic is found within seconds, and starts at [`GroupConsumerBuilder::from`]. With [`Position::End`], the group therefore
    /// skips the records of those seconds.
    #[must_use]
    pub fn topic_pattern(mut self, pattern: impl Into<String>) -> GroupConsumerBuilder {
        self.pattern = Some(TopicPattern { source: pattern.into(), own_letters: None });
        self
    }

    /// Where the group starts in partitions without a committed offset. Default [`Position::Beginning`].
    ///
    /// If the offset was deleted, the member returns [`ConsumeError::OffsetOutOfRange`], and continues at the log
    /// start. If a partition ends before the offset, the group warns and starts at its end. An offset that no partition
    /// has and that looks like a timestamp, such as `1371081600000`, is returned as an error instead of the
    /// next record. The start is committed before the first record is read, also with manual commits, so the
    /// next member continues there. Partitions added later are read from their beginning.
    #[must_use]
    pub fn from(mut self, position: Position) -> GroupConsumerBuilder {
        self.options.from = position;
        self
    }

    /// Starts each assigned partition at an offset from the application's own database. `lookup` returns the offset of the **next**
    /// record to read, or `None` for the group's committed offset.
    ///
    /// It is called at every assignment, for one partition at a time, after the previous member has given the partition up. A member
    /// that was fenced may still be storing its last records, so the database's transaction must also skip records below its
    /// stored offset. The example `sqlite` does both. Each partition must be stored in order, so a worker pool refuses this setting.
    ///
    /// The member keeps sending heartbeats and reading its other partitions meanwhile. A failed lookup is logged and repeated; after
    /// the [retry timeout](GroupConsumerBuilder::retry_timeout) the consumer returns a fatal error. An offset beyond the log's end,
    /// and a truncation of records that were read, are fatal too. Offsets are still committed to
    /// the group, so that its lag is visible, but `quire group reset` does not move a partition that has a stored offset, and refuses
    /// to reset the group while this member reads.
    ///
    /// ```no_run
    /// # use quire_client::{Offset, PartitionIndex};
    /// # #[derive(Clone)] struct Database;
    /// # impl Database {
    /// #     async fn next_offset(&self, _: &str, _: PartitionIndex) -> std::io::Result<Option<Offset>> { Ok(None) }
    /// # }
    /// # async fn run(client: quire_client::Client, database: Database) -> Result<(), quire_client::ConsumeError> {
    /// let group = client.consumer().group("ledger").topics(["orders"]);
    /// let group = group.start_offsets(async move |assigned| database.next_offset(&assigned.topic, assigned.id.partition).await);
    /// let consumer = group.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn start_offsets<L, F, E>(mut self, lookup: L) -> GroupConsumerBuilder
    where
        L: FnOnce(GroupPartition) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Result<Option<Offset>, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.settings.has_own_offsets = true;
        self.start_offsets = Some(Arc::new(move |partition| {
            Box::pin(lookup.clone()(partition).map_err(|error| format!("{error:#}")))
        }));
        self
    }

    /// Which records of transactions are returned. Default [`IsolationLevel::ReadCommitted`]: aborted records are skipped, and a
    /// partition ends or waits at its oldest open transaction.
    #[must_use]
    pub fn isolation_level(mut self, isolation: IsolationLevel) -> GroupConsumerBuilder {
        (self.options.isolation, self.reading.isolation) = (isolation, isolation);
        self
    }

    /// How partitions are spread over the members. If members differ, the majority decides. Default sticky.
    #[must_use]
    pub fn assignor(mut self, assignor: Assignor) -> GroupConsumerBuilder {
        self.settings.assignor = assignor.name().to_owned();
        self
    }

    /// Makes this a static member. If it leaves or restarts, and comes back with the same instance id within its session, it gets its
    /// partitions back, and other members keep theirs. After a crash it has to wait until its previous session ends, with a warning
    /// in the log. Two consumers must not use the same instance id at the same time: the second one waits for a session, and then
    /// returns an error.
    #[must_use]
    pub fn instance_id(mut self, instance_id: impl Into<String>) -> GroupConsumerBuilder {
        self.settings.instance_id = instance_id.into();
        self
    }

    /// Reads from replicas in this rack. Partitions with a replica there are preferred if that keeps the balance.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> GroupConsumerBuilder {
        self.settings.rack = rack.into();
        self.reading.rack = Some(self.settings.rack.clone()).filter(|rack| !rack.is_empty());
        self
    }

    /// A name for descriptions of the group. Default the client's name and version.
    #[must_use]
    pub fn client_name(mut self, name: impl Into<String>) -> GroupConsumerBuilder {
        self.settings.client_name = name.into();
        self
    }

    /// After so long without a heartbeat, the coordinator removes the member and assigns its partitions to others. Default 8 s, or 45 s
    /// with an instance id; at most half an hour.
    ///
    /// A member without an instance id is removed sooner if its connection closes, as after a crash: after a *grace* of a quarter of
    /// the session, but at least 2 s. A member that cannot reach its coordinator delivers no records after that grace, and continues
    /// where it was if it is still a member. It gives its partitions up after the timeout that is set here, or else after 45 s.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> GroupConsumerBuilder {
        self.settings.session_timeout = Some(timeout);
        self
    }

    /// The maximum time to revoke partitions, which happens at the next poll. After that the member is
    /// fenced. Default 60 s, at most an hour.
    #[must_use]
    pub fn rebalance_timeout(mut self, timeout: Duration) -> GroupConsumerBuilder {
        self.settings.rebalance_timeout = timeout;
        self
    }

    /// The maximum time between two requests for a record; waiting for one counts as a request. After that
    /// the member leaves, so that others get its partitions, and rejoins at the next request. Default 5 min.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> GroupConsumerBuilder {
        self.options.poll_interval = interval;
        self
    }

    /// How often processed records are committed. They are also committed when partitions are given up. A record counts as processed
    /// when the next one is requested. Default every second.
    #[must_use]
    pub fn commit_interval(mut self, interval: Duration) -> GroupConsumerBuilder {
        if self.is_manual {
            self.conflict = Some("commit_interval would undo commit_manually; remove one of them");
        }
        self.commit_interval = interval;
        self
    }

    /// Commits records only when [`GroupConsumer::commit`] or [`GroupConsumer::commit_sync`] is called. Two things are still
    /// committed automatically: where the group starts, and offsets without a record after the committed position.
    #[must_use]
    pub fn commit_manually(mut self) -> GroupConsumerBuilder {
        self.is_manual = true;
        self
    }

    /// Commits records once they are acknowledged to `acks`, instead of when the next one is requested. Use
    /// it with [`GroupConsumerBuilder::drain_timeout`] if other tasks process the records, or to acknowledge
    /// records in [`GroupConsumerBuilder::on_revoked`]. Commits happen every commit interval, when partitions
    /// are revoked, and on leaving; with [`GroupConsumerBuilder::commit_manually`], only on request.
    #[must_use]
    pub fn commit_acknowledged(mut self, acks: &RecordAcks) -> GroupConsumerBuilder {
        self.acks = Some(acks.clone());
        self
    }

    /// With [`GroupConsumerBuilder::commit_acknowledged`]: how long a revoked partition is kept until its delivered records are
    /// acknowledged, so that no other member gets them meanwhile. The application must keep requesting records.
    /// [`GroupConsumer::leave`] waits as long. Capped at half the rebalance timeout. Default: partitions are released at once.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> GroupConsumerBuilder {
        self.drain_timeout = Some(timeout);
        self
    }

    /// Bytes of records that wait to be polled, over all partitions. Default 32 MiB.
    #[must_use]
    pub fn memory_bytes(mut self, bytes: usize) -> GroupConsumerBuilder {
        self.reading.memory_bytes = bytes;
        self
    }

    /// How long requests to brokers that cannot be reached are repeated before an error. Default 60 s.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> GroupConsumerBuilder {
        self.options.retry_timeout = timeout.min(INTERVAL_MAX);
        self.reading.retry_timeout = self.options.retry_timeout;
        self
    }

    /// Called during a poll, with the partitions that are read from then on.
    #[must_use]
    pub fn on_assigned(
        mut self,
        listener: impl Fn(&[GroupPartition]) + Send + Sync + 'static,
    ) -> GroupConsumerBuilder {
        self.on_assigned = Some(Arc::new(listener));
        self
    }

    /// Called during a poll, with the partitions that are no longer read. Normally no other member has them yet; if the member was
    /// fenced, others may. [`GroupPartition::is_lost`] distinguishes these cases.
    #[must_use]
    pub fn on_revoked(
        mut self,
        listener: impl Fn(&[GroupPartition]) + Send + Sync + 'static,
    ) -> GroupConsumerBuilder {
        self.on_revoked = Some(Arc::new(listener));
        self
    }

    /// Like [`GroupConsumerBuilder::build`], but first checks that every topic exists, and looks up the group's lag and the member's range.
    ///
    /// # Errors
    /// As [`GroupConsumerBuilder::build`]; if a topic does not exist, with the nearest name; if the pattern is invalid; if there
    /// are more than 256 topics; or if no broker responds within the retry timeout.
    /// With a range, also as [`ConsumerBuilder::build`], if the range's first records were
    /// deleted, or if the group has committed an offset outside the range.
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub async fn start(mut self) -> Result<GroupConsumer, ConsumeError> {
        self.check_own_loop_settings()?;
        self.check_topics(self.options.retry_timeout).await?;
        self.resolve_range(self.options.retry_timeout).await?;
        self.look_up_backlog().await;
        self.build()
    }

    /// Looks up the ends of the member's range, if it has one. Waits for brokers for up to `time_max`.
    pub(crate) async fn resolve_range(&mut self, time_max: Duration) -> Result<(), ConsumeError> {
        let Some(range) = self.range.clone() else { return Ok(()) };
        let Options { from, isolation, .. } = self.options;
        let range = ConsumerOptions { from, isolation, retry_timeout: time_max.min(INTERVAL_MAX), ..range };
        let topics = Box::pin(self.subscribed_topics(time_max)).await?;
        let mut ends = Box::pin(range::resolve(&self.coordinator(), topics, range.clone())).await?;
        if self.settings.reads_retries {
            Box::pin(ends.add_retries(&self.coordinator(), range)).await?;
        }
        self.range_ends = Some(ends);
        Ok(())
    }

    pub(crate) async fn look_up_backlog(&mut self) {
        let Options { from, isolation, .. } = self.options;
        let topics = Box::pin(self.subscribed_topics(Duration::ZERO)).await.unwrap_or_default();
        self.backlog = Box::pin(backlog::look_up(&self.coordinator(), &topics, from, isolation)).await;
    }

    /// Returns the named topics, and those that match the pattern now.
    async fn subscribed_topics(&self, time_max: Duration) -> Result<Vec<String>, ConsumeError> {
        let mut topics = self.settings.topics.clone();
        if let Some(pattern) = &self.pattern {
            let what = format!("the member of group \"{}\" cannot start yet", self.settings.group);
            let matching = || pattern.matching_topics(&self.client);
            let matched = with_retries(self.client.backoff(), &what, time_max, matching).await?;
            topics.extend(matched.into_iter().filter(|topic| !self.settings.topics.contains(topic)));
        }
        Ok(topics)
    }

    fn coordinator(&self) -> Coordinator {
        Coordinator::new(self.client.clone(), self.settings.group.clone())
    }

    /// Checks that the pattern is valid, and that the topics exist and are not too many. Waits for a broker for up to `time_max`.
    pub(crate) async fn check_topics(&self, time_max: Duration) -> Result<(), ConsumeError> {
        // The coordinator's refusal is retriable, so the member would try to join without end.
        let count = Box::pin(self.subscribed_topics(time_max)).await?.len();
        if count > limits::GROUP_TOPICS_MAX {
            return Err(ConsumeError::InvalidSettings(format!(
                "a member can have {} topics, and this one has {count}; divide them among several groups",
                limits::GROUP_TOPICS_MAX
            )));
        }

        let check = || async {
            for topic in &self.settings.topics {
                self.client.metadata().topic(topic).await?;
            }
            Ok(())
        };
        let what = format!("the member of group \"{}\" cannot start yet", self.settings.group);
        Ok(Box::pin(with_retries(self.client.backoff(), &what, time_max, check)).await?)
    }

    /// Starts joining the group, also for topics that do not exist yet. Records follow once partitions are
    /// assigned. If the coordinator rejects the member, the next record is an error. The log names each missing topic once a minute.
    ///
    /// # Errors
    /// If the group name is invalid, no topic is given, a string has control characters, a duration is
    /// zero, a setting cannot take effect, or the system refuses the thread for heartbeats. A range needs [`GroupConsumerBuilder::start`].
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub fn build(self) -> Result<GroupConsumer, ConsumeError> {
        self.check_own_loop_settings()?;
        self.build_checked()
    }

    pub(crate) fn build_checked(self) -> Result<GroupConsumer, ConsumeError> {
        let (drain_timeout, coordinator) = (self.capped_drain_timeout(), Arc::new(self.coordinator()));
        // This pattern has no `..`, so that a new setting cannot be forgotten here.
        let GroupConsumerBuilder {
            client,
            settings,
            pattern,
            options,
            reading,
            commit_interval,
            is_manual,
            topic: _,
            conflict: _,
            range,
            range_ends,
            backlog,
            acks,
            drain_timeout: _,
            start_offsets,
            on_assigned,
            on_revoked,
        } = self;
        if range.is_some() && range_ends.is_none() {
            let why =
                "until, end_offsets and follow(false) need the topic's offsets; call start in place of build";
            return Err(ConsumeError::InvalidSettings(why.into()));
        }

        let settings = Settings {
            rebalance_timeout: settings.rebalance_timeout.min(limits::GROUP_REBALANCE_MAX),
            ..settings
        };
        let options = Options { poll_interval: options.poll_interval.min(INTERVAL_MAX), ..options };
        let held = HeldRecords::new(options.poll_interval);
        let poll_timer = Interval::new((options.poll_interval / 3).max(Duration::from_millis(1)));
        let (now, retry_timeout) = (Instant::now(), options.retry_timeout);
        let mut assigned = AssignedPartitions::new(client.clone(), reading).for_group(settings.group.clone());
        assigned.monitor().set_backlog(backlog, now + settings.rebalance_timeout);
        let (range, range_starts) = match range_ends {
            Some(RangeEnds { starts, bounds, goals }) => {
                assigned.limit_to(bounds);
                (Some(RangeProgress::new(goals, retry_timeout)), Arc::new(starts))
            }
            None => (None, Arc::default()),
        };
        let polls = Arc::new(PollTracker::new(now));
        let session = Arc::<LatestSession>::default();
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (commands, commanded) = mpsc::unbounded_channel();

        let background = client.background()?;
        let matched = match pattern {
            Some(pattern) => pattern.watch(background.client.clone(), settings.topics.clone()),
            None => stream::pending().boxed(),
        };
        let lookup = StartOffsetLookup {
            runtime: Handle::current(),
            client,
            coordinator: Arc::clone(&coordinator),
            from: options.from,
            range_starts,
            isolation: options.isolation,
            time_max: retry_timeout,
        };
        let link = ConsumerLink {
            events,
            polls: Arc::clone(&polls),
            session: Arc::clone(&session),
            monitor: assigned.monitor(),
            lookup,
        };
        let member = random_member_id();
        let missing_topics = MissingTopics::new(&background.client, &settings);
        let task = Task::new(
            Coordinator::new(background.client.clone(), settings.group.clone()),
            Membership::new(now, settings, member.clone()),
            options,
            link,
        );
        background.thread.runtime.spawn(missing_topics.warn_during(task.run(
            commanded,
            matched,
            watch_runtime(),
        )));

        Ok(GroupConsumer {
            member: member.into(),
            coordinator,
            assigned,
            events: event_receiver,
            commands: Some(commands),
            session_deadline: None,
            session,
            deferred_event: None,
            commit_result: None,
            is_paused: false,
            stored_offsets: start_offsets.map(|source| StoredOffsets::new(source, retry_timeout)),
            time_slice: TimeSlice::default(),
            polls,
            poll_timer,
            commit_timer: Interval::new(commit_interval.min(INTERVAL_MAX)),
            is_manual,
            processed: Default::default(),
            current: Vec::new(),
            held,
            open_batch: Default::default(),
            deferred_error: None,
            drain_timeout,
            drains: Vec::new(),
            acks,
            on_assigned,
            on_revoked,
            failure: None,
            range,
            transactional: TransactionalState::new(retry_timeout),
        })
    }

    /// As [`GroupConsumerBuilder::check_settings`], for a member without a worker pool.
    pub(crate) fn check_own_loop_settings(&self) -> Result<(), ConsumeError> {
        self.check_settings()?;
        if self.drain_timeout.is_some() && self.acks.is_none() {
            let why =
                "drain_timeout waits for acknowledgements; remove it, or add commit_acknowledged or workers";
            return Err(ConsumeError::InvalidSettings(why.into()));
        }
        Ok(())
    }

    pub(crate) fn check_settings(&self) -> Result<(), ConsumeError> {
        let GroupConsumerBuilder { settings, options, commit_interval, .. } = self;
        let invalid = |why: &str| Err(ConsumeError::InvalidSettings(why.to_owned()));
        settings.check_names().map_err(ConsumeError::InvalidSettings)?;
        if settings.topics.is_empty() && self.pattern.is_none() {
            return invalid("no topic was given for the group to consume");
        }
        if let Some(conflict) = self.conflict {
            return invalid(conflict);
        }
        if let Some(topic) = self.topic.as_ref().filter(|topic| !settings.topics.contains(topic)) {
            return invalid(&format!("topics has replaced the topic \"{topic}\"; name all topics there"));
        }
        if self.range.is_some() && self.is_manual {
            return invalid("a range ends when the group has committed it; remove commit_manually, or until");
        }
        if self.range.is_some() && self.start_offsets.is_some() {
            return invalid("a range continues at the group's offsets; remove start_offsets, or until");
        }
        let times = [settings.rebalance_timeout, options.poll_interval];
        if times.iter().chain(&settings.session_timeout).any(Duration::is_zero) || commit_interval.is_zero() {
            return invalid("the timeouts and intervals of a consumer must be longer than 0");
        }
        Ok(())
    }

    /// The other half of the rebalance timeout is for the heartbeats that report and confirm a revocation, and for the commit.
    pub(crate) fn capped_drain_timeout(&self) -> Option<Duration> {
        let cap = self.settings.rebalance_timeout.min(limits::GROUP_REBALANCE_MAX) / 2;
        self.drain_timeout.map(|timeout| timeout.min(cap))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn group_name(&self) -> &str {
        &self.settings.group
    }

    pub(crate) fn topic_names(&self) -> &[String] {
        &self.settings.topics
    }

    /// For worker pools and the command line: the member also reads its group's retry topic.
    #[doc(hidden)]
    #[must_use]
    pub fn reading_retries(mut self) -> GroupConsumerBuilder {
        self.settings.reads_retries = true;
        self
    }

    /// Keeps the pattern from matching the group's dead-letter topics. `chosen` is the one that the program names.
    pub(crate) fn exclude_own_letters(&mut self, chosen: Option<String>) {
        if let Some(pattern) = &mut self.pattern {
            pattern.own_letters = Some(OwnLetters { group: self.settings.group.clone(), chosen });
        }
    }

    pub(crate) fn configured_poll_interval(&self) -> Duration {
        self.options.poll_interval
    }

    /// Returns the commit interval; `None` with manual commits.
    pub(crate) fn configured_commit_interval(&self) -> Option<Duration> {
        (!self.is_manual).then_some(self.commit_interval)
    }

    pub(crate) fn request_retry_timeout(&self) -> Duration {
        self.options.retry_timeout
    }

    pub(crate) fn has_start_offsets(&self) -> bool {
        self.start_offsets.is_some()
    }

    /// Returns whether the application has chosen to decide which records are committed.
    pub(crate) fn has_custom_commits(&self) -> bool {
        self.is_manual || self.acks.is_some()
    }
}

/// Returns 16 random bytes in hexadecimal.
pub(crate) fn random_member_id() -> String {
    let mut random = Jitter::from_entropy();
    format!("{:016x}{:016x}", random.next_u64(), Jitter::from_entropy().next_u64())
}

pub(super) fn group_partition(id: TopicPartition, topic: &Arc<str>, is_lost: bool) -> GroupPartition {
    GroupPartition { topic: Arc::clone(topic), id, is_lost }
}
