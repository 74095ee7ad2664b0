//! On the active controller of a standby: requests the source's restore points, and stores those that have been copied.
//!
//! The engine's [`PointTracker`] decides. Requests to the source have their own loop, so that a lost source does not keep the last
//! points from being stored.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::Time;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::{Image, Request};
use quire_engine::restore_point::{
    CopiedEnd, PlannedPoints, PointStatus, PointTracker, follows_points, wait_for_new_topics,
};
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::mirror_source::{PointResponse, ResponseError, Source, SourceError};
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, Offset, TopicId, limits};
use tokio::time::{Instant, sleep, sleep_until};

use super::Mirrors;
use super::groups::GroupCopier;

const POINT_INTERVAL: Duration = Duration::from_secs(1);
/// Larger points are requested less often, so that they take at most this much of the link.
const POINT_BYTES_PER_SECOND: usize = 512 * 1024;
/// How often a source without restore points is asked again.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The trackers of the sources, while this broker is the active controller.
#[derive(Default)]
pub(super) struct Points(Mutex<BTreeMap<Arc<str>, TrackedSource>>);

struct TrackedSource {
    term: u64,
    tracker: PointTracker,
    /// Why the last request failed.
    error: Option<FollowError>,
}

/// Why a request for a point, or the change of the metadata after it, failed.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl Points {
    /// Reads a source's tracker.
    pub(super) fn inspect<T>(&self, source: &str, read: impl FnOnce(&PointTracker) -> T) -> Option<T> {
        lock(&self.0).get(source).map(|it| read(&it.tracker))
    }

    pub(super) fn status(&self, source: &str, topic: TopicId) -> Option<PointStatus> {
        let sources = lock(&self.0);
        let source = sources.get(source)?;
        let status = source.tracker.status(topic).cloned().unwrap_or_default();
        let failure = source.error.as_ref().map(|error| Arc::from(error.to_string()));
        Some(PointStatus { delay: failure.or(status.delay), ..status })
    }

    /// Changes a source's state, unless another term has begun.
    fn update<T>(&self, source: &str, term: u64, change: impl FnOnce(&mut TrackedSource) -> T) -> Option<T> {
        lock(&self.0).get_mut(source).filter(|it| it.term == term).map(change)
    }
}

/// Follows one source for as long as the broker runs.
pub(super) async fn follow(groups: &GroupCopier, source: &Source) {
    let mirrors = &*groups.mirrors;
    let (metadata, name) = (&mirrors.cluster.metadata, Arc::<str>::from(source.name()));
    let current_term =
        || Some(metadata.quorum()).filter(|quorum| quorum.is_leader()).map(|quorum| quorum.term);
    loop {
        let Some(term) = current_term().filter(|_| !followed_topics(&metadata.image(), source).is_empty())
        else {
            lock(&mirrors.points.0).remove(&name);
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let tracker = PointTracker::new(name.clone(), &metadata.image());
        lock(&mirrors.points.0).insert(name.clone(), TrackedSource { term, tracker, error: None });
        let storing = async {
            while current_term() == Some(term) && !followed_topics(&metadata.image(), source).is_empty() {
                store_copied(groups, &name, term).await;
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = storing => {}
            () = request_points(mirrors, source, term) => {}
        }
    }
}

async fn request_points(mirrors: &Mirrors, source: &Source, term: u64) {
    loop {
        let began = Instant::now();
        let result = request_point(mirrors, source, term).await;
        let interval = *result.as_ref().unwrap_or(&POINT_INTERVAL);
        mirrors.points.update(source.name(), term, |it| it.error = result.err());
        sleep_until(began + interval).await;
    }
}

/// Returns the time until the next request.
async fn request_point(mirrors: &Mirrors, source: &Source, term: u64) -> Result<Duration, FollowError> {
    let (metadata, name) = (&mirrors.cluster.metadata, source.name());
    let (before, asked_at) = (metadata.image(), mirrors.clock.now());
    let response = source.restore_point(&followed_topics(&before, source)).await;
    let image = metadata.image();
    let (change, interval) = match response {
        Ok(PointResponse { mut point, linked_topics, bytes, .. }) => {
            wait_for_new_topics(&before, name, &linked_topics, &mut point);
            let announcement = mirrors.points.update(name, term, |it| {
                it.tracker.add([&before, &image], (asked_at.time, asked_at.timestamp), &point);
                it.tracker.announce(&image)
            });
            (
                announcement,
                POINT_INTERVAL.max(Duration::from_secs_f64(bytes as f64 / POINT_BYTES_PER_SECOND as f64)),
            )
        }
        Err(error) if error.code() == Some(ResponseError::UnsupportedVersion) => {
            // Another cluster at the source's address says nothing about the copied one.
            let cluster_id = source.metadata(Some(&[])).await?.cluster_id;
            let is_copied =
                image.mirrored_topics().flat_map(|it| &it.mirror).any(|it| *it.cluster_id == cluster_id);
            (
                mirrors.points.update(name, term, |it| it.tracker.withdraw(&image).filter(|_| is_copied)),
                UNSUPPORTED_INTERVAL,
            )
        }
        Err(error) => return Err(error.into()),
    };
    let Some(change) = change.flatten() else { return Ok(interval) };
    metadata.propose(Request::Mirror(change)).await?;
    Ok(Duration::ZERO)
}

async fn store_copied(groups: &GroupCopier, source: &str, term: u64) {
    let Mirrors { cluster, points, clock, .. } = &*groups.mirrors;
    let awaited =
        points.inspect(source, |tracker| tracker.awaited(&cluster.metadata.image())).unwrap_or_default();
    let reported = groups.reported_ends(awaited).await;
    let now = clock.now().time;
    let copies = reported
        .into_iter()
        .filter_map(|(id, it)| {
            let unbroken_for = Duration::from_millis(it.unbroken_ms);
            let unbroken_since = Time::after_origin(now.since(Time::ZERO).saturating_sub(unbroken_for));
            Some((
                id,
                CopiedEnd { end: Offset(it.committed_end?), gap_end: Offset(it.copied_to), unbroken_since },
            ))
        })
        .collect_map();
    let planned = points.update(source, term, |it| it.tracker.plan(&cluster.metadata.image(), now, &copies));
    for batch in batches(planned.unwrap_or_default()) {
        let changed = Vec::from_iter(batch.iter().flat_map(|set| set.changed.clone()));
        let result = match changed.is_empty() {
            true => Ok(()),
            false => {
                cluster.metadata.propose(Request::Mirror(MirrorRequest::StorePoints(changed))).await.map(drop)
            }
        };
        points.update(source, term, |it| match &result {
            Ok(()) => batch.iter().for_each(|set| it.tracker.on_stored(set)),
            Err(ProposeError::Refused(why)) => {
                batch.iter().for_each(|set| it.tracker.on_refused(set, &why.to_string()))
            }
            // If the points were stored after all, their serials show it.
            Err(_) => {}
        });
    }
    points.update(source, term, |it| it.tracker.release_offsets(clock.now().time));
}

/// Puts as many sets into one request as the controller accepts.
fn batches(sets: Vec<PlannedPoints>) -> Vec<Vec<PlannedPoints>> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut used = 0;
    for set in sets {
        let bytes: usize = set.changed.iter().flat_map(|(_, point)| point).map(|it| it.stored_bytes()).sum();
        used += bytes;
        match batches.last_mut().filter(|_| used <= limits::MIRROR_POINT_BYTES_MAX) {
            Some(batch) => batch.push(set),
            None => {
                batches.push(vec![set]);
                used = bytes;
            }
        }
    }
    batches
}

/// Has the group coordinators set the offsets that forced promotions wait for. This needs no source.
pub(super) async fn set_promoted_offsets(groups: &GroupCopier) {
    let cluster = &groups.mirrors.cluster;
    let mut images = cluster.metadata.changes();
    loop {
        let mut awaiting = BTreeMap::<_, Vec<_>>::new();
        for topic in images.borrow_and_update().clone().mirrored_topics() {
            if let Some(mirror) = topic.mirror.as_ref().filter(|mirror| mirror.awaits_offsets()) {
                awaiting.entry(mirror.source.clone()).or_default().push(topic.id);
            }
        }
        if awaiting.is_empty() {
            match images.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        let rounds =
            awaiting.into_iter().filter(|_| cluster.is_controller()).map(|(source, topics)| async move {
                groups.copy_final_offsets(&source, &topics, true).await?;
                let request = Request::Mirror(MirrorRequest::OffsetsSet(topics));
                cluster.metadata.propose(request).await.map_err(|error| error.to_string())
            });
        for why in join_all(rounds).await.into_iter().filter_map(Result::err) {
            tracing::debug!(why, "the groups' offsets of a promotion are set again");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the source's ids of the topics that follow its restore points.
fn followed_topics(image: &Image, source: &Source) -> Vec<TopicId> {
    let mirrors = image.mirrored_topics().filter_map(|topic| topic.mirror.as_ref());
    mirrors
        .filter(|it| *it.source == *source.name() && follows_points(it))
        .filter_map(|it| it.topic_id)
        .collect()
}
