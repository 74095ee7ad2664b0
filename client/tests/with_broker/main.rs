//! The client against a real broker, over UDP and TLS.

mod archive_status;
mod cluster;
mod committed_reads;
mod conditions;
mod connecting;
mod consuming;
mod counters;
mod failures;
mod grouping;
mod managing;
mod migrating;
mod mirroring;
mod own_loops;
mod permissions;
mod producing;
mod rack;
mod replaying;
mod support;
mod throttling;
mod transactions;
mod transforming;
mod trimming;
mod users;
mod workers;
