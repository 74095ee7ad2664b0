//! Tests of whole brokers in this process, over the network.

mod access;
mod cluster;
mod embedded;
mod groups;
mod kafka;
mod lifecycle;
mod members;
#[path = "../../../tools/drill/src/ports.rs"]
mod ports;
mod racks;
mod streams;
mod support;
mod tls;
