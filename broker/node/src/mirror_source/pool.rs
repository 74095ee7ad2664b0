//! Reuses connections to a source, and finds a broker for requests that any of them can serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_kafka::{Call, ClientError};
use quire_protocol::CollectBTree;
use quire_protocol::sync::lock;
use tokio::time::timeout;

use super::{Connection, ResponseError, Source, SourceError, SourceMetadata};
use crate::config::HostPort;

/// Idle connections to one address: one for metadata, one for group offsets, and one for restore points.
const IDLE_CONNECTIONS_MAX: usize = 3;
/// A request that any broker can serve is also sent to the next one after this time.
const NEXT_BROKER_DELAY: Duration = Duration::from_secs(1);
/// The most addresses that such a request tries.
const ATTEMPTS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Pool {
    idle: BTreeMap<HostPort, Vec<Connection>>,
    /// The cluster id and the addresses in the latest metadata.
    cluster_id: Option<String>,
    advertised: BTreeSet<HostPort>,
    last_responder: Option<HostPort>,
    turn: usize,
}

impl Source {
    /// Pipelines the requests that `build` returns. It gets the highest common version, and may lower it. Also returns the version.
    pub(super) async fn call_all<Q: Call>(
        &self,
        address: &HostPort,
        build: &(dyn Fn(&mut i16) -> Vec<Q> + Sync),
    ) -> Result<(i16, Vec<Q::Response>), SourceError> {
        loop {
            let idle = self.pool().idle.get_mut(address).and_then(Vec::pop);
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect_to_same_cluster(address).await?,
            };
            let mut version =
                connection.client.version::<Q>().map_err(|error| connection.broker.failure(&error))?;
            let requests = build(&mut version);
            match connection.client.call_all(&requests, version).await {
                Ok(responses) => {
                    let mut pool = self.pool();
                    let idle = pool.idle.entry(address.clone()).or_default();
                    idle.truncate(IDLE_CONNECTIONS_MAX - 1);
                    idle.push(connection);
                    return Ok((version, responses));
                }
                // The broker may have closed an idle connection, or the password may have changed since its login.
                Err(ClientError::Closed(_) | ClientError::Login(_)) if is_reused => {}
                Err(error) => return Err(connection.broker.failure(&error)),
            }
        }
    }

    pub(super) async fn call<Q: Call>(
        &self,
        address: &HostPort,
        build: &(dyn Fn(&mut i16) -> Q + Sync),
    ) -> Result<Q::Response, SourceError> {
        let (_, mut responses) = self.call_all(address, &|version| vec![build(version)]).await?;
        Ok(responses.pop().expect("each request has a response"))
    }

    /// Returns the first attempt that succeeds. Otherwise it returns a broker's refusal, or the failure at a configured address.
    pub(super) async fn try_brokers<T, F: Future<Output = Result<T, SourceError>>>(
        &self,
        attempt: impl Fn(HostPort) -> F,
    ) -> Result<T, SourceError> {
        let mut waiting = self.candidates().into_iter();
        let mut running = FuturesUnordered::new();
        let mut failures = BTreeMap::new();
        loop {
            if let Some(address) = waiting.next() {
                let result = attempt(address.clone());
                running.push(async move { (address, result.await) });
            }
            match timeout(NEXT_BROKER_DELAY, running.next()).await {
                Ok(Some((address, Ok(result)))) => {
                    self.pool().last_responder = Some(address);
                    return Ok(result);
                }
                Ok(Some((_, Err(error)))) if error.code().is_some_and(is_final) => return Err(error),
                Ok(Some((address, Err(error)))) => {
                    failures.insert(
                        (error.is_unreachable, self.broker(&address).is_advertised(), address),
                        error,
                    );
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
        Err(failures.into_values().next().unwrap_or_else(|| self.error("bootstrap has no address", None)))
    }

    pub(super) fn remember_brokers(&self, metadata: &SourceMetadata) {
        let pool = &mut *self.pool();
        if pool.cluster_id.replace(metadata.cluster_id.clone()).is_some_and(|id| id != metadata.cluster_id) {
            pool.idle.clear();
        }
        pool.advertised = metadata.brokers.values().cloned().collect_set();
        pool.idle.retain(|address, _| {
            pool.advertised.contains(address) || self.settings.bootstrap.contains(address)
        });
    }

    /// The first address changes with each call, because a broker that is cut off from its cluster keeps serving old metadata.
    fn candidates(&self) -> Vec<HostPort> {
        let pool = &mut *self.pool();
        let mut advertised = Vec::from_iter(&pool.advertised);
        let mut bootstrap = Vec::from_iter(&self.settings.bootstrap);
        for addresses in [&mut advertised, &mut bootstrap] {
            let first = pool.turn % addresses.len().max(1);
            addresses.rotate_left(first);
        }
        pool.turn = pool.turn.wrapping_add(1);
        let all = advertised
            .first()
            .copied()
            .into_iter()
            .chain(&pool.last_responder)
            .chain(bootstrap)
            .chain(advertised);
        let mut seen = BTreeSet::new();
        all.filter(|address| seen.insert(*address)).take(ATTEMPTS_MAX).cloned().collect()
    }

    /// An advertised address, such as `localhost:9092`, may lead to another cluster from here.
    async fn connect_to_same_cluster(&self, address: &HostPort) -> Result<Connection, SourceError> {
        let mut connection = self.connect(address).await?;
        let expected = self.pool().cluster_id.clone().filter(|_| connection.broker.is_advertised());
        let Some(expected) = expected else { return Ok(connection) };
        match connection.cluster_id().await? {
            found if found == expected => Ok(connection),
            found => Err(connection.broker.error(&format!(
                "the source advertises this address, but it leads to cluster {found}, not {expected}; check advertised.listeners"
            ))),
        }
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }
}

/// Returns whether every broker would refuse in the same way.
fn is_final(code: ResponseError) -> bool {
    matches!(code, ResponseError::ClusterAuthorizationFailed | ResponseError::SecurityDisabled)
}
