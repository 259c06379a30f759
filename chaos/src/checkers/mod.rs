//! The simulator's checkers. Each verifies one guarantee and has its own file.
//!
//! These checkers run while the simulation is in progress:
//!
//! * `apply`, `dots`, `expiry`, `op_ids` and `sync_durability` observe every entry that a replica
//!   applies.
//! * `locks` observes the lease grants that clients receive.
//! * `mirrors` and `backups` compare each mirror response and each backup, as it arrives, with the
//!   past states of the groups that `cuts` records.
//!
//! The other checkers run at the end. They use the clients' requests and responses
//! (`sim::history`), the causal history derived from those (`causal_history`), and the state read
//! directly from the storage engines (`final_state`). They are `convergence`, `durability`,
//! `expiry`, `tombstones`, `linearizability`, `registers` and `sessions`, plus `alter` and
//! `promotions` for the guarantees that apply when a keyspace is replaced by a successor.
//! `placement` uses the catalog to check on which nodes the replicas are.
//!
//! Invariant: a checker never relies on a core to confirm that the core is correct. The versions
//! that a write replaced are derived from the client's request. Only for a write without a context,
//! where the store decides, are they taken from the receipt, and `no_lost_updates` checks that
//! decision against rule 2.

mod apply;
mod backups;
mod bits;
mod caches;
mod convergence;
mod counts;
mod cuts;
mod dots;
mod durability;
mod evidence;
mod expiry;
mod justified;
mod key;
mod linear;
mod locks;
mod losers;
mod maps;
mod mirrors;
mod moves;
mod op_ids;
mod placement;
mod promotions;
mod registers;
mod sessions;
mod sight;
mod state;
mod tombstones;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use evidence::{Evidence, describe_key};
use meridian_causal::{OpId, ZoneId};
use meridian_core::api::output::Observation;
use meridian_core::api::request::Write;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::{Catalog, Policy};
use meridian_core::ids::{GroupId, KeyspaceId};

use crate::sim::backup::Whole;
use crate::sim::history::{Action, History};
use crate::sim::keys::COUNTED;
use crate::sim::lineage::{Lineage, Promoted};
use crate::sim::rng::MS;
use crate::sim::transact::program::is_transactional;
use crate::sim::violation::Checked;

pub use backups::check_restored;
pub use caches::Cached;
pub use counts::Act;
pub use locks::{Holder, Lock};
pub use mirrors::MirrorRead;
pub use placement::misplaced;
pub use state::{Cut, FinalState, Listed, ReplicaState};
pub use zones::Acked;

/// Receives the events of a simulated run and passes them to the checkers.
#[derive(Debug, Default)]
pub struct Observer {
    apply: apply::Apply,
    dots: dots::Dots,
    op_ids: op_ids::OpIds,
    zones: zones::Zones,
    evidence: Evidence,
    cuts: cuts::Cuts,
    mirrors: mirrors::Mirrors,
    lineage: Lineage,
    ends: expiry::Ends,
    counts: counts::Counts,
    maps: maps::Maps,
    losers: losers::Losers,
    locks: locks::Locks,
    /// Keys from which an LWW loser was removed. No client requested such a removal.
    lost: BTreeSet<Bytes>,
    /// Zones that have lost their only disk. Until such a zone has recovered all data from the
    /// other zones, a plain write there becomes a sibling.
    emptied: BTreeSet<usize>,
}

impl Observer {
    /// Creates an observer for a keyspace whose initial replication policy is `policy`.
    pub fn new(policy: Policy) -> Self {
        Self {
            lineage: Lineage::new(policy),
            ..Self::default()
        }
    }

    /// Records a catalog that a node has received, and checks any promotion that the catalog
    /// reveals. `shards` is the keyspace's number of shards.
    pub fn catalog(&mut self, now: u64, shards: u16, catalog: &Catalog) -> Checked {
        match self.lineage.hear(now, catalog) {
            Some(promoted) => mirrors::check_promoted(&self.cuts, now, shards, &promoted),
            None => Ok(()),
        }
    }

    /// Returns, for each keyspace created by promoting a mirror, the cut that it was created from.
    pub fn cuts(&self) -> BTreeMap<KeyspaceId, Cut> {
        let cut = |promoted: &Promoted| self.cuts.cut(promoted.before, promoted.shown.view);
        let promotions = self.lineage.promotions();
        promotions.map(|one| (one.keyspace, cut(one))).collect()
    }

    /// Returns the sequence of keyspaces that have served the clients.
    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Records that a client has started a counter update.
    pub fn counts_begin(&mut self, op_id: OpId, act: Act) {
        self.counts.begins(op_id, act);
    }

    /// Records that a client has started a write to a map.
    pub fn maps_begin(&mut self, write: &Write) {
        self.maps.begins(write);
    }

    /// Records that a client has resent a counter or map update.
    pub fn counts_repeated(&mut self, op_id: OpId) {
        self.counts.repeated(op_id);
        self.maps.repeated(op_id);
    }

    /// Records that a counter or map update was acknowledged.
    pub fn counts_acknowledged(&mut self, op_id: OpId) {
        self.counts.acknowledged(op_id);
        self.maps.acknowledged(op_id);
    }

    /// Records that a client was granted a lease, and checks mutual exclusion and the fencing
    /// token.
    pub fn locked(&mut self, now: u64, lock: &Lock, holder: Holder) -> Checked {
        self.locks.holds(now, lock, holder)
    }

    /// Records that a client no longer holds a lease.
    pub fn unlocked(&mut self, lock: &Lock, client: usize) {
        self.locks.leaves(lock, client);
    }

    /// Records that a client has started an operation, so that early expiry can be detected. Call
    /// this only in runs where at most one wall clock at a time is far off.
    pub fn begins(&mut self, now: u64, action: &Action) {
        self.ends.begins(now, action);
    }

    /// Records that an operator has requested a change of the conflict policy. The nodes' wall
    /// clocks differ by up to `clock_spread_ms`.
    pub fn shows(&mut self, now: u64, conflicts: Conflicts, clock_spread_ms: u64) {
        let now_ms = now / MS + self.ends.passed_ms;
        self.losers.shows(now_ms, conflicts, clock_spread_ms);
    }

    /// Records that the simulation skips `ms` milliseconds in which nothing happens.
    pub fn time_passes(&mut self, ms: u64) {
        self.ends.passed_ms += ms;
        self.locks.an_hour_passes();
    }

    /// Records that a node has restarted.
    pub fn started(&mut self, node: usize) {
        self.dots.started(node);
    }

    /// Records that a group has started or finished catching up by anti-entropy.
    pub fn compares(&mut self, group: GroupId, is_over: bool) {
        self.dots.compares(group, is_over);
    }

    /// Records that a node has installed a Raft snapshot.
    pub fn took_snapshot(&mut self, node: usize, group: GroupId, index: u64) {
        self.zones.took_snapshot(node, group, index);
    }

    /// Records that a node has lost its disk.
    pub fn wiped(&mut self, node: usize) {
        self.zones.wiped(node);
    }

    /// Records that a zone that accepts writes independently of other zones has lost its only disk.
    pub fn zone_emptied(&mut self, zone: usize) {
        self.emptied.insert(zone);
    }

    /// Returns the zones that accept writes independently and have lost their only disk.
    pub const fn emptied(&self) -> &BTreeSet<usize> {
        &self.emptied
    }

    /// Records that a node that has had two disks now uses the old one (`is_old`), or the newest
    /// one again.
    pub fn put_back(&mut self, node: usize, is_old: bool) {
        self.zones.put_back(node, is_old);
    }

    /// Checks that a write that a node acknowledges is durable in enough zones.
    pub fn acknowledged(
        &mut self,
        now: u64,
        node: usize,
        acked: &Acked,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> Checked {
        self.zones.acknowledged(now, node, acked, zone_of)
    }

    /// Passes one observation from a node to the checkers that use it.
    pub fn observe(&mut self, now: u64, node: usize, observation: Observation) -> Checked {
        self.cuts.observe(&observation);
        match observation {
            Observation::Applied {
                group,
                index,
                writes_hash,
            } => self
                .apply
                .applied(now, node, apply::Entry { group, index }, writes_hash),
            Observation::Effect {
                group,
                index,
                dot,
                key,
                op_id,
            } => {
                let seen = dots::Seen {
                    group,
                    index,
                    dot,
                    key,
                    op_id,
                };
                self.zones.effect(group, index, dot);
                if seen.key.starts_with(COUNTED) {
                    self.counts.effect(&seen, self.lineage.era(group.keyspace));
                    self.maps.effect(group, op_id);
                }
                if !self.dots.effect(now, node, &seen)? {
                    return Ok(());
                }
                if seen.key.starts_with(COUNTED) {
                    return Ok(());
                }
                if is_transactional(&seen.key) || self.lineage.policy(group.keyspace).is_none() {
                    // Transactional keys are checked through the reads of transactions, and a
                    // restored keyspace is checked against its backup.
                    return Ok(());
                }
                if seen.op_id.is_none() {
                    let now_ms = now / MS + self.ends.passed_ms;
                    self.losers.dropped(now, now_ms, &seen.key)?;
                    self.lost.insert(seen.key);
                    return Ok(());
                }
                moves::check_opened(now, &seen, &self.evidence, &self.lineage)?;
                self.op_ids.effect(now, &seen, &self.lineage)?;
                self.evidence.effect(now, seen);
                Ok(())
            }
            Observation::Committed { group, op_id } => {
                self.op_ids
                    .committed(now, op_id, group.keyspace, &self.lineage)
            }
            Observation::Ended { op_id } => self.ends.ended(now, node, op_id),
            Observation::Judged {
                key,
                agreed_ms,
                ends_ms,
            } => expiry::check_judged(now, node, &key, agreed_ms, ends_ms),
            Observation::Leads { group, term } => self.apply.leads(now, node, group, term),
            Observation::Stage { .. } | Observation::Stored { .. } | Observation::Pinned { .. } => {
                Ok(())
            }
            Observation::Durable { group, index, term } => {
                self.zones.durable(node, group, index, term);
                Ok(())
            }
        }
    }

    /// Checks a response that a client received in a mirror zone.
    pub fn mirrored(&mut self, shards: u16, read: MirrorRead<'_>) -> Checked {
        self.mirrors.judge(&self.cuts, shards, read)
    }

    /// Checks a completed backup against the state of the groups at its cut.
    pub fn backed_up(&self, now: u64, whole: &Whole) -> Checked {
        backups::check_cut(&self.cuts, now, whole)
    }

    /// Returns the number of mirror responses checked, and the number of generations that they came
    /// from.
    pub fn mirrors_judged(&self) -> (u64, u64) {
        let generations = u64::try_from(self.mirrors.generations.len()).unwrap_or(u64::MAX);
        (self.mirrors.judged, generations)
    }

    /// Runs the end-of-run checks on the client history and the final state.
    pub fn judge(&self, history: &History, state: &FinalState) -> Checked {
        convergence::check(state)?;
        expiry::check(state)?;
        self.counts.check(state)?;
        self.maps.check(state)?;
        let keys = self.evidence.keys(history, state.at_ns)?;
        for key in keys.iter().filter(|key| !self.lost.contains(&key.name)) {
            let judged = [
                linear::check_values,
                justified::check,
                durability::check,
                tombstones::check,
                linear::check_order,
                moves::check_key,
                promotions::check_listed,
            ];
            for check in judged {
                check(key, state).map_err(|violation| {
                    violation.with(describe_key(history, &self.evidence, &key.name))
                })?;
            }
        }
        op_ids::check_receipts(history)?;
        moves::check_times(history, &state.lineage, state.at_ns)?;
        promotions::check_fence(history, &state.lineage, state.at_ns)?;
        sessions::check(history, &state.lineage)?;
        registers::check(history, &state.lineage, &self.emptied)
    }

    /// Returns everything known about a key as lines of text, for debugging a violation.
    pub fn describe(&self, history: &History, key: &Bytes) -> Vec<String> {
        describe_key(history, &self.evidence, key)
    }
}
