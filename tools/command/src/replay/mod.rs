//! The parts of a replay that the command line and the console share: its speed, its dry run and its two destinations.

pub mod continuation;
pub mod copied;
pub mod copy;
pub mod dry_run;
pub mod newer_values;
mod originals;
pub mod progress;
pub mod span;
pub mod speed;
pub mod to_origin;
mod trust;

pub use originals::has_copy;
