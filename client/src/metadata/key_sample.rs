//! The cached evidence of the hash by which a topic's producers choose partitions.

use std::sync::Mutex;
use std::time::Instant;

use quire_protocol::key_hash::KeyHashCounts;
use tokio::sync::OnceCell;

/// The last sample of a topic, and when it was requested. Concurrent callers share the first request.
pub(crate) type CachedKeySample = OnceCell<Mutex<(KeySample, Instant)>>;

/// The hashes that fit a topic's newest keys. The default says nothing about the topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeySample {
    pub counts: KeyHashCounts,
    /// Whether every partition that was asked has responded.
    pub is_complete: bool,
}
