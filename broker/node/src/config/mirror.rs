//! The `[mirror.sources.NAME]` sections: the clusters that topics can be mirrored from.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quire_engine::controller::image::logins::ScramMechanism;
use quire_kafka::SaslMechanism;
use quire_protocol::{CollectBTree, limits};
use serde::{Deserialize, Serialize};

use super::HostPort;
use super::external::parse_file_option;
use super::load::{self, ConfigError};
use super::raw::{invalid_value, parse_advertised};

/// The checked options of one source. [`Config::parse`](super::Config::parse) builds one with TLS or a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceSettings {
    /// Some of the source's brokers.
    pub bootstrap: Vec<HostPort>,
    /// The most that each local broker fetches; `None` is unlimited.
    pub bytes_per_second: Option<u64>,
    pub tls: Option<SourceTls>,
    pub login: Option<SourceLogin>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceTls {
    /// `None`: the system's authorities.
    pub ca_file: Option<PathBuf>,
    /// The files of a client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceLogin {
    pub mechanism: SaslMechanism,
    pub user: String,
    pub password_file: PathBuf,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Mirror {
    sources: BTreeMap<String, RawSource>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawSource {
    bootstrap: Vec<String>,
    tls: bool,
    ca_file: String,
    certificate_file: String,
    key_file: String,
    sasl_mechanism: String,
    user: String,
    password_file: String,
    bytes_per_second: u64,
}

/// Reads the sources from a broker's file and the environment. The values of other sections are not checked.
pub fn load_sources(file: Option<&Path>) -> Result<BTreeMap<String, SourceSettings>, ConfigError> {
    load::read_for_section(file, "QUIRE_MIRROR_")?.mirror.check()
}

impl SourceSettings {
    /// Returns the settings of a source without encryption, a login or a rate limit.
    pub fn plaintext(bootstrap: Vec<HostPort>) -> SourceSettings {
        SourceSettings { bootstrap, bytes_per_second: None, tls: None, login: None }
    }

    /// Returns the user at the source, if there is a login.
    pub fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.user.as_str())
    }
}

impl Mirror {
    pub(super) fn check(self) -> Result<BTreeMap<String, SourceSettings>, ConfigError> {
        let checked = self.sources.into_iter().map(|(name, source)| {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
            let max = limits::SOURCE_NAME_BYTES_MAX;
            if !(1..=max).contains(&name.len()) || !name.bytes().all(is_allowed) {
                let expected = format!("a name of up to {max} lower-case letters, digits, \"-\" and \"_\"");
                return Err(invalid_value("mirror.sources", &name, expected));
            }
            let settings = source.check().map_err(|mut error| {
                if let ConfigError::Value { option, .. } = &mut error {
                    *option = format!("mirror.sources.{name}.{option}");
                }
                error
            })?;
            Ok((name, settings))
        });
        checked.try_collect_map()
    }
}

impl Default for RawSource {
    fn default() -> RawSource {
        RawSource {
            bootstrap: Vec::new(),
            tls: true,
            ca_file: String::new(),
            certificate_file: String::new(),
            key_file: String::new(),
            sasl_mechanism: String::new(),
            user: String::new(),
            password_file: String::new(),
            bytes_per_second: 0,
        }
    }
}

impl RawSource {
    fn check(&self) -> Result<SourceSettings, ConfigError> {
        // Kafka's `bootstrap.servers` is one text with commas.
        let addresses = self.bootstrap.iter().flat_map(|list| list.split(','));
        let bootstrap: Vec<_> = addresses
            .filter_map(|address| parse_advertised("bootstrap", address.trim()).transpose())
            .collect::<Result<_, _>>()?;
        if bootstrap.is_empty() {
            return Err(invalid_value("bootstrap", "", "HOST:PORT of at least one of the source's brokers"));
        }
        let bytes_per_second = Some(self.bytes_per_second).filter(|rate| *rate > 0);
        Ok(SourceSettings { bootstrap, bytes_per_second, tls: self.check_tls()?, login: self.check_login()? })
    }

    fn check_tls(&self) -> Result<Option<SourceTls>, ConfigError> {
        let ca_file = parse_file_option("ca_file", &self.ca_file)?;
        let certificate = parse_file_option("certificate_file", &self.certificate_file)?;
        let identity = match (certificate, parse_file_option("key_file", &self.key_file)?) {
            (Some(_), None) => return Err(invalid_value("key_file", "", "the key of certificate_file")),
            (None, Some(_)) => {
                return Err(invalid_value("certificate_file", "", "the certificate of key_file"));
            }
            (certificate, key) => certificate.zip(key),
        };
        if !self.tls && (ca_file.is_some() || identity.is_some()) {
            return Err(invalid_value("tls", "false", "true, because ca_file or certificate_file is set"));
        }
        Ok(self.tls.then_some(SourceTls { ca_file, identity }))
    }

    fn check_login(&self) -> Result<Option<SourceLogin>, ConfigError> {
        let refuse = |expected| Err(invalid_value("sasl_mechanism", &self.sasl_mechanism, expected));
        let mechanism = match self.sasl_mechanism.trim().to_ascii_uppercase().as_str() {
            "" if self.user.is_empty() && self.password_file.is_empty() => return Ok(None),
            "" | "SCRAM-SHA-512" => SaslMechanism::Scram(ScramMechanism::Sha512),
            "SCRAM-SHA-256" => SaslMechanism::Scram(ScramMechanism::Sha256),
            "PLAIN" if self.tls => SaslMechanism::Plain,
            "PLAIN" => return refuse("SCRAM, or tls = true, because PLAIN sends the password itself"),
            _ => return refuse("SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN"),
        };
        // A variable that is filled from a file often ends with a newline.
        let user = self.user.trim();
        if user.is_empty() || user.contains(char::is_control) {
            return Err(invalid_value(
                "user",
                &user.escape_debug().to_string(),
                "the name of a user at the source",
            ));
        }
        let password_file = parse_file_option("password_file", &self.password_file)?
            .ok_or_else(|| invalid_value("password_file", "", "a file with the user's password"))?;
        Ok(Some(SourceLogin { mechanism, user: user.to_owned(), password_file }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, variables: &[(&str, &str)]) -> Result<BTreeMap<String, SourceSettings>, String> {
        let variables =
            variables.iter().map(|(name, value)| (format!("QUIRE_MIRROR_{name}"), value.to_string()));
        let config =
            crate::config::Config::parse(text, "quire.toml", variables).map_err(|error| error.to_string())?;
        Ok(config.mirror_sources)
    }

    #[test]
    fn variables_change_and_add_sources() {
        let text = "\u{feff}[mirror.sources.eu-1]\r\nbootstrap = ['a:1, b:2']\r\nbytes_per_second = '50MiB'\r\nuser = 'u'\r\n";
        let variables = [
            ("SOURCES_EU_1_PASSWORD_FILE", "/p"),
            ("SOURCES_MY_TLS_BOOTSTRAP", "a:1,b:2"),
            ("SOURCES_MY_TLS_TLS", "false"),
            ("SOURCES_UNSET_USER", ""),
            ("SOURCE_SERVICE_HOST", "of Kubernetes"),
            ("URL", "of another program"),
        ];
        let plain = SourceSettings::plaintext(vec!["a:1".parse().unwrap(), "b:2".parse().unwrap()]);
        let mechanism = SaslMechanism::Scram(ScramMechanism::Sha512);
        let secure = SourceSettings {
            bytes_per_second: Some(50 << 20),
            tls: Some(SourceTls { ca_file: None, identity: None }),
            login: Some(SourceLogin { mechanism, user: "u".into(), password_file: "/p".into() }),
            ..plain.clone()
        };
        assert_eq!(parse(text, &variables), Ok([("eu-1".into(), secure), ("my_tls".into(), plain)].into()));
        let typo = parse("", &[("SOURCES_K_BOOTSTRP", "a:1")]).unwrap_err();
        assert!(typo.ends_with("did you mean \"QUIRE_MIRROR_SOURCES_K_BOOTSTRAP\"?"), "{typo}");
    }

    #[test]
    fn errors_name_the_option_and_quote_no_secret() {
        for (lines, expected) in [
            ("password = 'secret'", "did you mean \"mirror.sources.k.password_file\"?"),
            ("usr = 'u'", "line 3: no option \"mirror.sources.k.usr\""),
            ("user = 'u'", "mirror.sources.k.password_file = "),
            ("password_file = 'secret'", "mirror.sources.k.user = "),
            ("key_file = '-----secret'", "not its contents"),
            ("key_file = 'k'", "mirror.sources.k.certificate_file = "),
            ("tls = false\nca_file = 'c'", "mirror.sources.k.tls = "),
            ("tls = false\nsasl_mechanism = 'plain'", "PLAIN sends the password itself"),
            ("sasl_mechanism = 'GSSAPI'", "SCRAM-SHA-256 or PLAIN"),
            ("[mirror.sources.b]", "mirror.sources.b.bootstrap = "),
            ("[mirror.sources.b]\nbootstrap = ['SSL://a:1']", "HOST:PORT"),
            ("[mirror.sources.B]", "lower-case"),
            ("[mirror.b]", "mirror.sources.NAME"),
            ("[mirror.sources]\nbootstrap = ['a:1']", "mirror.sources.NAME"),
        ] {
            let error = parse(&format!("[mirror.sources.k]\nbootstrap = ['a:1']\n{lines}"), &[]).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn the_sample_lists_every_option_of_a_source() {
        for (option, default) in toml::Table::try_from(RawSource::default()).unwrap() {
            assert!(
                include_str!("../../../../config/quire.toml").contains(&format!("\n#{option} = {default}\n")),
                "{option}"
            );
        }
    }
}
