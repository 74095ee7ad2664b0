//! Samples the cluster while any page has a stream, and keeps 15 minutes of history. Now, Cluster and the lists share the samples.
//!
//! The brokers' health and the traffic are sampled apart, so that thousands of groups do not delay the report of a failure.

mod disks;
mod groups;
mod health;
mod history;
mod rate;
mod sampler;
mod topics;
mod traffic;
mod trend;

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use quire_client::Client;

pub use disks::{Disk, used_percent};
pub use groups::{GroupRow, findings_of};
pub use health::Health;
pub use history::{Timeline, Track};
pub use sampler::Reading;
pub use topics::TopicRow;
pub use traffic::{Charts, Traffic};
pub use trend::Trend;

use crate::live::{self, Update};
use sampler::Sampler;

/// The samplers of one cluster.
pub struct Monitor {
    pub health: Sampler<Health>,
    pub traffic: Sampler<Traffic>,
}

impl Monitor {
    pub fn new(client: &Client) -> Monitor {
        Monitor {
            health: Sampler::start(client.admin(), health::HealthSource::new(client.principal())),
            traffic: Sampler::start(client.admin(), traffic::TrafficSource::default()),
        }
    }

    /// Yields whenever a reading may have changed. Sampling continues until the stream is dropped.
    pub fn ticks(&self) -> impl Stream<Item = ()> + use<> {
        stream::select(self.health.watch().map(drop), self.traffic.watch().map(drop))
    }

    /// Withdraws the current samples, because the console has changed the cluster.
    pub fn invalidate(&self) {
        self.health.invalidate();
        self.traffic.invalidate();
    }

    /// Ends all sampling, including a round that is under way.
    pub fn stop(&self) {
        self.health.stop();
        self.traffic.stop();
    }
}

/// Flattens the updates that each reading has produced, and drops those that are unchanged.
pub fn changes(updates: impl Stream<Item = Vec<Update>>) -> impl Stream<Item = Update> {
    live::without_repeats(updates.flat_map(stream::iter))
}

/// Returns the time from `earlier` to `later`, or zero if their order is the reverse.
fn elapsed(earlier: quire_client::Timestamp, later: quire_client::Timestamp) -> Duration {
    Duration::from_millis(later.0.saturating_sub(earlier.0).max(0) as u64)
}
