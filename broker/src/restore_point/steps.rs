//! Carries out the steps of a point: the controller sends them, and each leader keeps its notes until they are collected.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message;
use quire_base::random::random;
use quire_base::tasks::join_all;
use quire_engine::restore_point::{Leaderships, POINT_TIME_MAX, PointId, PointPlan, PointStep};
use quire_protocol::cut::{Cut, CutNotes};
use quire_protocol::rpc::peer::{CutLeadership, CutRequest, CutResponse, request, response};
use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::metadata_log::Metadata;
use tokio::time::{timeout, timeout_at};

use super::{Purpose, RestorePoints};
use crate::peers::{PeerError, failure};

/// Notes are sent in pieces of this size, because markers use the same connection.
const PIECE_BYTES: usize = 256 * 1024;
/// A leader sends this in place of a step, and the controller responds once trims may go on.
const AWAIT_CUT: u32 = 6;
/// The controller sends this in place of a step, to a leader whose partitions lack objects.
const CHECK_OBJECTS: u32 = 7;

/// This broker's part of one point.
pub(super) struct Notes {
    id: PointId,
    noted: CutNotes,
    /// Replaces `noted` when the controller begins to collect it.
    encoded: Option<Bytes>,
}

impl RestorePoints {
    /// Takes a point as the controller of `term`, and returns the brokers' notes.
    pub(crate) async fn take(
        &self,
        term: u64,
        plan: &PointPlan,
        purpose: Purpose,
    ) -> Result<Vec<CutNotes>, String> {
        let _turn = self.turn.lock().await;
        let id = PointId(u64::from_le_bytes(random()));
        let request = CutRequest {
            cut_id: id.0,
            is_by_set: plan.is_by_set(),
            is_for_standby: purpose == Purpose::Standby,
            ..CutRequest::default()
        };
        let noted = async {
            send_step(self, &request, plan, PointStep::Hold).await?;
            send_step(self, &request, plan, PointStep::NoteOffsets).await?;
            send_step(self, &request, plan, PointStep::NoteEnds).await
        };
        let noted = noted.await;
        noted.and(send_step(self, &request, plan, PointStep::Release).await)?;
        let brokers = plan.requests(PointStep::Collect).into_keys();
        let notes = try_join_all(brokers.map(|broker| collect(self, &request, broker))).await?;
        self.confirm_controller(term).await?;
        Ok(notes)
    }

    /// Gives a point that is under way some time to upload the records that a trim is about to delete.
    pub(crate) async fn wait_for_upload(&self, time_max: Duration) {
        let wait = async {
            let _turn = self.trim_turn.lock().await;
            let (_, controller) = self.cluster.metadata.quorum().leader?;
            call(self, controller, CutRequest { step: AWAIT_CUT, ..CutRequest::default() }).await.ok()
        };
        // After a failure the trim goes on, and the controller repeats the point if necessary.
        let _ = timeout(time_max, Box::pin(wait)).await;
    }

    /// Asks leaders to upload these partitions' missing objects again.
    pub(crate) async fn request_checks(&self, leaders: Leaderships) -> Result<(), String> {
        send_to_leaders(self, leaders, &CutRequest { step: CHECK_OBJECTS, ..CutRequest::default() }).await
    }
}

/// Waits for every response, so that a release does not overtake a hold.
async fn send_step(
    points: &RestorePoints,
    request: &CutRequest,
    plan: &PointPlan,
    step: PointStep,
) -> Result<(), String> {
    send_to_leaders(points, plan.requests(step), &CutRequest { step: step as u32, ..request.clone() }).await
}

async fn send_to_leaders(
    points: &RestorePoints,
    leaders: Leaderships,
    request: &CutRequest,
) -> Result<(), String> {
    let calls = leaders.into_iter().map(|(broker, led)| {
        let partitions = led.into_iter().map(|(id, epoch)| CutLeadership {
            topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
            partition: id.partition.0,
            leader_epoch: epoch.0,
        });
        call(points, broker, CutRequest { partitions: partitions.collect(), ..request.clone() })
    });
    join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
}

async fn collect(points: &RestorePoints, request: &CutRequest, broker: BrokerId) -> Result<CutNotes, String> {
    let mut bytes = Vec::new();
    loop {
        let step = PointStep::Collect as u32;
        let position = bytes.len() as u64;
        let piece = call(points, broker, CutRequest { step, position, ..request.clone() }).await?;
        bytes.extend_from_slice(&piece.notes);
        if !piece.has_more {
            let cut = Message::decode(bytes.as_slice()).ok().and_then(CutNotes::from_stored);
            return cut.ok_or_else(|| format!("broker {broker} sent a malformed cut"));
        }
    }
}

async fn call(points: &RestorePoints, broker: BrokerId, request: CutRequest) -> Result<CutResponse, String> {
    // A hold lapses first, so that its response can name the cause.
    match points.cluster.peers.call_for_clients(broker, request::Body::Cut(request), 2 * POINT_TIME_MAX).await
    {
        Ok(response::Body::Cut(response)) => Ok(response),
        Ok(_) => Err(format!("broker {broker} sent an unexpected response")),
        Err(PeerError::Failed { message, .. }) => Err(format!("broker {broker}: {message}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Serves the controller's request.
pub(super) async fn respond(points: Arc<RestorePoints>, _: BrokerId, request: CutRequest) -> response::Body {
    run_step(&points, request)
        .await
        .map_or_else(|error| failure(error.code, error.message), response::Body::Cut)
}

async fn run_step(points: &RestorePoints, request: CutRequest) -> Result<CutResponse> {
    if request.step == AWAIT_CUT {
        let mut hold = points.trims_held_until.subscribe();
        let until = *hold.borrow_and_update();
        if let Some(until) = until {
            // Trims must also work while the bucket is away.
            let _ = timeout_at(until, hold.changed()).await;
        }
        return Ok(CutResponse::default());
    }
    let led: Option<Vec<_>> = request.partitions.iter().map(decode_leadership).collect();
    if request.step == CHECK_OBJECTS {
        let partitions = led.into_iter().flatten().map(|(id, _)| id).collect();
        points.uploader().ok_or_else(RequestError::shutting_down)?.check_objects(partitions);
        return Ok(CutResponse::default());
    }
    let step = PointStep::ALL.into_iter().find(|step| *step as u32 == request.step);
    let (step, led) =
        step.zip(led).ok_or_else(|| RequestError::invalid("the step of the cut is malformed"))?;
    let id = PointId(request.cut_id);
    match step {
        PointStep::Hold => points.transactions.hold_commits(id, &led, request.is_by_set).await?,
        PointStep::NoteOffsets => {
            let groups = points.coordinators.offsets_for_point(&led).await?;
            let cut = Cut { groups: groups.into_iter().collect(), ..Cut::default() };
            *lock_notes(points) =
                Some(Notes { id, noted: CutNotes { cut, ..CutNotes::default() }, encoded: None });
        }
        PointStep::NoteEnds => {
            let mut noted = CutNotes::default();
            for (partition, epoch) in led {
                let result = note_end(points, (partition, epoch), &request, &mut noted);
                result.or_else(|error| if request.is_by_set { Ok(()) } else { Err(error) })?;
            }
            let mut notes = lock_notes(points);
            let all = &mut notes.as_mut().filter(|notes| notes.id == id).ok_or_else(notes_lost)?.noted;
            (all.cut.partitions, all.transactional) = (noted.cut.partitions, noted.transactional);
        }
        PointStep::Release => {
            let links = points.transactions.release_commits(id, &led).await?;
            // After a failed step there are no notes, and the controller collects none.
            if let Some(notes) = lock_notes(points).as_mut().filter(|notes| notes.id == id) {
                notes.noted.links = links;
            }
        }
        PointStep::Collect => return next_piece(points, id, &request),
    }
    Ok(CutResponse::default())
}

fn note_end(
    points: &RestorePoints,
    (id, epoch): (TopicPartition, LeaderEpoch),
    request: &CutRequest,
    notes: &mut CutNotes,
) -> Result<()> {
    let image = points.cluster.metadata.image();
    let not_ready =
        || RequestError::unavailable(&format!("the leader of {} is not ready", image.partition_name(id)));
    // The uploader ignores the flush of a topic that is not archived in its metadata.
    let is_known =
        request.is_for_standby || image.topic(id.topic).is_some_and(|topic| image.is_archived(topic));
    // A new leader's high watermark may lie before committed records, and its log may yet give way to the archive.
    let leader = points.partitions.leader_replica(id).ok().filter(|partition| {
        let role = partition.role();
        is_known && role.leader_epoch == epoch && role.is_settled && partition.is_continuing_archive()
    });
    let leader = leader.ok_or_else(not_ready)?;
    notes.cut.partitions.insert(id, leader.reader().cut().ok_or_else(not_ready)?);
    notes.transactional.extend(leader.reader().has_transactions().then_some(id.topic));
    Ok(())
}

fn next_piece(points: &RestorePoints, id: PointId, request: &CutRequest) -> Result<CutResponse> {
    let mut slot = lock_notes(points);
    let notes = slot.as_mut().filter(|notes| notes.id == id).ok_or_else(notes_lost)?;
    let encoded = notes.encoded.get_or_insert_with(|| {
        let noted = std::mem::take(&mut notes.noted);
        if let Some(uploader) = points.uploader().filter(|_| !request.is_for_standby) {
            noted.cut.partitions.iter().for_each(|(partition, it)| uploader.flush(*partition, it.end));
        }
        noted.to_stored().encode_to_vec().into()
    });
    let rest = encoded.slice(request.position.min(encoded.len() as u64) as usize..);
    let has_more = rest.len() > PIECE_BYTES;
    if !has_more {
        *slot = None;
    }
    Ok(CutResponse { notes: rest.slice(..rest.len().min(PIECE_BYTES)), has_more })
}

fn notes_lost() -> RequestError {
    RequestError::unavailable("another cut has replaced this one")
}

fn lock_notes(points: &RestorePoints) -> MutexGuard<'_, Option<Notes>> {
    points.notes.lock().expect("the lock is not poisoned")
}

fn decode_leadership(it: &CutLeadership) -> Option<(TopicPartition, LeaderEpoch)> {
    let id =
        TopicPartition { topic: TopicId::from_slice(&it.topic_id)?, partition: PartitionIndex(it.partition) };
    Some((id, LeaderEpoch(it.leader_epoch)))
}
