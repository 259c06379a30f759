//! The phases of the modes experiment, in order: the idle cluster, a partitioned zone, and the loss
//! of that zone.

use std::time::{Duration, Instant};

use meridian_client::Error;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::kv::v1 as wire;
use wire::read_level::Kind;

use crate::processes::markdown_table::{median_and_max, ms, print};
use crate::processes::three_zone_cluster::{ThreeZoneCluster, error_text};
use crate::processes::timed_client::{TimedClient, TimedResult, format_result, read_level_of};

/// The time within which a put or linearizable get that cannot succeed must be rejected. The
/// guarantee is an immediate rejection, bounded by one second; the rest is a margin for a slow
/// machine.
const REJECTION_TIME_MAX: Duration = Duration::from_millis(1_500);
/// The maximum time to wait for the majority side to accept writes again. A failover takes at most
/// five election timeouts of one second.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between two snapshots of the `snapshot` keyspace, which is how much its mirrors age
/// between updates.
const SNAPSHOT_INTERVAL_MS: u64 = 1_000;

/// The names of the measured keyspaces: one for each replication mode, and `sync-all`, a `sync`
/// keyspace whose writes wait for all zones.
const KEYSPACES: [&str; 4] = ["sync", "sync-all", "async", "snapshot"];
/// The index of the zone that the experiment first partitions and then kills permanently. It is
/// also the home zone of the `snapshot` keyspace.
const LOST_ZONE: usize = 2;

/// The cluster that the modes experiment measures, and the violations found so far.
pub(super) struct ModesBenchmark {
    zones: ThreeZoneCluster,
    /// One message for each violated guarantee.
    pub(super) violations: Vec<String>,
}

impl ModesBenchmark {
    pub(super) const fn new(zones: ThreeZoneCluster) -> Self {
        Self {
            zones,
            violations: Vec::new(),
        }
    }

    fn timed_client(&self, zone: usize) -> Result<&TimedClient, String> {
        self.zones.timed_client(zone)
    }

    /// Creates a keyspace of each mode, and waits until every node serves it.
    pub(super) async fn create_keyspaces(&self) -> Result<(), String> {
        let home = self.zones.name(0)?;
        for name in KEYSPACES {
            let policy = match name {
                "sync" => admin::Policy {
                    mode: "sync".to_owned(),
                    home: home.clone(),
                    ..admin::Policy::default()
                },
                "sync-all" => admin::Policy {
                    mode: "sync".to_owned(),
                    ack: "all".to_owned(),
                    home: home.clone(),
                    ..admin::Policy::default()
                },
                "snapshot" => admin::Policy {
                    mode: "snapshot".to_owned(),
                    home: self.zones.name(LOST_ZONE)?,
                    interval_ms: SNAPSHOT_INTERVAL_MS,
                    ..admin::Policy::default()
                },
                mode => admin::Policy {
                    mode: mode.to_owned(),
                    ..admin::Policy::default()
                },
            };
            Box::pin(self.zones.create_keyspace(name, 0, policy)).await?;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(())
    }

    /// Measures the latency of sequential operations in every zone of the idle cluster.
    pub(super) async fn measure_idle(&self, operations: usize) -> Result<(), String> {
        let mut rows = Vec::new();
        for keyspace in KEYSPACES {
            for zone in 0..self.zones.count() {
                let client = self.timed_client(zone)?;
                let (mut puts, mut gets, mut eventual) = (Vec::new(), Vec::new(), Vec::new());
                for n in 0..operations {
                    let key = format!("quiet-{zone}-{n}");
                    puts.push(client.put(keyspace, &key, "v").await);
                    gets.push(
                        client
                            .get(keyspace, &key, read_level_of(Kind::Linearizable))
                            .await,
                    );
                    eventual.push(
                        client
                            .get(keyspace, &key, read_level_of(Kind::Eventual))
                            .await,
                    );
                }
                rows.push([
                    keyspace.to_owned(),
                    format!("{}", zone + 1),
                    format_latencies(puts),
                    format_latencies(gets),
                    format_latencies(eventual),
                ]);
            }
        }
        let header = [
            "keyspace",
            "client zone",
            "put p50 (max)",
            "linearizable get",
            "eventual get",
        ];
        print(header, &rows);
        Ok(())
    }

    /// Partitions one zone, sends requests to both sides, and heals the partition.
    pub(super) async fn measure_partition(&mut self) -> Result<(), String> {
        self.zones.partition(LOST_ZONE).await?;
        let mut rows = Vec::new();
        for keyspace in KEYSPACES {
            let client = self.timed_client(LOST_ZONE)?.clone();
            // The first request is sent immediately after the partition starts. The others are sent
            // after the node has detected it.
            let minority = async {
                let put = client.put(keyspace, "cut", "minority").await;
                let get = client
                    .get(keyspace, "quiet-0-0", read_level_of(Kind::Linearizable))
                    .await;
                let eventual = client
                    .get(keyspace, "quiet-0-0", read_level_of(Kind::Eventual))
                    .await;
                (put, get, eventual)
            };
            let majority = self.put_on_majority(keyspace);
            let ((put, get, eventual), majority_put) = tokio::join!(minority, majority);
            self.check_partition(keyspace, &put, &get, &eventual);
            rows.push([
                keyspace.to_owned(),
                majority_put?,
                format_result(&put),
                format_result(&get),
                format_result(&eventual),
            ]);
        }
        let header = [
            "keyspace",
            "majority side: put",
            "partitioned zone: put",
            "linearizable get",
            "eventual get",
        ];
        print(header, &rows);
        self.zones.heal(LOST_ZONE).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(())
    }

    /// Retries a put on the majority side until it succeeds, fails permanently or times out.
    /// Returns a description of the result.
    async fn put_on_majority(&self, keyspace: &str) -> Result<String, String> {
        let client = self.timed_client(0)?;
        let start = Instant::now();
        loop {
            let put = client.put(keyspace, "cut", "majority").await;
            match &put.1 {
                Ok(_) => {
                    return Ok(format!(
                        "{}; the put succeeded {} after the first attempt",
                        format_result(&put),
                        ms(start.elapsed())
                    ));
                }
                Err(error) if !error.is_retryable() => return Ok(format_result(&put)),
                Err(_) if start.elapsed() >= FAILOVER_TIMEOUT => return Ok(format_result(&put)),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn check_partition(
        &mut self,
        keyspace: &str,
        put: &TimedResult<wire::Receipt>,
        get: &TimedResult<wire::GetResponse>,
        eventual: &TimedResult<wire::GetResponse>,
    ) {
        let mut report =
            |description: String| self.violations.push(format!("{keyspace}: {description}"));
        if eventual.1.is_err() {
            report(format!(
                "an eventual get failed in the partitioned zone: {}",
                format_result(eventual)
            ));
        }
        let stays_writable = matches!(keyspace, "async" | "snapshot");
        if stays_writable && put.1.is_err() {
            report(format!(
                "a put failed in the partitioned zone: {}",
                format_result(put)
            ));
        }
        if !stays_writable && put.1.is_ok() {
            report("a put was acknowledged on the minority side of the partition".to_owned());
        }
        for (description, time) in [("put", put.0), ("linearizable get", get.0)] {
            if time > REJECTION_TIME_MAX {
                report(format!(
                    "a {description} in the partitioned zone took too long: {}",
                    ms(time)
                ));
            }
        }
    }

    /// Writes to one zone for the duration `time`, kills that zone, and counts the acknowledged
    /// writes that the other zones are missing.
    pub(super) async fn measure_zone_loss(&mut self, time: Duration) -> Result<(), String> {
        let client = self.timed_client(LOST_ZONE)?.clone();
        let writers =
            KEYSPACES.map(|keyspace| tokio::spawn(write_until_failure(client.clone(), keyspace)));
        tokio::time::sleep(time).await;
        for node in self.zones.cluster.topology.nodes() {
            if node.zone == self.zones.name(LOST_ZONE)? {
                self.zones.cluster.kill(&node.name)?;
            }
        }
        let mut acknowledged = Vec::new();
        for writer in writers {
            acknowledged.push(writer.await.map_err(error_text)?);
        }
        tokio::time::sleep(SETTLE_TIME).await;
        let mut rows = Vec::new();
        for (keyspace, count) in KEYSPACES.into_iter().zip(acknowledged) {
            let (missing, note) = self.count_missing(keyspace, count).await?;
            if keyspace.starts_with("sync") && missing > 0 {
                self.violations.push(format!(
                    "{keyspace}: {missing} acknowledged writes were lost"
                ));
            }
            rows.push([
                keyspace.to_owned(),
                count.to_string(),
                missing.to_string(),
                note,
            ]);
        }
        let header = [
            "keyspace",
            "writes that the zone acknowledged before it failed",
            "writes lost with that zone",
            "missing writes",
        ];
        print(header, &rows);
        Ok(())
    }

    async fn count_missing(&self, keyspace: &str, count: u64) -> Result<(u64, String), String> {
        let client = self.timed_client(0)?;
        let kind = if keyspace == "snapshot" {
            Kind::Eventual
        } else {
            Kind::Linearizable
        };
        let (mut missing, mut first, mut errors) = (0, None, String::new());
        for n in 0..count {
            match client
                .get(keyspace, &lost_key(n), read_level_of(kind))
                .await
                .1
            {
                Ok(get) if get.found => {}
                Ok(_) => {
                    missing += 1;
                    first.get_or_insert(n);
                }
                Err(error) => {
                    missing += 1;
                    errors = format!(", {}", error.reason());
                }
            }
        }
        let note = match first {
            Some(first) => format!("the last {} of {count} writes", count - first),
            None => "nothing".to_owned(),
        };
        Ok((missing, note + &errors))
    }
}

fn lost_key(n: u64) -> String {
    format!("lost-{n}")
}

/// Writes one key after another until a put is not acknowledged. Returns the number of acknowledged
/// puts.
async fn write_until_failure(client: TimedClient, keyspace: &'static str) -> u64 {
    let mut count = 0;
    while client.put(keyspace, &lost_key(count), "v").await.1.is_ok() {
        count += 1;
    }
    count
}

fn format_latencies<T>(results: Vec<TimedResult<T>>) -> String {
    let failed: Vec<&Error> = results
        .iter()
        .filter_map(|(_, result)| result.as_ref().err())
        .collect();
    if let Some(error) = failed.first() {
        return format!("{} ({} of {})", error.reason(), failed.len(), results.len());
    }
    median_and_max(results.into_iter().map(|(time, _)| time).collect())
}
