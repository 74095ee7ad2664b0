//! Quire's own protocol: streams of frames and protobuf messages, over QUIC or TCP.
#![forbid(unsafe_code)]

pub mod connection;
mod consume;
mod control;
mod hello;
mod listener;
mod message;
mod password;
mod permits;
mod produce;
mod quic;
mod rpc;
mod session;
mod share;
mod tcp;
mod throttle;

pub use listener::{NativeListener, NativeServer};
