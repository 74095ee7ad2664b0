//! Probes the cluster in the background, because an idle client notices neither an outage nor its end.
//!
//! The task starts on demand, so a client that does not need it sends no probes.

use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quire_protocol::ErrorCode;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sync::lock;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::{BrokerLink, Brokers, Connection, renewal, staggered};
use crate::error::Error;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause in an outage. New connections have a backoff of their own.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The pause after a rejected login, which a broker records in its audit log.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A probe that takes longer counts as failed until it ends.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the last probe; `None` during the first.
type Health = Option<Result<(), Error>>;

/// Owns the task that probes. Dropping it ends the task.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor(Mutex<Option<ProbeTask>>);

#[derive(Debug)]
struct ProbeTask {
    handle: AbortHandle,
    health: watch::Receiver<Health>,
}

impl HealthMonitor {
    /// Starts the task unless it runs, and returns its results.
    pub(crate) fn start(&self, brokers: &Arc<Brokers>) -> watch::Receiver<Health> {
        let mut task = lock(&self.0);
        // A client can outlive the runtime of its task.
        task.take_if(|task| task.handle.is_finished());
        let spawn = || {
            let (sender, health) = watch::channel(None);
            ProbeTask {
                handle: tokio::spawn(probe_forever(Arc::clone(brokers), sender)).abort_handle(),
                health,
            }
        };
        task.get_or_insert_with(spawn).health.clone()
    }

    pub(crate) fn stop(&self) {
        *lock(&self.0) = None;
    }

    /// Returns the last probe's error if the task runs and has reached no broker.
    pub(crate) fn outage(&self) -> Option<Error> {
        let task = lock(&self.0);
        let health = task.as_ref().filter(|task| !task.handle.is_finished())?.health.borrow().clone();
        health?.err().filter(Error::is_unreachable)
    }
}

impl Drop for ProbeTask {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

async fn probe_forever(brokers: Arc<Brokers>, health: watch::Sender<Health>) {
    let mut previous = Weak::new();
    loop {
        let probed = {
            let mut probing = pin!(probe_cluster(&brokers, &previous));
            match timeout(PROBE_TIMEOUT, &mut probing).await {
                Ok(probed) => probed,
                Err(_) => {
                    let address = brokers.profile().address().to_owned();
                    health.send_replace(Some(Err(Error::TimedOut {
                        address,
                        what: "hello",
                        after: PROBE_TIMEOUT,
                    })));
                    probing.await
                }
            }
        };
        health.send_replace(Some(probed.clone().map(drop)));

        match probed {
            Ok(connection) => {
                previous = Arc::downgrade(&connection);
                sleep(PROBE_INTERVAL_MIN).await;
                let _ = timeout(PROBE_INTERVAL - PROBE_INTERVAL_MIN, connection.closed()).await;
            }
            Err(error) if error.is_retriable() => sleep(PROBE_INTERVAL_MIN).await,
            Err(_) => sleep(PROBE_INTERVAL_MAX).await,
        }
    }
}

/// Returns a connection to any broker that responds and has a controller. `previous` is the result of the last probe.
async fn probe_cluster(brokers: &Brokers, previous: &Weak<Connection>) -> Result<Arc<Connection>, Error> {
    let attempts: Vec<_> = brokers.candidates().into_iter().map(probe_broker).collect();
    let (connection, link) = staggered::first_response(attempts).await.expect("a profile names a broker")?;
    if previous.ptr_eq(&Arc::downgrade(&connection)) {
        return Ok(connection);
    }
    *lock(&brokers.answered) = Some(link);

    // The profile may name only this broker, whose loss is no outage of the cluster.
    let request = request::Body::DescribeCluster(control::DescribeClusterRequest {});
    let described = timeout(PROBE_INTERVAL, connection.rpc("describe cluster", request)).await;
    if let Ok(Ok(response::Body::DescribeCluster(cluster))) = described {
        brokers.update_addresses(&cluster.brokers);
    }
    Ok(connection)
}

/// Repeats the hello, which needs no permission.
async fn probe_broker(link: Arc<BrokerLink>) -> Result<(Arc<Connection>, Arc<BrokerLink>), Error> {
    let connection = link.connection().await?;
    let hello = control::HelloRequest { renews_certificate: false, ..renewal::hello(&link.config) };
    match connection.rpc("hello", request::Body::Hello(hello)).await? {
        response::Body::Hello(greeting) if greeting.has_lost_controller => {
            let message = format!("broker {} reaches no controller", greeting.broker_id);
            Err(Error::broker(ErrorCode::Unavailable, message))
        }
        response::Body::Hello(_) => Ok((connection, link)),
        _ => Err(connection.protocol_error("unexpected response to hello")),
    }
}
