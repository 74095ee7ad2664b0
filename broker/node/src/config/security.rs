//! The security protocols of Kafka listeners.

use std::str::FromStr;

/// The encryption and authentication of a Kafka listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaSecurity {
    /// No encryption and no authentication.
    Plaintext,
    /// Encrypted; clients are anonymous.
    Tls,
    /// Encrypted; clients present a certificate.
    Mtls,
    /// Encrypted; clients log in with a password or an OAuth token.
    SaslTls,
    /// Not encrypted; clients prove that they know a password.
    SaslPlaintext,
}

impl KafkaSecurity {
    /// Whether connections are encrypted.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Mtls | Self::SaslTls)
    }

    /// Whether clients log in through SASL.
    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslTls | Self::SaslPlaintext)
    }
}

impl FromStr for KafkaSecurity {
    /// The list of valid names.
    type Err = &'static str;

    /// Parses the name of a security protocol, in Quire's or in Kafka's spelling.
    fn from_str(name: &str) -> Result<KafkaSecurity, &'static str> {
        match name.to_ascii_lowercase().as_str() {
            "plaintext" => Ok(Self::Plaintext),
            "tls" | "ssl" => Ok(Self::Tls),
            "mtls" => Ok(Self::Mtls),
            "sasl_tls" | "sasl_ssl" => Ok(Self::SaslTls),
            "sasl_plaintext" => Ok(Self::SaslPlaintext),
            _ => Err("one of plaintext, tls, mtls, sasl_tls and sasl_plaintext"),
        }
    }
}
