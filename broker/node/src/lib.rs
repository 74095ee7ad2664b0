//! The parts of a broker that need no partition and no other broker: its configuration, identity, certificates and sockets, and its
//! clients for outside services. The command line shares them.
#![forbid(unsafe_code)]

pub mod config;
pub mod descriptors;
pub mod directory_mark;
pub mod findings;
pub mod health_checks;
pub mod identity;
pub mod kafka_probe;
pub mod mirror_source;
pub mod net;
pub mod oauth;
pub mod process;
pub mod progress;
pub mod shutdown;
pub mod slots;
pub mod tls;
pub mod traces;
pub mod watchdog;
