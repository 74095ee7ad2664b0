//! Steps of scripted runs, which have no random faults: the seed only draws delays. All invariants apply.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::{CreateTopic, Image, Request};
use quire_protocol::{BrokerId, limits};

use super::super::broker::Broker;
use super::super::invariants::Violation;
use super::consumers::Consumers;
use super::controllers::Controller;
use super::hosting::{HostedQuorum, controller_of};
use super::operators::topic_name;
use super::{Options, SimEvent, World};

/// The longest wait for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RESUBMIT_INTERVAL: Duration = Duration::from_millis(100);

impl World {
    /// Runs a script on a cluster that has no broker yet.
    pub(super) fn run_script<T>(
        seed: u64,
        script: impl FnOnce(&mut World) -> Result<T, Violation>,
    ) -> Result<T, String> {
        let mut world = World::new(Options {
            seed,
            brokers: 0,
            clients: 1,
            writers: 0,
            transactions: None,
            has_first_copies: false,
            has_mirror: false,
            has_deletions: false,
            archive: None,
            topics: Vec::new(),
            fault_every: Duration::MAX,
            damaged: None,
            groups: Vec::new(),
            mixes_protocols: false,
            extra_faults: Vec::new(),
            session: limits::BROKER_SESSION_DEFAULT,
            drifts: false,
            repairs_holes: true,
        });
        world.is_healing = true;
        world.hosting = Some(HostedQuorum::new(BrokerId(1)));
        world.consumers = Consumers::of(0, world.rng.split());
        world.controllers.clear();
        world.schedule.after(Duration::ZERO, SimEvent::ElectController);
        world.schedule.after(Duration::ZERO, SimEvent::Maintain);
        world.schedule.after(Duration::ZERO, SimEvent::ReadOn);
        script(&mut world)
            .map_err(|violation| format!("seed {seed}, after {:?}: {violation}", world.elapsed()))
    }

    fn elapsed(&self) -> Duration {
        self.schedule.now().since(quire_engine::Time::ZERO)
    }

    pub(super) fn image(&self) -> &Image {
        self.metadata.0.image()
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        self.run_until(self.schedule.now() + time)
    }

    /// Runs until `missing` returns `None`.
    pub(super) fn run_until_ready(
        &mut self,
        mut missing: impl FnMut(&mut World) -> Option<String>,
    ) -> Result<(), Violation> {
        let end = self.schedule.now() + STEP_TIMEOUT;
        while let Some(what) = missing(self) {
            if self.schedule.now() >= end {
                return Err(Violation::NotHealed { what });
            }
            self.run_for(POLL_INTERVAL)?;
        }
        Ok(())
    }

    pub(super) fn wait_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), Violation> {
        self.run_until_ready(|world| (!holds(world)).then(|| format!("waited in vain until {what}")))
    }

    /// Repeats a request until the metadata show its effect.
    pub(super) fn submit_until(
        &mut self,
        request: &Request,
        is_done: impl Fn(&Image) -> bool,
    ) -> Result<(), Violation> {
        let mut due = self.schedule.now();
        self.run_until_ready(|world| {
            if is_done(world.image()) {
                return None;
            }
            if world.schedule.now() >= due {
                due = world.schedule.now() + RESUBMIT_INTERVAL;
                world.submit(request.clone());
            }
            Some(format!("no effect of {request:?}"))
        })
    }

    /// Skips a time in which nothing happens but heartbeats.
    pub(super) fn skip_time(&mut self, time: Duration) {
        self.schedule.skip(time);
        self.renew_sessions();
        self.steps_max = self.coverage.steps + super::STEPS_MAX;
    }

    /// Waits until every broker serves, and every replica is in sync.
    pub(super) fn wait_in_sync(&mut self) -> Result<(), Violation> {
        self.run_until_ready(|world| {
            let mut partitions = world.image().topics().flat_map(|topic| &topic.partitions);
            let behind = partitions.find(|it| it.is_under_replicated() || it.is_reassigning());
            world.why_brokers_are_not_healed().or_else(|| behind.map(|it| format!("not in sync: {it:?}")))
        })
    }

    pub(super) fn create_topic(
        &mut self,
        topic: usize,
        partitions: u32,
        replicas: u32,
    ) -> Result<(), Violation> {
        let (name, replicas, config) = (topic_name(topic), Some(replicas), BTreeMap::new());
        let create = CreateTopic {
            name: name.clone(),
            partitions,
            replicas,
            config,
            validate_only: false,
            creator: None,
            is_automatic: false,
        };
        self.submit_until(&Request::CreateTopic(create), |image| image.topic_named(&name).is_some())
    }

    pub(super) fn add_broker(&mut self) -> Result<BrokerId, Violation> {
        self.options.brokers += 1;
        let id = BrokerId(self.options.brokers);
        let mut broker = Broker::new(id, self.rng.below(u64::MAX));
        broker.offsets_retention = self.offsets_retention;
        broker.scrub_interval = SCRUB_INTERVAL;
        self.brokers.insert(id, broker);
        self.controllers.insert(controller_of(id), Controller::new(self.rng.split()));
        self.install_snapshot(controller_of(id))?;
        self.start_broker(id)?;
        self.wait_until("the new broker serves", |world| world.image().is_fully_active(id))?;
        Ok(id)
    }

    /// Removes a broker's machine permanently.
    pub(super) fn lose_broker(&mut self, id: BrokerId) {
        self.on_process_exit(id);
        self.brokers.remove(&id);
        self.controllers.remove(&controller_of(id));
    }

    /// Removes a broker as `quire cluster remove` does.
    pub(super) fn remove_broker(&mut self, broker: BrokerId) -> Result<(), Violation> {
        self.submit_until(&Request::RemoveBroker { broker }, |image| image.is_broker_removed(broker))?;
        if self.brokers.contains_key(&broker) {
            self.lose_broker(broker);
        }
        Ok(())
    }

    /// Waits until there are `count` voters, all running.
    pub(super) fn wait_for_voters(&mut self, count: usize) -> Result<(), Violation> {
        self.run_until_ready(|world| {
            let voters = &world.hosting.as_ref()?.voters;
            let is_whole = voters.len() == count && world.electable_controllers().len() == count;
            (!is_whole).then(|| format!("the voters are {voters:?}, of which too few run"))
        })
    }

    pub(super) fn run_final_checks(&mut self) -> Result<(), Violation> {
        self.sends_until = self.schedule.now();
        self.run_until_ready(|world| world.why_not_healed())?;
        self.check_healed()
    }
}
