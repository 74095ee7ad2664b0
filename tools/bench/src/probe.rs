//! Reads a broker's resource usage from its metrics endpoint and from the operating system.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use quire_command::admin::get_with_token;

use super::process::{self, Usage};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

/// The address of a broker's admin server: `http://HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminUrl(String);

impl FromStr for AdminUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<AdminUrl, String> {
        let rest = match text.split_once("://") {
            Some(("http", rest)) => rest,
            Some((scheme, _)) => return Err(format!("{scheme}:// is not served: write http://HOST:PORT")),
            None => text,
        };
        let authority = rest.split('/').next().unwrap_or_default();
        match authority.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => {
                Ok(AdminUrl(authority.to_owned()))
            }
            _ => Err(format!("\"{text}\" names no port: write http://HOST:PORT")),
        }
    }
}

/// Resource usage at one instant, of one broker or of all. Unknown values are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct BrokerSample {
    /// CPU seconds so far.
    pub cpu_seconds: Option<f64>,
    /// Resident memory (bytes).
    pub memory_bytes: Option<u64>,
    /// Resident memory that no file backs (bytes).
    pub anonymous_bytes: Option<u64>,
    /// Log syncs so far.
    pub syncs: Option<u64>,
    /// Batches acknowledged so far.
    pub batches: Option<u64>,
    /// Bytes written to devices so far.
    pub written_bytes: Option<u64>,
}

impl BrokerSample {
    /// Returns the usage of all brokers together.
    pub fn sum(brokers: &[BrokerSample]) -> BrokerSample {
        brokers.iter().copied().reduce(BrokerSample::plus).unwrap_or_default()
    }

    /// Adds two samples. A value that either lacks is unknown in the sum.
    fn plus(self, other: BrokerSample) -> BrokerSample {
        fn sum<T: std::ops::Add<Output = T>>(one: Option<T>, other: Option<T>) -> Option<T> {
            Some(one? + other?)
        }
        BrokerSample {
            cpu_seconds: sum(self.cpu_seconds, other.cpu_seconds),
            memory_bytes: sum(self.memory_bytes, other.memory_bytes),
            anonymous_bytes: sum(self.anonymous_bytes, other.anonymous_bytes),
            syncs: sum(self.syncs, other.syncs),
            batches: sum(self.batches, other.batches),
            written_bytes: sum(self.written_bytes, other.written_bytes),
        }
    }
}

/// Samples all brokers under load.
#[derive(Debug, Clone, Default)]
pub struct Probe {
    brokers: Vec<BrokerProbe>,
}

impl Probe {
    /// Creates a probe for `brokers`.
    pub fn new(brokers: Vec<BrokerProbe>) -> Probe {
        Probe { brokers }
    }

    /// Samples every broker. Blocks until they respond, so it must not be called on an async runtime.
    pub fn sample(&self) -> Vec<BrokerSample> {
        self.brokers.iter().map(BrokerProbe::sample).collect()
    }

    /// Returns the summed usage of the brokers' processes, if all of them have a known local process.
    pub fn usage(&self) -> Option<Usage> {
        let usage = |broker: &BrokerProbe| broker.process.and_then(process::usage_of_process);
        let mut usages = self.brokers.iter().map(usage);
        let first = usages.next()??;
        usages.try_fold(first, |sum, usage| Some(sum.plus(usage?)))
    }
}

/// The sources of one broker's resource usage.
#[derive(Debug, Clone, Default)]
pub struct BrokerProbe {
    /// Its process id, if it runs on this machine and the id is known.
    pub process: Option<u32>,
    /// The broker's admin server.
    pub admin: Option<AdminUrl>,
    /// The file with the admin server's token.
    pub token_file: Option<PathBuf>,
}

impl BrokerProbe {
    fn sample(&self) -> BrokerSample {
        let page =
            self.admin.as_ref().and_then(|admin| match fetch_metrics(admin, self.token_file.as_deref()) {
                Ok(page) => Some(page),
                Err(error) => {
                    tracing::warn!(%error, "the broker's metrics cannot be read");
                    None
                }
            });
        let metric = |name| page.as_deref().and_then(|page| parse_metric(page, name));
        let count = |name| metric(name).map(|value| value as u64);
        let (syncs, batches) = (count("quire_log_syncs_total"), count("quire_produce_batches_total"));
        let written_bytes = count("quire_process_written_bytes_total");
        match self.process.and_then(process::usage_of_process) {
            Some(usage) => BrokerSample {
                cpu_seconds: Some(usage.cpu_seconds),
                memory_bytes: Some(usage.memory_bytes),
                anonymous_bytes: usage.anonymous_bytes,
                syncs,
                batches,
                written_bytes,
            },
            None => BrokerSample {
                cpu_seconds: metric("quire_process_cpu_seconds"),
                memory_bytes: count("quire_process_memory_bytes"),
                anonymous_bytes: count("quire_process_anonymous_memory_bytes"),
                syncs,
                batches,
                written_bytes,
            },
        }
    }
}

/// Fetches the broker's `/metrics`. Blocks, so it must not be called on an async runtime.
///
/// # Errors
/// If the request fails or the status is not 200.
pub fn fetch_metrics(admin: &AdminUrl, token_file: Option<&Path>) -> Result<String, String> {
    let AdminUrl(authority) = admin;
    let failed = |error: std::io::Error| format!("http://{authority}/metrics: {error}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let response = runtime
        .block_on(get_with_token(authority, "/metrics", token_file, RESPONSE_TIME_MAX))
        .map_err(failed)?;
    match response.status {
        200 => Ok(response.body),
        401 | 403 => Err(format!(
            "http://{authority}/metrics needs the broker's admin.token_file in --admin-token-file"
        )),
        status => Err(format!("http://{authority}/metrics answers with HTTP status {status}")),
    }
}

/// Returns the value of a metric without labels.
fn parse_metric(page: &str, name: &str) -> Option<f64> {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_by_their_whole_name() {
        let page = "# HELP a_total Help.\n# TYPE a_total counter\na_total_more 5\na_total 17\nb 0.25\n";
        assert_eq!((parse_metric(page, "a_total"), parse_metric(page, "b")), (Some(17.0), Some(0.25)));
        assert_eq!(parse_metric(page, "c"), None);
    }

    #[test]
    fn sum_is_unknown_where_one_broker_lacks_a_value() {
        let one = BrokerSample { cpu_seconds: Some(1.5), syncs: Some(3), ..BrokerSample::default() };
        let other = BrokerSample { cpu_seconds: Some(0.5), batches: Some(7), ..BrokerSample::default() };
        let both = BrokerSample { cpu_seconds: Some(2.0), ..BrokerSample::default() };
        assert_eq!(one.plus(other), both);
        assert_eq!(BrokerSample::sum(&Probe::default().sample()), BrokerSample::default());
    }

    #[test]
    fn an_admin_url_is_a_host_and_a_port() {
        for text in ["http://127.0.0.1:9644", "127.0.0.1:9644", "http://127.0.0.1:9644/metrics"] {
            assert_eq!(text.parse(), Ok(AdminUrl("127.0.0.1:9644".into())), "{text}");
        }
        for text in ["https://a:1", "a", "a:0", ":9644", "http://"] {
            assert!(text.parse::<AdminUrl>().is_err(), "{text}");
        }
    }
}
