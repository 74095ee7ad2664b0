//! Reports on brokers' health and load.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quire_protocol::advice::{Advice, Command, Sentence};
use quire_protocol::rpc::control;
use quire_protocol::{BrokerId, Timestamp};

use super::PartitionMove;
use crate::advice::{self, Audience};

/// A broker's version, disk, clock and certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerDetails {
    /// The id of the broker that these figures describe.
    pub broker: BrokerId,
    /// The version of the broker's software.
    pub version: String,
    /// The size of its data directory's file system; 0 if the system does not report it.
    pub disk_size_bytes: u64,
    /// How many more bytes the broker can write to its disk.
    pub disk_free_bytes: u64,
    /// How far its wall clock is ahead of this machine's, less the time that its response took.
    pub clock_offset_ms: i64,
    /// When the broker's certificate expires.
    pub certificate_expires_at: Timestamp,
    /// When the cluster's certificate authority expires.
    pub authority_expires_at: Timestamp,
    /// How long the broker's process has run.
    pub uptime: Option<Duration>,
    /// Whether the broker, as the controller, gives leaderships back to preferred leaders by itself.
    pub returns_leaders: bool,
}

/// The address at which the clients of one Kafka listener reach a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaAddress {
    /// The broker that advertises the address.
    pub broker: BrokerId,
    /// The listener's name.
    pub listener: String,
    /// A host name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether the listener needs neither TLS nor a login.
    pub is_plaintext: bool,
}

/// Which features a cluster can use, and how far it can be rolled back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureLevel {
    /// The highest feature level that every broker supports.
    pub supported: u32,
    /// The level that a broker needs to read the current metadata.
    pub required: u32,
    /// The oldest release that the current metadata does not rule out; `None` if it rules out every rollback.
    pub oldest_rollback: Option<String>,
}

impl FeatureLevel {
    pub(super) fn new(level: control::FeatureLevel) -> FeatureLevel {
        let control::FeatureLevel { supported, required, oldest_rollback } = level;
        FeatureLevel { supported, required, oldest_rollback }
    }
}

/// A condition that an operator should know about, such as a disk that fills up. The texts are for people and may change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The broker that reports the condition.
    pub reported_by: BrokerId,
    /// The condition in a short sentence.
    pub summary: String,
    /// Current figures, and what to do.
    pub detail: String,
    /// The first command that the detail advises, without flags that select a cluster.
    pub command: Option<Command>,
    /// Whether the cluster is harmed unless a person acts.
    pub needs_action: bool,
    /// The stable name of the check, as in the manual and the metric `quire_findings`.
    pub check: String,
    /// What the finding means for the operator.
    pub severity: Severity,
    /// Of an event that the cluster has stored: the number for [`Admin::dismiss_events`](super::Admin::dismiss_events).
    pub event_number: Option<u64>,
    /// When the cluster stored the event.
    pub event_at: Option<Timestamp>,
    /// Of a group's losses: the group for [`Admin::dismiss_group_losses`](super::Admin::dismiss_group_losses).
    pub group: Option<String>,
}

/// What a [`Finding`] means for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Severity {
    /// A fact that may be intended.
    Info,
    /// A condition that harms no client yet.
    Warning,
    /// A condition that harms the cluster unless a person acts.
    Error,
    /// Records may have been lost or skipped. The cluster reports that until a person dismisses it.
    Event,
}

impl Severity {
    /// Returns the name that the metric `quire_findings` uses.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Error => "error",
            Severity::Event => "event",
        }
    }
}

/// Whether the next broker of a rolling restart may stop. The texts are for people and may change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InSyncCheck {
    /// Why no broker may stop yet; `None` if any one may.
    pub waiting_for: Option<String>,
    /// Warnings about the service that a stop interrupts in any case, such as topics with one replica.
    pub warnings: Vec<String>,
}

/// The moves that even out a cluster, and their result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// The partition reassignments of the plan.
    pub moves: Vec<PartitionMove>,
    /// The load of each broker.
    pub loads: Vec<BrokerLoad>,
}

/// A broker's replicas before and after a plan's moves.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerLoad {
    /// The id of the broker that these figures describe.
    pub broker: BrokerId,
    /// How many replicas the broker holds now.
    pub replicas_before: u32,
    /// How many replicas the broker holds after the moves.
    pub replicas_after: u32,
    /// The total size of the broker's replicas now.
    pub bytes_before: u64,
    /// The total size of the broker's replicas after the moves.
    pub bytes_after: u64,
}

impl BrokerDetails {
    pub(super) fn new(
        broker: BrokerId,
        details: control::BrokerDetails,
        received: SystemTime,
    ) -> BrokerDetails {
        let received_ms = received.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        BrokerDetails {
            broker,
            version: details.version,
            disk_size_bytes: details.disk_size_bytes,
            disk_free_bytes: details.disk_free_bytes,
            clock_offset_ms: details.wall_clock.saturating_sub(received_ms),
            certificate_expires_at: Timestamp(details.certificate_expires_at),
            authority_expires_at: Timestamp(details.authority_expires_at),
            uptime: details.uptime_ms.map(Duration::from_millis),
            returns_leaders: details.returns_leaders,
        }
    }
}

impl Finding {
    pub(super) fn new(reported_by: BrokerId, finding: control::Finding) -> Finding {
        let severity = match finding.severity() {
            control::Severity::Info => Severity::Info,
            control::Severity::Event => Severity::Event,
            _ if finding.needs_action => Severity::Error,
            _ => Severity::Warning,
        };
        let control::Finding {
            summary,
            detail,
            needs_action,
            check,
            event_number,
            event_at,
            advice,
            group,
            ..
        } = finding;
        let detail = Sentence::decode(detail, advice.as_ref());
        let command = detail.commands().next().cloned();
        Finding {
            reported_by,
            summary,
            detail: advice::render(detail, Audience::User),
            command,
            needs_action,
            check,
            severity,
            event_number,
            event_at: event_at.map(Timestamp),
            group,
        }
    }

    /// Creates an error about a broker that only a client can find, such as an address that it cannot reach.
    pub fn of_client(broker: BrokerId, check: &str, summary: String, detail: String) -> Finding {
        let finding = control::Finding {
            summary,
            detail,
            needs_action: true,
            check: check.to_owned(),
            advice: Some(Advice::default()),
            ..control::Finding::default()
        };
        Finding::new(broker, finding)
    }
}

impl KafkaAddress {
    pub(super) fn new(address: &control::KafkaAddress) -> KafkaAddress {
        KafkaAddress {
            broker: BrokerId(address.broker_id),
            listener: address.listener.clone(),
            host: address.host.clone(),
            port: u16::try_from(address.port).unwrap_or_default(),
            is_plaintext: address.is_plaintext,
        }
    }
}

impl BrokerLoad {
    pub(super) fn new(load: control::BrokerLoad) -> BrokerLoad {
        let control::BrokerLoad { broker_id, replicas_before, replicas_after, bytes_before, bytes_after } =
            load;
        BrokerLoad { broker: BrokerId(broker_id), replicas_before, replicas_after, bytes_before, bytes_after }
    }
}
