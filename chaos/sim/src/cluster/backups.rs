//! Connects the backup client to the simulation: delivers its requests to a node of the chosen
//! zone, returns the responses, and checks each backup as soon as it completes.
//!
//! After all faults are healed, the client makes one final backup. The run cannot finish until that
//! backup is complete.

use meridian_core::api::request::Response;
use meridian_core::error::Error;

use super::Cluster;
use super::event::Event;
use super::request_ids::BACKUPS;
use crate::backup::CompletedBackup;
use crate::backup::client::BackupClient;
use crate::rng::{MS, RngStreams, SEC};
use crate::serializability::OperationStatus;
use crate::transact::anomaly_checks::TxnRecord;
use crate::transact::execution::TxnRead;
use crate::transact::program::TxnProgram;

/// No backup starts before this time, so that the cluster can bootstrap first.
const EARLIEST_START_NS: u64 = 4 * SEC;

/// The timeout of a backup request. Opening a snapshot across all zones takes four one-way
/// intercontinental trips, and more if it has to be restarted.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The first of the logical process ids that backups use in the transaction history. A backup is
/// checked there as read-only transactions that read all keys.
const FIRST_PROCESS: u64 = 900;

/// The backup client and its progress in this run.
#[derive(Debug)]
pub(crate) struct BackupState {
    pub(crate) client: BackupClient,
    /// The most recent completed backup.
    pub(crate) latest: Option<CompletedBackup>,
    /// Whether the current backup started after all faults were healed. `is_final_done` records
    /// that such a backup has completed.
    is_final: bool,
    is_final_done: bool,
}

impl BackupState {
    /// Creates the backup state for a keyspace of `shards` shards, before the first backup.
    /// `pause_ns` is the maximum pause between two backups.
    pub(crate) fn new(shards: u16, pause_ns: u64, streams: RngStreams) -> Self {
        Self {
            client: BackupClient::new(shards, pause_ns, streams.stream("backups", 0)),
            latest: None,
            is_final: false,
            is_final_done: false,
        }
    }
}

impl Cluster {
    /// Schedules the first backup.
    pub(crate) fn schedule_backups(&mut self) {
        if let Some(backups) = &mut self.backups {
            let pause = backups.client.next_delay_ns(false);
            self.queue.at(EARLIEST_START_NS + pause, Event::WakeBackup);
        }
    }

    /// Sends the backup client's next request, starting a new backup if none is in progress.
    pub(crate) fn wake_backup_client(&mut self) {
        self.change_users();
        let (zones, is_healing, now) = (self.zones_with_views(), self.is_healing, self.queue.now());
        let backups = self.backups.as_mut();
        let Some(backups) = backups.filter(|state| state.client.pending == 0) else {
            return;
        };
        if backups.client.is_idle() {
            if backups.is_final_done {
                return;
            }
            backups.is_final = is_healing;
            backups.client.begin(&zones);
        }
        let Some((request, zone, choice)) = backups.client.next_request(now) else {
            return;
        };
        backups.client.sent += 1;
        backups.client.pending = backups.client.sent;
        let id = (BACKUPS << 32) | backups.client.sent;
        let node = self.nodes.pick_in(zone, choice);
        let event = Event::Request {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS / 5, event);
        self.queue.after(TIMEOUT_NS, Event::Timeout { id });
    }

    /// Returns the zones whose nodes can open a view to back up. For a keyspace with mirrors, that
    /// is only the home zone.
    fn zones_with_views(&self) -> Vec<usize> {
        let zones = self.keyspace().zones().into_iter();
        zones
            .filter(|zone| !self.keyspace().is_mirror_zone(*zone))
            .collect()
    }

    /// Handles the result of a backup request; `None` means a timeout.
    pub(crate) fn on_backup_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let (is_healing, now) = (self.is_healing, self.queue.now());
        let is_pending = |state: &&mut BackupState| (BACKUPS << 32) | state.client.pending == id;
        let Some(backups) = self.backups.as_mut().filter(is_pending) else {
            return;
        };
        backups.client.pending = 0;
        let backup = backups.client.on_result(now, result);
        let pause = backups.client.next_delay_ns(is_healing);
        self.queue.after(pause, Event::WakeBackup);
        if let Some(backup) = backup {
            backups.is_final_done = backups.is_final;
            let checked = self.observer.check_backup(now, &backup);
            self.deferred_check = std::mem::replace(&mut self.deferred_check, Ok(())).and(checked);
            self.record_backup_reads(&backup);
            if let Some(backups) = &mut self.backups {
                backups.latest = Some(backup);
            }
        }
    }

    /// Records the backup in the transaction history, as transactions that read all transactional
    /// keys from the backup's snapshot.
    fn record_backup_reads(&mut self, backup: &CompletedBackup) {
        let zone = if self.scenario.is_globally_consistent() {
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
            self.records.push(TxnRecord {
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

    /// Describes the backup client's remaining requests, unless the backup that must follow the
    /// healing of all faults has finished.
    pub(crate) fn pending_backup(&self) -> Option<String> {
        let backups = self.backups.as_ref()?;
        let is_done = backups.is_final_done && backups.client.is_idle();
        (!is_done).then(|| {
            format!(
                "no backup has completed since the faults ended; pending requests: {}",
                backups.client.describe_pending()
            )
        })
    }
}
