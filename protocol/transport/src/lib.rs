//! The transports that Quire's clients and brokers share: QUIC, and TLS over TCP.
//!
//! [`Connection`], [`SendStream`] and [`RecvStream`] hide which of the two carries a client's streams. Brokers use only QUIC among
//! themselves.
#![forbid(unsafe_code)]

#[cfg(not(any(feature = "aws-lc-rs", feature = "ring")))]
compile_error!(
    "quire-client needs a cryptography provider: turn on its feature \"aws-lc-rs\" (the default) or \"ring\""
);

mod burst;
#[cfg(feature = "aws-lc-rs")]
mod ciphers;
mod congestion;
mod connection;
mod endpoint;
pub mod names;
mod pieces;
mod poll_on_wake;
mod readiness;
#[cfg(all(feature = "ring", not(feature = "aws-lc-rs")))]
mod ring_provider;
mod socket;
pub mod sockets;
mod stream;
pub mod tcp;
#[cfg(test)]
mod tests;
mod transport;

#[cfg(feature = "aws-lc-rs")]
pub use ciphers::provider;
pub use congestion::{AdaptiveTcpStream, CongestionControl};
pub use connection::Connection;
pub use endpoint::endpoint;
pub use pieces::{COPIED_BYTES_MAX, pieces};
pub use poll_on_wake::PollOnWake;
#[cfg(all(feature = "ring", not(feature = "aws-lc-rs")))]
pub use ring_provider::provider;
pub use socket::{enlarge_buffer, socket};
pub use stream::{RecvStream, SendStream};
pub use transport::{fit_send_window, keep_alive_interval, transport};
