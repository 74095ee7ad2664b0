//! Carries out the steps of a point: the controller sends them, and each leader keeps its notes until they are collected.

use std::sync::MutexGuard;

use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message;
use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_engine::controller::Image;
use quire_engine::controller::image::mirrors::PointEnd;
use quire_engine::restore_point::{PointId, PointPlan, PointStep, binding_point};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::batch::TransactionTracker;
use quire_protocol::cut::{Cut, CutNotes, PartitionCut};
use quire_protocol::rpc::peer::CutResponse;
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, TopicPartition, frame};
use quire_shard::error::{RequestError, Result};
use quire_storage::LogReader;

use super::error::{CallError, TakeError};
use super::peer::{Attempt, PeerRequest, StepRequest};
use super::{Purpose, RestorePoints};

/// Notes are sent in pieces of this size, because markers use the same connection.
const PIECE_BYTES: usize = 256 * 1024;
/// A mirror whose own point is older has stalled.
const MIRROR_POINT_AGE_MS_MAX: i64 = 60_000;

/// This broker's part of one point.
pub(super) struct Notes {
    id: PointId,
    noted: CutNotes,
    /// Replaces `noted` when the controller begins to collect it.
    encoded: Option<Bytes>,
}

impl RestorePoints {
    /// Takes a point as the controller of `term`, and returns the brokers' notes.
    pub async fn take(
        &self,
        term: u64,
        plan: &PointPlan,
        purpose: Purpose,
    ) -> Result<Vec<CutNotes>, TakeError> {
        let _turn = self.turn.lock().await;
        let id = PointId(u64::from_le_bytes(random()));
        let attempt = Attempt { id, purpose };

        let noted = async {
            send_step(self, attempt, plan, PointStep::Hold).await?;
            send_step(self, attempt, plan, PointStep::NoteOffsets).await?;
            send_step(self, attempt, plan, PointStep::NoteEnds).await
        };
        let noted = noted.await;
        noted.and(send_step(self, attempt, plan, PointStep::Release).await)?;
        let brokers = plan.requests(PointStep::Collect).into_keys();
        let notes = try_join_all(brokers.map(|broker| collect(self, attempt, broker))).await?;
        self.confirm_controller(term).await?;
        Ok(notes)
    }
}

/// Waits for every response, so that a release does not overtake a hold.
async fn send_step(
    points: &RestorePoints,
    attempt: Attempt,
    plan: &PointPlan,
    step: PointStep,
) -> Result<(), CallError> {
    let request = |led| PeerRequest::Step(StepRequest { attempt, step, led, position: 0 });
    points.call_leaders(plan.requests(step), request).await
}

async fn collect(points: &RestorePoints, attempt: Attempt, broker: BrokerId) -> Result<CutNotes, TakeError> {
    let mut bytes = Vec::new();
    loop {
        let position = bytes.len() as u64;
        let request = StepRequest { attempt, step: PointStep::Collect, led: Vec::new(), position };
        let piece = points.call(broker, PeerRequest::Step(request)).await?;
        bytes.extend_from_slice(&piece.notes);
        if !piece.has_more {
            let notes = Message::decode(bytes.as_slice()).ok().and_then(CutNotes::from_stored);
            return notes.ok_or(TakeError::MalformedNotes(broker));
        }
    }
}

/// Runs one step on this broker.
pub(super) async fn run_step(points: &RestorePoints, request: StepRequest) -> Result<CutResponse> {
    let StepRequest { attempt, step, led, position } = request;
    let Attempt { id, purpose } = attempt;
    match step {
        PointStep::Hold => points.transactions.hold_commits(id, &led).await?,
        PointStep::NoteOffsets => {
            let groups = points.coordinators.offsets_for_point(&led).await?;
            let cut = Cut { groups: groups.into_iter().collect_map(), ..Cut::default() };
            *lock_notes(points) =
                Some(Notes { id, noted: CutNotes { cut, ..CutNotes::default() }, encoded: None });
        }
        PointStep::NoteEnds => {
            let mut noted = CutNotes::default();
            let image = points.cluster.metadata.image();
            for (partition, epoch) in led {
                note_end(points, &image, (partition, epoch), purpose, &mut noted).await;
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
        PointStep::Collect => return next_piece(points, attempt, position),
    }
    Ok(CutResponse::default())
}

/// Notes nothing for a partition that is not ready. The point then leaves out its set of topics.
async fn note_end(
    points: &RestorePoints,
    image: &Image,
    (id, epoch): (TopicPartition, LeaderEpoch),
    purpose: Purpose,
    notes: &mut CutNotes,
) {
    // The uploader ignores the flush of a topic that is not archived in its metadata.
    let is_known =
        purpose == Purpose::Standby || image.topic(id.topic).is_some_and(|topic| image.is_archived(topic));
    // A new leader's high watermark may lie before committed records, and its log may yet give way to the archive.
    let leader = points.partitions.leader_replica(id).ok().filter(|partition| {
        let role = partition.role();
        is_known && role.leader_epoch == epoch && role.is_settled && partition.is_continuing_archive()
    });
    let Some(leader) = leader else { return };

    let Some(mut noted) = leader.reader().cut() else { return };
    let has_transactions = leader.reader().has_transactions();
    if purpose == Purpose::Archive
        && let Some(point) = image.topic(id.topic).and_then(|topic| binding_point(topic, has_transactions))
    {
        // The archive's point gets the current time, so it must count as late if it would omit older records.
        let wanted = point.partition(id.partition);
        let now = points.clock.now().timestamp;
        let is_stalled = point.time.is_some_and(|time| now.0 - time.0 > MIRROR_POINT_AGE_MS_MAX);
        if is_stalled && noted.end > wanted.end {
            return;
        }
        let Some(at_point) = read_at_point(leader.reader().clone(), wanted).await else { return };
        noted = at_point;
    }
    notes.cut.partitions.insert(id, noted);
    notes.transactional.extend(has_transactions.then_some(id.topic));
}

/// Finds the transactions that were open at a mirror's restore point; `None` if the log cannot be read up to it.
async fn read_at_point(log: LogReader, PointEnd { end, stable_end }: PointEnd) -> Option<PartitionCut> {
    if log.high_watermark() < end {
        return None;
    }
    if stable_end == end {
        return Some(PartitionCut { end, open: Vec::new() });
    }

    let replay = move || {
        let mut tracker = TransactionTracker::default();
        for found in log.frames_since(stable_end) {
            let (header, bytes) = found.ok()?;
            if header.base_offset >= end {
                break;
            }
            tracker.apply(&header, &bytes[frame::HEADER_LEN..]);
        }
        Some(PartitionCut { end, open: tracker.open().collect() })
    };
    blocking(replay).await
}

fn next_piece(points: &RestorePoints, attempt: Attempt, position: u64) -> Result<CutResponse> {
    let Attempt { id, purpose, .. } = attempt;
    let mut slot = lock_notes(points);
    let notes = slot.as_mut().filter(|notes| notes.id == id).ok_or_else(notes_lost)?;
    let encoded = notes.encoded.get_or_insert_with(|| {
        let noted = std::mem::take(&mut notes.noted);
        if purpose == Purpose::Archive
            && let Some(uploader) = points.uploader()
        {
            noted.cut.partitions.iter().for_each(|(partition, it)| uploader.flush(*partition, it.end));
        }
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

fn lock_notes(points: &RestorePoints) -> MutexGuard<'_, Option<Notes>> {
    points.notes.lock().expect("the lock is not poisoned")
}
