//! Asks every broker how much of their quotas its clients use.

use std::time::Duration;

use futures_util::future::join_all;
use quire_protocol::quota::QuotaKind;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, ErrorCode};

use super::each_broker::with_broker_timeout;
use super::{Admin, unexpected_response};
use crate::error::Error;

/// The quota meters of a cluster's brokers.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// The meters that clients have used recently, the throttled ones first.
    pub meters: Vec<QuotaMeter>,
    /// How many more meters there are. Each broker reports at most 1,024.
    pub omitted: u64,
    /// The brokers that did not report, each with the reason.
    pub failures: Vec<(BrokerId, Error)>,
}

/// The use of one quota on one broker, by the clients that share it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaMeter {
    /// The broker that enforces the quota.
    pub broker: BrokerId,
    /// The kind of quota.
    pub kind: QuotaKind,
    /// The clients' user; `None` if several users share the meter.
    pub user: Option<String>,
    /// The clients' id; `None` if several ids share the meter.
    pub client_id: Option<String>,
    /// Bytes per second, or connections.
    pub limit: u64,
    /// Bytes per second over the last five seconds, or open connections.
    pub used: u64,
    /// How long the clients were over their rate in all, since the broker created the meter.
    pub throttled_time: Duration,
    /// How many connections were refused, since the clients last had none open.
    pub refused_connections: u64,
    /// Whether the clients were over their rate in the last five seconds, or have all the connections that they may.
    pub is_throttled: bool,
}

impl Admin {
    /// Returns how much of their quotas on bytes and connections clients use, and which are throttled.
    ///
    /// # Errors
    /// If the principal may not list quotas, or no broker reports.
    pub async fn quota_usage(&self) -> Result<QuotaUsage, Error> {
        let cluster = self.client.metadata().describe_cluster().await?;
        let brokers: Vec<_> = cluster.brokers.iter().map(|broker| BrokerId(broker.id)).collect();
        let reports = join_all(brokers.iter().map(|broker| self.quota_usage_of(*broker))).await;
        let mut usage = QuotaUsage::default();
        for (&broker, report) in brokers.iter().zip(reports) {
            match report {
                Ok(report) => {
                    usage.omitted += report.omitted;
                    usage.meters.extend(
                        report.meters.into_iter().filter_map(|meter| QuotaMeter::decode(broker, meter)),
                    );
                }
                Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => return Err(error),
                Err(error) => usage.failures.push((broker, error)),
            }
        }
        if let Some((_, error)) = usage.failures.first().filter(|_| usage.failures.len() == brokers.len()) {
            return Err(error.clone());
        }
        usage
            .meters
            .sort_by_cached_key(|it| (!it.is_throttled, it.user.clone(), it.client_id.clone(), it.kind));
        Ok(usage)
    }

    async fn quota_usage_of(&self, broker: BrokerId) -> Result<control::QuotaUsageResponse, Error> {
        let (metadata, what) = (self.client.metadata(), "quota usage");
        let report = async {
            let connection = metadata.broker(broker).await?;
            match connection.rpc(what, request::Body::QuotaUsage(control::QuotaUsageRequest {})).await? {
                response::Body::QuotaUsage(report) => Ok(report),
                _ => Err(unexpected_response(&connection, what)),
            }
        };
        let timed_out = |after| Error::TimedOut { address: format!("broker {broker}"), what, after };
        with_broker_timeout(metadata, broker, report).await.map_err(timed_out)?
    }
}

impl QuotaMeter {
    /// Creates an unused meter that names no clients, for tests of programs that show meters.
    #[doc(hidden)]
    pub fn new(broker: BrokerId, kind: QuotaKind, limit: u64) -> QuotaMeter {
        QuotaMeter {
            broker,
            kind,
            user: None,
            client_id: None,
            limit,
            used: 0,
            throttled_time: Duration::ZERO,
            refused_connections: 0,
            is_throttled: false,
        }
    }

    /// Returns `None` for a kind of quota that this version does not know.
    fn decode(broker: BrokerId, meter: control::QuotaMeter) -> Option<QuotaMeter> {
        Some(QuotaMeter {
            broker,
            kind: QuotaKind::from_key(&meter.key)?,
            user: meter.user,
            client_id: meter.client_id,
            limit: meter.limit,
            used: meter.used,
            throttled_time: Duration::from_millis(meter.throttled_ms),
            refused_connections: meter.refused_connections,
            is_throttled: meter.is_throttled,
        })
    }
}
