//! Measures this node's load against the CPU time that it can get.
//!
//! The load is that of the tightest bottleneck: one core thread, the I/O threads together, or the CPU limit of the process.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Instant;

use az::SaturatingAs;
use rustix::time::{ClockId, clock_gettime};

use crate::support::cgroup::{self, read_optional};

/// The times of a thread or a pool of threads since their start.
#[derive(Clone, Copy, Debug, Default)]
struct ThreadTimes {
    threads: u64,
    running_ns: u64,
    /// The time spent ready to run, but without a CPU.
    waiting_ns: u64,
}

/// The CPU counters of this process at one moment.
#[derive(Debug)]
pub(super) struct CpuReading {
    pub(super) at: Instant,
    process_ns: u64,
    /// The CPUs that the process may use, in thousandths.
    millicpus: u64,
    by_name: BTreeMap<String, ThreadTimes>,
}

impl CpuReading {
    pub(super) fn now(io_threads: u64) -> io::Result<Self> {
        let used = clock_gettime(ClockId::ProcessCPUTime);
        let cpus = u64::from(rustix::thread::sched_getaffinity(None)?.count());
        let quota = lowest_quota(Path::new(cgroup::ROOT), &cgroup::memberships()?)?;
        let mut by_name = read_threads()?;
        // The pool for blocking calls has the same name, and its idle threads add no capacity.
        if let Some(pool) = by_name.get_mut(IO_THREAD_NAME) {
            pool.threads = io_threads;
        }

        Ok(Self {
            at: Instant::now(),
            process_ns: (used.tv_sec * 1_000_000_000 + used.tv_nsec).saturating_as(),
            millicpus: quota.unwrap_or(u64::MAX).min(cpus * 1_000),
            by_name,
        })
    }

    /// Returns the load between `earlier` and this reading, in percent.
    pub(super) fn percent_since(&self, earlier: &Self) -> u64 {
        let elapsed_ns: u64 = (self.at - earlier.at).as_nanos().saturating_as();
        let percent =
            |used_ns: u64, available_ns: u64| used_ns.saturating_mul(100) / available_ns.max(1);

        let threads = self.by_name.iter().filter_map(|(name, times)| {
            let before = earlier.by_name.get(name)?;
            let waited_ns = times.waiting_ns.saturating_sub(before.waiting_ns);
            let available_ns = (elapsed_ns * times.threads).saturating_sub(waited_ns);
            Some(percent(
                times.running_ns.saturating_sub(before.running_ns),
                available_ns,
            ))
        });
        let used_ns = self.process_ns.saturating_sub(earlier.process_ns);
        threads.fold(
            percent(used_ns, elapsed_ns / 1_000 * self.millicpus),
            u64::max,
        )
    }
}

const IO_THREAD_NAME: &str = "shell";

fn read_threads() -> io::Result<BTreeMap<String, ThreadTimes>> {
    let mut by_name = BTreeMap::<String, ThreadTimes>::new();
    for task in std::fs::read_dir("/proc/self/task")? {
        // A thread may end while it is read, and some kernels keep no such statistics.
        let path = task?.path();
        let read = |file: &str| std::fs::read_to_string(path.join(file)).ok();
        let name =
            read("comm").filter(|name| name.starts_with("core-") || name.trim() == IO_THREAD_NAME);
        let Some((name, text)) = name.and_then(|name| Some((name, read("schedstat")?))) else {
            continue;
        };

        let mut numbers = text.split(' ').map(|field| field.parse().unwrap_or(0));
        let times = by_name.entry(name.trim().to_owned()).or_default();
        times.threads += 1;
        times.running_ns += numbers.next().unwrap_or(0);
        times.waiting_ns += numbers.next().unwrap_or(0);
    }
    Ok(by_name)
}

/// Returns the lowest CPU limit of the cgroups in `memberships` and their ancestors, in thousandths of a CPU.
fn lowest_quota(root: &Path, memberships: &str) -> io::Result<Option<u64>> {
    let mut quotas = Vec::new();
    for directory in cgroup::directories(root, memberships, "cpu") {
        let mut text = String::new();
        for file in ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"] {
            text.extend(read_optional(&directory.join(file))?.map(|content| content + " "));
        }

        let fields: Vec<&str> = text.split_whitespace().collect();
        if let [] | ["max" | "-1", _] = fields[..] {
            continue;
        }
        let numbers: Vec<u64> = fields
            .iter()
            .map_while(|field| field.parse().ok())
            .collect();
        let [quota_us, period_us @ (1..)] = numbers[..] else {
            return Err(io::Error::other(format!(
                "{} has an invalid CPU limit",
                directory.display()
            )));
        };
        quotas.push(quota_us.saturating_mul(1_000) / period_us);
    }
    Ok(quotas.into_iter().min())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn quota(memberships: &str, files: &[(&str, &str)]) -> io::Result<Option<u64>> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        lowest_quota(root.path(), memberships)
    }

    /// Returns the load of a second in which the process and its core thread have used these milliseconds.
    fn load(millicpus: u64, process_ms: u64, running_ms: u64, waiting_ms: u64) -> u64 {
        let start = Instant::now();
        let reading = |seconds: u64| {
            let ns = |ms: u64| seconds * ms * 1_000_000;
            let times = ThreadTimes {
                threads: 1,
                running_ns: ns(running_ms),
                waiting_ns: ns(waiting_ms),
            };
            CpuReading {
                at: start + Duration::from_secs(seconds),
                process_ns: ns(process_ms),
                millicpus,
                by_name: [("core-0".to_owned(), times)].into(),
            }
        };
        reading(2).percent_since(&reading(1))
    }

    #[test]
    fn load_is_that_of_the_tightest_bottleneck() {
        assert_eq!(load(8_000, 1_600, 900, 0), 90);
        assert_eq!(load(500, 450, 200, 0), 90);
        assert_eq!(load(8_000, 600, 400, 500), 80);
    }

    #[test]
    fn lowest_quota_of_either_cgroup_version_applies() {
        let v2 = [
            ("pod/node/cpu.max", "max 100000\n"),
            ("pod/cpu.max", "25000 100000\n"),
        ];
        assert_eq!(quota("0::/pod/node\n", &v2).unwrap(), Some(250));

        let v1 = |us| {
            [
                ("cpu/cpu.cfs_quota_us", us),
                ("cpu/cpu.cfs_period_us", "100000\n"),
            ]
        };
        assert_eq!(
            quota("1:cpu,cpuacct:/a\n", &v1("150000\n")).unwrap(),
            Some(1_500)
        );
        assert_eq!(quota("1:cpu,cpuacct:/a\n", &v1("-1\n")).unwrap(), None);
    }

    #[test]
    fn malformed_quota_is_an_error() {
        assert!(quota("0::/\n", &[("cpu.max", "plenty 100000")]).is_err());
    }
}
