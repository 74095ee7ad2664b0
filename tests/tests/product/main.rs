//! The product as its users run it: brokers as processes and embedded, killed, cut off and filled up.

mod acks;
mod backups;
mod certificates;
mod chaos;
mod clocks;
mod compaction;
mod compat;
mod copies;
#[cfg(target_os = "linux")]
mod disks;
mod groups;
mod integrity;
mod kill;
mod membership;
mod monitoring;
mod operator;
mod pages;
mod readers;
mod relieved_leaders;
mod retries;
mod traces;
mod turmoil;
mod upgrades;
