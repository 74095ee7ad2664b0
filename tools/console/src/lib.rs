//! Quire's web console: an HTTP server that renders pages from the data that a client may read, and makes changes through it.
//!
//! ```text
//! request ─► access (host, origin, cookie, read-only) ─► pages/* ─► view ─► HTML
//!                                                           ├─► live    server-sent events
//!                                                           └─► change  preview with its command, then apply
//! ```
//!
//! The console holds no connection of its own and no permission beyond the client's. A [`Console`] has one client, and a
//! [`SharedConsole`] has one for each user who has signed in.
#![forbid(unsafe_code)]

mod access;
mod address;
mod assets;
mod change;
mod command_line;
mod context;
mod deadline;
mod jobs;
mod listener;
mod live;
mod monitor;
mod pages;
mod params;
mod server;
mod session_path;
mod shared;
mod site;
mod view;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use quire_client::{BrokerId, ClusterStatus};
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::schema::Decoder;

pub use server::Console;
pub use shared::{LoginOptions, PublicUrl, SessionTimes, SharedConsole, TlsFiles, read_pem};

/// The address that the console listens on by default. If its port is taken, the console uses a free one.
/// The ports from 9644 on belong to the admin servers of the brokers of `quire dev`.
pub const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 9640);

/// How a console is served.
#[derive(Clone, Default)]
pub struct Options {
    /// The address to listen on. `None` is [`DEFAULT_ADDRESS`].
    pub listen: Option<SocketAddr>,
    /// Host names that browsers may use besides `localhost`, such as that of a proxy.
    pub hosts: Vec<String>,
    /// Whether the console refuses every change.
    pub is_read_only: bool,
    /// The flags that select the cluster. The commands that the console shows repeat them.
    pub choice: ClusterChoice,
    /// Decodes keys and values. Its cache, which all users share, holds schemas and no records.
    pub decoder: Decoder,
    /// The brokers of this process, if the console may stop and start them.
    pub local_brokers: Option<Arc<dyn LocalBrokers>>,
    /// The temporary topics of running jobs. The console's end cancels those, so its owner purges the topics.
    pub scratch_topics: Arc<Mutex<Vec<String>>>,
}

/// The brokers of `quire dev`.
pub trait LocalBrokers: Send + Sync {
    /// Returns each broker's id, and whether it is running.
    fn states(&self) -> Vec<(BrokerId, bool)>;

    /// Checks that the cluster can serve without this broker.
    ///
    /// # Errors
    /// If the broker is not running, is the only one, or is needed for the quorum.
    fn check_stop(&self, broker: BrokerId, status: &ClusterStatus) -> Result<(), Failure>;

    /// Shuts a broker down cleanly, if [`LocalBrokers::check_stop`] allows it. The broker hands over its leaderships and keeps its data.
    fn stop<'a>(&'a self, broker: BrokerId, status: &'a ClusterStatus) -> BoxFuture<'a, Result<(), Failure>>;

    /// Starts a stopped broker on its former addresses.
    fn start(&self, broker: BrokerId) -> BoxFuture<'_, Result<(), Failure>>;
}
