//! Generates load: keeps a fixed number of operations in flight on the clients' streams for a fixed
//! duration.
//!
//! By default the loop is closed: each in-flight slot sends its next request as soon as it receives
//! a response. With a rate, the loop is open: operation k is due at time k/rate, regardless of
//! earlier responses. Its latency is measured from that due time, so a stall appears in the latency
//! of every operation that it delayed.
//!
//! Everything runs on one thread, so the statistics need no lock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use meridian_client::proto::kv::v1 as wire;
use meridian_client::proto::routing::shard_of;
use meridian_client::{Action, Client, Error, Transaction, TxnOptions};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::latency;
use crate::values::Values;

/// The kind of operation that a load sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Puts without a causal context.
    Put,
    /// Linearizable gets.
    Get,
    /// Transactions of two reads and two writes.
    Transact(Span, Form),
}

/// The number of shards that a transaction accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Span {
    /// Both keys are in one shard.
    OneShard,
    /// The two keys are in different shards.
    TwoShards,
}

/// How a transaction is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// One request contains the reads and the writes.
    OneShot,
    /// The client sends the reads first, and then the commit.
    Interactive,
}

/// Number of shards of the keyspace `default`, unless the cluster is configured differently.
const SHARDS: u32 = 8;

/// The parameters of a load.
#[derive(Clone)]
pub(crate) struct Load {
    pub(crate) kind: Kind,
    /// One client for each zone that receives requests.
    pub(crate) clients: Vec<Client>,
    pub(crate) in_flight: usize,
    pub(crate) time: Duration,
    /// Total number of keys. Each client uses its own subset, unless `shared_keys` is set.
    pub(crate) keys: u64,
    pub(crate) shared_keys: bool,
    pub(crate) values: Values,
    /// Operations per second for an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
}

/// The measurements from running a load.
pub(crate) struct Outcomes {
    pub(crate) latencies: Histogram<u64>,
    /// Number of reads that found a value.
    pub(crate) found: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) seconds: f64,
    /// Number of operations that succeeded in each second of the run.
    pub(crate) per_second: Vec<u64>,
}

impl Outcomes {
    pub(crate) fn done(&self) -> u64 {
        self.latencies.len()
    }

    pub(crate) fn rate(&self) -> f64 {
        self.done() as f64 / self.seconds
    }
}

struct Shared {
    load: Load,
    begun: Instant,
    until: Instant,
    next: u64,
    outcomes: Outcomes,
}

impl Load {
    /// Runs the load and returns its measurements. Must be called within a `LocalSet`.
    pub(crate) async fn run(self) -> Outcomes {
        let begun = Instant::now();
        let until = begun + self.time;
        let (in_flight, clients) = (self.in_flight, self.clients.clone());
        let shared = Rc::new(RefCell::new(Shared {
            load: self,
            begun,
            until,
            next: 0,
            outcomes: Outcomes {
                latencies: latency::histogram(),
                found: 0,
                errors: BTreeMap::new(),
                seconds: 0.0,
                per_second: Vec::new(),
            },
        }));
        let slots: Vec<_> = (0_u64..)
            .zip(clients.iter().enumerate().cycle())
            .take(in_flight)
            .map(|(slot, (place, client))| {
                let rng = SmallRng::seed_from_u64(slot);
                tokio::task::spawn_local(ask(Rc::clone(&shared), client.clone(), place, rng))
            })
            .collect();
        for slot in slots {
            // If a slot's task panicked, the panic has already been printed, and the slot's
            // operations are missing from the count.
            drop(slot.await);
        }
        let shared = Rc::into_inner(shared).expect("all request tasks have finished");
        let mut outcomes = shared.into_inner().outcomes;
        outcomes.seconds = begun.elapsed().as_secs_f64();
        outcomes
    }
}

/// Runs one in-flight slot: sends one request after another until the load's deadline.
async fn ask(shared: Rc<RefCell<Shared>>, client: Client, place: usize, mut rng: SmallRng) {
    loop {
        let due = shared.borrow_mut().next_due();
        let Some(due) = due else {
            return;
        };
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let load = shared.borrow().load.clone();
        let answer = match load.kind {
            Kind::Transact(span, Form::Interactive) => {
                interactive(&client, &load, load.keys(span, place, &mut rng)).await
            }
            Kind::Transact(span, Form::OneShot) => {
                let transaction = load.transaction(&load.keys(span, place, &mut rng));
                client.transact(transaction).await.map(|_| false)
            }
            Kind::Put | Kind::Get => {
                let answer = client.operate(load.operation(place, &mut rng)).await;
                answer.map(|outcome| match outcome {
                    Outcome::Get(get) => get.found,
                    Outcome::Write(_)
                    | Outcome::Scan(_)
                    | Outcome::Transact(_)
                    | Outcome::Validate(_)
                    | Outcome::Error(_) => false,
                })
            }
        };
        shared.borrow_mut().count(due, answer);
    }
}

/// Runs an interactive transaction that reads both keys and then writes both. The transaction is
/// retried after a conflict.
async fn interactive(client: &Client, load: &Load, keys: [Bytes; 2]) -> Result<bool, Error> {
    let body = |txn: meridian_client::Txn| {
        let (keys, values) = (keys.clone(), load.values.clone());
        async move {
            for key in &keys {
                txn.get(key.clone()).await?;
            }
            for key in keys {
                txn.put(key, values.next())?;
            }
            Ok(())
        }
    };
    let committed = client.txn(&TxnOptions::default(), body).await;
    committed.map(|_| false)
}

impl Shared {
    /// Returns the time at which the next operation is due, or `None` if that time or the current
    /// time is past the load's deadline.
    fn next_due(&mut self) -> Option<Instant> {
        let due = match self.load.rate {
            Some(rate) => self.begun + Duration::from_secs_f64(self.next as f64 / rate),
            None => Instant::now(),
        };
        self.next += 1;
        (due < self.until && Instant::now() < self.until).then_some(due)
    }

    fn count(&mut self, due: Instant, answer: Result<bool, Error>) {
        let Outcomes {
            latencies,
            found,
            errors,
            seconds: _,
            per_second,
        } = &mut self.outcomes;
        match answer {
            Ok(read) => {
                latency::record(latencies, due.elapsed());
                let second = usize::try_from(self.begun.elapsed().as_secs()).unwrap_or(usize::MAX);
                if second >= per_second.len() {
                    per_second.resize(second.saturating_add(1), 0);
                }
                if let Some(count) = per_second.last_mut() {
                    *count += 1;
                }
                *found += u64::from(read);
            }
            Err(error) => *errors.entry(error.reason().to_owned()).or_default() += 1,
        }
    }
}

impl Load {
    /// Picks a random key for a client. Unless keys are shared, each of the n clients uses every
    /// nth key, starting at `client_index`.
    fn key(&self, place: usize, rng: &mut SmallRng) -> Bytes {
        let clients = u64::try_from(self.clients.len()).unwrap_or(1).max(1);
        let place = u64::try_from(place).unwrap_or_default();
        let number = if self.shared_keys {
            rng.random_range(0..self.keys.max(1))
        } else {
            rng.random_range(0..(self.keys / clients).max(1)) * clients + place
        };
        Bytes::from(format!("key-{number:010}"))
    }

    /// Picks two distinct random keys that are in the same shard or in different shards, as `span`
    /// specifies.
    fn keys(&self, span: Span, place: usize, rng: &mut SmallRng) -> [Bytes; 2] {
        let first = self.key(place, rng);
        loop {
            let second = self.key(place, rng);
            let together = shard_of(&first, SHARDS) == shard_of(&second, SHARDS);
            if first != second && together == (span == Span::OneShard) {
                return [first, second];
            }
        }
    }

    fn transaction(&self, keys: &[Bytes; 2]) -> Transaction {
        let reads = keys.iter().cloned().map(Action::get);
        let writes = keys
            .iter()
            .map(|key| Action::put(key.clone(), self.values.next()));
        reads
            .chain(writes)
            .fold(Transaction::new(), Transaction::then)
    }

    fn operation(&self, place: usize, rng: &mut SmallRng) -> Operation {
        let key = self.key(place, rng);
        match self.kind {
            Kind::Put => Operation::Put(wire::Put {
                key,
                value: self.values.next(),
                ..wire::Put::default()
            }),
            Kind::Get | Kind::Transact(..) => Operation::Get(wire::Get {
                key,
                ..wire::Get::default()
            }),
        }
    }
}
