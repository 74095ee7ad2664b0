//! Broker events: shard rounds, disk tasks, streams, heartbeats and metadata updates.

use std::fmt;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::proposals::Input;
use quire_engine::controller::{ChangeInSync, Request, Response};
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::{BrokerId, OFFSETS_TOPIC, TopicPartition};
use quire_shard::{Event, PartitionHandle, ScrubStep, Task};

use super::super::broker::{CallPurpose, CallResult, Effect, Message, RunningBroker};
use super::super::invariants::Violation;
use super::super::network::{StreamEnd, StreamId};
use super::clients::is_client;
use super::controllers::Requester;
use super::repairs::FrameRequest;
use super::{
    COLD_READS_SEED_BIT, ControllerCall, Heartbeat, STREAM_IDLE_TIMEOUT, SimEvent, World, broker_node,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
const PROPOSE_TIME_MAX: Duration = Duration::from_millis(900);
/// How often a leader sends followers the chain checksum of one partition.
const CHAIN_SEND_INTERVAL: Duration = Duration::from_millis(300);
/// A broker that lags by more entries may receive a snapshot.
const SNAPSHOT_LAG_ENTRIES: usize = 4;

impl World {
    /// Calls `what` on a running broker, and executes the effects.
    pub(super) fn with_broker(
        &mut self,
        id: BrokerId,
        what: impl FnOnce(&mut RunningBroker, &mut Vec<Effect>),
    ) -> Result<(), Violation> {
        let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) else {
            return Ok(());
        };
        let mut effects = Vec::new();
        what(running, &mut effects);
        if let Some(trace) = &mut self.trace {
            trace.take_messages(self.schedule.now(), id);
        }
        self.execute_effects(id, effects)
    }

    /// Executes effects in order. If one ends the process, the rest must not reach its successor.
    fn execute_effects(&mut self, id: BrokerId, effects: Vec<Effect>) -> Result<(), Violation> {
        let process = self.process_id(id);
        for effect in effects {
            if self.process_id(id) != process {
                break;
            }
            self.execute_effect(id, effect)?;
        }
        Ok(())
    }

    fn execute_effect(&mut self, id: BrokerId, effect: Effect) -> Result<(), Violation> {
        let process = self.process_id(id);
        match effect {
            Effect::Connect(leader) => {
                let delay = self.rng.latency(Duration::from_micros(100), Duration::from_millis(4));
                self.schedule.after(delay, SimEvent::Dial { process, leader });
            }
            Effect::Disconnect(stream, end) => self.disconnect(stream, end),
            Effect::Send(stream, to, wire) => self.send(stream, to, wire),
            Effect::Run(partition, task) => {
                let longest = if !self.is_healing && self.rng.chance(10) { 600 } else { 15 };
                let delay = self.rng.latency(Duration::from_micros(100), Duration::from_millis(longest));
                let (now, delay) = (self.schedule.now(), delay + self.disk_delay(id));
                self.disks.record_time(id, delay);
                if let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) {
                    running.record_disk_wait(now, now + delay);
                }
                self.schedule.after(delay, SimEvent::Ran { process, partition, task: Box::new(task) });
            }
            Effect::Read(stream, read) => {
                let delay = self.rng.latency(Duration::from_micros(100), Duration::from_millis(60));
                self.schedule.after(delay, SimEvent::ReadForFollower { process, stream, read });
            }
            Effect::Scrub(step) => {
                let delay = self.rng.latency(Duration::from_micros(100), Duration::from_millis(5));
                self.schedule.after(delay, SimEvent::Scrubbed { process, step });
            }
            Effect::FetchFrames(source, partition, offsets) => {
                self.send_frame_request(FrameRequest { process, source, partition, offsets });
            }
            Effect::Refill(request) => self.start_refill(process, request),
            Effect::Diverges(partition) => self.suspicions.record_divergence(id, partition),
            Effect::ReportsItself(partition) => self.record_suspect_report(id, partition),
            Effect::Call(purpose, request) => {
                let number = self.next_call;
                self.next_call += 1;
                if let Request::ChangeInSync(change) = &request {
                    self.check_isr_additions(change)?;
                    self.coverage.in_sync_changes += 1;
                    self.coverage.handovers += u64::from(change.handover.is_some());
                    self.log(format_args!("broker {id}: asks {request:?}"));
                }
                let until = self.schedule.now() + PROPOSE_TIME_MAX;
                self.calls.insert((process, number), ControllerCall { purpose, request, until });
                let from = Requester::Broker(process, number);
                self.schedule.at(until, SimEvent::TryAgain { from, is_last: true });
                return self.retry_controller_call(from, false);
            }
            Effect::Round => {
                let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
                if let Some(running) = running
                    && !std::mem::replace(&mut running.is_round_due, true)
                {
                    let delay = self.rng.latency(Duration::ZERO, Duration::from_micros(300));
                    self.schedule.after(delay, SimEvent::Round(process));
                }
            }
            Effect::Coordinate => self.schedule_coordinators(id),
            Effect::Transaction(effect) => self.on_transaction_effect(id, effect)?,
            Effect::GroupResponse(request, answer) if self.transactions.has_call(request.0) => {
                self.on_group_reply(id, request.0, answer)?;
            }
            Effect::GroupResponse(request, answer) if self.is_classic_request(request.0) => {
                self.send_classic_response(request.0, answer)?;
            }
            Effect::GroupResponse(request, answer) => self.send_group_response(id, request, answer),
            Effect::Coordinates(partition, epoch) => {
                self.on_coordinator_active(id, partition, epoch);
                self.resume_stalled_commits(process, partition)?;
            }
            Effect::GroupsDiffer(partition) => {
                let what = format!("broker {id} begins with other groups than {partition} has");
                return Err(Violation::Group { what });
            }
            Effect::MemberRemoved => self.coverage.members_removed += 1,
            Effect::Stopped => self.on_clean_shutdown(id),
        }
        Ok(())
    }

    /// Checks that a leader adds only replicas that reported progress. A replica that is ahead reports none, and may only succeed it.
    fn check_isr_additions(&self, change: &ChangeInSync) -> Result<(), Violation> {
        let partition = change.partition;
        let Some(running) = &self.brokers[&change.leader].running else { return Ok(()) };
        let known = running.image().partition(partition);
        let Some(known) = known.filter(|known| known.partition_epoch == change.partition_epoch) else {
            return Ok(());
        };
        let mut added = change.in_sync.iter().map(|(id, _)| *id).filter(|id| !known.in_sync.contains(id));
        let successor = change.handover.map(|handover| handover.successor);
        let silent = added.find(|id| Some(*id) != successor && !running.reported.contains(&(partition, *id)));
        silent.map_or(Ok(()), |broker| Err(Violation::Unreported { broker, partition }))
    }

    pub(super) fn run_broker_round(&mut self, id: BrokerId) -> Result<(), Violation> {
        let now = self.read_clocks(id);
        self.check_timestamp(id, now)?;
        self.with_broker(id, |running, effects| {
            running.is_round_due = false;
            running.run_shard_round(now, effects);
        })?;
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let changed = running.map(RunningBroker::take_changed_partitions).unwrap_or_default();
        self.schedule_tick(id);
        if changed.is_empty() {
            return Ok(());
        }
        self.note_truncations();
        changed.iter().try_for_each(|(handle, _)| self.check_archived_replica(id, handle))?;
        self.check_changed_replicas(id, &changed)?;
        self.check_conditions()?;
        changed.iter().try_for_each(|(handle, _)| self.check_mirrored_frames(id, handle))?;
        changed.iter().try_for_each(|(handle, _)| self.check_transactions(id, handle))?;
        changed.iter().try_for_each(|(handle, _)| self.check_commits_survived(id, handle))?;
        self.prune_hidden_rollbacks()?;
        changed.iter().try_for_each(|(handle, _)| self.check_replicas(handle.id()))
    }

    /// After a clean shutdown a log has every committed record that it had synced, or is suspect.
    fn check_commits_survived(
        &mut self,
        broker: BrokerId,
        handle: &PartitionHandle,
    ) -> Result<(), Violation> {
        let running = self.brokers.get_mut(&broker).and_then(|broker| broker.running.as_mut());
        let Some(running) = running else { return Ok(()) };
        let (partition, has) = (handle.id(), handle.reader().end_offset());
        match running.closed.remove(&partition) {
            Some(had)
                if has < had.min(self.invariants.truncated_at(partition))
                    && !self.invariants.is_loss_accepted(partition)
                    && self.invariants.syncs_before_ack(partition)
                    && !running.is_suspect(partition) =>
            {
                Err(Violation::Shrunk { broker, partition, had, has })
            }
            _ => Ok(()),
        }
    }

    /// Checks a broker's changed replicas against the history.
    fn check_changed_replicas(
        &mut self,
        id: BrokerId,
        changed: &[(PartitionHandle, Option<Duration>)],
    ) -> Result<(), Violation> {
        let now = self.schedule.now();
        let internal = self.metadata.0.image().topic_named(OFFSETS_TOPIC).map(|topic| topic.id);
        let fragile = self.fragile_partition();
        let mut log = |what: fmt::Arguments<'_>| self.trace.iter_mut().for_each(|trace| trace.log(now, what));
        for (handle, retention) in changed {
            let partition = handle.id();
            if self.invariants.check_replica_log(now, id, handle, *retention)? || Some(partition) == fragile {
                if Some(partition.topic) == internal {
                    self.group_log.read_new_commits(handle)?;
                }
                let reader = handle.reader();
                let (start, end, high) = (reader.log_start(), reader.end_offset(), reader.high_watermark());
                log(format_args!("broker {id}: {partition} {start}..{high}..{end}"));
            }
            let role = handle.role();
            // A deposed leader may just have exposed more. A rolled-back one leads until a follower reports
            // it.
            for broker in self.brokers.values().filter(|broker| !broker.unnoticed.contains_key(&partition)) {
                if let Some((epoch, knows)) =
                    broker.running.as_ref().and_then(|it| it.settled_high_watermark(partition))
                {
                    self.invariants.check_leader_watermark(broker.id, partition, epoch, knows)?;
                }
            }
            if role.is_leading && self.operator.record_leadership(partition, id, role.leader_epoch) {
                self.coverage.elections += 1;
                self.coverage.elections_under_way += u64::from(self.invariants.has_open_writes());
                let (epoch, end) = (role.leader_epoch, handle.reader().end_offset());
                log(format_args!("broker {id}: leads {partition} in epoch {epoch} from {end}"));
            }
        }
        Ok(())
    }

    fn schedule_tick(&mut self, id: BrokerId) {
        let process = self.process_id(id);
        let now = self.schedule.now();
        let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) else {
            return;
        };
        if let Some(at) = running.deadline().map(|at| at.max(now))
            && running.tick_at.is_none_or(|known| at < known)
        {
            running.tick_at = Some(at);
            self.schedule.at(at, SimEvent::Tick { process, at });
        }
    }

    pub(super) fn tick(&mut self, id: BrokerId, at: Time) -> Result<(), Violation> {
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let Some(running) = running.filter(|running| running.tick_at == Some(at)) else { return Ok(()) };
        running.tick_at = None;
        self.run_broker_round(id)
    }

    pub(super) fn on_task_done(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        task: Task,
    ) -> Result<(), Violation> {
        if let Task::Open { readers: Some(_), .. } = &task {
            // A failed log is recovered as after a crash, and may end below its high watermark. That is safe
            // only while the replica is suspect. `failed_syncs.rs` checks that synced records survive.
            if !self
                .running_broker(id)
                .is_some_and(|running| running.is_suspect(partition) || !running.has_replica(partition))
            {
                return Err(Violation::TrustedAfterFailure { broker: id, partition });
            }
            self.invariants.forget_log(id, partition);
        }
        self.check_mirrored_reset(id, partition, &task)?;
        self.record_archive_reset(id, partition, &task);
        self.record_reset_task(id, partition, &task);
        self.record_repair_task(id, partition, &task);
        self.forget_replaced_replay(id, partition, &task);
        self.coverage.journal_commits += u64::from(matches!(&task, Task::Job(job) if job.uses_journal()));
        self.coverage.write_backs += u64::from(matches!(task, Task::WriteBack(_)));
        let is_replaced = matches!(task, Task::Replace { .. });
        let at_risk = self.frames_at_risk(id, partition, &task);
        let done = task.run();
        self.record_archive_gap(&done);
        self.check_intact_copy_remains(id, partition, at_risk)?;
        self.with_broker(id, |running, effects| {
            if is_replaced {
                // The controller stopped counting on the replica before its files were removed.
                running.closed.remove(&partition);
            }
            running.events.push(Event::Done(partition, done));
            effects.push(Effect::Round);
        })
    }

    pub(super) fn on_scrub_step(&mut self, id: BrokerId, step: ScrubStep) -> Result<(), Violation> {
        let event = Event::Scrubbed(step.run());
        self.with_broker(id, |running, effects| {
            running.events.push(event);
            effects.push(Effect::Round);
        })
    }

    // Streams.

    pub(super) fn connect_to_leader(&mut self, id: BrokerId, leader: BrokerId) -> Result<(), Violation> {
        if self.metadata.0.image().is_broker_removed(leader) {
            return Ok(());
        }
        let (here, there) = (broker_node(id), broker_node(leader));
        let is_cut = self.network.is_cut(here, there) || self.network.is_cut(there, here);
        if is_cut || self.brokers.get(&leader).is_none_or(|broker| broker.running.is_none()) {
            let process = self.process_id(id);
            let delay = self.rng.latency(RECONNECT_DELAY, RECONNECT_DELAY * 8);
            self.schedule.after(delay, SimEvent::Dial { process, leader });
            return Ok(());
        }
        let stream = self.network.open(here, there);
        self.with_broker(id, |running, effects| running.on_leader_connected(leader, stream, effects))
    }

    pub(super) fn disconnect(&mut self, stream: StreamId, end: StreamEnd) {
        self.network.close_end(stream, end);
        let delay = self.rng.latency(Duration::from_micros(50), Duration::from_millis(5));
        self.schedule.after(delay, SimEvent::Loss(stream, end.other()));
    }

    pub(super) fn send(&mut self, stream: StreamId, to: StreamEnd, wire: Message) {
        if let Message::ToFollower(LeaderMessage::Removals { .. }, _) = &wire {
            return self.network.send_with_next(stream, to, wire);
        }
        let now = self.schedule.now();
        if let Some(due) = self.network.send(now, stream, to, wire) {
            self.schedule.at(due, SimEvent::Arrival(stream, to));
        }
    }

    pub(super) fn deliver_messages(&mut self, stream: StreamId, end: StreamEnd) -> Result<(), Violation> {
        let Some((opener, accepter)) = self.network.stream_nodes(stream) else { return Ok(()) };
        let at = if end == StreamEnd::Opener { opener } else { accepter };
        let now = self.schedule.now();
        let id = BrokerId(at.0);
        if is_client(at) {
            for wire in self.network.take_arrived(now, stream, end) {
                self.on_client_message(at, stream, wire)?;
            }
            return Ok(());
        }
        match self.running_broker(id) {
            None => {
                self.schedule.after(RECONNECT_DELAY, SimEvent::Loss(stream, end.other()));
                return Ok(());
            }
            Some(running) if running.is_paused => {
                self.missed.entry(id).or_default().push(SimEvent::Arrival(stream, end));
                return Ok(());
            }
            Some(_) => {}
        }
        let mut is_damaged = false;
        for wire in self.network.take_arrived(now, stream, end) {
            self.trace_message(id, &wire);
            self.with_broker(id, |running, effects| match end {
                StreamEnd::Opener => is_damaged |= !running.receive_as_opener(stream, wire, effects),
                StreamEnd::Accepter => running.receive_as_accepter(stream, BrokerId(opener.0), wire, effects),
            })?;
        }
        if is_damaged {
            self.log(format_args!("broker {id}: what its leader sends is damaged"));
            self.disconnect(stream, end.other());
            self.schedule.after(Duration::ZERO, SimEvent::Loss(stream, end));
        }
        Ok(())
    }

    /// Traces replication messages, except records and progress.
    fn trace_message(&mut self, id: BrokerId, wire: &Message) {
        match wire {
            Message::ToLeader(message @ (FollowerMessage::Follow(_) | FollowerMessage::Unfollow { .. })) => {
                self.log(format_args!("broker {id}: hears {message:?}"));
            }
            Message::ToFollower(
                message @ (LeaderMessage::Accepted { .. }
                | LeaderMessage::Diverging { .. }
                | LeaderMessage::Refused { .. }),
                _,
            ) => self.log(format_args!("broker {id}: hears {message:?}")),
            Message::ToFollower(message @ LeaderMessage::Removals { removed_to, .. }, _)
                if removed_to.0 > 0 =>
            {
                self.coverage.follows_after_removals += 1;
                self.log(format_args!("broker {id}: hears {message:?}"));
            }
            Message::ToFollower(LeaderMessage::Tombstones { end, .. }, _) => {
                self.coverage.tombstone_releases += u64::from(end.0 > 0)
            }
            _ => {}
        }
    }

    pub(super) fn on_stream_lost(&mut self, stream: StreamId, end: StreamEnd) -> Result<(), Violation> {
        let Some((opener, accepter)) = self.network.stream_nodes(stream) else { return Ok(()) };
        let at = if end == StreamEnd::Opener { opener } else { accepter };
        let id = BrokerId(at.0);
        if is_client(at) {
            self.network.close_end(stream, end);
            return self.on_client_stream_lost(at, stream);
        }
        if self.running_broker(id).is_some_and(|running| running.is_paused) {
            self.missed.entry(id).or_default().push(SimEvent::Loss(stream, end));
            return Ok(());
        }
        self.network.close_end(stream, end);
        let mut leader = None;
        self.with_broker(id, |running, effects| leader = running.on_stream_lost(stream, effects))?;
        if let Some(leader) = leader {
            let process = self.process_id(id);
            self.schedule.after(RECONNECT_DELAY, SimEvent::Dial { process, leader });
        }
        Ok(())
    }

    /// A link that is still cut ends its streams.
    pub(super) fn idle_timeout(&mut self, stream: StreamId) {
        let Some((opener, accepter)) = self.network.stream_nodes(stream) else { return };
        if !self.network.is_cut(opener, accepter) && !self.network.is_cut(accepter, opener) {
            return;
        }
        for end in [StreamEnd::Opener, StreamEnd::Accepter] {
            let delay = self.rng.latency(Duration::ZERO, Duration::from_millis(100));
            self.schedule.after(delay, SimEvent::Loss(stream, end));
        }
    }

    pub(super) fn schedule_idle_timeout(&mut self, stream: StreamId) {
        self.schedule.after(STREAM_IDLE_TIMEOUT, SimEvent::IdleTimeout(stream));
    }

    pub(super) fn send_chain_checksums(&mut self, id: BrokerId) -> Result<(), Violation> {
        self.with_broker(id, RunningBroker::send_chain_checksums)?;
        let process = self.process_id(id);
        self.schedule.after(CHAIN_SEND_INTERVAL, SimEvent::SendChains(process));
        Ok(())
    }

    // The controller, and the metadata.

    /// Sends a request to some controller, or times it out if `is_last`.
    pub(super) fn retry_controller_call(&mut self, from: Requester, is_last: bool) -> Result<(), Violation> {
        let (key, request) = match from {
            Requester::Broker(process, number) => {
                let Some(call) = self.calls.get(&(process, number)) else { return Ok(()) };
                let request = call.request.clone();
                let again = SimEvent::TryAgain { from, is_last };
                if self.deliver_or_defer(process, again).is_none() {
                    return Ok(());
                }
                ((process, number), request)
            }
            Requester::Operator(_)
            | Requester::Liveness(_)
            | Requester::Preferred
            | Requester::Second(..) => return Ok(()),
        };
        if is_last {
            return self.on_call_result(key, CallResult::Unknown);
        }
        let (process, _) = key;
        let id = process.0;
        let to = self.pick_controller();
        if let Request::ChangeInSync(change) = &request
            && !self.is_healing
            && self.rng.chance(80)
        {
            let known = self.metadata.0.image().partition(change.partition).cloned();
            let is_new =
                |other: &BrokerId| known.as_ref().is_some_and(|known| !known.in_sync.contains(other));
            let added: Vec<_> = change.in_sync.iter().map(|(other, _)| *other).filter(is_new).collect();
            if let Some(added) = self.rng.pick(&added).copied() {
                let delay = self.crash_during_isr_change(added, id);
                self.schedule.after(delay, SimEvent::Call { to, from, request });
                return Ok(());
            }
        }
        let now = self.schedule.now();
        if let Some(due) = self.network.call_arrival_time(now, broker_node(id), to) {
            self.schedule.at(due, SimEvent::Call { to, from, request });
        }
        Ok(())
    }

    pub(super) fn on_call_result(
        &mut self,
        key: (super::Process, u64),
        answer: CallResult,
    ) -> Result<(), Violation> {
        let Some(call) = self.calls.remove(&key) else { return Ok(()) };
        let id = key.0.0;
        if let CallPurpose::ArchiveHead(partition, epoch) = call.purpose {
            self.on_head_proposed((key.0, partition), epoch, &answer);
        }
        let is_registration = call.purpose == CallPurpose::Register;
        if let CallResult::Applied(Response::ProducerIds { first, count }) = &answer {
            self.coverage.id_blocks += 1;
            self.invariants.check_id_block(*first, *count)?;
        }
        self.with_broker(id, |running, effects| running.on_response(call.purpose, answer, effects))?;
        if is_registration && let Some(running) = &self.brokers[&id].running {
            let registration = running.registration;
            self.log(format_args!("broker {id}: registration {registration:?}"));
        }
        Ok(())
    }

    pub(super) fn send_heartbeat(&mut self, id: BrokerId) -> Result<(), Violation> {
        let process = self.process_id(id);
        self.with_broker(id, RunningBroker::register_and_report)?;
        self.brokers.get_mut(&id).expect("it exists").drain_disk_trace();
        let now = self.schedule.now();
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let Some(running) = running else { return Ok(()) };
        let cannot_write = running.cannot_write(now);
        if let Some((epoch, applied, wants_drain)) = running.heartbeat() {
            let wall = self.read_clocks(id).wall;
            let sync = self.disks.take_time(id);
            let is_sent = |at: &_| self.hosting.is_none() || self.quorum.leader() == Some(*at);
            let controllers: Vec<_> = self.controllers.keys().copied().filter(is_sent).collect();
            for controller in controllers {
                if let Some(due) = self.network.call_arrival_time(now, broker_node(id), controller) {
                    let sent = Heartbeat {
                        process,
                        epoch,
                        applied,
                        wants_drain,
                        cannot_write,
                        sync,
                        sent_at: now,
                        wall,
                    };
                    let arrival = SimEvent::HeartbeatArrives { controller, sent };
                    self.schedule.at(due, arrival);
                }
            }
        }
        self.schedule.after(HEARTBEAT_INTERVAL, SimEvent::Heartbeat(process));
        Ok(())
    }

    pub(super) fn on_broker_heartbeat_response(
        &mut self,
        id: BrokerId,
        epoch: u64,
        is_stale: bool,
        may_stop: bool,
    ) -> Result<(), Violation> {
        let running = self.brokers[&id].running.as_ref().expect("it was heard");
        if running.registration != Some(epoch) {
            return Ok(());
        }
        if is_stale {
            self.log(format_args!("broker {id}: its registration is another process's"));
            return self.with_broker(id, RunningBroker::lose_registration);
        }
        if may_stop && running.wants_drain {
            self.log(format_args!("broker {id}: leads nothing any more, and stops"));
            self.maybe_fill_disk(id);
            return self.with_broker(id, RunningBroker::start_shutdown);
        }
        Ok(())
    }

    pub(super) fn catch_up_metadata(&mut self, id: BrokerId) -> Result<(), Violation> {
        let applied = self.brokers[&id].running.as_ref().expect("it was heard").applied;
        if !self.is_healing && self.metadata_stalls.get(&id).is_some_and(|until| self.schedule.now() < *until)
        {
            return Ok(());
        }
        let entries = self.quorum.committed_from(applied);
        if entries.is_empty() {
            return Ok(());
        }
        if entries.len() > SNAPSHOT_LAG_ENTRIES && self.rng.chance(100) {
            let (metadata, index) = &self.metadata;
            let (position, image) = (metadata.applied_position(), metadata.image().clone());
            let snapshot = Input::Installed { position, image };
            let index = *index;
            self.coverage.snapshots += 1;
            return self.with_broker(id, |running, effects| {
                running.install_snapshot(snapshot, index);
                running.apply_metadata(effects);
            });
        }
        // Entries arrive in batches.
        let count = self.rng.between(1, entries.len() as u64) as usize;
        let entries = entries[..count].to_vec();
        self.with_broker(id, |running, effects| {
            running.apply_entries(&entries);
            running.apply_metadata(effects);
        })
    }

    pub(super) fn start_broker(&mut self, id: BrokerId) -> Result<(), Violation> {
        let broker = self.brokers.get_mut(&id).expect("it exists");
        if broker.running.is_some() {
            return Ok(());
        }
        if self.schedule.now() < broker.down_until {
            self.schedule.at(broker.down_until, SimEvent::Start(id));
            return Ok(());
        }
        if let Some(capacity) = self.options.journal_bytes()
            && let Err(error) = broker.open_journal(capacity)
        {
            broker.disk.kill();
            self.log(format_args!("broker {id}: cannot read its journal: {error}"));
            self.schedule.after(Duration::from_millis(50), SimEvent::Start(id));
            return Ok(());
        }
        // The last applied entries may be lost, and are fetched again.
        let stored = broker.stored;
        let known = stored - self.rng.below(stored.min(5) as u64 + 1) as usize;
        let now = self.read_clocks(id);
        let mut effects = Vec::new();
        let broker = self.brokers.get_mut(&id).expect("it exists");
        let (metadata, index) = &self.metadata;
        let restore = |running: &mut RunningBroker| match self.hosting {
            // The log of a long run has been replaced by snapshots.
            Some(_) => running.install_snapshot(
                Input::Installed { position: metadata.applied_position(), image: metadata.image().clone() },
                *index,
            ),
            None => running.apply_entries(&self.quorum.committed_from(0)[..known]),
        };
        broker.repairs_holes = self.options.repairs_holes;
        // Regression seeds lack these bits, and so keep their runs.
        broker.lingers = self.options.seed > u32::MAX.into() && self.options.seed & 0x1_0000 != 0;
        if self.options.seed & COLD_READS_SEED_BIT != 0 {
            broker.evictions = Some(self.rng.split());
        }
        if self.options.seed > u32::MAX.into() {
            broker.open_logs_max = [0, 2, usize::MAX, usize::MAX][(self.options.seed >> 17) as usize % 4];
        }
        broker.start(now, restore, &mut effects);
        let process = self.process_id(id);
        self.log(format_args!("broker {id}: starts"));
        self.execute_effects(id, effects)?;
        self.schedule.after(Duration::from_millis(1), SimEvent::Heartbeat(process));
        self.schedule.after(Duration::from_millis(1), SimEvent::CatchUp(process));
        self.schedule.after(CHAIN_SEND_INTERVAL, SimEvent::SendChains(process));
        Ok(())
    }
}
