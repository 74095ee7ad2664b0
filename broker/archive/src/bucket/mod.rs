//! The interface to object storage, and its implementations.

mod directory;
mod memory;
mod overlay;
#[cfg(feature = "s3")]
mod s3;
mod url;

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use directory::DirectoryBucket;
pub use memory::{MemoryBucket, RequestCounts};
pub use overlay::OverlayBucket;
pub use url::{BucketUrl, InvalidBucketUrl};

/// A request to a bucket.
pub type BucketFuture<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// Stores objects by name. A name is the whole key below the archive's URL, with `/` between its parts.
/// A prefix is empty or ends with `/`.
///
/// A put or delete that failed or was dropped may still take effect. Lists may be stale.
pub trait Bucket: Debug + Send + Sync {
    /// Stores the concatenated `parts`, atomically and durably.
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()>;

    /// Returns an object, or a range of it that is not empty. The result is shorter, or empty, if the object ends earlier.
    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes>;

    /// Returns the whole names of the objects at any depth below `prefix`, sorted.
    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>>;

    /// Returns the folders directly below `prefix`, sorted, without the prefix and without `/`. A folder may be empty.
    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>>;

    /// Removes an object. It succeeds if there is none.
    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()>;
}

/// A request to a bucket failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BucketError {
    /// The class of the failure.
    pub kind: BucketErrorKind,
    /// The request and the cause, without secrets.
    pub message: String,
}

/// The class of a [`BucketError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketErrorKind {
    /// The bucket exists, and has no such object.
    NotFound,
    /// The credentials are wrong or lack a permission.
    Denied,
    /// Any other failure, including a missing bucket.
    Unavailable,
}

/// The address of an S3 bucket, and the credentials for it.
pub struct S3Options {
    /// The bucket's name.
    pub bucket: String,
    /// The start of every key. It is empty or ends with `/`.
    pub prefix: String,
    /// The server's URL; `None` for AWS.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: String,
    /// The source of the keys that sign requests.
    pub credentials: S3Credentials,
    /// All trusted certificate authorities (DER).
    pub authorities: Vec<Vec<u8>>,
    /// Whether the bucket's name goes in front of the endpoint's host, instead of into the path.
    pub is_virtual_hosted: bool,
    /// Whether uploads have a checksum header, which a bucket with Object Lock requires.
    pub sends_checksum: bool,
    /// The encryption that uploads ask for; `None` leaves it to the bucket.
    pub encryption: Option<S3Encryption>,
}

/// The server-side encryption of uploads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum S3Encryption {
    /// With keys that the server manages.
    Aes256,
    /// With this key of the key management service, or else the account's default key.
    Kms(Option<String>),
}

/// The source of the keys that sign requests.
pub enum S3Credentials {
    /// Fixed keys.
    Keys {
        /// The access key id.
        id: String,
        /// The secret access key.
        secret: String,
        /// The token of temporary keys.
        session_token: Option<String>,
    },
    /// The role of the pod, task or virtual machine. Its keys come from the platform, over the network.
    Instance,
}

impl S3Options {
    /// Creates the bucket's client, without a request.
    pub fn open(self) -> Result<Arc<dyn Bucket>, String> {
        #[cfg(feature = "s3")]
        return Ok(Arc::new(s3::S3Bucket::new(self)?));
        #[cfg(not(feature = "s3"))]
        Err("an s3:// archive needs the feature \"s3\" of quire-broker".to_owned())
    }

    /// Returns whether the endpoint has no TLS.
    pub fn is_plaintext(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| endpoint.to_ascii_lowercase().starts_with("http:"))
    }
}

impl BucketError {
    /// Creates an error.
    pub fn new(kind: BucketErrorKind, message: impl Into<String>) -> BucketError {
        BucketError { kind, message: message.into() }
    }
}

/// Returns the part of `range` that an object of `len` bytes has.
fn clamp(range: Option<Range<u64>>, len: u64) -> Range<u64> {
    range.map_or(0..len, |range| range.start.min(len)..range.end.min(len))
}
