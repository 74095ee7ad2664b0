//! The connections and metadata that producers, consumers and admins share.
//!
//! Each of them adds the method that creates it (`Client::producer`, …) in its own module.

pub(crate) mod background;
mod builder;

pub use builder::ClientBuilder;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use futures_util::future::{BoxFuture, OptionFuture, join};
use quire_protocol::BrokerId;
use quire_protocol::sync::lock;
use tokio::runtime::Handle;

use crate::client::background::HeartbeatThread;
use crate::config::{ClientConfig, Transport};
use crate::connection::Brokers;
use crate::connection::connector::{ConnectionInfo, Connector};
use crate::connection::health::HealthMonitor;
use crate::error::Error;
use crate::metadata::Metadata;
use crate::profile::Profile;
use crate::retry::Backoff;
use crate::telemetry::slow_warning::{self, LastError};
use crate::telemetry::warning_limit::ClientWarnings;

/// A client of one cluster. Cheap to clone; clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<ClientInner>,
}

#[derive(Debug)]
struct ClientInner {
    brokers: Arc<Brokers>,
    metadata: Metadata,
    /// The connection that connecting has chosen among several. A lazy client has none.
    chosen: OnceLock<ConnectionInfo>,
    health: HealthMonitor,
    /// Started with the first member of a group.
    background: Mutex<Option<Arc<Background>>>,
    warnings: ClientWarnings,
    discarded_records: AtomicU64,
}

/// The client's heartbeat thread. Its tasks hold the program's client, which owns this.
#[derive(Debug)]
pub(crate) struct Background {
    pub thread: HeartbeatThread,
    /// A client with the same profile and its own connections. Only the thread may use it, but the program may borrow its connections.
    pub client: Client,
}

impl Background {
    fn start(brokers: &Arc<Brokers>) -> Result<Background, Error> {
        let client = Client::of_brokers(brokers.with_own_connections(Handle::current()));
        Ok(Background { thread: HeartbeatThread::start()?, client })
    }

    async fn close_connections(&self) {
        let client = self.client.clone();
        let _ = self.thread.runtime.spawn(async move { client.brokers().close().await }).await;
    }
}

impl Client {
    /// Connects to `quire://HOST:PORT`, or to the first of `quire://HOST:PORT,HOST:PORT` that responds, with
    /// the certificates of the default profile. [`Client::builder`] can wait for a broker that is not up yet.
    ///
    /// # Errors
    /// If there is no such profile, no broker responds, or one side rejects the other's certificate.
    pub async fn connect(address: &str) -> Result<Client, Error> {
        Client::connect_with(Profile::load(None)?.at(address)).await
    }

    /// Connects with this profile.
    ///
    /// # Errors
    /// If the profile is incomplete, no broker responds, or one side rejects the other's certificate.
    pub async fn connect_with(profile: Profile) -> Result<Client, Error> {
        Client::connect_configured(profile, ClientConfig::default()).await
    }

    /// Connects with this profile and these settings.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub async fn connect_configured(profile: Profile, config: ClientConfig) -> Result<Client, Error> {
        Client::connect_boxed(profile, config).await
    }

    /// Boxed, so that connections are compiled with this crate, and not again with each program that has one.
    fn connect_boxed(profile: Profile, config: ClientConfig) -> BoxFuture<'static, Result<Client, Error>> {
        Box::pin(async move {
            let addresses = profile.parsed_addresses().unwrap_or_default();
            let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            let what = format!("waiting for a broker at {}", addresses.join(", "));
            slow_warning::with_warnings(&what, &LastError::default(), Client::open(&profile, config)).await
        })
    }

    /// Makes one attempt to connect.
    pub(crate) async fn open(profile: &Profile, config: ClientConfig) -> Result<Client, Error> {
        let client = Client::lazy(profile, config)?;
        let connection = client.brokers().connect().await?;
        client.shared.chosen.get_or_init(|| connection.info());
        Ok(client)
    }

    /// Creates a client that connects with its first request.
    pub(crate) fn lazy(profile: &Profile, config: ClientConfig) -> Result<Client, Error> {
        let connector = Connector::new(profile, &config)?;
        Ok(Client::of_brokers(Arc::new(Brokers::new(profile.parsed_addresses()?, connector, config))))
    }

    /// Reports whether the client can use its cluster, for a service's health route: a broker responds, accepts the client, and
    /// has a controller. [`Producer::obstacles`](crate::Producer::obstacles) reports trouble with single partitions.
    ///
    /// The first call starts a task that probes once a second and reconnects, also while the client is idle. That call waits for
    /// the first result, for at most 3 s. Later calls return the latest result at once.
    ///
    /// # Errors
    /// Why the last probe failed. A cluster that falls silent is reported within 4 s.
    pub async fn health(&self) -> Result<(), Error> {
        let mut results = self.shared.health.start(&self.shared.brokers);
        let latest = results.wait_for(Option::is_some).await.ok().and_then(|latest| latest.clone());
        latest.unwrap_or_else(|| Err(Error::InvalidRequest("the client was closed".into())))
    }

    /// Returns the cluster id that the broker reported on connecting.
    pub fn cluster_id(&self) -> &str {
        self.first_connection().map_or("", |first| &first.cluster_id)
    }

    /// Returns the principal the broker authenticated this client's first connection as.
    pub fn principal(&self) -> &str {
        self.first_connection().map_or("", |first| &first.principal)
    }

    /// Returns the broker of the client's first connection. The client reaches it at the profile's address, not at the advertised one.
    pub fn first_broker(&self) -> BrokerId {
        self.first_connection().map_or(BrokerId(0), |first| first.broker)
    }

    /// Returns whether [`Client::first_broker`] reached no controller when the client connected. The client prefers any broker of its
    /// profile that has a controller. [`Client::health`] reports the current state.
    pub fn first_broker_lacked_controller(&self) -> bool {
        self.first_connection().is_some_and(|first| first.has_lost_controller)
    }

    /// Returns the transport of the client's first connection. Each further connection chooses its own.
    pub fn transport(&self) -> Transport {
        self.first_connection().map_or(Transport::Tcp, |first| first.transport)
    }

    /// Closes every connection and notifies the brokers, within 100 ms. Close producers and drop consumers
    /// first: otherwise they fail or reconnect.
    pub async fn close(&self) {
        self.shared.health.stop();
        let background = lock(&self.shared.background).clone();
        let closing = OptionFuture::from(background.as_deref().map(Background::close_connections));
        join(self.shared.brokers.close(), closing).await;
    }

    /// Returns how many records were not acknowledged yet when the last clone of their producer was dropped, over all producers of this
    /// client. Such records are discarded, unless they had been sent already.
    pub fn discarded_records(&self) -> u64 {
        self.shared.discarded_records.load(Ordering::Relaxed)
    }

    pub(crate) fn report_discarded_records(&self, records: u64) {
        self.shared.discarded_records.fetch_add(records, Ordering::Relaxed);
        if let Some(suppressed) = self.warnings().discarded_records.allow(Instant::now()) {
            tracing::warn!(
                target: crate::telemetry::warning_limit::RETRIES_TARGET,
                records,
                suppressed,
                "a producer was dropped with unacknowledged records, which may be lost; await its flush or close first"
            );
        }
    }

    /// Returns the thread for heartbeats, and starts it the first time.
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub(crate) fn background(&self) -> Result<Arc<Background>, Error> {
        match &mut *lock(&self.shared.background) {
            Some(background) => Ok(Arc::clone(background)),
            none => Ok(Arc::clone(none.insert(Arc::new(Background::start(&self.shared.brokers)?)))),
        }
    }

    pub(crate) fn backoff(&self) -> Backoff {
        self.brokers().config().backoff
    }

    pub(crate) fn warnings(&self) -> &ClientWarnings {
        &self.shared.warnings
    }

    /// Creates a client that has never connected.
    #[cfg(test)]
    pub(crate) fn unconnected() -> Client {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("self-signed").pem();
        let profile = Profile::new("quire://localhost").authority_pem(certificate);
        Client::lazy(&profile, ClientConfig::default()).expect("a usable profile")
    }

    /// Creates a client on these connections.
    pub(crate) fn of_brokers(brokers: Arc<Brokers>) -> Client {
        let metadata = Metadata::new(Arc::clone(&brokers));
        let shared = ClientInner {
            brokers,
            metadata,
            chosen: OnceLock::new(),
            health: HealthMonitor::default(),
            background: Mutex::default(),
            warnings: ClientWarnings::default(),
            discarded_records: AtomicU64::new(0),
        };
        Client { shared: Arc::new(shared) }
    }

    /// Starts the probes of [`Client::health`], which also connect in the background.
    pub(crate) fn start_probing(&self) {
        self.shared.health.start(&self.shared.brokers);
    }

    /// Returns the last probe's error if it has reached no broker.
    pub(crate) fn outage(&self) -> Option<Error> {
        self.shared.health.outage()
    }

    fn first_connection(&self) -> Option<&ConnectionInfo> {
        self.shared.chosen.get().or_else(|| self.brokers().first_connection())
    }

    pub(crate) fn brokers(&self) -> &Brokers {
        &self.shared.brokers
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.shared.metadata
    }
}
