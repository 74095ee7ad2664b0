//! Puts the page cache into a known state before a run.

use std::path::Path;

use anyhow::{Context, Result};
use quire::bench::warm_up;

pub use quire::bench::warm_up::WarmMemory;

/// Memory beyond a run's own bytes, for framing and buffers.
const SPARE_MEMORY_BYTES: u64 = 1 << 30;

/// Writes back dirty pages, and pre-faults memory for a run of `bytes` as `quire bench` does.
///
/// # Errors
/// If the helper process does not start.
pub async fn prepare_for_run(bytes: u64) -> Result<WarmMemory> {
    rustix::fs::sync();
    Ok(warm_up::prefault_memory(bytes + SPARE_MEMORY_BYTES.min(bytes)).await?)
}

/// Writes back dirty pages and evicts every unmapped page from the page cache.
///
/// # Errors
/// If this process is not root.
pub fn drop_all() -> Result<()> {
    rustix::fs::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "1").context("dropping the page cache takes root")
}

/// Returns the bytes that process `pid` has read from disk so far.
///
/// # Errors
/// If the kernel does not count them, or there is no such process.
pub fn disk_bytes_read(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/io");
    read_proc_value(Path::new(&path), "read_bytes:")
}

fn read_proc_value(path: &Path, key: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    parse_proc_value(&text, key).with_context(|| format!("{} lacks {key}", path.display()))
}

fn parse_proc_value(text: &str, key: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_finds_a_value_by_its_key() {
        let meminfo = "MemTotal:       24000000 kB\nMemFree:        100 kB\n";
        assert_eq!(parse_proc_value(meminfo, "MemFree:"), Some(100));
        assert_eq!(parse_proc_value(meminfo, "MemAvailable:"), None);
    }
}
