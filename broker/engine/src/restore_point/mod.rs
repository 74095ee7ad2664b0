//! Decides restore points, for the archive and for a standby. A point is taken, then copied, and counts once it is stored.
//!
//! ```text
//!   archive:  schedule ──► plan ──► pending, until it is uploaded ──► a catalog in the bucket
//!   standby:  served   ──► plan ──► tracker, until it is copied   ──► the standby's metadata
//! ```
//! `plan` has the steps that take a point, and `topic_sets` finds the topics that must share a moment.

mod mirrored;
mod new_topics;
mod pending;
mod plan;
mod schedule;
mod served;
mod topic_sets;
mod tracker;

pub use mirrored::binding_point;
pub use new_topics::wait_for_new_topics;
pub use pending::{archived_start, carry_forward, is_overtaken};
use plan::leaderships;
pub use plan::{Leaderships, POINT_TIME_MAX, PointError, PointId, PointPlan, PointStep};
pub use schedule::PointSchedule;
pub use served::{plan_for_standby, point_for_standby, select_requested};
use topic_sets::{TopicLinks, TopicSet};
pub use tracker::{CopiedEnd, PlannedPoints, PointStatus, PointTracker, follows_points};
