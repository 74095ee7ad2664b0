//! The brokers of a running `quire dev`, which the console stops and starts one at a time.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_broker::{Broker, Builder, ShutdownReport};
use quire_client::{BrokerId, ClusterStatus, Profile};
use quire_command::failure::Failure;
use quire_command::output::{self, list};
use quire_console::LocalBrokers;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;

use super::cluster;
use crate::embedded;

/// How long a broker may take to start again. It waits for the quorum, which may have voters in other processes.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Every broker of this process, running or stopped.
pub(super) struct Brokers {
    members: Vec<Arc<Member>>,
    /// The profile at the start, with the addresses of all brokers.
    profile: Profile,
    /// Each stop and start holds this lock until it is complete. `None` after the shutdown.
    running: Arc<Mutex<Option<Vec<Broker>>>>,
}

/// A broker with the settings that start it on the same addresses again.
pub(super) struct Member {
    id: BrokerId,
    builder: Builder,
    /// Readable without the lock, so that pages do not wait for a stop or a start.
    is_running: AtomicBool,
}

impl Member {
    pub(super) fn new(broker: &Broker, builder: Builder, data: PathBuf) -> Member {
        Member { id: broker.id(), builder: builder.data_dir(data), is_running: AtomicBool::new(true) }
    }
}

impl Brokers {
    /// Creates the list without running brokers. [`Brokers::adopt`] adds them.
    pub(super) fn new(members: Vec<Member>, profile: Profile) -> Arc<Brokers> {
        let members = members.into_iter().map(Arc::new).collect();
        Arc::new(Brokers { members, profile, running: Arc::default() })
    }

    pub(super) async fn adopt(&self, brokers: Vec<Broker>) {
        *self.running.lock().await = Some(brokers);
    }

    /// Returns a profile with current credentials, which may have been renewed since the start.
    pub(super) async fn profile(&self) -> Profile {
        match self.running.lock().await.iter().flatten().next() {
            Some(broker) => embedded::profile(broker).at(self.profile.address()),
            None => self.profile.clone(),
        }
    }

    /// Waits for a stop or start that is under way, and then stops the brokers that run.
    pub(super) async fn shutdown(&self) -> ShutdownReport {
        let running = self.running.lock().await.take();
        cluster::shutdown(running.unwrap_or_default(), self.members.len()).await
    }

    fn member(&self, id: BrokerId) -> Result<Arc<Member>, Failure> {
        let member = self.members.iter().find(|member| member.id == id).cloned();
        member.ok_or_else(|| Failure::usage(format!("broker {id} does not run in this 'quire dev'")))
    }

    async fn lock(&self) -> Result<OwnedMutexGuard<Option<Vec<Broker>>>, Failure> {
        let running = self.running.clone().lock_owned().await;
        if running.is_some() { Ok(running) } else { Err(Failure::failed("'quire dev' is stopping")) }
    }
}

impl LocalBrokers for Brokers {
    fn states(&self) -> Vec<(BrokerId, bool)> {
        self.members.iter().map(|member| (member.id, member.is_running.load(Ordering::Relaxed))).collect()
    }

    fn check_stop(&self, broker: BrokerId, status: &ClusterStatus) -> Result<(), Failure> {
        self.member(broker)?;
        check_stop(broker, &self.states(), status)
    }

    fn stop<'a>(&'a self, id: BrokerId, status: &'a ClusterStatus) -> BoxFuture<'a, Result<(), Failure>> {
        let stop = async move {
            let mut running = self.lock().await?;
            self.check_stop(id, status)?;
            let member = self.member(id)?;
            run_to_end(async move {
                let brokers = running.get_or_insert_default();
                let Some(index) = brokers.iter().position(|broker| broker.id() == id) else { return Ok(()) };
                let report = brokers.remove(index).shutdown().await;
                member.is_running.store(false, Ordering::Relaxed);
                output::note(&format!("console: broker {id} {}", embedded::format_shutdown(&report)));
                Ok(())
            })
            .await
        };
        stop.boxed()
    }

    fn start(&self, id: BrokerId) -> BoxFuture<'_, Result<(), Failure>> {
        let start = async move {
            let (mut running, member) = (self.lock().await?, self.member(id)?);
            if member.is_running.load(Ordering::Relaxed) {
                return Err(Failure::failed(format!("broker {id} is running already")));
            }
            run_to_end(async move {
                let started =
                    timeout(START_TIME_MAX, member.builder.clone().start()).await.map_err(|_| {
                        Failure::failed(format!(
                            "broker {id} did not start within {} s",
                            START_TIME_MAX.as_secs()
                        ))
                        .hint("the terminal of 'quire dev' shows why")
                    })?;
                running.get_or_insert_default().push(started.map_err(|error| {
                    embedded::start_failure(&error).replace_hints("try again, or restart 'quire dev'")
                })?);
                member.is_running.store(true, Ordering::Relaxed);
                output::note(&format!("console: broker {id} started"));
                Ok(())
            })
            .await
        };
        start.boxed()
    }
}

/// Runs `work` as a task, so that it continues if the caller is cancelled.
async fn run_to_end(work: impl Future<Output = Result<(), Failure>> + Send + 'static) -> Result<(), Failure> {
    tokio::spawn(work).await.unwrap_or_else(|error| Err(Failure::failed(error.to_string())))
}

/// Refuses a stop after which the cluster could not serve. `local` is newer than `status`, so it overrides it.
fn check_stop(broker: BrokerId, local: &[(BrokerId, bool)], status: &ClusterStatus) -> Result<(), Failure> {
    if !local.contains(&(broker, true)) {
        return Err(Failure::failed(format!("broker {broker} is stopped already")));
    }
    let is_up = |id: &BrokerId| match local.iter().find(|(local, _)| local == id) {
        Some((_, is_running)) => *is_running,
        None => !status.unasked.contains(id),
    };
    let three_brokers = "a cluster of three survives the stop of any one broker: quire dev --brokers 3";
    if status.brokers.len() <= 1 {
        return Err(Failure::failed(format!("broker {broker} is the only broker")).hint(three_brokers));
    }
    let (up, down): (Vec<_>, Vec<_>) =
        status.voters.iter().copied().filter(|id| *id != broker).partition(is_up);
    let left = up.len();
    let voters = status.voters.len();
    if 2 * left > voters {
        return Ok(());
    }
    let failure = Failure::failed(format!(
        "without broker {broker} the cluster would lose its quorum: {left} of {voters} voters would be left"
    ));
    Err(match down.is_empty() {
        true => failure.hint(three_brokers),
        false => failure.hint(format!("start broker {} first", list(&down))),
    })
}

#[cfg(test)]
mod tests {
    use quire_client::{BrokerState, BrokerStatus};

    use super::*;

    /// Checks a stop of broker 1. `local` has the states of the first brokers, and the last of `brokers` does not respond.
    fn check(local: &[bool], brokers: u32, voters: &[u32]) -> Result<(), String> {
        let broker = |id| BrokerStatus {
            broker: quire_client::Broker { id: BrokerId(id), host: "h".into(), port: 1, rack: None },
            epoch: 1,
            state: BrokerState::Unfenced,
            leads: 0,
            preferred: 0,
            replicas: 0,
            in_sync: 0,
        };
        let status = ClusterStatus {
            brokers: (1..=brokers).map(broker).collect(),
            voters: voters.iter().copied().map(BrokerId).collect(),
            unasked: vec![BrokerId(brokers)],
            ..ClusterStatus::default()
        };
        let local: Vec<_> = (1..).map(BrokerId).zip(local.iter().copied()).collect();
        check_stop(BrokerId(1), &local, &status).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_stop_is_allowed_if_a_majority_of_voters_remains() {
        assert_eq!(check(&[true, true, true], 3, &[1, 2, 3]), Ok(()));
        assert_eq!(check(&[true, true], 2, &[2]), Ok(()), "a learner");
        assert_eq!(check(&[true], 4, &[1, 2, 3]), Ok(()), "voters in other processes");
    }

    #[test]
    fn a_refused_stop_names_its_reason() {
        for (refusal, reason) in [
            (check(&[true], 1, &[]), "is the only broker"),
            (check(&[false, true, true], 3, &[1, 2, 3]), "is stopped already"),
            (check(&[true, true], 2, &[1]), "0 of 1 voters would be left\n  a cluster of three"),
            (
                check(&[true, false, true], 3, &[1, 2, 3]),
                "1 of 3 voters would be left\n  start broker 2 first",
            ),
            (check(&[true, true], 3, &[1, 2, 3]), "start broker 3 first"),
        ] {
            assert!(refusal.as_ref().is_err_and(|text| text.contains(reason)), "{refusal:?}");
        }
    }
}
