//! The work that no request asks for. Each module has the schedule of one kind of work.
//!
//! A schedule only names the logs that are due. The shard starts their work.

pub(crate) mod compacting;
pub(crate) mod idle;
pub(crate) mod journaling;
pub(crate) mod producer_memory;
pub(crate) mod recovery_budget;
pub(crate) mod scrubbing;
