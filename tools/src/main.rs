//! The `quire` binary.
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// The system allocator returns large batch buffers to the kernel and faults them in again, which costs a
/// sixth of streaming time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = quire::args::parse();
    quire::run(cli).into()
}
