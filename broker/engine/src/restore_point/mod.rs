//! The cut from which every restore point is made, for the archive and for a standby.
//!
//! `plan` has its steps, and `topic_sets` finds the topics that must share a moment. `served` turns a cut into a standby's point.
//! [`crate::archive::schedule`] and [`crate::mirror::PointTracker`] then wait until their copies have reached it.

mod plan;
mod served;
mod topic_sets;

pub(crate) use plan::leaderships;
pub use plan::{CUT_TIME_MAX, CutError, CutId, CutPlan, CutStep, Leaderships};
pub use served::{plan_for_standby, point_for_standby};
pub(crate) use topic_sets::{TopicLinks, TopicSet};
