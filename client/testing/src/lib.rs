//! A Quire broker for a test, with a connected client.
//!
//! ```
//! use quire_client::Record;
//! use quire_testing::TestBroker;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let broker = TestBroker::with_topic("orders", 4).await;
//! let sent = broker.client().producer().build().send("orders", Record::new("customer-7", "paid")).await?;
//! assert_eq!(sent.offset.0, 0);
//! # Ok(())
//! # }
//! ```
//!
//! It is the real broker, with TLS and synced writes, in a temporary folder and on loopback ports that the system picks. It reads
//! and writes no profile, and ignores the `QUIRE_` and `OTEL_` variables. Brokers share nothing, so tests can run side by side.
//!
//! In a debug build, the broker's Raft library validates its state many times a second, even while the broker is idle. If your tests run
//! dozens of brokers at once, turn the validation off in your workspace's `Cargo.toml`:
//!
//! ```toml
//! [profile.dev.package]
//! openraft = { debug-assertions = false }
//! validit = { debug-assertions = false }
//! ```
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod broker_thread;

use std::fs::Permissions;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_client::{Backoff, Client, ClientConfig, NewTopic, Profile, TopicDescription};
use tempfile::TempDir;

use broker_thread::BrokerThread;

/// Short pauses, so that a client reconnects soon after a restart.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(100) };
/// How long the client may take to reach a broker that has started.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(30);

/// A standalone broker, and an administrator's client of it.
///
/// Dropping it stops the broker and deletes its folder, also during a panic and on any runtime. The drop blocks until both are
/// done, for at most 30 seconds. Methods panic instead of returning errors, which fails the test.
#[derive(Debug)]
#[must_use = "the broker stops when this is dropped"]
pub struct TestBroker {
    client: Client,
    /// The profile for the time when the broker is stopped. A running broker may have rotated its certificates.
    profile: Profile,
    address: SocketAddr,
    /// `None` while the broker is stopped.
    thread: Option<BrokerThread>,
    /// Shared with the thread, so that the folder is never deleted under a running broker.
    dir: Arc<TempDir>,
}

impl TestBroker {
    /// Starts a broker without topics, and connects a client on the caller's tokio runtime.
    ///
    /// # Panics
    /// If the system refuses a folder, a thread or a socket.
    pub async fn start() -> TestBroker {
        let dir = tempfile::Builder::new()
            .prefix("quire-test-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let dir =
            Arc::new(dir.unwrap_or_else(|error| panic!("the test broker has no temporary folder: {error}")));
        let (thread, address, profile) = BrokerThread::start(&dir, (Ipv4Addr::LOCALHOST, 0).into()).await;
        let client = connect(profile.clone()).await;
        TestBroker { client, profile, address, thread: Some(thread), dir }
    }

    /// Starts a broker with one topic of this many partitions.
    ///
    /// # Panics
    /// As [`TestBroker::start`] and [`TestBroker::create_topic`].
    pub async fn with_topic(name: &str, partitions: u32) -> TestBroker {
        let broker = TestBroker::start().await;
        broker.create_topic(NewTopic::new(name).partitions(partitions)).await;
        broker
    }

    /// Returns the connected client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Connects another client, with connections of its own.
    ///
    /// # Panics
    /// If the broker stays stopped.
    pub async fn connect(&self) -> Client {
        connect(self.profile()).await
    }

    /// Returns an administrator's profile, for code that connects by itself. [`Profile::save`] writes it for another process.
    pub fn profile(&self) -> Profile {
        self.thread.as_ref().and_then(BrokerThread::profile).unwrap_or_else(|| self.profile.clone())
    }

    /// Returns the address of the broker's native listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the broker's data directory.
    pub fn data_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Creates a topic.
    ///
    /// # Panics
    /// If the topic exists, a setting is invalid, or the broker is stopped.
    pub async fn create_topic(&self, topic: NewTopic) -> TopicDescription {
        let created = self.client.admin().create_topic(topic).await;
        created.unwrap_or_else(|error| panic!("the test broker did not create the topic: {error}"))
    }

    /// Shuts the broker down, and keeps its data. Does nothing if it is stopped.
    ///
    /// # Panics
    /// If the broker cannot close its logs.
    pub async fn stop(&mut self) {
        self.profile = self.profile();
        if let Some(thread) = self.thread.take() {
            thread.stop().await;
        }
    }

    /// Stops the broker if it runs, and starts it with the same data, address and certificates. Returns once
    /// [`TestBroker::client`] has reconnected.
    ///
    /// # Panics
    /// As [`TestBroker::stop`], and if another socket has taken the port.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.thread = Some(BrokerThread::start(&self.dir, self.address).await.0);
        let deadline = Instant::now() + CONNECT_TIME_MAX;
        while let Err(error) = self.client.admin().list_topics().await {
            let may_retry = error.is_retriable() && Instant::now() < deadline;
            assert!(may_retry, "the client did not reconnect to the test broker: {error}");
            tokio::time::sleep(BACKOFF.first).await;
        }
    }
}

async fn connect(profile: Profile) -> Client {
    let config = ClientConfig { backoff: BACKOFF, ..ClientConfig::default() };
    let connected =
        Client::builder().profile(profile).config(config).wait_for_broker(CONNECT_TIME_MAX).connect();
    connected.await.unwrap_or_else(|error| panic!("the client did not connect to the test broker: {error}"))
}
