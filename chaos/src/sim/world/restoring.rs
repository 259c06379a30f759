//! The last step of a run with backups: restores the latest backup into a new keyspace, and checks
//! that every zone returns the backup's contents.
//!
//! This runs after all other checks, because they assume that the run has only its own keyspace.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use meridian_core::api::request::Response;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::error::Error;

use super::World;
use super::names::NAME;
use super::queued::Event;
use crate::checkers::check_restored;
use crate::sim::backup::Whole;
use crate::sim::backup::restore::{Question, Restore};
use crate::sim::node::zone_id;
use crate::sim::rng::{MS, SEC};
use crate::sim::violation::{Checked, Violation};

/// The interval between two checks of the restore's progress.
const LOOK_NS: u64 = 100 * MS;

/// The timeout of one request. Committing an entry in the control group takes four one-way trips
/// between zones.
const TIMEOUT_NS: u64 = 500 * MS;

/// The state of a restore in progress.
#[derive(Debug)]
pub(super) struct Restoring {
    whole: Whole,
    /// The conflict policy of the keyspace that was backed up.
    showed: Conflicts,
    restore: Restore,
    begun_at: u64,
    /// The requests in flight by id, each with the time at which it was sent.
    asked: BTreeMap<u64, (Question, u64)>,
}

impl World {
    /// Starts to restore the latest backup. If the run has no backup, ends the run instead.
    pub(super) fn begin_restore(&mut self) {
        let newest = self.backups.as_mut().and_then(|one| one.newest.take());
        let Some(whole) = newest else {
            self.settle.done = true;
            return;
        };
        let policy = self.observer.lineage().policy(whole.keyspace).cloned();
        let now = self.queue.now();
        let floor_ms = self
            .nodes
            .first()
            .map_or(0, |node| node.clock.now(now).wall_ms);
        let showed = self.shows_in(0, |catalog| catalog.keyspace_named(NAME));
        let restore = Restore::new(
            &whole,
            policy.unwrap_or_default(),
            showed,
            whole.view,
            floor_ms,
        );
        self.restoring = Some(Restoring {
            whole,
            showed,
            restore,
            begun_at: now,
            asked: BTreeMap::new(),
        });
        self.queue.after(0, Event::Restore);
    }

    /// Handles the responses received so far and sends the next requests. Checks the restored
    /// keyspace once it has been read back.
    pub(super) fn restore(&mut self) -> Checked {
        let Some(mut restoring) = self.restoring.take() else {
            return Ok(());
        };
        let now = self.queue.now();
        let refused = restoring.hear(now, &mut self.settle.answers);
        if let Some(zones) = restoring.restore.result() {
            self.settle.done = true;
            if let Some(backups) = &mut self.backups {
                backups.client.counts.restored += 1;
            }
            let mut zones = zones.iter();
            return zones.try_for_each(|(zone, held)| {
                let id = restoring.restore.keyspace();
                let shows =
                    self.shows_in(self.place_of(*zone), |catalog| catalog.keyspaces.get(&id?));
                check_restored(now, &restoring.whole, restoring.showed, *zone, held, shows)
            });
        }
        let waited_ns = now - restoring.begun_at;
        if waited_ns > self.scenario.settle_ns {
            let message = format!(
                "the restore of the latest backup has not finished after {} s",
                waited_ns / SEC
            );
            return Err(Violation::new("liveness", now, message).with(refused));
        }
        self.ask_of_restore(&mut restoring)?;
        self.restoring = Some(restoring);
        self.queue.after(LOOK_NS, Event::Restore);
        Ok(())
    }

    /// Returns the conflict policy of the keyspace that `find` selects, according to the first node
    /// of `zone`.
    fn shows_in(&self, zone: usize, find: impl Fn(&Catalog) -> Option<&Keyspace>) -> Conflicts {
        let catalog = self.catalog_of(self.first_in(zone));
        let shows = catalog.and_then(|catalog| Some(catalog.conflicts_of(find(&catalog)?)));
        shows.unwrap_or_default()
    }

    /// Returns the index of `zone`, or 0 if the zone no longer exists. The keyspace may have been
    /// in different zones when the backup was made.
    fn place_of(&self, zone: ZoneId) -> usize {
        let mut places = 0..usize::from(self.scenario.topology.zones);
        places.find(|place| zone_id(*place) == zone).unwrap_or(0)
    }

    fn ask_of_restore(&mut self, restoring: &mut Restoring) -> Checked {
        let open = restoring.asked.values().map(|(question, _)| *question);
        let open: BTreeSet<Question> = open.collect();
        let questions = restoring.restore.questions().into_iter();
        for question in questions.filter(|question| !open.contains(question)) {
            if let Some((zone, request)) = restoring.restore.request(question) {
                let id = self.settle.next_id();
                restoring.asked.insert(id, (question, self.queue.now()));
                let node = self.first_in(self.place_of(zone));
                let core = self.core_of(&request);
                self.send_own(id, node, core, request)?;
            }
        }
        Ok(())
    }
}

impl Restoring {
    /// Passes the responses in `responses` to the restore client. Returns a description of each
    /// request that failed or timed out.
    fn hear(
        &mut self,
        now: u64,
        answers: &mut BTreeMap<u64, Result<Response, Error>>,
    ) -> Vec<String> {
        let mut refused = Vec::new();
        for (id, (question, at)) in std::mem::take(&mut self.asked) {
            match answers.remove(&id) {
                Some(Ok(response)) => self.restore.take(question, response),
                Some(Err(error)) => refused.push(format!("{question:?}: {error}")),
                None if now < at + TIMEOUT_NS => {
                    self.asked.insert(id, (question, at));
                }
                None => refused.push(format!("{question:?}: no response")),
            }
        }
        refused
    }
}
