//! Tests of groups: members, offsets and coordinators, also with a failing log and clocks.

mod assignment;
mod classic;
mod client;
mod coordinator;
mod desk;
mod log;
mod members;
mod offsets;
mod records;
mod room;
mod script;
mod simulation;
mod world;
