//! Connects the backup client to the simulation: delivers its requests to a node of the chosen
//! zone, returns the responses, and checks each backup as soon as it completes.
//!
//! After all faults are healed, the client makes one final backup. The run cannot finish until that
//! backup is complete.

use super::port::{Call, Port};
use super::users::{USERS_CLIENT, UserWorkload};
use super::workload::Workload;
use crate::backup::CompletedBackup;
use crate::backup::client::BackupClient;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome, Signal};
use crate::rng::{MS, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::serializability::OperationStatus;
use crate::transact::anomaly_checks::TxnRecord;
use crate::transact::execution::TxnRead;
use crate::transact::program::TxnProgram;
use crate::violation::CheckerResult;

/// No backup starts before this time, so that the cluster can bootstrap first.
const EARLIEST_START_NS: u64 = 4 * SEC;

/// The timeout of a backup request. Opening a snapshot across all zones takes four one-way
/// intercontinental trips, and more if it has to be restarted.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The first of the logical process ids that backups use in the transaction history. A backup is
/// checked there as read-only transactions that read all keys.
const FIRST_PROCESS: u64 = 900;

/// The backup client, in runs that have one, and the client that changes users meanwhile.
pub(super) struct Backups {
    client: Option<BackupClient>,
    users: UserWorkload,
    pending: Option<CallId>,
    /// Whether the current backup started after all faults were healed.
    is_final: bool,
    /// Whether such a backup has completed.
    is_final_done: bool,
}

impl Backups {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let streams = RngStreams::new(scenario.seed);
        let client =
            |pause_ns| BackupClient::new(scenario.shards, pause_ns, streams.stream("backups", 0));
        Self {
            client: scenario.backup_pause_ns.map(client),
            users: UserWorkload::new(streams),
            pending: None,
            is_final: false,
            is_final_done: false,
        }
    }

    /// Sends the next request, starting a new backup if none is in progress.
    fn send_next(&mut self, port: &mut Port<'_>) {
        let Some(client) = self.client.as_mut().filter(|_| self.pending.is_none()) else {
            return;
        };
        if client.is_idle() {
            if self.is_final_done {
                return;
            }
            // A mirror zone cannot open a view.
            let keyspace = port.cluster.keyspace();
            let mut zones = keyspace.zones();
            zones.retain(|zone| !keyspace.is_mirror_zone(*zone));
            self.is_final = port.cluster.is_healing;
            client.begin(&zones);
        }

        if let Some((request, zone, choice)) = client.next_request(port.now()) {
            let node = port.cluster.nodes.pick_in(zone, choice);
            self.pending = Some(port.send(Call {
                delay_ns: MS / 5,
                wait_ns: TIMEOUT_NS,
                ..Call::new(0, node, request, TIMEOUT_NS)
            }));
        }
    }
}

impl Workload for Backups {
    fn start(&mut self, port: &mut Port<'_>) {
        if let Some(client) = &mut self.client {
            port.wake_after(EARLIEST_START_NS + client.next_delay_ns(false), 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        self.users.change_users(port);
        self.send_next(port);
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if id.client() == USERS_CLIENT {
            self.users.on_user_result(id, outcome);
            return Ok(());
        }
        let pending = self.pending.take_if(|pending| *pending == id);
        let Some(client) = self.client.as_mut().filter(|_| pending.is_some()) else {
            return Ok(());
        };

        let backup = client.on_result(port.now(), outcome);
        port.cluster.stats.backups = client.counts;
        port.wake_after(client.next_delay_ns(port.cluster.is_healing), 0);

        if let Some(backup) = backup {
            self.is_final_done = self.is_final;
            port.cluster.observer.check_backup(port.now(), &backup)?;
            record_backup_reads(port.cluster, &backup);
            port.cluster.latest_backup = Some(backup);
        }
        Ok(())
    }

    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if signal == Signal::Heal && self.client.is_some() {
            port.wake_after(0, 0);
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        let client = self
            .client
            .as_ref()
            .filter(|client| !(self.is_final_done && client.is_idle()));
        self.users.pending_user_sync(port.cluster).or_else(|| {
            let pending = client?.describe_pending();
            Some(format!(
                "no backup has completed since the faults ended; pending requests: {pending}"
            ))
        })
    }

    fn finish(&self, cluster: &Cluster) -> CheckerResult {
        self.users.check_users(cluster)
    }
}

/// Records the backup in the transaction history, as transactions that read all transactional
/// keys from the backup's snapshot.
fn record_backup_reads(cluster: &mut Cluster, backup: &CompletedBackup) {
    let zone = if cluster.scenario.is_globally_consistent() {
        0
    } else {
        backup.zone
    };
    let (invoke_ns, complete_ns) = backup.opened_ns;
    for (process, program) in (FIRST_PROCESS..).zip(TxnProgram::read_everything(complete_ns)) {
        let keys = program.read_keys(zone).into_iter();
        let found = keys.map(|key| {
            let set = backup.get(&key);
            TxnRead::unstamped(key, set)
        });
        cluster.records.push(TxnRecord {
            key_zone: zone,
            client_zone: backup.zone,
            process,
            invoke_ns,
            complete_ns: Some(complete_ns),
            status: OperationStatus::Ok,
            reads: found.collect(),
            program,
            succeeded: true,
            keyspaces: (backup.keyspace, backup.keyspace),
        });
    }
}
