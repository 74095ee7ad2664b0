//! Typed requests to the cluster that a mirror copies from. None of them changes that cluster.
//!
//! Its responses are outside input. `quire_kafka` bounds their size and time; these files check their values. Texts in errors are safe
//! to print. Names of groups, users and resources, and settings, are returned unchanged.
//!
//! | file | |
//! |---|---|
//! | `connection.rs` | reads the secrets, and connects |
//! | `pool.rs` | reuses connections, and finds a broker that responds |
//! | `error.rs` | turns failures into sentences |
//! | `fetch.rs`, `session.rs` | records, and the fetch session |
//! | `hidden.rs` | finds out whether the user may describe all topics and groups |
//! | `settings.rs` | translates a source topic's settings into those of its mirror |
//! | `standby.rs` | what only a Quire source can tell |
//! | `metadata.rs`, `offsets.rs`, `groups.rs`, `subscriptions.rs`, `describe.rs` | the other requests |

mod connection;
mod describe;
mod error;
mod fetch;
mod groups;
mod hidden;
mod metadata;
mod offsets;
mod pool;
mod session;
pub mod settings;
mod standby;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};

pub use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use quire_protocol::Offset;

pub use crate::config::mirror::{SourceSettings, load_sources};
pub use connection::Connection;
pub use describe::{SourceAcl, SourceQuota, SourceTopicSettings};
pub use error::{SourceError, explain};
pub use fetch::{FetchLimits, FetchResult, Fetched};
pub use groups::{GroupOffset, SourceGroup, SourceGroups};
pub use hidden::Hidden;
pub use hidden::PROBE_NAME;
pub use metadata::{SourceLeader, SourceMetadata, SourcePartition, SourceTopic};
pub use offsets::OffsetSpec;
pub use standby::{GroupNotes, PointResponse};
pub use subscriptions::Subscription;

/// The error of a partition, topic or group that a response omits, or gives an impossible value.
const NO_VALID_RESULT: ResponseError = ResponseError::UnknownServerError;

/// A cluster that topics are mirrored from.
#[derive(Debug)]
pub struct Source {
    name: Arc<str>,
    settings: Arc<SourceSettings>,
    pool: Mutex<pool::Pool>,
    /// Whether the last restore point lacked hidden groups; `None` if the source does not say.
    has_hidden_groups: Mutex<Option<bool>>,
}

impl Source {
    /// Opens no file and no connection.
    pub fn new(name: impl Into<Arc<str>>, settings: SourceSettings) -> Source {
        Source {
            name: name.into(),
            settings: Arc::new(settings),
            pool: Mutex::default(),
            has_hidden_groups: Mutex::default(),
        }
    }

    /// The name of the source's section.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The options of the source's section.
    pub fn settings(&self) -> &SourceSettings {
        &self.settings
    }
}

fn check_code(code: i16) -> Result<(), ResponseError> {
    ResponseError::try_from_code(code).map_or(Ok(()), Err)
}

fn parse_offset(offset: i64) -> Option<Offset> {
    offset.try_into().ok().map(Offset).filter(|offset| *offset <= Offset::MAX)
}

fn wire_name<T: From<StrBytes>>(name: &str) -> T {
    StrBytes::from_string(name.to_owned()).into()
}
