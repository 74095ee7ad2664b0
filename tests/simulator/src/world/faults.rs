//! The faults of every run, and their end.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quire_protocol::{BrokerId, CollectBTree};
use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, SimDisk, Survival};

use super::super::broker::{Broker, DATA_DIR, RunningBroker};
use super::super::invariants::Violation;
use super::super::network::Node;
use super::readers::STANDALONE_READER;
use super::{SimEvent, World, broker_node};

/// A kind of unclean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// The process is killed; the page cache survives.
    Kill,
    /// Any part of the unsynced data may survive.
    PowerLoss,
    /// The machine returns with an empty disk.
    Wipe,
}

impl World {
    pub(super) fn inject_fault(&mut self) -> Result<(), Violation> {
        if self.is_healing {
            return Ok(());
        }
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let id = *self.rng.pick(&ids).expect("there are brokers");
        match self.rng.below(22) {
            0 | 1 => self.crash(id, Crash::Kill),
            2 | 3 => self.crash(id, Crash::PowerLoss),
            4 => {
                // Sometimes all brokers lose power at once.
                if self.rng.chance(300) {
                    ids.iter().for_each(|id| self.crash(*id, Crash::PowerLoss));
                }
            }
            5 => {
                if self.rng.chance(250) {
                    self.crash(id, Crash::Wipe);
                }
            }
            6 | 7 => self.pause_broker(id),
            8..=10 => self.cut_links(id, &ids),
            11 | 12 => self.heal_network(),
            13 | 14 => self.elect_controller()?,
            15 | 16 => self.stall_metadata_log(),
            17 => {
                self.quorum.depose_leader();
                self.log(format_args!("the controllers are without a leader"));
                let delay = self.rng.latency(Duration::from_millis(10), Duration::from_millis(600));
                self.schedule.after(delay, SimEvent::ElectController);
            }
            18 => self.fail_disk(id),
            19 => self.restart_cleanly(id)?,
            _ => self.corrupt_log(),
        }
        let mean = self.options.fault_every;
        let delay = self.rng.latency(mean / 4, mean * 4);
        self.schedule.after(delay, SimEvent::Fault);
        Ok(())
    }

    /// Stalls commits and elects another controller, which receives requests before it has applied its log.
    fn stall_metadata_log(&mut self) {
        let lasts = self.rng.latency(Duration::from_millis(20), Duration::from_millis(300));
        self.commits_from = self.schedule.now() + lasts;
        self.log(format_args!("nothing is committed for {lasts:?}"));
        let delay = self.rng.latency(Duration::from_millis(5), lasts / 2);
        self.schedule.after(delay, SimEvent::ElectController);
    }

    /// Crashes a replica while the request to add it to the ISR is in flight. It restarts cut off from its
    /// leader. Returns the request's delay.
    pub(super) fn crash_during_isr_change(&mut self, added: BrokerId, leader: BrokerId) -> Duration {
        let crash = if self.rng.chance(400) { Crash::Wipe } else { Crash::PowerLoss };
        self.crash(added, crash);
        self.network.cut(broker_node(added), broker_node(leader));
        self.network.cut(broker_node(leader), broker_node(added));
        self.schedule.after(Duration::from_millis(5), SimEvent::Start(added));
        // Long enough to register, and shorter than the request's timeout.
        Duration::from_millis(self.rng.between(50, 850))
    }

    /// Makes an upcoming write or sync fail.
    fn fail_disk(&mut self, id: BrokerId) {
        let fault = match self.rng.below(3) {
            0 => Fault::WriteFails { nth: self.rng.between(1, 4) },
            _ => Fault::SyncFails { nth: self.rng.between(1, 4) },
        };
        self.log(format_args!("broker {id}: {fault:?}"));
        self.brokers[&id].disk.inject(fault);
        self.coverage.disk_faults += 1;
    }

    /// Flips a bit in a log. Only one broker is affected, so that intact copies remain.
    fn corrupt_log(&mut self) {
        let Some(id) = self.options.damaged else { return };
        let disk = self.brokers[&id].disk.clone();
        let mut files = log_files(&disk);
        // A ring counts as several files, because it holds frames of all logs.
        let rings = disk
            .list(Path::new(DATA_DIR))
            .unwrap_or_default()
            .into_iter()
            .filter(|name| name.starts_with("journal-"));
        files.extend(rings.flat_map(|name| vec![Path::new(DATA_DIR).join(name); 8]));
        let Some(path) = self.rng.pick(&files).cloned() else { return };
        let Ok(len) = disk.open(&path, OpenMode::Read).and_then(|file| file.len()) else {
            return;
        };
        // Files are preallocated; the data is at the start.
        let end = len.min(if self.rng.chance(500) { 2_000 } else { 20_000 });
        if end == 0 {
            return;
        }
        let position = self.rng.below(end);
        self.flip_bit(id, &path, position);
    }

    /// Flips a bit where it is hardest to detect: in the last frame of a log without a clean marker.
    fn damage_unmarked_end(&mut self, id: BrokerId) {
        let disk = self.brokers[&id].disk.clone();
        let mut segments = log_files(&disk);
        segments.retain(|path| {
            path.extension().is_some_and(|extension| extension == "log")
                && disk.open(&path.with_file_name("clean"), OpenMode::Read).is_err()
        });
        let of_logs = segments.chunk_by(|one, next| one.parent() == next.parent());
        let ends: Vec<_> = of_logs
            .filter_map(|log| {
                log.iter().rev().find_map(|path| Some((path, last_nonzero_position(&disk, path)?)))
            })
            .collect();
        if let Some((path, position)) = self.rng.pick(&ends) {
            self.flip_bit(id, path, *position);
        }
    }

    fn flip_bit(&mut self, id: BrokerId, path: &Path, position: u64) {
        let bit = self.rng.below(8) as u8;
        self.log(format_args!("broker {id}: bit {bit} of byte {position} of {} flips", path.display()));
        self.brokers[&id].disk.flip_bit(path, position, bit);
        self.coverage.flips += 1;
    }

    pub(super) fn crash(&mut self, id: BrokerId, crash: Crash) {
        let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut()) else {
            return;
        };
        if self.options.damaged == Some(id) && crash != Crash::Wipe {
            // After a crash, a damaged tail looks like a torn write, and acknowledged records would be
            // truncated unnoticed. So this broker shuts down cleanly.
            running.wants_drain = true;
            return;
        }
        self.log(format_args!("broker {id}: {crash:?}"));
        self.on_process_exit(id);
        let seed = self.rng.below(u64::MAX);
        let survival = match self.rng.below(3) {
            0 => Survival::Nothing,
            _ => Survival::Random,
        };
        let broker = self.brokers.get_mut(&id).expect("it exists");
        broker.has_crashed = true;
        match crash {
            Crash::Kill => broker.disk.kill(),
            Crash::PowerLoss => {
                broker.disk.crash(&CrashOptions { data: survival, names: survival });
            }
            Crash::Wipe => broker.replace_disk(seed),
        }
        self.coverage.crashes += 1;
        self.coverage.power_losses += u64::from(crash == Crash::PowerLoss);
        self.coverage.wipes += u64::from(crash == Crash::Wipe);
        let delay = self.rng.latency(Duration::from_millis(5), Duration::from_millis(1500));
        self.schedule.after(delay, SimEvent::Start(id));
    }

    /// Cleans up after a process: its streams, requests and queued events.
    pub(super) fn on_process_exit(&mut self, id: BrokerId) {
        self.stop_hosted_controller(id);
        let process = self.process_id(id);
        self.brokers.get_mut(&id).expect("it exists").on_process_exit();
        self.archive.forget_process(process);
        self.missed.remove(&id);
        self.calls.retain(|(asked, _), _| *asked != process);
        self.invariants.forget_broker_logs(id);
        for (stream, end) in self.network.disconnect_node(broker_node(id)) {
            let delay = self.rng.latency(Duration::from_millis(1), super::STREAM_IDLE_TIMEOUT);
            self.schedule.after(delay, SimEvent::Loss(stream, end));
        }
    }

    pub(super) fn restart_cleanly(&mut self, id: BrokerId) -> Result<(), Violation> {
        if let Some(running) = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut())
            && !running.is_paused
        {
            running.wants_drain = true;
            self.log(format_args!("broker {id}: is to stop"));
        }
        Ok(())
    }

    pub(super) fn on_clean_shutdown(&mut self, id: BrokerId) {
        self.log(format_args!("broker {id}: stopped in order"));
        let broker = self.brokers.get_mut(&id).expect("it exists");
        broker.closed = broker.running.as_ref().map(RunningBroker::safe_ends).unwrap_or_default();
        if let Some(journal) = &broker.journal {
            // After a failure the next start finds the ring.
            let _ = journal.close();
        }
        self.on_process_exit(id);
        self.brokers[&id].disk.kill();
        if self.options.damaged == Some(id) && !self.is_healing {
            self.damage_unmarked_end(id);
        }
        self.coverage.rolls += 1;
        let delay = self.rng.latency(Duration::from_millis(5), Duration::from_millis(300));
        self.schedule.after(delay, SimEvent::Start(id));
    }

    fn pause_broker(&mut self, id: BrokerId) {
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let Some(running) = running.filter(|running| !running.is_paused) else { return };
        running.is_paused = true;
        self.log(format_args!("broker {id}: paused"));
        let delay = self.rng.latency(Duration::from_millis(10), Duration::from_millis(2000));
        self.schedule.after(delay, SimEvent::Resume(id));
    }

    pub(super) fn resume(&mut self, id: BrokerId) {
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let was_paused = |running: &mut RunningBroker| std::mem::take(&mut running.is_paused);
        if !running.is_some_and(was_paused) {
            return;
        }
        self.log(format_args!("broker {id}: goes on"));
        for event in self.missed.remove(&id).unwrap_or_default() {
            self.schedule.after(Duration::ZERO, event);
        }
    }

    fn cut_links(&mut self, id: BrokerId, ids: &[BrokerId]) {
        let both_ways = self.rng.chance(500);
        let clients = (0..self.options.clients).map(|client| Node(300 + client));
        let consumers = std::iter::once(STANDALONE_READER).chain(self.member_nodes());
        let others = ids.iter().filter(|other| **other != id).map(|other| (broker_node(*other), 600));
        let controllers = self.controllers.keys().map(|controller| (*controller, 300));
        let ends: Vec<(Node, u64)> =
            others.chain(controllers).chain(clients.chain(consumers).map(|client| (client, 300))).collect();
        for (other, chance) in ends {
            if self.rng.chance(chance) {
                self.network.cut(broker_node(id), other);
                if both_ways {
                    self.network.cut(other, broker_node(id));
                }
                for stream in self.network.streams_between(broker_node(id), other) {
                    self.schedule_idle_timeout(stream);
                }
            }
        }
        self.coverage.cuts += 1;
        self.log(format_args!("broker {id}: cut off{}", if both_ways { "" } else { ", one way" }));
    }

    pub(super) fn heal_network(&mut self) {
        self.network.heal();
        self.log(format_args!("the links are whole"));
        for (stream, end, due) in self.network.pending_arrivals() {
            self.schedule.at(due, SimEvent::Arrival(stream, end));
        }
    }

    pub(super) fn end_all_faults(&mut self) -> Result<(), Violation> {
        self.is_healing = true;
        self.disks.end_hangs();
        self.commits_from = self.schedule.now();
        self.set_clocks_right();
        self.log(format_args!("the faults are over"));
        self.network.conditions.loss_per_mille = 0;
        self.network.conditions.stray_per_mille = 0;
        self.heal_network();
        self.heal_members();
        self.heal_consumers();
        self.schedule.after(Duration::ZERO, SimEvent::ElectController);
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        for id in ids {
            self.schedule.after(Duration::from_millis(1), SimEvent::Resume(id));
            self.brokers[&id].disk.heal();
            self.free_disk_space(id);
            self.schedule.after(Duration::from_millis(5), SimEvent::Start(id));
        }
        Ok(())
    }
}

impl World {
    /// Restarts the brokers that have a failed log, as an operator would.
    pub(super) fn restart_failed_brokers(&mut self) {
        let failed = |broker: &Broker| broker.running.as_ref().is_some_and(RunningBroker::has_offline_log);
        let ids: Vec<BrokerId> =
            self.brokers.iter().filter(|(_, broker)| failed(broker)).map(|(id, _)| *id).collect();
        for id in ids {
            self.crash(id, Crash::Kill);
        }
    }

    /// Stops brokers whose leaderships cannot move, as after `broker.drain_ms`.
    pub(super) fn end_drains(&mut self) -> Result<(), Violation> {
        let image = self.metadata.0.image();
        let drains = |id: &BrokerId| self.running_broker(*id).is_some_and(|running| running.wants_drain);
        let partitions = image.replicated_topics().flat_map(|topic| &topic.partitions);
        let stuck =
            partitions.filter(|partition| !partition.in_sync.iter().any(|id| image.is_fully_active(*id)));
        let ids: BTreeSet<BrokerId> =
            stuck.filter_map(|partition| partition.leader).filter(drains).collect_set();
        ids.into_iter().try_for_each(|id| self.with_broker(id, RunningBroker::start_shutdown))
    }
}

fn log_files(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let topics = Path::new(super::super::broker::TOPICS_DIR);
    for topic in disk.list(topics).unwrap_or_default() {
        for partition in disk.list(&topics.join(&topic)).unwrap_or_default() {
            let dir = topics.join(&topic).join(&partition);
            let names = disk.list(&dir).unwrap_or_default();
            files.extend(names.iter().map(|name| dir.join(name)).filter(|path| path.extension().is_some()));
        }
    }
    files.sort();
    files
}

fn last_nonzero_position(disk: &SimDisk, path: &Path) -> Option<u64> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_exact_at(0, &mut bytes).ok()?;
    bytes.iter().rposition(|byte| *byte != 0).map(|position| position as u64)
}
