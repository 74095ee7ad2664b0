//! Durability and fault tests of logs on simulated and real disks.

mod changelog;
mod compacting;
mod compaction;
mod crash;
mod creation;
mod direct;
mod failed_syncs;
mod faults;
mod floor;
mod harness;
mod journal;
mod key_index;
mod keyed;
mod log_start;
mod maintenance;
mod merging;
mod os_disk;
mod preallocation;
mod readers;
mod repair;
mod replica;
mod retention;
mod salvage;
mod transactions;
mod unchecked_batches;
mod unreserved;
