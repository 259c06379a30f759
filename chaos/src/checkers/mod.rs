//! The checkers: one promise each, one file each.
//!
//! Some watch while the run goes on (`apply`, `dots`, `expiry`, `op_ids`, `zones`): they see what every replica applied; `locks`, what
//! holders are told. Answers of
//! mirrors, and backups, are held against what groups held (`cuts`, `mirrors`, `backups`) as they come. The
//! others judge at the end, from what clients sent and were answered (`history`), the causal history made of it (`evidence`), and the
//! state read straight from the engines (`state`): `convergence`, `durability`, `expiry`, `tombstones`, `linear`,
//! `registers`, `sessions`, and `moves` and `promotions` for what holds when the keyspace becomes another one. `placement` says where
//! replicas are to stand, from the catalog.
//!
//! Invariant: a checker never asks a core whether the core is right. What a write replaced is taken from what its client
//! sent; only for writes without a context, where the store decides, from the receipt, and `justified` holds that
//! against rule 2.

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

/// Watches a run.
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
    /// Keys from which a version that had lost has gone: no client has asked for that.
    lost: BTreeSet<Bytes>,
    /// Zones that have lost their only disk. Until everything is back from other zones, a plain write there becomes a sibling.
    emptied: BTreeSet<usize>,
}

impl Observer {
    /// A watcher of a keyspace that has such a policy at first.
    pub fn new(policy: Policy) -> Self {
        Self {
            lineage: Lineage::new(policy),
            ..Self::default()
        }
    }

    /// A node has this catalog, of a keyspace with so many shards.
    pub fn catalog(&mut self, now: u64, shards: u16, catalog: &Catalog) -> Checked {
        match self.lineage.hear(now, catalog) {
            Some(promoted) => mirrors::check_promoted(&self.cuts, now, shards, &promoted),
            None => Ok(()),
        }
    }

    /// What each keyspace that was made of a mirror was made of.
    pub fn cuts(&self) -> BTreeMap<KeyspaceId, Cut> {
        let cut = |promoted: &Promoted| self.cuts.cut(promoted.before, promoted.shown.view);
        let promotions = self.lineage.promotions();
        promotions.map(|one| (one.keyspace, cut(one))).collect()
    }

    /// The keyspaces that serve one after the other.
    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// A client does something to a count.
    pub fn counts_begin(&mut self, op_id: OpId, act: Act) {
        self.counts.begins(op_id, act);
    }

    /// Or to a map.
    pub fn maps_begin(&mut self, write: &Write) {
        self.maps.begins(write);
    }

    /// It is sent again.
    pub fn counts_repeated(&mut self, op_id: OpId) {
        self.counts.repeated(op_id);
        self.maps.repeated(op_id);
    }

    /// It was acknowledged.
    pub fn counts_acknowledged(&mut self, op_id: OpId) {
        self.counts.acknowledged(op_id);
        self.maps.acknowledged(op_id);
    }

    /// A client was told that it holds a lease.
    pub fn locked(&mut self, now: u64, lock: &Lock, holder: Holder) -> Checked {
        self.locks.holds(now, lock, holder)
    }

    /// It holds it no longer.
    pub fn unlocked(&mut self, lock: &Lock, client: usize) {
        self.locks.leaves(lock, client);
    }

    /// A client begins an operation, where at most one wall clock is far from right at a time.
    pub fn begins(&mut self, now: u64, action: &Action) {
        self.ends.begins(now, action);
    }

    /// An operator changes the conflict policy. The nodes' wall clocks differ by up to `clock_spread_ms`.
    pub fn shows(&mut self, now: u64, conflicts: Conflicts, clock_spread_ms: u64) {
        let now_ms = now / MS + self.ends.passed_ms;
        self.losers.shows(now_ms, conflicts, clock_spread_ms);
    }

    /// So much time passes in which nothing happens.
    pub fn time_passes(&mut self, ms: u64) {
        self.ends.passed_ms += ms;
        self.locks.an_hour_passes();
    }

    /// A node was started again.
    pub fn started(&mut self, node: usize) {
        self.dots.started(node);
    }

    /// A group catches up by comparing, or has.
    pub fn compares(&mut self, group: GroupId, is_over: bool) {
        self.dots.compares(group, is_over);
    }

    /// A node has taken a Raft snapshot.
    pub fn took_snapshot(&mut self, node: usize, group: GroupId, index: u64) {
        self.zones.took_snapshot(node, group, index);
    }

    /// A node lost its disk.
    pub fn wiped(&mut self, node: usize) {
        self.zones.wiped(node);
    }

    /// A zone that takes writes by itself has lost its only disk.
    pub fn zone_emptied(&mut self, zone: usize) {
        self.emptied.insert(zone);
    }

    /// Zones of which that is so.
    pub const fn emptied(&self) -> &BTreeSet<usize> {
        &self.emptied
    }

    /// A node that had two disks has the first of them in, or the newest again.
    pub fn put_back(&mut self, node: usize, is_old: bool) {
        self.zones.put_back(node, is_old);
    }

    /// A node says that a write stands.
    pub fn acknowledged(
        &mut self,
        now: u64,
        node: usize,
        acked: &Acked,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> Checked {
        self.zones.acknowledged(now, node, acked, zone_of)
    }

    /// Takes one observation in.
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
                    // Judged by what transactions have seen; and of a backup that is restored, by what it has.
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

    /// Judges what a client was answered in a mirror zone.
    pub fn mirrored(&mut self, shards: u16, read: MirrorRead<'_>) -> Checked {
        self.mirrors.judge(&self.cuts, shards, read)
    }

    /// Judges a backup that has come whole.
    pub fn backed_up(&self, now: u64, whole: &Whole) -> Checked {
        backups::check_cut(&self.cuts, now, whole)
    }

    /// How many answers of mirrors were judged, and of how many generations.
    pub fn mirrors_judged(&self) -> (u64, u64) {
        let generations = u64::try_from(self.mirrors.generations.len()).unwrap_or(u64::MAX);
        (self.mirrors.judged, generations)
    }

    /// Judges a finished run.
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

    /// Everything known about a key, for whoever looks for the reason of a violation.
    pub fn describe(&self, history: &History, key: &Bytes) -> Vec<String> {
        describe_key(history, &self.evidence, key)
    }
}
