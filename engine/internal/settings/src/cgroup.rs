//! The memory limit that the kernel enforces on this process, in cgroup v2 or v1.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the lowest memory limit of this process's cgroup and its ancestors, in bytes. cgroup v1
/// reports "no limit" as a very large number.
#[must_use]
pub(crate) fn memory_limit() -> Option<u64> {
    lowest_limit(&read_to_string("/proc/self/cgroup").ok()?, |path| read_to_string(path).ok())
}

fn lowest_limit(membership: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => return None,
        };
        // A container may see only its own cgroup, mounted as the root.
        let files = Path::new(path).ancestors().map(|dir| Path::new(root).join(dir).join(file));
        files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
    };
    membership.lines().filter_map(of_hierarchy).min().filter(|limit| *limit > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_ancestors_applies() {
        let files = [
            ("/sys/fs/cgroup/a/memory.max", "300\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/c/memory.max", "500\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n"),
        ];
        let read = |path: &Path| {
            files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| (*text).into())
        };
        assert_eq!(lowest_limit("0::/a/b/c\n", read), Some(300));
        assert_eq!(lowest_limit("0::/other\n", read), None);
        assert_eq!(lowest_limit("5:cpu:/a\n4:memory:/docker/1\n0::/\n", read), Some(700));
    }
}
