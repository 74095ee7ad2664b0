//! Sockets, and the QUIC endpoints on them.

pub mod closable;
pub mod endpoint;
pub mod reset;

pub use quire_transport::sockets;
