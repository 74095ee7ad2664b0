//! Client-wide settings.

use std::time::Duration;

use quire_protocol::limits;

use crate::error::Error;
use crate::retry::Backoff;
use crate::time::clock::bounded;

/// Closed streams that a broker may not have credited yet: QUIC raises the limit in steps of an eighth.
const UNCREDITED_STREAMS_MAX: u32 = limits::STREAMS_MAX / 8;
/// Streams that are always available to partitions, after the reserve for requests.
pub(crate) const PARTITION_STREAMS_MAX: usize =
    (limits::STREAMS_MAX - UNCREDITED_STREAMS_MAX - limits::STREAMS_FOR_REQUESTS) as usize;

/// Without pauses, a client would spin during an outage.
const BACKOFF_MIN: Backoff = Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(10) };

/// A client's timeouts, backoff and limits. The defaults suit a LAN and a WAN. Any duration may be [`Duration::MAX`].
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Longest wait for one connection attempt, handshakes included. Default 5 s. The name lookup before it may take 15 s.
    pub connect_timeout: Duration,
    /// Longest wait for the response to one control request. Default 30 s.
    pub request_timeout: Duration,
    /// A connection that receives nothing for this long counts as lost. Default 10 s. A shorter one detects a
    /// killed broker sooner. An idle connection sends a keep-alive after three fifths of this time, which
    /// leaves room to resend it.
    pub idle_timeout: Duration,
    /// Backoff between attempts to connect or reopen a stream. During a pause, further attempts to reach the
    /// same broker fail at once. During a failover, a producer looks for the new leader at least every 200 ms.
    /// `first` is raised to 1 ms, and `longest` to 10 ms.
    pub backoff: Backoff,
    /// Age at which cached metadata is refreshed. Default 5 min.
    pub metadata_age_max: Duration,
    /// Most streams to one broker for partitions that are produced to or consumed. Default and most 3,488. Producers
    /// share them where they have more partitions; consumers keep theirs, and leave some to producers.
    pub partition_streams: usize,
    /// The only cipher to offer, for measurements or policy. Default `None`: all, the fastest first.
    pub cipher: Option<Cipher>,
    /// The client id, like Kafka's `client.id`: quotas and the broker's log name the client by it. Default `quire-client`.
    pub client_name: String,
}

/// A TLS 1.3 cipher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cipher {
    /// AES-GCM with keys of 128 bits: the fastest where the processor has AES.
    Aes128Gcm,
    /// AES-GCM with keys of 256 bits.
    Aes256Gcm,
    /// ChaCha20-Poly1305: the fastest where the processor has no AES.
    ChaCha20Poly1305,
}

/// A way to carry the native protocol. Both use TLS 1.3, the same certificates and the same port number.
///
/// By default a client tries TCP, and QUIC if TCP fails or is slow to connect. [`Profile::transport`](crate::Profile::transport) insists
/// on one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Transport {
    /// TLS over TCP: the faster one on a LAN, and the one that tunnels and port forwarding carry.
    Tcp,
    /// QUIC over UDP: a lost packet delays only its own partition.
    Quic,
}

impl Transport {
    /// Returns the transport's name as profiles and flags have it: `tcp` or `quic`.
    pub fn name(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Quic => "quic",
        }
    }
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            idle_timeout: limits::CLIENT_IDLE_TIME_MAX,
            backoff: Backoff::default(),
            metadata_age_max: Duration::from_secs(300),
            partition_streams: PARTITION_STREAMS_MAX,
            cipher: None,
            client_name: env!("CARGO_PKG_NAME").into(),
        }
    }
}

impl ClientConfig {
    /// Returns the settings with durations that neither overflow an instant nor make a retry spin.
    pub(crate) fn clamped(self) -> ClientConfig {
        ClientConfig {
            connect_timeout: bounded(self.connect_timeout),
            request_timeout: bounded(self.request_timeout),
            metadata_age_max: bounded(self.metadata_age_max),
            backoff: Backoff {
                first: bounded(self.backoff.first).max(BACKOFF_MIN.first),
                longest: bounded(self.backoff.longest).max(BACKOFF_MIN.longest),
            },
            ..self
        }
    }
}

/// Where a broker listens: `quire://HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The port, for TCP and UDP.
    pub port: u16,
}

/// The default port of a broker's client listener.
pub const DEFAULT_PORT: u16 = 9440;

impl Address {
    /// Reads `quire://HOST:PORT`; the scheme and the port (9440) may be left out, an IPv6 address takes brackets.
    ///
    /// # Errors
    /// If the text is nothing of that kind.
    pub fn parse(text: &str) -> Result<Address, Error> {
        let invalid = |why| Error::Address { given: text.chars().take(256).collect(), why };
        let rest = match text.split_once("://") {
            Some(("quire", rest)) => rest,
            Some(_) => return Err(invalid("the scheme is not quire://")),
            None => text,
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.strip_prefix('[') {
            Some(rest) => {
                let (host, after) = rest.split_once(']').ok_or_else(|| invalid("a bracket is not closed"))?;
                if host.parse::<std::net::Ipv6Addr>().is_err() {
                    return Err(invalid("no IPv6 address stands in the brackets"));
                }
                match after {
                    "" => (host, None),
                    _ => (
                        host,
                        Some(after.strip_prefix(':').ok_or_else(|| invalid("no port after the bracket"))?),
                    ),
                }
            }
            None => match rest.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (rest, None),
            },
        };
        let port = match port {
            None => DEFAULT_PORT,
            Some(port) => match port.parse() {
                Ok(0) | Err(_) => return Err(invalid("the port is not a number from 1 to 65535")),
                Ok(port) => port,
            },
        };
        let is_host_byte =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':');
        if host.is_empty() || !host.bytes().all(is_host_byte) {
            return Err(invalid("the host is missing or has characters that no host has"));
        }
        Ok(Address { host: host.to_owned(), port })
    }
}

/// Most brokers that a profile names.
const BOOTSTRAP_BROKERS_MAX: usize = 64;

impl Address {
    /// Parses `quire://HOST:PORT,HOST:PORT`; each address may have the scheme. The brokers are tried in this
    /// order, 250 ms apart, until one responds.
    ///
    /// # Errors
    /// If an address is invalid, or there are none or too many.
    pub fn parse_list(text: &str) -> Result<Vec<Address>, Error> {
        let mut addresses = Vec::new();
        for part in text.split(',').map(str::trim) {
            let address = Address::parse(part)?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
            if addresses.len() > BOOTSTRAP_BROKERS_MAX {
                let given = text.chars().take(256).collect();
                return Err(Error::Address { given, why: "it names more than 64 brokers" });
            }
        }
        Ok(addresses)
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_with_and_without_their_optional_parts() {
        let cases = [
            ("quire://127.0.0.1:9440", "127.0.0.1:9440"),
            ("quire://broker-1.example.org:1/", "broker-1.example.org:1"),
            ("localhost", "localhost:9440"),
            ("[::1]:77", "[::1]:77"),
            ("quire://[::1]", "[::1]:9440"),
        ];
        for (text, expected) in cases {
            let address = Address::parse(text).expect(text);
            assert_eq!(address.to_string(), expected);
            assert_eq!(Address::parse(&address.to_string()), Ok(address), "its own text leads back");
        }
    }

    #[test]
    fn several_brokers_are_read_in_their_order_and_each_once() {
        let addresses = Address::parse_list("quire://a:1,b, quire://[::1]:2,a:1").expect("three brokers");
        let shown: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["a:1", "b:9440", "[::1]:2"]);
        for text in ["", "a,", "a,,b", "a,http://b"] {
            assert!(Address::parse_list(text).is_err(), "{text:?}");
        }
        let many: Vec<_> = (0..65).map(|number| format!("b{number}")).collect();
        assert!(Address::parse_list(&many.join(",")).is_err());
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in
            ["", "quire://", "http://a:1", "a:0", "a:70000", "a:b", "[::1", "[::1]9", "[a]:1", "a b", "::1"]
        {
            assert!(Address::parse(text).is_err(), "{text:?}");
        }
    }
}
