//! The client workload of an experiment on real nodes. Every zone that accepts writes runs register
//! operations (reads and overwrites that are checked for linearizability), write chains (each write
//! replaces the versions that its client last saw) and transactions.
//!
//! A *store* here is a set of zones whose operations are linearizable together. If all zones form a
//! single store, all clients share all keys, regardless of their zone. Otherwise each key whose
//! order of operations is checked belongs to one zone, and only the write chains are written from
//! every zone.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_client::{Client, ReadLevel, ReadOptions};
use meridian_core::catalog::Mode;
use meridian_sim::serializability::Txn;
use tokio::task::{JoinHandle, JoinSet};

use super::op_classifier::OpClassifier;
use crate::experiments::experiment::{self, Experiment, ExperimentKeyspace, ReadConsistency};
use crate::experiments::recorded_op::RecordedOp;
use crate::histories::jepsen_log::JepsenOperation;
use crate::histories::registers::RegisterRecord;
use crate::histories::transactions::KeyType;
use crate::processes::acked_writes::{WriteAttempt, WriteLedger};
use crate::processes::recording_writer::RecordingWriter;
use crate::workloads::{self, WorkloadSession, WorkloadSettings};

/// The number of accounts between which the bank workload transfers money.
const ACCOUNTS: u64 = 12;
/// The number of keys that a client in a read-only mirror zone cycles through.
const MIRRORED_KEYS: u64 = 25;

/// Everything that the clients observed during a run.
#[derive(Default)]
pub(super) struct ClientHistory {
    pub(super) operations: Vec<RecordedOp>,
    /// The reads and writes to check for linearizability. There is one history per zone, or a
    /// single one if the keyspace is linearizable across all zones.
    pub(super) registers: Vec<Vec<RegisterRecord>>,
    pub(super) txns: Vec<Vec<Txn>>,
    pub(super) banks: Vec<Vec<JepsenOperation>>,
    pub(super) ledger: WriteLedger,
    /// The keys in which a writer found versions from several zones.
    pub(super) in_conflict: BTreeSet<String>,
    /// Unexpected responses that no checker can interpret.
    pub(super) unexpected: Vec<String>,
    /// Errors from the final reads, after all other operations had ended.
    pub(super) read_errors: Vec<String>,
}

/// The running clients of an experiment.
pub(super) struct RunningLoad {
    /// The workload session from which all clients' sessions are forked. It provides their shared
    /// clock and stop signal.
    pub(super) session: WorkloadSession,
    sessions: Vec<WorkloadSession>,
    registers: Vec<JoinHandle<Result<Vec<RegisterRecord>, String>>>,
    txns: Vec<JoinHandle<Result<Vec<Txn>, String>>>,
    banks: Vec<JoinHandle<Result<workloads::BankRun, String>>>,
    writers: JoinSet<Vec<WriteAttempt>>,
    reads: ReadConsistency,
    /// The zones that do not accept writes.
    mirror_zones: Vec<usize>,
}

/// Groups the zones that accept writes into *stores*: sets of zones whose operations are
/// linearizable together. That is all zones in `sync` mode, each zone alone in `async` mode, and
/// the home zone in `snapshot` mode.
pub(super) fn zones_by_store(keyspace: &ExperimentKeyspace, zones: usize) -> Vec<Vec<usize>> {
    let home = keyspace.policy.home.map(|home| usize::from(home.0) - 1);
    match keyspace.policy.mode {
        Mode::Sync => vec![(0..zones).collect()],
        Mode::Async => (0..zones).map(|zone| vec![zone]).collect(),
        Mode::Snapshot => vec![vec![home.unwrap_or(0)]],
    }
}

impl RunningLoad {
    /// Starts all clients.
    pub(super) fn start(
        experiment: &Experiment,
        keyspace: &ExperimentKeyspace,
        seed: u64,
        clients: &[Client],
    ) -> Result<Self, String> {
        let settings = WorkloadSettings {
            clients: 0,
            seed,
            keys: Some(u64::from(experiment.load.keys)),
            accounts: ACCOUNTS,
            rate: Some(experiment.load.rate),
            writes_percent: Some(u64::from(experiment.load.writes_percent)),
        };
        let first = clients.first().cloned().ok_or("the cluster has no zones")?;
        let stores = zones_by_store(keyspace, clients.len());
        let mut load = Self {
            session: WorkloadSession::with_zones((0, first), Vec::new(), settings),
            sessions: Vec::new(),
            registers: Vec::new(),
            txns: Vec::new(),
            banks: Vec::new(),
            writers: JoinSet::new(),
            reads: experiment.load.reads,
            mirror_zones: Vec::new(),
        };
        for (index, store) in stores.iter().enumerate() {
            load.start_store_clients(index, store, experiment.load, clients)?;
        }
        let accepts_writes = |zone: &usize| stores.iter().flatten().any(|other| other == zone);
        let home = stores.iter().flatten().next().copied().unwrap_or(0);
        load.mirror_zones = (0..clients.len())
            .filter(|zone| !accepts_writes(zone))
            .collect();
        for zone in load
            .mirror_zones
            .clone()
            .into_iter()
            .filter(|_| experiment.workload.is_none())
        {
            let session = load.new_session("mirror", &[zone], clients, 1)?;
            load.writers.spawn(read_mirror(session, home));
        }
        Ok(load)
    }

    /// Starts the clients of one `store`: a set of zones whose operations are linearizable
    /// together.
    ///
    /// Half of the single-key clients run register operations, for the linearizability check. The
    /// other half run write chains, in which each write replaces the versions that its client last
    /// saw. At least one client writes chains, unless the experiment only reads.
    fn start_store_clients(
        &mut self,
        index: usize,
        store: &[usize],
        load: experiment::ExperimentLoad,
        clients: &[Client],
    ) -> Result<(), String> {
        let name = |kind: &str| format!("{kind}{index}");
        let register_clients = load.clients.div_ceil(2);
        if register_clients > 0 {
            let session = self.new_session(&name("r"), store, clients, register_clients)?;
            self.sessions.push(session.clone());
            let level = match load.reads {
                ReadConsistency::Linearizable => ReadLevel::Linearizable,
                ReadConsistency::Eventual => ReadLevel::Eventual,
            };
            let drive = async move { workloads::register::drive(&session, level).await };
            self.registers.push(tokio::spawn(drive));
        }
        if load.txn_clients > 0 {
            let session = self.new_session(&name("t"), store, clients, load.txn_clients)?;
            self.sessions.push(session.clone());
            if load.is_bank {
                let drive = async move { workloads::drive_bank(&session).await };
                self.banks.push(tokio::spawn(drive));
            } else {
                let drive = async move { workloads::drive_lists(&session, KeyType::Lists).await };
                self.txns.push(tokio::spawn(drive));
            }
        }
        let writers = match (load.clients, load.writes_percent) {
            (0, _) | (_, 0) => 0,
            (clients, _) => (clients / 2).max(1),
        };
        for zone in store {
            for writer in 0..writers {
                let session = self.new_session("chains", &[*zone], clients, 1)?;
                let writer = RecordingWriter::new(format!("{zone}.{writer}"), session);
                self.writers.spawn(writer.run());
            }
        }
        Ok(())
    }

    /// Creates a workload session (a group of clients that run one workload) with
    /// `clients_per_zone` clients in each of `zones`.
    fn new_session(
        &self,
        name: &str,
        zones: &[usize],
        clients: &[Client],
        clients_per_zone: u16,
    ) -> Result<WorkloadSession, String> {
        let zone_clients = zones
            .iter()
            .filter_map(|zone| Some((*zone, clients.get(*zone)?.clone())));
        let mut zone_clients = zone_clients.collect::<Vec<_>>().into_iter();
        let first = zone_clients
            .next()
            .ok_or("no zone accepts writes for the workload")?;
        let settings = WorkloadSettings {
            clients: u64::from(clients_per_zone) * u64::try_from(zones.len()).unwrap_or(1),
            ..self.session.settings
        };
        Ok(self
            .session
            .fork(name, first, zone_clients.collect(), settings))
    }

    /// Stops the clients, waits for their pending operations, and returns everything that they
    /// observed.
    pub(super) async fn finish(mut self) -> Result<ClientHistory, String> {
        self.session.stop();
        let mut history = ClientHistory::default();
        let text = |error: tokio::task::JoinError| error.to_string();
        for registers in self.registers {
            history.registers.push(registers.await.map_err(text)??);
        }
        for txns in self.txns {
            history.txns.push(txns.await.map_err(text)??);
        }
        for bank in self.banks {
            let run = bank.await.map_err(text)??;
            history.read_errors.extend(run.final_read_error);
            history.banks.push(run.entries);
        }
        while let Some(attempts) = self.writers.join_next().await {
            for attempt in attempts.map_err(text)? {
                if spans_several_zones(&attempt.replaces) {
                    history.in_conflict.insert(attempt.key.clone());
                }
                history.ledger.record(attempt);
            }
        }
        history
            .unexpected
            .extend(self.sessions.iter().flat_map(WorkloadSession::anomalies));
        let classifier = OpClassifier::new(&history, self.reads, self.mirror_zones);
        let samples = self.session.samples().into_iter();
        history.operations = samples.map(|sample| classifier.classify(sample)).collect();
        Ok(history)
    }
}

/// Returns whether `values` were written in more than one zone. Each value starts with the zone of
/// its writer.
fn spans_several_zones(values: &[String]) -> bool {
    let zones = values.iter().map(|value| value.split_once('.'));
    let zones: BTreeSet<&str> = zones.flatten().map(|(zone, _)| zone).collect();
    zones.len() > 1
}

/// Reads from a mirror, as an application in its zone would, until the session stops. Writes nothing,
/// so the returned list is empty.
async fn read_mirror(session: WorkloadSession, home: usize) -> Vec<WriteAttempt> {
    let options = ReadOptions::level(ReadLevel::Eventual);
    for index in 0.. {
        if session.is_stopped() {
            break;
        }
        let start_ns = session.now_ns();
        let key = format!("own-{home}.0-{}", index % MIRRORED_KEYS);
        let read = session.client.get(key, &options).await;
        let result = read.as_ref().map(meridian_client::Versions::in_conflict);
        session.record_sample(false, start_ns, result);
        if read.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        session.pace(start_ns).await;
    }
    Vec::new()
}
