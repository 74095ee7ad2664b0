//! Reads a process's CPU time and memory from `/proc`.

use std::fs;

/// A process's CPU time so far and its current memory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    /// CPU seconds, user and system.
    pub cpu_seconds: f64,
    /// Resident memory (bytes), mapped files included.
    pub memory_bytes: u64,
    /// Resident memory without the page cache (bytes), if the system reports it.
    pub anonymous_bytes: Option<u64>,
}

impl Usage {
    /// Returns the sum of this usage and `other`.
    pub fn plus(self, other: Usage) -> Usage {
        Usage {
            cpu_seconds: self.cpu_seconds + other.cpu_seconds,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            anonymous_bytes: self.anonymous_bytes.zip(other.anonymous_bytes).map(|(one, other)| one + other),
        }
    }
}

/// Returns this process's usage; `None` if the system does not report it.
pub fn usage_of_self() -> Option<Usage> {
    usage_of("self")
}

/// Returns the usage of the process with this id.
pub fn usage_of_process(id: u32) -> Option<Usage> {
    usage_of(&id.to_string())
}

fn usage_of(process: &str) -> Option<Usage> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    Some(Usage {
        cpu_seconds: cpu_ticks(&stat)? as f64 / rustix::param::clock_ticks_per_second() as f64,
        memory_bytes: parse_kb_field(&status, "VmRSS:")?,
        anonymous_bytes: parse_kb_field(&status, "RssAnon:"),
    })
}

/// Returns user plus system time. The process name, which precedes them, may contain any character.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let (user, system) = (fields.next()?.parse::<u64>().ok()?, fields.next()?.parse::<u64>().ok()?);
    Some(user + system)
}

/// Parses a line such as `VmRSS:     1234 kB` into bytes.
fn parse_kb_field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_parses_any_process_name() {
        let stat = "42 (a ) b 7) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 3 0 99 1 2";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("42 (short) S 1"), None);
    }

    #[test]
    fn kibibytes_finds_a_field_by_name() {
        let status = "Name:\tquire\nVmHWM:\t   99 kB\nVmRSS:\t   12 kB\nRssAnon:\t    8 kB\n";
        assert_eq!(parse_kb_field(status, "VmRSS:"), Some(12_288));
        assert_eq!(parse_kb_field(status, "RssAnon:"), Some(8_192));
        assert_eq!(parse_kb_field(status, "RssFile:"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn own_usage_is_reported() {
        let usage = usage_of_self().expect("/proc is readable");
        assert!(
            usage.memory_bytes > 0 && usage.anonymous_bytes.is_some_and(|bytes| bytes <= usage.memory_bytes)
        );
    }
}
