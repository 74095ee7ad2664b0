//! The runtime of a `quire` subcommand: [`flags`] that several commands take, the [`choice`] of a profile, connections, signals,
//! terminal [`output`], and a [`failure`] with its exit code. [`input_source`] and [`record_input`] read the records of a user's
//! file. This crate defines no command.
//!
//! It also holds the explanations and plans that the command line and the console share: [`cluster`], [`topic`], [`group`],
//! [`record`], [`schema`], [`replay`], [`letters`], [`mirror`], [`transaction`] and [`audit`]. [`needs`] says who still needs the records
//! that a change would delete or skip.
#![forbid(unsafe_code)]

pub mod access_preview;
pub mod admin;
pub mod archive;
pub mod audit;
pub mod choice;
pub mod cluster;
pub mod cluster_flags;
pub mod connect;
pub mod failure;
pub mod flags;
pub mod group;
pub mod input_kind;
pub mod input_source;
pub mod interface;
pub mod letters;
pub mod local;
pub mod mirror;
pub mod needs;
pub mod offset_list;
pub mod output;
pub mod partitioner;
pub mod position;
pub mod printable;
pub mod private;
pub mod progress;
pub mod random;
pub mod record;
pub mod record_format;
pub mod record_input;
pub mod replay;
pub mod retry;
pub mod sample;
pub mod schedule;
pub mod schema;
pub mod scratch;
pub mod signals;
pub mod time;
pub mod topic;
pub mod transaction;

use futures_util::future::LocalBoxFuture;

/// The work of a subcommand. Without the box, the crate that awaits the future would compile its code, with
/// that crate's optimization level.
pub type CommandFuture<'a> = LocalBoxFuture<'a, Result<failure::Exit, failure::Failure>>;
