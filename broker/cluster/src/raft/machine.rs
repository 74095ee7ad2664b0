//! openraft's state machine: the controller, in memory. A restarted node rebuilds it from the snapshot and
//! the entries committed since.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::LogIdOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use prost::Message;
use quire_base::tasks::spawn_blocking;
use quire_engine::controller::Image;
use quire_engine::controller::proposals::RaftTerm;
use quire_protocol::limits;
use quire_storage::shortage_of;

use super::driver::SharedDriver;
use super::files::Files;
use super::types::{Decision, LogId, Snapshot, SnapshotMeta, StoredMembership, Types, term_of};
use super::wire::{self as convert, SnapshotContents};

/// The newest snapshot, in memory and on disk.
type NewestSnapshot = Arc<Mutex<Option<Snapshot>>>;

/// Adapts the driver to openraft's state machine trait.
#[derive(Debug)]
pub(crate) struct StateMachine {
    driver: SharedDriver,
    files: Files,
    newest: NewestSnapshot,
}

impl StateMachine {
    /// Creates an empty state machine. openraft then installs `snapshot` and applies the later entries.
    pub(super) fn new(driver: SharedDriver, files: Files, snapshot: Option<Snapshot>) -> StateMachine {
        StateMachine { driver, files, newest: Arc::new(Mutex::new(snapshot)) }
    }
}

/// Decodes a stored or received snapshot.
pub(super) fn read_snapshot(bytes: Bytes) -> Result<Snapshot, convert::Malformed> {
    let captured = convert::to_snapshot_contents(&bytes)?;
    Ok(Snapshot { meta: captured.meta, snapshot: bytes })
}

/// The pause between attempts to store a snapshot on a full disk.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A slow local build must not replace a newer snapshot that the leader sent meanwhile. Blocking.
fn store_if_newer(files: &Files, newest: &NewestSnapshot, snapshot: Snapshot) -> io::Result<()> {
    let mut newest = newest.lock().expect("the lock is not poisoned");
    if newest.as_ref().is_some_and(|kept| kept.meta.last_log_id >= snapshot.meta.last_log_id) {
        return Ok(());
    }
    files.store_snapshot(&snapshot.snapshot)?;
    *newest = Some(snapshot);
    Ok(())
}

/// Stores a snapshot, and waits for space on a full disk, because openraft would stop after an error.
async fn store_snapshot(files: &Files, newest: &NewestSnapshot, snapshot: Snapshot) -> io::Result<()> {
    loop {
        let files = files.clone();
        let newest = Arc::clone(newest);
        let snapshot = snapshot.clone();
        let kept = spawn_blocking(move || store_if_newer(&files, &newest, snapshot)).await;
        match kept.map_err(|_| io::Error::other("the snapshot's thread is gone"))? {
            Err(error) if shortage_of(&error).is_some() => tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await,
            kept => return kept,
        }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogIdOf<Types>>, StoredMembership), io::Error> {
        let (last, membership, ..) =
            self.driver.lock().expect("the lock is not poisoned").snapshot_contents();
        Ok((last, membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(limits::METADATA_QUEUE_REQUESTS);
        while let Some(chunk) = chunks.next().await {
            let (entries, responders): (Vec<_>, Vec<_>) = chunk.into_iter().collect::<Result<_, _>>()?;
            let mut driver = self.driver.lock().expect("the lock is not poisoned");
            for entry in entries {
                let decision = match entry.payload {
                    EntryPayload::Normal(Decision(decision)) => Some(Arc::unwrap_or_clone(decision)),
                    EntryPayload::Membership(membership) => {
                        driver.set_membership(StoredMembership::new(Some(entry.log_id), membership));
                        None
                    }
                    EntryPayload::Blank => None,
                };
                let leadership = RaftTerm(term_of(&entry.log_id));
                driver.commit(entry.log_id, leadership, decision).map_err(|conflict| {
                    let what = format!("entry {} contradicts those before it: {conflict}", entry.log_id);
                    io::Error::other(what)
                })?;
            }
            driver.publish();
            // Without a response, the writer would wait forever.
            responders.into_iter().flatten().for_each(|responder| responder.send(()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (last, membership, position, image) =
            self.driver.lock().expect("the lock is not poisoned").snapshot_contents();
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
        let files = self.files.clone();
        let newest = Arc::clone(&self.newest);
        SnapshotBuilder { meta, position, image, files, newest }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> Result<(), io::Error> {
        let captured = convert::to_snapshot_contents(&snapshot).map_err(io::Error::other)?;
        let encoded = captured.image;
        let image =
            spawn_blocking(move || Image::decode_snapshot(&encoded)).await?.map_err(io::Error::other)?;
        if captured.meta != *meta {
            return Err(io::Error::other("the snapshot is another than was announced"));
        }
        let stored = Snapshot { meta: captured.meta, snapshot };
        store_snapshot(&self.files, &self.newest, stored).await?;
        let mut driver = self.driver.lock().expect("the lock is not poisoned");
        let membership = meta.last_membership.clone();
        driver.install_snapshot(meta.last_log_id, membership, captured.position, Arc::new(image));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.newest.lock().expect("the lock is not poisoned").clone())
    }
}

/// Builds a snapshot of the state at the time that it was requested.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    position: quire_engine::controller::proposals::Position,
    image: Arc<Image>,
    files: Files,
    newest: NewestSnapshot,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let meta = self.meta.clone();
        let position = self.position;
        let image = Arc::clone(&self.image);
        let encoding = spawn_blocking(move || {
            let captured = SnapshotContents { meta, position, image: image.encode_snapshot().into() };
            let bytes = Bytes::from(convert::from_snapshot_contents(&captured).encode_to_vec());
            Snapshot { meta: captured.meta, snapshot: bytes }
        });
        let snapshot = encoding.await?;
        store_snapshot(&self.files, &self.newest, snapshot.clone()).await?;
        Ok(snapshot)
    }
}

/// Whether the snapshot ends before the last purged entry, so that the entries in between are lost.
pub(super) fn has_gap_before_log(snapshot: Option<&LogId>, purged: Option<&LogId>) -> bool {
    purged.is_some_and(|purged| snapshot.is_none_or(|last| last.index < purged.index))
}
