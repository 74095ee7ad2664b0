//! One handle for each running feature. `running/features.rs` starts them, and a handler takes those that it uses.

use std::sync::Arc;

use super::group_gaps::GroupGaps;
use super::group_lag::LagMeter;
use super::id_races::IdRaces;
use super::kept_positions::KeptPositions;
use super::login::LoginState;
use super::throttle::QuotaUsage;
use crate::archive::Archive;
use crate::audit::AuditLog;
use crate::cluster::join::admit::JoinServer;
use crate::coordinator::Coordinators;
use crate::key_layouts::KeyLayouts;
use crate::mirror::admin::MirrorAdmin;
use crate::producer_ids::ProducerIds;
use crate::restore_point::RestorePoints;
use crate::share::Shares;
use crate::status::BrokerStatus;
use crate::tls::live::Certificates;
use crate::traces::Tracer;
use crate::transactions::Transactions;

pub(crate) struct Features {
    pub(crate) archive: Arc<Archive>,
    /// `None` while auditing is off.
    pub(crate) audit: Option<AuditLog>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) coordinators: Coordinators,
    pub(crate) gaps: Arc<GroupGaps>,
    pub(crate) id_races: IdRaces,
    pub(crate) joins: Arc<JoinServer>,
    pub(crate) kept_positions: KeptPositions,
    pub(crate) key_layouts: Arc<KeyLayouts>,
    pub(crate) lag: LagMeter,
    pub(crate) logins: LoginState,
    pub(crate) restore_points: Arc<RestorePoints>,
    pub(crate) mirrors: Arc<MirrorAdmin>,
    pub(crate) producer_ids: Arc<ProducerIds>,
    pub(crate) quotas: QuotaUsage,
    pub(crate) shares: Arc<Shares>,
    pub(crate) status: BrokerStatus,
    /// `None` while tracing is off.
    pub(crate) tracer: Option<Tracer>,
    pub(crate) transactions: Arc<Transactions>,
}
