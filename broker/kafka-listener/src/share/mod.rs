//! Share groups (KIP-932). Members send heartbeats to the group's coordinator, and fetch and acknowledge at each partition's leader.

pub(super) mod acknowledge;
pub(super) mod codec;
pub(super) mod fetch;
pub(super) mod members;
pub(super) mod offsets;
pub(super) mod session;
