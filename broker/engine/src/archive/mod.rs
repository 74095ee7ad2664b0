//! Decides the uploads to the archive. [`crate::restore_point`] decides its restore points.

pub mod presence;
mod upload;
mod view;

pub use quire_protocol::archive_job::UploadCause;
pub use upload::{PartitionUpload, UploadProgress};
pub use view::{UploadClock, UploadView};

#[cfg(test)]
mod upload_tests;
