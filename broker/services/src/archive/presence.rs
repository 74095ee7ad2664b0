//! The active controller's task that renews its presence in the bucket, and looks for other clusters that use the same folder.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quire_archive::{BucketError, names, users};
use quire_base::random::random;
use quire_base::threads;
use quire_engine::archive::presence::PresenceWatch;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_node::shutdown::Stopping;
use quire_protocol::archive::Renewal;
use quire_protocol::{command, sentence};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Archive;
use super::watched::WatchedBucket;

pub(super) const CONFLICT: &str = "another cluster runs on copies of this cluster's data directories, and uses the same bucket; \
    neither deletes objects or stores restore points until you stop the copy";
const TERM_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A presence that could not be removed only delays the next controller's deletions.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(1);

/// The results of this broker's task.
#[derive(Default)]
pub(super) struct Presence {
    pub(super) ownership: watch::Sender<Ownership>,
    other_users: AtomicUsize,
    /// Whether the bucket may have a presence of this process.
    is_present: watch::Sender<bool>,
}

/// Whether this controller may write catalogs.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The controller has not looked yet. Holds the reason, if an attempt has failed.
    Unknown(String),
    /// No other cluster is known to write them.
    Sole {
        term: u64,
    },
    Contested,
}

impl Default for Ownership {
    fn default() -> Ownership {
        Ownership::Unknown(String::new())
    }
}

impl Presence {
    pub(super) fn other_users(&self) -> usize {
        self.other_users.load(Ordering::Relaxed)
    }

    fn set_ownership(&self, ownership: Ownership) {
        self.ownership.send_if_modified(|known| std::mem::replace(known, ownership.clone()) != ownership);
    }
}

impl Archive {
    /// Waits until a stopping broker has removed its presence.
    pub async fn wait_until_left(&self) {
        let mut is_present = self.presence.is_present.subscribe();
        let _ = timeout(LEAVE_TIME_MAX, is_present.wait_for(|is_present| !is_present)).await;
    }
}

pub(super) fn start(archive: &Arc<Archive>, mut stopping: Stopping) {
    let archive = archive.clone();
    threads::spawn_task("archive presence", async move {
        let bucket = match &archive.watched {
            Ok(bucket) => bucket,
            Err(_) => {
                return archive
                    .presence
                    .set_ownership(Ownership::Unknown(archive.missing_bucket().message.into()));
            }
        };
        let mut is_stopping = false;
        while !is_stopping {
            tokio::select! {
                () = serve_one_term(&archive, bucket) => {}
                () = stopping.wait_for_stop() => is_stopping = true,
            }
            leave(&archive, bucket).await;
        }
    });
}

async fn serve_one_term(archive: &Archive, bucket: &WatchedBucket) {
    let metadata = &archive.cluster.metadata;
    if metadata.changes().wait_for(|image| image.archive().is_some()).await.is_err() {
        return std::future::pending().await;
    }
    let led_term = || Some(metadata.quorum()).filter(|quorum| quorum.is_leader()).map(|quorum| quorum.term);
    let Some(term) = led_term() else { return sleep(TERM_POLL_INTERVAL).await };
    let name = names::presence(&archive.cluster_id, term, u64::from_le_bytes(random()));
    bucket.state().presence = Some(name.clone());
    archive.presence.is_present.send_replace(true);
    let rounds = async {
        let mut watch = PresenceWatch::default();
        loop {
            if let Err(why) = run_round(archive, bucket, (term, &name), &mut watch).await {
                watch.on_failure(archive.clock.now().time);
                if matches!(*archive.presence.ownership.borrow(), Ownership::Unknown(_)) {
                    archive.presence.set_ownership(Ownership::Unknown(why));
                }
            }
            sleep(watch.pause()).await;
        }
    };
    let term_ends = async {
        while led_term() == Some(term) {
            sleep(TERM_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = rounds => {}
        () = term_ends => {}
    }
}

/// Writes before it lists, so that of two clusters that start together at least one finds the other.
async fn run_round(
    archive: &Archive,
    bucket: &WatchedBucket,
    (term, name): (u64, &str),
    watch: &mut PresenceWatch,
) -> Result<(), String> {
    let failed = |error: BucketError| error.message;
    let interval = watch.begin_round();
    bucket.verify().await.map_err(failed)?;
    archive.restore_points.confirm_controller(term).await.map_err(|error| error.to_string())?;
    // A cluster that is a copy, or behind the bucket, may change nothing else, but it reads objects that the other one could delete.
    let is_writing = !archive.cluster.metadata.image().is_behind_archive() && !bucket.is_read_only();
    let renewal = Renewal { at: archive.clock.now().wall, interval, is_writing };
    bucket.record("put", users::renew(&*bucket.unguarded, name, renewal).await).map_err(failed)?;
    let mut listed = users::list(bucket, &archive.cluster_id).await.map_err(failed)?;
    listed.presences.retain(|other| other != name);
    let renewals = users::load_renewals(bucket, listed.presences).await.map_err(failed)?;
    for expired in watch.on_listed(archive.clock.now().time, renewals) {
        bucket.record("delete", bucket.unguarded.delete(&expired).await).map_err(failed)?;
    }
    bucket.forget_users().await;
    let is_contested = watch.rivals().any(|rival| rival.is_writing);
    archive.presence.set_ownership(if is_contested {
        Ownership::Contested
    } else {
        Ownership::Sole { term }
    });
    report(archive, watch.rivals().count(), is_contested, &listed.claimants);
    Ok(())
}

async fn leave(archive: &Archive, bucket: &WatchedBucket) {
    let Some(name) = bucket.state().presence.take() else { return };
    archive.presence.set_ownership(Ownership::default());
    report(archive, 0, false, &[]);
    let _ = timeout(LEAVE_TIME_MAX, bucket.unguarded.delete(&name)).await;
    archive.presence.is_present.send_replace(false);
}

fn report(archive: &Archive, rivals: usize, is_contested: bool, claimants: &[String]) {
    archive.presence.other_users.store(rivals + claimants.len(), Ordering::Relaxed);
    let rival = (rivals > 0).then(|| Finding {
        summary: "a copy of this cluster uses the archive".to_owned(),
        detail: match is_contested {
            true => CONFLICT.into(),
            false => {
                "it runs on copies of the data directories; no objects are deleted until you stop it".into()
            }
        },
        check: Check::ArchiveShared,
    });
    let claims = claimants.iter().map(|id| Finding {
        summary: format!("cluster {id} was restored from this cluster's archive"),
        detail: sentence!(
            "it reads this cluster's objects, so none are deleted; once it is stopped permanently: {}",
            command!("archive prune URL --cluster {}", id)
        ),
        check: Check::ArchiveClaimed,
    });
    archive.cluster.findings.report(Reporter::ArchiveUsers, rival.into_iter().chain(claims).collect());
}
