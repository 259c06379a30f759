//! Samples the resources and backlogs of each zone, and finds those that keep growing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, ReadLevel, ReadOptions};
use meridian_tls::Dialer;
use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::load_state::LoadState;
use super::setup::{ASYNC, Kv, SNAPSHOT};
use crate::experiments::real::orphaned_nodes::find_node_pids;

pub(super) const SUCCEEDED: &str = "Successful requests per second";
pub(super) const FAILED: &str = "Failed requests per second";
const MEMORY: &str = "Memory of the largest node, MiB";
/// The cache is bounded, but can take hours to fill.
const UNCACHED_MEMORY: &str = "Memory outside the block cache, MiB";
const DISK: &str = "Disk space of the largest node, MiB";
const DESCRIPTORS: &str = "File descriptors of the largest node";
const LAG: &str = "Age of the oldest unreplicated write, ms";
const MIRROR_AGE: &str = "Age of the mirror, ms";
const TOMBSTONES: &str = "Tombstones";

/// The time limit of one sample, which asks each node in turn and takes several round trips between zones.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The curves that must not keep growing, each with a rise that write buffers, the WAL and intervals explain.
const BOUNDED: [(&str, u64); 6] = [
    (UNCACHED_MEMORY, 128),
    (DISK, 256),
    (DESCRIPTORS, 32),
    (LAG, 5_000),
    (MIRROR_AGE, 10_000),
    (TOMBSTONES, 50_000),
];

/// The value of each curve, by zone and by the number of the sample. A failed measurement leaves a gap.
#[derive(Debug, Default, Serialize)]
pub(super) struct Curves(BTreeMap<&'static str, BTreeMap<usize, BTreeMap<usize, u64>>>);

impl Curves {
    fn record(&mut self, curve: &'static str, zone: usize, sample: usize, value: Option<u64>) {
        let samples = self.0.entry(curve).or_default().entry(zone).or_default();
        samples.extend(value.map(|value| (sample, value)));
    }

    /// Returns the values of each zone, from the sample `first` on.
    pub(super) fn since(
        &self,
        curve: &str,
        first: usize,
    ) -> impl Iterator<Item = (usize, Vec<u64>)> {
        let zones = self.0.get(curve).into_iter().flatten();
        zones.map(move |(zone, samples)| {
            (
                *zone,
                samples.range(first..).map(|(_, value)| *value).collect(),
            )
        })
    }

    /// Describes the curves that keep growing from the sample `first` on, or that were not measured.
    pub(super) fn growing(&self, first: usize) -> Vec<String> {
        let problems = BOUNDED.into_iter().flat_map(|(curve, noise)| {
            self.since(curve, first).filter_map(move |(zone, values)| {
                Some(format!(
                    "zone-{}: {curve}: {}",
                    zone + 1,
                    growth(&values, noise)?
                ))
            })
        });
        problems.collect()
    }
}

/// Compares the lowest value of each quarter, because compactions and cleanup make the curves sawtooths.
fn growth(values: &[u64], noise: u64) -> Option<String> {
    let quarter = |number: usize| {
        values
            .get(number * values.len() / 4..(number + 1) * values.len() / 4)?
            .iter()
            .min()
            .copied()
    };
    let [Some(first), Some(second), Some(third), Some(last)] = [0, 1, 2, 3].map(quarter) else {
        return Some("too few measurements".to_owned());
    };

    let keeps_growing =
        first < second && second < third && third < last && last - first > noise.max(first / 10);
    keeps_growing.then(|| format!("keeps growing: {first}, {second}, {third}, {last}"))
}

pub(super) struct Sampler {
    /// For each zone, a client, and the data directory and metrics address of each node.
    pub(super) zones: Vec<(Client, Vec<(PathBuf, String)>)>,
    pub(super) kv: Kv,
    pub(super) dialer: Dialer,
    pub(super) interval: Duration,
    pub(super) state: Arc<LoadState>,
}

impl Sampler {
    /// Samples until the load ends.
    pub(super) async fn run(self) -> Curves {
        let (mut curves, mut earlier) = (Curves::default(), (Duration::ZERO, BTreeMap::new()));
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);

        while self.state.is_running() {
            let (now, requests) = (self.state.elapsed(), self.state.counts().requests.clone());
            let sample = (now.as_millis() / self.interval.as_millis()).saturating_as();
            let elapsed_ms = now
                .saturating_sub(earlier.0)
                .as_millis()
                .saturating_as::<u64>();
            for (zone, (succeeded, failed)) in &requests {
                let before: (u64, u64) = earlier.1.get(zone).copied().unwrap_or_default();
                curves.record(
                    SUCCEEDED,
                    *zone,
                    sample,
                    ((succeeded - before.0) * 1000).checked_div(elapsed_ms),
                );
                curves.record(
                    FAILED,
                    *zone,
                    sample,
                    ((failed - before.1) * 1000).checked_div(elapsed_ms),
                );
            }
            earlier = (now, requests);

            self.sample_processes(&mut curves, sample);
            // A zone that does not respond in time leaves a gap, which fails the run only if it lasts.
            drop(
                tokio::time::timeout(
                    SAMPLE_TIMEOUT,
                    Box::pin(async {
                        self.sample_memory(&mut curves, sample).await;
                        self.sample_backlogs(&mut curves, sample).await;
                    }),
                )
                .await,
            );
            ticks.tick().await;
        }
        curves
    }

    fn sample_processes(&self, curves: &mut Curves, sample: usize) {
        for (zone, (_, nodes)) in self.zones.iter().enumerate() {
            let pids = nodes.iter().flat_map(|(dir, _)| find_node_pids(dir));
            let processes: Vec<_> = pids
                .map(|pid| PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero())))
                .collect();
            let descriptors =
                |process: &PathBuf| Some(fs::read_dir(process.join("fd")).ok()?.count() as u64);

            curves.record(
                DESCRIPTORS,
                zone,
                sample,
                processes.iter().filter_map(descriptors).max(),
            );
            curves.record(
                DISK,
                zone,
                sample,
                nodes.iter().map(|(dir, _)| disk_bytes(dir) >> 20).max(),
            );
            curves.record(UNCACHED_MEMORY, zone, sample, None);
            curves.record(LAG, zone, sample, None);
            curves.record(
                if zone == 0 { TOMBSTONES } else { MIRROR_AGE },
                zone,
                sample,
                None,
            );
        }
    }

    async fn sample_memory(&self, curves: &mut Curves, sample: usize) {
        for (zone, (_, nodes)) in self.zones.iter().enumerate() {
            let mut sizes = Vec::new();
            for (_, addr) in nodes {
                sizes.extend(memory_mib(&self.dialer, addr).await);
            }

            curves.record(
                MEMORY,
                zone,
                sample,
                sizes.iter().map(|(total, _)| *total).max(),
            );
            curves.record(
                UNCACHED_MEMORY,
                zone,
                sample,
                sizes
                    .iter()
                    .map(|(total, cache)| total.saturating_sub(*cache))
                    .max(),
            );
        }
    }

    async fn sample_backlogs(&self, curves: &mut Curves, sample: usize) {
        for (zone, (client, _)) in self.zones.iter().enumerate() {
            let admin = client.admin();
            let lag = admin.any_node(|node| async move {
                node.lag(admin::LagRequest {
                    keyspace: ASYNC.to_owned(),
                })
                .await
            });
            let rows = lag.await.into_iter().flat_map(|response| response.rows);
            // A new leader reports only an upper bound until the other zone has acknowledged to it.
            let rows = rows.filter(|row| row.untold_shards == 0);
            curves.record(
                LAG,
                zone,
                sample,
                rows.filter(|row| row.from == format!("zone-{}", zone + 1))
                    .map(|row| row.lag_ms)
                    .max(),
            );

            let read = client
                .keyspace(SNAPSHOT)
                .get("probe", &ReadOptions::level(ReadLevel::Eventual))
                .await;
            if let Some(age) = read.ok().and_then(|read| read.mirror.and(read.staleness)) {
                curves.record(
                    MIRROR_AGE,
                    zone,
                    sample,
                    Some(age.as_millis().saturating_as()),
                );
            }
        }

        let count = |line: &str| {
            serde_json::from_str::<Value>(line)
                .ok()?
                .pointer("/size/tombstones")?
                .as_u64()
        };
        let listed = self.kv.run("keyspace list --json").await.ok();
        curves.record(
            TOMBSTONES,
            0,
            sample,
            listed.and_then(|lines| lines.lines().map(count).sum()),
        );
    }
}

/// Returns the memory of a node, and that of its block cache.
async fn memory_mib(dialer: &Dialer, metrics_addr: &str) -> Option<(u64, u64)> {
    let (mut stream, mut page) = (
        dialer.connect_http1(metrics_addr).await.ok()?,
        String::new(),
    );
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .await
        .ok()?;
    stream.read_to_string(&mut page).await.ok()?;

    let mib = |name: &str| {
        let line = page.lines().find(|line| line.starts_with(name))?;
        Some(line.rsplit(' ').next()?.parse::<u64>().ok()? >> 20)
    };
    mib("meridian_process_memory_bytes").zip(mib("meridian_block_cache_bytes"))
}

/// A file that the node deletes meanwhile counts as empty.
fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| disk_bytes(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leak_is_found_under_a_sawtooth() {
        let curve = |leak: u64| {
            (0..40)
                .map(|step| 1_000 + step % 10 * 90 + step * leak)
                .collect::<Vec<_>>()
        };
        assert_eq!(growth(&curve(0), 50), None);
        assert_eq!(
            growth(&curve(5), 50).unwrap(),
            "keeps growing: 1000, 1050, 1100, 1150"
        );
        assert_eq!(growth(&[1, 500, 900, 900], 50), None);
    }

    #[test]
    fn curve_without_enough_measurements_fails() {
        assert_eq!(growth(&[1, 1, 1], 50).unwrap(), "too few measurements");
    }
}
