//! The location of an archive.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// `s3://bucket/prefix`, `file:///dir` or a path. Nothing in it is percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketUrl {
    /// A directory. Parsing makes it absolute.
    Directory(PathBuf),
    /// A part of an S3 bucket.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The start of every key. It is empty or ends with `/`.
        prefix: String,
    },
}

/// A text is not a [`BucketUrl`]. The field describes the valid form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct InvalidBucketUrl(pub &'static str);

/// S3 allows 1,024 bytes for a whole key.
const PREFIX_BYTES_MAX: usize = 512;

impl FromStr for BucketUrl {
    type Err = InvalidBucketUrl;

    fn from_str(text: &str) -> Result<BucketUrl, InvalidBucketUrl> {
        let text = text.trim();
        let unknown = InvalidBucketUrl("s3://BUCKET/PREFIX, file:///DIRECTORY or a path");
        // A mistyped URL must not become a local directory.
        let (scheme, rest) =
            text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')).unwrap_or(("", text));
        let path = match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            _ if text.contains(char::is_control) => return Err(unknown),
            ("", _) => text,
            ("file", Some(path)) if path.starts_with('/') => path,
            ("s3", Some(rest)) => return parse_s3(rest),
            ("http" | "https", _) => {
                return Err(InvalidBucketUrl(
                    "s3://BUCKET/PREFIX, with the server's address in archive.endpoint",
                ));
            }
            _ => return Err(unknown),
        };
        std::path::absolute(path).map(BucketUrl::Directory).map_err(|_| unknown)
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BucketUrl::Directory(path) => path.display().fmt(f),
            BucketUrl::S3 { bucket, prefix } => {
                f.pad(format!("s3://{bucket}/{prefix}").trim_end_matches('/'))
            }
        }
    }
}

fn parse_s3(text: &str) -> Result<BucketUrl, InvalidBucketUrl> {
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if !(3..=255).contains(&bucket.len()) || !bucket.bytes().all(is_allowed) {
        return Err(InvalidBucketUrl("a bucket's name after s3://, without a login or port"));
    }
    let parts = prefix.split('/').filter(|part| !part.is_empty());
    if prefix.len() > PREFIX_BYTES_MAX
        || prefix.contains('?')
        || parts.clone().any(|part| matches!(part, "." | ".."))
    {
        return Err(InvalidBucketUrl(
            "a prefix of up to 512 bytes, without a query and without the folders \".\" and \"..\"",
        ));
    }
    Ok(BucketUrl::S3 { bucket: bucket.to_owned(), prefix: parts.flat_map(|part| [part, "/"]).collect() })
}
