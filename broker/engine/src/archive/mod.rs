//! Decides the uploads to the archive, and the cuts from which a cluster is restored.

pub mod cut;
pub mod presence;
pub mod schedule;
mod upload;
mod view;

pub use quire_protocol::archive_job::UploadCause;
pub use upload::{PartitionUpload, UploadProgress};
pub use view::{UploadClock, UploadView};

#[cfg(test)]
mod upload_tests;
