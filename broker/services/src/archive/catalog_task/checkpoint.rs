//! Takes a restore point for an operator. Its uploads may outlast a request, so the client waits with a ticket.
//!
//! A checkpoint is complete once the bucket has been found to hold every object that its catalog needs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use quire_archive::BucketError;
use quire_archive::catalog::Catalog;
use quire_archive::inventory::Inventory;
use quire_base::random::random;
use quire_engine::restore_point::Leaderships;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{PeerError, failure};
use quire_protocol::rpc::peer::{CheckpointRequest, CheckpointResponse, request, response};
use quire_protocol::{BrokerId, CollectBTree, ErrorCode, command, limits, sentence};
use quire_shard::error::{RequestError, Result};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::BACKOFF;
use crate::archive::Archive;

/// After this time, the response has a ticket.
const WAIT_MAX: Duration = Duration::from_secs(1);
const TICKET_BYTES: usize = 16;
/// A client that has not asked for this long has given up.
const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(5);
const PARTITIONS_AT_ONCE: usize = 16;

/// A stored checkpoint, or a ticket and the reason for the wait. Between brokers, it is encoded like the client's response.
#[derive(Clone, Message)]
pub struct CheckpointState {
    #[prost(bytes = "vec", tag = "1")]
    pub ticket: Vec<u8>,
    #[prost(string, tag = "2")]
    pub delay: String,
    #[prost(int64, tag = "3")]
    pub time_ms: i64,
    #[prost(string, tag = "4")]
    pub catalog: String,
    #[prost(uint32, tag = "5")]
    pub topics: u32,
    #[prost(uint32, tag = "6")]
    pub partitions: u32,
    #[prost(uint32, tag = "7")]
    pub groups: u32,
    #[prost(uint32, tag = "8")]
    pub open_transactions: u32,
    #[prost(uint32, tag = "9")]
    pub unarchived_topics: u32,
}

/// The checkpoints that were requested from this process, numbered from 1.
pub(super) struct Checkpoints {
    /// Begins every ticket, so that another controller's ticket counts as a new request.
    issuer: [u8; 8],
    pub(super) requested: watch::Sender<u64>,
    /// The newest catalog with the last checkpoint that it covers, until its objects are checked.
    unchecked: watch::Sender<Option<(u64, Arc<Catalog>)>>,
    /// When a client last asked.
    asked_at: watch::Sender<Option<Instant>>,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The last checkpoint that is in the bucket.
    served: u64,
    response: CheckpointState,
    delay: String,
    /// The result of the last check of objects, if it failed.
    damage: Option<String>,
}

/// Why a catalog's objects were not all found.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("{0}")]
    NoBucket(String),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(
        "{partition}: {damage}; the leader uploads it again if its disk has the records, or else put the object back or trim past it"
    )]
    Damaged { partition: String, damage: String },
}

impl Default for Checkpoints {
    fn default() -> Checkpoints {
        Checkpoints {
            issuer: random(),
            requested: watch::Sender::default(),
            unchecked: watch::Sender::default(),
            asked_at: watch::Sender::default(),
            progress: watch::Sender::default(),
        }
    }
}

impl Checkpoints {
    pub(super) fn served(&self) -> u64 {
        self.progress.borrow().served
    }

    /// Whether a client waits for a checkpoint.
    pub(super) fn has_client(&self) -> bool {
        is_recent(&self.asked_at.borrow())
    }

    pub(super) fn set_delay(&self, why: String) {
        self.progress.send_modify(|progress| progress.delay = why);
    }

    /// Begins the check of a catalog that covers the checkpoints up to `covered`.
    pub(super) fn on_stored(&self, covered: u64, catalog: Option<&Catalog>) {
        if let Some(catalog) = catalog.filter(|_| covered > self.served()) {
            self.unchecked.send_replace(Some((covered, Arc::new(catalog.clone()))));
        }
    }

    /// Completes the checkpoints up to `served`.
    fn on_checked(&self, served: u64, catalog: &Catalog) {
        let Some(cut) = &catalog.cut else { return };
        let open = cut.partitions.values().flat_map(|it| &it.open).map(|it| it.producer.id);
        let response = CheckpointState {
            // `--at` selects by this time. That of the oldest topic would select the previous restore point.
            time_ms: catalog.time.0,
            catalog: catalog.name(),
            topics: cut.partitions.keys().filter(|id| id.partition.0 == 0).count() as u32,
            partitions: cut.partitions.len() as u32,
            groups: cut.groups.len() as u32,
            open_transactions: open.collect_set().len() as u32,
            unarchived_topics: catalog.unarchived.len() as u32,
            ..CheckpointState::default()
        };
        self.progress.send_modify(|progress| {
            (progress.served, progress.response, progress.damage) = (served, response, None)
        });
    }

    async fn wait(&self, ticket: &[u8]) -> CheckpointState {
        let own = ticket.strip_prefix(&self.issuer).and_then(|number| number.try_into().ok());
        let mut number = own.map_or(0, u64::from_le_bytes);
        self.requested.send_if_modified(|last| {
            let is_new = !(1..=*last).contains(&number);
            if is_new {
                *last += 1;
                number = *last;
            }
            is_new
        });
        self.asked_at.send_replace(Some(Instant::now()));
        let mut changes = self.progress.subscribe();
        if let Ok(Ok(progress)) = timeout(WAIT_MAX, changes.wait_for(|it| it.served >= number)).await {
            return progress.response.clone();
        }
        let progress = self.progress.borrow();
        let delay =
            Some(progress.delay.clone()).filter(|why| !why.is_empty()).or_else(|| progress.damage.clone());
        CheckpointState {
            ticket: [self.issuer, number.to_le_bytes()].concat(),
            delay: delay.unwrap_or_else(|| "the controller waits for the brokers or the bucket".to_owned()),
            ..CheckpointState::default()
        }
    }
}

impl Archive {
    /// Asks the active controller for a point, or with a ticket for the state of an earlier one.
    pub async fn checkpoint(&self, mut ticket: Vec<u8>) -> Result<CheckpointState> {
        let (_, controller) = self.cluster.metadata.quorum().leader.ok_or_else(no_controller)?;
        ticket.truncate(TICKET_BYTES);
        let request = request::Body::Checkpoint(CheckpointRequest { ticket: ticket.into() });
        let response = match self
            .cluster
            .peers
            .call_for_clients(controller, request, WAIT_MAX + limits::PEER_MESSAGE_TIME_MAX)
            .await
        {
            Ok(response::Body::Checkpoint(it)) => CheckpointState::decode(it.response).ok(),
            Ok(_) => None,
            Err(PeerError::Failed { code, message, .. }) => return Err(RequestError::new(code, message)),
            Err(error) => return Err(RequestError::unavailable(&error.to_string())),
        };
        response.ok_or_else(|| {
            RequestError::new(ErrorCode::Internal, "the controller sent an unexpected response")
        })
    }
}

/// Checks the objects of stored checkpoints while a client waits. It runs beside the points, because a long history takes many lists.
pub(super) async fn check_stored(archive: &Archive) {
    let checkpoints = &archive.catalog_state.checkpoints;
    let (mut catalogs, mut asked) = (checkpoints.unchecked.subscribe(), checkpoints.asked_at.subscribe());
    let mut pause = BACKOFF.first;
    loop {
        let is_due =
            |it: &Option<(u64, _)>| it.as_ref().is_some_and(|(covered, _)| *covered > checkpoints.served());
        // The senders live as long as the archive.
        let _ = catalogs.wait_for(is_due).await;
        let _ = asked.wait_for(is_recent).await;
        let Some((covered, catalog)) = catalogs.borrow().clone() else { continue };
        match check_objects(archive, &catalog).await {
            Ok(()) => {
                checkpoints.on_checked(covered, &catalog);
                checkpoints
                    .unchecked
                    .send_if_modified(|it| it.take_if(|(last, _)| *last <= covered).is_some());
                pause = BACKOFF.first;
            }
            Err(error) => {
                checkpoints.progress.send_modify(|progress| progress.damage = Some(error.to_string()));
                sleep(pause).await;
                pause = BACKOFF.after(pause).min(CLIENT_SILENCE_MAX);
            }
        }
    }
}

/// Fails with the first missing object, after asking the leaders to upload such objects again.
async fn check_objects(archive: &Archive, catalog: &Catalog) -> Result<(), CheckError> {
    let bucket = &**archive.bucket().map_err(|error| CheckError::NoBucket(error.message.into()))?;
    let mut checks = Vec::new();
    for (id, head) in catalog.heads() {
        checks.push(async move {
            Inventory::new(bucket).check_head(head).await.map(|mut it| it.pop().map(|damage| (id, damage)))
        });
    }
    let checked = stream::iter(checks).buffered(PARTITIONS_AT_ONCE).try_collect::<Vec<_>>().await;
    let damaged = Vec::from_iter(checked?.into_iter().flatten());
    let Some((first, damage)) = damaged.first() else { return Ok(()) };
    let image = archive.cluster.metadata.image();
    let mut leaders = Leaderships::new();
    for (id, partition) in damaged.iter().filter_map(|(id, _)| Some((*id, image.partition(*id)?))) {
        partition
            .leader
            .into_iter()
            .for_each(|leader| leaders.entry(leader).or_default().push((id, partition.leader_epoch)));
    }
    // The damage is a more useful cause than a failure of this request.
    let _ = archive.restore_points.request_checks(leaders).await;
    Err(CheckError::Damaged { partition: image.partition_name(*first), damage: damage.to_string() })
}

/// Serves the request that a broker has passed on.
pub(super) async fn respond(
    archive: Arc<Archive>,
    _: BrokerId,
    request: CheckpointRequest,
) -> response::Body {
    if let Err(error) = check_possible(&archive) {
        return failure(error.code, error.message);
    }
    let response = archive.catalog_state.checkpoints.wait(&request.ticket).await;
    response::Body::Checkpoint(CheckpointResponse { response: response.encode_to_vec().into() })
}

fn check_possible(archive: &Archive) -> Result<()> {
    let image = archive.cluster.metadata.image();
    if !archive.cluster.metadata.quorum().is_leader() {
        return Err(no_controller());
    }
    image.archive().ok_or_else(not_enabled)?;
    if image.archived_topics().next().is_none() {
        return Err(RequestError::new(
            ErrorCode::NotPossible,
            "no topic is archived; set remote.storage.enable=true on one",
        ));
    }
    archive.bucket().map(|_| ())
}

fn is_recent(asked_at: &Option<Instant>) -> bool {
    asked_at.is_some_and(|at| at.elapsed() < CLIENT_SILENCE_MAX)
}

fn no_controller() -> RequestError {
    RequestError::unavailable("the cluster is electing a controller")
}

fn not_enabled() -> RequestError {
    RequestError::new(
        ErrorCode::NotPossible,
        sentence!("the archive is not enabled; run: {}", command!("archive enable")),
    )
}

#[cfg(test)]
mod tests {
    use quire_protocol::cut::Cut;
    use quire_protocol::{Timestamp, TopicId};

    use super::*;

    #[test]
    fn a_checkpoint_with_several_times_reports_the_one_that_selects_it() {
        let later = [(TopicId([1; 16]), Timestamp(1_200))].into();
        let cut = Cut { time: Timestamp(1_000), later, ..Cut::default() };
        let mut catalog = Catalog { cut: Some(cut), written_at: Timestamp(1_500), ..Catalog::default() };
        catalog.succeed(Some(&Catalog::default()), Timestamp(0), None);

        let checkpoints = Checkpoints::default();
        checkpoints.on_checked(1, &catalog);
        assert_eq!([checkpoints.progress.borrow().response.time_ms, catalog.time.0], [1_200; 2]);
    }
}
