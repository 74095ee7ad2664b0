//! Carries out the steps of a cut: the controller sends them, and each leader keeps its notes until they are collected.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message;
use quire_base::random::random;
use quire_base::tasks::join_all;
use quire_engine::archive::cut::{CUT_TIME_MAX, CutId, CutPlan, CutStep, Leaderships};
use quire_protocol::cut::{Cut, CutNotes, PartitionCut};
use quire_protocol::rpc::peer::{CutLeadership, CutRequest, CutResponse, request, response};
use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::metadata_log::Metadata;
use tokio::time::{timeout, timeout_at};

use crate::archive::Archive;
use crate::peers::{PeerError, failure};

/// Notes are sent in pieces of this size, because markers use the same connection.
const PIECE_BYTES: usize = 256 * 1024;
/// A leader sends this in place of a step, and the controller responds once trims may go on.
const AWAIT_CUT: u32 = 6;
/// The controller sends this in place of a step, to a leader whose partitions lack objects.
const CHECK_OBJECTS: u32 = 7;

/// This broker's part of one cut.
pub(super) struct Notes {
    id: CutId,
    noted: CutNotes,
    /// Replaces `noted` when the controller begins to collect it.
    encoded: Option<Bytes>,
}

impl Archive {
    /// Gives a cut that is under way some time to upload the records that a trim is about to delete.
    pub(crate) async fn wait_for_cut(&self, time_max: Duration) {
        let wait = async {
            let _turn = self.cuts.trim_turn.lock().await;
            let (_, controller) = self.cluster.metadata.quorum().leader?;
            call(self, controller, CutRequest { step: AWAIT_CUT, ..CutRequest::default() }).await.ok()
        };
        // After a failure the trim goes on, and the controller repeats the cut if necessary.
        let _ = timeout(time_max.min(super::TRIM_HOLD_MAX), Box::pin(wait)).await;
    }
}

/// Takes a cut as the controller of `term`, and returns the brokers' notes.
pub(super) async fn take_cut(archive: &Archive, term: u64, plan: &CutPlan) -> Result<Vec<CutNotes>, String> {
    let id = CutId(u64::from_le_bytes(random()));
    let noted = async {
        send_step(archive, id, plan, CutStep::Hold).await?;
        send_step(archive, id, plan, CutStep::NoteOffsets).await?;
        send_step(archive, id, plan, CutStep::NoteEnds).await
    };
    let noted = noted.await;
    noted.and(send_step(archive, id, plan, CutStep::Release).await)?;
    let brokers = plan.requests(CutStep::Collect).into_keys();
    let notes = try_join_all(brokers.map(|broker| collect(archive, id, broker))).await?;
    archive.confirm_controller(term).await?;
    Ok(notes)
}

/// Waits for every response, so that a release does not overtake a hold.
async fn send_step(archive: &Archive, id: CutId, plan: &CutPlan, step: CutStep) -> Result<(), String> {
    let request =
        CutRequest { cut_id: id.0, step: step as u32, is_by_set: plan.is_by_set(), ..CutRequest::default() };
    send_to_leaders(archive, plan.requests(step), &request).await
}

/// Asks leaders to upload these partitions' missing objects again.
pub(super) async fn request_checks(archive: &Archive, leaders: Leaderships) -> Result<(), String> {
    send_to_leaders(archive, leaders, &CutRequest { step: CHECK_OBJECTS, ..CutRequest::default() }).await
}

async fn send_to_leaders(
    archive: &Archive,
    leaders: Leaderships,
    request: &CutRequest,
) -> Result<(), String> {
    let calls = leaders.into_iter().map(|(broker, led)| {
        let partitions = led.into_iter().map(|(id, epoch)| CutLeadership {
            topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
            partition: id.partition.0,
            leader_epoch: epoch.0,
        });
        call(archive, broker, CutRequest { partitions: partitions.collect(), ..request.clone() })
    });
    join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
}

async fn collect(archive: &Archive, id: CutId, broker: BrokerId) -> Result<CutNotes, String> {
    let mut bytes = Vec::new();
    loop {
        let step = CutStep::Collect as u32;
        let position = bytes.len() as u64;
        let piece =
            call(archive, broker, CutRequest { cut_id: id.0, step, position, ..CutRequest::default() })
                .await?;
        bytes.extend_from_slice(&piece.notes);
        if !piece.has_more {
            let cut = Message::decode(bytes.as_slice()).ok().and_then(CutNotes::from_stored);
            return cut.ok_or_else(|| format!("broker {broker} sent a malformed cut"));
        }
    }
}

async fn call(archive: &Archive, broker: BrokerId, request: CutRequest) -> Result<CutResponse, String> {
    // A hold lapses first, so that its response can name the cause.
    match archive.cluster.peers.call_for_clients(broker, request::Body::Cut(request), 2 * CUT_TIME_MAX).await
    {
        Ok(response::Body::Cut(response)) => Ok(response),
        Ok(_) => Err(format!("broker {broker} sent an unexpected response")),
        Err(PeerError::Failed { message, .. }) => Err(format!("broker {broker}: {message}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Serves the controller's request.
pub(super) async fn respond(archive: Arc<Archive>, _: BrokerId, request: CutRequest) -> response::Body {
    run_step(&archive, request)
        .await
        .map_or_else(|error| failure(error.code, error.message), response::Body::Cut)
}

async fn run_step(archive: &Archive, request: CutRequest) -> Result<CutResponse> {
    if request.step == AWAIT_CUT {
        let mut hold = archive.cuts.trims_held_until.subscribe();
        let until = *hold.borrow_and_update();
        if let Some(until) = until {
            // Trims must also work while the bucket is away.
            let _ = timeout_at(until, hold.changed()).await;
        }
        return Ok(CutResponse::default());
    }
    let led: Option<Vec<_>> = request.partitions.iter().map(decode_leadership).collect();
    if request.step == CHECK_OBJECTS {
        archive.uploads.request_checks(led.into_iter().flatten().map(|(id, _)| id));
        return Ok(CutResponse::default());
    }
    let step = CutStep::ALL.into_iter().find(|step| *step as u32 == request.step);
    let (step, led) =
        step.zip(led).ok_or_else(|| RequestError::invalid("the step of the cut is malformed"))?;
    let id = CutId(request.cut_id);
    match step {
        CutStep::Hold => archive.transactions.hold_commits(id, &led, request.is_by_set).await?,
        CutStep::NoteOffsets => {
            let groups = archive.coordinators.offsets_for_cut(&led).await?;
            let cut = Cut { groups: groups.into_iter().collect(), ..Cut::default() };
            *lock_notes(archive) =
                Some(Notes { id, noted: CutNotes { cut, links: Vec::new() }, encoded: None });
        }
        CutStep::NoteEnds => {
            let ends = led
                .into_iter()
                .map(|(partition, epoch)| Ok((partition, note_end(archive, partition, epoch)?)));
            let partitions = ends.filter(|end| end.is_ok() || !request.is_by_set).collect::<Result<_>>()?;
            lock_notes(archive)
                .as_mut()
                .filter(|notes| notes.id == id)
                .ok_or_else(notes_lost)?
                .noted
                .cut
                .partitions = partitions;
        }
        CutStep::Release => {
            let links = archive.transactions.release_commits(id, &led).await?;
            // After a failed step there are no notes, and the controller collects none.
            if let Some(notes) = lock_notes(archive).as_mut().filter(|notes| notes.id == id) {
                notes.noted.links = links;
            }
        }
        CutStep::Collect => return next_piece(archive, id, request.position),
    }
    Ok(CutResponse::default())
}

fn note_end(archive: &Archive, id: TopicPartition, epoch: LeaderEpoch) -> Result<PartitionCut> {
    // The uploader ignores the flush of a topic that is not archived in its metadata.
    let image = archive.cluster.metadata.image();
    let is_archived = image.topic(id.topic).is_some_and(|topic| image.is_archived(topic));
    // A new leader's high watermark may lie before committed records, and its log may yet give way to the archive.
    let leader = archive.partitions.leader_replica(id).ok().filter(|partition| {
        let role = partition.role();
        is_archived && role.leader_epoch == epoch && role.is_settled && partition.is_continuing_archive()
    });
    leader.and_then(|partition| partition.reader().cut()).ok_or_else(|| {
        let name = image.partition_name(id);
        RequestError::unavailable(&format!("the leader of {name} is not ready"))
    })
}

fn next_piece(archive: &Archive, id: CutId, position: u64) -> Result<CutResponse> {
    let mut slot = lock_notes(archive);
    let notes = slot.as_mut().filter(|notes| notes.id == id).ok_or_else(notes_lost)?;
    let encoded = notes.encoded.get_or_insert_with(|| {
        let noted = std::mem::take(&mut notes.noted);
        noted.cut.partitions.iter().for_each(|(partition, it)| archive.uploads.flush(*partition, it.end));
        noted.to_stored().encode_to_vec().into()
    });
    let rest = encoded.slice(position.min(encoded.len() as u64) as usize..);
    let has_more = rest.len() > PIECE_BYTES;
    if !has_more {
        *slot = None;
    }
    Ok(CutResponse { notes: rest.slice(..rest.len().min(PIECE_BYTES)), has_more })
}

fn notes_lost() -> RequestError {
    RequestError::unavailable("another cut has replaced this one")
}

fn lock_notes(archive: &Archive) -> MutexGuard<'_, Option<Notes>> {
    archive.cuts.notes.lock().expect("the lock is not poisoned")
}

fn decode_leadership(it: &CutLeadership) -> Option<(TopicPartition, LeaderEpoch)> {
    let id =
        TopicPartition { topic: TopicId::from_slice(&it.topic_id)?, partition: PartitionIndex(it.partition) };
    Some((id, LeaderEpoch(it.leader_epoch)))
}
