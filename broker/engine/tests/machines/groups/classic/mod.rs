//! Classic groups: their state table, static members, offsets, coordinator failover, and members of other protocols.

mod conversion;
mod groups;
mod mixed;
mod moves;
mod offsets;
pub mod rig;
mod statics;
mod table;
