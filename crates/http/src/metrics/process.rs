//! The metrics of the process, under the names that all clients of Prometheus give them.

use std::fmt;
use std::sync::OnceLock;

use procfs::WithCurrentSystemInfo;
use procfs::process::{LimitValue, Process};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::names::Namespace;

/// Returns the first reading. The system changes its boot time when the clock is set, which would
/// look like a restart.
fn boot_time_seconds() -> Option<u64> {
    static FIRST: OnceLock<u64> = OnceLock::new();
    if let Some(&seconds) = FIRST.get() {
        return Some(seconds);
    }
    let seconds = procfs::boot_time_secs().ok()?;
    Some(*FIRST.get_or_init(|| seconds))
}

/// Omits the metrics that cannot be read, and those that the program records itself.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, namespace: &Namespace) -> fmt::Result {
    let Ok(process) = Process::myself() else {
        return Ok(());
    };
    let mut write = |name: &str, help: &str, metric: &dyn EncodeMetric| {
        let kind = metric.metric_type();
        if !namespace.is_free(name, kind) {
            return Ok(());
        }
        metric.encode(encoder.encode_descriptor(name, help, None, kind)?)
    };
    if let Ok(stat) = process.stat() {
        let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
        if let Some(boot) = boot_time_seconds() {
            write(
                "process_start_time_seconds",
                "The start of the process, as Unix time",
                &ConstGauge::new(boot as f64 + seconds(stat.starttime)),
            )?;
        }
        write(
            "process_cpu_seconds",
            "The processor time of the process, in user and in system mode",
            &ConstCounter::new(seconds(stat.utime + stat.stime)),
        )?;
        write(
            "process_resident_memory_bytes",
            "The physical memory that the process uses",
            &ConstGauge::new(stat.rss_bytes().get()),
        )?;
        write(
            "process_virtual_memory_bytes",
            "The address space that the process uses",
            &ConstGauge::new(stat.vsize),
        )?;
    }
    if let Ok(count) = process.fd_count() {
        write(
            "process_open_fds",
            "The open files and sockets of the process",
            &ConstGauge::new(count as u64),
        )?;
    }
    if let Ok(LimitValue::Value(limit)) = process.limits().map(|it| it.max_open_files.soft_limit) {
        write(
            "process_max_fds",
            "The limit of open files and sockets",
            &ConstGauge::new(limit),
        )?;
    }
    Ok(())
}
