//! The ports, files and folders of brokers on this machine.

use crate::failure::{Failure, describe_io};

/// The default port of metrics and health.
pub const ADMIN_PORT: u16 = 9644;
/// The name of the client profile in a data directory.
pub const CLIENT_PROFILE: &str = "client-profile.toml";

/// Creates a folder that is removed on drop.
///
/// # Errors
/// If the system's temporary folder is not writable.
pub fn temporary_folder() -> Result<tempfile::TempDir, Failure> {
    tempfile::Builder::new().prefix("quire-").tempdir().map_err(|error| {
        Failure::failed(format!("no temporary folder: {}", describe_io(&error)))
            .hint("set TMPDIR to a folder that can be written")
    })
}
