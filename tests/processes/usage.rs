//! The processor time and the memory of processes, from `/proc` of Linux.

use std::collections::BTreeMap;
use std::{fs, io};

use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};

/// A thread, with its processor time so far.
pub struct Thread {
    /// Unique on the machine.
    pub id: u32,
    /// The first 15 bytes of its name.
    pub name: String,
    /// In user mode and in the kernel.
    pub seconds: f64,
}

/// Returns the threads of these processes.
pub fn threads(processes: impl IntoIterator<Item = u32>) -> io::Result<Vec<Thread>> {
    let mut threads = Vec::new();
    for process in processes {
        for task in fs::read_dir(format!("/proc/{process}/task"))? {
            let stat = Stat::from_file(task?.path().join("stat")).map_err(io::Error::other)?;
            threads.push(Thread {
                id: stat.pid.unsigned_abs(),
                seconds: (stat.utime + stat.stime) as f64 / 100.0,
                name: stat.comm,
            });
        }
    }
    Ok(threads)
}

/// Returns the processor time of the threads of these processes, by their names.
pub fn thread_seconds(
    processes: impl IntoIterator<Item = u32>,
) -> io::Result<BTreeMap<String, f64>> {
    let mut seconds = BTreeMap::new();
    for thread in threads(processes)? {
        *seconds.entry(thread.name).or_default() += thread.seconds;
    }
    Ok(seconds)
}

/// Returns the current and the largest resident memory of a process, in bytes.
pub fn memory_bytes(process: u32) -> io::Result<[u64; 2]> {
    let status = Status::from_file(format!("/proc/{process}/status")).map_err(io::Error::other)?;
    Ok([status.vmrss, status.vmhwm].map(|it| it.unwrap_or(0) << 10))
}
