//! Traces from programs, Kafka's clients and the command line, through a broker, to a collector.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use prost::Message;
use quire_client::{Client, Compression, Header, Record, Timestamp};
use quire_node::traces::TraceParent;
use quire_node::traces::otlp::{Attribute, Request, Span};
use quire_protocol::batch::BatchBuilder;
use quire_test_support::{http_get, reserve_address};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tracing_subscriber::fmt::format::FmtSpan;

use crate::operator::{Operator, ensure_contains};

type Spans = Arc<Mutex<Vec<Span>>>;

/// Starts a mock collector. Returns its environment variables and the spans it receives.
async fn start_mock_collector() -> Result<(String, Spans)> {
    let (listener, spans) = (TcpListener::bind("127.0.0.1:0").await?, Spans::default());
    let variables =
        format!("~ENDPOINT=http://{} ~HEADERS=key=a%20b ~COMPRESSION=gzip", listener.local_addr()?);
    let received = Arc::clone(&spans);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            receive_spans(BufReader::new(stream), &received).await.expect("a request of OTLP");
        }
    });
    Ok((variables.replace('~', "OTEL_EXPORTER_OTLP_"), spans))
}

async fn receive_spans(mut stream: BufReader<TcpStream>, spans: &Spans) -> Result<()> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    ensure!(head.starts_with("POST /v1/traces ") && head.contains("\nkey: a b\r"), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
    let mut body = vec![0; length.parse()?];
    stream.read_exact(&mut body).await?;
    let mut request = Request::decode(&Compression::Gzip.decompress(&body)?[..])?;
    spans.lock().expect("no panic").append(&mut request.resource_spans[0].scope_spans[0].spans);
    Ok(stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?)
}

/// Sends a compressed batch to partition 0 in version 3 of Kafka's Produce, with a record for each `traceparent`.
async fn produce_as_kafka(broker: SocketAddr, topic: &str, parents: &[String]) -> Result<()> {
    let mut batch = BatchBuilder::new(Compression::Lz4);
    for parent in parents {
        let headers = vec![Header { key: "traceparent".into(), value: Some(parent.clone().into()) }];
        batch.push(&Record { headers, ..Record::default() }, Timestamp(1))?;
    }
    let batch = batch.finish()?;
    // API key, version, correlation id, no client id, no transaction, acks=all, timeout, one topic.
    let head = [0, 3, 0, 1, -1, -1, -1, 0, 30_000, 0, 1, topic.len() as i16].map(i16::to_be_bytes).concat();
    let partition = [1, 0, batch.len() as i32].map(i32::to_be_bytes).concat();
    let request = [&head, topic.as_bytes(), &partition, &batch].concat();
    let mut stream = TcpStream::connect(broker).await?;
    stream.write_i32(request.len() as i32).await?;
    stream.write_all(&request).await?;
    Ok(stream.read_i32().await.map(drop)?)
}

/// Starts a broker with the topic `orders`. Also returns its Kafka address.
async fn start_broker(variables: &str) -> Result<(Operator, SocketAddr)> {
    let kafka = reserve_address()?;
    let variables = format!("{variables} QUIRE_KAFKA_LISTEN=local={kafka}");
    let operator = Operator::start_one(&Vec::from_iter(variables.split_whitespace())).await?;
    operator.run("topic create orders --partitions 1").await?;
    operator.run("acl add anonymous produce --prefix orders").await?;
    operator.run("produce orders untraced").await?;
    Ok((operator, kafka))
}

fn child_span<'a>(spans: &'a [Span], parent: &Span) -> Result<&'a Span> {
    let found = spans.iter().find(|it| it.trace_id == parent.trace_id && it.parent_span_id == parent.span_id);
    found.with_context(|| format!("no child of {parent:?} in {spans:?}"))
}

#[tokio::test]
async fn the_broker_continues_each_sampled_trace() -> Result<()> {
    let (variables, spans) = start_mock_collector().await?;
    let (mut operator, kafka) = start_broker(&variables).await?;
    let [of_script, of_program, of_kafka] = [(); 3].map(|()| TraceParent::root());
    operator
        .run(&format!("{variables} TRACEPARENT={of_script} TRACESTATE=a=b produce orders v --trace"))
        .await?;
    operator.run(&format!("{variables} TRACEPARENT={of_script} produce orders untraced")).await?;
    let client = Client::connect_with(operator.cluster.profile()?).await?;
    let producer = client
        .producer()
        .traced(move |_, headers| headers.extend([("traceparent".into(), of_program.to_string())]));
    producer.build().send("orders", Record::default()).await?;
    let mut unsampled = TraceParent::root();
    unsampled.is_sampled = false;
    let parents = [unsampled.to_string(), of_kafka.to_string(), "nonsense".into(), of_kafka.to_string()];
    produce_as_kafka(kafka, "orders", &parents).await?;
    // Shutdown exports the queued spans.
    operator.node(1).terminate().await?;

    let spans = spans.lock().expect("no panic");
    let [of_script, of_program, of_kafka] =
        [of_script, of_program, of_kafka].map(|it| Span::default().identified(it, None));
    let send = child_span(&spans, &of_script)?;
    assert_eq!((send.name.as_str(), spans.len()), ("send orders", 4));
    for (parent, state, offset, count) in
        [(send, "a=b", 1, 1), (&of_program, "", 3, 1), (&of_kafka, "", 5, 2)]
    {
        let append = child_span(&spans, parent)?;
        assert_eq!((&*append.name, &*append.trace_state, &append.status), ("append orders", state, &None));
        let numbers = [
            Attribute::number("messaging.batch.message_count", count),
            Attribute::number("messaging.quire.offset", offset),
        ];
        ensure!(append.attributes.ends_with(&numbers), "{append:?}");
    }
    Ok(())
}

#[tokio::test]
async fn hung_collector_drops_spans_but_no_records() -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let variables =
        format!("~ENDPOINT=http://{} ~TIMEOUT=200 OTEL_BSP_MAX_QUEUE_SIZE=4", silent.local_addr()?);
    let (mut operator, kafka) = start_broker(&variables.replace('~', "OTEL_EXPORTER_OTLP_")).await?;
    produce_as_kafka(kafka, "orders", &[(); 10].map(|()| TraceParent::root().to_string())).await?;
    ensure_contains(operator.wait_for_status_text("does not answer in time").await?, "all well, but ")?;
    assert_eq!(operator.node(1).metric("quire_spans_dropped_total").await?, 10.0);
    assert_eq!(operator.node(1).metric("quire_log_appended_records_total").await?, 11.0);
    Ok(())
}

#[tokio::test]
async fn a_program_has_spans_for_sending_and_receiving() -> Result<()> {
    let (mut operator, _) =
        start_broker(&(start_mock_collector().await?.0 + " OTEL_EXPORTER_OTLP_PROTOCOL=grpc")).await?;
    operator
        .ensure_logged_once(1, "WARN broker 1 cannot export traces: OTEL_EXPORTER_OTLP_PROTOCOL is \"grpc\"")
        .await?;
    let log = operator.folder.path().join("spans");
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_span_events(FmtSpan::CLOSE)
        .with_writer(File::create(&log)?);
    // With only one subscriber, `tracing` lets the first thread decide for all whether a span is enabled.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _default = tracing::subscriber::set_default(subscriber.finish());
    let client = Client::connect_with(operator.cluster.profile()?).await?;
    let producer = client.producer().traced(|span, headers| {
        let name = span.metadata().map_or("disabled", |it| it.name());
        headers.extend([("traceparent".into(), name.into()), ("tracestate".into(), String::new())]);
    });
    let producer = producer.build();
    drop(producer.enqueue("orders", Record::default()).await?);
    let headers = vec![Header { key: "TraceParent".into(), value: Some("own".into()) }];
    producer.send("orders", Record { headers, ..Record::default() }).await?;
    ensure!(producer.send("missing", Record::default()).await.is_err());
    let mut consumer = client.consumer().topic("orders").build().await?;
    for expected in [None, Some("send"), Some("own")] {
        let record = consumer.try_next().await?.context("three records")?;
        let mut parent = None;
        record.receive_span(|_, headers| parent = headers.get("traceparent").cloned());
        assert_eq!((parent.as_deref(), record.headers.len()), (expected, expected.iter().len()));
    }
    let log = fs::read_to_string(log)?;
    for (name, field) in
        [("send orders", "offset=1"), ("send missing", "status_description"), ("receive orders", "offset=2")]
    {
        ensure!(log.lines().any(|line| line.contains(name) && line.contains(field)), "{name}: {log}");
    }
    Ok(())
}

#[tokio::test]
async fn kafkas_requests_are_counted_by_error_code() -> Result<()> {
    let (mut operator, kafka) = start_broker("").await?;
    for topic in ["orders", "orders-2", "orders-3", "secret"] {
        produce_as_kafka(kafka, topic, &[String::new()]).await?;
    }
    let page = http_get(operator.node(1).admin(), "/metrics", 200).await?;
    for (code, count) in [("NONE", 1), ("UNKNOWN_TOPIC_OR_PARTITION", 2), ("TOPIC_AUTHORIZATION_FAILED", 1)] {
        ensure_contains(
            page.clone(),
            &format!("quire_kafka_responses_total{{api=\"Produce\",code=\"{code}\"}} {count}\n"),
        )?;
    }
    Ok(())
}
