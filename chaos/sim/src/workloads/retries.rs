//! Clients that repeat a transaction with its op id, whatever its outcome was. Each attempt writes other keys, like a body
//! that takes the next invoice number. Some attempts overlap, and some only ask whether the op id has committed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::request::Response;
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::config::BugSwitch;
use meridian_core::error::{EffectStatus, Error};
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::Cluster;
use crate::cluster::client_events::CallId;
use crate::cluster::client_events::Outcome;
use crate::cluster::client_events::Signal;
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::scenario::Scenario;
use crate::simulation::REQUEST_TIMEOUT_NS;
use crate::violation::CheckerResult;
use crate::violation::Violation;

pub(crate) const PREFIX: &str = "x/invoice/";

const NAME: &str = "retries";
const STEP_NS: u64 = 10 * MS;
const ATTEMPTS: usize = 4;

/// The attempts with one op id, which all go to one zone.
#[derive(Debug)]
struct RetriedCall {
    op_id: OpId,
    zone: usize,
    next_ns: u64,
    /// The numbers of forced promotions before the keyspaces of the attempts.
    eras: BTreeSet<usize>,
    attempts: Vec<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    /// The keys that it writes. A lookup has none.
    keys: Vec<Bytes>,
    /// Whether an earlier attempt had reported a commit when this one was sent.
    follows_commit: bool,
    report: Report,
}

#[derive(Debug, PartialEq, Eq)]
enum Report {
    Unknown,
    /// This attempt has committed. For a lookup, none has.
    First,
    Repeated,
    /// This attempt has had no effect. Unless the error describes only the attempt, neither had those before it.
    Rejected {
        is_about_op_id: bool,
    },
}

pub(crate) struct Retries {
    rng: SmallRng,
    keyspace: &'static str,
    anchors_by_key: BugSwitch,
    pub(crate) is_running: bool,
    calls: Vec<RetriedCall>,
    /// The call and the attempt of each request in flight.
    pending: BTreeMap<CallId, (usize, usize)>,
}

impl Retries {
    /// Creates the clients of an ordinary run.
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            is_running: scenario.has_feature(NAME),
            ..Self::of_keyspace(scenario, KEYSPACE_NAME)
        }
    }

    /// Creates clients that wait until `is_running` is set.
    pub(crate) fn of_keyspace(scenario: &Scenario, keyspace: &'static str) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            keyspace,
            anchors_by_key: scenario.injected_bugs.feed.anchor_by_first_key,
            is_running: false,
            calls: Vec::new(),
            pending: BTreeMap::new(),
        }
    }

    fn begin(&mut self, port: &Port<'_>) {
        let zone = port.pick_zone(&mut self.rng);
        let op_id = port.new_op_id(zone, &mut self.rng);
        self.calls.push(RetriedCall {
            op_id,
            zone,
            next_ns: port.now(),
            eras: BTreeSet::new(),
            attempts: Vec::new(),
        });
    }

    fn send(&mut self, index: usize, port: &mut Port<'_>) {
        let Some(call) = self.calls.get_mut(index) else {
            return;
        };
        let pause_ms = self.rng.pick(&[0, 300, 6_000]).copied().unwrap_or(0);
        call.next_ns = port.now() + self.rng.between(0, pause_ms) * MS;
        let node = port.pick_node(call.zone, &mut self.rng);
        let catalog = port
            .cluster
            .nodes
            .catalog_of(node)
            .filter(|catalog| catalog.level >= FeatureLevel::OP_ID_ANCHORS);
        let Some((catalog, keyspace)) = catalog
            .as_ref()
            .and_then(|catalog| Some((catalog, catalog.keyspace_named(self.keyspace)?)))
        else {
            return;
        };
        call.eras
            .insert(port.cluster.observer.lineage().era(keyspace.id));

        let attempt = call.attempts.len();
        let keys = (0..self.rng.index(3))
            .map(|number| format!("{PREFIX}{index}/{attempt}/{number}").into());
        let keys: Vec<Bytes> = keys.collect();
        let put = |key: &Bytes| TransactionAction::Write {
            key: key.clone(),
            content: Content::Value("paid".into()),
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        };
        let mut transaction = Transaction {
            keyspace: keyspace.id,
            op_id: call.op_id,
            compare: Vec::new(),
            then: keys.iter().map(put).collect(),
            otherwise: Vec::new(),
        };
        if !self.anchors_by_key.is_on() {
            transaction.anchor_by_op_id(catalog.sharding(keyspace));
        }

        call.attempts.push(Attempt {
            keys,
            follows_commit: call.attempts.iter().any(Attempt::has_reported_commit),
            report: Report::Unknown,
        });
        let id = port.send(
            Call::new(0, node, transaction, REQUEST_TIMEOUT_NS).for_keyspace(keyspace, call.zone),
        );
        self.pending.insert(id, (index, attempt));
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let attempts = self.calls.iter().flat_map(|call| &call.attempts);
        attempts.flat_map(|attempt| &attempt.keys)
    }

    /// Returns the first call outside the `lost_zone` whose reports differ from what it has stored. A forced promotion forgets
    /// the latest op ids, so a call across one is not checked.
    pub(crate) fn find_violation<V>(
        &self,
        stored: &BTreeMap<Bytes, V>,
        lost_zone: Option<usize>,
    ) -> Option<String> {
        let mut calls = self
            .calls
            .iter()
            .filter(|call| Some(call.zone) != lost_zone && call.eras.len() == 1);
        calls.find_map(|call| Some(format!("{}: {call:?}", call.problem(stored)?)))
    }
}

impl Workload for Retries {
    fn start(&mut self, port: &mut Port<'_>) {
        port.wake_after(STEP_NS, 0);
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        if !self.is_running {
            return Ok(());
        }

        if self.rng.chance(0.02) {
            self.begin(port);
        }
        let is_due =
            |call: &RetriedCall| call.attempts.len() < ATTEMPTS && call.next_ns <= port.now();
        if let Some(index) = self.calls.iter().rposition(is_due) {
            self.send(index, port);
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if let Some(result) = outcome
            && let Some((call, attempt)) = self.pending.remove(&id)
            && let Some(attempt) = self
                .calls
                .get_mut(call)
                .and_then(|call| call.attempts.get_mut(attempt))
        {
            attempt.report = Report::of(&result);
            if result.is_ok() {
                port.count(NAME);
            }
        }
        Ok(())
    }

    fn on_signal(&mut self, _: &mut Port<'_>, signal: Signal) -> CheckerResult {
        self.is_running &= signal != Signal::Heal;
        Ok(())
    }

    fn finish(&self, cluster: &Cluster) -> CheckerResult {
        if self.calls.is_empty() {
            return Ok(());
        }
        let problem = cluster
            .keyspace()
            .stored_keys()
            .map_or_else(Some, |stored| self.find_violation(&stored, None));
        problem.map_or(Ok(()), |message| {
            Err(Violation::new("retry", cluster.now(), message))
        })
    }
}

impl RetriedCall {
    fn problem<V>(&self, stored: &BTreeMap<Bytes, V>) -> Option<&'static str> {
        let is_applied =
            |attempt: &Attempt| attempt.keys.iter().any(|key| stored.contains_key(key));
        let applied = self
            .attempts
            .iter()
            .filter(|attempt| is_applied(attempt))
            .count();
        if applied > 1 {
            return Some("an op id has taken effect twice");
        }

        let is_untrue = |attempt: &Attempt| match attempt.report {
            Report::Unknown => false,
            Report::First => {
                attempt.follows_commit || !attempt.keys.iter().all(|key| stored.contains_key(key))
            }
            Report::Repeated => applied == 0 || is_applied(attempt),
            Report::Rejected { is_about_op_id } => {
                is_applied(attempt) || (is_about_op_id && attempt.follows_commit)
            }
        };
        self.attempts
            .iter()
            .any(is_untrue)
            .then_some("an attempt has reported another effect than the true one")
    }
}

impl Attempt {
    fn has_reported_commit(&self) -> bool {
        self.report == Report::Repeated || (self.report == Report::First && !self.keys.is_empty())
    }
}

impl Report {
    fn of(result: &Result<Response, Error>) -> Self {
        match result {
            Ok(Response::Transacted(result)) if result.repeated => Self::Repeated,
            Ok(Response::Transacted(_)) => Self::First,
            Err(error) if error.effect() == EffectStatus::None => Self::Rejected {
                is_about_op_id: !error.describes_only_attempt(),
            },
            Ok(_) | Err(_) => Self::Unknown,
        }
    }
}
