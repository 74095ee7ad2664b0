//! The memory limits of this process's cgroup and its ancestors. In a container `/proc/meminfo` describes the host.

use std::fs;
use std::path::{Path, PathBuf};

/// Version 1 shows "no limit" as a number near 2^63.
const UNLIMITED_BYTES_MIN: u64 = 1 << 60;

/// The names that differ between the versions of cgroups.
#[derive(Debug)]
struct CgroupFileNames {
    /// Its name in `/proc/self/cgroup`, and its directory under the mount point.
    controller: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count page cache, which the kernel reclaims before it kills.
    cache: [&'static str; 2],
}

static FILE_NAMES: [CgroupFileNames; 2] = [
    CgroupFileNames {
        controller: "",
        limits: &["memory.max", "memory.high"],
        usage: "memory.current",
        cache: ["active_file", "inactive_file"],
    },
    CgroupFileNames {
        controller: "memory",
        limits: &["memory.limit_in_bytes"],
        usage: "memory.usage_in_bytes",
        cache: ["total_active_file", "total_inactive_file"],
    },
];

/// A cgroup with a memory limit.
#[derive(Debug)]
pub struct Cgroup {
    dir: PathBuf,
    layout: &'static CgroupFileNames,
    limit_bytes: u64,
}

impl Cgroup {
    /// Returns the cgroups that limit this process; none on systems without cgroups.
    pub fn of_process() -> Vec<Cgroup> {
        Cgroup::find(
            Path::new("/sys/fs/cgroup"),
            &fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
        )
    }

    /// The memory that this process may use, if a cgroup limits it (bytes).
    pub fn lowest_limit_bytes() -> Option<u64> {
        Cgroup::of_process().iter().map(|cgroup| cgroup.limit_bytes).min()
    }

    /// A container may see its own cgroup at the mount point and the host's path in `membership`. The ancestors cover that too.
    fn find(mount: &Path, membership: &str) -> Vec<Cgroup> {
        let mut found = Vec::new();
        for (controllers, path) in
            membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"))
        {
            let is_listed =
                |layout: &&CgroupFileNames| controllers.split(',').any(|name| name == layout.controller);
            let Some(layout) = FILE_NAMES.iter().find(is_listed) else { continue };
            found.extend(Path::new(path).ancestors().filter_map(|path| {
                let dir = mount.join(layout.controller).join(path);
                let limit_bytes =
                    layout.limits.iter().filter_map(|name| read_number(&dir.join(name))).min()?;
                (limit_bytes < UNLIMITED_BYTES_MIN).then_some(Cgroup { dir, layout, limit_bytes })
            }));
        }
        found
    }

    /// Returns how many bytes can be allocated before the kernel has to reclaim any.
    pub fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(read_number(&self.dir.join(self.layout.usage)).unwrap_or(0))
    }

    /// Returns how many bytes can be allocated before the kernel kills a process.
    pub fn available_bytes(&self) -> u64 {
        let stat = fs::read_to_string(self.dir.join("memory.stat")).unwrap_or_default();
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        let cache = lines.filter(|(name, _)| self.layout.cache.contains(name));
        let cache: u64 = cache.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
        self.limit_bytes.min(self.free_bytes() + cache)
    }
}

fn read_number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit, free and available bytes of each cgroup that is found among these files.
    fn find_in_files(membership: &str, files: &[(&str, &str)]) -> Vec<[u64; 3]> {
        let mount = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            let file = mount.path().join(name);
            fs::create_dir_all(file.parent().expect("it has one")).expect("it is writable");
            fs::write(file, text).expect("it is writable");
        }
        let cgroups = Cgroup::find(mount.path(), membership);
        cgroups.iter().map(|it| [it.limit_bytes, it.free_bytes(), it.available_bytes()]).collect()
    }

    #[test]
    fn an_ancestor_limits_too_and_page_cache_is_available() {
        let files = [
            ("pod/app/memory.max", "max\n"),
            ("pod/memory.max", "1000\n"),
            ("pod/memory.current", "900\n"),
            ("pod/memory.stat", "anon 400\nfile 500\nactive_file 100\ninactive_file 300\n"),
        ];
        assert_eq!(find_in_files("0::/pod/app\n", &files), [[1000, 100, 500]]);
        assert!(find_in_files("0::/other\n", &files).is_empty());
    }

    #[test]
    fn version_1_is_found_at_the_mount_point_of_a_container() {
        let membership = "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n";
        let files = [("memory/memory.limit_in_bytes", "1000\n"), ("memory/memory.usage_in_bytes", "200\n")];
        assert_eq!(find_in_files(membership, &files), [[1000, 800, 800]]);
        assert!(
            find_in_files(membership, &[("memory/memory.limit_in_bytes", "9223372036854771712\n")])
                .is_empty()
        );
    }
}
