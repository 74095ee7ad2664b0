//! Compares a declaration with a cluster's state. Planning does no I/O.

mod access;
mod groups;
mod quotas;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use quire_client::quota::QuotaEntity;
use quire_client::{Permissions, TopicDescription};
use quire_protocol::quota::QuotaValues;

use super::change::Change;
use super::declaration::Declaration;
use super::document::Problem;

/// The things that `--prune` can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Prune {
    Permissions,
    Quotas,
    Settings,
    Users,
    Topics,
}

/// The parts of a cluster that a declaration concerns.
#[derive(Default)]
pub(super) struct ClusterState {
    /// The user that runs the command.
    pub(super) principal: String,
    pub(super) brokers: u32,
    /// The values for a new topic, including `partitions` and `replicas`.
    pub(super) defaults: BTreeMap<String, String>,
    pub(super) topics: BTreeMap<String, TopicDescription>,
    pub(super) users: BTreeMap<String, UserState>,
    pub(super) permissions: Permissions,
    pub(super) quotas: BTreeMap<QuotaEntity, QuotaValues>,
    pub(super) groups: BTreeMap<String, GroupState>,
}

#[derive(Default)]
pub(super) struct GroupState {
    pub(super) overrides: BTreeMap<String, String>,
    /// The warning that a new `share.auto.offset.reset` needs, if the group has started.
    pub(super) late_offset_reset: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UserState {
    HasDeclaredPassword,
    Active,
    Revoked,
}

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are made.
    pub(super) changes: Vec<Change>,
    pub(super) warnings: BTreeSet<String>,
    pub(super) notes: BTreeSet<String>,
    /// Entries that the cluster would refuse.
    pub(super) problems: Vec<Problem>,
    /// Entries that become possible when more brokers have joined.
    pub(super) waiting_for_brokers: Vec<Problem>,
}

struct Planner<'a> {
    declared: &'a Declaration,
    cluster: &'a ClusterState,
    prune: &'a [Prune],
    plan: Plan,
}

impl Plan {
    pub(super) fn new(declared: &Declaration, cluster: &ClusterState, prune: &[Prune]) -> Plan {
        let mut planner = Planner { declared, cluster, prune, plan: Plan::default() };
        planner.plan_topics();
        planner.plan_access();
        planner.plan_quotas();
        planner.plan_groups();
        planner.plan.changes.sort_by_key(Change::step);
        planner.plan
    }
}
