//! Connects to a listener as a Kafka client would, and explains what fails.

use kafka_protocol::messages::MetadataRequest;
use quire_base::names::timeout_after_lookup;
use quire_engine::controller::image::logins::ScramMechanism;
use quire_kafka::{
    BrokerAddress, Client, ClientError, Login, SaslMechanism, Stage, TlsProblem, broker_addresses, printable,
};
use quire_protocol::advice::Sentence;
use quire_protocol::{command, limits, sentence};

use crate::config::HostPort;
use crate::tls::roots::Bundle;
use crate::tls::tcp;

/// Checks a Kafka listener with these credentials.
#[derive(Default)]
pub struct KafkaProbe {
    /// With TLS: the trusted certificate authorities, as PEM.
    pub authority: Option<String>,
    /// With mutual TLS: certificate and key, as PEM.
    pub identity: Option<(String, String)>,
    /// With SASL: user and password.
    pub login: Option<(String, String)>,
}

/// The cluster as one broker describes it to Kafka's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaView {
    /// The cluster's id.
    pub cluster: String,
    /// The id of the broker that responded.
    pub broker: i32,
    /// The id and advertised address of each broker.
    pub brokers: Vec<(i32, HostPort)>,
    /// The missing issuer, if the broker's chain leads to no trusted root. OpenSSL clients reject that.
    pub missing_root: Option<String>,
}

impl std::fmt::Debug for KafkaProbe {
    /// Formats the probe without its key and password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaProbe").finish_non_exhaustive()
    }
}

impl KafkaProbe {
    /// Adds the root certificates of the trusted authorities from this machine's trust store. Returns the
    /// name of an issuer that is still missing: clients that use OpenSSL need the root. Blocking.
    pub fn add_system_roots(&mut self) -> Option<String> {
        let authority = self.authority.as_mut()?;
        let trusted = Bundle::from_pem(authority);
        trusted.any_missing_root()?;
        authority.push_str(&trusted.roots_in(&Bundle::of_system()));
        Bundle::from_pem(authority).any_missing_root()
    }

    /// Connects, logs in, and requests the list of brokers.
    ///
    /// # Errors
    /// A message that says what failed and what to do.
    pub async fn look(&self, at: &HostPort) -> Result<KafkaView, Sentence> {
        let identity = self.identity.as_ref().map(|(certificate, key)| (certificate.as_str(), key.as_str()));
        let tls = self.authority.as_ref().map(|authority| tcp::client_config(authority, identity));
        // The error is not shown, because it could quote a private key.
        let tls = tls.transpose().map_err(|_| "the client's certificates or its key cannot be used")?;
        let mechanism = SaslMechanism::Scram(ScramMechanism::Sha512);
        let login = self.login.clone().map(|(user, password)| Login { mechanism, user, password });
        let looking = async {
            let mut client = Client::connect(&at.host, at.port, tls, login).await?;
            let response = client.call(MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
            let chain = Bundle::from_der(client.certificates());
            Ok(KafkaView {
                cluster: printable(response.cluster_id.as_deref().unwrap_or_default()),
                // Each broker reports itself as the controller, unless isolated.
                broker: response.controller_id.0,
                brokers: broker_addresses(&response)?
                    .into_iter()
                    .map(|BrokerAddress { id, host, port }| (id, HostPort { host, port }))
                    .collect(),
                missing_root: self
                    .authority
                    .as_ref()
                    .and_then(|trusted| chain.missing_root(&Bundle::from_pem(trusted))),
            })
        };
        let looked = timeout_after_lookup(&at.host, limits::HELLO_TIME_MAX, looking).await;
        match looked.unwrap_or(Err(ClientError::Timeout)) {
            Ok(view) if view.broker >= 0 => Ok(view),
            Ok(_) => {
                Err(sentence!("the broker is cut off from its cluster: see '{}'", command!("cluster status")))
            }
            Err(error) => Err(self.explain(&error)),
        }
    }

    fn explain(&self, error: &ClientError) -> Sentence {
        let advice = match error {
            ClientError::Tls(problem, _) => {
                let advice = match problem {
                    TlsProblem::Name => "add the host to kafka.advertise or tls.names",
                    TlsProblem::Authority => {
                        "the profile is of another cluster, or lacks the certificate's authority, which --ca-file adds"
                    }
                    TlsProblem::Certificate => {
                        return sentence!("{error}; check the clocks, and '{}'", command!("cluster status"));
                    }
                    TlsProblem::Rejected => "the listener may need a client certificate",
                    TlsProblem::NoTls => "the listener may have no TLS",
                };
                return sentence!("{error}; {advice}");
            }
            ClientError::Closed(Stage::Greeting) => match (&self.authority, &self.identity) {
                (None, _) => "the listener may need TLS",
                (Some(_), None) => "the listener may need a client certificate",
                (Some(_), Some(_)) => "the client certificate may be revoked, expired or of another cluster",
            },
            ClientError::Closed(Stage::Login) => "the login failed",
            ClientError::Closed(Stage::Anonymous) => "the listener needs a user and a password",
            ClientError::NotKafka => "is this the right port, and does the listener need TLS?",
            ClientError::Timeout => "check the address and the firewall",
            _ => return Sentence::new(error),
        };
        sentence!("{error}: {advice}")
    }
}
