//! The `[oauth]` section: the issuer whose tokens Kafka's clients may log in with.

use std::path::PathBuf;
use std::time::Duration;

use quire_base::http::Url;
use serde::{Deserialize, Serialize};

use super::external::parse_file_option;
use super::load::ConfigError;
use super::raw::{check_range, invalid_value};

const REFRESH_MS_MIN: u64 = 5000;
const REFRESH_MS_MAX: u64 = 24 * 3_600_000;
const LEEWAY_MS_MAX: u64 = 300_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct OAuth {
    issuer: String,
    audiences: Vec<String>,
    audience_claim: String,
    jwks: String,
    jwks_token_file: String,
    authorities: String,
    principal_claim: String,
    refresh_ms: u64,
    leeway_ms: u64,
}

/// The checked options of `[oauth]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OAuthConfig {
    pub issuer: String,
    pub(crate) audiences: Vec<String>,
    /// `None`: `aud`, or `client_id` in an access token of Amazon Cognito.
    pub(crate) audience_claim: Option<String>,
    pub jwks: KeySource,
    /// The file with a bearer token for the URL.
    pub(crate) jwks_token_file: Option<PathBuf>,
    /// The authorities for an https URL; `None`: the system's.
    pub authorities: Option<PathBuf>,
    pub(crate) principal_claim: String,
    pub(crate) refresh: Duration,
    pub(crate) leeway: Duration,
}

/// The location of an issuer's key set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    Url(Url),
    File(PathBuf),
}

impl Default for OAuth {
    fn default() -> OAuth {
        OAuth {
            issuer: String::new(),
            audiences: Vec::new(),
            audience_claim: String::new(),
            jwks: String::new(),
            jwks_token_file: String::new(),
            authorities: String::new(),
            principal_claim: "sub".to_owned(),
            refresh_ms: 300_000,
            leeway_ms: 30_000,
        }
    }
}

impl OAuth {
    /// Returns `None` if no issuer is configured.
    pub(super) fn check(self) -> Result<Option<OAuthConfig>, ConfigError> {
        let refresh_ms = check_range("oauth.refresh_ms", self.refresh_ms, REFRESH_MS_MIN, REFRESH_MS_MAX)?;
        let leeway_ms = check_range("oauth.leeway_ms", self.leeway_ms, 0, LEEWAY_MS_MAX)?;
        if self.issuer.is_empty() && self.audiences.is_empty() && self.jwks.is_empty() {
            return Ok(None);
        }
        if self.issuer.is_empty() {
            return Err(invalid_value("oauth.issuer", "", "the claim \"iss\" of the tokens"));
        }
        if self.audiences.is_empty() || self.audiences.iter().any(String::is_empty) {
            return Err(invalid_value(
                "oauth.audiences",
                "",
                "the claim \"aud\" of the tokens for this cluster",
            ));
        }
        if self.principal_claim.is_empty() {
            return Err(invalid_value("oauth.principal_claim", "", "the name of a claim, such as \"sub\""));
        }
        // Every JWT starts with these letters, and the log would show it as the name of a missing file.
        if self.jwks_token_file.starts_with("eyJ") {
            return Err(invalid_value(
                "oauth.jwks_token_file",
                "...",
                "the path of a file, not its contents",
            ));
        }
        Ok(Some(OAuthConfig {
            jwks: parse_key_source(&self.jwks)?,
            jwks_token_file: parse_file_option("oauth.jwks_token_file", &self.jwks_token_file)?,
            authorities: parse_file_option("oauth.authorities", &self.authorities)?,
            issuer: self.issuer,
            audiences: self.audiences,
            audience_claim: Some(self.audience_claim).filter(|claim| !claim.is_empty()),
            principal_claim: self.principal_claim,
            refresh: Duration::from_millis(refresh_ms),
            leeway: Duration::from_millis(leeway_ms),
        }))
    }
}

/// Keys that cross a network without TLS could be replaced on the way. The error quotes no URL, because it may hold a secret.
fn parse_key_source(given: &str) -> Result<KeySource, ConfigError> {
    let source = match given.strip_prefix("file://").or((!given.contains("://")).then_some(given)) {
        Some(path) => parse_file_option("oauth.jwks", path)?.map(KeySource::File),
        None => Url::parse(given).filter(|url| url.is_secure() || url.is_loopback()).map(KeySource::Url),
    };
    let shown = if given.is_empty() { "" } else { "..." };
    source.ok_or_else(|| {
        invalid_value("oauth.jwks", shown, "an https URL without a user, an http URL on loopback, or a file")
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::Config;
    use super::*;

    fn parse(text: &str) -> Result<Option<OAuthConfig>, String> {
        let config = Config::parse(&format!("[oauth]\n{text}\n"), "quire.toml", []);
        config.map(|config| config.oauth).map_err(|error| error.to_string())
    }

    #[test]
    fn issuer_audiences_and_keys_need_each_other() {
        assert_eq!(parse(""), Ok(None));
        let all = ["issuer = 'i'", "audiences = ['a']", "jwks = 'keys.json'"];
        assert!(parse(&all.join("\n")).is_ok_and(|config| config.is_some()));
        for (missing, option) in all.into_iter().zip(["oauth.issuer", "oauth.audiences", "oauth.jwks"]) {
            assert!(
                parse(&all.join("\n").replace(missing, "")).is_err_and(|why| why.starts_with(option)),
                "{option}"
            );
        }
    }

    #[test]
    fn keys_come_without_tls_only_from_loopback() {
        for given in
            ["https://id.example/keys", "http://127.0.0.1:1/keys", "http://[::1]/", "http://localhost"]
        {
            assert_matches!(parse_key_source(given), Ok(KeySource::Url(_)), "{given}");
        }
        assert_matches!(
            parse_key_source("file:///keys.json"), Ok(KeySource::File(path)) if path.as_os_str() == "/keys.json"
        );
        for given in [
            "http://id.example",
            "http://localhost.example",
            "https://me:secret@id.example",
            "ftp://localhost",
        ] {
            assert!(
                parse_key_source(given).is_err_and(|error| !error.to_string().contains("secret")),
                "{given}"
            );
        }
    }
}
