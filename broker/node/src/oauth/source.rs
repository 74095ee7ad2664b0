//! Loads an issuer's key set from its URL or file.

use std::sync::Arc;
use std::time::Duration;

use quire_base::http::{self, Method, Url, header, read_bearer_token};
use quire_base::tasks::blocking;
use quire_base::tls::client_config;
use quire_base::whole_file;
use quire_protocol::{limits, text};
use rustls::ClientConfig;

use super::keys::KeySet;
use crate::config::{KeySource, OAuthConfig};

/// A download fails after this time without progress.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) async fn load(config: &OAuthConfig) -> Result<KeySet, String> {
    let json = match config.jwks.clone() {
        KeySource::Url(url) => {
            download(&url, config).await.map_err(|why| format!("{}: {why}", url.authority()))?
        }
        KeySource::File(path) => {
            let read = move || {
                whole_file::read(&path, limits::OAUTH_KEY_SET_BYTES_MAX as u64)
                    .map_err(|error| format!("cannot read {}: {error}", path.display()))
            };
            blocking(read).await?
        }
    };
    let json = text::decode(&json).map_err(|error| format!("it {error}"))?;
    KeySet::parse(json.as_bytes()).ok_or_else(|| {
        "it is not a whole key set: use the jwks_uri of the issuer's OpenID configuration".to_owned()
    })
}

/// Returns `None` for a URL without TLS.
pub(super) async fn tls_config(url: &Url, config: &OAuthConfig) -> Result<Option<Arc<ClientConfig>>, String> {
    if !url.is_secure() {
        return Ok(None);
    }
    let authorities = config.authorities.as_ref().map(|path| path.to_string_lossy().into_owned());
    blocking(move || client_config(authorities.as_deref(), "oauth.authorities", None)).await.map(Some)
}

/// Reads the authorities and the bearer token for each load, so changed files need no restart.
async fn download(url: &Url, config: &OAuthConfig) -> Result<Vec<u8>, String> {
    let tls = tls_config(url, config).await?;
    let mut request = url
        .request(Method::GET, tls.as_deref(), WAIT_MAX)
        .header(header::ACCEPT, "application/jwk-set+json, application/json");
    if let Some(path) = config.jwks_token_file.clone() {
        request = request.header(header::AUTHORIZATION, blocking(move || read_bearer_token(&path)).await?);
    }
    let response = http::send(request).await.map_err(|error| error.to_string())?;
    match response.status().as_u16() {
        200 => http::read_body(response, limits::OAUTH_KEY_SET_BYTES_MAX)
            .await
            .map_err(|error| error.to_string()),
        status @ 300..=399 => Err(format!("it redirects with HTTP status {status}: configure the final URL")),
        status @ (401 | 403) => {
            Err(format!("it answers with HTTP status {status}: check oauth.jwks_token_file"))
        }
        status => Err(format!("it answers with HTTP status {status}")),
    }
}
