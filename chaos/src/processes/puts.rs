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

/// The maximum number of puts in flight per zone in an open loop. Further puts start late, and the
/// delay is included in their latency.
const IN_FLIGHT_MAX: usize = 1024;

/// The parameters of a load of puts.
#[derive(Clone)]
pub(super) struct Puts {
    /// One client per zone.
    pub(super) clients: Vec<Client>,
    /// The total number of keys, over all zones.
    pub(super) keys: u64,
    pub(super) value: Bytes,
    pub(super) seed: u64,
}

/// One acknowledged put.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answered {
    /// The index of the zone that received the put.
    pub(super) zone: usize,
    pub(super) at: Instant,
    /// The time from the scheduled start of the put to its acknowledgment.
    pub(super) latency: Duration,
}

/// The results of all puts of a load.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The acknowledged puts, ordered by slot and not by time.
    pub(super) answered: Vec<Answered>,
    /// The number of failed puts, by error reason.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Outcomes {
    /// Returns the puts that were acknowledged in the time range `from..to`.
    pub(super) fn within(&self, from: Instant, to: Instant) -> Vec<Answered> {
        let within = self.answered.iter();
        let within = within.filter(|put| (from..to).contains(&put.at));
        within.copied().collect()
    }

    fn note(&mut self, zone: usize, due: Instant, answer: Result<(), Error>) {
        match answer {
            Ok(()) => {
                let at = Instant::now();
                let latency = at.saturating_duration_since(due);
                self.answered.push(Answered { zone, at, latency });
            }
            Err(error) => *self.errors.entry(error.reason().to_owned()).or_default() += 1,
        }
    }

    fn join(&mut self, other: Self) {
        self.answered.extend(other.answered);
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }
}

/// The schedule on which a slot sends its puts.
#[derive(Clone, Copy, Debug)]
enum Pace {
    /// Each put starts as soon as the previous one completes.
    Closed,
    /// The first put is due at `first`, and the following puts at a fixed `interval`.
    Open { first: Instant, every: Duration },
}

/// A load that runs until `finish` is called.
pub(super) struct Running {
    stop: watch::Sender<bool>,
    slots: Vec<tokio::task::JoinHandle<Outcomes>>,
}

impl Running {
    /// Stops the load, and returns the results of all puts.
    pub(super) async fn end(self) -> Result<Outcomes, String> {
        self.stop.send_replace(true);
        let mut all = Outcomes::default();
        for slot in self.slots {
            all.join(slot.await.map_err(|error| error.to_string())?);
        }
        Ok(all)
    }
}

impl Puts {
    /// Starts a closed loop with a total of `in_flight` concurrent puts.
    pub(super) fn closed(&self, in_flight: usize) -> Running {
        self.start((0..in_flight).map(|_| Pace::Closed))
    }

    /// Starts an open loop with a total rate of `per_second` puts per second.
    pub(super) fn open(&self, per_second: f64) -> Running {
        let slots = self.clients.len() * IN_FLIGHT_MAX;
        let every = Duration::from_secs_f64(slots as f64 / per_second.max(1.0));
        let begun = Instant::now();
        // Stagger the slots, so that their puts are evenly spaced in time.
        let first = move |slot: usize| begun + every.mul_f64(slot as f64 / slots as f64);
        self.start((0..slots).map(move |slot| Pace::Open {
            first: first(slot),
            every,
        }))
    }

    fn start(&self, paces: impl Iterator<Item = Pace>) -> Running {
        let (stop, stopped) = watch::channel(false);
        let places = self.clients.iter().cloned().enumerate().cycle();
        let slots = paces.zip(places).zip(0_u64..);
        let slots = slots.map(|((pace, (place, client)), slot)| {
            let slot = Slot {
                puts: self.clone(),
                client,
                place,
                rng: SmallRng::seed_from_u64(self.seed.wrapping_add(slot)),
                stopped: stopped.clone(),
            };
            tokio::spawn(slot.run(pace))
        });
        Running {
            slots: slots.collect(),
            stop,
        }
    }
}

/// A task that sends puts sequentially, with at most one in flight.
struct Slot {
    puts: Puts,
    client: Client,
    /// The index of this slot's zone, and of its client in `PutLoad::clients`.
    place: usize,
    rng: SmallRng,
    stopped: watch::Receiver<bool>,
}

impl Slot {
    async fn run(mut self, pace: Pace) -> Outcomes {
        let mut outcomes = Outcomes::default();
        for turn in 0_u32.. {
            let due = match pace {
                Pace::Closed => Instant::now(),
                Pace::Open { first, every } => first + every * turn,
            };
            if self.ends_before(due).await {
                break;
            }
            let key = self.key();
            let answer = put(&self.client, key, self.puts.value.clone()).await;
            outcomes.note(self.place, due, answer);
        }
        outcomes
    }

    /// Waits until `due`. Returns `true` if the load is stopped before then.
    async fn ends_before(&mut self, due: Instant) -> bool {
        if due > Instant::now() {
            let ended = self.stopped.wait_for(|stop| *stop);
            return tokio::time::timeout_at(due.into(), ended).await.is_ok();
        }
        *self.stopped.borrow()
    }

    fn key(&mut self) -> Bytes {
        let zones = u64::try_from(self.puts.clients.len()).unwrap_or(1).max(1);
        let place = u64::try_from(self.place).unwrap_or_default();
        let number = self.rng.random_range(0..(self.puts.keys / zones).max(1));
        Bytes::from(format!("key-{:010}", number * zones + place))
    }
}

/// Sends one put without a causal context.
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
    fn a_percentile_is_a_value_that_was_seen_and_none_of_none() {
        let mut times: Vec<_> = (1..=100).rev().map(Duration::from_millis).collect();
        let mut at = |share| percentile(&mut times, share).map(|time| time.as_millis());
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
