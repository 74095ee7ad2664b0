//! Opens a bucket, for the subcommands that read it without a broker.

use std::path::Path;
use std::sync::Arc;

use quire_archive::{Bucket, BucketUrl};
use quire_command::failure::Failure;
use quire_command::output::one_line;
use quire_node::config::ArchiveConfig;

/// The endpoint and the credentials come from a broker's configuration file and the environment.
pub(super) fn open_bucket(url: &BucketUrl, config: Option<&Path>) -> Result<Arc<dyn Bucket>, Failure> {
    if let BucketUrl::Directory(dir) = url {
        std::fs::read_dir(dir).map_err(|error| Failure::file(dir, &error))?;
    }
    let mut archive = ArchiveConfig::load(config).map_err(|error| Failure::usage(error.to_string()))?;
    archive.url = Some(url.clone());
    let bucket = archive.open().map_err(|why| match config {
        Some(_) => Failure::usage(why),
        None => Failure::usage(why).hint("name a broker's configuration file with --config FILE"),
    })?;
    Ok(bucket.expect("the URL is set"))
}

/// Converts an error of the bucket, or of what it holds.
pub(super) fn archive_failure(error: impl std::fmt::Display) -> Failure {
    Failure::failed(one_line(&quire_command::output::with_cluster_flags(error)))
}
