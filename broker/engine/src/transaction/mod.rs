//! The transaction coordinator: the transactional ids of one partition of `__transaction_state`.
//!
//! ```text
//!            add                end, timeout, init, operator                every marker is committed
//!  Empty ─────────► Ongoing ─────────────────────────────────► Prepare… ─────────────────────────────► Complete…
//!                      ▲                                                                                   │
//!                      └───────────────────────────────── add ─────────────────────────────────────────────┘
//! ```
//! `transition` decides a request from the id's one [`record`]. `store` holds the records under their limits, `ending` repeats the
//! markers of a decided transaction, and `machine` connects these to the log and to time.

mod ending;
mod error;
mod hold;
mod links;
mod machine;
pub mod record;
pub mod request;
mod store;
mod transition;

use std::time::Duration;

use quire_protocol::{ProducerEpoch, limits};

pub use error::TransactionError;
pub use machine::{Notice, TransactionMachine};

/// The settings of a transaction coordinator. Brokers use the defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionSettings {
    /// The epoch that only markers use. A producer that would reach it gets a new producer id.
    pub epoch_max: ProducerEpoch,
    /// How long a transactional id is kept after its last change.
    pub id_retention: Duration,
    /// The memory for all transactional ids of one partition (bytes).
    pub bytes_max: usize,
}

impl Default for TransactionSettings {
    fn default() -> TransactionSettings {
        TransactionSettings {
            epoch_max: ProducerEpoch::MAX,
            id_retention: limits::TRANSACTIONAL_ID_RETENTION,
            bytes_max: limits::TRANSACTIONS_BYTES_MAX,
        }
    }
}
