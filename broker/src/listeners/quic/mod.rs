//! Quire's own protocol: QUIC streams of frames and protobuf messages.

pub(crate) mod connection;
mod consume;
mod control;
mod hello;
mod message;
mod permits;
mod produce;
mod rpc;
mod session;
mod throttle;
