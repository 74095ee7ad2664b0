//! The archive under all faults, with a faulty bucket.
//!
//! `uploads` and `cuts` stand in for the brokers' tasks, and drive the product's machines and jobs. `disasters` elects leaders whose logs
//! do not continue the archive. `heads` checks every head, `restores` every catalog, and `ending` the recovered cluster.

mod bucket;
mod catalog_task;
mod disasters;
mod ending;
mod heads;
mod restores;
mod uploads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_archive::catalog::Catalog;
use quire_engine::Time;
use quire_engine::controller::Request;
use quire_protocol::TopicPartition;

use super::extra_faults::ExtraFault;
use super::transactions::TransactionOptions;
use super::{Options, Process, SimEvent, World};
use crate::invariants::Violation;
use crate::network::Node;
use crate::rng::Rng;
use bucket::{Service, SimBucket};

/// The seeds from this one on have an archive, and few other clients.
pub const FIRST_ARCHIVE_SEED: u64 = 4 << 32;

const TICK: Duration = Duration::from_millis(10);

type Settings = BTreeMap<String, String>;

#[derive(Debug, Clone, Default)]
pub(super) struct ArchiveOptions {
    /// When the archive is enabled; `None` if that precedes the first record.
    enabled_late: Option<Time>,
    /// Whether the cluster must recover from its faults without the bucket.
    heals_without_bucket: bool,
    /// The topic that suffers disasters. No other is archived then.
    fragile: Option<Settings>,
}

pub(super) struct Archive {
    options: ArchiveOptions,
    rng: Rng,
    bucket: Arc<SimBucket>,
    away_until: Time,
    /// Replaces the random faults at the end of a run.
    service: Option<Service>,
    leaders: BTreeMap<(Process, TopicPartition), uploads::LedPartition>,
    refills: Vec<uploads::Refill>,
    terms: BTreeMap<Node, catalog_task::Term>,
    disaster: disasters::Disaster,
    histories: BTreeMap<TopicPartition, heads::ArchiveHistory>,
    /// The newest catalog in the bucket.
    catalog: Option<Catalog>,
}

impl Options {
    /// Turns the options of a seed into those of a run with an archive.
    pub(super) fn with_archive(mut self) -> Options {
        let mut rng = Rng::new(self.seed ^ 0xa2c4_17ed);
        self.topics.truncate(1);
        self.topics[0].remove("catch.up.bytes.per.second");
        // A cut needs a moment at which every partition has a leader.
        self.fault_every *= rng.between(1, 4) as u32;
        let mut archive = ArchiveOptions::default();
        if rng.chance(400) {
            archive.fragile = Some(disasters::draw_topic(&mut rng));
            self.extra_faults.retain(|fault| !matches!(fault, ExtraFault::PutBack(_)));
            return Options { archive: Some(archive), ..self };
        }
        archive.enabled_late =
            rng.chance(200).then(|| Time::ZERO + Duration::from_millis(rng.between(500, 4000)));
        archive.heals_without_bucket = rng.chance(200);
        if archive.enabled_late.is_none() && rng.chance(300) {
            set(&mut self.topics[0], "retention.bytes", rng.between(64 << 10, 128 << 10));
        }
        if rng.chance(650) {
            self.transactions =
                std::iter::repeat_with(|| rng.below(u64::MAX)).find_map(TransactionOptions::draw);
        } else {
            self.groups = vec![2];
        }
        let transactional = self.transactions.iter_mut().flat_map(|it| [&mut it.transfers, &mut it.balances]);
        transactional.chain(&mut self.topics).for_each(|settings| add_archive(settings, &mut rng));
        Options { archive: Some(archive), ..self }
    }

    /// Whether leaders are elected whose logs do not continue the archive.
    pub fn has_disasters(&self) -> bool {
        self.archive.as_ref().is_some_and(|archive| archive.fragile.is_some())
    }
}

impl Archive {
    pub(super) fn new(options: &Options) -> Archive {
        let mut rng = Rng::new(options.seed ^ 0xb0c4_e75a);
        Archive {
            options: options.archive.clone().unwrap_or_default(),
            bucket: Arc::new(SimBucket::new(rng.split())),
            rng,
            away_until: Time::ZERO,
            service: None,
            leaders: BTreeMap::new(),
            refills: Vec::new(),
            terms: BTreeMap::new(),
            disaster: disasters::Disaster::default(),
            histories: BTreeMap::new(),
            catalog: None,
        }
    }

    /// Drops the jobs of a process that has ended.
    pub(super) fn forget_process(&mut self, process: Process) {
        self.leaders.retain(|(other, _), _| *other != process);
        self.refills.retain(|refill| refill.process != process);
    }

    fn draw_service(&mut self, now: Time, is_healing: bool) -> Service {
        if self.rng.chance(2) {
            self.away_until = now + Duration::from_millis(self.rng.below(2000));
        }
        self.service.unwrap_or(match is_healing {
            true if self.options.heals_without_bucket => Service::Away,
            true => Service::Healthy,
            false if now < self.away_until => Service::Away,
            false => Service::Faulty,
        })
    }
}

impl World {
    pub(super) fn run_archive(&mut self) -> Result<(), Violation> {
        self.schedule.after(TICK, SimEvent::Archive);
        let now = self.schedule.now();
        if self.image().archive().is_none() {
            if self.image().brokers().len() >= 3 && self.archive.options.enabled_late <= Some(now) {
                self.submit(Request::EnableArchive);
            }
            return Ok(());
        }
        let service = self.archive.draw_service(now, self.is_healing);
        let changes = self.archive.bucket.advance(now, service);
        self.check_bucket_changes(&changes)?;
        self.run_disasters()?;
        self.run_uploads()?;
        self.run_refills()?;
        self.run_points()
    }

    fn archived_partitions(&self) -> Vec<TopicPartition> {
        self.image().archived_topics().flat_map(|topic| topic.partition_ids()).collect()
    }

    fn cluster_id(&self) -> String {
        self.image().cluster_id().unwrap_or_default().to_owned()
    }
}

fn add_archive(settings: &mut Settings, rng: &mut Rng) {
    set(settings, "remote.storage.enable", true);
    set(settings, "archive.interval.ms", rng.between(100, 700));
    set(settings, "segment.bytes", 64 * 1024);
    set(settings, "segment.ms", 1000);
    if !settings.contains_key("cleanup.policy")
        && !settings.contains_key("key.index.enable")
        && rng.chance(800)
    {
        set(settings, "local.retention.ms", rng.between(100, 500));
    }
}

fn set(settings: &mut Settings, name: &str, value: impl ToString) {
    settings.insert(name.to_owned(), value.to_string());
}

fn violation(partition: TopicPartition, what: impl std::fmt::Display) -> Violation {
    Violation::Archive { what: format!("{partition}: {what}") }
}
