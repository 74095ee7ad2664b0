//! The broker's metrics. Dashboards rely on their names.
//!
//! Each broker has its own recorder, so that several in one process do not mix. Handles are looked up once.

mod keyed;
mod page;

use std::sync::{Arc, OnceLock};

use metrics::{Counter, Gauge, Histogram, Key, Level, Metadata, Recorder, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use quire_base::log_throttle::LogThrottle;
use quire_protocol::TopicId;
use quire_shard::ShardMetrics;

use keyed::KeyedCounters;
pub use page::Page;

/// One metric's name, unit and help.
struct Metric {
    name: &'static str,
    unit: Unit,
    help: &'static str,
}

const fn count_metric(name: &'static str, help: &'static str) -> Metric {
    Metric { name, unit: Unit::Count, help }
}

const fn bytes_metric(name: &'static str, help: &'static str) -> Metric {
    Metric { name, unit: Unit::Bytes, help }
}

const fn seconds_metric(name: &'static str, help: &'static str) -> Metric {
    Metric { name, unit: Unit::Seconds, help }
}

const CONNECTIONS: Metric =
    count_metric("quire_connections", "Open connections of native and Kafka clients.");
const CONNECTIONS_REFUSED: Metric =
    count_metric("quire_connections_refused_total", "Connections refused because of a limit or a shutdown.");
const HANDSHAKES_FAILED: Metric = count_metric(
    "quire_handshakes_failed_total",
    "Handshakes that failed, mostly because of a missing or invalid certificate.",
);
const STREAMS: Metric =
    count_metric("quire_streams", "Open native streams. Each Kafka connection counts as one.");
const PRODUCE_BATCHES: Metric = count_metric("quire_produce_batches_total", "Batches acknowledged.");
const PRODUCE_RECORDS: Metric =
    count_metric("quire_produce_records_total", "Records received in well-formed batches.");
const PRODUCE_BYTES: Metric =
    bytes_metric("quire_produce_bytes_total", "Bytes of well-formed batches received.");
const PRODUCE_SECONDS: Metric = seconds_metric(
    "quire_produce_seconds",
    "Time from the arrival of a batch, or of a Kafka Produce request, to its response.",
);
const PRODUCE_REFUSED: Metric = count_metric(
    "quire_produce_refused_total",
    "Native produce streams that were refused or ended with an error, and Kafka batches that were refused before their append.",
);
const PRODUCE_MEMORY_FREE: Metric =
    bytes_metric("quire_produce_memory_free_bytes", "Memory for batches that is not in use.");
const REPLICA_FETCHED_BYTES: Metric = bytes_metric(
    "quire_replica_fetched_bytes_total",
    "Bytes of frames that this broker copied from leaders.",
);
const COMMITTED_TRUNCATED: Metric = count_metric(
    "quire_committed_truncated_total",
    "Replicated records that a follower truncated because its leader lacks them, after an unclean election.",
);
const LEADERS_MISSING_RECORDS: Metric = count_metric(
    "quire_lacking_leaders_total",
    "Times that a follower refused a leader that lacks replicated records.",
);
const PRODUCER_STATE_BYTES: Metric =
    bytes_metric("quire_producer_state_bytes", "Estimated memory for the state of idempotent producers.");
const PRODUCERS_EVICTED: Metric = count_metric(
    "quire_producers_evicted_total",
    "Times that a partition forgot a producer or its earlier batches because the memory for producer state was full.",
);
const CHAINS_COMPARED: Metric = count_metric(
    "quire_replica_chains_compared_total",
    "Times that a follower compared its history with its leader's.",
);
const CHAINS_DIFFERENT: Metric = count_metric(
    "quire_replica_chains_different_total",
    "Times that a follower's history differed from its leader's, so that the replica was fetched again.",
);
const CONSUME_BYTES: Metric = bytes_metric("quire_consume_bytes_total", "Bytes sent to consumers.");
const CONSUME_COLD_READS: Metric =
    count_metric("quire_consume_cold_reads_total", "Reads for consumers that had to go to the disk.");
const SHARE_ACCEPTED: Metric =
    count_metric("quire_share_accepted_records_total", "Records that members of share groups accepted.");
const SHARE_RELEASED: Metric = count_metric(
    "quire_share_released_records_total",
    "Records that members of share groups released, or held when their session ended.",
);
const SHARE_REJECTED: Metric =
    count_metric("quire_share_rejected_records_total", "Records that members of share groups rejected.");
const SHARE_EXPIRED: Metric =
    count_metric("quire_share_expired_records_total", "Records of share groups whose lock expired.");
const REQUESTS: Metric = count_metric("quire_requests_total", "Responses to native control requests.");
const REQUESTS_FAILED: Metric =
    count_metric("quire_requests_failed_total", "Native control requests that failed.");
const PARTITIONS: Metric = count_metric("quire_partitions", "Replicas on this broker.");
const PARTITIONS_IMPAIRED: Metric = count_metric(
    "quire_partitions_impaired",
    "Replicas on this broker that are damaged, failed, or out of disk space.",
);
const PARTITIONS_CORRUPT: Metric = count_metric(
    "quire_partitions_corrupt",
    "Replicas on this broker whose log is damaged or missing. They take no records until it is repaired.",
);
const LOG_HOLES: Metric = count_metric(
    "quire_log_holes",
    "Ranges of damaged records in this broker's replicas that wait for a repair from another replica.",
);
const LOG_REPAIRS: Metric = count_metric("quire_log_repairs_total", "Damaged segments that were repaired.");
const LOG_REPAIRED_BYTES: Metric = bytes_metric(
    "quire_log_repaired_bytes_total",
    "Bytes of frames from other replicas that have filled holes.",
);
const LOG_BYTES: Metric = bytes_metric("quire_log_bytes", "Size of all replicas on this broker.");
const LOG_APPENDED_RECORDS: Metric =
    count_metric("quire_log_appended_records_total", "Records appended to partitions.");
const LOG_APPENDED_BYTES: Metric =
    bytes_metric("quire_log_appended_bytes_total", "Bytes of frames appended to partitions.");
const PRODUCE_DUPLICATES: Metric = count_metric(
    "quire_produce_duplicates_total",
    "Batches that a producer sent again, and that were acknowledged without a second append.",
);
const PRODUCE_CONFLICTS: Metric = count_metric(
    "quire_produce_conflicts_total",
    "Batches that were not appended because their condition did not hold.",
);
const LOG_SYNCS: Metric = count_metric(
    "quire_log_syncs_total",
    "All syncs of partitions' files and directories, and of the journal that they share.",
);
const LOG_SYNC_SECONDS: Metric = seconds_metric(
    "quire_log_sync_seconds",
    "How long the disk took to sync a partition's file or the journal.",
);
const LOG_JOURNALED_BYTES: Metric = bytes_metric(
    "quire_log_journaled_bytes_total",
    "Bytes of frames that were written to the journal as well as to their partitions.",
);
const SCRUBBED_BYTES: Metric = bytes_metric(
    "quire_scrubbed_bytes_total",
    "Bytes that the background check of logs has read and found intact.",
);
const SCRUB_DAMAGE: Metric =
    count_metric("quire_scrub_damage_total", "Times that the background check of logs found damage.");
const SHARD_QUEUE_EVENTS: Metric =
    count_metric("quire_shard_queue_events", "Requests that wait for a shard.");
const NETWORK_THREADS_HELD_SECONDS: Metric = seconds_metric(
    "quire_network_threads_held_seconds",
    "How long a task that was due waited for the threads that serve connections. It is sampled 20 times a second.",
);
const SHARD_THREADS_HELD_SECONDS: Metric = seconds_metric(
    "quire_shard_threads_held_seconds",
    "How long a shard worked before it took new requests. Times below 1 ms are left out.",
);
const PROCESS_CPU_SECONDS: Metric = seconds_metric(
    "quire_process_cpu_seconds",
    "The older name of the counter quire_process_cpu_seconds_total.",
);
const PROCESS_MEMORY: Metric = bytes_metric(
    "quire_process_memory_bytes",
    "Resident memory of the broker's process, mapped files included.",
);
const PROCESS_ANONYMOUS_MEMORY: Metric = bytes_metric(
    "quire_process_anonymous_memory_bytes",
    "Resident memory of the broker's process without files.",
);
const CLOCK_WRONG_BY_SECONDS: Metric = seconds_metric(
    "quire_clock_wrong_by_seconds",
    "How far this broker's wall clock is ahead of the other brokers', or behind if below 0; 0 while they agree.",
);
const CANNOT_WRITE: Metric = count_metric(
    "quire_cannot_write",
    "1 while this broker cannot write records: its disk is full, hangs or keeps damaging records, \
     or the process has no file descriptors or memory left. Otherwise 0.",
);
const SLOW_SECONDS: Metric = seconds_metric(
    "quire_slow_seconds",
    "While this broker is much slower than its peers: the time of its syncs, or of the leaders' waits for it. Otherwise 0.",
);
const SLOW_PEERS_SECONDS: Metric = seconds_metric(
    "quire_slow_peers_seconds",
    "While this broker is much slower than its peers: their time, to compare with `quire_slow_seconds`. Otherwise 0.",
);
const START_TIME: Metric = seconds_metric("quire_start_time_seconds", "When the broker started, since 1970.");
const READY_SECONDS: Metric =
    seconds_metric("quire_ready_seconds", "Time from the start of the broker until it served.");

const AUDIT_RECORDS: Metric = count_metric(
    "quire_audit_records_total",
    "Audit records of this broker that the topic `__quire_audit` has replicated.",
);
const AUDIT_EVENTS_DROPPED: Metric = count_metric(
    "quire_audit_events_dropped_total",
    "Audit events that were lost, because their queue was full.",
);
const AUDIT_QUEUE_RECORDS: Metric =
    count_metric("quire_audit_queue_records", "Audit records that wait in memory. A crash loses them.");

const SPANS_EXPORTED: Metric =
    count_metric("quire_spans_exported_total", "Spans that the collector of traces accepted.");
const SPANS_DROPPED: Metric = count_metric(
    "quire_spans_dropped_total",
    "Spans that were lost: their queue was full, or the collector did not accept them.",
);
const TRACE_BATCHES_SKIPPED: Metric = count_metric(
    "quire_trace_batches_skipped_total",
    "Batches that were not searched for trace headers, because their queue was full.",
);

const KAFKA_REQUEST_SECONDS: Metric = seconds_metric(
    "quire_kafka_request_seconds",
    "Time from the start of a Kafka request to its response, waiting included.",
);
const KAFKA_RECEIVED_BYTES: Metric =
    bytes_metric("quire_kafka_received_bytes_total", "Bytes of the requests of Kafka's clients.");
const KAFKA_SENT_BYTES: Metric =
    bytes_metric("quire_kafka_sent_bytes_total", "Bytes of the responses to Kafka's clients.");

/// Upper bounds of the buckets of produce and sync times (seconds): one sync takes a few tenths of a millisecond.
const TIME_BUCKETS: &[f64] =
    &[0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.0, 4.0];

/// Counts how the locks of share groups end.
#[derive(Clone)]
pub struct ShareMetrics {
    pub accepted: Counter,
    pub(crate) released: Counter,
    pub rejected: Counter,
    pub(crate) expired: Counter,
}

/// Handles to all of the broker's metrics.
pub struct Metrics {
    handle: PrometheusHandle,
    registry: Registry,
    pub connections: Gauge,
    pub connections_refused: Counter,
    handshakes_failed: Counter,
    pub streams: Gauge,
    pub produce_batches: Counter,
    pub produce_records: Counter,
    pub produce_bytes: Counter,
    pub produce_seconds: Histogram,
    pub produce_refused: Counter,
    pub produce_memory_free: Gauge,
    pub consume_bytes: Counter,
    pub consume_cold_reads: Counter,
    pub shares: ShareMetrics,
    pub requests: Counter,
    pub requests_failed: Counter,
    pub partitions: Gauge,
    pub partitions_impaired: Gauge,
    pub partitions_corrupt: Gauge,
    pub log_holes: Gauge,
    pub log_bytes: Gauge,
    pub shard_queue_events: Gauge,
    pub network_threads_held_seconds: Histogram,
    pub process_cpu_seconds: Gauge,
    pub process_memory: Gauge,
    pub process_anonymous_memory: Gauge,
    pub clock_wrong_by_seconds: Gauge,
    pub cannot_write: Gauge,
    pub slow_seconds: Gauge,
    pub slow_peers_seconds: Gauge,
    pub ready_seconds: Gauge,
    pub start_time: Gauge,
    pub topic_produce_bytes: KeyedCounters<TopicId>,
    pub topic_consume_bytes: KeyedCounters<TopicId>,
    pub principal_produce_bytes: KeyedCounters<String>,
    /// Counts responses by request type and error code.
    pub responses: KeyedCounters<(&'static str, &'static str)>,
    /// Counts produce errors by error code.
    pub produce_errors: KeyedCounters<&'static str>,
    /// By Kafka API and error code; `None` if the request closed its connection.
    pub kafka_responses: KeyedCounters<(&'static str, Option<i16>)>,
    pub(crate) audit_records: Counter,
    pub(crate) audit_events_dropped: Counter,
    pub(crate) audit_queue_records: Gauge,
    pub spans_exported: Counter,
    pub spans_dropped: Counter,
    pub trace_batches_skipped: Counter,
    handshake_log: LogThrottle,
    pub shards: Arc<ShardMetrics>,
}

pub struct KafkaApiMetrics {
    pub seconds: Histogram,
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub name: &'static str,
    /// The responses without errors. The first one creates the series, so that unused APIs have none.
    successes: OnceLock<Counter>,
}

impl Metrics {
    pub fn register() -> Metrics {
        let times = [
            &PRODUCE_SECONDS,
            &LOG_SYNC_SECONDS,
            &KAFKA_REQUEST_SECONDS,
            &NETWORK_THREADS_HELD_SECONDS,
            &SHARD_THREADS_HELD_SECONDS,
        ];
        let builder = times.into_iter().fold(PrometheusBuilder::new(), |builder, time| {
            let matcher = Matcher::Full(time.name.to_owned());
            builder.set_buckets_for_metric(matcher, TIME_BUCKETS).expect("there are buckets")
        });
        let registry = Registry(builder.build_recorder());
        Metrics {
            handle: registry.0.handle(),
            connections: registry.gauge(&CONNECTIONS),
            connections_refused: registry.counter(&CONNECTIONS_REFUSED),
            handshakes_failed: registry.counter(&HANDSHAKES_FAILED),
            streams: registry.gauge(&STREAMS),
            produce_batches: registry.counter(&PRODUCE_BATCHES),
            produce_records: registry.counter(&PRODUCE_RECORDS),
            produce_bytes: registry.counter(&PRODUCE_BYTES),
            produce_seconds: registry.histogram(&PRODUCE_SECONDS),
            produce_refused: registry.counter(&PRODUCE_REFUSED),
            produce_memory_free: registry.gauge(&PRODUCE_MEMORY_FREE),
            consume_bytes: registry.counter(&CONSUME_BYTES),
            consume_cold_reads: registry.counter(&CONSUME_COLD_READS),
            shares: ShareMetrics {
                accepted: registry.counter(&SHARE_ACCEPTED),
                released: registry.counter(&SHARE_RELEASED),
                rejected: registry.counter(&SHARE_REJECTED),
                expired: registry.counter(&SHARE_EXPIRED),
            },
            requests: registry.counter(&REQUESTS),
            requests_failed: registry.counter(&REQUESTS_FAILED),
            partitions: registry.gauge(&PARTITIONS),
            partitions_impaired: registry.gauge(&PARTITIONS_IMPAIRED),
            partitions_corrupt: registry.gauge(&PARTITIONS_CORRUPT),
            log_holes: registry.gauge(&LOG_HOLES),
            log_bytes: registry.gauge(&LOG_BYTES),
            shard_queue_events: registry.gauge(&SHARD_QUEUE_EVENTS),
            network_threads_held_seconds: registry.histogram(&NETWORK_THREADS_HELD_SECONDS),
            process_cpu_seconds: registry.gauge(&PROCESS_CPU_SECONDS),
            process_memory: registry.gauge(&PROCESS_MEMORY),
            process_anonymous_memory: registry.gauge(&PROCESS_ANONYMOUS_MEMORY),
            clock_wrong_by_seconds: registry.gauge(&CLOCK_WRONG_BY_SECONDS),
            cannot_write: registry.gauge(&CANNOT_WRITE),
            slow_seconds: registry.gauge(&SLOW_SECONDS),
            slow_peers_seconds: registry.gauge(&SLOW_PEERS_SECONDS),
            ready_seconds: registry.gauge(&READY_SECONDS),
            start_time: registry.gauge(&START_TIME),
            topic_produce_bytes: KeyedCounters::new(),
            topic_consume_bytes: KeyedCounters::new(),
            principal_produce_bytes: KeyedCounters::new(),
            responses: KeyedCounters::new(),
            produce_errors: KeyedCounters::new(),
            kafka_responses: KeyedCounters::new(),
            audit_records: registry.counter(&AUDIT_RECORDS),
            audit_events_dropped: registry.counter(&AUDIT_EVENTS_DROPPED),
            audit_queue_records: registry.gauge(&AUDIT_QUEUE_RECORDS),
            spans_exported: registry.counter(&SPANS_EXPORTED),
            spans_dropped: registry.counter(&SPANS_DROPPED),
            trace_batches_skipped: registry.counter(&TRACE_BATCHES_SKIPPED),
            handshake_log: LogThrottle::default(),
            shards: Arc::new(ShardMetrics {
                appended_records: registry.counter(&LOG_APPENDED_RECORDS),
                appended_bytes: registry.counter(&LOG_APPENDED_BYTES),
                duplicate_batches: registry.counter(&PRODUCE_DUPLICATES),
                append_conflicts: registry.counter(&PRODUCE_CONFLICTS),
                fetched_bytes: registry.counter(&REPLICA_FETCHED_BYTES),
                committed_truncated: registry.counter(&COMMITTED_TRUNCATED),
                lacking_leaders: registry.counter(&LEADERS_MISSING_RECORDS),
                producer_state_bytes: registry.gauge(&PRODUCER_STATE_BYTES),
                producers_evicted: registry.counter(&PRODUCERS_EVICTED),
                syncs: registry.counter(&LOG_SYNCS),
                sync_seconds: registry.histogram(&LOG_SYNC_SECONDS),
                journaled_bytes: registry.counter(&LOG_JOURNALED_BYTES),
                held_seconds: registry.histogram(&SHARD_THREADS_HELD_SECONDS),
                scrubbed_bytes: registry.counter(&SCRUBBED_BYTES),
                scrub_damage: registry.counter(&SCRUB_DAMAGE),
                repairs: registry.counter(&LOG_REPAIRS),
                repaired_bytes: registry.counter(&LOG_REPAIRED_BYTES),
                chains_compared: registry.counter(&CHAINS_COMPARED),
                chains_different: registry.counter(&CHAINS_DIFFERENT),
            }),
            registry,
        }
    }

    pub fn kafka_api(&self, api: &'static str) -> KafkaApiMetrics {
        let recorder = &self.registry.0;
        let key = |metric: &Metric| Key::from_parts(metric.name, &[("api", api)]);
        let counter = |metric: &Metric| {
            recorder.describe_counter(metric.name.into(), Some(metric.unit), metric.help.into());
            recorder.register_counter(&key(metric), &RECORDER_METADATA)
        };
        let Metric { name, unit, help } = KAFKA_REQUEST_SECONDS;
        recorder.describe_histogram(name.into(), Some(unit), help.into());
        KafkaApiMetrics {
            seconds: recorder.register_histogram(&key(&KAFKA_REQUEST_SECONDS), &RECORDER_METADATA),
            received_bytes: counter(&KAFKA_RECEIVED_BYTES),
            sent_bytes: counter(&KAFKA_SENT_BYTES),
            name: api,
            successes: OnceLock::new(),
        }
    }

    /// Counts a response once per error code, or as code 0 without any. `None`: the connection was closed.
    pub fn count_kafka_response(&self, api: &'static str, errors: Option<&[i16]>) {
        let count = |code| self.kafka_responses.for_key(&(api, code)).increment(1);
        match errors {
            None => count(None),
            Some([]) => count(Some(0)),
            Some(errors) => errors.iter().for_each(|code| count(Some(*code))),
        }
    }

    /// Like [`Metrics::count_kafka_response`] without errors, which needs no lookup.
    pub fn count_kafka_success(&self, api: &KafkaApiMetrics) {
        api.successes.get_or_init(|| self.kafka_responses.for_key(&(api.name, Some(0)))).increment(1);
    }

    /// Counts a client that failed to connect or to authenticate, and warns at most once a minute.
    pub fn handshake_failed(&self, address: impl std::fmt::Display, why: &str) {
        self.handshakes_failed.increment(1);
        match self.handshake_log.try_log() {
            Some(not_logged) => tracing::warn!(%address, why, not_logged, "a client's handshake failed"),
            None => tracing::debug!(%address, why, "a client's handshake failed"),
        }
    }

    /// Renders all metrics in Prometheus's text format.
    pub fn render(&self) -> String {
        self.handle.render()
    }

    /// Folds histogram samples into their buckets. Must be called every few seconds, or the samples pile up.
    pub fn run_upkeep(&self) {
        self.handle.run_upkeep();
    }
}

struct Registry(PrometheusRecorder);

const RECORDER_METADATA: Metadata<'static> = Metadata::new("quire", Level::INFO, Some(module_path!()));

impl Registry {
    fn counter(&self, metric: &Metric) -> Counter {
        self.0.describe_counter(metric.name.into(), Some(metric.unit), metric.help.into());
        self.0.register_counter(&Key::from_static_name(metric.name), &RECORDER_METADATA)
    }

    fn gauge(&self, metric: &Metric) -> Gauge {
        self.0.describe_gauge(metric.name.into(), Some(metric.unit), metric.help.into());
        self.0.register_gauge(&Key::from_static_name(metric.name), &RECORDER_METADATA)
    }

    fn histogram(&self, metric: &Metric) -> Histogram {
        self.0.describe_histogram(metric.name.into(), Some(metric.unit), metric.help.into());
        self.0.register_histogram(&Key::from_static_name(metric.name), &RECORDER_METADATA)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_rendered_with_their_help() {
        let metrics = Metrics::register();
        metrics.produce_batches.increment(3);
        metrics.connections.set(1);
        metrics.produce_seconds.record(0.003);
        let text = metrics.render();
        assert!(text.contains("quire_produce_batches_total 3"), "{text}");
        assert!(text.contains("quire_connections 1"), "{text}");
        assert!(text.contains("# HELP quire_produce_seconds Time from the arrival"), "{text}");
        assert!(text.contains("quire_produce_seconds_bucket{le=\"0.004\"} 1"), "{text}");
    }

    #[test]
    fn brokers_in_one_process_have_separate_metrics() {
        let first = Metrics::register();
        let second = Metrics::register();
        first.requests.increment(1);
        assert!(second.render().contains("quire_requests_total 0"));
    }
}
