//! The options of `[tls]` that name files of an external authority.

use std::path::{Path, PathBuf};

use quire_base::home::from_home;

use super::load::{self, ConfigError};
use super::raw::{Tls, invalid_value};
use crate::tls::external::{ExternalTls, PrincipalRule};
use crate::tls::mapping_rules::MappingRules;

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
    parse_mapping_rules(tls)?;
    let principal_mapping_rules = tls.principal_mapping_rules.trim().to_owned();
    Ok(ExternalTls { identity, client_authorities, principal: tls.principal, principal_mapping_rules })
}

/// Reads `tls.principal_mapping_rules` from a broker's file and the environment. The values of other options are not checked.
pub fn load_mapping_rules(file: Option<&Path>) -> Result<Option<MappingRules>, ConfigError> {
    parse_mapping_rules(&load::read_for_section(file, "QUIRE_TLS_")?.tls)
}

fn parse_mapping_rules(tls: &Tls) -> Result<Option<MappingRules>, ConfigError> {
    let given = tls.principal_mapping_rules.trim();
    let invalid = |expected: &str| invalid_value("tls.principal_mapping_rules", given, expected);
    if given.is_empty() {
        return Ok(None);
    }
    if tls.principal != PrincipalRule::default() {
        return Err(invalid("either these rules or tls.principal, not both"));
    }
    given.parse().map(Some).map_err(|expected: String| invalid(&expected))
}

/// Rejects a value that looks like a key instead of a path, because errors quote the path.
pub(super) fn parse_file_option(option: &str, given: &str) -> Result<Option<PathBuf>, ConfigError> {
    let is_base64 = given.len() >= 64
        && !given.starts_with('/')
        && given.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    if is_base64 || given.contains('\n') || given.contains("-----") {
        return Err(invalid_value(option, "...", "the path of a file, not its contents"));
    }
    Ok((!given.is_empty()).then(|| from_home(given.into())))
}
