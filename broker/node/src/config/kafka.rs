//! The `[kafka]` section. A listener's name links its address, advertised address and security protocol.

use std::net::SocketAddr;
use std::time::Duration;

use quire_protocol::limits;
use serde::{Deserialize, Serialize};

use super::load::ConfigError;
use super::raw::{check_range, invalid_value, parse_address, parse_advertised};
use super::{HostPort, KafkaSecurity};
use crate::tls::clients::ANONYMOUS;

/// The default name of a listener.
const DEFAULT_LISTENER_NAME: &str = "kafka";
/// The delay is limited, because clients give up on a group whose first rebalance does not start within their session timeout.
const GROUP_DELAY_MS_MAX: u64 = 10_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Kafka {
    listen: Vec<String>,
    advertise: Vec<String>,
    security: Vec<String>,
    auto_create_topics: bool,
    default_partitions: u32,
    group_delay_ms: u64,
    connections_max: usize,
}

/// The settings for Kafka clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaConfig {
    /// The Kafka listeners; may be empty.
    pub listen: Vec<KafkaListen>,
    /// Whether a topic that a client names is created if it does not exist.
    pub auto_create_topics: bool,
    /// The partition count of a new topic, if neither the client nor the cluster's defaults give one.
    pub default_partitions: u32,
    /// How long an empty group waits for more members after its first one joins.
    pub group_delay: Duration,
    /// The connection limit of each listener.
    pub connections_max: usize,
}

/// One Kafka listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaListen {
    /// The listener's name.
    pub name: String,
    /// The TCP address; port 0 picks a free one.
    pub address: SocketAddr,
    /// The advertised address; `None` advertises the address that the client connected to.
    pub advertise: Option<HostPort>,
    /// The listener's encryption and authentication.
    pub security: KafkaSecurity,
    /// The principal of clients that present no certificate or password.
    pub principal: String,
    /// Whether the broker starts without this listener if the address is in use.
    pub is_optional: bool,
    /// Whether only the broker's account and root may connect. Only Linux can check that.
    pub is_private: bool,
}

impl Default for Kafka {
    fn default() -> Kafka {
        Kafka {
            listen: Vec::new(),
            advertise: Vec::new(),
            security: Vec::new(),
            auto_create_topics: true,
            default_partitions: 1,
            group_delay_ms: limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT.as_millis() as u64,
            connections_max: limits::KAFKA_CONNECTIONS_MAX,
        }
    }
}

impl KafkaConfig {
    /// Moves the first listener to this address, or adds one if there is none.
    ///
    /// # Errors
    /// If that would expose a plaintext loopback listener to other machines.
    pub fn listen_at(&mut self, address: SocketAddr) -> Result<(), ConfigError> {
        let is_open = self
            .listen
            .first()
            .is_some_and(|first| !first.address.ip().is_loopback() || first.security.has_tls());
        if !address.ip().is_loopback() && !is_open {
            let expected = "an address on loopback; for other machines set kafka.listen and kafka.security";
            return Err(invalid_value("--kafka", &address.to_string(), expected));
        }
        match self.listen.first_mut() {
            Some(first) => first.address = address,
            None => self.listen.push(KafkaListen::new(DEFAULT_LISTENER_NAME, address, ANONYMOUS)),
        }
        Ok(())
    }
}

impl KafkaListen {
    /// Creates a plaintext listener that advertises the address that each client connected to.
    pub fn new(name: &str, address: SocketAddr, principal: &str) -> KafkaListen {
        let (name, principal) = (name.to_owned(), principal.to_owned());
        KafkaListen {
            name,
            address,
            advertise: None,
            security: KafkaSecurity::Plaintext,
            principal,
            is_optional: false,
            is_private: false,
        }
    }
}

impl Kafka {
    pub(super) fn check(self) -> Result<KafkaConfig, ConfigError> {
        let max = limits::TOPIC_PARTITIONS_MAX;
        let default_partitions = check_range("kafka.default_partitions", self.default_partitions, 1, max)?;
        let group_delay_ms = check_range("kafka.group_delay_ms", self.group_delay_ms, 0, GROUP_DELAY_MS_MAX)?;
        let group_delay = Duration::from_millis(group_delay_ms);
        let connections_max = check_range("kafka.connections_max", self.connections_max, 1, 1 << 20)?;
        let mut listen: Vec<KafkaListen> = Vec::new();
        for given in &self.listen {
            let (name, place) = split_listener_name(given);
            let address = parse_address("kafka.listen", place)?;
            if listen.iter().any(|other| other.name == name) {
                return Err(invalid_value(
                    "kafka.listen",
                    given,
                    "another name for each listener: NAME=ADDRESS:PORT",
                ));
            }
            listen.push(KafkaListen::new(name, address, ANONYMOUS));
        }
        for given in &self.advertise {
            let (name, place) = split_listener_name(given);
            let message = parse_advertised("kafka.advertise", place)?;
            find_listener(&mut listen, "kafka.advertise", given, name)?.advertise = message;
        }
        self.check_security(&mut listen)?;
        let auto_create_topics = self.auto_create_topics;
        Ok(KafkaConfig { listen, auto_create_topics, default_partitions, group_delay, connections_max })
    }

    /// Applies `kafka.security`. A listener that is not on loopback must have an entry, so that plaintext is
    /// an explicit choice.
    fn check_security(&self, listen: &mut [KafkaListen]) -> Result<(), ConfigError> {
        let mut chosen = Vec::new();
        for given in &self.security {
            let (name, kind) = split_listener_name(given);
            if chosen.contains(&name) {
                return Err(invalid_value("kafka.security", given, "one entry for each listener"));
            }
            find_listener(listen, "kafka.security", given, name)?.security = kind
                .parse()
                .map_err(|kinds| invalid_value("kafka.security", given, format!("NAME= and {kinds}")))?;
            chosen.push(name);
        }
        let open = listen.iter().find(|one| !one.address.ip().is_loopback() && !chosen.contains(&&*one.name));
        match open {
            Some(KafkaListen { name, address, .. }) => {
                let expected = format!(
                    "an address on loopback, or kafka.security = [\"{name}=sasl_tls\"]; with kafka.security = [\"{name}=plaintext\"] other \
                     machines connect without encryption and without a name"
                );
                Err(invalid_value("kafka.listen", &format!("{name}={address}"), expected))
            }
            None => Ok(()),
        }
    }
}

/// Splits `name=value`; a value without a name gets the default listener name.
fn split_listener_name(given: &str) -> (&str, &str) {
    given
        .split_once('=')
        .map_or((DEFAULT_LISTENER_NAME, given.trim()), |(name, value)| (name.trim(), value.trim()))
}

fn find_listener<'a>(
    listen: &'a mut [KafkaListen],
    option: &str,
    given: &str,
    name: &str,
) -> Result<&'a mut KafkaListen, ConfigError> {
    let found = listen.iter_mut().find(|listener| listener.name == name);
    found.ok_or_else(|| {
        invalid_value(option, given, format!("the name of a listener: kafka.listen has no \"{name}\""))
    })
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    fn parse(text: &str) -> Result<KafkaConfig, String> {
        let config = Config::parse(&format!("[kafka]\n{text}\n"), "quire.toml", []);
        config.map(|config| config.kafka).map_err(|error| error.to_string())
    }

    #[test]
    fn a_listener_has_a_name_and_an_address() {
        assert_eq!(parse("").map(|kafka| kafka.listen), Ok(Vec::new()));
        let parsed = parse(
            "listen = [\"127.0.0.1:9092\", \"lan=0.0.0.0:19092\"]\nadvertise = [\"lan=log.example:9092\"]\n\
             security = [\"lan=plaintext\"]",
        );
        let mut lan = KafkaListen::new("lan", ([0, 0, 0, 0], 19092).into(), ANONYMOUS);
        lan.advertise = Some(HostPort { host: "log.example".to_owned(), port: 9092 });
        let own = KafkaListen::new("kafka", ([127, 0, 0, 1], 9092).into(), ANONYMOUS);
        assert_eq!(parsed.map(|kafka| kafka.listen), Ok(vec![own, lan]));
        assert!(
            parse("listen = [\"127.0.0.1:1\", \"127.0.0.1:2\"]")
                .is_err_and(|message| message.contains("another name"))
        );
        assert!(parse("advertise = [\"lan=a:1\"]").is_err_and(|message| message.contains("has no \"lan\"")));
    }

    #[test]
    fn public_plaintext_listener_must_be_explicit() {
        let message = parse("listen = [\"0.0.0.0:9092\"]").expect_err("security is not set");
        assert!(message.contains("kafka.security = [\"kafka=plaintext\"]"), "{message}");
        assert!(parse("listen = [\"0.0.0.0:9092\"]\nsecurity = [\"kafka=plaintext\"]").is_ok());
        let security = |entries| {
            parse(&format!("listen = [\"0.0.0.0:9092\"]\nsecurity = [{entries}]"))
                .map(|kafka| kafka.listen[0].security)
        };
        assert_eq!(security("'kafka=mtls'"), Ok(KafkaSecurity::Mtls));
        assert_eq!(security("'SASL_SSL'"), Ok(KafkaSecurity::SaslTls));
        assert!(security("'kafka=kerberos'").is_err() && security("'mtls', 'plaintext'").is_err());
    }
}
