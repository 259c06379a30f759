//! Connects the backup client to the simulation: delivers its requests to a node of the chosen
//! zone, returns the responses, and checks each backup as soon as it completes.
//!
//! After all faults are healed, the client makes one final backup. The run cannot finish until that
//! backup is complete.

use meridian_core::api::request::Response;
use meridian_core::error::Error;

use super::World;
use super::askers::BACKUPS;
use super::queued::Event;
use crate::serial::Status;
use crate::sim::backup::Whole;
use crate::sim::backup::client::BackupClient;
use crate::sim::rng::{MS, SEC, Streams};
use crate::sim::transact::attempt::Found;
use crate::sim::transact::judge::Record;
use crate::sim::transact::program::Program;

/// No backup starts before this time, so that the cluster can bootstrap first.
const FIRST_NS: u64 = 4 * SEC;

/// The request timeout. Opening a view across all zones takes four one-way intercontinental trips,
/// and more if it has to be restarted.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The first of the process ids under which backups appear in the transaction history, as readers
/// of all keys.
const FIRST_PROCESS: u64 = 900;

/// The backup client and its progress in this run.
#[derive(Debug)]
pub(super) struct Backups {
    pub(super) client: BackupClient,
    /// The most recent completed backup.
    pub(super) newest: Option<Whole>,
    /// Whether the current backup started after all faults were healed. The next field records that
    /// such a backup has completed.
    is_last: bool,
    has_last: bool,
}

impl Backups {
    /// Creates the state for a run without backups so far. `config` is the number of shards and the
    /// maximum pause between two backups, in nanoseconds.
    pub(super) fn new(shards: u16, pause_ns: u64, streams: Streams) -> Self {
        Self {
            client: BackupClient::new(shards, pause_ns, streams.stream("backups", 0)),
            newest: None,
            is_last: false,
            has_last: false,
        }
    }
}

impl World {
    /// Schedules the first backup.
    pub(super) fn plan_backups(&mut self) {
        if let Some(backups) = &mut self.backups {
            let pause = backups.client.pause_ns(false);
            self.queue.at(FIRST_NS + pause, Event::BackUp);
        }
    }

    /// Sends the backup client's next request, starting a new backup if none is in progress.
    pub(super) fn back_up(&mut self) {
        self.change_users();
        let (zones, healing, now) = (self.zones_with_views(), self.healing, self.queue.now());
        let backups = self.backups.as_mut();
        let Some(backups) = backups.filter(|one| one.client.awaited == 0) else {
            return;
        };
        if backups.client.is_idle() {
            if backups.has_last {
                return;
            }
            backups.is_last = healing;
            backups.client.begin(&zones);
        }
        let Some((request, zone, drawn)) = backups.client.request(now) else {
            return;
        };
        backups.client.sent += 1;
        backups.client.awaited = backups.client.sent;
        let id = (BACKUPS << 32) | backups.client.sent;
        let node = self.some_in(zone, drawn);
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS / 5, arrives);
        self.queue.after(TIMEOUT_NS, Event::Silence { id });
    }

    /// Returns the zones whose nodes can open views. For a keyspace with mirrors, that is only the
    /// home zone.
    fn zones_with_views(&self) -> Vec<usize> {
        let zones = self.zones().into_iter();
        zones.filter(|zone| !self.mirrors(*zone)).collect()
    }

    /// Handles the result of a backup request; `None` means a timeout.
    pub(super) fn backup_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let (healing, now) = (self.healing, self.queue.now());
        let awaited = |one: &&mut Backups| (BACKUPS << 32) | one.client.awaited == id;
        let Some(backups) = self.backups.as_mut().filter(awaited) else {
            return;
        };
        backups.client.awaited = 0;
        let whole = backups.client.take(now, result);
        let pause = backups.client.pause_ns(healing);
        self.queue.after(pause, Event::BackUp);
        if let Some(whole) = whole {
            backups.has_last = backups.is_last;
            let judged = self.observer.backed_up(now, &whole);
            self.found_wrong = std::mem::replace(&mut self.found_wrong, Ok(())).and(judged);
            self.note_reads(&whole);
            if let Some(backups) = &mut self.backups {
                backups.newest = Some(whole);
            }
        }
    }

    /// Records the backup in the transaction history, as transactions that read all transactional
    /// keys from the backup's view.
    fn note_reads(&mut self, whole: &Whole) {
        let zone = if self.scenario.is_one_store() {
            0
        } else {
            whole.zone
        };
        let (invoke_ns, complete_ns) = whole.opened_ns;
        for (process, program) in (FIRST_PROCESS..).zip(Program::of_everything(complete_ns)) {
            let keys = program.reads(zone).into_iter();
            let found = keys.map(|key| {
                let set = whole.get(&key);
                Found::plain(key, set)
            });
            self.records.push(Record {
                zone,
                ran_in: whole.zone,
                process,
                invoke_ns,
                complete_ns: Some(complete_ns),
                status: Status::Ok,
                found: found.collect(),
                program,
                succeeded: true,
                repeated: false,
                keyspaces: (whole.keyspace, whole.keyspace),
            });
        }
    }

    /// Describes the pending requests if the final backup has not finished yet.
    pub(super) fn still_backing_up(&self) -> Option<String> {
        let backups = self.backups.as_ref()?;
        let is_done = backups.has_last && backups.client.is_idle();
        (!is_done).then(|| {
            format!(
                "no backup has completed since the faults ended; pending requests: {}",
                backups.client.to_ask()
            )
        })
    }
}
