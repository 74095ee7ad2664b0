//! End-to-end tests of real and embedded brokers under kills, network partitions and full disks.

mod acks;
mod backups;
mod buckets;
mod certificates;
mod chaos;
mod checkpoints;
mod clocks;
mod compaction;
mod compat;
mod copies;
#[cfg(target_os = "linux")]
mod disks;
mod groups;
mod integrity;
mod key_layouts;
mod kill;
mod leader_handover;
mod membership;
mod monitoring;
mod operator;
mod orders;
mod pages;
mod readers;
mod replaced_leaders;
mod restore;
mod retired_hashes;
mod retries;
mod service_process;
mod spoiled_logs;
mod sqlite;
mod support;
mod torn_backups;
mod traces;
mod upgrades;
mod waiting_commits;
