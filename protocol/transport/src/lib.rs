//! The transports that Quire's clients and brokers share: QUIC, and TLS over TCP.
//!
//! [`Connection`], [`SendStream`] and [`RecvStream`] hide which of the two carries a client's streams. Brokers use only QUIC among
//! themselves.
#![forbid(unsafe_code)]

mod burst;
mod ciphers;
mod congestion;
mod connection;
mod endpoint;
mod pieces;
mod socket;
pub mod sockets;
mod stream;
pub mod tcp;
#[cfg(test)]
mod tests;
mod transport;

pub use ciphers::provider;
pub use congestion::{AdaptiveTcpStream, CongestionControl};
pub use connection::Connection;
pub use endpoint::endpoint;
pub use pieces::pieces;
pub use socket::{enlarge_buffer, socket};
pub use stream::{RecvStream, SendStream};
pub use transport::{fit_send_window, keep_alive_interval, transport};
