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

use az::SaturatingAs;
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
use crate::value_generator::ValueGenerator;

/// The kind of operation that a load sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpKind {
    /// Puts without a causal context.
    Put,
    /// Linearizable gets.
    Get,
    /// Transactions of two reads and two writes.
    Transact(ShardSpan, TxnForm),
}

/// The number of shards that a transaction accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardSpan {
    /// Both keys are in one shard.
    OneShard,
    /// The two keys are in different shards.
    TwoShards,
}

/// How a transaction is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnForm {
    /// One request contains the reads and the writes.
    OneShot,
    /// The client sends the reads first, and then the commit.
    Interactive,
}

impl ShardSpan {
    /// Whether a transaction on these keys has this span in a keyspace of `shards` shards.
    fn matches(self, [first, second]: &[Bytes; 2], shards: u32) -> bool {
        let is_same_shard = shard_of(first, shards) == shard_of(second, shards);
        first != second && is_same_shard == (self == Self::OneShard)
    }
}

/// Whether `next_key` produces pairs of both spans. With the most shards that a keyspace can have,
/// one pair in 256 is in the same shard.
fn has_both_spans(shards: u32, mut next_key: impl FnMut() -> Bytes) -> bool {
    [ShardSpan::OneShard, ShardSpan::TwoShards]
        .into_iter()
        .all(|span| (0..10_000).any(|_| span.matches(&[next_key(), next_key()], shards)))
}

/// The parameters of the load in one benchmark phase: which operations to send, through which
/// clients, how fast and for how long.
#[derive(Clone)]
pub(crate) struct LoadSpec {
    pub(crate) kind: OpKind,
    /// One client for each zone that receives requests.
    pub(crate) clients: Vec<Client>,
    pub(crate) in_flight: usize,
    pub(crate) duration: Duration,
    /// Total number of keys. Each client uses its own subset, unless `shared_keys` is set.
    pub(crate) keys: u64,
    pub(crate) shared_keys: bool,
    /// The number of shards of the keyspace.
    pub(crate) shards: u32,
    /// Whether the keyspace has hash tags. The keys of a one-shard transaction then share a tag.
    pub(crate) has_hash_tags: bool,
    pub(crate) values: ValueGenerator,
    /// Operations per second for an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
}

/// The measurements from running a load.
pub(crate) struct LoadResult {
    pub(crate) latencies: Histogram<u64>,
    /// Number of reads that found a value.
    pub(crate) found: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) seconds: f64,
    /// Number of operations that succeeded in each second of the run.
    pub(crate) per_second: Vec<u64>,
}

impl LoadResult {
    pub(crate) fn completed(&self) -> u64 {
        self.latencies.len()
    }

    pub(crate) fn rate(&self) -> f64 {
        self.completed() as f64 / self.seconds
    }
}

struct LoadState {
    load: LoadSpec,
    started: Instant,
    deadline: Instant,
    next_index: u64,
    result: LoadResult,
}

impl LoadSpec {
    /// Runs the load and returns its measurements. Must be called within a `LocalSet`.
    pub(crate) async fn run(self) -> LoadResult {
        let started = Instant::now();
        let deadline = started + self.duration;
        let (in_flight, clients) = (self.in_flight, self.clients.clone());
        let state = Rc::new(RefCell::new(LoadState {
            load: self,
            started,
            deadline,
            next_index: 0,
            result: LoadResult {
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
            .map(|(slot, (client_index, client))| {
                let rng = SmallRng::seed_from_u64(slot);
                tokio::task::spawn_local(run_slot(
                    Rc::clone(&state),
                    client.clone(),
                    client_index,
                    rng,
                ))
            })
            .collect();
        for slot in slots {
            // If a slot's task panicked, the panic has already been printed, and the slot's
            // operations are missing from the count.
            drop(slot.await);
        }
        let state = Rc::into_inner(state).expect("all request tasks have finished");
        let mut result = state.into_inner().result;
        result.seconds = started.elapsed().as_secs_f64();
        result
    }
}

/// Sends one request after another until the load's deadline. The load runs one such task (a slot)
/// for each request that may be in flight.
async fn run_slot(
    state: Rc<RefCell<LoadState>>,
    client: Client,
    client_index: usize,
    mut rng: SmallRng,
) {
    loop {
        let due = state.borrow_mut().next_due();
        let Some(due) = due else {
            return;
        };
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let load = state.borrow().load.clone();
        let response = match load.kind {
            OpKind::Transact(span, TxnForm::Interactive) => {
                run_interactive_txn(
                    &client,
                    &load,
                    load.random_key_pair(span, client_index, &mut rng),
                )
                .await
            }
            OpKind::Transact(span, TxnForm::OneShot) => {
                let transaction =
                    load.transaction(&load.random_key_pair(span, client_index, &mut rng));
                client.transact(transaction).await.map(|_| false)
            }
            OpKind::Put | OpKind::Get => {
                let response = client.operate(load.operation(client_index, &mut rng)).await;
                response.map(|outcome| match outcome {
                    Outcome::Get(get) => get.found,
                    Outcome::Write(_)
                    | Outcome::Scan(_)
                    | Outcome::Transact(_)
                    | Outcome::Validate(_)
                    | Outcome::Error(_) => false,
                })
            }
        };
        state.borrow_mut().record_response(due, response);
    }
}

/// Runs an interactive transaction that reads both keys and then writes both. The transaction is
/// retried after a conflict.
async fn run_interactive_txn(
    client: &Client,
    load: &LoadSpec,
    keys: [Bytes; 2],
) -> Result<bool, Error> {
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

impl LoadState {
    /// Returns the time at which the next operation is due, or `None` if that time or the current
    /// time is past the load's deadline.
    fn next_due(&mut self) -> Option<Instant> {
        let due = match self.load.rate {
            Some(rate) => self.started + Duration::from_secs_f64(self.next_index as f64 / rate),
            None => Instant::now(),
        };
        self.next_index += 1;
        (due < self.deadline && Instant::now() < self.deadline).then_some(due)
    }

    fn record_response(&mut self, due: Instant, response: Result<bool, Error>) {
        let LoadResult {
            latencies,
            found,
            errors,
            seconds: _,
            per_second,
        } = &mut self.result;
        match response {
            Ok(was_found) => {
                latency::record(latencies, due.elapsed());
                let second = self.started.elapsed().as_secs().saturating_as::<usize>();
                if second >= per_second.len() {
                    per_second.resize(second.saturating_add(1), 0);
                }
                if let Some(count) = per_second.last_mut() {
                    *count += 1;
                }
                *found += u64::from(was_found);
            }
            Err(error) => *errors.entry(error.reason().to_owned()).or_default() += 1,
        }
    }
}

impl LoadSpec {
    /// Picks a random key for a client. Unless keys are shared, each of the n clients uses every
    /// nth key, starting at `client_index`.
    fn random_key(&self, client_index: usize, rng: &mut SmallRng) -> Bytes {
        let clients = u64::try_from(self.clients.len()).unwrap_or(1).max(1);
        let client_index = u64::try_from(client_index).unwrap_or_default();
        let number = if self.shared_keys {
            rng.random_range(0..self.keys.max(1))
        } else {
            rng.random_range(0..(self.keys / clients).max(1)) * clients + client_index
        };
        Bytes::from(format!("key-{number:010}"))
    }

    /// Picks two distinct random keys that are in the same shard or in different shards, as `span`
    /// specifies. `check_key_pairs` must have succeeded.
    fn random_key_pair(
        &self,
        span: ShardSpan,
        client_index: usize,
        rng: &mut SmallRng,
    ) -> [Bytes; 2] {
        if self.has_hash_tags && span == ShardSpan::OneShard {
            let key = self.random_key(client_index, rng);
            let tagged = [b"{", &key[..], b"}"].concat();
            return [key, tagged.into()];
        }

        loop {
            let pair = [(); 2].map(|()| self.random_key(client_index, rng));
            if span.matches(&pair, self.shards) {
                return pair;
            }
        }
    }

    /// Fails unless every client has keys for transactions on one shard and on two.
    pub(crate) fn check_key_pairs(&self) -> Result<(), String> {
        let mut rng = SmallRng::seed_from_u64(0);
        let has_pairs = (0..self.clients.len()).all(|client_index| {
            has_both_spans(self.shards, || self.random_key(client_index, &mut rng))
        });
        has_pairs.then_some(()).ok_or_else(|| {
            format!(
                "--transactions needs pairs of keys in the same shard and in different shards, but there are {} keys in {} shards; raise --keys, or use a keyspace with several shards",
                self.keys, self.shards
            )
        })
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

    fn operation(&self, client_index: usize, rng: &mut SmallRng) -> Operation {
        let key = self.random_key(client_index, rng);
        match self.kind {
            OpKind::Put => Operation::Put(wire::Put {
                key,
                value: self.values.next(),
                ..wire::Put::default()
            }),
            OpKind::Get | OpKind::Transact(..) => Operation::Get(wire::Get {
                key,
                ..wire::Get::default()
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_pairs(keys: u64, shards: u32) -> bool {
        let mut rng = SmallRng::seed_from_u64(1);
        has_both_spans(shards, || rng.random_range(0..keys).to_string().into())
    }

    #[test]
    fn many_keys_in_several_shards_form_pairs_of_both_spans() {
        assert!([2, 5, 256].iter().all(|shards| has_pairs(100_000, *shards)));
    }

    #[test]
    fn one_key_or_one_shard_cannot_form_pairs_of_both_spans() {
        assert!(!has_pairs(1, 5) && !has_pairs(100_000, 1));
    }
}
