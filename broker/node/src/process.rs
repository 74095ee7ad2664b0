//! Reads this process's CPU time, memory, open files and disk space, and identifies its machine's boot.

use std::collections::BTreeMap;
use std::path::Path;

use quire_engine::controller::brokers::usage::DiskSpace;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns the CPU time used so far (seconds, user and system).
pub fn cpu_seconds() -> f64 {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}

/// The resident memory of the process (bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Resident memory, including mapped files.
    pub resident: u64,
    /// Resident memory, excluding mapped files.
    pub anonymous: u64,
}

/// Returns this process's resident memory; `None` on systems without `/proc`.
pub fn memory() -> Option<Memory> {
    parse_memory(&std::fs::read_to_string("/proc/self/status").ok()?)
}

/// Returns the bytes that this process has caused to be written to devices; `None` on systems that do not count them.
pub fn written_bytes() -> Option<u64> {
    let counts = std::fs::read_to_string("/proc/self/io").ok()?;
    counts.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

/// Returns the size and free space of the file system of `dir`; `None` if it reports no size. Blocking.
pub fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let stat = rustix::fs::statvfs(dir).ok().filter(|stat| stat.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some(DiskSpace { size_bytes: bytes(stat.f_blocks), free_bytes: bytes(stat.f_bavail) })
}

/// Returns an id of the directory that changes when the machine restarts, and on another volume. `None` if it has none. Blocking.
pub fn page_cache_id(dir: &Path) -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let stat = rustix::fs::stat(dir).ok()?;
    Some(format!("{}-{}-{}", boot.trim(), stat.st_dev, stat.st_ino))
}

/// Returns the number of open file descriptors, and their limit.
pub fn open_files() -> Option<(usize, u64)> {
    let listed = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };
    Some((std::fs::read_dir(listed).ok()?.count(), getrlimit(Resource::Nofile).current?))
}

/// Returns the CPU time of the threads whose names start with `prefix`, keyed by the rest of the name.
pub fn thread_cpu_seconds(prefix: &str) -> BTreeMap<String, f64> {
    let mut threads = BTreeMap::new();
    for task in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        if let Some((name, seconds)) = parse_thread_stat(&stat)
            && let Some(rest) = name.strip_prefix(prefix)
        {
            *threads.entry(rest.to_owned()).or_default() += seconds;
        }
    }
    threads
}

/// Name and processor time: fields 2, 14 and 15 of proc_pid_stat(5), the times in hundredths of a second.
fn parse_thread_stat(stat: &str) -> Option<(&str, f64)> {
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    let mut times = rest.split_whitespace().skip(11).map(|ticks| ticks.parse::<f64>().ok());
    Some((name, (times.next()?? + times.next()??) / 100.0))
}

fn parse_memory(status: &str) -> Option<Memory> {
    let bytes = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
    };
    Some(Memory { resident: bytes("VmRSS:")?, anonymous: bytes("RssAnon:")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_has_user_and_system_time() {
        assert_eq!(parse_thread_stat("7 (a (b) S 1 1 1 0 -1 64 9 0 3 0 120 30 5 5 20"), Some(("a (b", 1.5)));
    }

    #[test]
    fn memory_is_parsed_from_proc_status() {
        let status = "Name:\tquire\nVmHWM:\t   99 kB\nVmRSS:\t   12 kB\nRssAnon:\t    8 kB\n";
        assert_eq!(parse_memory(status), Some(Memory { resident: 12_288, anonymous: 8_192 }));
        assert_eq!(parse_memory("VmRSS:\t   12 kB\n"), None);
    }

    #[test]
    fn cpu_time_increases_with_work() {
        let before = cpu_seconds();
        let sum = (0..2_000_000u64).fold(0, |sum: u64, n| std::hint::black_box(sum.wrapping_add(n * n)));
        assert!(cpu_seconds() > before, "{sum}");
    }
}
