//! Limits what a repetition writes, because a full disk makes a broker erase deleted topics and refuse other producers.

use quire_command::failure::Failure;
use quire_command::output;

/// The limit if the brokers do not report their free space. It holds the default backlog (bytes).
const UNKNOWN_SPACE_BYTES: u64 = 2 * 1024 * 1024 * 1024;
/// A broker erases deleted topics to keep a tenth of its disk free, or this much of a large one (bytes).
const KEPT_FREE_BYTES_MAX: u64 = 10 * 1024 * 1024 * 1024;
/// A repetition that may write less than this would measure nothing (bytes).
const BYTES_MIN: u64 = 1024 * 1024;
/// The bytes that a broker stores for a record beyond its key and value, if the record has a batch of its own.
const RECORD_OVERHEAD_BYTES: f64 = 160.0;

/// The file system of a broker's logs.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpace {
    pub size_bytes: u64,
    /// How much the broker can still write.
    pub free_bytes: u64,
}

/// Returns how many bytes a repetition may write: half of the spare space of the fullest disk. `copies` is the most replicas that
/// one disk can have.
///
/// # Errors
/// If that is too little for a measurement.
pub fn bytes_allowed(disks: Option<&[DiskSpace]>, copies: u32) -> Result<u64, Failure> {
    let spare = disks
        .into_iter()
        .flatten()
        .map(|disk| disk.free_bytes.saturating_sub(KEPT_FREE_BYTES_MAX.min(disk.size_bytes / 10)))
        .min();
    let allowed = spare.map_or(UNKNOWN_SPACE_BYTES, |spare| spare / 2 / u64::from(copies));
    if allowed < BYTES_MIN {
        return Err(Failure::failed("a broker's disk is nearly full, so the benchmark writes nothing")
            .hint("free some space, or allow an amount with --store-max SIZE"));
    }
    Ok(allowed)
}

/// Returns how many records of this mean size fit into `bytes` after a prefill of `prefill` records.
///
/// # Errors
/// If the prefill does not fit.
pub fn records_after_prefill(bytes: u64, record_bytes: f64, prefill: u64) -> Result<u64, Failure> {
    let records = (bytes as f64 / (record_bytes + RECORD_OVERHEAD_BYTES)) as u64;
    records.checked_sub(prefill).ok_or_else(|| {
        let (wanted, allowed) = (output::counted(prefill, "record"), output::bytes(bytes));
        Failure::failed(format!(
            "a backlog of {wanted} does not fit into the {allowed} that the benchmark may write"
        ))
        .hint(format!("use --prefill {}, or allow more with --store-max SIZE", (records / 2).max(1)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    #[test]
    fn the_fullest_disk_sets_the_limit() {
        let disk = |free| DiskSpace { size_bytes: 100 * GB, free_bytes: free * GB };
        assert_eq!(bytes_allowed(Some(&[disk(90), disk(22)]), 1), Ok(6 * GB));
        assert_eq!(bytes_allowed(Some(&[disk(22)]), 3), Ok(2 * GB));
        assert_eq!(bytes_allowed(None, 1), Ok(UNKNOWN_SPACE_BYTES));
        assert!(bytes_allowed(Some(&[disk(90), disk(10)]), 1).is_err());
        let large = DiskSpace { size_bytes: 1000 * GB, free_bytes: KEPT_FREE_BYTES_MAX + 2 * GB };
        assert_eq!(bytes_allowed(Some(&[large]), 1), Ok(GB));
    }

    #[test]
    fn a_prefill_counts_against_the_limit() {
        assert_eq!(records_after_prefill(1_000_000, 840.0, 400), Ok(600));
        assert!(records_after_prefill(1_000_000, 840.0, 1001).is_err());
    }
}
