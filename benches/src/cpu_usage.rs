//! Reads the CPU time of processes and their threads from `/proc`.

use std::collections::BTreeMap;
use std::fs;

use serde::Serialize;

/// The cumulative CPU time of the nodes and of this process at one instant, in seconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct CpuSample {
    nodes: f64,
    client: f64,
    threads: BTreeMap<String, f64>,
}

/// The CPU usage during one benchmark phase.
#[derive(Debug, Default, Serialize)]
pub(crate) struct CpuUsage {
    /// CPU time per operation, summed over all nodes.
    pub(crate) nodes_us_per_op: f64,
    /// CPU time per operation of this process.
    pub(crate) client_us_per_op: f64,
    /// CPU time per operation of the nodes' threads, grouped by thread name without its trailing
    /// number.
    pub(crate) node_threads_us_per_op: BTreeMap<String, f64>,
    /// Average number of CPUs that the nodes and this process together kept busy.
    pub(crate) processors: f64,
}

impl CpuSample {
    /// Samples the CPU time of this process and of the processes `nodes`. A process that has exited
    /// counts as zero.
    pub(crate) fn now(nodes: &[u32]) -> Self {
        let mut threads = BTreeMap::new();
        for pid in nodes {
            for (name, seconds) in thread_times(*pid) {
                *threads.entry(name).or_default() += seconds;
            }
        }
        let total = |process: &str| {
            fs::read_to_string(format!("/proc/{process}/stat"))
                .ok()
                .and_then(|stat| parse_stat(&stat))
        };
        Self {
            nodes: nodes
                .iter()
                .filter_map(|pid| total(&pid.to_string()))
                .map(|(_, seconds)| seconds)
                .sum(),
            client: total("self").map_or(0.0, |(_, seconds)| seconds),
            threads,
        }
    }

    /// Returns the CPU usage since the sample `earlier`, given that `operations` operations ran in
    /// `seconds` seconds.
    pub(crate) fn since(&self, earlier: &Self, operations: u64, seconds: f64) -> CpuUsage {
        let per_op = |used: f64| used * 1e6 / operations.max(1) as f64;
        let nodes = self.nodes - earlier.nodes;
        let client = self.client - earlier.client;
        let threads = self.threads.iter().map(|(name, now)| {
            let before = earlier.threads.get(name).copied().unwrap_or_default();
            (name.clone(), per_op(now - before))
        });
        CpuUsage {
            nodes_us_per_op: per_op(nodes),
            client_us_per_op: per_op(client),
            node_threads_us_per_op: threads.filter(|(_, used)| *used > 0.05).collect(),
            processors: (nodes + client) / seconds,
        }
    }
}

fn thread_times(pid: u32) -> Vec<(String, f64)> {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else {
        return Vec::new();
    };
    let stats =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    stats.filter_map(|stat| parse_stat(&stat)).collect()
}

/// Parses the contents of a `stat` file in `/proc`. Returns the process or thread name without its
/// trailing number, and the sum of user and system time in seconds.
fn parse_stat(stat: &str) -> Option<(String, f64)> {
    // The name is enclosed in parentheses and may contain any character, including parentheses.
    let (head, rest) = stat.rsplit_once(')')?;
    let (_, name) = head.split_once('(')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let name = name.trim_end_matches(|last: char| last.is_ascii_digit() || last == '-');
    Some((name.to_owned(), (user + system) / ticks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_are_parsed_after_a_name_with_parentheses() {
        let ticks = rustix::param::clock_ticks_per_second();
        let stat = format!("7 (core) (x-12) S 1 2 3 4 5 6 7 8 9 10 {ticks} {ticks} 0 0");
        let (name, seconds) = parse_stat(&stat).unwrap();
        assert_eq!(name, "core) (x");
        assert!((seconds - 2.0).abs() < 1e-9);
        assert!(parse_stat("7 (core").is_none() && parse_stat("7 (core) S 1 2").is_none());
    }

    #[test]
    fn busy_loop_increases_the_cpu_time_of_this_process() {
        let before = CpuSample::now(&[std::process::id()]);
        // The kernel counts CPU time in ticks, and a tick can fall between the two readings of a
        // sample. They then increase one tick apart.
        let mut samples = (0..1_000_000).map(|_| CpuSample::now(&[std::process::id()]));
        assert!(samples.any(|sample| {
            let used = sample.since(&before, 1, 1.0);
            used.nodes_us_per_op > 0.0 && used.client_us_per_op > 0.0
        }));
    }
}
