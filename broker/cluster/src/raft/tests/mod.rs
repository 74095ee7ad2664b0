//! Raft nodes in one process, on simulated disks and a lossy network.

mod cluster;
mod delayed_disk;
mod errors;
mod force_quorum;
mod members;
mod mesh;
mod slow;
mod storage;
mod virtual_time;

use std::path::{Path, PathBuf};

use quire_storage::disk::{Disk, SimDisk};

const DIR: &str = "/data/metadata";

fn empty_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(Path::new("/data")).expect("the disk has room");
    disk.sync_dir(Path::new("/")).expect("it is there");
    disk
}

fn metadata_dir() -> PathBuf {
    PathBuf::from(DIR)
}
