//! The QUIC settings and ciphers that Quire's clients and brokers share.
#![forbid(unsafe_code)]

mod ciphers;
mod transport;

pub use ciphers::provider;
pub use transport::{fit_send_window, transport};
