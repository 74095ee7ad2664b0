//! The UDP socket, QUIC settings and ciphers that Quire's clients and brokers share.
#![forbid(unsafe_code)]

mod burst;
mod ciphers;
mod endpoint;
mod socket;
mod transport;

pub use ciphers::provider;
pub use endpoint::endpoint;
pub use socket::socket;
pub use transport::{fit_send_window, transport};
