//! The bars and their goals. This crate's README.md lists each one's load and baseline.

mod append;
mod consume;
mod keys;
mod latency;
mod produce;
mod worker_pool;

use anyhow::Result;
use quire::bench::figure::Unit::{BytesPerSecond, Microseconds, RecordsPerSecond};
use quire_benches::bar::Bar;
use quire_benches::bar::Goal::{AtLeast, AtLeastOfBare, AtMostAboveBare, AtMostOfBare, Below};
use quire_benches::bare_disk::SyncPolicy;
use quire_benches::{child, runner};

use keys::Figure::{BrokerTime, Rate};
use latency::{P50, P99};

/// The `quire` binary's allocator, which the baselines use too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Builds a bar from each line `name, unit, goal, function(arguments);`. The function receives the settings first.
macro_rules! bars {
    ($($name:literal, $unit:expr, $goal:expr, $module:ident::$function:ident($($argument:expr),*);)*) => {
        [$(Bar::new($name, $unit, $goal, async |settings| $module::$function(settings, $($argument),*).await)),*]
    };
}

fn main() -> Result<()> {
    if child::serve_if_child()? {
        return Ok(());
    }
    // Small records and small syncs move only a part of `--bytes`, because all of it would take too long.
    runner::run(&bars! {
        "append-64k", BytesPerSecond, AtLeastOfBare(0.7), append::measure(64 << 10, SyncPolicy::No, 1.0);
        "append-64k-synced", BytesPerSecond, AtLeastOfBare(0.8), append::measure(64 << 10, SyncPolicy::Each, 1.0 / 16.0);
        "append-1m-synced", BytesPerSecond, AtLeastOfBare(0.8), append::measure(1 << 20, SyncPolicy::Each, 1.0 / 2.0);
        "produce-interval-1", BytesPerSecond, AtLeastOfBare(0.7), produce::sync_interval(1);
        "produce-interval-8", BytesPerSecond, AtLeastOfBare(0.7), produce::sync_interval(8);
        "produce-always-1k", RecordsPerSecond, AtLeast(400_000.0), produce::small_records(1024, 1.0 / 2.0);
        "produce-always-100b", RecordsPerSecond, AtLeast(1_500_000.0), produce::small_records(100, 1.0 / 8.0);
        "produce-always-64k-1", BytesPerSecond, AtLeastOfBare(0.7), produce::large_records(1);
        "produce-always-64k-8", BytesPerSecond, AtLeastOfBare(0.7), produce::large_records(8);
        "consume-resident-1", BytesPerSecond, AtLeastOfBare(0.75), consume::from_page_cache(1);
        "consume-resident-8", BytesPerSecond, AtLeastOfBare(0.75), consume::from_page_cache(8);
        "consume-cold-1", BytesPerSecond, AtLeastOfBare(0.7), consume::from_disk(1);
        "consume-cold-8", BytesPerSecond, AtLeastOfBare(0.7), consume::from_disk(8);
        "lone-p50", Microseconds, AtMostAboveBare(150.0), latency::one_in_flight(P50);
        "lone-p99", Microseconds, AtMostAboveBare(1000.0), latency::one_in_flight(P99);
        "lone-16", RecordsPerSecond, AtLeast(20_000.0), latency::waiting_producers(16);
        "lone-64", RecordsPerSecond, AtLeast(35_000.0), latency::waiting_producers(64);
        "partitions-1000-p99", Microseconds, AtMostOfBare(3.0), latency::many_partitions(1000);
        "end-to-end-p50", Microseconds, Below(1000.0), latency::end_to_end(P50);
        "end-to-end-p99", Microseconds, Below(5000.0), latency::end_to_end(P99);
        "client-cpu-1k", Microseconds, AtMostAboveBare(1.0), produce::client_cpu(1024, 1.0 / 4.0);
        "client-cpu-100b", Microseconds, AtMostAboveBare(0.3), produce::client_cpu(100, 1.0 / 16.0);
        "worker-pool-many-keys", RecordsPerSecond, AtLeastOfBare(0.5), worker_pool::measure(100_000);
        "worker-pool-one-key", RecordsPerSecond, AtLeastOfBare(0.5), worker_pool::measure(1);
        "send-once-1", RecordsPerSecond, AtLeastOfBare(0.5), keys::send_once(1);
        "send-once-6", RecordsPerSecond, AtLeastOfBare(0.5), keys::send_once(6);
        "key-check-rate", RecordsPerSecond, AtLeastOfBare(0.97), keys::key_check(Rate);
        "key-check-cpu", Microseconds, AtMostOfBare(1.03), keys::key_check(BrokerTime);
    })
}
