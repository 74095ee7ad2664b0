//! Describes the machine that a benchmark runs on, for its report.

use std::fs;
use std::path::Path;
use std::thread::available_parallelism;

use quire_base::cgroup::Cgroup;

use super::report::Machine;

/// Describes this machine, including the file system of `data` if the broker's data is local.
pub fn describe(data: Option<&Path>, is_shared: bool) -> Machine {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let installed = parse_meminfo(&read("/proc/meminfo"), "MemTotal:").unwrap_or(0);
    Machine {
        cpu: parse_cpu_model(&read("/proc/cpuinfo")).unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
        cores: available_parallelism().map_or(1, |cores| cores.get() as u32),
        memory_bytes: Cgroup::lowest_limit_bytes().map_or(installed, |limit| limit.min(installed)),
        os: operating_system(),
        file_system: data.and_then(file_system_of),
        is_shared,
    }
}

/// Returns the type of the file system that holds `path`, such as `ext4`, if the system reports it.
pub fn file_system_of(path: &Path) -> Option<String> {
    file_system(&fs::read_to_string("/proc/self/mountinfo").ok()?, &path.canonicalize().ok()?)
}

/// Returns whether a file system of this type has no disk.
pub fn is_in_memory(file_system: &str) -> bool {
    matches!(file_system, "tmpfs" | "ramfs")
}

/// Returns the memory available without swapping or exceeding a cgroup's limit (bytes).
pub fn memory_available() -> Option<u64> {
    let of_host = parse_meminfo(&fs::read_to_string("/proc/meminfo").ok()?, "MemAvailable:")?;
    Some(Cgroup::of_process().iter().map(Cgroup::available_bytes).fold(of_host, u64::min))
}

fn operating_system() -> String {
    let uname = rustix::system::uname();
    let part = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    format!("{} {}", part(uname.sysname()), part(uname.release()))
}

fn parse_cpu_model(cpuinfo: &str) -> Option<String> {
    let name = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"))?;
    Some(name.split_once(':')?.1.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Parses a line such as `MemFree:     1234 kB` into bytes.
pub fn parse_meminfo(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

/// Returns the file system type of the innermost mount that contains `path`.
fn file_system(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let point = line.split(' ').nth(4)?.replace("\\040", " ");
        let kind = line.split_once(" - ")?.1.split(' ').next()?;
        path.starts_with(&point).then_some((point.len(), kind))
    });
    // Of two mounts at the same point, the later one is visible.
    mounts.max_by_key(|(length, _)| *length).map(|(_, kind)| kind.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cpu_model_and_memory() {
        let cpuinfo = "processor\t: 0\nmodel name\t: A  Fast(R) CPU\nmodel name\t: other\n";
        assert_eq!(parse_cpu_model(cpuinfo).as_deref(), Some("A Fast(R) CPU"));
        assert_eq!(parse_cpu_model("processor : 0"), None);
        assert_eq!(parse_meminfo("MemTotal:  2 kB\nMemAvailable:  1 kB\n", "MemAvailable:"), Some(1024));
    }

    #[test]
    fn innermost_mount_determines_the_file_system() {
        let mountinfo = "1 0 8:1 / / rw shared:1 - ext4 /dev/a rw\n\
                         2 1 8:2 / /data rw - xfs /dev/b rw\n\
                         3 1 8:3 / /data\\040two rw - btrfs /dev/c rw\n";
        let kind = |path| file_system(mountinfo, Path::new(path));
        assert_eq!(kind("/data/x").as_deref(), Some("xfs"));
        assert_eq!(kind("/database").as_deref(), Some("ext4"));
        assert_eq!(kind("/data two/x").as_deref(), Some("btrfs"));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_machine_can_be_described() {
        let machine = describe(Some(Path::new(".")), true);
        assert!(
            machine.cores > 0 && machine.memory_bytes > 0 && machine.os.starts_with("Linux "),
            "{machine:?}"
        );
        assert!(machine.file_system.is_some());
        assert!(memory_available().is_some_and(|bytes| bytes > 0 && bytes <= machine.memory_bytes));
    }
}
