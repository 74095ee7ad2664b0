//! Certificates: signing, parsing, storage, renewal and verification.

pub mod authority;
pub mod certificates;
pub mod clients;
pub mod expiry;
pub mod external;
mod folder;
pub mod issuers;
mod java_pattern;
pub mod join_secret;
pub mod live;
pub mod mapping_rules;
pub mod member;
pub mod parsed;
pub mod peers;
pub mod refusals;
pub mod renewal;
pub(crate) mod roots;
pub mod seal;
pub mod signer;
pub mod subjects;
pub mod tcp;
pub mod token;
pub mod trust;
pub mod verifier;

use std::path::{Path, PathBuf};

pub fn tls_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("tls")
}
