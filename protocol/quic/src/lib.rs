//! The UDP socket, QUIC settings and ciphers that Quire's clients and brokers share.
#![forbid(unsafe_code)]

mod burst;
mod ciphers;
mod endpoint;
mod pieces;
mod socket;
#[cfg(test)]
mod tests;
mod transport;

pub use ciphers::provider;
pub use endpoint::endpoint;
pub use pieces::pieces;
pub use socket::{enlarge_buffer, socket};
pub use transport::{fit_send_window, transport};
