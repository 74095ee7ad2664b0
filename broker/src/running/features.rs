//! Starts the features, in two stages. Each registers its own peer requests and spawns its own tasks.

use std::sync::{Arc, OnceLock};

use quire_base::threads::spawn_task;
use quire_cluster::cluster::{Cluster, ClusterOptions};
use quire_cluster::status::BrokerStatus;
use quire_engine::controller::Image;
use quire_engine::group::GroupSettings;
use quire_handlers::append_traces::Tracer;
use quire_handlers::features::Features;
use quire_handlers::group_gaps::GroupGaps;
use quire_handlers::kept_positions::KeptPositions;
use quire_handlers::{group_lag, login};
use quire_host::metadata_log::Metadata;
use quire_node::config::Config;
use quire_node::shutdown::Stopping;
use quire_node::tls::signer::Signer;
use quire_node::traces::Exporter;
use quire_peers::certificates::Certificates;
use quire_peers::coordinator::Coordinators;
use quire_peers::producer_ids::ProducerIds;
use quire_peers::{replication, usage};
use quire_services::archive::reader::ArchiveReader;
use quire_services::archive::{self, ArchiveOptions};
use quire_services::audit::{self, AuditLog, AuditWriter};
use quire_services::key_layouts::KeyLayouts;
use quire_services::metrics::Metrics;
use quire_services::restore_point::RestorePoints;
use quire_services::share::{ShareOptions, Shares};
use quire_services::transactions::{self, Transactions};
use quire_services::{elections, mirror, rebuild};
use quire_shard::LatePartitions;

use super::opening::OpenStorage;

/// The handles of the first stage.
pub(super) struct EarlyFeatures {
    pub(super) certificates: Arc<Certificates>,
    status: BrokerStatus,
    /// The second stage sets it.
    archive_reader: Arc<OnceLock<Arc<ArchiveReader>>>,
    image_at_start: Arc<Image>,
}

/// The tasks whose queues a shutdown flushes.
pub(super) struct Writers {
    pub(super) audit: Option<AuditWriter>,
    pub(super) exporter: Option<Exporter>,
}

/// Starts the features that respond to other brokers from the first connection on, before the shards run.
pub(super) fn start_early(
    cluster: &mut Cluster,
    options: &ClusterOptions<'_>,
    partitions: &LatePartitions,
) -> EarlyFeatures {
    let ClusterOptions { settings, clock, identity, member, tls, .. } = options;
    let certificates = Arc::new(Certificates {
        tls: tls.clone(),
        clock: clock.clone(),
        member: Arc::new((*member).clone()).into(),
        signer: Arc::new(Signer::new(identity.cluster_id.clone(), member.seal_key.clone())),
        metadata: Arc::new(cluster.metadata.clone()),
    });
    quire_peers::certificates::requests::serve(&cluster.peers, certificates.clone());
    let status = cluster.status(partitions.clone());
    status.serve();
    usage::serve(&cluster.peers, settings.broker.data_dir.clone(), partitions.clone());
    replication::log_starts::serve(&cluster.peers, partitions.clone());
    replication::handover::serve(&cluster.peers, partitions.clone());
    let archive_reader = Arc::new(OnceLock::new());
    group_lag::serve(&cluster.peers, partitions.clone(), archive_reader.clone(), clock.clone());
    audit::peer::serve(&cluster.view, partitions.clone());
    elections::start(cluster, partitions.clone());
    if let Some(delay) = settings.cluster.rebuild_after {
        cluster.spawn(rebuild::rebuild_lost_replicas(cluster.view.clone(), delay));
    }
    EarlyFeatures { certificates, status, archive_reader, image_at_start: cluster.metadata.image() }
}

/// Starts the other features, after the broker has registered and before it serves clients.
pub(super) fn start(
    early: EarlyFeatures,
    settings: &Config,
    logs: &OpenStorage,
    metrics: &Metrics,
    stopping: &Stopping,
) -> (Features, Writers) {
    let cluster = &logs.cluster.view;
    let clock = &logs.clock;
    let partitions = logs.shards.partitions();
    let metadata = Arc::new(cluster.metadata.clone());
    let start_tracer = || Tracer::start(&logs.directory.identity, metrics, cluster.findings.clone());
    let (tracer, exporter) = settings.broker.may_export_traces.then(start_tracer).flatten().unzip();
    let groups = GroupSettings {
        offsets_retention: settings.broker.offsets_retention,
        first_rebalance_delay: settings.kafka.group_delay,
        ..GroupSettings::default()
    };
    let groups = Coordinators::start(
        metadata.clone(),
        cluster.broker,
        groups,
        clock.clone(),
        partitions.clone(),
        stopping.clone(),
    );
    let transactions =
        Transactions::start(cluster, partitions.clone(), groups.clone(), clock.clone(), stopping.clone());
    if logs.mark.is_copy() {
        transactions::copied::report(cluster);
    }
    let restore_points = RestorePoints::start(
        cluster,
        partitions.clone(),
        groups.clone(),
        transactions.clone(),
        clock.clone(),
    );
    let archive = ArchiveOptions {
        settings,
        cluster,
        mark: logs.mark.clone(),
        cluster_id: &logs.directory.identity.cluster_id,
        partitions: partitions.clone(),
        coordinators: groups.clone(),
        restore_points: restore_points.clone(),
        clock: clock.clone(),
    };
    let archive = archive::start(archive, stopping);
    let key_layouts = KeyLayouts::start(
        cluster,
        settings.cluster.session,
        partitions.clone(),
        archive.reader.clone(),
        stopping,
    );
    let shares = ShareOptions {
        key_layouts: key_layouts.clone(),
        cluster: cluster.clone(),
        partitions: partitions.clone(),
        coordinators: groups.clone(),
        archive: archive.reader.clone(),
        clock: clock.clone(),
        metrics: metrics.shares.clone(),
        memory_bytes: settings.memory.rpc_bytes,
    };
    let features = Features {
        archive: archive.clone(),
        restore_points,
        shares: Shares::start(shares, stopping),
        coordinators: groups.clone(),
        gaps: GroupGaps::start(cluster, groups.clone()),
        mirrors: mirror::start(
            settings,
            cluster,
            partitions.clone(),
            groups.clone(),
            archive.reader.clone(),
            clock.clone(),
            stopping,
        ),
        transactions,
        logins: login::start(cluster, stopping.clone()),
        audit: settings.is_audit_enabled.then(|| AuditLog::start(cluster.broker, clock.clone(), metrics)),
        producer_ids: ProducerIds::new(metadata, cluster.broker),
        kept_positions: KeptPositions::new(cluster.broker, cluster.findings.clone()),
        id_races: Default::default(),
        key_layouts,
        lag: Default::default(),
        quotas: Default::default(),
        joins: logs.cluster.gate.clone(),
        certificates: early.certificates,
        status: early.status,
        tracer,
    };
    spawn_task(
        "unclean elections",
        elections::report::run(cluster.clone(), early.image_at_start, stopping.clone()),
    );
    early.archive_reader.get_or_init(|| features.archive.reader.clone());
    let start_writer = |log| AuditWriter::start(log, cluster.clone(), features.producer_ids.clone());
    let audit = features.audit.clone().map(start_writer);
    (features, Writers { audit, exporter })
}
