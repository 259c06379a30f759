//! `sync` groups with two data zones and a witness.
//!
//! The witness is an ordinary Raft voter with a log and no state machine. While both data zones
//! acknowledge entries, the leader *parks* it: the witness gets only heartbeats. While one of them
//! lags, the leader sends the witness an *empty snapshot*, which moves its log to the leader's
//! applied index, and then complete entries.
//!
//! * `data_zones`: how much of the log each data zone has stored.
//! * `feed`: when the leader sends entries to the witness.
//! * `retention`: which entries every replica keeps, and the limit on them.
//!
//! Invariants:
//! * every committed entry is stored in both data zones, or in one of them and in the witness's log.
//!   Only a degraded group gives this up;
//! * a data replica that has kept its store catches up from the log. A Raft snapshot would delete
//!   its state first, and leave a single copy of the shard;
//! * a witness serves no request, and leads only until a data replica has its log.
//!
//! See `docs/internals/witnesses.md`.

mod data_zones;
mod feed;
mod lag_detector;
mod retention;
mod state;

use super::Group;
use crate::catalog::{Catalog, Keyspace};
use crate::config::{ConfigurableLimits, WitnessBugs};
pub(super) use data_zones::lagging_data_zones;
pub(super) use feed::is_parked;
pub(super) use state::WitnessState;

/// The steps that change more than the witness's own state.
impl Group {
    /// Copies the keyspace's witness from the catalog. A witness neither sends nor receives a Raft
    /// snapshot with data.
    pub(super) fn update_witness(
        &mut self,
        catalog: &Catalog,
        keyspace: &Keyspace,
        bugs: WitnessBugs,
    ) {
        self.witness.configure(catalog, keyspace, bugs);
        let Some(zone) = self.witness.zone else {
            return;
        };

        let has_state = !self.is_witness();
        let targets = catalog
            .nodes
            .iter()
            .filter(|(_, record)| has_state && record.zone != zone);
        self.raft.mut_store().snapshot_targets = Some(targets.map(|(node, _)| *node).collect());
    }

    /// Runs a leader's periodic work for the witness: decides whether it gets entries, and how much
    /// of the log must be kept.
    pub(crate) fn tick_witness(&mut self, bounds: &ConfigurableLimits) {
        if self.witness.zone.is_none() || !self.is_leader() {
            return;
        }
        self.tick_witness_feed();

        let (witness, view) = self.split_witness();
        witness.tick_retention(view, bounds.witness_log_bytes);
    }

    /// Restarts the detection of lag after a change of leadership. Must be called while the times of
    /// the peers' last messages are still known.
    pub(super) fn reset_witness_feed(&mut self) {
        self.witness.reset_lag();
        if self.witness.zone.is_some() && self.is_leader() {
            self.tick_witness_feed();
        }
    }

    /// Whether this leader still sends entries to the witness, although both data zones respond.
    pub(super) fn plans_to_park_witness(&self) -> bool {
        self.witness.lag.is_lagging()
            && data_zones::data_voters(self.view()).all(|voter| self.is_responsive(voter))
    }

    fn tick_witness_feed(&mut self) {
        let election_ticks = self.election_ticks;
        let is_heard = |voter| {
            voter == self.replica || self.activity.is_active_within(voter, election_ticks / 2)
        };
        let is_silent = !data_zones::data_voters(self.view()).all(is_heard);

        let (witness, view) = self.split_witness();
        for step in witness.tick_feed(view, is_silent, election_ticks) {
            step.apply(&mut self.raft.raft);
        }
    }
}
