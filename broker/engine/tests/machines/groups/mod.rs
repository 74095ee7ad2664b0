//! Groups: their members, their offsets, their coordinators, and what all of them make of a log and clocks that fail.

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
