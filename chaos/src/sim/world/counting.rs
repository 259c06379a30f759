//! Simulated clients that update counters.
//!
//! A few clients in each zone add to the same counters, reset them occasionally, and retry
//! unacknowledged writes in their own zone. `checkers::counters` checks the results.
//!
//! Some runs add clients that implement the usual rate limiter: each request increments a counter,
//! and the client that receives the value 1 sets the counter's TTL. `checkers::expiry` requires
//! that counter to expire, however often zones are partitioned in the meantime. Some runs also add
//! clients that write maps (`map_workload`).

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::request::{KeyspaceConflicts, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::error::{EffectOf, Error};
use meridian_core::ids::KeyspaceId;
use rand::Rng;
use rand::rngs::SmallRng;

use super::World;
use super::askers::COUNTING;
use super::names::NAME;
use super::queued::Event;
use crate::checkers::Act;
use crate::sim::client::may_be_tried_again;
use crate::sim::keys::{COUNTED_FOR_A_TIME, LIMITED};
use crate::sim::mapping::{self, Asked};
use crate::sim::rng::{Draw, MS, SEC, Streams};

/// Number of counter clients in each zone.
const PER_ZONE: usize = 2;

/// Number of distinct counters of each kind. It is small, so that zones update the same keys
/// concurrently.
const KEYS: usize = 3;

/// Maximum pause between two operations of a client.
const PAUSE_NS: u64 = 600 * MS;

/// Fraction of runs with rate-limiter clients. The next constants are the fraction of runs with map
/// clients, and the range of the rate limiter's window.
const LIMITED_SHARE: f64 = 0.25;
const MAPS_SHARE: f64 = 0.5;
const WINDOW_MS: (u64, u64) = (1_000, 4_000);

/// The timeout of one attempt. The next constant limits how long an operation is retried.
const TIMEOUT_NS: u64 = SEC;
const PATIENCE_NS: u64 = 8 * SEC;

/// A client that updates counters, runs a rate limiter or writes maps.
#[derive(Debug)]
struct Counter {
    zone: usize,
    sent: u64,
    under_way: Option<UnderWay>,
    limits: Option<Limits>,
    writes_maps: bool,
}

/// The next operation of a rate-limiter client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limits {
    Counts,
    /// Sets the counter's TTL, because the increment returned 1 or its result is unknown.
    GivesAnEnd,
}

#[derive(Clone, Debug)]
struct UnderWay {
    request: Request,
    op_id: OpId,
    awaited: u64,
    until_ns: u64,
    /// Whether an earlier attempt may have taken effect, regardless of the response to the last
    /// one.
    is_unsure: bool,
}

/// All counter, rate-limiter and map clients of a run.
#[derive(Debug)]
pub(super) struct Counting {
    rng: SmallRng,
    counters: Vec<Counter>,
    /// The conflict policy that was requested last. The next field records whether last-writer-wins
    /// was ever requested.
    shows: Conflicts,
    showed_newest: bool,
    /// How long LWW losers are retained: longer than the run, a few seconds, or only briefly. The
    /// value is fixed for the run.
    keep_ms: u64,
}

impl Counting {
    pub(super) fn new(zones: usize, streams: Streams) -> Self {
        let counter = |zone, limits| Counter {
            zone,
            sent: 0,
            under_way: None,
            limits,
            writes_maps: false,
        };
        let are_limited = streams.stream("limiting", 0).chance(LIMITED_SHARE);
        let limiting = (0..zones).filter(|_| are_limited);
        let counting = (0..zones * PER_ZONE).map(|place| counter(place / PER_ZONE, None));
        let limiting = limiting.map(|zone| counter(zone, Some(Limits::Counts)));
        let has_maps = streams.stream("mapping", 0).chance(MAPS_SHARE);
        let mapping = (0..zones).filter(|_| has_maps).map(|zone| Counter {
            writes_maps: true,
            ..counter(zone, None)
        });
        let mut rng = streams.stream("counting", 0);
        let keep_ms = rng.pick(&[3_600_000, 5_000, 500]).copied().unwrap_or(500);
        Self {
            rng,
            keep_ms,
            counters: counting.chain(limiting).chain(mapping).collect(),
            shows: Conflicts::Siblings,
            showed_newest: false,
        }
    }

    /// Returns whether the last-writer-wins policy was requested at any time in the run.
    pub(super) const fn showed_newest(&self) -> bool {
        self.showed_newest
    }

    /// Returns whether any client has an operation in progress or still has to set a TTL.
    pub(super) fn is_under_way(&self) -> bool {
        let waits = |one: &Counter| one.under_way.is_some() || one.owes();
        self.counters.iter().any(waits)
    }

    /// Returns the key, content and TTL of a rate-limiter client's next write.
    fn limit(&mut self, limits: Limits) -> (Bytes, Content, Option<u64>) {
        let key = Bytes::from_static(LIMITED);
        match limits {
            Limits::Counts => (key, Content::Add(1), None),
            Limits::GivesAnEnd => {
                let (least, most) = WINDOW_MS;
                (key, Content::Same, Some(self.rng.between(least, most)))
            }
        }
    }

    /// Returns the key, content and TTL of a random write for a counter client.
    fn act(&mut self) -> (Bytes, Content, Option<u64>) {
        let for_a_time = self.rng.chance(0.3);
        let number = self.rng.index(KEYS);
        let key = if for_a_time {
            format!("{}{number}", String::from_utf8_lossy(COUNTED_FOR_A_TIME))
        } else {
            format!("n/{number}")
        };
        let ttl_ms = self.rng.between(1_500, 6_000);
        let ttl_ms = Some(ttl_ms).filter(|_| for_a_time && self.rng.chance(0.5));
        let content = match self.rng.between(0, 100) {
            0..4 => Content::Tombstone,
            4..7 => Content::Value(Bytes::from_static(b"0")),
            7..14 if for_a_time => Content::Same,
            14..24 => Content::Add(-2),
            24..28 if for_a_time => Content::AddAndExpire(1),
            _ => Content::Add(1),
        };
        (key.into(), content, ttl_ms)
    }
}

impl Counter {
    /// Returns whether this client still has to set the TTL of the rate limiter's counter.
    fn owes(&self) -> bool {
        self.limits == Some(Limits::GivesAnEnd)
    }

    /// Chooses a rate-limiter client's next step after an operation has finished or run out of
    /// retries.
    fn goes_on(&mut self, done: &UnderWay, result: Option<&Result<Response, Error>>) {
        let Some(limits) = &mut self.limits else {
            return;
        };
        let adds =
            matches!(&done.request, Request::Write(write) if write.content.added().is_some());
        *limits = match result {
            Some(Ok(Response::Written(receipt))) if adds => match receipt.number {
                Some(number) if number > 1 && !receipt.repeated => Limits::Counts,
                Some(_) | None => Limits::GivesAnEnd,
            },
            Some(Ok(_) | Err(Error::NotCounted(_))) => Limits::Counts,
            Some(Err(error)) if adds && error.effect() == EffectOf::None && !done.is_unsure => {
                Limits::Counts
            }
            Some(Err(_)) | None => Limits::GivesAnEnd,
        };
    }
}

fn act_of(write: &Write) -> Act {
    let content = &write.content;
    Act {
        key: write.key.clone(),
        by: content.added().or_else(|| content.goes_on().then_some(0)),
        acked: false,
        repeated: false,
    }
}

impl World {
    /// Schedules the first operation of each client. Experiments define their own workload, so they
    /// have no counter clients.
    pub(super) fn plan_counting(&mut self) {
        if !self.scenario.script.is_empty() || self.scenario.workload.wanted.is_some() {
            return;
        }
        if self.counting.rng.chance(0.3) {
            let counter = self.counting.counters.len();
            let first = self.counting.rng.between(4 * SEC, 12 * SEC);
            self.queue.after(first, Event::Count { counter });
        }
        for counter in 0..self.counting.counters.len() {
            let pause = self.counting.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::Count { counter });
        }
    }

    /// Starts the next operation of client `index`, or retries its current one. An index past the
    /// last client toggles the conflict policy instead.
    pub(super) fn count(&mut self, place: usize) {
        let now = self.queue.now();
        self.leave_emptied_zone(place);
        let counter = self.counting.counters.get(place);
        let Some((zone, begun)) = counter.map(|one| (one.zone, one.under_way.is_some())) else {
            self.change_shown();
            return;
        };
        if !begun {
            if self.healing && !counter.is_some_and(Counter::owes) {
                return;
            }
            let write = self.begin_act(place, zone);
            if let Some(counter) = self.counting.counters.get_mut(place) {
                counter.under_way = Some(UnderWay {
                    op_id: write.op_id,
                    request: Request::Write(write),
                    awaited: 0,
                    until_ns: now + PATIENCE_NS,
                    is_unsure: false,
                });
            }
        }
        self.send_count(place, zone, begun);
    }

    /// Generates the next write of a client and registers it with the checkers.
    fn begin_act(&mut self, place: usize, zone: usize) -> Write {
        let counter = self.counting.counters.get(place);
        let (limits, writes_maps) =
            counter.map_or((None, false), |one| (one.limits, one.writes_maps));
        let blind = |(key, content, ttl_ms)| Asked {
            key,
            content,
            intent: WriteIntent::Blind,
            ttl_ms,
        };
        let asked = match limits {
            Some(limits) => blind(self.counting.limit(limits)),
            None if writes_maps => mapping::draw(&mut self.counting.rng),
            None => blind(self.counting.act()),
        };
        let machine = self.nodes.get(self.first_in(zone));
        let op_id = OpId {
            stamp_ms: machine.map_or(0, |machine| machine.clock.stamp_ms(self.queue.now())),
            id: self.counting.rng.random(),
        };
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: asked.key,
            content: asked.content,
            intent: asked.intent,
            op_id,
            expires_at_ms: asked.ttl_ms,
        };
        if writes_maps {
            self.observer.maps_begin(&write);
        } else {
            self.observer.counts_begin(op_id, act_of(&write));
        }
        write
    }

    /// Moves an idle client to another zone if its own zone has no nodes left or no longer stores
    /// the keyspace.
    fn leave_emptied_zone(&mut self, place: usize) {
        let zones = self.zones();
        let mut serve = zones
            .into_iter()
            .filter(|zone| !self.nodes_in(*zone).is_empty());
        let Some(first) = serve.next() else { return };
        let serve: Vec<usize> = serve.collect();
        let counter = self.counting.counters.get_mut(place);
        let Some(counter) = counter.filter(|one| one.under_way.is_none()) else {
            return;
        };
        if counter.zone != first && !serve.contains(&counter.zone) {
            counter.zone = first;
        }
    }

    /// Sends an operator request that switches the keyspace between keeping siblings and
    /// last-writer-wins.
    fn change_shown(&mut self) {
        if self.healing {
            return;
        }
        let counting = &mut self.counting;
        counting.shows = match counting.shows {
            Conflicts::Siblings => Conflicts::Newest {
                keep_ms: counting.keep_ms,
            },
            Conflicts::Newest { .. } => Conflicts::Siblings,
        };
        counting.showed_newest = true;
        let clock_spread_ms = 2 * self.scenario.faults.skew_ms_max;
        self.observer
            .shows(self.queue.now(), counting.shows, clock_spread_ms);
        let ask = KeyspaceConflicts {
            name: NAME.to_owned(),
            conflicts: counting.shows,
            with: None,
        };
        let node = counting.rng.index(self.nodes.len());
        let arrives = Event::Arrive {
            node,
            id: COUNTING << 32 | 0xffff_ffff,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(Request::Conflicts(Box::new(ask))),
        };
        self.queue.after(MS, arrives);
        let counter = self.counting.counters.len();
        let pause = self.counting.rng.between(3 * SEC, 12 * SEC);
        self.queue.after(pause, Event::Count { counter });
    }

    fn send_count(&mut self, place: usize, zone: usize, again: bool) {
        let drawn = self.counting.rng.index(16);
        let node = self.some_in(zone, drawn);
        let Some(counter) = self.counting.counters.get_mut(place) else {
            return;
        };
        counter.sent += 1;
        let Some(under_way) = &mut counter.under_way else {
            return;
        };
        if again {
            self.observer.counts_repeated(under_way.op_id);
        }
        let lower = u64::try_from(place).unwrap_or(0) << 24 | (counter.sent & 0xff_ffff);
        under_way.awaited = COUNTING << 32 | lower;
        let id = under_way.awaited;
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(under_way.request.clone()),
        };
        self.queue.after(MS, arrives);
        self.queue.after(TIMEOUT_NS + MS, Event::Silence { id });
    }

    /// Handles the result of a counter client's request; `None` means a timeout.
    pub(super) fn count_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let now = self.queue.now();
        let place = usize::try_from(id >> 24 & 0xff).unwrap_or(usize::MAX);
        let counter = self.counting.counters.get_mut(place);
        let Some(counter) = counter else { return };
        let Some(under_way) = counter.under_way.as_mut().filter(|one| one.awaited == id) else {
            return;
        };
        under_way.is_unsure |=
            !matches!(&result, Some(Err(error)) if error.effect() == EffectOf::None);
        let again = match &result {
            Some(Ok(_)) => false,
            Some(Err(error)) => may_be_tried_again(error) || error.effect() == EffectOf::Unknown,
            None => true,
        };
        let is_lost = self
            .scenario
            .retires
            .is_some_and(|one| one.zone == counter.zone);
        if let Some(Ok(Response::Written(_))) = result
            && !is_lost
        {
            self.observer.counts_acknowledged(under_way.op_id);
        }
        if !again || now >= under_way.until_ns {
            let done = under_way.clone();
            counter.under_way = None;
            counter.goes_on(&done, result.as_ref());
        }
        let pause = self.counting.rng.between(50 * MS, PAUSE_NS);
        self.queue.after(pause, Event::Count { counter: place });
    }
}
