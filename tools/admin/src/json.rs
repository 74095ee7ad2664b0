//! The parts of `--json` output that several subcommands share.
//!
//! `json!` keeps its keys in the order in which they are written, because serde_json has the feature `preserve_order`.

use std::time::Duration;

use quire_protocol::BrokerId;
use serde_json::Value;

pub fn brokers_json(brokers: &[BrokerId]) -> Value {
    brokers.iter().map(|broker| broker.0).collect()
}

pub fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}
