//! Samples the brokers' report and their disks. It needs Describe on the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Admin, BrokerId, ClusterReport, ClusterStatus};
use quire_command::cluster::leaders::describe_imbalance;
use quire_command::failure::{Exit, Failure};
use quire_command::time;

use super::disks::{Disk, time_until_full};
use super::history::{Timeline, Track};
use super::sampler::Source;

/// The state of the brokers.
pub struct Health {
    pub report: ClusterReport,
    /// The disks of the brokers that responded, ordered by broker.
    pub disks: Vec<Disk>,
    /// Whether the user may also change the brokers.
    pub may_administer: bool,
    /// A sentence about uneven leaders.
    pub imbalance: Option<String>,
}

#[derive(Default)]
pub struct HealthSource {
    principal: String,
    timeline: Timeline,
    free_bytes: BTreeMap<BrokerId, Track>,
    /// The status that `imbalance` describes. It costs the controller a plan, so it is kept until the status changes.
    status: ClusterStatus,
    imbalance: Option<String>,
}

impl HealthSource {
    pub fn new(principal: &str) -> HealthSource {
        HealthSource { principal: principal.to_owned(), ..HealthSource::default() }
    }

    /// If the check fails, the request itself decides.
    async fn may(&self, admin: &Admin, operation: Operation) -> bool {
        let check = admin.check_acl(&self.principal, operation, ResourceType::Cluster, "").await;
        check.ok().is_none_or(|check| check.is_allowed)
    }
}

impl Source for HealthSource {
    type Output = Health;

    const WORK_TIME_MAX: Duration = Duration::from_millis(500);

    async fn sample(&mut self, admin: &Admin, follows_previous: bool) -> Result<Health, Failure> {
        let (may_describe, may_administer) =
            tokio::join!(self.may(admin, Operation::Describe), self.may(admin, Operation::Alter));
        // The audit log would record a refusal of this user in every round.
        if !may_describe {
            let what = "this user may not describe the cluster".to_owned();
            return Err(Failure::Error { exit: Exit::Refused, what, hints: Vec::new() });
        }
        let report = admin.cluster_report().await?;
        if report.status != self.status {
            self.imbalance = describe_imbalance(admin, &self.principal, &report).await;
            self.status = report.status.clone();
        }

        let step = self.timeline.advance(time::now(), follows_previous);
        let (mut before, mut disks) = (std::mem::take(&mut self.free_bytes), Vec::new());
        for details in report.details.iter().filter(|details| details.disk_size_bytes > 0) {
            let (broker, size_bytes, free_bytes) =
                (details.broker, details.disk_size_bytes, details.disk_free_bytes);
            let mut track = before.remove(&broker).unwrap_or_default();
            track.push(step, Some(free_bytes as f64));
            disks.push(Disk {
                broker,
                size_bytes,
                free_bytes,
                full_in: time_until_full(&self.timeline.unbroken(&track)),
            });
            self.free_bytes.insert(broker, track);
        }
        disks.sort_by_key(|disk| disk.broker);
        Ok(Health { report, disks, may_administer, imbalance: self.imbalance.clone() })
    }
}
