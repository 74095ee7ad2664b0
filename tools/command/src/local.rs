//! The ports, files and folders of brokers on this machine.

use std::path::Path;

use crate::failure::{Failure, describe_io};
use crate::private;

/// The default port of metrics and health.
pub const ADMIN_PORT: u16 = 9644;
/// The name of the client profile in a data directory.
pub const CLIENT_PROFILE: &str = "client-profile.toml";
/// The folder of a data directory that every start creates.
const METADATA_DIR: &str = "metadata";

/// Whether no broker has ever run in this directory, which may mean a mistyped path.
pub fn is_new_data_dir(data: &Path) -> bool {
    !data.join(METADATA_DIR).exists()
}

/// Creates a folder that is removed on drop.
///
/// # Errors
/// If the system's temporary folder is not writable.
pub fn temporary_folder() -> Result<tempfile::TempDir, Failure> {
    private::temporary_folder(&std::env::temp_dir(), "quire-").map_err(|error| {
        Failure::failed(format!("no temporary folder: {}", describe_io(&error)))
            .hint("set TMPDIR to a folder that can be written")
    })
}
