//! The lookups that producers, consumers and admins share: a partition's leader, the offset of a position, and a topic's partitioner.

pub(crate) mod leader_requests;
pub(crate) mod leadership;
pub(crate) mod offsets;
pub(crate) mod position;
mod topic_partitioner;
