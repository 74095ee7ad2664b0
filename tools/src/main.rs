//! The `quire` binary.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// The system allocator unmaps large buffers and faults them in again, costing a sixth of streaming time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = quire::args::parse();
    quire::run(cli).into()
}
