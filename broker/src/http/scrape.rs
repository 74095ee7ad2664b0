//! `/metrics`: the counters, and the state that is looked up for each scrape.
//!
//! Each broker reports what it has first hand: its replicas, the groups that it coordinates, and, while it is the active controller,
//! the state of the cluster. The rules in `config/monitoring` join these, for example into a follower's lag.

use std::cmp::Reverse;
use std::sync::Arc;

use quire_base::tasks::blocking;
use quire_engine::controller::Image;
use quire_engine::controller::image::{Partition, Topic};
use quire_engine::group::description::GroupOffsets;
use quire_handlers::context::Context;
use quire_handlers::findings;
use quire_handlers::group_gaps::losses::{LostRecords, lost_records};
use quire_handlers::group_lag::{TopicLag, TopicLetters, current_lags};
use quire_handlers::resources::user_expiries;
use quire_handlers::share::refused_copies;
use quire_handlers::status::suspect_replicas;
use quire_handlers::throttle::{self, Usage};
use quire_host::clock::Clock;
use quire_kafka_listener::outcomes::code_name;
use quire_node::findings::Finding;
use quire_node::health_checks::{Check, Severity};
use quire_node::process;
use quire_node::tls::expiry::{CertificateRole, Expiries};
use quire_protocol::quota::QuotaKind;
use quire_protocol::{Timestamp, limits};
use quire_services::metrics::Page;
use quire_services::mirror::monitor::SourceSummary;
use quire_services::transactions::TransactionCounts;
use quire_shard::PartitionHandle;
use quire_shard::PartitionState;

pub(super) async fn scrape(context: Arc<Context>) -> Page {
    let measured = current_lags(&context).await;
    // One more than is shown, so that the excess is reported.
    let coordinated = context.features.coordinators.committed_offsets(limits::METRIC_SERIES_MAX + 1).await;
    let transactions = context.features.transactions.counts().await;
    let group_findings = refused_copies::findings(&context, |_, _| true).await;
    let lost = lost_records(&context, &context.metadata.image()).await;
    blocking(move || {
        let image = context.metadata.image();
        update_gauges(&context);
        let mut page = Page::appending_to(context.metrics.render());
        write_broker_metrics(&mut page, &context);
        write_findings(&mut page, &context, &image, group_findings, lost.len());
        write_path_metrics(&mut page, &context);
        write_resource_metrics(&mut page, &context);
        write_traffic_metrics(&mut page, &context, &image);
        write_quota_metrics(&mut page, &context);
        write_replica_metrics(&mut page, &context, &image);
        write_open_transaction_age(&mut page, &context);
        write_hanging_transactions(&mut page, &context, &image);
        write_group_metrics(&mut page, &coordinated, &image);
        write_loss_metrics(&mut page, &lost);
        write_share_metrics(&mut page, &coordinated, &image, context.clock.now().timestamp);
        write_lag_metrics(&mut page, &measured.lags, &image);
        write_letter_metrics(&mut page, &measured.letters);
        write_archive_metrics(&mut page, &context, &image);
        write_mirror_metrics(&mut page, &context);
        write_transaction_counts(&mut page, &transactions);
        if context.cluster.is_controller() {
            write_member_metrics(&mut page, &context, &image);
            write_partition_health(&mut page, &image);
        }
        page
    })
    .await
}

/// Sets the gauges that are looked up rather than counted.
fn update_gauges(context: &Context) {
    let partitions = context.partitions.open_handles();
    // Deleting a damaged topic ends its alerts, although its replicas stay for a while.
    let image = context.image();
    let mut states = context.partitions.states();
    states.retain(|(id, _)| !image.is_soft_deleted(id.topic));
    let live = partitions.iter().filter(|partition| !image.is_soft_deleted(partition.id().topic));
    let count =
        |is_meant: fn(&PartitionState) -> bool| states.iter().filter(|(_, state)| is_meant(state)).count();
    let impaired = count(|state| !matches!(state, PartitionState::Online | PartitionState::Opening));
    let corrupt =
        count(|state| matches!(state, PartitionState::Corrupt { .. } | PartitionState::Lost { .. }));
    let bytes: u64 = partitions.iter().map(|partition| partition.reader().size_bytes()).sum();
    let metrics = &context.metrics;
    metrics.partitions.set(partitions.len() as f64);
    metrics.partitions_impaired.set(impaired as f64);
    metrics.partitions_corrupt.set(corrupt as f64);
    metrics.log_holes.set(live.map(|partition| partition.holes().offsets.len()).sum::<usize>() as f64);
    metrics.log_bytes.set(bytes as f64);
    metrics.shard_queue_events.set(context.partitions.queued_requests() as f64);
    metrics.streams.set(context.streams.count() as f64);
    metrics.connections.set(context.connections.count() as f64);
    metrics.process_cpu_seconds.set(process::cpu_seconds());
    metrics.cannot_write.set(f64::from(u8::from(context.partitions.health().write_blocker().is_some())));
    let slowness = context.cluster.slowness();
    metrics.slow_seconds.set(slowness.map_or(0.0, |it| it.time.as_secs_f64()));
    metrics.slow_peers_seconds.set(slowness.map_or(0.0, |it| it.peers.as_secs_f64()));
    metrics.clock_wrong_by_seconds.set(context.clock.wrong_by_ms().unwrap_or(0) as f64 / 1000.0);
    if let Some(memory) = process::memory() {
        metrics.process_memory.set(memory.resident as f64);
        metrics.process_anonymous_memory.set(memory.anonymous as f64);
    }
    metrics.produce_memory_free.set((context.memory.produce.size() - context.memory.produce.used()) as f64);
}

fn write_broker_metrics(page: &mut Page, context: &Context) {
    page.add_family("quire_broker_info", "1, with the broker's identity in the labels.").add(
        &[
            ("broker", &context.identity.broker),
            ("cluster_id", &context.identity.cluster_id),
            ("rack", &context.settings.broker.rack),
            ("version", &env!("CARGO_PKG_VERSION")),
        ],
        1,
    );
    let now = context.clock.now().wall.0 as f64 / 1000.0;
    page.add_scalar("quire_time_seconds", "The broker's wall clock, since 1970.", now);
    let help = "1 if this broker is the active controller and has a quorum.";
    page.add_scalar("quire_controller_active", help, u8::from(context.cluster.is_controller()));
    page.add_scalar(
        "quire_controller_term",
        "The election term of the metadata log.",
        context.metadata.quorum().term,
    );
    let mut family =
        page.add_family("quire_peer_round_trip_seconds", "Smoothed round trip to another broker.");
    for (peer, time) in context.cluster.round_trips() {
        family.add(&[("peer", &peer)], time.as_secs_f64());
    }
    let limit = context.settings.cluster.round_trip_max.as_secs_f64();
    page.add_scalar("quire_peer_round_trip_limit_seconds", "The setting cluster.round_trip_ms_max.", limit);
    write_certificates(page, &context.features.certificates.expiries());
}

fn write_certificates(page: &mut Page, expiries: &Expiries) {
    let mut family = page.add_family(
        "quire_certificate_expiry_seconds",
        "When the first certificate of a kind expires, since 1970: broker, issuer, client_authority or authority.",
    );
    for role in CertificateRole::ALL {
        if let Some(at) = expiries.expires_at(role) {
            family.add(&[("certificate", &role.label())], at.0 / 1000);
        }
    }

    let mut family = page.add_family(
        "quire_certificate_overdue_seconds",
        "When the renewal of the first certificate of a kind becomes overdue, since 1970.",
    );
    for role in CertificateRole::ALL {
        if let Some(at) = expiries.overdue_at(role) {
            family.add(&[("certificate", &role.label())], at.0 / 1000);
        }
    }
}

/// Every check has a series, so that a rule can tell "no finding" from "no data".
fn write_findings(
    page: &mut Page,
    context: &Context,
    image: &Image,
    mut conditions: Vec<Finding>,
    groups_with_losses: usize,
) {
    conditions.extend(findings::conditions(context, image, |_, _| true));
    let events = findings::events(context, image, |_, _| true);
    let count = |check: Check| match check {
        Check::CannotWrite => usize::from(context.partitions.health().write_blocker().is_some()),
        Check::GroupLostRecords => groups_with_losses,
        Check::ClockWrong => usize::from(context.clock.wrong_by_ms().is_some()),
        Check::ReplicasSuspect => suspect_replicas(context, image).len(),
        _ if check.severity() == Severity::Event => {
            events.iter().filter(|event| event.check == check.name()).count()
        }
        _ => conditions.iter().filter(|finding| finding.check == check).count(),
    };
    let mut family = page.add_family("quire_findings", "Findings that this broker reports, by check.");
    for check in Check::ALL {
        family.add(&[("check", &check.name()), ("severity", &check.severity().name())], count(*check));
    }

    let help = "Lines that the process left out of its log, because the log's reader was too slow.";
    page.add_scalar("quire_log_lines_dropped_total", help, quire_base::log_queue::dropped_lines());
}

fn write_path_metrics(page: &mut Page, context: &Context) {
    let paths = context.cluster.peer_paths();
    let help =
        "The largest UDP payload that reaches another broker: the path's MTU less 28 bytes, or 48 with IPv6.";
    let mut family = page.add_family("quire_peer_mtu_bytes", help);
    for (peer, path) in &paths {
        path.datagram_bytes.into_iter().for_each(|bytes| family.add(&[("peer", peer)], bytes));
    }
    let mut family = page.add_family("quire_peer_sent_packets_total", "Packets sent to another broker.");
    paths.iter().for_each(|(peer, path)| family.add(&[("peer", peer)], path.sent_packets));
    let help = "Packets to another broker that were lost, in the network or in a full socket buffer.";
    let mut family = page.add_family("quire_peer_lost_packets_total", help);
    paths.iter().for_each(|(peer, path)| family.add(&[("peer", peer)], path.lost_packets));
}

fn write_resource_metrics(page: &mut Page, context: &Context) {
    if let Some(disk) = process::disk_space(&context.settings.broker.data_dir) {
        page.add_scalar(
            "quire_disk_size_bytes",
            "Size of the data directory's file system.",
            disk.size_bytes,
        );
        page.add_scalar(
            "quire_disk_free_bytes",
            "Free space on the data directory's file system.",
            disk.free_bytes,
        );
    }
    if let Some((open, limit)) = process::open_files() {
        page.add_scalar("quire_process_open_files", "File descriptors in use.", open);
        page.add_scalar(
            "quire_process_open_files_limit",
            "File descriptors that the process may use.",
            limit,
        );
    }
    let help = "Processor time of the broker's process since its start, user and system.";
    page.add_scalar("quire_process_cpu_seconds_total", help, process::cpu_seconds());
    if let Some(bytes) = process::written_bytes() {
        let help = "Bytes that the broker's process has caused to be written to devices, in whole pages.";
        page.add_scalar("quire_process_written_bytes_total", help, bytes);
    }
    let help = "Processor time of a shard, on its own thread and on the network's threads.";
    let mut family = page.add_family("quire_shard_cpu_seconds_total", help);
    for (shard, seconds) in process::thread_cpu_seconds("shard-") {
        let borrowed =
            shard.parse().ok().and_then(|shard| context.partitions.router().time_on_network_threads(shard));
        family.add(&[("shard", &shard)], seconds + borrowed.unwrap_or_default().as_secs_f64());
    }
    let budgets = [
        ("produce", &context.memory.produce),
        ("cold_read", &context.memory.cold_read),
        ("control", &context.memory.rpc),
    ];
    let mut budgets = budgets.map(|(name, budget)| (name, (budget.size(), budget.used()))).to_vec();
    budgets.extend(context.features.archive.reader.memory_bytes().map(|bytes| ("archive_cache", bytes)));
    let mut family = page.add_family(
        "quire_memory_budget_bytes",
        "Size of a memory budget: produce, cold_read, control or archive_cache.",
    );
    for &(name, (size, _)) in &budgets {
        family.add(&[("budget", &name)], size);
    }
    let mut family =
        page.add_family("quire_memory_used_bytes", "The part of a memory budget that is in use.");
    for (name, (_, used)) in budgets {
        family.add(&[("budget", &name)], used);
    }
}

fn write_traffic_metrics(page: &mut Page, context: &Context, image: &Image) {
    let metrics = &context.metrics;
    for (name, help, counters) in [
        (
            "quire_topic_produce_bytes_total",
            "Bytes of batches received for a topic.",
            &metrics.topic_produce_bytes,
        ),
        (
            "quire_topic_consume_bytes_total",
            "Bytes of a topic read for consumers.",
            &metrics.topic_consume_bytes,
        ),
    ] {
        let mut family = page.add_family(name, help);
        for (topic, bytes) in
            counters.values().into_iter().filter_map(|(id, bytes)| Some((image.topic(id)?, bytes)))
        {
            family.add(&[("topic", &topic.name)], bytes);
        }
    }
    let mut family =
        page.add_family("quire_principal_produce_bytes_total", "Bytes of batches received from a user.");
    for (principal, bytes) in metrics.principal_produce_bytes.values() {
        family.add(&[("principal", &principal)], bytes);
    }
    let help = "Requests of Kafka's clients, once for each error code in the response; NONE without an error, \
        CLOSED if the connection was closed instead.";
    let mut family = page.add_family("quire_kafka_responses_total", help);
    for ((api, code), count) in metrics.kafka_responses.values() {
        family.add(&[("api", &api), ("code", &code_name(code))], count);
    }
    let mut family =
        page.add_family("quire_native_connections", "Open connections of native clients, by transport.");
    for (transport, connections) in [("tcp", &context.tcp_connections), ("quic", &context.quic_connections)] {
        family.add(&[("transport", &transport)], connections.count());
    }
    let help = "Responses to native control requests, by kind and error code; OK without an error.";
    let mut family = page.add_family("quire_responses_total", help);
    for ((kind, code), count) in metrics.responses.values() {
        family.add(&[("kind", &kind), ("code", &code)], count);
    }
    let mut family = page.add_family(
        "quire_produce_errors_total",
        "Native produce streams that were refused or ended with an error, by error code.",
    );
    for (code, count) in metrics.produce_errors.values() {
        family.add(&[("code", &code)], count);
    }
}

/// The throttled meters come first, because the last series may be omitted. A label is empty if several names share the meter.
fn write_quota_metrics(page: &mut Page, context: &Context) {
    let all = throttle::usage(context);
    let mut each = |name, help, value: fn(&Usage) -> Option<f64>| {
        let mut family = page.add_family(name, help);
        // An empty client id would have the labels of its user's shared meter.
        for usage in &all {
            let user = usage.key.user.as_deref().unwrap_or_default();
            let client_id =
                usage.key.client_id.as_deref().map_or("", |id| if id.is_empty() { "(empty)" } else { id });
            if let Some(value) = value(usage) {
                family.add(
                    &[("quota", &usage.key.kind.key()), ("principal", &user), ("client_id", &client_id)],
                    value,
                );
            }
        }
    };
    each("quire_quota_limit", "A quota that is in use: bytes per second, or connections.", |it| {
        Some(it.limit as f64)
    });
    each("quire_quota_used", "Bytes per second over the last five seconds, or open connections.", |it| {
        Some(it.used as f64)
    });
    each(
        "quire_quota_throttled_seconds_total",
        "Time that the clients of a quota were over their rate.",
        |it| (it.key.kind != QuotaKind::Connections).then_some(it.throttled_time.as_secs_f64()),
    );
    each("quire_quota_refused_connections_total", "Connections refused because of a quota.", |it| {
        (it.key.kind == QuotaKind::Connections).then_some(it.refused_connections as f64)
    });
}

fn write_replica_metrics(page: &mut Page, context: &Context, image: &Image) {
    let all = context.partitions.open_handles();
    let mut named: Vec<_> = all
        .iter()
        .filter_map(|it| Some((&image.topic(it.id().topic)?.name, it.id().partition, it)))
        .collect();
    // Sorted, so that each scrape omits the same series when there are too many.
    named.sort_unstable_by_key(|(topic, partition, _)| (*topic, *partition));
    let mut each = |name, help, value: fn(&PartitionHandle) -> u64| {
        let mut family = page.add_family(name, help);
        for (topic, partition, log) in &named {
            family.add(&[("topic", topic), ("partition", partition)], value(log));
        }
    };
    each(
        "quire_replica_start_offset",
        "A replica's log start offset. With an archive, it is that of the oldest archived record.",
        |it| it.log_start().0,
    );
    each("quire_replica_high_watermark", "A replica's high watermark.", |it| it.reader().high_watermark().0);
    each("quire_replica_end_offset", "A replica's log end offset.", |it| it.reader().end_offset().0);
    each("quire_replica_bytes", "A replica's size.", |it| it.reader().size_bytes());
    let most = all.iter().map(|replica| replica.reader().segment_count()).max().unwrap_or(0);
    page.add_scalar(
        "quire_log_segments_max",
        "The highest number of segments of a replica on this broker.",
        most,
    );
    page.add_scalar(
        "quire_log_segments_limit",
        "Segments at which a replica takes no more records.",
        limits::SEGMENTS_MAX,
    );
}

fn write_archive_metrics(page: &mut Page, context: &Context, image: &Image) {
    let Some(summary) = context.features.archive.summarize(image) else { return };
    page.add_scalar(
        "quire_archive_bytes",
        "Archived bytes of the partitions that this broker leads.",
        summary.bytes,
    );
    let help =
        "Committed offsets that wait for their upload, summed over the partitions that this broker leads.";
    page.add_scalar("quire_archive_lag_records", help, summary.lag_records);
    let help =
        "The longest time that a record has waited for its upload beyond its topic's archive.interval.ms.";
    page.add_scalar("quire_archive_overdue_seconds", help, summary.overdue.as_secs_f64());
    let help = "1 if this broker's requests to the bucket fail, or it has no archive.url.";
    page.add_scalar("quire_archive_bucket_failing", help, u8::from(summary.bucket.failure.is_some()));
    let (age, overdue) = summary.point_age.unwrap_or_default();
    let help =
        "On the controller: the age of the oldest topic in the newest restore point. Other brokers report 0.";
    page.add_scalar("quire_archive_restore_point_age_seconds", help, age.as_secs_f64());
    let help =
        "On the controller: the most by which a topic's restore point is older than its archive.interval.ms.";
    page.add_scalar("quire_archive_restore_point_overdue_seconds", help, overdue.as_secs_f64());
    let help = "On the controller: running copies of this cluster, and clusters restored from it. Nothing is deleted while there is one.";
    page.add_scalar("quire_archive_other_clusters", help, summary.other_users);
    let help = "Partitions that this broker leads, and whose archive does not advance.";
    let mut blocked = page.add_family("quire_archive_blocked_partitions", help);
    for (cause, count) in summary.blocked {
        blocked.add(&[("cause", &cause)], count);
    }
    let mut requests = page.add_family(
        "quire_archive_requests_total",
        "Requests to the bucket. Retries and a list's pages count once.",
    );
    for (operation, count) in summary.bucket.requests {
        requests.add(&[("operation", &operation)], count);
    }
}

fn write_mirror_metrics(page: &mut Page, context: &Context) {
    let sources = context.features.mirrors.summaries.borrow().clone();
    let mut each = |name, help, value: fn(&SourceSummary) -> f64| {
        let mut family = page.add_family(name, help);
        for (source, summary) in &sources {
            family.add(&[("source", source)], value(summary));
        }
    };
    let help = "Mirrored partitions that this broker leads, until their promotion.";
    each("quire_mirror_partitions", help, |it| it.partitions as f64);
    let help = "Mirrored partitions that this broker leads, and that cannot be copied exactly.";
    each("quire_mirror_halted_partitions", help, |it| it.halted as f64);
    let help = "Offsets that the source is known to hold beyond the copy, summed over the partitions that this broker leads.";
    each("quire_mirror_lag_records", help, |it| it.lag_records as f64);
    let help = "Time since the slowest of this broker's copies was complete, halted ones aside. It grows while the source is down.";
    each("quire_mirror_lag_seconds", help, |it| it.lag.as_secs_f64());
    let help = "Time since this broker last copied the offsets of all the groups that it coordinates.";
    each("quire_mirror_group_offsets_age_seconds", help, |it| it.group_offsets_age.as_secs_f64());
    let help = "How far back a forced promotion would go now. The highest value among the brokers counts.";
    each("quire_mirror_failover_loss_seconds", help, |it| it.failover_loss.as_secs_f64());
    let help = "Topics that are missing or stale, lack partitions or keep less than the source's, plus 1 if it hides groups.";
    each("quire_mirror_omissions", help, |it| it.omissions() as f64);
}

fn write_transaction_counts(page: &mut Page, counts: &TransactionCounts) {
    let help = "Transactions that this broker's coordinators have committed.";
    page.add_scalar("quire_transaction_commits_total", help, counts.commits);
    let help = "Transactions that this broker's coordinators have aborted, timeouts included.";
    page.add_scalar("quire_transaction_aborts_total", help, counts.aborts);
    let help = "Transactions that this broker's coordinators have aborted at their timeout.";
    page.add_scalar("quire_transaction_timeouts_total", help, counts.timeouts);
    let help = "Transactions of this broker's coordinators that are open, or wait for their markers.";
    page.add_scalar("quire_transactions_open", help, counts.open);
}

fn write_open_transaction_age(page: &mut Page, context: &Context) {
    let led = context.partitions.open_handles().into_iter().filter(|partition| partition.role().is_leading);
    let oldest =
        led.filter_map(|partition| Some(partition.reader().open_transactions().first()?.started_at)).min();
    let age_ms =
        oldest.map_or(0, |started_at| context.clock.now().wall.0.saturating_sub(started_at.0).max(0));
    page.add_scalar(
        "quire_open_transaction_age_seconds_max",
        "Age of the oldest open transaction in the partitions that this broker leads; 0 without one.",
        age_ms as f64 / 1000.0,
    );
}

fn write_hanging_transactions(page: &mut Page, context: &Context, image: &Image) {
    let help = "1 for each transaction that is open in a partition or group that this broker leads, and that no coordinator will end.";
    let mut family = page.add_family("quire_transaction_hanging", help);
    for hanging in context.features.transactions.hanging.borrow().iter() {
        let Some(topic) = image.topic(hanging.partition.topic) else { continue };
        let partition = hanging.partition.partition.to_string();
        let producer = hanging.producer.to_string();
        let group = hanging.group().unwrap_or_default();
        family.add(
            &[
                ("topic", &topic.name),
                ("partition", &partition),
                ("producer_id", &producer),
                ("group", &group),
            ],
            1,
        );
    }
}

fn write_group_metrics(page: &mut Page, groups: &[GroupOffsets], image: &Image) {
    let mut family = page.add_family("quire_group_members", "Members of a group.");
    for GroupOffsets { group, members, .. } in groups {
        family.add(&[("group", group)], members);
    }
    let mut family =
        page.add_family("quire_group_paused", "1 for a paused group, with the user who paused it.");
    for GroupOffsets { group, paused_by, .. } in groups {
        paused_by.iter().for_each(|principal| family.add(&[("group", group), ("principal", principal)], 1));
    }
    let mut family =
        page.add_family("quire_group_committed_offset", "The next offset that a group will process.");
    for GroupOffsets { group, offsets, .. } in groups {
        for (id, offset) in offsets {
            let Some(topic) = image.topic(id.topic) else { continue };
            family.add(&[("group", group), ("topic", &topic.name), ("partition", &id.partition)], offset.0);
        }
    }
}

fn write_loss_metrics(page: &mut Page, groups: &[LostRecords]) {
    let help =
        "Offsets that a group has passed without processing their records, until the loss is dismissed.";
    let mut family = page.add_family("quire_group_lost_records", help);
    for LostRecords { group, topics, .. } in groups {
        for (topic, records) in topics {
            family.add(&[("group", group), ("topic", topic)], records);
        }
    }
}

fn write_share_metrics(page: &mut Page, groups: &[GroupOffsets], image: &Image, now: Timestamp) {
    let help = "Records after a share group's start offset that are finished.";
    let mut family = page.add_family("quire_share_finished_records", help);
    for GroupOffsets { group, shares, .. } in groups {
        for (id, state) in shares {
            let Some(topic) = image.topic(id.topic) else { continue };
            let records = state.finished_count();
            family.add(&[("group", group), ("topic", &topic.name), ("partition", &id.partition)], records);
        }
    }
    let counts = Vec::from_iter(groups.iter().flat_map(|GroupOffsets { group, given_up, .. }| {
        given_up.iter().filter_map(move |(id, count)| Some((group, &image.topic(*id)?.name, *count)))
    }));
    let help = "Records that reached a share group's delivery limit, since the group's start or last reset.";
    let mut family = page.add_family("quire_share_given_up_records_total", help);
    for &(group, topic, count) in &counts {
        family.add(&[("group", group), ("topic", topic)], count.map_or(0, |it| it.records));
    }
    let help =
        "Time since a record last reached a share group's delivery limit. Other groups have no series.";
    let mut family = page.add_family("quire_share_given_up_age_seconds", help);
    for (group, topic, count) in counts {
        let Some(count) = count else { continue };
        family.add(&[("group", group), ("topic", topic)], now.0.saturating_sub(count.at.0).max(0) / 1000);
    }
}

fn write_lag_metrics(page: &mut Page, lags: &[TopicLag], image: &Image) {
    let mut each = |name, help, lags: &[&TopicLag], value: fn(&TopicLag) -> Option<f64>| {
        let mut family = page.add_family(name, help);
        for lag in lags {
            if let Some((topic, value)) = image.topic(lag.topic).zip(value(lag)) {
                family.add(&[("group", &lag.group), ("topic", &topic.name)], value);
            }
        }
    };
    let mut lags = Vec::from_iter(lags);
    let help = "Time since the oldest record that a group has not processed was appended; 0 without one.";
    each("quire_group_lag_seconds", help, &lags, |lag| lag.is_measured.then_some(lag.age.as_secs_f64()));
    let help = "Offsets from the first record that a group has not processed to the high watermark, summed over partitions.";
    each("quire_group_lag_records", help, &lags, |lag| lag.is_measured.then_some(lag.records as f64));
    lags.sort_by_key(|lag| Reverse(lag.unattended));
    let help = "How long a group without members has had unprocessed records and no commit. Other groups have no series.";
    each("quire_group_unattended_seconds", help, &lags, |lag| Some(lag.unattended?.as_secs_f64()));
    lags.sort_by_key(|lag| Reverse(lag.unmeasured));
    let help = "Partitions that a group's lag omits: they have records and no committed offset, or their leader does not respond.";
    each("quire_group_unmeasured_partitions", help, &lags, |lag| Some(lag.unmeasured.into()));
}

fn write_letter_metrics(page: &mut Page, topics: &[TopicLetters]) {
    let help = "Dead letters that wait for a retry. The group is set if only the name GROUP.dead marks a dead-letter topic.";
    let mut family = page.add_family("quire_dead_letters_outstanding", help);
    for TopicLetters { topic, group, outstanding } in topics {
        family.add(&[("topic", topic), ("group", &group.as_deref().unwrap_or_default())], outstanding);
    }
}

fn write_member_metrics(page: &mut Page, context: &Context, image: &Image) {
    let mut family = page.add_family("quire_broker_fenced", "1 if the controller has fenced a broker.");
    for broker in image.brokers() {
        family.add(&[("broker", &broker.id)], u8::from(!broker.is_active()));
    }
    let voters = context.metadata.quorum().voters;
    let mut family = page.add_family("quire_broker_voter", "1 if a broker votes in the metadata quorum.");
    for broker in image.brokers() {
        family.add(&[("broker", &broker.id)], u8::from(voters.contains_key(&broker.node)));
    }
    let mut family =
        page.add_family("quire_user_expiry_seconds", "When a user's certificate expires, since 1970.");
    for (end, user) in user_expiries(image) {
        family.add(&[("principal", &user)], end.0 / 1000);
    }
}

fn write_partition_health(page: &mut Page, image: &Image) {
    type PartitionPredicate = fn(&Topic, &Partition) -> bool;
    // The worst first, because the last series may be omitted.
    const UNHEALTHY_STATES: [(&str, PartitionPredicate); 4] = [
        ("offline", |_, partition| partition.leader.is_none()),
        ("below_min_in_sync", |topic, it| {
            it.leader.is_some() && it.in_sync.len() < topic.config.min_insync_replicas as usize
        }),
        // A replica that is being added is not missing.
        ("under_replicated", |_, it| it.in_sync.len() + it.adding.len() < it.replicas.len()),
        ("reassigning", |_, partition| partition.is_reassigning()),
    ];
    let all =
        || image.topics().flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
    let mut family = page.add_family(
        "quire_cluster_partitions",
        "Partitions that are offline, below_min_in_sync, under_replicated or reassigning.",
    );
    for (state, is_in) in UNHEALTHY_STATES {
        family.add(&[("state", &state)], all().filter(|(topic, partition)| is_in(topic, partition)).count());
    }
    let mut family = page.add_family(
        "quire_partition_state",
        "1 for each state that a partition is in; healthy ones have none.",
    );
    for (state, is_in) in UNHEALTHY_STATES {
        for (topic, partition) in all().filter(|(topic, partition)| is_in(topic, partition)) {
            family.add(&[("topic", &topic.name), ("partition", &partition.index), ("state", &state)], 1);
        }
    }
}
