//! The TLS and SASL settings of a Kafka client's properties file, with the names of Java's client or of librdkafka.
//!
//! The benchmark's flags describe the load, so other properties get a warning. No message quotes a value that may be a secret.

use std::ffi::OsStr;
use std::io;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;
use std::sync::Arc;

use quire_base::tls::{self, CertificateDer, ClientConfig};
use quire_base::whole_file;
use quire_command::failure::Failure;
use quire_command::output;
use quire_kafka::{Login, SaslMechanism, printable};
use quire_protocol::{limits, pem};

use super::properties::Properties;

const AUTHORITY_TEXTS: &[&str] = &["ssl.truststore.certificates", "ssl.ca.pem"];
/// librdkafka's property: a file, a directory, or `probe` for the system's authorities.
const CA_LOCATION: &str = "ssl.ca.location";
const TRUSTSTORE_LOCATION: &str = "ssl.truststore.location";
const AUTHORITY_FILES: &[&str] = &[TRUSTSTORE_LOCATION, CA_LOCATION];
const CHAIN_TEXTS: &[&str] = &["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
const CHAIN_FILES: &[&str] = &["ssl.keystore.location", "ssl.certificate.location"];
const KEY_TEXTS: &[&str] = &["ssl.keystore.key", "ssl.key.pem"];
const KEY_FILES: &[&str] = &["ssl.keystore.location", "ssl.key.location"];
const MECHANISMS: &[&str] = &["sasl.mechanism", "sasl.mechanisms"];
/// The other properties that need no warning. A store of another type than PEM fails when it is read.
const OTHERS_APPLIED: &[&str] = &[
    "security.protocol",
    "sasl.jaas.config",
    "sasl.username",
    "sasl.password",
    "ssl.truststore.type",
    "ssl.keystore.type",
];
/// The flag that takes the place of each of these properties.
const FLAGS: [(&str, &[&str]); 5] = [
    ("--acks", &["acks", "request.required.acks"]),
    ("--compression", &["compression.type", "compression.codec"]),
    ("--linger", &["linger.ms", "queue.buffering.max.ms"]),
    ("--batch-bytes", &["batch.size"]),
    ("--kafka", &["bootstrap.servers", "metadata.broker.list"]),
];
/// The properties with which other clients skip a check of the brokers' certificates.
const VERIFICATION: [&str; 2] =
    ["enable.ssl.certificate.verification", "ssl.endpoint.identification.algorithm"];

/// How a client encrypts its connections and logs in.
#[derive(Default)]
pub(super) struct Security {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
}

impl Security {
    /// Reads the file, and warns of the properties that have no effect.
    pub(super) fn read(path: &Path) -> Result<Security, Failure> {
        let bytes = whole_file::read(path, limits::PEM_FILE_BYTES_MAX)
            .map_err(|error| Failure::file(path, &error))?;
        let invalid = |why: String| Failure::usage(format!("{}: {why}", path.display()));
        let properties = Properties::parse(&bytes).map_err(invalid)?;
        if let Some(ignored) = properties.describe_ignored() {
            output::note(&format!(
                "warning: the benchmark does not apply these properties of {}: {ignored}",
                path.display()
            ));
        }
        Security::of(&properties).map_err(invalid)
    }

    fn of(properties: &Properties) -> Result<Security, String> {
        let protocol = properties.value(&["security.protocol"]).unwrap_or("PLAINTEXT").to_uppercase();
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
    /// Lists the properties that have no effect, each with the flag to use in its place.
    fn describe_ignored(&self) -> Option<String> {
        let applied = [
            AUTHORITY_TEXTS,
            AUTHORITY_FILES,
            CHAIN_TEXTS,
            CHAIN_FILES,
            KEY_TEXTS,
            KEY_FILES,
            MECHANISMS,
            OTHERS_APPLIED,
        ]
        .concat();
        let mut described = Vec::new();
        for (name, value) in self.entries().filter(|(name, _)| !applied.contains(name)) {
            // A line that has lost the backslash before it may begin with a part of a secret.
            let is_name = name.contains('.')
                && !value.is_empty()
                && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_'));
            let description = match FLAGS.iter().find(|(_, names)| names.contains(&name)) {
                Some((flag, _)) => format!("{name} (use {flag})"),
                None if VERIFICATION.contains(&name) => format!("{name} (certificates are always verified)"),
                None if is_name => name.to_owned(),
                None => "others that are not shown".to_owned(),
            };
            if !described.contains(&description) {
                described.push(description);
            }
        }
        (!described.is_empty()).then(|| described.join(", "))
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, String> {
        let authorities = self.authorities(std::env::var_os("SSL_CERT_DIR").as_deref())?;
        let chain = self.pem(CHAIN_TEXTS, CHAIN_FILES, pem::parse_certificates, tls::read_certificates)?;
        let key = self.pem(KEY_TEXTS, KEY_FILES, pem::parse_key, tls::read_key)?;

        if chain.is_some() != key.is_some() {
            return Err("a client certificate and its key must be given together".to_owned());
        }
        tls::client_config_from(authorities, chain.zip(key))
            .map_err(|error| format!("the client certificate cannot be used: {error}"))
    }

    /// Returns `None` for the system's authorities. librdkafka trusts both its text and its location.
    ///
    /// `directories` is the value of `SSL_CERT_DIR`, which adds to the system's authorities if no property names any.
    fn authorities(
        &self,
        directories: Option<&OsStr>,
    ) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
        let mut authorities = self.pem(
            AUTHORITY_TEXTS,
            &[TRUSTSTORE_LOCATION],
            pem::parse_certificates,
            tls::read_certificates,
        )?;
        if self.value(&[CA_LOCATION]) != Some("probe")
            && let Some(located) = self.pem(&[], &[CA_LOCATION], pem::parse_certificates, read_ca_location)?
        {
            authorities.get_or_insert_default().extend(located);
        }

        if let (None, None, Some(directories)) = (&authorities, self.value(&[CA_LOCATION]), directories) {
            // OpenSSL ignores an entry that it cannot use.
            let directories = std::env::split_paths(directories).filter(|path| path.is_dir());
            let added = directories.flat_map(|path| read_ca_location(&path).unwrap_or_default());
            return Ok(Some(added.chain(tls::system_roots()).collect()));
        }
        Ok(authorities)
    }

    /// Reads PEM from the first of the properties `texts`, or else from the file that one of `files` names.
    fn pem<T>(
        &self,
        texts: &[&'static str],
        files: &[&'static str],
        parse: fn(&str) -> Result<T, pem::PemError>,
        read: fn(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, String> {
        let first = |keys: &[&'static str]| keys.iter().find_map(|key| Some((*key, self.value(&[key])?)));
        match (first(texts), first(files)) {
            (Some((key, text)), _) => parse(&restore_line_breaks(text)).map(Some).map_err(|error| {
                format!(
                    "{key} {}",
                    explain_trusted_form(text.as_bytes()).unwrap_or_else(|| error.to_string())
                )
            }),
            (None, Some((key, file))) => read(Path::new(file)).map(Some).map_err(|error| {
                format!("cannot use {key} {}: {}", printable(file), explain_file(Path::new(file), &error))
            }),
            (None, None) => Ok(None),
        }
    }

    fn login(&self) -> Result<Login, String> {
        let name = self.value(MECHANISMS).unwrap_or("GSSAPI");
        let mechanism =
            SaslMechanism::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name));
        let mechanism = mechanism.ok_or_else(|| {
            format!(
                "sasl.mechanism is {}, and the benchmark logs in with PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512",
                printable(name)
            )
        })?;

        let option = |name: &str| {
            let from_jaas = self.value(&["sasl.jaas.config"]).and_then(|jaas| jaas_option(jaas, name));
            let value = from_jaas.or_else(|| self.value(&[&format!("sasl.{name}")]).map(str::to_owned));
            value.ok_or_else(|| format!("sasl.jaas.config has no {name}, and there is no sasl.{name}"))
        };
        Ok(Login { mechanism, user: option("username")?, password: option("password")? })
    }
}

fn explain_file(path: &Path, error: &io::Error) -> String {
    // A pipe cannot be read again.
    if path.is_file()
        && let Ok(bytes) = whole_file::read(path, limits::PEM_FILE_BYTES_MAX)
        && let Some(why) = explain_trusted_form(&bytes)
    {
        return format!("it {why}");
    }
    error.to_string()
}

/// Recognizes the output of `openssl x509 -trustout`. The benchmark refuses that form, because it could not obey its limits on trust.
fn explain_trusted_form(pem: &[u8]) -> Option<String> {
    let why = "holds a TRUSTED CERTIFICATE, which is OpenSSL's own form; convert it with 'openssl x509 -in FILE -out NEW'";
    String::from_utf8_lossy(pem).contains("BEGIN TRUSTED CERTIFICATE").then(|| why.to_owned())
}

/// Reads a file, or a directory as OpenSSL does: only the files that are named after a subject's hash, such as `5ad8a5d6.0`.
fn read_ca_location(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    if !path.is_dir() {
        return tls::read_certificates(path);
    }

    let mut certificates = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_hashed_name) {
            // OpenSSL opens only the files that it needs, so a dangling link does no harm there.
            certificates.extend(tls::read_certificates(&entry.path()).unwrap_or_default());
        }
    }
    if certificates.is_empty() {
        let why = "the directory has no readable certificate under its subject's hash; make the links with 'openssl rehash DIRECTORY'";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(certificates)
}

fn is_hashed_name(name: &str) -> bool {
    name.split_once('.').is_some_and(|(hash, number)| {
        hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) && number.parse::<u32>().is_ok()
    })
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
                    token.extend(if c == '\\' { jaas_escape(&mut chars) } else { Some(c) });
                }
            }
            '/' if chars.next_if_eq(&'*').is_some() => {
                while chars.next().is_some_and(|c| c != '*' || chars.next_if_eq(&'/').is_none()) {}
                continue;
            }
            '/' => {
                while chars.next_if(|c| *c != '\n').is_some() {}
                continue;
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

/// Reads the rest of an escape in quotes, as Java's `StreamTokenizer` does.
fn jaas_escape(chars: &mut Peekable<Chars<'_>>) -> Option<char> {
    Some(match chars.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        first @ '0'..='7' => {
            let more = std::iter::from_fn(|| chars.next_if(|c| c.is_digit(8))).take(if first <= '3' {
                2
            } else {
                1
            });
            char::from(
                std::iter::once(first).chain(more).fold(0, |code, digit| code * 8 + (digit as u8 - b'0')),
            )
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Security, String> {
        Security::of(&Properties::parse(text.as_bytes())?)
    }

    fn login_of(text: &str) -> Result<(&'static str, String, String), String> {
        let login = parse(text)?.login.expect("the protocol has a login");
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
    fn a_jaas_entry_may_have_comments_and_escapes() {
        let entry = r#"M required /* a=b **/ password="a\tb\101\\\q" // username="old""#;
        assert_eq!(jaas_option(entry, "password").as_deref(), Some("a\tbA\\q"));
        assert_eq!(jaas_option(entry, "username"), None);
    }

    #[test]
    fn properties_without_effect_are_named_without_a_secret() {
        let ignored = |text: &str| Properties::parse(text.as_bytes()).expect(text).describe_ignored();
        assert_eq!(ignored("security.protocol=SSL\nssl.ca.location=ca.pem"), None);
        assert_eq!(
            ignored("enable.ssl.certificate.verification=false").as_deref(),
            Some("enable.ssl.certificate.verification (certificates are always verified)")
        );
        assert_eq!(
            ignored("acks=1\ncompression.type=lz4\nlinger.ms=5\nssl.key.password=secret\nmy.secret")
                .as_deref(),
            Some(
                "acks (use --acks), compression.type (use --compression), linger.ms (use --linger), ssl.key.password, \
                 others that are not shown"
            )
        );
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
            let error = parse(text).err().expect(text);
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn authorities_are_those_that_librdkafka_trusts() {
        let pem =
            |base64: &str| format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n");
        let trusted = |text: &str| {
            let authorities = Properties::parse(text.as_bytes())?.authorities(None)?;
            Ok::<_, String>(
                authorities.map(|all| Vec::from_iter(all.iter().map(|certificate| certificate[0]))),
            )
        };
        let directory = tempfile::tempdir().unwrap();
        let location = format!("ssl.ca.location={}", directory.path().display());

        std::fs::write(directory.path().join("server.pem"), pem("AQ==")).unwrap();
        assert!(trusted(&location).is_err_and(|why| why.contains("openssl rehash")));
        assert_eq!(trusted(&format!("{location}/server.pem")), Ok(Some(vec![1])));

        std::fs::write(directory.path().join("5ad8a5d6.0"), pem("Ag==")).unwrap();
        std::os::unix::fs::symlink("removed.pem", directory.path().join("0b1b94ef.0")).unwrap();
        assert_eq!(trusted(&location), Ok(Some(vec![2])));

        let text = pem("Aw==").replace('\n', "");
        assert_eq!(trusted(&format!("{location}\nssl.ca.pem={text}")), Ok(Some(vec![3, 2])));
        assert_eq!(trusted("ssl.ca.location=probe"), Ok(None));
    }

    #[test]
    fn openssls_directories_count_unless_a_property_names_authorities() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("5ad8a5d6.0"), pem::encode("CERTIFICATE", &[2])).unwrap();
        let variable = format!("/no/such/directory:{}", directory.path().display());
        let is_trusted = |text: &str| {
            let authorities =
                Properties::parse(text.as_bytes()).unwrap().authorities(Some(OsStr::new(&variable)));
            authorities.unwrap().unwrap_or_default().contains(&CertificateDer::from(vec![2]))
        };

        assert!(is_trusted("security.protocol=SSL"));
        assert!(!is_trusted("ssl.ca.location=probe"));
        assert!(!is_trusted(&format!("ssl.ca.pem={}", pem::encode("CERTIFICATE", &[3]).replace('\n', ""))));
    }

    #[test]
    fn a_trusted_certificate_is_refused_with_its_conversion() {
        let trusted = pem::encode("TRUSTED CERTIFICATE", &[1]);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &trusted).unwrap();
        for property in
            [format!("location={}", file.path().display()), format!("pem={}", trusted.replace('\n', ""))]
        {
            let error = parse(&format!("security.protocol=SSL\nssl.ca.{property}")).err().expect(&property);
            assert!(
                error.contains("TRUSTED CERTIFICATE") && error.contains("openssl x509 -in FILE"),
                "{error}"
            );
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
