//! The connections and metadata that producers, consumers and admins share.
//!
//! Each of them adds the method that creates it (`Client::producer`, …) in its own module.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quire_protocol::BrokerId;

use crate::config::{ClientConfig, Transport};
use crate::connection::Brokers;
use crate::connector::Connector;
use crate::error::Error;
use crate::metadata::Metadata;
use crate::profile::Profile;
use crate::slow_warning::{self, LastError};

/// A client of one cluster. Cheap to clone; clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<ClientInner>,
}

#[derive(Debug)]
struct ClientInner {
    brokers: Arc<Brokers>,
    metadata: Metadata,
    cluster_id: String,
    principal: String,
    first_broker: BrokerId,
    transport: Transport,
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
        let connector = Connector::new(profile, &config)?;
        let brokers = Arc::new(Brokers::new(profile.parsed_addresses()?, connector, config));
        let connection = brokers.connect().await?;
        let shared = ClientInner {
            metadata: Metadata::new(Arc::clone(&brokers)),
            brokers,
            cluster_id: connection.greeting.cluster_id.clone(),
            principal: connection.greeting.principal.clone(),
            first_broker: connection.broker_id(),
            transport: connection.transport(),
        };
        Ok(Client { shared: Arc::new(shared) })
    }

    /// Returns the cluster id that the broker reported on connecting.
    pub fn cluster_id(&self) -> &str {
        &self.shared.cluster_id
    }

    /// Returns the principal the broker authenticated this client as.
    pub fn principal(&self) -> &str {
        &self.shared.principal
    }

    /// Returns the broker of the client's first connection. The client reaches it at the profile's address, not at the advertised one.
    pub fn first_broker(&self) -> BrokerId {
        self.shared.first_broker
    }

    /// Returns the transport of the client's first connection. Each further connection chooses its own.
    pub fn transport(&self) -> Transport {
        self.shared.transport
    }

    /// Closes every connection and notifies the brokers, within 100 ms. Close producers and drop consumers
    /// first: otherwise they fail or reconnect.
    pub async fn close(&self) {
        self.shared.brokers.close().await;
    }

    /// Creates a client that has never connected.
    #[cfg(test)]
    pub(crate) fn unconnected() -> Client {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("self-signed").pem();
        let profile = Profile::new("quire://localhost").authority_pem(certificate);
        let config = ClientConfig::default();
        let connector = Connector::new(&profile, &config).expect("a usable profile");
        let addresses = profile.parsed_addresses().expect("an address");
        Client::of_brokers(Arc::new(Brokers::new(addresses, connector, config)))
    }

    /// Creates a client on these connections, for tests with mock brokers.
    #[cfg(test)]
    pub(crate) fn of_brokers(brokers: Arc<Brokers>) -> Client {
        let metadata = Metadata::new(Arc::clone(&brokers));
        let shared = ClientInner {
            brokers,
            metadata,
            cluster_id: String::new(),
            principal: String::new(),
            first_broker: BrokerId(0),
            transport: Transport::Quic,
        };
        Client { shared: Arc::new(shared) }
    }

    pub(crate) fn brokers(&self) -> &Brokers {
        &self.shared.brokers
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.shared.metadata
    }
}
