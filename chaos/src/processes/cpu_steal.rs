//! Measures CPU steal time: the CPU time that the hypervisor gave to other virtual machines while
//! an experiment ran.
//!
//! When the host withholds CPU time, a latency measures the host as much as the store, and steal
//! time is the only sign of this inside the virtual machine. Reports therefore include it. It is
//! informational only: a run is checked against its targets regardless of steal time.
//!
//! The source is the "steal" column in the first line of `/proc/stat`; see proc(5).

/// The number of columns of `/proc/stat` that add up to the total CPU time: user, nice, system,
/// idle, iowait, irq, softirq and steal. The remaining columns are already included in the first
/// two.
const TIME_COLUMNS: usize = 8;

/// The total time and the steal time of all CPUs since boot, in kernel ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CpuTicks {
    total: u64,
    stolen: u64,
}

impl CpuTicks {
    /// Reads the current CPU times from `/proc/stat`. Returns `None` if the kernel does not report
    /// steal time.
    pub(super) fn now() -> Option<Self> {
        parse_proc_stat(&std::fs::read_to_string("/proc/stat").ok()?)
    }
}

/// Returns the percentage of CPU time that was stolen between two readings, or NaN if either
/// reading is `None`.
pub(super) fn stolen_percent(from: Option<CpuTicks>, to: Option<CpuTicks>) -> f64 {
    let (Some(from), Some(to)) = (from, to) else {
        return f64::NAN;
    };
    let total = to.total.saturating_sub(from.total);
    let stolen = to.stolen.saturating_sub(from.stolen);
    100.0 * stolen as f64 / total as f64
}

fn parse_proc_stat(stat: &str) -> Option<CpuTicks> {
    let times = stat.lines().next()?.strip_prefix("cpu ")?;
    let times = times.split_ascii_whitespace().take(TIME_COLUMNS);
    let times: Vec<u64> = times.map(str::parse).collect::<Result<_, _>>().ok()?;
    let stolen = *times.get(TIME_COLUMNS - 1)?;
    Some(CpuTicks {
        total: times.iter().sum(),
        stolen,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_a_percentage_of_total_cpu_time() {
        let from = parse_proc_stat("cpu  10 0 0 90 0 0 0 0 5 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        let to = parse_proc_stat("cpu  60 0 0 115 0 0 0 25 9 0\n");
        assert_eq!(format!("{:.2}", stolen_percent(from, to)), "25.00");
    }

    #[test]
    fn line_without_a_steal_column_gives_no_value() {
        assert_eq!(parse_proc_stat("cpu  10 0 0 90\n"), None);
        assert_eq!(parse_proc_stat("cpu  10 0 0 90 0 0 0 x\n"), None);
        assert_eq!(parse_proc_stat("intr 1 2 3 4 5 6 7 8\n"), None);
        assert!(stolen_percent(None, CpuTicks::now()).is_nan());
    }
}
