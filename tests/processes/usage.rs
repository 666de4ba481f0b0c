//! The processor time and the memory of processes, from `/proc` of Linux.

use std::collections::BTreeMap;
use std::{fs, io};

/// Returns the name and the seconds in the file `stat` of a thread.
fn parse(stat: &str) -> Option<(&str, f64)> {
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
    // `utime` and `stime` are the 14th and the 15th field, in hundredths.
    let times = rest.split(' ').skip(11).take(2);
    let ticks: Option<f64> = times.map(|it| it.parse::<f64>().ok()).sum();
    Some((name, ticks? / 100.0))
}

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
            let stat = fs::read_to_string(task?.path().join("stat"))?;
            let id = stat.split(' ').next().and_then(|it| it.parse().ok());
            let (id, (name, seconds)) = id.zip(parse(&stat)).ok_or(io::ErrorKind::InvalidData)?;
            let name = name.to_owned();
            threads.push(Thread { id, name, seconds });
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

/// Returns a field of the status of a process, such as `VmRSS:`.
pub fn memory_bytes(process: u32, field: &str) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let mut words = status.split_whitespace().skip_while(|&it| it != field);
    let kibibytes = words.nth(1).and_then(|it| it.parse::<u64>().ok());
    Ok(kibibytes.ok_or(io::ErrorKind::InvalidData)? << 10)
}
