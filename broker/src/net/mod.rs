//! Sockets, the QUIC endpoints on them, and a client for HTTP.

pub(crate) mod endpoint;
pub(crate) mod http;
pub(crate) mod reset;
pub mod tcp;

pub(crate) use quire_transport::sockets;
