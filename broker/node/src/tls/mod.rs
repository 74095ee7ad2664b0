//! Certificates: signing, parsing, storage, renewal and verification.

pub(crate) mod authority;
pub(crate) mod certificates;
pub(crate) mod clients;
pub(crate) mod expiry;
pub(crate) mod external;
mod folder;
pub(crate) mod issuers;
mod java_pattern;
pub(crate) mod join_secret;
pub(crate) mod live;
pub(crate) mod mapping_rules;
pub(crate) mod member;
pub(crate) mod parsed;
pub(crate) mod peers;
pub(crate) mod refusals;
pub(crate) mod renewal;
pub(crate) mod renewing;
pub(crate) mod roots;
pub(crate) mod seal;
pub(crate) mod signer;
pub(crate) mod subjects;
pub(crate) mod tcp;
pub(crate) mod token;
pub(crate) mod trust;
pub(crate) mod verifier;

use std::path::{Path, PathBuf};

pub(crate) fn tls_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("tls")
}
