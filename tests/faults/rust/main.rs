//! The Rust parts of the harnesses in `tests/faults`. They share one binary, because each link lengthens the gate.
//!
//! ```text
//! quire-faults check     prints the checker's report on the history in its standard input
//! quire-faults service   runs the operator's service with the client crate
//! ```
#![forbid(unsafe_code)]

mod service;

use std::io;

use anyhow::{Result, bail};
use quire_checker::checks::check_text;

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("check") => println!("{}", check_text(&io::read_to_string(io::stdin())?)?),
        Some("service") => service::run()?,
        _ => bail!("usage: quire-faults check | service"),
    }
    Ok(())
}
