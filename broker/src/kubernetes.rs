//! The requests of `quire kubernetes`: to Kubernetes' API server, and to a member for an administrator's certificate.

use std::path::PathBuf;
use std::time::Duration;

use quire_base::http::{self, Method, Url, header, read_bearer_token};
use quire_base::tasks::blocking;
use quire_base::tls::client_config;
use quire_cluster::cluster::join::administrator;
use quire_node::config::HostPort;
use quire_node::tls::authority::{PublicKey, new_key};
use serde_json::Value;

use crate::running::ClientCredentials;

/// A request fails after this time without progress.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Larger than the objects that the API server stores.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The API server, as a pod reaches it.
#[derive(Debug, Clone)]
pub struct ApiServer {
    /// Its address.
    pub address: HostPort,
    /// The directory with the service account's `token` and `ca.crt`.
    pub account_dir: PathBuf,
}

impl ApiServer {
    /// Reads the object at `path`.
    ///
    /// # Errors
    /// If the request fails or is refused.
    pub async fn get(&self, path: &str) -> Result<Value, String> {
        self.send(Method::GET, path, String::new()).await
    }

    /// Merges `patch` into the object at `path`.
    ///
    /// # Errors
    /// If the request fails or is refused.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<(), String> {
        self.send(Method::PATCH, path, patch.to_string()).await.map(drop)
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<Value, String> {
        let text = format!("https://{}{path}", self.address);
        let failed = |why: &dyn std::fmt::Display| format!("{method} {text}: {why}");
        let url = Url::parse(&text).ok_or_else(|| failed(&"it is not a URL"))?;
        let authority = self.account_dir.join("ca.crt");
        let token = self.account_dir.join("token");
        let tls = blocking(move || client_config(Some(&authority.to_string_lossy()), "ca.crt", None)).await?;
        let request = url
            .request(method.clone(), Some(&tls), WAIT_MAX)
            .header(header::AUTHORIZATION, blocking(move || read_bearer_token(&token)).await?)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/merge-patch+json")
            .body(body);
        let response = http::send(request).await.map_err(|error| failed(&error))?;
        match response.status().as_u16() {
            200 => {
                let body =
                    http::read_body(response, RESPONSE_BYTES_MAX).await.map_err(|error| failed(&error))?;
                serde_json::from_slice(&body).map_err(|error| failed(&error))
            }
            403 => Err(failed(&"the pod's service account lacks this permission")),
            404 => Err(failed(&"the object does not exist")),
            status => Err(failed(&format!("HTTP status {status}"))),
        }
    }
}

/// Makes a key, and proves the members' secret to `member`, which signs an administrator's certificate for it.
///
/// # Errors
/// If the member does not serve yet, or has another secret.
pub async fn request_administrator(member: &HostPort, secret: &str) -> Result<ClientCredentials, String> {
    let key = new_key().map_err(|error| error.to_string())?;
    let signed = administrator::request_certificate(member, secret, &PublicKey::of(&key)).await?;
    Ok(ClientCredentials {
        authority_pem: signed.authority_pem,
        certificate_pem: signed.certificate_pem,
        key_pem: key.serialize_pem(),
    })
}
