//! The failure of a read from the archive.

use std::ops::Range;
use std::sync::Arc;

use quire_protocol::Offset;

use crate::{BucketError, BucketErrorKind};

/// An object could not be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The bucket failed. A retry can help.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// An object is missing or altered.
    #[error("the archived object {name}{} is damaged: {why}", describe_offsets(.offsets))]
    Damaged {
        /// The object's name.
        name: Arc<str>,
        /// The offsets that cannot be read. The range is empty if they are unknown.
        offsets: Range<Offset>,
        /// The defect, as a sentence about the object, such as "it is missing".
        why: String,
    },
}

impl ArchiveError {
    /// Creates [`ArchiveError::Damaged`].
    pub fn damaged(name: &str, offsets: Range<Offset>, why: impl ToString) -> ArchiveError {
        ArchiveError::Damaged { name: name.into(), offsets, why: why.to_string() }
    }

    /// Classifies the failed download of an object that must exist.
    pub fn from_get(name: &str, offsets: Range<Offset>, error: BucketError) -> ArchiveError {
        match error.kind {
            BucketErrorKind::NotFound => ArchiveError::damaged(name, offsets, "it is missing"),
            BucketErrorKind::Denied | BucketErrorKind::Unavailable => ArchiveError::Bucket(error),
        }
    }
}

fn describe_offsets(offsets: &Range<Offset>) -> String {
    match offsets.is_empty() {
        true => String::new(),
        false => format!(" (offsets {} to {})", offsets.start, offsets.end.0 - 1),
    }
}
