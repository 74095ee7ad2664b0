//! A client's SASL login. The same exchange renews a session (KIP-368).

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use quire_base::tasks::spawn_blocking;
use quire_engine::controller::image::logins::ScramMechanism;

use super::{Client, ClientError, ResponseLimits, printable, scram};

/// A way to log in to another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslMechanism {
    Plain,
    Scram(ScramMechanism),
}

impl SaslMechanism {
    pub const ALL: [SaslMechanism; 3] = [
        SaslMechanism::Plain,
        SaslMechanism::Scram(ScramMechanism::Sha256),
        SaslMechanism::Scram(ScramMechanism::Sha512),
    ];

    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::Scram(ScramMechanism::Sha256) => "SCRAM-SHA-256",
            SaslMechanism::Scram(ScramMechanism::Sha512) => "SCRAM-SHA-512",
        }
    }
}

/// Kafka refuses a second renewal within this time.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct Login {
    pub mechanism: SaslMechanism,
    pub user: String,
    pub password: String,
}

impl Login {
    /// Logs in. Returns the time after which to log in again, if the session is limited.
    pub(super) async fn run(&self, client: &mut Client) -> Result<Option<Duration>, ClientError> {
        self.choose_mechanism(client).await?;
        let last = match self.mechanism {
            SaslMechanism::Plain => {
                exchange_token(client, format!("\0{}\0{}", self.user, self.password)).await?
            }
            SaslMechanism::Scram(hash) => self.run_scram(client, hash).await?,
        };
        let lifetime_ms = u64::try_from(last.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        Ok(lifetime_ms
            .map(|ms| Duration::from_millis(ms / 2).clamp(RENEWAL_INTERVAL_MIN, RENEWAL_INTERVAL_MAX)))
    }

    async fn choose_mechanism(&self, client: &mut Client) -> Result<(), ClientError> {
        let wanted = self.mechanism.name();
        let version = client.version::<SaslHandshakeRequest>().map_err(|_| ClientError::NoSasl)?;
        let request = SaslHandshakeRequest::default().with_mechanism(wanted.into());
        let response = client.exchange(&request, version, ResponseLimits::HANDSHAKE).await?;
        let offered: Vec<&str> = response.mechanisms.iter().map(|name| name.as_str()).collect();
        match ResponseError::try_from_code(response.error_code) {
            None => Ok(()),
            Some(ResponseError::UnsupportedSaslMechanism) if !offered.is_empty() => {
                Err(ClientError::Mechanism { wanted, offered: printable(&offered.join(", ")) })
            }
            Some(_) => Err(ClientError::NoSasl),
        }
    }

    async fn run_scram(
        &self,
        client: &mut Client,
        hash: ScramMechanism,
    ) -> Result<SaslAuthenticateResponse, ClientError> {
        let first = scram::client_first(&self.user, &scram::generate_nonce());
        let password = self.password.clone();
        let challenge = exchange_token(client, first.clone()).await?.auth_bytes;
        let proving = spawn_blocking(move || {
            scram::client_final(hash, &password, &first, &String::from_utf8_lossy(&challenge))
        });
        let (last, expected) =
            proving.await.unwrap_or_else(|error| Err(error.to_string())).map_err(ClientError::Login)?;
        let response = exchange_token(client, last).await?;
        // Extensions may follow the signature.
        match response.auth_bytes.split(|byte| *byte == b',').next() == Some(expected.as_bytes()) {
            true => Ok(response),
            false => Err(ClientError::Login("the broker's SCRAM signature is wrong".to_owned())),
        }
    }
}

async fn exchange_token(client: &mut Client, token: String) -> Result<SaslAuthenticateResponse, ClientError> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
    let response = client
        .exchange(&request, client.version::<SaslAuthenticateRequest>()?, ResponseLimits::HANDSHAKE)
        .await?;
    match ResponseError::try_from_code(response.error_code) {
        None => Ok(response),
        Some(code) => {
            Err(ClientError::Login(response.error_message.map_or(code.to_string(), |why| printable(&why))))
        }
    }
}
