//! File systems that fail as real ones do, on the real kernel: one that loses what was not synced, one whose writes back
//! to the device fail, one that is full. All are mounted for a test alone, from files in memory, and gone after it.
//!
//! ```text
//!   data directory ─► ext4 ─► loop device ─► image ─► tmpfs
//!                      │                               └ full: write-back fails, and one sync reports it
//!                      └ shut down without its journal: what was not synced is gone after the next mount
//! ```
//! Only root may mount, so the tests that use them are marked `#[ignore]`.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use quire_test_support::{Retry, block_until};
use rustix::ioctl;
use rustix::process::{Pid, Signal, kill_process};

/// `FS_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`.
const FS_IOC_SHUTDOWN: ioctl::Opcode = 0x8004_587d;
/// `FS_SHUTDOWN_FLAGS_NOLOGFLUSH`: not even the journal's last transaction is written.
const NO_LOG_FLUSH: u32 = 2;

/// An ext4 file system whose power can be cut.
#[derive(Debug)]
pub struct LossyDisk {
    /// Where the file system is mounted; dropped first.
    mount: Option<Mount>,
    point: PathBuf,
    image: PathBuf,
    /// The file that fills the device.
    filler: PathBuf,
    _memory: Mount,
}

impl LossyDisk {
    /// Mounts a file system of `bytes` in `folder`.
    ///
    /// # Errors
    /// If a step fails.
    pub fn new(folder: &Path, bytes: u64) -> Result<LossyDisk> {
        // Leave room for the overhead of tmpfs.
        LossyDisk::create_and_mount(folder, bytes, bytes + bytes / 8, &[])
    }

    /// Mounts a file system whose write-back fails after `device_bytes`. It has no journal, whose failure
    /// would shut it down.
    ///
    /// # Errors
    /// If a step fails.
    pub fn with_small_device(folder: &Path, bytes: u64, device_bytes: u64) -> Result<LossyDisk> {
        LossyDisk::create_and_mount(folder, bytes, device_bytes, &["-O", "^has_journal"])
    }

    fn create_and_mount(folder: &Path, bytes: u64, device_bytes: u64, options: &[&str]) -> Result<LossyDisk> {
        let (memory, point) = (folder.join("device"), folder.join("data"));
        fs::create_dir_all(&memory)?;
        fs::create_dir_all(&point)?;
        let device = Mount::tmpfs(&memory, device_bytes)?;
        let image = memory.join("image");
        File::create_new(&image)?.set_len(bytes)?;
        // Inode tables are written at once: a thread that writes them later would meet the full device before the test.
        let lazy = ["-E", "lazy_itable_init=0,lazy_journal_init=0,nodiscard"];
        let mut format = Command::new("mkfs.ext4");
        if device_bytes < bytes {
            // The tables would otherwise be holes in the image, and ext4 reports a failed write of an inode as EIO, not as a lack of space.
            format.env("UNIX_IO_NOZEROOUT", "1");
        }
        run_command(format.args(["-q", "-F"]).args(lazy).args(options).arg(&image))?;
        let mut disk =
            LossyDisk { mount: None, point, image, filler: memory.join("filler"), _memory: device };
        disk.mount()?;
        Ok(disk)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Kills the process that uses the disk, and drops all unsynced data. Reap the process, then call [`LossyDisk::restore_power`].
    ///
    /// The signal comes first, because ext4 can report success for a sync that its shutdown interrupts, and a machine without power
    /// acknowledges nothing. The shutdown does not wait for the exit, so it still tears the writes that are in progress.
    ///
    /// # Errors
    /// If the file system does not support it.
    pub fn cut_power(&self, process: Option<u32>) -> Result<()> {
        let root = File::open(&self.point)?;
        if let Some(process) = process {
            kill_process(Pid::from_raw(process.try_into()?).context("0 is no process id")?, Signal::KILL)?;
        }
        // SAFETY: FS_IOC_SHUTDOWN reads one u32 through the pointer, which `Setter` gives it, and keeps nothing of it.
        let shut = unsafe {
            let flags = ioctl::Setter::<FS_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH);
            ioctl::ioctl(&root, flags)
        };
        shut.context("shutting the file system down")
    }

    /// Remounts the file system.
    ///
    /// # Errors
    /// If it is still in use, or cannot be mounted.
    pub fn restore_power(&mut self) -> Result<()> {
        if let Some(mount) = self.mount.take() {
            mount.unmount()?;
        }
        self.mount()
    }

    /// Fills the device except for `left` bytes, so that write-back soon fails.
    ///
    /// # Errors
    /// If less is free.
    pub fn fill_device(&self, left: u64) -> Result<()> {
        let stat = rustix::fs::statvfs(self.filler.parent().context("it lies in a folder")?)?;
        let free = stat.f_bavail * stat.f_frsize;
        let filler = File::create(&self.filler)?;
        let len = free.checked_sub(left).context("the device is fuller than that")?;
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, len)?;
        Ok(())
    }

    /// Undoes [`LossyDisk::fill_device`].
    ///
    /// # Errors
    /// If the device was not filled.
    pub fn free_device(&self) -> Result<()> {
        Ok(fs::remove_file(&self.filler)?)
    }

    /// Evicts the clean pages of all files from the page cache, as a lack of memory does.
    ///
    /// # Errors
    /// If a folder cannot be listed.
    #[cfg(target_os = "linux")]
    pub fn evict_files(&self) -> Result<()> {
        let mut folders = vec![self.point.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                match File::open(&path) {
                    Ok(_) if path.is_dir() => folders.push(path),
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    file => rustix::fs::fadvise(file?, 0, None, rustix::fs::Advice::DontNeed)?,
                }
            }
        }
        Ok(())
    }

    fn mount(&mut self) -> Result<()> {
        let mut mount = Command::new("mount");
        // Device errors must reach `fsync`, and not stop the machine.
        mount.args(["-t", "ext4", "-o", "loop,errors=continue"]).arg(&self.image).arg(&self.point);
        run_command(&mut mount).context("mounting ext4 on a loop device")?;
        self.mount = Some(Mount(self.point.clone()));
        Ok(())
    }
}

/// A file system in memory that is soon full.
#[derive(Debug)]
pub struct SmallDisk {
    mount: Mount,
}

impl SmallDisk {
    /// Mounts a tmpfs of `bytes` in `folder`.
    ///
    /// # Errors
    /// If mounting fails.
    pub fn new(folder: &Path, bytes: u64) -> Result<SmallDisk> {
        let point = folder.join("data");
        fs::create_dir_all(&point)?;
        Ok(SmallDisk { mount: Mount::tmpfs(&point, bytes)? })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount.0
    }

    /// Fills the disk until the guard is dropped.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn fill(&self) -> Result<FillerFile> {
        let filler = FillerFile(self.path().join("filler"));
        let mut file = File::create(&filler.0)?;
        for len in [1 << 20, 4096, 1] {
            let block = vec![0x5a; len];
            while file.write_all(&block).is_ok() {}
        }
        Ok(filler)
    }
}

/// The file that fills a [`SmallDisk`].
#[derive(Debug)]
pub struct FillerFile(PathBuf);

impl Drop for FillerFile {
    fn drop(&mut self) {
        // Best effort: the disk is removed after the test.
        let _ = fs::remove_file(&self.0);
    }
}

/// A mounted file system; unmounted when dropped.
#[derive(Debug)]
struct Mount(PathBuf);

impl Mount {
    fn tmpfs(point: &Path, bytes: u64) -> Result<Mount> {
        let size = format!("size={bytes}");
        run_command(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(point))
            .context("this test needs root and tmpfs mounts")?;
        Ok(Mount(point.to_owned()))
    }

    /// Unmounts, waiting for killed processes to close their files.
    fn unmount(self) -> Result<()> {
        // The kernel has no event for an unused mount.
        block_until("it is unmounted", || Ok(Retry(run_command(Command::new("umount").arg(&self.0)))))?;
        std::mem::forget(self);
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Lazy, because a failed test may have left a process.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

fn run_command(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("running {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
