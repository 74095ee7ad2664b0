//! Measures each performance goal against the bare operation that bounds it. See this crate's README.md.

mod append;
mod client_cpu;
mod consume;
mod end_to_end;
mod lone;
mod many_partitions;
mod produce;
mod transport;
mod worker_pool;

use anyhow::Result;
use quire_benches::{child, runner};

/// The `quire` binary's allocator, which the baselines use too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<()> {
    if child::serve_if_child()? {
        return Ok(());
    }
    let measurements: Vec<_> = [
        append::measurements(),
        transport::measurements(),
        produce::measurements(),
        consume::measurements(),
        lone::measurements(),
        many_partitions::measurements(),
        end_to_end::measurements(),
        client_cpu::measurements(),
        worker_pool::measurements(),
    ]
    .into_iter()
    .flatten()
    .collect();
    runner::run(&measurements)
}
