//! Finds the memory limit of the process's container or service, in cgroups of version 1 and 2.

use std::path::{Path, PathBuf};

/// Version 1 shows "no limit" as a number near 2^63.
const NO_LIMIT_BYTES: u64 = 1 << 60;

/// The lowest memory limit of the process's cgroup and of those above it. `None` if there is none, or it cannot be read.
pub fn memory_limit_bytes() -> Option<u64> {
    limit_in(&|path| std::fs::read_to_string(path).ok())
}

fn limit_in(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read(Path::new("/proc/self/cgroup"))?, read(Path::new("/proc/self/mountinfo"))?);
    let files = mounts.lines().filter_map(|mount| limit_files(&groups, mount)).flatten();
    files.filter_map(|file| limit_of(&read(&file)?)).filter(|bytes| *bytes < NO_LIMIT_BYTES).min()
}

/// The limit in the text of a file. Version 2 shows "no limit" as `max`. In version 1, a line of `memory.stat` has the
/// lowest limit of all groups above, also of those that a container cannot see.
fn limit_of(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.trim_start_matches("hierarchical_memory_limit ").parse().ok())
}

/// The files that may limit the process, if the line `mount` of `mountinfo` is a hierarchy with limits on memory.
fn limit_files(groups: &str, mount: &str) -> Option<Vec<PathBuf>> {
    let (place, kind) = mount.split_once(" - ")?;
    let (mut place, kind) = (place.split(' ').skip(3), Vec::from_iter(kind.split(' ')));
    let (root, mount_point) = (place.next()?, Path::new(place.next()?));
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    // At `memory.high` the kernel slows a process down so much that it is as good as dead.
    let (controller, names) = match kind[..] {
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"][..]),
        ["cgroup", _, options] if has(options, "memory") => ("memory", &["memory.limit_in_bytes", "memory.stat"][..]),
        _ => return None,
    };
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, own) = groups.find(|(controllers, _)| has(controllers, controller))?;
    // A container may see only its own part of the hierarchy.
    let folders = Path::new(own).strip_prefix(root).ok()?.ancestors().map(|group| mount_point.join(group));
    Some(folders.flat_map(|folder| names.iter().map(move |name| folder.join(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let v1 =
            "9 8 0:3 /docker/a /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n9 8 0:4 / /u rw - cgroup2 none rw";
        let v2 = "1 0 8:1 / / rw - ext4 /dev/sda rw\n9 8 0:3 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw";
        let of_v1 = "5:cpu,cpuacct:/x\n4:memory:/docker/a\n0::/";
        for (groups, mounts, files, wanted) in [
            (of_v1, v1, &[("memory/memory.limit_in_bytes", "268435456\n")][..], Some(256 << 20)),
            (of_v1, v1, &[("memory/memory.limit_in_bytes", "9223372036854771712\n")], None),
            (of_v1, v1, &[("memory/memory.stat", "rss 1\nhierarchical_memory_limit 7\ntotal_rss 1\n")], Some(7)),
            ("0::/", v2, &[("memory.max", "1000\n"), ("memory.high", "max\n")], Some(1000)),
            ("0::/a/b", v2, &[("a/b/memory.max", "max\n"), ("a/memory.max", "7"), ("c/memory.max", "1")], Some(7)),
            ("0::/a", v2, &[("a/memory.max", "9"), ("a/memory.high", "8")], Some(8)),
            ("", v2, &[("memory.max", "9")], None),
        ] {
            let read = |path: &Path| {
                let file = files.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path);
                match path.to_str()? {
                    "/proc/self/cgroup" => Some(groups.to_owned()),
                    "/proc/self/mountinfo" => Some(mounts.to_owned()),
                    _ => file.map(|(_, text)| (*text).to_owned()),
                }
            };
            assert_eq!(limit_in(&read), wanted, "{files:?}");
        }
    }
}
