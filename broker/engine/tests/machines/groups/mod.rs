//! Tests of groups: members, offsets and coordinators, also with a failing log and clocks.

mod assignment;
mod classic;
mod client;
mod consumers;
mod coordinator;
mod copied;
mod gaps;
mod graces;
mod holds;
mod log;
mod members;
mod offsets;
mod quota;
mod records;
mod restored;
mod rig;
mod script;
mod share;
mod share_partition;
mod simulation;
mod slices;
mod sticky;
mod transactions;
mod undeleted;
mod world;
