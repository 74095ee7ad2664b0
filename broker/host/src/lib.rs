//! The interfaces through which code reaches the broker that hosts it: the [`clock`] and the [`metadata_log`].
//!
//! The broker and the simulator both implement them, so shards run unchanged in either. The same holds for the [`catalog_writer`], which
//! the active controller runs. The crate is internal to the broker, and any release may change it.
#![forbid(unsafe_code)]

pub mod catalog_writer;
pub mod clock;
pub mod metadata_log;
