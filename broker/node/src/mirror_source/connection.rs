//! Connects to one broker of a source. Secrets are read each time, so they can be replaced without a restart.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use kafka_protocol::messages::MetadataRequest;
use quire_base::tasks::spawn_blocking;
use quire_base::tls::client_config;
use quire_base::whole_file;
use quire_kafka::{Call, Client, Login, printable};
use quire_protocol::limits;
use rustls::ClientConfig;
use tokio::time::timeout;

use super::error::SourceBroker;
use super::session::FetchSession;
use super::{Source, SourceError};
use crate::config::HostPort;
use crate::config::mirror::{SourceLogin, SourceTls};

/// A connection to one broker of a source. After a failed or cancelled call, connect again.
pub struct Connection {
    pub(super) broker: SourceBroker,
    pub(super) client: Client,
    pub(super) session: FetchSession,
}

impl Source {
    /// Opens a new connection, and logs in.
    pub async fn connect(&self, address: &HostPort) -> Result<Connection, SourceError> {
        let (tls, login) = self.read_secrets().await?;
        let broker = self.broker(address);
        let client = Box::pin(Client::connect(&address.host, address.port, tls, login))
            .await
            .map_err(|error| broker.failure(&error))?;
        Ok(Connection { broker, client, session: FetchSession::default() })
    }

    /// Reads the source's certificates and password, without connecting.
    pub async fn check_files(&self) -> Result<(), SourceError> {
        self.read_secrets().await.map(drop)
    }

    async fn read_secrets(&self) -> Result<(Option<Arc<ClientConfig>>, Option<Login>), SourceError> {
        let settings = Arc::clone(&self.settings);
        let reading = spawn_blocking(move || {
            Ok((
                settings.tls.as_ref().map(read_tls).transpose()?,
                settings.login.as_ref().map(read_login).transpose()?,
            ))
        });
        match timeout(limits::HELLO_TIME_MAX, reading).await {
            Ok(Ok(secrets)) => secrets.map_err(|why: String| self.error(&why, None)),
            _ => Err(self.error("its certificates and its password could not be read in time", None)),
        }
    }
}

impl Connection {
    /// Requests the id of the cluster that this broker belongs to.
    pub async fn cluster_id(&mut self) -> Result<String, SourceError> {
        let response = self.call(MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
        Ok(printable(response.cluster_id.as_deref().unwrap_or_default()))
    }

    pub async fn call<Q: Call>(&mut self, request: Q) -> Result<Q::Response, SourceError> {
        self.client.call(request).await.map_err(|error| self.broker.failure(&error))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("address", &self.broker.address).finish_non_exhaustive()
    }
}

fn read_tls(tls: &SourceTls) -> Result<Arc<ClientConfig>, String> {
    let text = |path: &Path| path.display().to_string();
    let identity = tls.identity.as_ref().map(|(certificate, key)| (text(certificate), text(key)));
    client_config(tls.ca_file.as_deref().map(text).as_deref(), "ca_file", identity)
}

fn read_login(login: &SourceLogin) -> Result<Login, String> {
    let path = &login.password_file;
    let refuse = |why: &str| match path.is_absolute() || path.exists() {
        true => format!("cannot use the password_file {}: {why}", path.display()),
        // The option may hold the password itself.
        false => format!("cannot use the password_file, which is a relative path: {why}"),
    };
    let password = whole_file::read_secret(path).map_err(|error| refuse(&error.to_string()))?;
    Ok(Login { mechanism: login.mechanism, user: login.user.clone(), password })
}
