//! Tests of whole brokers in this process, over the network.

mod access;
mod addresses;
mod cluster;
mod groups;
mod hidden_names;
mod kafka;
mod lifecycle;
mod members;
mod racks;
mod streams;
mod support;
mod tls;
