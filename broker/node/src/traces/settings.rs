//! The `OTEL_` variables. No error quotes a URL or a header, because either may hold a secret.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use quire_base::http::{Url, header};
use quire_base::tls::client_config;

use super::http::Collector;

/// Largest count, and longest time (ms), that a variable may give.
const NUMBER_MAX: u64 = 1_000_000;

pub(super) struct ExportSettings {
    pub(super) collector: Collector,
    /// The resource attributes, which describe the process.
    pub(super) resource: BTreeMap<String, String>,
    /// The timeout for one export of spans, including its retries.
    pub(super) timeout: Duration,
    /// How long a span waits to be batched with others.
    pub(super) delay: Duration,
    pub(super) queue_spans: usize,
    pub(super) request_spans: usize,
}

struct OtelVariables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl ExportSettings {
    /// Reads the tracing settings and their certificate files; `None` if tracing is off.
    pub(super) fn read(variable: &dyn Fn(&str) -> Option<String>) -> Result<Option<ExportSettings>, String> {
        let all = OtelVariables(variable);
        let name = all.exporter_variable("ENDPOINT");
        let Some(endpoint) = all.text(&name).filter(|_| !all.is_disabled()) else { return Ok(None) };
        all.one_of(&all.exporter_variable("PROTOCOL"), &["http/protobuf"])
            .map_err(|why| format!("{why}; collectors serve that on port 4318"))?;
        let mut url = Url::parse(&endpoint)
            .ok_or(format!("{name} must be a URL such as http://collector:4318, without a user"))?;
        if name == "OTEL_EXPORTER_OTLP_ENDPOINT" {
            url.append_path("v1/traces");
        }
        let mut resource = all.key_value_pairs("OTEL_RESOURCE_ATTRIBUTES")?;
        resource.extend(all.text("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        let queue_spans = all.number("OTEL_BSP_MAX_QUEUE_SIZE", 2048)? as usize;
        Ok(Some(ExportSettings {
            collector: all.build_collector(url)?,
            resource,
            timeout: Duration::from_millis(all.number(&all.exporter_variable("TIMEOUT"), 10_000)?),
            delay: Duration::from_millis(all.number("OTEL_BSP_SCHEDULE_DELAY", 5000)?),
            queue_spans,
            request_spans: queue_spans.min(all.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512)? as usize),
        }))
    }
}

impl OtelVariables<'_> {
    fn is_disabled(&self) -> bool {
        self.lowercase_text("OTEL_SDK_DISABLED") == Some("true".into())
            || self.lowercase_text("OTEL_TRACES_SAMPLER") == Some("always_off".into())
            || self
                .lowercase_text("OTEL_TRACES_EXPORTER")
                .is_some_and(|list| list.split(',').all(|it| it.trim() != "otlp"))
    }

    fn build_collector(&self, url: Url) -> Result<Collector, String> {
        let [authority, certificate, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
            .map(|option| self.text(&self.exporter_variable(option)));
        if certificate.is_some() != key.is_some() {
            return Err(
                "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY need each other"
                    .into(),
            );
        }
        let authority = authority.or_else(|| self.text("SSL_CERT_FILE"));
        let tls = url
            .is_secure()
            .then(|| {
                client_config(authority.as_deref(), "OTEL_EXPORTER_OTLP_CERTIFICATE", certificate.zip(key))
            })
            .transpose()?;
        let is_gzip = self.one_of(&self.exporter_variable("COMPRESSION"), &["none", "gzip"])? == "gzip";
        let variable = self.exporter_variable("HEADERS");
        let headers = self.key_value_pairs(&variable)?;
        if headers.keys().any(|name| header::HeaderName::try_from(name).is_err()) {
            return Err(format!("{variable} has a name that HTTP does not allow for a header"));
        }
        Ok(Collector { url, tls, is_gzip, headers })
    }

    /// The name of the variable that sets an option: the one for traces, or else the one for all signals.
    fn exporter_variable(&self, option: &str) -> String {
        let own = format!("OTEL_EXPORTER_OTLP_TRACES_{option}");
        if self.text(&own).is_some() { own } else { format!("OTEL_EXPORTER_OTLP_{option}") }
    }

    /// Returns a variable's value. An empty one counts as unset.
    fn text(&self, name: &str) -> Option<String> {
        self.0(name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    fn lowercase_text(&self, name: &str) -> Option<String> {
        self.text(name).map(|text| text.to_ascii_lowercase())
    }

    /// Returns a value that must be one of `known`; the first is the default.
    fn one_of(&self, name: &str, known: &[&str]) -> Result<String, String> {
        let word = self.lowercase_text(name).unwrap_or_else(|| known[0].to_owned());
        match known.contains(&word.as_str()) {
            true => Ok(word),
            false => Err(format!("{name} is {word:?}, but only {} is supported", known.join(" or "))),
        }
    }

    fn number(&self, name: &str, default: u64) -> Result<u64, String> {
        let number = self.text(name).map_or(Some(default), |text| text.parse().ok());
        number
            .filter(|number| (1..=NUMBER_MAX).contains(number))
            .ok_or(format!("{name} must be a whole number from 1 to {NUMBER_MAX}"))
    }

    fn key_value_pairs(&self, name: &str) -> Result<BTreeMap<String, String>, String> {
        let pair = |text: &str| {
            let (key, value) = text.split_once('=')?;
            let key = key.trim();
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned();
            let is_key = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
            (is_key && !value.contains(char::is_control)).then(|| (key.to_owned(), value))
        };
        let text = self.text(name).unwrap_or_default();
        let pairs: Option<_> = text.split(',').filter(|text| !text.trim().is_empty()).map(pair).collect();
        pairs.ok_or(format!("{name} must be a list such as a=1,b=2, with percent-encoded values"))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// `~` stands for the prefix of the exporter's variables.
    pub(in crate::traces) fn read(variables: &str) -> Result<Option<ExportSettings>, String> {
        let variables = variables.replace('~', "OTEL_EXPORTER_OTLP_");
        let all: BTreeMap<_, _> = variables.split(' ').filter_map(|it| it.split_once('=')).collect();
        ExportSettings::read(&|name| all.get(name).map(|value| (*value).to_owned()))
    }

    #[test]
    fn only_an_endpoint_turns_traces_on() {
        for (variables, target) in [
            ("~PROTOCOL=grpc ~ENDPOINT=", None),
            ("~ENDPOINT=http://c OTEL_SDK_DISABLED=True", None),
            ("~ENDPOINT=http://c OTEL_TRACES_EXPORTER=none", None),
            ("~ENDPOINT=http://[::1]:4318", Some("/v1/traces")),
            ("~ENDPOINT=http://c/own/?a=b", Some("/own/v1/traces?a=b")),
            (
                "~ENDPOINT=http://c/x ~TRACES_ENDPOINT=http://c ~PROTOCOL=grpc ~TRACES_PROTOCOL=http/protobuf",
                Some("/"),
            ),
        ] {
            let settings = read(variables).expect("valid");
            assert_eq!(settings.as_ref().map(|it| it.collector.url.target()), target, "{variables}");
        }
    }

    #[test]
    fn error_names_the_variable_and_quotes_no_secret() {
        for (variable, expected) in [
            ("~PROTOCOL=grpc", "_PROTOCOL is \"grpc\", but only http/protobuf is supported"),
            ("~TRACES_ENDPOINT=c:4318", "_TRACES_ENDPOINT must be a URL"),
            ("~ENDPOINT=http://me:secret@c", "_ENDPOINT must be a URL"),
            ("~ENDPOINT=http://c:99999", "_ENDPOINT must be a URL"),
            ("~HEADERS=a=secret%0d%0ab", "_HEADERS must be a list"),
            ("~TIMEOUT=10s", "_TIMEOUT must be a whole number"),
            ("~CLIENT_KEY=k", "need each other"),
            ("~ENDPOINT=https://c ~CERTIFICATE=missing.pem", "missing.pem"),
        ] {
            let why = read(&format!("~ENDPOINT=http://c {variable}")).err().expect("refused");
            assert!(why.contains(expected) && !why.contains("secret"), "{why}");
        }
    }
}
