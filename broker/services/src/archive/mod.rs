//! The archive: partitions' history in a bucket, and the catalog from which a cluster can be restored.

mod catalog_task;
mod copied;
mod enable;
pub mod lost_markers;
mod on_disk;
mod presence;
pub mod reader;
mod refill;
pub mod restore;
mod rewind;
pub mod status;
mod uploader;
mod watched;

use std::sync::Arc;
use std::time::Duration;

pub use catalog_task::CheckpointState;
use quire_archive::Bucket;
use quire_base::tasks::spawn;
use quire_cluster::cluster::ClusterView;
use quire_host::catalog_writer::object_grace;
use quire_host::clock::SystemClock;
use quire_node::config::Config;
use quire_node::directory_mark::DirectoryMark;
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;
use quire_protocol::ErrorCode;
use quire_protocol::archive_job::UploadLimits;
use quire_shard::Partitions;
use quire_shard::error::{RequestError, Result};
use watched::WatchedBucket;

/// The state that a broker's tasks for the archive share.
pub struct Archive {
    cluster: ClusterView,
    /// The first part of the names that this cluster writes.
    cluster_id: Arc<str>,
    partitions: Partitions,
    coordinators: Coordinators,
    restore_points: Arc<crate::restore_point::RestorePoints>,
    catalog_state: catalog_task::CatalogState,
    pub reader: Arc<reader::ArchiveReader>,
    restores: restore::Restores,
    rewinds: rewind::Rewinds,
    clock: SystemClock,
    /// `None` if this broker's configuration has no `archive.url`.
    bucket: Option<Arc<dyn Bucket>>,
    /// The same bucket, or why there is none. A broker starts without it, because producers do not need it.
    watched: Result<Arc<WatchedBucket>, String>,
    uploads: uploader::Uploads,
    upload_limits: UploadLimits,
    restore_window: Duration,
    /// Whether the bucket is only read, and a local directory takes the writes.
    is_rehearsal: bool,
    presence: presence::Presence,
    mark: Arc<DirectoryMark>,
}

/// The parts of the broker that the archive uses.
pub struct ArchiveOptions<'a> {
    pub settings: &'a Config,
    pub cluster: &'a ClusterView,
    pub cluster_id: &'a str,
    pub mark: Arc<DirectoryMark>,
    pub partitions: Partitions,
    pub coordinators: Coordinators,
    pub restore_points: Arc<crate::restore_point::RestorePoints>,
    pub clock: SystemClock,
}

/// Starts the tasks. They use the bucket only once the archive is enabled.
pub fn start(options: ArchiveOptions<'_>, stopping: &Stopping) -> Arc<Archive> {
    let ArchiveOptions {
        settings,
        cluster,
        cluster_id,
        mark,
        partitions,
        coordinators,
        restore_points,
        clock,
    } = options;
    let bucket = settings
        .archive
        .open()
        .inspect_err(|why| tracing::error!("the archive's bucket cannot be opened: {why}"));
    let bucket = bucket.and_then(|it| it.ok_or_else(|| "its configuration has no archive.url".to_owned()));
    // A rehearsal does not write to the bucket, so it may run on a copy.
    let guarding_mark = settings.archive.rehearsal_dir.is_none().then(|| mark.clone());
    let watched = bucket.map(|it| {
        Arc::new(WatchedBucket::new(it, Arc::new(cluster.metadata.clone()), cluster_id, guarding_mark))
    });
    let bucket = watched.clone().ok().map(|it| it as Arc<dyn Bucket>);
    let archive = Arc::new(Archive {
        cluster: cluster.clone(),
        cluster_id: cluster_id.into(),
        partitions,
        coordinators,
        restore_points,
        catalog_state: catalog_task::CatalogState::default(),
        restores: restore::Restores::new(stopping.clone()),
        rewinds: rewind::Rewinds::default(),
        reader: reader::ArchiveReader::new(
            bucket.clone(),
            settings.archive.cache_bytes as usize,
            settings.memory.threads.div_ceil(2),
        ),
        clock,
        bucket,
        watched,
        uploads: uploader::Uploads::default(),
        upload_limits: UploadLimits {
            grace: object_grace(settings.archive.restore_window),
            interval_min: settings.archive.interval_min,
            ..UploadLimits::default()
        },
        restore_window: settings.archive.restore_window,
        is_rehearsal: settings.archive.rehearsal_dir.is_some(),
        presence: presence::Presence::default(),
        mark,
    });
    if let Some(dir) = &settings.archive.rehearsal_dir {
        tracing::warn!(dir = %dir.display(), "this is a rehearsal: the archive is written to this directory, and not to the bucket");
    }
    archive.serve_probes();
    restore::serve(&archive);
    quire_base::threads::spawn_task("archive-refill", refill::run(archive.clone(), stopping.clone()));
    quire_base::threads::spawn_task("archive-upload", uploader::run(archive.clone(), stopping.clone()));
    status::start(&archive, stopping.clone());
    quire_base::threads::spawn_task("archive-copied", copied::run(archive.clone(), stopping.clone()));
    presence::start(&archive, stopping.clone());
    catalog_task::start(&archive, stopping);
    let reader = archive.reader.clone();
    let mut stopping = stopping.clone();
    spawn(async move {
        tokio::select! {
            () = stopping.wait_for_stop() => reader.stop(),
            () = reader.pacer.run() => {}
        }
    });
    archive
}

impl Archive {
    /// Returns the bucket, or the error for a broker without one.
    fn bucket(&self) -> Result<&Arc<dyn Bucket>> {
        self.bucket.as_ref().ok_or_else(|| self.missing_bucket())
    }

    fn missing_bucket(&self) -> RequestError {
        let why = self.watched.as_ref().err().map_or("", String::as_str);
        let message = format!(
            "broker {} has no bucket: {why}; correct its section [archive], or the option --archive of quire dev, and restart it",
            self.cluster.broker
        );
        RequestError::new(ErrorCode::NotPossible, message)
    }
}
