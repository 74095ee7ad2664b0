//! Quire's cold tier: the objects in a bucket, and the functions that write, read and check them.
//!
//! ```text
//!   head (in the metadata) ──► manifest ──► page ──► footer ──► block of frames
//!                                  └──────────────────┘
//! ```
//! Each arrow carries a BLAKE3 hash, so a head identifies every archived byte of its partition. An object never changes.
//!
//! Only the two real buckets use tokio. The rest has no runtime, clock or randomness, so that the simulator can poll it.
//! `FORMAT.md` specifies every byte.
#![forbid(unsafe_code)]

mod bucket;
pub mod catalog;
pub mod clusters;
mod codec;
pub mod copy;
pub mod erased;
mod error;
pub mod group_rewind;
pub mod inventory;
pub mod jobs;
pub mod lost_users;
mod manifest;
#[cfg(feature = "mutants")]
pub mod mutant;
pub mod names;
mod object;
pub mod points;
pub mod prune;
pub mod read;
pub mod restore;
pub mod rewind;
pub mod salvage;
pub mod select;
mod time_bounds;
pub mod users;
pub mod verify;

pub use bucket::{
    Bucket, BucketError, BucketErrorKind, BucketFuture, BucketUrl, DirectoryBucket, InvalidBucketUrl,
    MemoryBucket, OverlayBucket, RequestCounts, S3Credentials, S3Encryption, S3Options,
};
pub use error::ArchiveError;
pub use manifest::{
    Manifest, PAGE_ENTRIES, Page, PageEntry, Retired, load_manifest, load_page, store_manifest, store_page,
};
pub use object::{
    BLOCK_BYTES, Block, Footer, ObjectBuilder, ObjectEntry, check_block, check_footer, load_blocks,
    load_footer,
};
pub use time_bounds::TimeBounds;
