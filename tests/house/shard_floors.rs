//! Checks the floors of the shard's modules (broker/shard/README.md).

use crate::layering::{Floors, assert_floors};

const FLOORS: Floors<'_> = &[
    &["lib", "testing"],
    &["event_loop"],
    &["shard", "disk", "assigner"],
    &["partition", "lookup"],
    &["leader", "follower"],
    &["replica"],
    &["event", "maintenance"],
    &["handle"],
    &["request", "task", "link"],
    &["assignment", "disk_health", "error", "fair_queue", "metrics", "store"],
];

#[test]
fn the_shards_modules_use_only_lower_floors() {
    assert_floors("broker/shard/src/", FLOORS);
}
