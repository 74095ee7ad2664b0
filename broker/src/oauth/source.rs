//! Loads an issuer's key set from its URL or file.

use http_body_util::Full;
use hyper::{Method, header};
use quire_protocol::limits;

use super::token::KeySet;
use crate::config::{KeySource, OAuthConfig};
use crate::net::http::Url;
use crate::threads::blocking;
use crate::tls::https;
use crate::whole_file;

pub(super) async fn load(config: &OAuthConfig) -> Result<KeySet, String> {
    let json = match config.jwks.clone() {
        KeySource::Url(url) => {
            download(&url, config).await.map_err(|why| format!("{}: {why}", url.authority))?
        }
        KeySource::File(path) => {
            let read = move || {
                whole_file::read(&path, limits::OAUTH_KEY_SET_BYTES_MAX as u64)
                    .map_err(|error| format!("cannot read {}: {error}", path.display()))
            };
            blocking(read).await?
        }
    };
    KeySet::parse(&json).ok_or_else(|| {
        let max = limits::OAUTH_KEY_SET_BYTES_MAX;
        format!("it is not a whole key set of at most {max} bytes: use the jwks_uri of the issuer's OpenID configuration")
    })
}

async fn download(url: &Url, config: &OAuthConfig) -> Result<Vec<u8>, String> {
    // The authorities are read for each load, so a changed file needs no restart.
    let authorities = config.authorities.as_ref().map(|path| path.to_string_lossy().into_owned());
    let tls = match url.is_secure {
        true => Some(
            blocking(move || https::client_config(authorities.as_deref(), "oauth.authorities", None)).await?,
        ),
        false => None,
    };
    let request =
        url.request(Method::GET).header(header::ACCEPT, "application/jwk-set+json, application/json");
    let request = request.body(Full::default()).map_err(|error| error.to_string())?;
    let response =
        url.send(tls, request, limits::OAUTH_KEY_SET_BYTES_MAX).await.map_err(|error| error.to_string())?;
    match response.status {
        200 => Ok(response.body.into()),
        status @ 300..400 => Err(format!("it redirects with HTTP status {status}: configure the final URL")),
        status => Err(format!("it answers with HTTP status {status}")),
    }
}
