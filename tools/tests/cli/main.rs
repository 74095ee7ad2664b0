//! Tests the `quire` binary against real brokers, each on free ports and in its own home directory.
#![cfg(unix)]

mod bench;
mod bench_compare;
mod broker;
mod chains;
mod cluster;
mod demo;
mod dev_cluster;
mod dev_settings;
mod drill;
mod elections;
mod errors;
mod foreign_input;
mod groups;
mod help;
mod kafka;
mod links;
mod logs;
mod operations;
mod outages;
mod profiles;
mod records;
mod recover;
mod replay;
mod replay_terminal;
mod replay_to_origin;
mod signals;
mod support;
mod terminal;
mod three;
mod topics;
mod unreadable;
mod user_input;
mod users;
mod waiting;
mod year;
