//! The limits that the system sets for the files and the memory of this process.

pub use self::system::raise_file_limit;
pub(super) use self::system::{max_files, max_memory_bytes};

#[cfg(unix)]
mod system {
    use std::fs;
    use std::path::Path;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    /// Returns the limits of the control groups that contain this process.
    fn container_bytes() -> Vec<u64> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let files =
            groups
                .lines()
                .filter_map(|line| match line.split_once(':')?.1.split_once(':')? {
                    ("", path) => Some(("/sys/fs/cgroup", path, "memory.max")),
                    ("memory", path) => {
                        Some(("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"))
                    }
                    _ => None,
                });
        let files = files.flat_map(|(root, path, name)| {
            let folders = Path::new(path.trim_start_matches('/')).ancestors();
            folders.map(move |it| Path::new(root).join(it).join(name))
        });
        let read = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
        files.filter_map(read).collect()
    }

    /// Returns the memory of the machine, and the data and the address space of this process.
    #[cfg(target_os = "linux")]
    fn sizes() -> Option<[u64; 3]> {
        use procfs::Current as _;
        let own = procfs::process::Process::myself().ok()?.status().ok()?;
        let total = procfs::Meminfo::current().ok()?.mem_total;
        Some([total, own.vmdata? << 10, own.vmsize? << 10])
    }

    #[cfg(not(target_os = "linux"))]
    const fn sizes() -> Option<[u64; 3]> {
        None
    }

    pub(crate) fn max_memory_bytes() -> Option<u64> {
        let limit = |resource| getrlimit(resource).current;
        let [total, data, address_space] = sizes().unwrap_or([u64::MAX, 0, 0]);
        let all = [
            // These limits also count the large stacks of the host, which are mostly unused.
            limit(Resource::Data).map(|it| it.saturating_sub(data)),
            limit(Resource::As).map(|it| it.saturating_sub(address_space)),
            #[cfg(target_os = "linux")]
            limit(Resource::Rss),
            Some(total),
        ];
        all.into_iter().flatten().chain(container_bytes()).min()
    }

    pub(crate) fn max_files() -> Option<u64> {
        getrlimit(Resource::Nofile).current
    }

    /// Systems set a low limit only for old programs that use `select`.
    pub fn raise_file_limit() {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        // macOS reports no maximum, but refuses more than this.
        let raised = Some(maximum.unwrap_or(10_240));
        if current.is_some() && current < raised {
            _ = setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: raised,
                    maximum,
                },
            );
        }
    }
}

/// Windows has no limit for open files. The size of the memory is not read, so only the settings
/// limit the server.
#[cfg(windows)]
mod system {
    pub(crate) fn max_memory_bytes() -> Option<u64> {
        None
    }

    pub(crate) fn max_files() -> Option<u64> {
        None
    }

    /// Does nothing.
    pub fn raise_file_limit() {}
}
