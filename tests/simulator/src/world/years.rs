//! Years pass in a cluster of three. The nights are skipped: only heartbeats would happen in them.
//!
//! | how often | what happens |
//! |---|---|
//! | daily | a service is deployed: a new producer, and a new member of its group |
//! | daily | a job brings a topic and a group of its own, and yesterday's topic is deleted |
//! | weekly | a broker is restarted in order; the files of a deleted topic cannot be removed at first |
//! | every four weeks | the controller, which leads nearly everything, is killed |
//! | every eight weeks | a broker is lost; another joins, and its replicas are rebuilt there |
//!
//! The first broker is never restarted, so that its memory shows every leak. It only follows the groups' log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::{Reassign, Request};
use quire_protocol::{BrokerId, OFFSETS_TOPIC, limits};
use quire_storage::disk::{Disk, SimDisk};

use super::super::broker::{RunningBroker, TOPICS_DIR};
use super::super::invariants::Violation;
use super::super::member::Member;
use super::footprint::{Footprint, all_batches};
use super::hosting::controller_of;
use super::operators::topic_name;
use super::{Coverage, SimEvent, World};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Without this setting a job's offsets in a lasting topic stay, up to [`limits::GROUPS_MAX`] groups.
const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const FIRST_BROKER: BrokerId = BrokerId(1);
/// The number of the permanent topic. Each day's topic has the number of the day.
const PERMANENT_TOPIC: usize = 0;
/// The members of the service's group and of the job's.
const SERVICE_MEMBER: usize = 0;
const JOB_MEMBER: usize = 1;

/// The measurements of a run, each with its day.
#[derive(Debug, Default)]
pub struct Measurements {
    /// The brokers' resource usage, measured once a week.
    pub footprint: Vec<(usize, Footprint)>,
    /// The cost of a failover, measured every four weeks.
    pub failovers: Vec<(usize, FailoverCost)>,
    /// Brokers that were lost and replaced.
    pub replaced: u64,
    /// Deleted topics whose removal needed a retry.
    pub removals_retried: u64,
    /// Everything else that happened.
    pub coverage: Coverage,
    /// The process of the broker that was never restarted. Dropping it frees the memory that the broker has kept.
    pub oldest_process: Option<Process>,
    /// That broker's disk, which therefore does not count as memory.
    pub oldest_disk: Option<SimDisk>,
}

/// A broker's shard, coordinators and metadata.
#[derive(Debug)]
pub struct Process {
    _running: RunningBroker,
}

/// The cost of a killed leader, until records are acknowledged, read and committed by a group again.
#[derive(Debug, Clone, Copy)]
pub struct FailoverCost {
    /// Virtual time.
    pub time: Duration,
    /// Messages, disk jobs and timers.
    pub steps: u64,
    /// The bytes that the other brokers wrote.
    pub bytes_written: u64,
    /// The records that the new coordinators read.
    pub records_loaded: u64,
    /// The size of the logs that the new coordinators read.
    pub bytes_loaded: u64,
}

/// Simulates `days` days.
///
/// # Errors
/// The violated invariant, or the step that timed out.
pub fn run(days: usize, seed: u64) -> Result<Measurements, String> {
    World::run_script(seed, |world| {
        let mut measurements = Measurements::default();
        world.bootstrap_cluster()?;
        for day in 1..=days {
            world.skip_time(DAY);
            world.run_day(day, &mut measurements)?;
        }
        world.restart_ended_member(SERVICE_MEMBER);
        world.restart_ended_member(JOB_MEMBER);
        world.members[SERVICE_MEMBER].topics = world.members[JOB_MEMBER].topics.clone();
        world.run_final_checks()?;

        let oldest = world.brokers.remove(&FIRST_BROKER).expect("it is never replaced");
        let oldest_process = oldest.running.map(|running| Process { _running: running });
        Ok(Measurements {
            coverage: world.coverage.clone(),
            oldest_process,
            oldest_disk: Some(oldest.disk),
            ..measurements
        })
    })
}

impl World {
    fn bootstrap_cluster(&mut self) -> Result<(), Violation> {
        self.offsets_retention = Some(OFFSETS_RETENTION);
        (0..3).try_for_each(|_| self.add_broker().map(drop))?;
        self.wait_for_voters(3)?;
        self.create_offsets_topic();
        self.create_topic(PERMANENT_TOPIC, 2, 3)?;
        for number in [SERVICE_MEMBER, JOB_MEMBER] {
            self.members.push(Member::new(
                number as u32,
                "billing".into(),
                vec![topic_name(PERMANENT_TOPIC).into()],
            ));
            self.stop_member(number, false);
            self.schedule.after(Duration::ZERO, SimEvent::MemberWakes(number));
        }
        self.wait_until("the groups have a log", |world| world.image().topic_named(OFFSETS_TOPIC).is_some())?;
        self.arrange_leaders().map(drop)
    }

    fn run_day(&mut self, day: usize, measurements: &mut Measurements) -> Result<(), Violation> {
        if day.is_multiple_of(7) {
            self.delete_with_failing_removal(day - 1)?;
            measurements.removals_retried += 1;
        } else if day > 1 {
            self.submit(Request::DeleteTopic { name: topic_name(day - 1) });
        }
        self.create_topic(day, 1, 3)?;
        self.wait_in_sync()?;
        self.replace_client(0);
        self.members[JOB_MEMBER].group = format!("job-{day:04}").into();
        self.members[JOB_MEMBER].topics =
            [PERMANENT_TOPIC, day].map(|topic| Arc::from(topic_name(topic))).into();
        self.restart_ended_member(SERVICE_MEMBER);
        self.restart_ended_member(JOB_MEMBER);
        self.produce_and_consume(day)?;
        if day.is_multiple_of(28) {
            measurements.failovers.push((day, self.fail_over(day)?));
        }
        self.stop_member(SERVICE_MEMBER, true);
        // Every other job dies without leaving its group.
        self.stop_member(JOB_MEMBER, day.is_multiple_of(2));
        self.wait_until("the service has left its group", |world| {
            world.group_log.members("billing").is_empty()
        })?;
        if day % 7 == 3 {
            self.restart_and_wait(self.other_brokers()[day % 2])?;
        }
        if day % 56 == 32 {
            self.replace_broker(self.other_brokers()[0])?;
            measurements.replaced += 1;
        }
        self.run_until_ready(|world| world.why_logs_are_not_healed())?;
        if day % 7 == 2 {
            measurements.footprint.push((day, self.measure_footprint()));
        }
        Ok(())
    }

    /// Writes to every partition, and waits until both groups have committed all of it.
    fn produce_and_consume(&mut self, day: usize) -> Result<(), Violation> {
        for target in [(PERMANENT_TOPIC, 0), (PERMANENT_TOPIC, 1), (day, 0)] {
            self.write_record(0, target, 100)?;
        }
        self.wait_until("all writes are answered", |world| !world.invariants.has_open_writes())?;
        self.wait_until("the groups have committed everything", |world| {
            world.members.iter().all(|member| {
                // The lasting topic has two partitions.
                let owned = member
                    .owned_partitions(world.schedule.now())
                    .filter(|it| it.len() == member.topics.len() + 1);
                owned.is_some_and(|owned| owned.iter().all(|id| world.has_committed_all(member, *id)))
            })
        })
    }

    /// Deletes a topic whose removal fails at first, because a log contains a directory.
    fn delete_with_failing_removal(&mut self, topic: usize) -> Result<(), Violation> {
        let (id, _) = World::partitions_of(self.image(), topic).expect("it was created yesterday");
        let (disk, obstacle) = (
            self.brokers[&FIRST_BROKER].disk.clone(),
            Path::new(TOPICS_DIR).join(format!("{id}/0/in-the-way")),
        );
        disk.create_dir_all(&obstacle).expect("the disk has room");
        self.submit(Request::DeleteTopic { name: topic_name(topic) });
        self.wait_until("the removal fails", |world| {
            world.running_broker(FIRST_BROKER).is_some_and(|it| it.has_failed_removal())
        })?;
        disk.remove_dir(&obstacle).expect("it is empty");
        self.wait_until("the removal is confirmed", |world| world.image().deleted_topic(id).is_none())
    }

    /// All brokers but the first, oldest first.
    fn other_brokers(&self) -> Vec<BrokerId> {
        self.brokers.keys().copied().filter(|id| *id != FIRST_BROKER).collect()
    }

    /// The first broker leads one lasting partition. The broker that is returned leads all others.
    fn arrange_leaders(&mut self) -> Result<BrokerId, Violation> {
        let others = self.other_brokers();
        let (lasting, _) = World::partitions_of(self.image(), PERMANENT_TOPIC).expect("it lasts");
        for partition in self.partitions() {
            let mut order = vec![others[0], others[1], FIRST_BROKER];
            order.rotate_right(usize::from(partition == World::partition_id(lasting, 0)));
            let reassign = Request::Reassign(Reassign { partition, replicas: Some(order.clone()) });
            self.submit_until(&reassign, |image| {
                image.partition(partition).is_some_and(|it| it.replicas == order)
            })?;
        }
        self.submit_until(&Request::ElectPreferred { partitions: Vec::new() }, |image| {
            image.topics().flat_map(|topic| &topic.partitions).all(|it| it.leader == Some(it.replicas[0]))
        })?;
        Ok(others[0])
    }

    fn fail_over(&mut self, day: usize) -> Result<FailoverCost, Violation> {
        let victim = self.arrange_leaders()?;
        if self.active_controller_broker() != Some(victim) {
            self.make_leader(controller_of(victim))?;
        }
        self.produce_and_consume(day)?;
        let written =
            |world: &World| world.brokers.values().map(|it| it.disk.counters().bytes_written).sum::<u64>();
        let before = (self.schedule.now(), self.coverage.steps, written(self));
        self.on_process_exit(victim);
        self.brokers[&victim].disk.kill();
        self.produce_and_consume(day)?;
        let logs = self.partitions().into_iter().filter(|id| self.is_internal(*id));
        let loaded: Vec<_> =
            logs.filter_map(|id| self.partition_handle(self.image().partition(id)?.leader?, id)).collect();
        let failover = FailoverCost {
            time: self.schedule.now().since(before.0),
            steps: self.coverage.steps - before.1,
            bytes_written: written(self) - before.2,
            records_loaded: loaded.iter().flat_map(all_batches).flatten().count() as u64,
            bytes_loaded: loaded.iter().map(|handle| handle.reader().size_bytes()).sum(),
        };
        self.start_broker(victim)?;
        self.wait_in_sync()?;
        Ok(failover)
    }

    fn restart_and_wait(&mut self, id: BrokerId) -> Result<(), Violation> {
        let process = self.process_id(id);
        if self.active_controller_broker() == Some(id) {
            self.transfer_raft_leadership()?;
        }
        self.restart_cleanly(id)?;
        self.wait_until("the broker has stopped", |world| world.process_id(id) != process)?;
        self.wait_in_sync()
    }

    fn replace_broker(&mut self, lost: BrokerId) -> Result<(), Violation> {
        self.lose_broker(lost);
        self.wait_until("the lost broker is fenced", |world| !world.image().is_active(lost))?;
        self.add_broker()?;
        self.run_for(Duration::from_millis(300))?;
        self.skip_time(limits::REBUILD_AFTER_DEFAULT);
        self.wait_for_voters(3)?;
        self.wait_in_sync()?;
        self.remove_broker(lost)?;
        self.arrange_leaders().map(drop)
    }
}
