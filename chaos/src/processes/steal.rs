//! Measures CPU steal time: the CPU time that the hypervisor gave to other virtual machines while
//! an experiment ran.
//!
//! When the host withholds CPU time, a latency measures the host as much as the store, and steal
//! time is the only sign of this inside the virtual machine. Reports therefore include it. It is
//! informational only: a run is checked against its targets regardless of steal time.
//!
//! The source is the "steal" column in the first line of `/proc/stat`; see proc(5).

/// The number of columns to sum: user, nice, system, idle, iowait, irq, softirq and steal. The
/// remaining columns are already included in the first two.
const TIMES: usize = 8;

/// The total time and the steal time of all CPUs since boot, in kernel ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticks {
    all: u64,
    stolen: u64,
}

impl Ticks {
    /// Reads the current values. Returns `None` if the kernel does not report steal time.
    pub(super) fn now() -> Option<Self> {
        parsed(&std::fs::read_to_string("/proc/stat").ok()?)
    }
}

/// Returns the percentage of CPU time that was stolen between two readings, or NaN if either
/// reading is `None`.
pub(super) fn stolen_percent(from: Option<Ticks>, to: Option<Ticks>) -> f64 {
    let (Some(from), Some(to)) = (from, to) else {
        return f64::NAN;
    };
    let all = to.all.saturating_sub(from.all);
    let stolen = to.stolen.saturating_sub(from.stolen);
    100.0 * stolen as f64 / all as f64
}

fn parsed(stat: &str) -> Option<Ticks> {
    let times = stat.lines().next()?.strip_prefix("cpu ")?;
    let times = times.split_ascii_whitespace().take(TIMES);
    let times: Vec<u64> = times.map(str::parse).collect::<Result<_, _>>().ok()?;
    let stolen = *times.get(TIMES - 1)?;
    Some(Ticks {
        all: times.iter().sum(),
        stolen,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_host_took_is_told_as_a_part_of_all_time() {
        let from = parsed("cpu  10 0 0 90 0 0 0 0 5 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        let to = parsed("cpu  60 0 0 115 0 0 0 25 9 0\n");
        assert_eq!(format!("{:.2}", stolen_percent(from, to)), "25.00");
    }

    #[test]
    fn a_line_without_it_gives_no_number() {
        assert_eq!(parsed("cpu  10 0 0 90\n"), None);
        assert_eq!(parsed("cpu  10 0 0 90 0 0 0 x\n"), None);
        assert_eq!(parsed("intr 1 2 3 4 5 6 7 8\n"), None);
        assert!(stolen_percent(None, Ticks::now()).is_nan());
    }
}
