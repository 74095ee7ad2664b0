//! Opens the metadata and the partitions' logs, and closes them.

use std::sync::Arc;

use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_cluster::cluster::{Cluster, ClusterOptions, refuse_old_cluster};
use quire_engine::controller::image::KafkaAddress;
use quire_engine::controller::{Level, RegisterBroker};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_node::config::{Config, HostPort};
use quire_node::directory_mark::DirectoryMark;
use quire_node::identity::DataDirectory;
use quire_node::progress::{StartPhase, StartProgress};
use quire_node::shutdown::StopBudget;
use quire_node::tls::live::Tls;
use quire_node::tls::member::BrokerCredentials;
use quire_peers::replication;
use quire_services::metrics::Metrics;
use quire_shard::{LatePartitions, Outgoing, ScrubOptions, Shards, ShardsOptions};
use quire_storage::disk::Disk;
use quire_storage::{Journal, SpaceFloor};
use tokio::sync::{mpsc, watch};

use super::credentials::{move_ca_key_to_metadata, start_certificate_renewal};
use super::disk_space::{Reserve, SpaceMonitor};
use super::error::StartError;
use super::features::{self, EarlyFeatures};
use super::journal::OpenJournal;
use super::last_run::{RunMark, leads_at_once};
use super::{events, unreadable_logs};

/// The components that hold open files.
pub(super) struct OpenStorage {
    pub(super) clock: SystemClock,
    pub(super) shards: Shards,
    journal: OpenJournal,
    run: RunMark,
    space: SpaceMonitor,
    pub(super) cluster: Box<Cluster>,
    pub(super) mark: Arc<DirectoryMark>,
    pub(super) directory: DataDirectory,
}

pub(super) struct ClosedLogs {
    pub(super) partitions: usize,
    pub(super) is_clean: bool,
    /// Keeps the directory locked until it is dropped.
    pub(super) directory: DataDirectory,
}

pub(super) struct LogOpener<'a> {
    pub(super) settings: &'a Config,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: DataDirectory,
    pub(super) clock: SystemClock,
    pub(super) member: &'a BrokerCredentials,
    pub(super) tls: Tls,
    pub(super) advertised: &'a HostPort,
    pub(super) kafka: Vec<KafkaAddress>,
    pub(super) metrics: &'a Metrics,
    pub(super) progress: &'a StartProgress,
}

impl LogOpener<'_> {
    fn registration(&self) -> RegisterBroker {
        let identity = &self.directory.identity;
        RegisterBroker {
            cluster_id: identity.cluster_id.clone(),
            broker: identity.broker,
            incarnation: random(),
            directory: identity.directory,
            host: self.advertised.host.clone(),
            port: self.advertised.port,
            kafka: self.kafka.clone(),
            rack: self.settings.broker.rack.clone(),
            level: Level::CURRENT,
            ..RegisterBroker::default()
        }
    }

    /// Opens the metadata log, starts the shards, and registers the broker with the controller.
    pub(super) async fn open(self) -> Result<(OpenStorage, EarlyFeatures), StartError> {
        let clock = self.clock.clone();
        let member = self.member;
        let options = ClusterOptions {
            settings: self.settings,
            disk: Arc::clone(&self.disk),
            clock: clock.clone(),
            identity: &self.directory.identity,
            member,
            tls: self.tls.clone(),
        };
        refuse_old_cluster(&options).await?;
        let journal =
            OpenJournal::open(self.settings, Arc::clone(&self.disk), self.directory.identity.broker).await?;
        let mut cluster = Cluster::open(&options).await?;
        let late_partitions = LatePartitions::default();
        let early = features::start_early(&mut cluster, &options, &late_partitions);
        let metadata: Arc<dyn Metadata> = Arc::new(cluster.metadata.clone());
        let reserve = Reserve::new(Arc::clone(&self.disk), &self.settings.broker.data_dir);
        let space = SpaceMonitor::start(
            reserve,
            metadata.clone(),
            self.directory.identity.broker,
            cluster.view.findings.clone(),
        )
        .await;
        self.progress.set_phase(StartPhase::Joining);
        cluster.start(options).await?;
        self.progress.set_phase(StartPhase::OpeningLogs);
        let (outgoing, wanted) = mpsc::unbounded_channel();
        let broker_epoch = cluster.watch_broker_epoch();
        let shards = self.start_shards(
            clock.clone(),
            metadata.clone(),
            broker_epoch,
            outgoing,
            journal.journal.clone(),
            space.floor.clone(),
        )?;
        let broker = self.directory.identity.broker;
        let partitions = shards.partitions();
        late_partitions.get_or_init(|| partitions.clone());
        let memory_bytes = self.settings.memory.replica_bytes;
        replication::start(cluster.peers.clone(), metadata, partitions.clone(), wanted, memory_bytes);
        // The registration reports replicas that may lack records, so their logs are opened first. A
        // cluster's only broker has none to compare with, and serves each partition once its log is open.
        if !cluster.is_only_broker(broker) {
            partitions.wait_all_open().await;
        }
        let (disk, dir) = (Arc::clone(&self.disk), self.settings.broker.data_dir.clone());
        let (mark, run) = blocking(move || {
            let mark = Arc::new(DirectoryMark::open(Arc::clone(&disk), &dir));
            let run = RunMark::read(disk, &dir, mark.is_copy());
            (mark, run)
        })
        .await;
        let peer = cluster.peer_address(self.settings);
        let registration = RegisterBroker {
            peer_host: peer.host,
            peer_port: peer.port,
            node: cluster.metadata.node_id(),
            suspects: partitions.suspects(),
            may_be_copy: run.may_be_copy,
            ..self.registration()
        };
        self.progress.set_phase(StartPhase::Registering);
        cluster.register(registration, &partitions, self.settings.cluster.session).await?;
        move_ca_key_to_metadata(&cluster, self.settings, &self.directory.identity, member).await?;
        start_certificate_renewal(&mut cluster, &early.certificates, self.settings).await;
        cluster.wait_until_unfenced().await;
        journal.start_marking(&mut cluster, Arc::clone(&self.metrics.shards));
        journal.report_loss(&mut cluster).await;
        let image = Metadata::image(&cluster.view.metadata);
        let leads_at_once = leads_at_once(&image, broker);
        let run = blocking(move || run.replace(leads_at_once)).await;
        run.report(&mut cluster, &image);
        cluster.spawn(events::store_events(cluster.view.clone()));
        cluster.spawn(unreadable_logs::report(cluster.view.clone(), partitions));
        Ok((
            OpenStorage {
                clock,
                shards,
                journal,
                run,
                space,
                cluster: Box::new(cluster),
                mark,
                directory: self.directory,
            },
            early,
        ))
    }

    fn start_shards(
        &self,
        clock: SystemClock,
        metadata: Arc<dyn Metadata>,
        registration: watch::Receiver<Option<u64>>,
        outgoing: mpsc::UnboundedSender<(usize, Outgoing)>,
        journal: Journal,
        floor: SpaceFloor,
    ) -> Result<Shards, StartError> {
        let options = ShardsOptions {
            broker: self.directory.identity.broker,
            disk: Arc::clone(&self.disk),
            dir: self.settings.broker.data_dir.join("topics"),
            journal: Some(journal),
            floor: Some(floor),
            shards: self.settings.broker.shards,
            disk_threads: self.settings.broker.disk_threads,
            clock: Arc::new(clock),
            retention_interval: ShardsOptions::RETENTION_INTERVAL,
            deletion_grace: self.settings.broker.deletion_grace,
            replica_lag: self.settings.cluster.replica_lag,
            fetch_bytes: self.settings.memory.replica_bytes,
            open_logs_max: quire_node::descriptors::open_logs_max(),
            open_segments_max: quire_node::descriptors::open_segments_max(),
            producer_bytes: self.settings.memory.producer_bytes,
            scrub: ScrubOptions {
                bytes_per_second: self.settings.broker.scrub.bytes_per_second,
                interval: self.settings.broker.scrub.interval,
            },
            registration,
            outgoing,
            metrics: Arc::clone(&self.metrics.shards),
        };
        Shards::start(options, metadata).map_err(StartError::Threads)
    }
}

impl OpenStorage {
    pub(super) async fn close(self, budget: StopBudget) -> ClosedLogs {
        let closed = self.shards.close().await;
        self.journal.close().await;
        blocking(move || self.run.remove()).await;
        self.space.stop().await;
        let is_clean = self.cluster.close(budget).await;
        ClosedLogs {
            partitions: closed.partitions,
            is_clean: is_clean && closed.clean == closed.partitions,
            directory: self.directory,
        }
    }
}
