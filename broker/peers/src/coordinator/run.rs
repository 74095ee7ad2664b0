//! The task of one partition's coordinator: it reports events to the driver, and executes its commands.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::{spawn, spawn_blocking};
use quire_engine::SplitMix64;
use quire_engine::controller::Image;
use quire_engine::coordination::{
    AppendSerial, Command, Driver, Event, Input, KeyValue, LoadId, Now, Rejection, RequestId,
};
use quire_host::clock::{Clock, SystemClock, sleep_or_forever};
use quire_host::metadata_log::Metadata;
use quire_protocol::{LeaderEpoch, Offset, TopicPartition, limits};
use quire_shard::error::RequestError;
use quire_shard::{PartitionHandle, Partitions, ProduceReply, Watermarks};
use tokio::sync::{mpsc, watch};

use super::backlog::Backlog;
use super::hosted::HostedCoordinator;
use super::log::{self, Appender, LogLoadError};
use super::queue::{Message, Responder};
use super::topic_cache::TopicCache;

const READ_AHEAD_CHUNKS: usize = 4;
/// The pause before a failed open or read of the log is retried.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the coordinator of one partition of `M`'s topic.
pub struct Runner<M: HostedCoordinator> {
    id: TopicPartition,
    driver: Driver<M>,
    clock: SystemClock,
    metadata: Arc<dyn Metadata>,
    random: SplitMix64,
    messages: mpsc::Receiver<Message<M>>,
    backlog: Backlog<Message<M>>,
    images: watch::Receiver<Arc<Image>>,
    topics: Arc<TopicCache>,
    /// The requests without a response yet. A classic member can wait for others for minutes.
    responses: HashMap<RequestId, Responder<M>>,
    last_request: u64,
    appending: Option<PendingAppends>,
    loading: Option<mpsc::Receiver<Event<M>>>,
    context: M::Context,
}

/// The appends in flight, in order.
struct PendingAppends {
    appender: Appender,
    replies: mpsc::Receiver<ProduceReply>,
    serials: VecDeque<AppendSerial>,
}

impl<M: HostedCoordinator> Runner<M> {
    pub fn new(
        id: TopicPartition,
        clock: SystemClock,
        metadata: Arc<dyn Metadata>,
        messages: mpsc::Receiver<Message<M>>,
        topics: Arc<TopicCache>,
        context: M::Context,
    ) -> Runner<M> {
        Runner {
            id,
            driver: Driver::new(M::create(&context)),
            clock,
            images: metadata.changes(),
            metadata,
            random: SplitMix64::new(RandomState::new().hash_one(id.partition.0)),
            messages,
            backlog: Backlog::new(),
            topics,
            responses: HashMap::new(),
            last_request: 0,
            appending: None,
            loading: None,
            context,
        }
    }

    /// Runs until the replica is closed.
    pub async fn run(mut self, partitions: Partitions) {
        let Some(handle) = self.wait_until_open(&partitions).await else {
            // The supervisor restarts the runner; the pause avoids a busy loop.
            return tokio::time::sleep(READ_RETRY_INTERVAL).await;
        };
        let mut changes = handle.changes();
        self.update_topics(&handle).await;
        self.handle_event(&handle, Event::Partition(handle.leadership())).await;
        while let Some(event) = self.next_event(&handle, &mut changes).await {
            // A request is never decided on older topics than its handler saw.
            // An event with topics skips the update, because its older topics would replace the newer ones.
            let has_topics = matches!(event, Event::Input(Input::Topics(_)));
            if !has_topics && self.images.has_changed().unwrap_or(false) {
                self.update_topics(&handle).await;
            }
            self.handle_event(&handle, event).await;
            // The coordinators of other partitions share this thread.
            tokio::task::yield_now().await;
        }
        self.handle_event(&handle, Event::Partition(None)).await;
    }

    async fn update_topics(&mut self, handle: &PartitionHandle) {
        self.images.mark_unchanged();
        let topics = self.topics.latest(&*self.metadata);
        self.handle_event(handle, Event::Input(Input::Topics(topics))).await;
    }

    /// Waits until the log is open and the wall clock has been checked, because offsets expire by their
    /// commit time. Rejects requests meanwhile.
    async fn wait_until_open(&mut self, partitions: &Partitions) -> Option<PartitionHandle> {
        let id = self.id;
        let clock = self.clock.clone();
        let opened = async {
            clock.wait_for_skew_check().await;
            partitions.wait_replica_open(id).await
        };
        tokio::pin!(opened);
        loop {
            tokio::select! {
                handle = &mut opened => return handle,
                message = self.messages.recv() => {
                    if let Message::Request { responder, .. } = message? {
                        responder.send(Err(Rejection::Loading.into()));
                    }
                }
            }
        }
    }

    /// Waits for the next event. Returns `None` once the partition is closed or the broker stops.
    async fn next_event(
        &mut self,
        handle: &PartitionHandle,
        changes: &mut watch::Receiver<Watermarks>,
    ) -> Option<Event<M>> {
        let deadline =
            self.driver.coordinator().deadline().map(|deadline| deadline.since(self.clock.now().time));
        tokio::select! {
            message = next_message(&mut self.messages, &mut self.backlog) => message.map(|message| self.on_message(message)),
            changed = self.images.changed() => {
                changed.ok()?;
                Some(Event::Input(Input::Topics(self.topics.latest(&*self.metadata))))
            }
            changed = changes.changed() => {
                let is_open = changed.is_ok() && !changes.borrow_and_update().is_closed;
                is_open.then(|| Event::Partition(handle.leadership()))
            }
            Some(event) = next_append_result(handle, &mut self.appending) => Some(event),
            Some(event) = async { self.loading.as_mut()?.recv().await } => Some(event),
            () = sleep_or_forever(deadline) => Some(Event::Input(Input::TimePassed)),
        }
    }

    fn on_message(&mut self, message: Message<M>) -> Event<M> {
        match message {
            Message::Request { request, responder } => {
                self.last_request += 1;
                let id = RequestId(self.last_request);
                self.responses.insert(id, responder);
                Event::Input(Input::Request { id, request })
            }
            Message::Inspect(inspect) => {
                if self.driver.coordinator().active_epoch().is_some() {
                    inspect(self.driver.coordinator());
                }
                Event::Input(Input::TimePassed)
            }
        }
    }

    /// Reports an event to the driver, and carries out its commands.
    async fn handle_event(&mut self, handle: &PartitionHandle, event: Event<M>) {
        let now = self.clock.now();
        let now = Now { time: now.time, wall: now.timestamp, is_trusted: now.is_trusted };
        let had_failed = self.driver.coordinator().load_error().is_some();
        let mut next = Some(event);
        while let Some(event) = next.take() {
            for command in self.driver.handle(now, event, &mut self.random) {
                match command {
                    // No append may enter the log after a rejected one.
                    Command::Append { .. } if next.is_some() => {}
                    Command::Append { leader_epoch, serial, records } => {
                        if let Err(error) = self.append(handle, leader_epoch, serial, &records).await {
                            next = Some(Event::Input(Input::Rejected { serial, code: error.code }));
                        }
                    }
                    Command::Drain(load) => {
                        let replies = self.appending.take().map(|appending| appending.replies);
                        spawn(drain_appends(handle.clone(), load, replies, self.new_load_channel()));
                    }
                    Command::Read(load, end) => {
                        spawn(read_log(handle.clone(), load, end, self.new_load_channel()));
                    }
                    Command::Respond(id, result) => {
                        if let Some(responder) = self.responses.remove(&id) {
                            responder.send(result);
                        }
                    }
                    Command::Notice(notice) => M::on_notice(&self.context, now, notice),
                }
            }
        }
        if let Some(failure) = self.driver.coordinator().load_error().filter(|_| !had_failed) {
            tracing::error!(partition = %handle, %failure, "the {}s of this partition cannot be read", M::ENTITY_NAME);
        }
    }

    async fn append(
        &mut self,
        handle: &PartitionHandle,
        leader_epoch: LeaderEpoch,
        serial: AppendSerial,
        records: &[KeyValue],
    ) -> Result<(), RequestError> {
        let appending = self.appending.get_or_insert_with(|| {
            let (appender, replies) = Appender::new(handle.clone(), leader_epoch, limits::GROUP_APPENDS_MAX);
            PendingAppends { appender, replies, serials: VecDeque::new() }
        });
        let appended = appending.appender.append(M::ENTITY_NAME, self.clock.now().timestamp, records).await;
        match &appended {
            Ok(()) => appending.serials.push_back(serial),
            Err(error) => {
                tracing::error!(partition = %handle, %error, "a change of a {} cannot be appended", M::ENTITY_NAME);
            }
        }
        appended
    }

    /// Returns the event channel for the next drain or read task. The previous task stops at its next send.
    fn new_load_channel(&mut self) -> mpsc::Sender<Event<M>> {
        let (events, loading) = mpsc::channel(READ_AHEAD_CHUNKS);
        self.loading = Some(loading);
        events
    }
}

/// Waits for the message whose turn it is. Cancel-safe.
async fn next_message<M: HostedCoordinator>(
    messages: &mut mpsc::Receiver<Message<M>>,
    backlog: &mut Backlog<Message<M>>,
) -> Option<Message<M>> {
    while backlog.count() < limits::GROUP_REQUESTS_MAX
        && let Ok(message) = messages.try_recv()
    {
        let key = match &message {
            Message::Request { request, .. } => M::backlog_key(request).cloned(),
            Message::Inspect(_) => None,
        };
        backlog.push(key, message);
    }
    if backlog.count() > 0 { backlog.pop() } else { messages.recv().await }
}

/// Waits for the result of the oldest append. Returns `None` if there is no produce stream.
async fn next_append_result<M: HostedCoordinator>(
    handle: &PartitionHandle,
    appending: &mut Option<PendingAppends>,
) -> Option<Event<M>> {
    let appending = appending.as_mut()?;
    let reply = appending.replies.recv().await?;
    if let Err(error) = &reply {
        tracing::info!(partition = %handle, %error, "a change of a {} was not appended, or its outcome is unknown", M::ENTITY_NAME);
    }
    Some(Event::Appended(appending.serials.pop_front()?, reply.map(drop).map_err(|error| error.code)))
}

/// Waits until no batch of a closed stream is in flight. Each batch holds a sender until it completes, or is
/// dropped after a rejected one.
async fn drain_appends<M: HostedCoordinator>(
    handle: PartitionHandle,
    load: LoadId,
    replies: Option<mpsc::Receiver<ProduceReply>>,
    events: mpsc::Sender<Event<M>>,
) {
    if let Some(mut replies) = replies {
        while replies.recv().await.is_some() {}
    }
    let _ = events.send(Event::Drained(load, handle.reader().end_offset())).await;
}

/// Reads the log below `end`. Retries after a disk error while this broker leads in the load's epoch.
async fn read_log<M: HostedCoordinator>(
    handle: PartitionHandle,
    load: LoadId,
    end: Offset,
    chunks: mpsc::Sender<Event<M>>,
) {
    loop {
        let (raw, mut taken) = mpsc::channel(1);
        let reading = {
            let handle = handle.clone();
            spawn_blocking(move || log::read_all(&handle, end, &raw))
        };
        let mut is_wanted = true;
        while let Some(records) = taken.recv().await {
            is_wanted = chunks.send(Event::Input(Input::Loaded { load, records })).await.is_ok();
            if !is_wanted {
                break;
            }
        }
        drop(taken);
        match reading.await {
            Ok(Ok(())) if is_wanted => {
                let _ = chunks.send(Event::Input(Input::LoadEnd(load))).await;
                return;
            }
            Ok(Err(LogLoadError::Batch(at))) if is_wanted => {
                let _ = chunks.send(Event::Input(Input::Unreadable { load, at })).await;
                return;
            }
            Ok(Err(LogLoadError::Disk(error))) if is_wanted => {
                // If the log is corrupt, another replica soon leads. Replaying records twice is harmless.
                let error = handle.read_failed(error).await;
                tracing::warn!(partition = %handle, %error, "the log of the {}s cannot be read; trying again", M::ENTITY_NAME);
                tokio::time::sleep(READ_RETRY_INTERVAL).await;
            }
            _ => return,
        }
        let standing = handle.role();
        if !standing.is_leading || standing.leader_epoch != load.leader_epoch {
            return;
        }
    }
}
