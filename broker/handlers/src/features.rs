//! One handle for each running feature. `running/features.rs` starts them, and a handler takes those that it uses.

use std::sync::Arc;

use quire_cluster::cluster::join::admit::JoinServer;
use quire_cluster::status::BrokerStatus;
use quire_peers::certificates::Certificates;
use quire_peers::coordinator::Coordinators;
use quire_peers::producer_ids::ProducerIds;
use quire_services::archive::Archive;
use quire_services::audit::AuditLog;
use quire_services::key_layouts::KeyLayouts;
use quire_services::mirror::admin::MirrorAdmin;
use quire_services::restore_point::RestorePoints;
use quire_services::share::Shares;
use quire_services::transactions::Transactions;

use super::group_gaps::GroupGaps;
use super::group_lag::LagMeter;
use super::id_races::IdRaces;
use super::kept_positions::KeptPositions;
use super::login::LoginState;
use super::throttle::QuotaUsage;
use crate::append_traces::Tracer;

pub struct Features {
    pub archive: Arc<Archive>,
    /// `None` while auditing is off.
    pub audit: Option<AuditLog>,
    pub certificates: Arc<Certificates>,
    pub coordinators: Coordinators,
    pub gaps: Arc<GroupGaps>,
    pub id_races: IdRaces,
    pub joins: Arc<JoinServer>,
    pub kept_positions: KeptPositions,
    pub key_layouts: Arc<KeyLayouts>,
    pub lag: LagMeter,
    pub logins: LoginState,
    pub restore_points: Arc<RestorePoints>,
    pub mirrors: Arc<MirrorAdmin>,
    pub producer_ids: Arc<ProducerIds>,
    pub quotas: QuotaUsage,
    pub shares: Arc<Shares>,
    pub status: BrokerStatus,
    /// `None` while tracing is off.
    pub tracer: Option<Tracer>,
    pub transactions: Arc<Transactions>,
}
