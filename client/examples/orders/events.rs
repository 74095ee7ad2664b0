//! The records of the order service. The key of each is the order's id.

use serde::{Deserialize, Serialize};

/// The topic of [`Event`]s.
pub const ORDERS: &str = "orders";
/// The topic of [`Invoice`]s. An order's last record is its current invoice.
pub const INVOICES: &str = "invoices";

/// One change of an order.
#[derive(Debug, Serialize, Deserialize)]
pub struct Event {
    /// Counts the order's events from 1.
    pub version: u32,
    pub change: Change,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Change {
    ItemAdded { cents: u64 },
    CheckedOut,
}

/// The amount that an order costs.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Invoice {
    /// The version of the last event that is included.
    pub version: u32,
    pub cents: u64,
    /// Whether the order is checked out.
    pub is_final: bool,
}
