//! Ready-to-paste configuration for each Kafka client library.

use clap::ValueEnum;
use quire_node::kafka_probe::KafkaProbe;
use serde_json::{Value, json};

const MECHANISM: &str = "SCRAM-SHA-512";

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Library {
    /// A properties file, also for Apache's tools
    Java,
    /// librdkafka's properties, as arguments of kcat in bash or zsh
    Librdkafka,
    /// The argument of new Kafka()
    Kafkajs,
    /// The options of kgo.NewClient()
    FranzGo,
    /// The dictionary for confluent-kafka
    Python,
}

impl Library {
    /// Whether it verifies a chain only up to a self-signed root.
    pub(super) fn uses_openssl(self) -> bool {
        matches!(self, Library::Librdkafka | Library::Python | Library::Kafkajs)
    }

    pub(super) fn settings(self, servers: &[String], access: &KafkaProbe) -> String {
        let address = &servers.join(",");
        let text = match self {
            Library::Java => {
                let lines = java_config(address, access)
                    .into_iter()
                    .map(|(key, value)| format!("{key}={}", escape_property(&value)));
                lines.collect::<Vec<_>>().join("\n")
            }
            Library::Librdkafka => {
                let words = librdkafka_properties(address, access)
                    .into_iter()
                    .map(|(key, value)| kcat_argument(key, &value));
                words.collect::<Vec<_>>().join(" \\\n")
            }
            Library::Python => format!("{:#}", Value::from_iter(librdkafka_properties(address, access))),
            Library::Kafkajs => format!("{:#}", kafkajs_config(servers, access)),
            Library::FranzGo => franz_go(servers, access),
        };
        text + "\n"
    }
}

/// Secrets go through a pipe from the shell's own `printf`, so that no process list shows them.
fn kcat_argument(key: &str, value: &str) -> String {
    let value = value.replace('\'', "'\\''");
    match key {
        "sasl.password" => format!("-F <(printf '%s\\n' '{key}={value}')"),
        "ssl.key.pem" => format!("-X ssl.key.location=<(printf '%s\\n' '{value}')"),
        _ => format!("-X '{key}={value}'"),
    }
}

type Properties = Vec<(&'static str, String)>;

fn common_properties(address: &str, access: &KafkaProbe) -> Properties {
    let protocol = match (&access.login, &access.authority) {
        (None, None) => "PLAINTEXT",
        (None, Some(_)) => "SSL",
        (Some(_), None) => "SASL_PLAINTEXT",
        (Some(_), Some(_)) => "SASL_SSL",
    };
    let mut all = vec![("bootstrap.servers", address.into()), ("security.protocol", protocol.into())];
    all.extend(access.login.is_some().then(|| ("sasl.mechanism", MECHANISM.into())));
    all
}

fn java_config(address: &str, access: &KafkaProbe) -> Properties {
    let mut all = common_properties(address, access);
    if let Some((user, password)) = &access.login {
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
        all.push((
            "sasl.jaas.config",
            format!("{module} required username={} password={};", json!(user), json!(password)),
        ));
    }
    if let Some(authority) = access.authority.clone() {
        all.extend([("ssl.truststore.type", "PEM".into()), ("ssl.truststore.certificates", authority)]);
    }
    if let Some((certificate, key)) = access.identity.clone() {
        all.extend([
            ("ssl.keystore.type", "PEM".into()),
            ("ssl.keystore.certificate.chain", certificate),
            ("ssl.keystore.key", key),
        ]);
    }
    all
}

/// Java reads such files as Latin-1, with escapes.
fn escape_property(value: &str) -> String {
    let escaped = value.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(b'\n') => "\\n".to_owned(),
        Ok(b'\\') => "\\\\".to_owned(),
        Ok(plain @ b' '..=b'~') => char::from(plain).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    escaped.collect()
}

fn librdkafka_properties(address: &str, access: &KafkaProbe) -> Properties {
    let mut all = common_properties(address, access);
    if let Some((user, password)) = access.login.clone() {
        all.extend([("sasl.username", user), ("sasl.password", password)]);
    }
    all.extend(access.authority.clone().map(|authority| ("ssl.ca.pem", authority)));
    if let Some((certificate, key)) = access.identity.clone() {
        all.extend([("ssl.certificate.pem", certificate), ("ssl.key.pem", key)]);
    }
    all
}

fn kafkajs_config(servers: &[String], access: &KafkaProbe) -> Value {
    let mut all = json!({ "brokers": servers });
    if let Some((user, password)) = &access.login {
        all["sasl"] =
            json!({ "mechanism": MECHANISM.to_lowercase(), "username": user, "password": password });
    }
    if let Some(authority) = &access.authority {
        all["ssl"]["ca"] = json!([authority]);
    }
    if let Some((certificate, key)) = &access.identity {
        all["ssl"]["cert"] = json!(certificate);
        all["ssl"]["key"] = json!(key);
    }
    all
}

/// JSON string literals are valid Go string literals.
fn franz_go(servers: &[String], access: &KafkaProbe) -> String {
    let seeds: Vec<_> = servers.iter().map(|server| json!(server).to_string()).collect();
    let mut lines = vec![format!("opts := []kgo.Opt{{kgo.SeedBrokers({})}}", seeds.join(", "))];
    if let Some((user, password)) = &access.login {
        lines.push(format!("login := scram.Auth{{User: {}, Pass: {}}}", json!(user), json!(password)));
        lines.push("opts = append(opts, kgo.SASL(login.AsSha512Mechanism()))".into());
    }
    if let Some(authority) = &access.authority {
        lines.push("config := &tls.Config{RootCAs: x509.NewCertPool()}".into());
        lines.push(format!("config.RootCAs.AppendCertsFromPEM([]byte({}))", json!(authority)));
        if let Some((certificate, key)) = &access.identity {
            let (certificate, key) = (json!(certificate), json!(key));
            lines.push(format!("identity, err := tls.X509KeyPair([]byte({certificate}), []byte({key}))"));
            lines.push(
                "if err != nil {\n\tpanic(err)\n}\nconfig.Certificates = []tls.Certificate{identity}".into(),
            );
        }
        lines.push("opts = append(opts, kgo.DialTLSConfig(config))".into());
    }
    lines.join("\n")
}
