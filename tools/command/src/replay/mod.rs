//! The parts of a replay that the command line and the console share: its speed, its dry run and its copy into a topic.

mod conditional;
pub mod continuation;
pub mod copied;
pub mod copy;
mod destination;
pub mod dry_run;
pub mod newer_values;
pub mod span;
pub mod speed;
