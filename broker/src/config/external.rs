//! The options of `[tls]` that name files of an external authority.

use std::path::PathBuf;

use super::load::ConfigError;
use super::paths::from_home;
use super::raw::{Tls, invalid_value};
use crate::tls::external::ExternalTls;

pub(super) fn check_external_tls(tls: &Tls) -> Result<ExternalTls, ConfigError> {
    let identity = match (
        parse_file_option("tls.certificate", &tls.certificate)?,
        parse_file_option("tls.key", &tls.key)?,
    ) {
        (Some(_), None) => {
            return Err(invalid_value("tls.key", "", "the file with the key of tls.certificate"));
        }
        (None, Some(_)) => {
            return Err(invalid_value("tls.certificate", "", "the file with the certificate of tls.key"));
        }
        (certificate, key) => certificate.zip(key),
    };
    let client_authorities = parse_file_option("tls.client_authorities", &tls.client_authorities)?;
    Ok(ExternalTls { identity, client_authorities, principal: tls.principal })
}

/// Rejects a value that looks like a key instead of a path, because errors quote the path.
pub(super) fn parse_file_option(option: &'static str, given: &str) -> Result<Option<PathBuf>, ConfigError> {
    let is_base64 = given.len() >= 64
        && !given.starts_with('/')
        && given.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    if is_base64 || given.contains('\n') || given.contains("-----") {
        return Err(invalid_value(option, "...", "the path of a file, not its contents"));
    }
    Ok((!given.is_empty()).then(|| from_home(given.into())))
}
