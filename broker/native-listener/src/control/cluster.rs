//! Messages about brokers, and the placement of replicas and leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::Level;
use quire_engine::controller::brokers::usage::DiskSpace;
use quire_engine::controller::image::events::Event;
use quire_engine::controller::image::{self, BrokerState};
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_handlers::group_gaps::losses::LossFinding;
use quire_handlers::status::{self, BrokerCounts, Status};
use quire_handlers::{cluster, findings, join};
use quire_host::clock::Clock;
use quire_node::config::KafkaSecurity;
use quire_node::findings::{Finding, event_detail};
use quire_node::health_checks::Severity;
use quire_node::tls::expiry::CertificateRole;
use quire_protocol::advice::Sentence;
use quire_protocol::release::OLDEST_SUPPORTED;
use quire_protocol::rpc::control::{
    self, BrokerStatus, ClusterStatusResponse, CreateJoinTokenRequest, CreateJoinTokenResponse,
    DescribeClusterResponse, DrainBrokerRequest, DrainBrokerResponse, PartitionMove, PlanRebalanceRequest,
    PlanRebalanceResponse, ReassignRequest, ReassignResponse, RemoveBrokerRequest, RemoveBrokerResponse,
    SuspectReplica,
};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex};
use quire_shard::error::Result;

use super::values::{broker_ids, encode_partition};

/// The maximum number of suspect replicas listed in one response. The total count is always reported.
const SUSPECTS_LISTED_MAX: usize = 100;

pub(super) fn describe(context: &Context) -> DescribeClusterResponse {
    let image = context.image();
    let brokers = image.brokers().map(describe_broker);
    DescribeClusterResponse {
        cluster_id: context.identity.cluster_id.clone(),
        // 0 while there is no active controller.
        controller_id: context.cluster.controller().map_or(0, |broker| broker.0),
        brokers: brokers.collect(),
    }
}

pub(super) async fn status(
    caller: &Caller,
    request: control::ClusterStatusRequest,
) -> Result<ClusterStatusResponse> {
    let live_voters = if request.probe_voters { status::live_voters(caller).await? } else { Vec::new() };
    let Status {
        image,
        quorum,
        counts,
        suspects,
        suspect_count,
        cannot_write,
        clock_ahead_ms,
        disk,
        conditions,
        events,
        losses,
    } = status::status(caller).await?;
    let brokers_of = |nodes: &BTreeMap<u64, BrokerId>| {
        let brokers = nodes.values().map(|broker| broker.0).collect_set();
        brokers.into_iter().collect()
    };
    let brokers = image
        .brokers()
        .map(|broker| broker_status(broker, counts.brokers.get(&broker.id).copied().unwrap_or_default()));
    let shown = suspects.iter().take(SUSPECTS_LISTED_MAX).map(|suspect| {
        let (why, advice) = suspect.why.clone().encode();
        SuspectReplica { topic: suspect.topic.to_string(), partition: suspect.partition.0, why, advice }
    });
    let listeners = &caller.context.settings.kafka.listen;
    let is_plaintext =
        |name: &str| listeners.iter().any(|own| own.name == name && own.security == KafkaSecurity::Plaintext);
    let kafka_addresses = image.brokers().flat_map(|broker| {
        broker.kafka.iter().map(|address| control::KafkaAddress {
            broker_id: broker.id.0,
            listener: address.listener.clone(),
            host: address.host.clone(),
            port: address.port.into(),
            is_plaintext: is_plaintext(&address.listener),
        })
    });
    Ok(ClusterStatusResponse {
        cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
        controller_id: caller.context.cluster.controller().map(|broker| broker.0),
        has_lost_controller: caller.context.cluster.has_lost_controller(),
        controller_term: quorum.term,
        voters: brokers_of(&quorum.voters),
        live_voters: live_voters.iter().map(|voter| voter.0).collect(),
        learners: brokers_of(&quorum.learners),
        brokers: brokers.collect(),
        partitions: counts.partitions,
        under_replicated: counts.under_replicated,
        offline: counts.offline,
        recovering: counts.recovering,
        reassigning: counts.reassigning,
        unbalanced: counts.unbalanced,
        suspect_count: suspect_count as u32,
        suspects: shown.collect(),
        answered_by: caller.context.identity.broker.0,
        cannot_write: cannot_write.unwrap_or_default(),
        clock_ahead_ms,
        details: Some(broker_details(&caller.context, disk.unwrap_or_default())),
        findings: events
            .into_iter()
            .map(encode_event)
            .chain(losses.into_iter().map(encode_loss))
            .chain(conditions.into_iter().map(encode_condition))
            .collect(),
        kafka_addresses: kafka_addresses.collect(),
        feature_level: Some(control::FeatureLevel {
            supported: image.supported_level().0,
            required: image.level().0,
            oldest_rollback: (image.level() <= Level::FLOOR).then(|| OLDEST_SUPPORTED.to_string()),
        }),
    })
}

fn encode_condition(Finding { check, summary, detail }: Finding) -> control::Finding {
    let severity = match check.severity() {
        Severity::Info => control::Severity::Info,
        Severity::Warning => control::Severity::Warning,
        Severity::Error => control::Severity::Error,
        Severity::Event => control::Severity::Event,
    };
    let (detail, advice) = detail.encode();
    control::Finding {
        summary,
        detail,
        advice,
        needs_action: check.severity().needs_action(),
        check: check.name().to_owned(),
        severity: severity.into(),
        ..control::Finding::default()
    }
}

fn encode_loss(LossFinding { finding, group, at }: LossFinding) -> control::Finding {
    control::Finding {
        group: group.as_deref().map(str::to_owned),
        event_at: Some(at.0),
        ..encode_condition(finding)
    }
}

fn encode_event(event: Event) -> control::Finding {
    let is_stored = event.number > 0;
    let (detail, advice) = event_detail(&event).encode();
    control::Finding {
        summary: event.summary,
        detail,
        advice,
        needs_action: true,
        check: event.check,
        severity: control::Severity::Event.into(),
        event_number: is_stored.then_some(event.number),
        event_at: is_stored.then_some(event.at.0),
        group: None,
    }
}

pub(super) async fn dismiss_events(
    caller: &Caller,
    request: control::DismissEventsRequest,
) -> Result<control::DismissEventsResponse> {
    findings::dismiss(caller, request.numbers.into_iter().collect_set()).await?;
    Ok(control::DismissEventsResponse {})
}

pub(super) async fn check_in_sync(caller: &Caller) -> Result<control::CheckInSyncResponse> {
    let (waiting_for, warnings) = status::check_safe_to_stop(caller).await?;
    let (waiting_for, advice) = waiting_for.map(Sentence::encode).unzip();
    Ok(control::CheckInSyncResponse { waiting_for, warnings, advice: advice.flatten() })
}

pub(super) async fn create_join_token(
    caller: &Caller,
    request: CreateJoinTokenRequest,
) -> Result<CreateJoinTokenResponse> {
    let token = join::create_token(caller, Duration::from_millis(request.age_ms)).await?;
    Ok(CreateJoinTokenResponse { token: token.to_string() })
}

pub(super) async fn drain_broker(
    caller: &Caller,
    request: DrainBrokerRequest,
) -> Result<DrainBrokerResponse> {
    let broker = BrokerId(request.broker_id);
    let leaderships = match request.undo {
        true => cluster::undrain(caller, broker).await.map(|()| 0)?,
        false => cluster::drain(caller, broker, request.is_kept).await?,
    };
    Ok(DrainBrokerResponse { leaderships })
}

pub(super) async fn remove_broker(
    caller: &Caller,
    request: RemoveBrokerRequest,
) -> Result<RemoveBrokerResponse> {
    cluster::remove_broker(caller, BrokerId(request.broker_id)).await.map(|()| RemoveBrokerResponse {})
}

pub(super) async fn plan_rebalance(
    caller: &Caller,
    request: &PlanRebalanceRequest,
) -> Result<PlanRebalanceResponse> {
    let without = request.without.iter().copied().map(BrokerId).collect_set();
    let planned = match request.is_executed {
        true => cluster::begin_rebalance(caller, without).await?,
        false => cluster::plan_rebalance(caller, without).await?,
    };
    let image = caller.image();
    let moves = planned.moves.into_iter().filter_map(|planned| {
        Some(PartitionMove {
            topic: image.topic(planned.partition.topic)?.name.to_string(),
            partition: planned.partition.partition.0,
            from: broker_ids(&planned.from),
            to: broker_ids(&planned.to),
        })
    });
    let loads = planned.before.iter().zip(planned.after.values()).map(|((broker, before), after)| {
        control::BrokerLoad {
            broker_id: broker.0,
            replicas_before: before.replicas,
            replicas_after: after.replicas,
            bytes_before: before.bytes,
            bytes_after: after.bytes,
        }
    });
    Ok(PlanRebalanceResponse { moves: moves.collect(), loads: loads.collect() })
}

pub(super) async fn reassign(caller: &Caller, request: ReassignRequest) -> Result<ReassignResponse> {
    let replicas = (!request.give_up).then(|| request.replicas.into_iter().map(BrokerId).collect());
    let state =
        cluster::reassign(caller, &request.topic, PartitionIndex(request.partition), replicas).await?;
    Ok(ReassignResponse { partition: Some(encode_partition(&state)) })
}

fn broker_details(context: &Context, disk: DiskSpace) -> control::BrokerDetails {
    let expiries = context.features.certificates.expiries();
    let chain = [CertificateRole::Broker, CertificateRole::Issuer].into_iter();
    control::BrokerDetails {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk_size_bytes: disk.size_bytes,
        disk_free_bytes: disk.free_bytes,
        wall_clock: context.clock.now().wall.0,
        certificate_expires_at: chain
            .filter_map(|role| expiries.expires_at(role))
            .min()
            .map_or(0, |end| end.0),
        authority_expires_at: expiries.expires_at(CertificateRole::Authority).map_or(0, |end| end.0),
        uptime_ms: Some(context.features.status.started_at.elapsed().as_millis() as u64),
        returns_leaders: context.settings.cluster.leader_return.is_some(),
    }
}

fn broker_status(broker: &image::Broker, counts: BrokerCounts) -> BrokerStatus {
    let BrokerCounts { replicas, in_sync, leads, preferred } = counts;
    let described = describe_broker(broker);
    let state = described.state;
    BrokerStatus { broker: Some(described), epoch: broker.epoch, state, replicas, in_sync, leads, preferred }
}

fn describe_broker(broker: &image::Broker) -> control::Broker {
    let state = match broker.state {
        BrokerState::Unfenced => control::BrokerState::Unfenced,
        BrokerState::Draining | BrokerState::Relieved => control::BrokerState::Draining,
        BrokerState::Fenced => control::BrokerState::Fenced,
    };
    control::Broker {
        id: broker.id.0,
        host: broker.host.clone(),
        port: broker.port.into(),
        rack: broker.rack.clone(),
        state: state.into(),
    }
}
