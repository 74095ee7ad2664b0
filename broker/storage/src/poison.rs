//! After one failed write or sync, a log accepts no more appends.
//!
//! The kernel reports lost pages once and then returns success. The only safe reaction is to stop trusting
//! everything unsynced and recover from the disk. A failed read of state that appends depend on also poisons the log.

use std::fmt;
use std::sync::{Arc, OnceLock};

/// Why a log accepts no more records in this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoisonReason {
    /// The operation that failed.
    pub operation: &'static str,
    /// The operating system's error.
    pub error: String,
    /// The exhausted resource that caused the failure, if any. Once it is available, the log can be reopened
    /// as after a crash, without restarting the broker.
    pub shortage: Option<ResourceShortage>,
}

/// A resource that ran out and may become available again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceShortage {
    /// Space on the disk.
    Space,
    /// File descriptors, or memory.
    Resources,
}

impl fmt::Display for PoisonReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} failed: {}", self.operation, self.error)
    }
}

/// The first failure that poisoned the log. Only a reset, which replaces the files, clears it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Poison(OnceLock<Arc<PoisonReason>>);

impl From<PoisonReason> for Poison {
    fn from(reason: PoisonReason) -> Poison {
        Poison(OnceLock::from(Arc::new(reason)))
    }
}

impl Poison {
    /// Records the failure, unless an earlier one is recorded.
    pub(crate) fn set(&self, reason: PoisonReason) {
        // A second failure is a consequence of the first.
        let _ = self.0.set(Arc::new(reason));
    }

    pub(crate) fn reason(&self) -> Option<&Arc<PoisonReason>> {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reason_stays() {
        let poison = Poison::default();
        assert_eq!(poison.reason(), None);
        for operation in ["sync", "write"] {
            poison.set(PoisonReason { operation, error: "input/output error".into(), shortage: None });
        }
        assert_eq!(poison.reason().map(|reason| reason.operation), Some("sync"));
    }
}
