//! Sockets, and the QUIC endpoints on them.

pub(crate) mod closable;
pub(crate) mod endpoint;
pub(crate) mod reset;

pub(crate) use quire_transport::sockets;
