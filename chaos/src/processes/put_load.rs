//! Generates a load of puts in all zones concurrently.
//!
//! In a closed loop, each put starts as soon as the previous one completes. In an open loop, puts
//! are scheduled at a fixed rate, whether or not earlier puts have completed. An open loop measures
//! latency from the scheduled time, so that a stall is reflected in every put that it delayed. Each
//! zone writes its own keys, so there are no conflicts.
//!
//! This module checks nothing. `kv-bench` takes more detailed measurements, on a cluster without
//! network delays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::kv::v1 as wire;
use meridian_client::{Client, Error};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use wire::operation::Operation;

/// The maximum number of puts in flight per zone when puts are sent at a fixed rate (an open loop).
/// Further puts start late, and the delay is included in their latency.
const IN_FLIGHT_MAX: usize = 1024;

/// The clients, keys and value with which a load of puts is generated.
#[derive(Clone)]
pub(super) struct PutLoad {
    /// One client per zone.
    pub(super) clients: Vec<Client>,
    /// The total number of keys, over all zones.
    pub(super) keys: u64,
    pub(super) value: Bytes,
    pub(super) seed: u64,
}

/// One acknowledged put.
#[derive(Clone, Copy, Debug)]
pub(super) struct AckedPut {
    pub(super) acked_at: Instant,
    /// The time from the scheduled start of the put to its acknowledgment.
    pub(super) latency: Duration,
}

/// The results of all puts of a load.
#[derive(Debug, Default)]
pub(super) struct PutLoadResults {
    /// The acknowledged puts, grouped by the task that sent them and not ordered by time.
    pub(super) acked: Vec<AckedPut>,
    /// The number of failed puts, by error reason.
    pub(super) errors: BTreeMap<String, u64>,
}

impl PutLoadResults {
    /// Returns the puts that were acknowledged in the time range `from..to`.
    pub(super) fn acked_between(&self, from: Instant, to: Instant) -> Vec<AckedPut> {
        let puts = self.acked.iter();
        let puts = puts.filter(|put| (from..to).contains(&put.acked_at));
        puts.copied().collect()
    }

    fn record(&mut self, due: Instant, result: Result<(), Error>) {
        match result {
            Ok(()) => {
                let acked_at = Instant::now();
                let latency = acked_at.saturating_duration_since(due);
                self.acked.push(AckedPut { acked_at, latency });
            }
            Err(error) => *self.errors.entry(error.reason().to_owned()).or_default() += 1,
        }
    }

    fn merge(&mut self, other: Self) {
        self.acked.extend(other.acked);
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }
}

/// The schedule on which one sender task starts its puts.
#[derive(Clone, Copy, Debug)]
enum PutSchedule {
    /// A closed loop: each put starts as soon as the previous one completes.
    Closed,
    /// An open loop: the first put is due at `first`, and the following puts at a fixed `interval`.
    Open { first: Instant, interval: Duration },
}

/// A load of puts that runs until `finish` is called.
pub(super) struct RunningPutLoad {
    stop: watch::Sender<bool>,
    senders: Vec<tokio::task::JoinHandle<PutLoadResults>>,
}

impl RunningPutLoad {
    /// Stops the load, and returns the results of all puts.
    pub(super) async fn finish(self) -> Result<PutLoadResults, String> {
        self.stop.send_replace(true);
        let mut all = PutLoadResults::default();
        for sender in self.senders {
            all.merge(sender.await.map_err(|error| error.to_string())?);
        }
        Ok(all)
    }
}

impl PutLoad {
    /// Starts a closed loop, which keeps a total of `in_flight` puts running by starting a new put
    /// whenever one completes.
    pub(super) fn start_closed_loop(&self, in_flight: usize) -> RunningPutLoad {
        self.start((0..in_flight).map(|_| PutSchedule::Closed))
    }

    /// Starts an open loop, which schedules a total of `per_second` puts per second, whether or not
    /// earlier puts have completed.
    pub(super) fn start_open_loop(&self, per_second: f64) -> RunningPutLoad {
        let senders = self.clients.len() * IN_FLIGHT_MAX;
        let interval = Duration::from_secs_f64(senders as f64 / per_second.max(1.0));
        let start = Instant::now();
        // Stagger the senders, so that their puts are evenly spaced in time.
        let first = move |sender: usize| start + interval.mul_f64(sender as f64 / senders as f64);
        self.start((0..senders).map(move |sender| PutSchedule::Open {
            first: first(sender),
            interval,
        }))
    }

    fn start(&self, schedules: impl Iterator<Item = PutSchedule>) -> RunningPutLoad {
        let (stop, stopped) = watch::channel(false);
        let clients = self.clients.iter().cloned().enumerate().cycle();
        let senders = schedules.zip(clients).zip(0_u64..);
        let senders = senders.map(|((schedule, (zone, client)), sender)| {
            let sender = PutSender {
                puts: self.clone(),
                client,
                zone,
                rng: SmallRng::seed_from_u64(self.seed.wrapping_add(sender)),
                stopped: stopped.clone(),
            };
            tokio::spawn(sender.run(schedule))
        });
        RunningPutLoad {
            senders: senders.collect(),
            stop,
        }
    }
}

/// A task that sends puts sequentially, with at most one in flight.
struct PutSender {
    puts: PutLoad,
    client: Client,
    /// The index of the zone that this task writes to, and of its client in `PutLoad::clients`.
    zone: usize,
    rng: SmallRng,
    stopped: watch::Receiver<bool>,
}

impl PutSender {
    async fn run(mut self, schedule: PutSchedule) -> PutLoadResults {
        let mut results = PutLoadResults::default();
        for round in 0_u32.. {
            let due = match schedule {
                PutSchedule::Closed => Instant::now(),
                PutSchedule::Open { first, interval } => first + interval * round,
            };
            if self.wait_or_stop(due).await {
                break;
            }
            let key = self.random_key();
            let result = put(&self.client, key, self.puts.value.clone()).await;
            results.record(due, result);
        }
        results
    }

    /// Waits until `due`. Returns `true` if the load is stopped before then.
    async fn wait_or_stop(&mut self, due: Instant) -> bool {
        if due > Instant::now() {
            let stop_signal = self.stopped.wait_for(|stop| *stop);
            return tokio::time::timeout_at(due.into(), stop_signal)
                .await
                .is_ok();
        }
        *self.stopped.borrow()
    }

    fn random_key(&mut self) -> Bytes {
        let zones = u64::try_from(self.puts.clients.len()).unwrap_or(1).max(1);
        let zone = u64::try_from(self.zone).unwrap_or_default();
        let number = self.rng.random_range(0..(self.puts.keys / zones).max(1));
        Bytes::from(format!("key-{:010}", number * zones + zone))
    }
}

/// Sends one blind put, which carries no causal context from an earlier read.
pub(super) async fn put(client: &Client, key: Bytes, value: Bytes) -> Result<(), Error> {
    let put = wire::Put {
        key,
        value,
        ..wire::Put::default()
    };
    client.operate(Operation::Put(put)).await.map(drop)
}

/// Returns a percentile of `times`: the smallest value that at least `thousandths` / 1000 of all
/// values do not exceed. Returns `None` if `times` is empty.
pub(super) fn percentile(times: &mut [Duration], thousandths: usize) -> Option<Duration> {
    times.sort_unstable();
    let rank = (times.len() * thousandths).div_ceil(1000).max(1);
    times.get(rank - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_an_observed_value_or_none_for_empty_input() {
        let mut times: Vec<_> = (1..=100).rev().map(Duration::from_millis).collect();
        let mut at = |thousandths| percentile(&mut times, thousandths).map(|time| time.as_millis());
        assert_eq!(
            (at(500), at(990), at(1000)),
            (Some(50), Some(99), Some(100))
        );
        assert_eq!(at(0), Some(1));
        assert_eq!(percentile(&mut [], 500), None);
        let mut one = [Duration::from_millis(7)];
        assert_eq!(percentile(&mut one, 990), Some(one[0]));
    }
}
