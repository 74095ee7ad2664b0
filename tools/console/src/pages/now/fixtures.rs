//! Readings for tests.

use std::sync::Arc;
use std::time::Duration;

use quire_client::{
    Broker, BrokerId, BrokerState, BrokerStatus, ClusterReport, ClusterStatus, GroupState, Timestamp,
};
use quire_command::group::explain::explain;
use quire_command::group::sample::{progress, snapshot};

use crate::monitor::{Charts, GroupRow, Health, Reading, TopicRow, Traffic, Trend};

pub fn brokers(unasked: &[u32]) -> Reading<Health> {
    let broker = |id| BrokerStatus {
        broker: Broker { id: BrokerId(id), host: "h".into(), port: 1, rack: None },
        epoch: 1,
        state: BrokerState::Unfenced,
        leads: 1,
        preferred: 1,
        replicas: 1,
        in_sync: 1,
    };
    let report = ClusterReport::from(ClusterStatus {
        controller: Some(BrokerId(1)),
        brokers: [1, 2, 3].map(broker).into(),
        unasked: unasked.iter().copied().map(BrokerId).collect(),
        ..ClusterStatus::default()
    });
    Reading::Current(Arc::new(Health { report, disks: Vec::new(), may_administer: true, imbalance: None }))
}

pub fn group(name: &str, members: u32, behind_s: Option<u64>, trend: Option<Trend>) -> GroupRow {
    GroupRow {
        paused_by: None,
        is_share_group: false,
        lags: Default::default(),
        seconds_behind: Default::default(),
        name: name.into(),
        state: GroupState::Stable,
        members,
        topics: vec!["flights".into()],
        lag: behind_s,
        is_lag_inexact: false,
        behind: behind_s.map(Duration::from_secs),
        recent_lags: Vec::new(),
        trend,
        waits_for_transaction: false,
        is_mirrored: false,
        blocking_producers: Vec::new(),
        finding: None,
    }
}

pub fn traffic(groups: Vec<GroupRow>, missing_groups: Vec<String>) -> Reading<Traffic> {
    let (topics, charts) = (vec![TopicRow::default()], Charts::default());
    Reading::Current(Arc::new(Traffic {
        timeline: Default::default(),
        at: Timestamp(0),
        topics,
        groups,
        mirrors: Vec::new(),
        dead_letters: Vec::new(),
        missing_groups,
        unmeasured_groups: 0,
        charts,
    }))
}

/// A group that is stuck, and whose lag is unknown.
pub fn stuck(name: &str, members: u32) -> GroupRow {
    let abandoned = snapshot(Vec::new(), vec![progress(0, 9, 0, 0, None)]);
    GroupRow {
        finding: explain(&abandoned, &abandoned).into_iter().next(),
        ..group(name, members, None, None)
    }
}
