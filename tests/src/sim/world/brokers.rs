//! Broker events: shard rounds, disk tasks, streams, heartbeats and metadata updates.

use std::fmt;
use std::time::Duration;

use quire_broker::simulation::{Event, PartitionHandle, ScrubStep, Task};
use quire_engine::Time;
use quire_engine::controller::proposals::Input;
use quire_engine::controller::{ChangeInSync, Request, Response};
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::{BrokerId, OFFSETS_TOPIC, TopicPartition};

use super::super::broker::{CallResult, Effect, Purpose, Running, Wire};
use super::super::invariants::Violation;
use super::super::network::{End, StreamId};
use super::clients::is_client;
use super::controllers::Requester;
use super::{Call, Heartbeat, IDLE_TIME, SimEvent, World, node};

const HEARTBEAT: Duration = Duration::from_millis(100);
const RECONNECT: Duration = Duration::from_millis(20);
/// The timeout of a request to the controller.
const PROPOSE_TIME_MAX: Duration = Duration::from_millis(900);
/// How often a leader sends followers the chain checksum of one partition.
const CHAIN_SEND_INTERVAL: Duration = Duration::from_millis(300);
/// A broker that lags by more entries may receive a snapshot.
const SNAPSHOT_LAG: usize = 4;

impl World {
    /// Calls `what` on a running broker, and executes the effects.
    pub(super) fn with_broker(
        &mut self,
        id: BrokerId,
        what: impl FnOnce(&mut Running, &mut Vec<Effect>),
    ) -> Result<(), Violation> {
        let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) else {
            return Ok(());
        };
        let mut effects = Vec::new();
        what(running, &mut effects);
        self.execute_all(id, effects)
    }

    /// Executes effects in order. If one ends the process, the rest must not reach its successor.
    fn execute_all(&mut self, id: BrokerId, effects: Vec<Effect>) -> Result<(), Violation> {
        let process = self.process(id);
        for effect in effects {
            if self.process(id) != process {
                break;
            }
            self.execute(id, effect)?;
        }
        Ok(())
    }

    fn execute(&mut self, id: BrokerId, effect: Effect) -> Result<(), Violation> {
        let process = self.process(id);
        match effect {
            Effect::Connect(leader) => {
                let delay = self.rng.wait(Duration::from_micros(100), Duration::from_millis(4));
                self.schedule.after(delay, SimEvent::Dial { process, leader });
            }
            Effect::Disconnect(stream, end) => self.disconnect(stream, end),
            Effect::Send(stream, to, wire) => self.send(stream, to, wire),
            Effect::Run(partition, task) => {
                let longest = if !self.is_healing && self.rng.chance(10) { 600 } else { 15 };
                let delay = self.rng.wait(Duration::from_micros(100), Duration::from_millis(longest));
                let (now, delay) = (self.schedule.now(), delay + self.hangs_for(id));
                if let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) {
                    running.waits(now, now + delay);
                }
                self.schedule.after(delay, SimEvent::Ran { process, partition, task: Box::new(task) });
            }
            Effect::Scrub(step) => {
                let delay = self.rng.wait(Duration::from_micros(100), Duration::from_millis(5));
                self.schedule.after(delay, SimEvent::Scrubbed { process, step });
            }
            Effect::Diverges(partition) => self.suspicions.diverged(id, partition),
            Effect::ReportsItself(partition) => self.note_report(id, partition),
            Effect::Call(purpose, request) => {
                let number = self.next_call;
                self.next_call += 1;
                if let Request::ChangeInSync(change) = &request {
                    self.check_reported(change)?;
                    self.coverage.in_sync_changes += 1;
                    self.log(format_args!("broker {id}: asks {request:?}"));
                }
                let until = self.schedule.now() + PROPOSE_TIME_MAX;
                self.calls.insert((process, number), Call { purpose, request, until });
                let from = Requester::Broker(process, number);
                self.schedule.at(until, SimEvent::TryAgain { from, is_last: true });
                return self.try_again(from, false);
            }
            Effect::Round => {
                let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
                if let Some(running) = running
                    && !std::mem::replace(&mut running.is_round_due, true)
                {
                    let delay = self.rng.wait(Duration::ZERO, Duration::from_micros(300));
                    self.schedule.after(delay, SimEvent::Round(process));
                }
            }
            Effect::Coordinate => self.coordinate_soon(id),
            Effect::GroupResponse(request, answer) if self.is_classic_request(request.0) => {
                self.send_classic_response(request.0, answer)?;
            }
            Effect::GroupResponse(request, answer) => self.send_group_response(id, request, answer),
            Effect::Coordinates(partition, epoch) => self.coordinates(id, partition, epoch),
            Effect::GroupsDiffer(partition) => {
                let what = format!("broker {id} begins with other groups than {partition} has");
                return Err(Violation::Group { what });
            }
            Effect::MemberRemoved => self.coverage.members_removed += 1,
            Effect::Stopped => self.stopped_in_order(id),
        }
        Ok(())
    }

    /// Checks that a leader adds only replicas that reported progress. A replica that is ahead reports none.
    fn check_reported(&self, change: &ChangeInSync) -> Result<(), Violation> {
        let partition = change.partition;
        let Some(running) = &self.brokers[&change.leader].running else { return Ok(()) };
        let known = running.image().partition(partition);
        let Some(known) = known.filter(|known| known.partition_epoch == change.partition_epoch) else {
            return Ok(());
        };
        let mut added = change.in_sync.iter().map(|(id, _)| *id).filter(|id| !known.in_sync.contains(id));
        let silent = added.find(|id| !running.reported.contains(&(partition, *id)));
        silent.map_or(Ok(()), |broker| Err(Violation::Unreported { broker, partition }))
    }

    pub(super) fn round(&mut self, id: BrokerId) -> Result<(), Violation> {
        let now = self.read_clocks(id);
        self.check_stamp(id, now)?;
        self.with_broker(id, |running, effects| {
            running.is_round_due = false;
            running.round(now, effects);
        })?;
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let changed = running.map(Running::take_changed).unwrap_or_default();
        self.schedule_tick(id);
        if changed.is_empty() {
            return Ok(());
        }
        self.observe(id, &changed)?;
        changed.iter().try_for_each(|(handle, _)| self.check_kept(id, handle))?;
        self.follow_unnoticed()?;
        changed.iter().try_for_each(|(handle, _)| self.check_replicas(handle.id()))
    }

    /// After a clean shutdown a log has every committed record that it had synced, or is suspect.
    fn check_kept(&mut self, broker: BrokerId, handle: &PartitionHandle) -> Result<(), Violation> {
        let running = self.brokers.get_mut(&broker).and_then(|broker| broker.running.as_mut());
        let Some(running) = running else { return Ok(()) };
        let (partition, has) = (handle.id(), handle.reader().end_offset());
        match running.closed.remove(&partition) {
            Some(had)
                if has < had && self.invariants.is_synced(partition) && !running.is_suspect(partition) =>
            {
                Err(Violation::Shrunk { broker, partition, had, has })
            }
            _ => Ok(()),
        }
    }

    /// Checks a broker's changed replicas against the history.
    fn observe(
        &mut self,
        id: BrokerId,
        changed: &[(PartitionHandle, Option<Duration>)],
    ) -> Result<(), Violation> {
        let now = self.schedule.now();
        let internal = self.metadata.0.image().topic_named(OFFSETS_TOPIC).map(|topic| topic.id);
        let mut log = |what: fmt::Arguments<'_>| self.trace.iter_mut().for_each(|trace| trace.log(now, what));
        for (handle, retention) in changed {
            let partition = handle.id();
            if self.invariants.observe(now, id, handle, *retention)? {
                if Some(partition.topic) == internal {
                    self.group_log.observe(handle)?;
                }
                let reader = handle.reader();
                let (start, end, high) = (reader.log_start(), reader.end_offset(), reader.high_watermark());
                log(format_args!("broker {id}: {partition} {start}..{high}..{end}"));
            }
            let role = handle.role();
            // A deposed leader may just have exposed more. A rolled-back one leads until a follower reports
            // it.
            for broker in self.brokers.values().filter(|broker| !broker.unnoticed.contains_key(&partition)) {
                if let Some((epoch, knows)) = broker.running.as_ref().and_then(|it| it.settled(partition)) {
                    self.invariants.settled(broker.id, partition, epoch, knows)?;
                }
            }
            if role.is_leading && self.operator.leads(partition, id, role.leader_epoch) {
                self.coverage.elections += 1;
                self.coverage.elections_under_way += u64::from(self.invariants.has_open_writes());
                let (epoch, end) = (role.leader_epoch, handle.reader().end_offset());
                log(format_args!("broker {id}: leads {partition} in epoch {epoch} from {end}"));
            }
        }
        Ok(())
    }

    fn schedule_tick(&mut self, id: BrokerId) {
        let process = self.process(id);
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
        self.round(id)
    }

    pub(super) fn ran(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        task: Task,
    ) -> Result<(), Violation> {
        if let Task::Open { readers: Some(_), .. } = &task {
            // A failed log is recovered as after a crash, and may come back shorter than its high watermark.
            // That is safe only while the replica is suspect. The storage's `failed_syncs.rs` checks that
            // synced records survive.
            if !self
                .running(id)
                .is_some_and(|running| running.is_suspect(partition) || !running.holds(partition))
            {
                return Err(Violation::TrustedAfterFailure { broker: id, partition });
            }
            self.invariants.forget_log(id, partition);
        }
        self.note_task(id, partition, &task);
        let is_replaced = matches!(task, Task::Replace { .. });
        let at_risk = self.frames_at_risk(id, partition, &task);
        let done = task.run();
        self.check_copies_left(id, partition, at_risk)?;
        self.with_broker(id, |running, effects| {
            if is_replaced {
                // The controller stopped counting on the replica before its files were removed.
                running.closed.remove(&partition);
            }
            running.events.push(Event::Done(partition, done));
            effects.push(Effect::Round);
        })
    }

    pub(super) fn scrubbed(&mut self, id: BrokerId, step: ScrubStep) -> Result<(), Violation> {
        let event = Event::Scrubbed(step.run());
        self.with_broker(id, |running, effects| {
            running.events.push(event);
            effects.push(Effect::Round);
        })
    }

    // Streams.

    pub(super) fn dial(&mut self, id: BrokerId, leader: BrokerId) -> Result<(), Violation> {
        if self.metadata.0.image().is_removed(leader) {
            return Ok(());
        }
        let (here, there) = (node(id), node(leader));
        let is_cut = self.network.is_cut(here, there) || self.network.is_cut(there, here);
        if is_cut || self.brokers.get(&leader).is_none_or(|broker| broker.running.is_none()) {
            let process = self.process(id);
            let delay = self.rng.wait(RECONNECT, RECONNECT * 8);
            self.schedule.after(delay, SimEvent::Dial { process, leader });
            return Ok(());
        }
        let stream = self.network.open(here, there);
        self.with_broker(id, |running, effects| running.linked(leader, stream, effects))
    }

    pub(super) fn disconnect(&mut self, stream: StreamId, end: End) {
        self.network.end(stream, end);
        let delay = self.rng.wait(Duration::from_micros(50), Duration::from_millis(5));
        self.schedule.after(delay, SimEvent::Loss(stream, end.other()));
    }

    pub(super) fn send(&mut self, stream: StreamId, to: End, wire: Wire) {
        let now = self.schedule.now();
        if let Some(due) = self.network.send(now, stream, to, wire) {
            self.schedule.at(due, SimEvent::Arrival(stream, to));
        }
    }

    pub(super) fn arrival(&mut self, stream: StreamId, end: End) -> Result<(), Violation> {
        let Some((opener, accepter)) = self.network.nodes(stream) else { return Ok(()) };
        let at = if end == End::Opener { opener } else { accepter };
        let now = self.schedule.now();
        let id = BrokerId(at.0);
        if is_client(at) {
            for wire in self.network.arrived(now, stream, end) {
                self.client_receives(at, stream, wire)?;
            }
            return Ok(());
        }
        match self.running(id) {
            None => {
                self.schedule.after(RECONNECT, SimEvent::Loss(stream, end.other()));
                return Ok(());
            }
            Some(running) if running.is_paused => {
                self.missed.entry(id).or_default().push(SimEvent::Arrival(stream, end));
                return Ok(());
            }
            Some(_) => {}
        }
        let mut is_damaged = false;
        for wire in self.network.arrived(now, stream, end) {
            self.trace_message(id, &wire);
            self.with_broker(id, |running, effects| match end {
                End::Opener => is_damaged |= !running.receive_as_opener(stream, wire, effects),
                End::Accepter => running.receive_as_accepter(stream, BrokerId(opener.0), wire, effects),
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
    fn trace_message(&mut self, id: BrokerId, wire: &Wire) {
        match wire {
            Wire::ToLeader(message @ (FollowerMessage::Follow(_) | FollowerMessage::Unfollow { .. })) => {
                self.log(format_args!("broker {id}: hears {message:?}"));
            }
            Wire::ToFollower(
                message @ (LeaderMessage::Accepted { .. }
                | LeaderMessage::Diverging { .. }
                | LeaderMessage::Refused { .. }),
                _,
            ) => self.log(format_args!("broker {id}: hears {message:?}")),
            Wire::ToFollower(LeaderMessage::Tombstones { end, .. }, _) => {
                self.coverage.tombstone_releases += u64::from(end.0 > 0)
            }
            _ => {}
        }
    }

    pub(super) fn loss(&mut self, stream: StreamId, end: End) -> Result<(), Violation> {
        let Some((opener, accepter)) = self.network.nodes(stream) else { return Ok(()) };
        let at = if end == End::Opener { opener } else { accepter };
        let id = BrokerId(at.0);
        if is_client(at) {
            self.network.end(stream, end);
            return self.client_loses(at, stream);
        }
        if self.running(id).is_some_and(|running| running.is_paused) {
            self.missed.entry(id).or_default().push(SimEvent::Loss(stream, end));
            return Ok(());
        }
        self.network.end(stream, end);
        let mut leader = None;
        self.with_broker(id, |running, effects| leader = running.unlinked(stream, effects))?;
        if let Some(leader) = leader {
            let process = self.process(id);
            self.schedule.after(RECONNECT, SimEvent::Dial { process, leader });
        }
        Ok(())
    }

    /// A link that is still cut ends its streams.
    pub(super) fn idle_timeout(&mut self, stream: StreamId) {
        let Some((opener, accepter)) = self.network.nodes(stream) else { return };
        if !self.network.is_cut(opener, accepter) && !self.network.is_cut(accepter, opener) {
            return;
        }
        for end in [End::Opener, End::Accepter] {
            let delay = self.rng.wait(Duration::ZERO, Duration::from_millis(100));
            self.schedule.after(delay, SimEvent::Loss(stream, end));
        }
    }

    pub(super) fn idle_soon(&mut self, stream: StreamId) {
        self.schedule.after(IDLE_TIME, SimEvent::IdleTimeout(stream));
    }

    pub(super) fn send_chains(&mut self, id: BrokerId) -> Result<(), Violation> {
        self.with_broker(id, Running::send_chains)?;
        let process = self.process(id);
        self.schedule.after(CHAIN_SEND_INTERVAL, SimEvent::SendChains(process));
        Ok(())
    }

    // The controller, and the metadata.

    /// Sends a request to some controller, or times it out if `is_last`.
    pub(super) fn try_again(&mut self, from: Requester, is_last: bool) -> Result<(), Violation> {
        let (key, request) = match from {
            Requester::Broker(process, number) => {
                let Some(call) = self.calls.get(&(process, number)) else { return Ok(()) };
                let request = call.request.clone();
                let again = SimEvent::TryAgain { from, is_last };
                if self.deliverable(process, again).is_none() {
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
            return self.call_ended(key, CallResult::Unknown);
        }
        let (process, _) = key;
        let id = process.0;
        let to = self.some_controller();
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
        if let Some(due) = self.network.call(now, node(id), to) {
            self.schedule.at(due, SimEvent::Call { to, from, request });
        }
        Ok(())
    }

    pub(super) fn call_ended(
        &mut self,
        key: (super::Process, u64),
        answer: CallResult,
    ) -> Result<(), Violation> {
        let Some(call) = self.calls.remove(&key) else { return Ok(()) };
        let id = key.0.0;
        let is_registration = call.purpose == Purpose::Register;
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

    pub(super) fn heartbeat(&mut self, id: BrokerId) -> Result<(), Violation> {
        let process = self.process(id);
        self.with_broker(id, Running::beat)?;
        self.brokers.get_mut(&id).expect("it exists").watch_disk();
        let now = self.schedule.now();
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let Some(running) = running else { return Ok(()) };
        let cannot_write = running.cannot_write(now);
        if let Some((epoch, applied, wants_drain)) = running.heartbeat() {
            let wall = self.read_clocks(id).wall;
            let is_sent = |at: &_| self.hosting.is_none() || self.quorum.leader() == Some(*at);
            let controllers: Vec<_> = self.controllers.keys().copied().filter(is_sent).collect();
            for controller in controllers {
                if let Some(due) = self.network.call(now, node(id), controller) {
                    let sent =
                        Heartbeat { process, epoch, applied, wants_drain, cannot_write, sent_at: now, wall };
                    let arrival = SimEvent::HeartbeatArrives { controller, sent };
                    self.schedule.at(due, arrival);
                }
            }
        }
        self.schedule.after(HEARTBEAT, SimEvent::Heartbeat(process));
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
            return self.with_broker(id, Running::lose_registration);
        }
        if may_stop && running.wants_drain {
            self.log(format_args!("broker {id}: leads nothing any more, and stops"));
            self.may_close_without_room(id);
            return self.with_broker(id, Running::close);
        }
        Ok(())
    }

    pub(super) fn catch_up(&mut self, id: BrokerId) -> Result<(), Violation> {
        let applied = self.brokers[&id].running.as_ref().expect("it was heard").applied;
        if !self.is_healing && self.metadata_stalls.get(&id).is_some_and(|until| self.schedule.now() < *until)
        {
            return Ok(());
        }
        let entries = self.quorum.committed_from(applied);
        if entries.is_empty() {
            return Ok(());
        }
        if entries.len() > SNAPSHOT_LAG && self.rng.chance(100) {
            let (metadata, index) = &self.metadata;
            let (position, image) = (metadata.applied(), metadata.image().clone());
            let snapshot = Input::Installed { position, image };
            let index = *index;
            self.coverage.snapshots += 1;
            return self.with_broker(id, |running, effects| {
                running.install(snapshot, index);
                running.follow_metadata(effects);
            });
        }
        // Entries arrive in batches.
        let count = self.rng.between(1, entries.len() as u64) as usize;
        let entries = entries[..count].to_vec();
        self.with_broker(id, |running, effects| {
            running.apply_entries(&entries);
            running.follow_metadata(effects);
        })
    }

    pub(super) fn start(&mut self, id: BrokerId) -> Result<(), Violation> {
        let broker = self.brokers.get_mut(&id).expect("it exists");
        if broker.running.is_some() {
            return Ok(());
        }
        if self.schedule.now() < broker.down_until {
            self.schedule.at(broker.down_until, SimEvent::Start(id));
            return Ok(());
        }
        // The last applied entries may be lost, and are fetched again.
        let stored = broker.stored;
        let known = stored - self.rng.below(stored.min(5) as u64 + 1) as usize;
        let now = self.read_clocks(id);
        let mut effects = Vec::new();
        let broker = self.brokers.get_mut(&id).expect("it exists");
        let (metadata, index) = &self.metadata;
        let restore = |running: &mut Running| match self.hosting {
            // The log of a long run has been replaced by snapshots.
            Some(_) => running.install(
                Input::Installed { position: metadata.applied(), image: metadata.image().clone() },
                *index,
            ),
            None => running.apply_entries(&self.quorum.committed_from(0)[..known]),
        };
        broker.start(now, restore, &mut effects);
        let process = self.process(id);
        self.log(format_args!("broker {id}: starts"));
        self.execute_all(id, effects)?;
        self.schedule.after(Duration::from_millis(1), SimEvent::Heartbeat(process));
        self.schedule.after(Duration::from_millis(1), SimEvent::CatchUp(process));
        self.schedule.after(CHAIN_SEND_INTERVAL, SimEvent::SendChains(process));
        Ok(())
    }
}
