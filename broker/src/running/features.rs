//! Starts the features, in two stages. Each registers its own peer requests and spawns its own tasks.

use std::sync::{Arc, OnceLock};

use quire_base::threads::spawn_task;
use quire_engine::controller::Image;
use quire_engine::group::GroupSettings;
use quire_host::metadata_log::Metadata;
use quire_shard::LatePartitions;

use super::opening::OpenStorage;
use crate::archive::reader::ArchiveReader;
use crate::archive::{self, ArchiveOptions};
use crate::audit::{self, AuditLog, AuditWriter};
use crate::cluster::{Cluster, ClusterOptions};
use crate::config::Config;
use crate::coordinator::Coordinators;
use crate::handlers::features::Features;
use crate::handlers::group_gaps::GroupGaps;
use crate::handlers::kept_positions::KeptPositions;
use crate::handlers::{group_lag, login};
use crate::key_layouts::KeyLayouts;
use crate::metrics::Metrics;
use crate::producer_ids::ProducerIds;
use crate::restore_point::RestorePoints;
use crate::share::{ShareOptions, Shares};
use crate::shutdown::Stopping;
use crate::status::BrokerStatus;
use crate::tls::live::Certificates;
use crate::tls::signer::Signer;
use crate::traces::{Exporter, Tracer};
use crate::transactions::{self, Transactions};
use crate::{elections, mirror, peers, rebuild, replication, usage};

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
    peers::certificates::serve(&cluster.peers, certificates.clone());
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
