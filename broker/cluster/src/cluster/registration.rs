//! Registers the broker with the controller at startup, and again whenever its broker epoch becomes stale.
//!
//! Each request names the epoch that it replaces, so that a late request from an earlier process is rejected.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quire_base::RESOLVED_TARGET;
use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_engine::controller::{Level, Refusal, RegisterBroker, Request, Response};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::{BrokerId, ErrorCode, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::heartbeat::HeartbeatHandle;
use super::stored_epoch::StoredEpoch;
use super::{ClusterError, WaitLogger};

/// The pause before a request to the controller is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The backoff after repeated loss of the registration, as when two processes share a broker id.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(200), longest: Duration::from_secs(30) };

/// Returns how long a starting process waits for another one with its broker id to die. It exceeds the time
/// that the controller needs to notice.
pub(super) fn duplicate_id_timeout(session: Duration) -> Duration {
    3 * session
}

/// Registers this process, and publishes its broker epoch.
#[derive(Debug, Clone)]
pub(super) struct Registration {
    pub(super) metadata: Arc<dyn Metadata>,
    /// This process's broker epoch; `None` until it has registered.
    pub(super) epoch: watch::Sender<Option<u64>>,
    pub(super) stored_epoch: StoredEpoch,
}

impl Registration {
    /// Registers this process, retrying until it succeeds, and publishes the epoch. The epoch is on disk
    /// before the first heartbeat, and so before the broker can serve in it.
    ///
    /// The controller rejects the request while another process of this broker is alive. That error is
    /// retried for at most `duplicate_timeout`.
    pub(super) async fn register(
        &self,
        mut broker: RegisterBroker,
        duplicate_timeout: Duration,
    ) -> Result<u64, ClusterError> {
        let began = Instant::now();
        let mut wait_log = WaitLogger::new("the broker is not registered yet");
        broker.remembered_epoch = Some(self.load_epoch().await?);
        broker.replaces = broker.remembered_epoch;
        loop {
            // A retry has the same incarnation id, and so gets the same response.
            match self.metadata.propose(Request::RegisterBroker(broker.clone())).await {
                Ok(Response::BrokerRegistered { epoch }) => {
                    if broker.remembered_epoch.is_some()
                        && let Err(error) = self.store_epoch(epoch).await
                    {
                        // At the next start the directory would look like an older copy. Registering without
                        // a stored epoch prevents that.
                        tracing::warn!(%error, "cannot store the broker epoch in the data directory: the broker registers without it");
                        (broker.remembered_epoch, broker.incarnation) = (None, random());
                        continue;
                    }
                    self.raise_to_floor().await?;
                    if broker.is_alone {
                        self.record_served_epoch(broker.broker, epoch).await;
                    }
                    self.epoch.send_replace(Some(epoch));
                    return Ok(epoch);
                }
                // The last start was interrupted, or the data directory is an older copy.
                Err(ProposeError::Refused(Refusal::OtherRegistration { epoch, .. })) => {
                    broker.replaces = Some(epoch);
                    continue;
                }
                Ok(other) => wait_log.log_wait(&format!("answered {other:?}")),
                // Another process of this broker is alive, but may be about to exit.
                Err(ProposeError::Refused(refusal))
                    if refusal.code() == ErrorCode::NotPossible && began.elapsed() < duplicate_timeout =>
                {
                    wait_log.log_wait(&refusal.to_string());
                }
                Err(
                    error @ (ProposeError::Refused(_) | ProposeError::Failed { .. } | ProposeError::Stopped),
                ) => {
                    return Err(ClusterError::Refused(error));
                }
                Err(error) => wait_log.log_wait(&error.to_string()),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the controller to raise the cluster's level to the floor.
    ///
    /// A controller of the previous release raises the level only to its own floor, or at a feature's first use. This broker uses the
    /// features of that release without a check.
    async fn raise_to_floor(&self) -> Result<(), ClusterError> {
        let mut wait_log = WaitLogger::new("the cluster's feature level is not raised yet");
        while self.metadata.image().level() < Level::FLOOR {
            match self.metadata.propose(Request::RaiseLevel { level: Level::FLOOR }).await {
                Ok(_) => break,
                Err(ProposeError::Refused(refusal)) => return Err(ClusterError::UnfinishedUpgrade(refusal)),
                Err(error @ (ProposeError::Failed { .. } | ProposeError::Stopped)) => {
                    return Err(ClusterError::Refused(error));
                }
                Err(error) => wait_log.log_wait(&error.to_string()),
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Records the epoch in which a cluster's only broker serves, although it registers unfenced. Once others
    /// have joined, that epoch reveals an older copy of this data directory.
    async fn record_served_epoch(&self, broker: BrokerId, epoch: u64) {
        if let Err(error) = self.metadata.propose(Request::UnfenceBroker { broker, epoch }).await {
            tracing::warn!(%error, "the metadata does not show yet that this broker serves");
        }
    }

    async fn load_epoch(&self) -> Result<u64, ClusterError> {
        let stored_epoch = self.stored_epoch.clone();
        let path = stored_epoch.dir.clone();
        blocking(move || stored_epoch.load()).await.map_err(|source| ClusterError::File { path, source })
    }

    async fn store_epoch(&self, epoch: u64) -> io::Result<()> {
        let stored_epoch = self.stored_epoch.clone();
        blocking(move || stored_epoch.store(epoch)).await
    }

    /// Registers again whenever the registration is lost, until the controller rejects it. `suspects` returns
    /// the partitions whose logs may lack records at that time.
    pub(super) async fn keep_registered(
        self,
        mut broker: RegisterBroker,
        heartbeat: HeartbeatHandle,
        suspects: impl Fn() -> BoxFuture<'static, Vec<TopicPartition>> + Send,
    ) {
        let mut pause = BACKOFF.first;
        let mut lost_at = None::<Instant>;
        loop {
            heartbeat.wait_for_stale_epoch(&self.epoch).await;
            if heartbeat.is_removed() {
                return;
            }
            tracing::warn!(
                "the controller has another registration of this broker, or none: the broker registers again; if this \
                 repeats, another process runs with a copy of its data directory"
            );
            if let Some(before) = lost_at.replace(Instant::now()) {
                pause =
                    if before.elapsed() > 2 * BACKOFF.longest { BACKOFF.first } else { BACKOFF.after(pause) };
                sleep(pause).await;
            }
            let mut wait_log = WaitLogger::new("the broker is not registered again yet");
            let registered = loop {
                // As at startup, report the replicas that may lack records.
                broker.suspects = suspects().await;
                match self.register(broker.clone(), Duration::MAX).await {
                    // The error may be transient, such as a lack of file descriptors.
                    Err(error @ ClusterError::File { .. }) => wait_log.log_wait(&error.to_string()),
                    registered => break registered,
                }
                sleep(RETRY_INTERVAL).await;
            };
            match registered {
                Ok(epoch) => tracing::info!(target: RESOLVED_TARGET, epoch, "the broker is registered again"),
                Err(error) => {
                    tracing::error!(%error, "the broker no longer belongs to the cluster: it leads and follows nothing");
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::FutureExt;
    use quire_engine::controller::CreateTopic;
    use quire_protocol::PartitionIndex;
    use quire_shard::testing::{SharedMetadata, test_broker};
    use quire_storage::disk::{Fault, SimDisk};
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn test_registration(metadata: &Arc<SharedMetadata>, disk: &SimDisk) -> Registration {
        Registration {
            metadata: metadata.clone(),
            epoch: watch::Sender::new(None),
            stored_epoch: StoredEpoch { disk: Arc::new(disk.clone()), dir: "/".into() },
        }
    }

    #[tokio::test]
    async fn superseded_registration_is_renewed_with_the_current_suspects() {
        let metadata = SharedMetadata::new();
        let registration = test_registration(&metadata, &SimDisk::new(1));
        let mine = test_broker(0, 2);
        assert_eq!(registration.register(mine.clone(), TIMEOUT).await.expect("registered"), 1);
        assert_eq!(registration.register(mine.clone(), TIMEOUT).await.expect("the same process"), 1);
        metadata
            .apply_request(Request::UnfenceBroker { broker: mine.broker, epoch: 1 })
            .expect("it is unfenced");
        metadata.register(test_broker(1, 1));
        let create = CreateTopic { name: "t".into(), partitions: 1, ..CreateTopic::default() };
        let id = TopicPartition { topic: metadata.create_topic(create), partition: PartitionIndex(0) };

        let heartbeat = HeartbeatHandle::new();
        let suspects = move || async move { vec![id] }.boxed();
        let kept =
            tokio::spawn(registration.clone().keep_registered(mine.clone(), heartbeat.clone(), suspects));
        let mut epochs = registration.epoch.subscribe();
        for late in [7, 8] {
            metadata.register(test_broker(0, late));
            let lost = epochs.borrow_and_update().expect("it had one");
            // A late report about an earlier epoch does not affect this one.
            heartbeat.mark_epoch_stale(lost - 1);
            assert!(!epochs.has_changed().expect("the sender lives"));
            heartbeat.mark_epoch_stale(lost);
            timeout(TIMEOUT, epochs.changed()).await.expect("in time").expect("the sender lives");
            let image = Metadata::image(&*metadata);
            let known = image.broker(mine.broker).expect("registered");
            assert_eq!((Some(known.epoch), known.incarnation), (*epochs.borrow(), mine.incarnation));
            let partition = image.partition(id).expect("it exists");
            assert!(!partition.in_sync.contains(&mine.broker) && !partition.eligible.contains(&mine.broker));
        }
        kept.abort();
    }

    #[tokio::test]
    async fn a_broker_that_cannot_read_its_epoch_for_a_moment_registers_again() {
        let metadata = SharedMetadata::new();
        let disk = SimDisk::new(1);
        let registration = test_registration(&metadata, &disk);
        let mine = test_broker(0, 2);
        let lost = registration.register(mine.clone(), TIMEOUT).await.expect("registered");
        metadata.register(test_broker(0, 7));
        disk.inject(Fault::FewDescriptors { count: 0 });
        let attempts = AtomicU32::new(0);
        let suspects = move || {
            if attempts.fetch_add(1, Ordering::Relaxed) == 1 {
                disk.heal();
            }
            async { vec![] }.boxed()
        };
        let heartbeat = HeartbeatHandle::new();
        let mut epochs = registration.epoch.subscribe();
        heartbeat.mark_epoch_stale(lost);
        let kept = tokio::spawn(registration.keep_registered(mine, heartbeat, suspects));
        timeout(TIMEOUT, epochs.changed()).await.expect("in time").expect("the sender lives");
        assert_eq!(*epochs.borrow(), Some(lost + 2));
        kept.abort();
    }

    /// If such a broker led, its followers would drop acknowledged records.
    #[tokio::test]
    async fn an_older_copy_of_a_directory_is_recognized_by_the_epoch_in_it() {
        let metadata = SharedMetadata::new();
        let disk = SimDisk::new(1);
        let serve = async |disk: &SimDisk, incarnation| {
            let epoch = test_registration(&metadata, disk)
                .register(test_broker(0, incarnation), TIMEOUT)
                .await
                .expect("registered");
            metadata
                .apply_request(Request::UnfenceBroker { broker: test_broker(0, 0).broker, epoch })
                .expect("it is unfenced");
            epoch
        };
        assert_eq!(serve(&disk, 1).await, 1);
        metadata.register(test_broker(1, 1));
        let create =
            CreateTopic { name: "t".into(), partitions: 1, replicas: Some(2), ..CreateTopic::default() };
        let id = TopicPartition { topic: metadata.create_topic(create), partition: PartitionIndex(0) };
        let suspects = || Metadata::image(&*metadata).partition(id).expect("it exists").suspects.clone();
        let copy = disk.fork(2);
        assert_eq!((serve(&disk, 2).await, suspects()), (2, vec![]));
        // Neither a start interrupted before the epoch was stored, nor one on a full disk, counts as a copy.
        let cut_short = RegisterBroker { remembered_epoch: Some(2), ..test_broker(0, 3) };
        metadata.apply_request(Request::RegisterBroker(cut_short)).expect("registered");
        disk.inject(Fault::WriteFails { nth: 1 });
        assert_eq!((serve(&disk, 4).await, suspects()), (5, vec![]));
        assert_eq!((serve(&disk, 5).await, suspects()), (6, vec![]));
        assert_eq!((serve(&copy, 6).await, suspects()), (7, vec![test_broker(0, 0).broker]));
    }

    #[tokio::test]
    async fn late_registration_request_is_rejected() {
        let metadata = SharedMetadata::new();
        let disk = SimDisk::new(1);
        for incarnation in [1, 2] {
            test_registration(&metadata, &disk)
                .register(test_broker(0, incarnation), TIMEOUT)
                .await
                .expect("registered");
        }
        let late = metadata.apply_request(metadata.proposals().remove(0));
        assert_matches!(late, Err(ProposeError::Refused(Refusal::OtherRegistration { epoch: 2, .. })));
    }

    #[tokio::test]
    async fn removed_broker_stops_registering() {
        let metadata = SharedMetadata::new();
        let registration = test_registration(&metadata, &SimDisk::new(1));
        let mine = test_broker(0, 2);
        let epoch = registration.register(mine.clone(), TIMEOUT).await.expect("registered");
        let heartbeat = HeartbeatHandle::new();
        let kept = tokio::spawn(
            registration.keep_registered(mine.clone(), heartbeat.clone(), || async { vec![] }.boxed()),
        );
        metadata.apply_request(Request::RemoveBroker { broker: mine.broker }).expect("it holds nothing");
        heartbeat.mark_epoch_stale(epoch);
        timeout(TIMEOUT, kept).await.expect("it ends").expect("in order");
    }
}
