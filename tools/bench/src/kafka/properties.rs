//! Reads the TLS and SASL settings of a Kafka client's properties file, with the names of Java's client or of librdkafka.
//!
//! The benchmark's flags describe the load, so other properties are ignored. No error quotes a value that may be a secret.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use quire_base::tls::{self, ClientConfig};
use quire_base::whole_file;
use quire_command::failure::Failure;
use quire_kafka::{Login, SaslMechanism, printable};
use quire_protocol::{limits, pem};

/// How a client encrypts its connections and logs in.
#[derive(Default)]
pub(super) struct Security {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
}

struct Properties(HashMap<String, String>);

impl Security {
    pub(super) fn read(path: &Path) -> Result<Security, Failure> {
        let text = whole_file::read_text(path, limits::PEM_FILE_BYTES_MAX)
            .map_err(|error| Failure::file(path, &error))?;
        Security::parse(&text).map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
    }

    fn parse(text: &str) -> Result<Security, String> {
        // The library reads Latin-1, as Java does. Escapes carry all other characters through it.
        let escaped = text.encode_utf16().map(|unit| match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
            _ => format!("\\u{unit:04x}"),
        });
        let properties = java_properties::read(String::from_iter(escaped).as_bytes())
            .map(Properties)
            .map_err(|error| format!("line {} is not a property", error.line_number().unwrap_or(1)))?;

        let protocol = properties.first(&["security.protocol"]).unwrap_or("PLAINTEXT").to_uppercase();
        let (has_login, has_tls) = match &*protocol {
            "PLAINTEXT" => (false, false),
            "SSL" => (false, true),
            "SASL_PLAINTEXT" => (true, false),
            "SASL_SSL" => (true, true),
            _ => {
                return Err("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".to_owned());
            }
        };
        Ok(Security {
            tls: has_tls.then(|| properties.tls()).transpose()?,
            login: has_login.then(|| properties.login()).transpose()?,
        })
    }
}

impl Properties {
    fn first(&self, keys: &[&str]) -> Option<&str> {
        keys.iter()
            .filter_map(|key| self.0.get(*key))
            .map(|value| value.trim())
            .find(|value| !value.is_empty())
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, String> {
        let certificates =
            |texts, files| self.pem(texts, files, pem::parse_certificates, tls::read_certificates);
        let authorities = certificates(
            &["ssl.truststore.certificates", "ssl.ca.pem"],
            &["ssl.truststore.location", "ssl.ca.location"],
        )?;
        let chain = certificates(
            &["ssl.keystore.certificate.chain", "ssl.certificate.pem"],
            &["ssl.keystore.location", "ssl.certificate.location"],
        )?;
        let key_files = ["ssl.keystore.location", "ssl.key.location"];
        let key =
            self.pem(&["ssl.keystore.key", "ssl.key.pem"], &key_files, pem::parse_key, tls::read_key)?;

        if chain.is_some() != key.is_some() {
            return Err("a client certificate and its key must be given together".to_owned());
        }
        tls::client_config_from(authorities, chain.zip(key))
            .map_err(|error| format!("the client certificate cannot be used: {error}"))
    }

    /// Reads PEM from the first of the properties `texts`, or else from the file that one of `files` names.
    fn pem<T>(
        &self,
        texts: &[&'static str],
        files: &[&'static str],
        parse: fn(&str) -> Result<T, pem::PemError>,
        read: fn(&Path) -> std::io::Result<T>,
    ) -> Result<Option<T>, String> {
        let first = |keys: &[&'static str]| keys.iter().find_map(|key| Some((*key, self.first(&[key])?)));
        match (first(texts), first(files)) {
            (Some((key, text)), _) => {
                parse(&restore_line_breaks(text)).map(Some).map_err(|error| format!("{key} {error}"))
            }
            (None, Some((key, file))) => read(Path::new(file))
                .map(Some)
                .map_err(|error| format!("cannot use {key} {}: {error}", printable(file))),
            (None, None) => Ok(None),
        }
    }

    fn login(&self) -> Result<Login, String> {
        let name = self.first(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or("GSSAPI");
        let mechanism =
            SaslMechanism::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name));
        let mechanism = mechanism.ok_or_else(|| {
            format!(
                "sasl.mechanism is {}, and the benchmark logs in with PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512",
                printable(name)
            )
        })?;

        let option = |name: &str| {
            let from_jaas = self.first(&["sasl.jaas.config"]).and_then(|jaas| jaas_option(jaas, name));
            let value = from_jaas.or_else(|| self.first(&[&format!("sasl.{name}")]).map(str::to_owned));
            value.ok_or_else(|| format!("sasl.jaas.config has no {name}, and there is no sasl.{name}"))
        };
        Ok(Login { mechanism, user: option("username")?, password: option("password")? })
    }
}

/// A property that continues over several lines loses its line breaks, which Java's client does not need.
fn restore_line_breaks(text: &str) -> String {
    let parts = text.split("-----").enumerate().map(|(index, part)| match index % 2 {
        1 => format!("\n-----{part}-----\n"),
        _ => Vec::from_iter(part.split_whitespace()).join("\n"),
    });
    String::from_iter(parts).replace("\n\n", "\n")
}

/// Returns an option of a JAAS entry, such as `Module required username="name" password='secret';`.
fn jaas_option(entry: &str, name: &str) -> Option<String> {
    let is_separator = |c: char| c.is_whitespace() || c == ';';
    let mut tokens = Vec::new();
    let mut chars = entry.chars().peekable();
    while let Some(first) = chars.next() {
        let mut token = String::new();
        match first {
            '"' | '\'' => {
                while let Some(c) = chars.next().filter(|c| *c != first) {
                    token.extend(if c == '\\' { chars.next() } else { Some(c) });
                }
            }
            '=' => token.push(first),
            _ if is_separator(first) => continue,
            _ => {
                token.push(first);
                token.extend(std::iter::from_fn(|| chars.next_if(|c| !is_separator(*c) && *c != '=')));
            }
        }
        tokens.push(token);
    }

    // The module's name and its flag come first.
    let options = tokens.get(2..)?.as_chunks::<3>().0;
    options.iter().find(|[key, equals, _]| key == name && equals == "=").map(|[_, _, value]| value.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login_of(text: &str) -> Result<(&'static str, String, String), String> {
        let login = Security::parse(text)?.login.expect("the protocol has a login");
        Ok((login.mechanism.name(), login.user, login.password))
    }

    #[test]
    fn logins_of_java_and_librdkafka_are_read() {
        let java = "# a comment\r\nsecurity.protocol = SASL_PLAINTEXT\r\nsasl.mechanism: SCRAM-SHA-512\r\n\
                    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\r\n  \
                    password=\"p=\\\\\"username=x; ö\" \\\r\n  username = 'jörg';\r\n";
        assert_eq!(login_of(java), Ok(("SCRAM-SHA-512", "jörg".into(), "p=\"username=x; ö".into())));

        let librdkafka = "security.protocol=sasl_plaintext\nsasl.mechanisms=PLAIN\nsasl.username=app\nsasl.password=pencil\n";
        assert_eq!(login_of(librdkafka), Ok(("PLAIN", "app".into(), "pencil".into())));
    }

    #[test]
    fn errors_name_the_property_and_no_secret() {
        for (text, expected) in [
            ("security.protocol=TLS", "security.protocol must be"),
            ("security.protocol=SASL_PLAINTEXT", "sasl.mechanism is GSSAPI"),
            (
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=M required password=secret;",
                "has no username",
            ),
            ("security.protocol=SSL\nssl.keystore.key=secret", "ssl.keystore.key "),
            (
                "security.protocol=SSL\nssl.ca.location=/no/such/file",
                "cannot use ssl.ca.location /no/such/file",
            ),
        ] {
            let error = Security::parse(text).err().expect(text);
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn pem_on_one_line_gets_its_line_breaks_back() {
        let restored = restore_line_breaks(
            "-----BEGIN A B----- eA eB -----END A B----- -----BEGIN C-----eC-----END C-----",
        );
        assert_eq!(
            restored.trim(),
            "-----BEGIN A B-----\neA\neB\n-----END A B-----\n-----BEGIN C-----\neC\n-----END C-----"
        );
    }
}
