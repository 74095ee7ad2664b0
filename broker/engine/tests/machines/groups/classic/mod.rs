//! Classic groups: their state table, static members, offsets, and coordinator failover.

mod desk;
mod groups;
mod moves;
mod offsets;
mod statics;
mod table;
