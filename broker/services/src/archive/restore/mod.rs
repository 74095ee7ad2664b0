//! Restores a lost cluster's archived topics into this one. `topic` copies one topic into a running cluster instead.
//!
//! The topics are created last, so no client reaches one before its permissions and its groups' offsets are back. Every step can be
//! repeated, by any broker. The object `<cluster>/origin` names the catalog, so that a repetition continues with the same moment.
//! Each restored topic is marked in the bucket, because the metadata forgets a deleted one, and a repetition must not bring it back.

mod job;
mod offsets;
mod permissions;
mod topic;
mod unfinished;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_archive::catalog::{Catalog, CatalogTopic};
use quire_archive::points::show_time;
use quire_archive::select::{select_cluster, select_point};
use quire_archive::{catalog, clusters, names};
use quire_base::threads;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, ErrorCode, Timestamp, TopicId, command, is_internal_topic, limits};
use quire_shard::error::{RequestError, Result};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::Archive;
use job::RestoreJob;
pub(super) use offsets::serve;

/// How long a request waits for the result before it returns the current step.
const POLL_TIME: Duration = Duration::from_secs(1);
/// An older result belongs to a command that was interrupted.
const RESULT_AGE_MAX: Duration = Duration::from_secs(10);
/// The client must receive the cause before its own timeout.
const CHECK_TIME_MAX: Duration = Duration::from_secs(25);

/// The restore that this broker runs.
pub(super) struct Restores {
    current: Mutex<Option<(RestoreOptions, watch::Receiver<JobState>)>>,
    /// The marked copies of topics that this process has begun.
    copies: std::sync::Mutex<BTreeSet<TopicId>>,
    stopping: Stopping,
}

#[derive(Clone, PartialEq, Eq)]
pub struct RestoreOptions {
    pub cluster: Option<String>,
    pub replicas: Option<u32>,
    pub at: Option<Timestamp>,
    pub topic: Option<String>,
    pub new_name: Option<String>,
    pub skips_damage: bool,
}

pub enum RestoreProgress {
    WaitingFor(String),
    Done(RestoreReport),
}

/// The totals include the topics of an earlier attempt.
#[derive(Clone, Default)]
pub struct RestoreReport {
    pub cluster_id: String,
    pub moment: Option<Timestamp>,
    pub topics: u64,
    pub partitions: u64,
    pub bytes: u64,
    pub groups: u64,
    pub aborted_transactions: u64,
    pub warnings: Vec<Sentence>,
    /// Whether a warning reports lost, skipped or repeated records.
    pub has_losses: bool,
    /// One for each topic that is not restored.
    pub errors: Vec<Sentence>,
}

#[derive(Clone)]
enum JobState {
    Running(String),
    Ended(Instant, Result<RestoreReport>),
}

impl Restores {
    pub(super) fn new(stopping: Stopping) -> Restores {
        Restores { current: Mutex::default(), copies: Default::default(), stopping }
    }
}

impl Archive {
    /// Checks the request, and starts the restore. It goes on if the client disconnects.
    pub async fn start_restore(self: &Arc<Self>, options: RestoreOptions) -> Result<()> {
        let mut current = self.restores.current.lock().await;
        if current.as_ref().is_some_and(|(_, state)| matches!(*state.borrow(), JobState::Running(_))) {
            return Err(not_possible("another restore is running; repeat its command to wait for it"));
        }
        let check = async {
            match &options.topic {
                Some(name) => self.check_topic_restore(&options, name).await,
                None => self.check_restore(&options).await,
            }
        };
        let checked = timeout(CHECK_TIME_MAX, Box::pin(check)).await;
        let catalog = checked.map_err(|_| not_possible("the bucket does not respond"))??;
        let (state, receiver) = watch::channel(JobState::Running("the brokers check the bucket".to_owned()));
        let mut job = RestoreJob {
            archive: self.clone(),
            catalog,
            options: options.clone(),
            warnings: Vec::new(),
            state,
        };
        let mut stopping = self.restores.stopping.clone();
        threads::spawn_task("restore", async move {
            let result = tokio::select! {
                result = job.run() => result,
                () = stopping.wait_for_stop() => Err(RequestError::shutting_down()),
            };
            match &result {
                Ok(it) => tracing::info!(
                    cluster = it.cluster_id,
                    topics = it.topics,
                    failed = it.errors.len(),
                    "restored"
                ),
                Err(error) => {
                    tracing::warn!(%error, "the restore stopped; '{}' continues it", command!("archive restore"))
                }
            }
            job.state.send_replace(JobState::Ended(Instant::now(), result));
        });
        *current = Some((options, receiver));
        Ok(())
    }

    /// Waits a moment for the restore with these options; `None` if there is none. A result is returned once.
    pub async fn poll_restore(&self, options: &RestoreOptions) -> Result<Option<RestoreProgress>> {
        let mut current = self.restores.current.lock().await;
        let Some((_, receiver)) = current.as_mut().filter(|(running, _)| running == options) else {
            return Ok(None);
        };
        // The state is returned in any case.
        let _ = timeout(POLL_TIME, receiver.wait_for(|state| matches!(state, JobState::Ended(..)))).await;
        let state = receiver.borrow().clone();
        match state {
            JobState::Running(step) => Ok(Some(RestoreProgress::WaitingFor(step))),
            JobState::Ended(at, result) => {
                *current = None;
                (at.elapsed() < RESULT_AGE_MAX).then_some(result.map(RestoreProgress::Done)).transpose()
            }
        }
    }

    /// Returns the catalog if it can be restored here. It changes nothing.
    async fn check_restore(&self, options: &RestoreOptions) -> Result<Catalog> {
        let bucket = &**self.bucket()?;
        let image = self.cluster.metadata.image();
        let origin = if image.archive().is_some() { self.load_origin().await? } else { None };
        if let Some(topic) = image.topics().find(|topic| origin.is_none() && !is_internal_topic(&topic.name))
        {
            return Err(not_possible(format!(
                "a restore needs a new cluster without topics, and this one has \"{}\"; --topic restores one topic into a running cluster",
                topic.name
            )));
        }
        let catalog = match &origin {
            Some(origin) => self.continue_from(origin, options).await?,
            None => {
                let cluster =
                    select_cluster(bucket, options.cluster.as_deref(), Some(&self.cluster_id)).await;
                select_point(bucket, &cluster.map_err(not_possible)?, options.at)
                    .await
                    .map_err(not_possible)?
            }
        };
        let unmarked = self.unmarked_topics(&catalog).await?;
        let missing = unmarked.into_iter().filter(|topic| image.topic(topic.id).is_none());
        self.check_replicas(options, missing)?;
        Ok(catalog)
    }

    /// Returns the catalog of an earlier attempt, unless the options name another.
    async fn continue_from(&self, origin: &str, options: &RestoreOptions) -> Result<Catalog> {
        let bucket = &**self.bucket()?;
        let begun = origin.split('/').next().unwrap_or_default();
        let another = |what: String| {
            not_possible(format!("this cluster is restored from {what}; another restore needs a new cluster"))
        };
        if options.cluster.as_deref().is_some_and(|wanted| wanted != begun) {
            return Err(another(begun.to_owned()));
        }
        let loaded = catalog::load(bucket, begun, names::catalog_index(origin).unwrap_or_default()).await;
        let catalog = loaded.map_err(not_possible)?.ok_or_else(|| {
            not_possible(format!(
                "the bucket no longer has the restore point of cluster {begun} with which this restore began"
            ))
        })?;
        if options.at.is_some()
            && select_point(bucket, begun, options.at).await.map_err(not_possible)?.index != catalog.index
        {
            return Err(another(format!("the restore point of {}", show_time(catalog.time))));
        }
        Ok(catalog)
    }

    fn check_replicas<'a>(
        &self,
        options: &RestoreOptions,
        topics: impl Iterator<Item = &'a CatalogTopic>,
    ) -> Result<()> {
        let most = self.cluster.metadata.image().brokers().len().min(limits::REPLICAS_MAX) as u32;
        let counts = topics.map(|topic| options.replicas.unwrap_or(topic.replicas)).collect_set();
        match counts.into_iter().rfind(|count| !(1..=most).contains(count)) {
            Some(count) => Err(not_possible(format!(
                "topics cannot have {count} replicas in this cluster: let more brokers join first, or add --replicas {most}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the topics that no earlier attempt has marked as restored.
    async fn unmarked_topics<'a>(&self, catalog: &'a Catalog) -> Result<Vec<&'a CatalogTopic>> {
        let prefix = names::restored_prefix(&self.cluster_id);
        let marks = self.bucket()?.list(&prefix).await.map_err(not_possible)?.collect_set();
        Ok(catalog.topics.iter().filter(|topic| !marks.contains(&format!("{prefix}{}", topic.id))).collect())
    }

    /// Returns the name of the catalog that this cluster is restored from.
    async fn load_origin(&self) -> Result<Option<String>> {
        clusters::load_origin(&**self.bucket()?, &self.cluster_id).await.map_err(not_possible)
    }
}

fn not_possible(why: impl std::fmt::Display) -> RequestError {
    RequestError::new(ErrorCode::NotPossible, why)
}
