//! Classic groups: their state table, static members, offsets, and coordinator failover.

mod groups;
mod harness;
mod moves;
mod offsets;
mod statics;
mod table;
