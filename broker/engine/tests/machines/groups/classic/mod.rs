//! Classic groups: their state table, static members, offsets, and coordinator failover.

mod groups;
mod moves;
mod offsets;
mod rig;
mod statics;
mod table;
