//! Sends finished spans to the collector, many in one request.

use std::time::Duration;

use metrics::Counter;
use prost::Message;
use quire_base::random::random;
use quire_base::tasks::spawn;
use quire_protocol::backoff::ExponentialBackoff;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::otlp::{Attribute, Request, Response, Span};
use super::settings::ExportSettings;
use crate::findings::{Finding, Findings, Reporter};
use crate::health_checks::Check;

/// Only the export's timeout bounds the pauses.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(250), longest: Duration::MAX };
/// How much of a collector's error message is quoted.
const MESSAGE_CHARS_MAX: usize = 200;

/// A queue of spans, and the task that empties it.
#[derive(Debug)]
pub struct Exporter {
    pub queue: mpsc::Sender<Span>,
    task: JoinHandle<()>,
}

/// The health warnings and counters that a span exporter reports to.
pub struct ExportReporter {
    pub findings: Findings,
    /// The name of this process in a health warning.
    pub who: String,
    pub exported: Counter,
    pub dropped: Counter,
}

/// Spans that the collector did not accept, and the reason.
#[derive(Debug, PartialEq, Eq)]
struct DroppedSpans {
    spans: u64,
    why: String,
}

impl Exporter {
    /// Starts an exporter for a command; `None` unless the `OTEL_` variables name a collector. An export
    /// takes at most `time_max`, and a failure is logged as a warning.
    pub fn of_command(time_max: Duration) -> Option<Exporter> {
        let findings = Findings::default();
        let who = "this command".to_owned();
        let reports = ExportReporter { findings, who, exported: Counter::noop(), dropped: Counter::noop() };
        Exporter::start(&[("service.name", "quire-cli")], time_max, reports)
    }

    /// Starts an exporter. Invalid variables only disable tracing, because they are often set machine-wide.
    pub fn start(defaults: &[(&str, &str)], time_max: Duration, reports: ExportReporter) -> Option<Exporter> {
        let settings = ExportSettings::read(&|name| std::env::var(name).ok());
        let mut settings = settings.map_err(|why| reports.report_error(Some(why))).ok()??;
        settings.timeout = settings.timeout.min(time_max);
        for (key, value) in defaults.iter().chain(&[("service.version", env!("CARGO_PKG_VERSION"))]) {
            settings.resource.entry((*key).to_owned()).or_insert_with(|| (*value).to_owned());
        }
        tracing::info!(collector = settings.collector.url.authority(), "exporting traces");
        let (queue, spans) = mpsc::channel(settings.queue_spans);
        Some(Exporter { queue, task: spawn(run(settings, spans, reports)) })
    }

    /// Queues a span, unless the queue is full.
    pub fn add(&self, span: Span) {
        let _ = self.queue.try_send(span);
    }

    /// Waits for at most `time` until all spans are exported.
    pub async fn finish(self, time: Duration) {
        let Exporter { queue, mut task } = self;
        drop(queue);
        if timeout(time, &mut task).await.is_err() {
            tracing::warn!("the collector of traces did not take the last spans in time");
            task.abort();
        }
    }
}

impl ExportReporter {
    fn report_error(&self, why: Option<String>) {
        let summary = format!("{} cannot export traces", self.who);
        let finding =
            why.map(|detail| Finding { summary, detail: detail.into(), check: Check::TracesFailing });
        self.findings.report(Reporter::Traces, Vec::from_iter(finding));
    }
}

async fn run(settings: ExportSettings, mut queue: mpsc::Receiver<Span>, reports: ExportReporter) {
    while let Some(first) = queue.recv().await {
        let mut spans = vec![first];
        let due = Instant::now() + settings.delay;
        while spans.len() < settings.request_spans
            && let Ok(Some(span)) = timeout_at(due, queue.recv()).await
        {
            spans.push(span);
        }
        let count = spans.len() as u64;
        let loss = export(&settings, spans).await.err();
        let lost = loss.as_ref().map_or(0, |loss| loss.spans);
        reports.exported.increment(count - lost);
        reports.dropped.increment(lost);
        reports.report_error(
            loss.map(|loss| format!("collector {}: {}", settings.collector.url.authority(), loss.why)),
        );
    }
}

/// Sends spans, and retries the failures that OTLP calls retryable until the timeout.
async fn export(settings: &ExportSettings, spans: Vec<Span>) -> Result<(), DroppedSpans> {
    let count = spans.len() as u64;
    let resource = settings.resource.iter().map(|(key, value)| Attribute::text(key, value)).collect();
    let message = Request::new(resource, spans).encode_to_vec();
    settings.collector.url.wait_for_lookup().await;
    let due = Instant::now() + settings.timeout;
    let mut backoff = BACKOFF.first;
    loop {
        let (why, pause_min) =
            match timeout_at(due, settings.collector.post(&message, settings.timeout)).await {
                Ok(Ok(response)) if response.status < 300 => {
                    return parse_rejected_spans(&response.body, count).map_or(Ok(()), Err);
                }
                Ok(Ok(response)) => {
                    let may_retry = matches!(response.status, 429 | 502..=504);
                    (
                        format!("it answers with HTTP status {}", response.status),
                        may_retry.then_some(response.retry_after),
                    )
                }
                Ok(Err(error)) => (error.to_string(), Some(Duration::ZERO)),
                Err(_) => ("it does not answer in time".to_owned(), None),
            };
        let jittered = backoff + backoff * u32::from(random::<1>()[0]) / 512;
        let pause = pause_min.map(|least| least.max(jittered));
        sleep(pause.filter(|pause| *pause < due - Instant::now()).ok_or(DroppedSpans { spans: count, why })?)
            .await;
        backoff = BACKOFF.after(backoff);
    }
}

/// Returns the spans that a partial-success response rejects.
fn parse_rejected_spans(body: &[u8], sent: u64) -> Option<DroppedSpans> {
    let partial = Response::decode(body).ok()?.partial_success.filter(|it| it.rejected_spans > 0)?;
    let message: String = partial.error_message.chars().take(MESSAGE_CHARS_MAX).collect();
    Some(DroppedSpans {
        spans: sent.min(partial.rejected_spans as u64),
        why: format!("it rejects spans: {message:?}"),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quire_protocol::BrokerId;
    use quire_test_support::saved_variants;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::settings::tests::read;
    use super::*;
    use crate::tls::clients::BrokerCertificate;
    use crate::tls::member::{self, ExistingAuthority};
    use crate::tls::trust::Trust;

    const WAIT_MAX: Duration = Duration::from_secs(60);
    const OK_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

    /// Responds once the request starts to arrive, and keeps the connection open until the client closes it.
    async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) {
        let _ = stream.read_u8().await;
        let _ = stream.write_all(response.as_bytes()).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }

    async fn export_three_spans(variables: &str) -> Result<(), DroppedSpans> {
        export(&read(variables).expect("valid").expect("on"), vec![Span::default(); 3]).await
    }

    #[tokio::test]
    async fn only_transient_failures_are_retried() {
        let partial = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n\x0a\x05\r\n5\r\n\x08\x02\x12\x01x\r\n0\r\n\r\n";
        for (first, expected) in [
            ("HTTP/1.1 503 Busy\r\n\r\n", None),
            ("HTTP/1.1 429 Slow\r\nRetry-After: 600\r\n\r\n", Some((3, "it answers with HTTP status 429"))),
            (
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 401 No\r\n\r\n",
                Some((3, "it answers with HTTP status 401")),
            ),
            (partial, Some((2, "it rejects spans: \"x\""))),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let variables =
                format!("~ENDPOINT=http://{} ~TIMEOUT=60000", listener.local_addr().expect("bound"));
            tokio::spawn(async move {
                for text in [first, OK_RESPONSE] {
                    respond(listener.accept().await.expect("a client").0, text).await;
                }
            });
            let dropped = export_three_spans(&variables).await.err();
            assert_eq!(dropped, expected.map(|(spans, why)| DroppedSpans { spans, why: why.into() }));
        }
    }

    #[tokio::test]
    async fn grpc_port_and_closed_connection_are_explained() {
        let grpc_settings = &b"\0\0\0\x04\0\0\0\0\0"[..];
        for (reply, expected) in [(grpc_settings, "use its HTTP port"), (b"", "it closed the connection")] {
            for waits_for_request in [false, true] {
                let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
                let variables = format!("~ENDPOINT=http://{}", listener.local_addr().expect("bound"));
                tokio::spawn(async move {
                    let (mut stream, _) = listener.accept().await?;
                    if waits_for_request {
                        stream.read_u8().await?;
                    }
                    stream.write_all(reply).await?;
                    stream.shutdown().await?;
                    stream.read_to_end(&mut Vec::new()).await
                });
                let response =
                    read(&variables).expect("valid").expect("on").collector.post(b"", WAIT_MAX).await;
                let error = response.err().expect("no response").to_string();
                assert!(error.contains(expected), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn https_verifies_the_collector_and_presents_a_certificate() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        let [own, other] = dirs.each_ref().map(|dir| {
            member::create_for_founder(
                dir.path(),
                BrokerId(1),
                &["127.0.0.1".to_owned()],
                ExistingAuthority::Trusted,
            )
            .expect("made");
            member::open(dir.path(), None).expect("it is there")
        });
        let certificate = Arc::new(BrokerCertificate::new(&own.broker, &own.authority_pem).expect("usable"));
        let trust = Arc::new(Trust::new(&own.authority_pem).expect("usable"));
        let tls = tokio_rustls::TlsAcceptor::from(crate::tls::tcp::server_config(
            &trust,
            &certificate,
            Some(Default::default()),
        ));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(stream) = tls.accept(stream).await {
                    respond(stream, OK_RESPONSE).await;
                }
            }
        });
        let trusted = (0..saved_variants("").len()).map(|variant| (variant, &own.authority_pem, Some(200)));
        for (variant, authority, status) in trusted.chain([(0, &other.authority_pem, None)]) {
            let mut variables = format!("~ENDPOINT=https://{address}");
            for (option, pem) in [
                ("CERTIFICATE", authority),
                ("CLIENT_CERTIFICATE", &own.client.certificate_pem),
                ("CLIENT_KEY", &own.client.key_pem),
            ] {
                let path = dirs[0].path().join(option);
                std::fs::write(&path, &saved_variants(pem)[variant].1).expect("room");
                variables += &format!(" ~{option}={}", path.display());
            }
            let response = read(&variables).expect("valid").expect("on").collector.post(b"", WAIT_MAX).await;
            assert_eq!(response.ok().map(|response| response.status), status);
        }
    }
}
