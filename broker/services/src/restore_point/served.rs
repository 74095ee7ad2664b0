//! Serves restore points to standbys. The active controller takes one only when a standby asks, and requests that wait share it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use quire_base::tasks::spawn;
use quire_engine::restore_point::{POINT_TIME_MAX, plan_for_standby, point_for_standby, select_requested};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::PeerError;
use quire_protocol::cut::SourcePoint;
use quire_protocol::rpc::peer::{SourcePointRequest, SourcePointResponse, request, response};
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, TopicId, limits};
use quire_shard::error::{RequestError, Result};
use tokio::time::{Instant, sleep_until};

use super::error::TakeError;
use super::{Purpose, RestorePoints};

/// The shortest time between two points for standbys. Each holds commits back for a moment, and any reader may ask for one.
const PAUSE_MIN: Duration = Duration::from_millis(400);
/// A point has the topics that were requested within this time.
const WANTED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ServedPoints {
    /// When each topic was last requested.
    wanted: Mutex<BTreeMap<TopicId, Instant>>,
    last: tokio::sync::Mutex<Option<TakenPoint>>,
}

struct TakenPoint {
    began_at: Instant,
    ended_at: Instant,
    result: Result<Arc<SourcePoint>, TakeError>,
}

impl RestorePoints {
    /// Returns a restore point of these topics, with all their groups. It begins after the call.
    pub async fn source_point(&self, topics: &BTreeSet<TopicId>) -> Result<SourcePoint> {
        let controller =
            self.cluster.controller().ok_or_else(|| RequestError::unavailable("there is no controller"))?;
        let request =
            SourcePointRequest { topic_ids: topics.iter().map(|id| id.0.to_vec().into()).collect() };
        match self
            .cluster
            .peers
            .call_for_clients(controller, request::Body::SourcePoint(request), POINT_TIME_MAX)
            .await
        {
            Ok(response::Body::SourcePoint(response)) => Message::decode(response.point)
                .ok()
                .and_then(SourcePoint::from_stored)
                .ok_or_else(|| RequestError::invalid("the controller sent a malformed restore point")),
            Ok(_) => Err(RequestError::invalid("the controller sent the response to another request")),
            Err(PeerError::Failed { code, message, .. }) => Err(RequestError::new(code, message)),
            Err(error) => Err(RequestError::unavailable(&error.to_string())),
        }
    }

    async fn point_after(&self, asked_at: Instant) -> Result<Arc<SourcePoint>, TakeError> {
        let mut last = self.served.last.lock().await;
        if let Some(taken) = &*last {
            if taken.began_at > asked_at {
                return taken.result.clone();
            }
            sleep_until(taken.ended_at + PAUSE_MIN).await;
        }
        let began_at = Instant::now();
        let result = self.take_point(began_at).await.map(Arc::new);
        *last = Some(TakenPoint { began_at, ended_at: Instant::now(), result: result.clone() });
        result
    }

    async fn take_point(&self, now: Instant) -> Result<SourcePoint, TakeError> {
        let topics = {
            let mut wanted = lock(&self.served.wanted);
            wanted.retain(|_, at| now.saturating_duration_since(*at) < WANTED_FOR);
            wanted.keys().copied().collect_set()
        };
        let metadata = &self.cluster.metadata;
        let quorum = metadata.quorum();
        if !quorum.is_leader() {
            return Err(TakeError::NotController);
        }
        let time = self.clock.now().timestamp;
        let plan = plan_for_standby(&metadata.image(), topics)?;
        let notes = self.take(quorum.term, &plan, Purpose::Standby).await?;
        Ok(point_for_standby(&plan, &metadata.image(), time, notes)?)
    }
}

pub(super) async fn respond(
    points: Arc<RestorePoints>,
    request: SourcePointRequest,
) -> Result<response::Body> {
    let topics = request.topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect_set();
    let now = Instant::now();
    lock(&points.served.wanted).extend(topics.iter().map(|id| (*id, now)));
    let metadata = points.cluster.metadata.clone();
    let asked_at = Instant::now();
    // A request that is abandoned must not abandon the point before its release.
    let point = spawn(async move { points.point_after(asked_at).await })
        .await
        .map_err(|_| RequestError::shutting_down())?;
    let point = point.map_err(|error| RequestError::unavailable(&error.to_string()))?;
    let point = select_requested(&point, &topics, &metadata.image()).to_stored().encode_to_vec();
    if point.len() >= limits::PEER_MESSAGE_BYTES_MAX - limits::HELLO_BYTES_MAX {
        let limit = limits::PEER_MESSAGE_BYTES_MAX >> 20;
        return Err(RequestError::invalid(format!(
            "the groups' offsets for these topics take more than {limit} MiB"
        )));
    }
    Ok(response::Body::SourcePoint(SourcePointResponse { point: point.into() }))
}
