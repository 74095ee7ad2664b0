//! The set-up and polling that the tests of several crates share.
#![forbid(unsafe_code)]

mod embedded;
mod files;
mod fixtures;
mod http;
mod noise;
mod poll;
pub mod s3;

pub use embedded::{EmbeddedCluster, EmbeddedNode, start_when_free};
pub use files::{copy_all, saved_variants};
pub use fixtures::{fixture_archive, unpack_fixture};
pub use http::http_get;
pub use noise::{is_machine_noise, without_machine_noise};
pub use poll::{Attempt, HANG_TIMEOUT, Retry, block_until, eventually, wait_until, wait_within};
pub use quire_drill::ports::reserve_address;
pub use quire_drill::relay;
